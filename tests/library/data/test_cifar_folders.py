"""The folders of CIFAR-10 and CIFAR-100 as the data of a training. The images are invented."""

from __future__ import annotations

import os
import pickle
import struct
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.library.data import read

NAMES = ["truck", "bird", "ship"]
TRAINING = [f"data_batch_{number}" for number in range(1, 6)]


def as_python_2(value):
    """Return the opcodes with which Python 2 pickles a value. Its strings are bytes."""
    if isinstance(value, dict):
        return b"}(" + b"".join(as_python_2(each) for item in value.items() for each in item) + b"u"
    if isinstance(value, list):
        return b"](" + b"".join(map(as_python_2, value)) + b"e"
    if isinstance(value, int):
        return b"J" + struct.pack("<i", value)
    if isinstance(value, str | bytes):
        return b"T" + struct.pack("<i", len(value)) + os.fsencode(value)
    empty = b"cnumpy.core.multiarray\n_reconstruct\ncnumpy\nndarray\nK\x00\x85U\x01b\x87R"
    dtype = b"cnumpy\ndtype\nU\x02u1K\x00K\x01\x87R(K\x03U\x01|NNNJ\xff\xff\xff\xffJ\xff\xff\xff\xffK\x00tb"
    shape = b"".join(map(as_python_2, value.shape)) + b"\x86"
    return empty + b"(K\x01" + shape + dtype + b"\x89" + as_python_2(value.tobytes()) + b"tb"


def write(file, content):
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(b"\x80\x02" + as_python_2(content) + b".")


def rows(seed):
    return np.random.default_rng(seed).integers(0, 256, (12, 3072), np.uint8)


LABELS = [2, 0, 1] * 4


@pytest.fixture
def folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    folder = Path("downloads/cifar-10-batches-py")
    for seed, name in enumerate([*TRAINING, "test_batch"]):
        write(folder / name, {"batch_label": name, "data": rows(seed), "labels": LABELS})
    write(folder / "batches.meta", {"label_names": NAMES})
    (folder / "readme.html").write_text("<html>")
    return folder


def test_a_training_keeps_the_official_test_set_the_colour_planes_and_the_classes(folder):
    original = pickle.loads((folder / "test_batch").read_bytes(), encoding="latin1")  # as torchvision does
    run = federated.train("mlp", str(folder), clients=2, rounds=1, quiet=True)
    x, y = run.data.arrays("test")
    np.testing.assert_allclose(x, original["data"].reshape(12, 3, 32, 32) / 255, atol=1e-6)
    assert (y.tolist(), run.data.schema.classes) == (LABELS, NAMES)
    assert run.data.size("train") + run.data.size("validation") == 60
    predicted = federated.load(run.folder).predict(str(folder / "test_batch"))
    assert list(predicted) == list(run.predict(original["data"].reshape(12, 3, 32, 32)))


def test_the_folder_above_single_files_and_a_folder_as_test_set_are_read(folder):
    assert read(folder.parent, validation=0).size("train") == 60
    data = read([folder / name for name in TRAINING[:2]], test=folder, validation=0)
    assert (data.clients, data.size("train"), data.size("test")) == (TRAINING[:2], 24, 12)
    (folder / "data_batch_3").unlink()
    (folder / "batches.meta").unlink()
    data = read(folder)
    assert data.schema.classes == ["0", "1", "2"]
    assert any("lacks data_batch_3" in text for _, text in data.describe())


def test_cifar_100_has_fine_and_coarse_labels(tmp_path):
    for seed, name in enumerate(["train", "test"]):
        write(tmp_path / name, {"data": rows(seed), "fine_labels": LABELS, "coarse_labels": [0, 0, 1] * 4})
    write(tmp_path / "meta", {"fine_label_names": NAMES, "coarse_label_names": ["vehicle", "animal"]})
    (tmp_path / "file.txt~").touch()
    assert read(tmp_path).arrays("test")[1].tolist() == LABELS
    coarse = read(tmp_path, target="coarse_labels")
    assert (coarse.schema.classes, coarse.arrays("test")[1].tolist()) == (
        ["vehicle", "animal"],
        [0, 0, 1] * 4,
    )
    with pytest.raises(ValueError, match="write fine_labels or coarse_labels"):
        read(tmp_path, target="colour")


@pytest.mark.parametrize("protocol", [2, 4, 5])
def test_a_batch_that_python_3_has_written_is_read(folder, protocol):
    (folder / "test_batch").write_bytes(pickle.dumps({"data": rows(9), "labels": np.array(LABELS)}, protocol))
    np.testing.assert_allclose(read(folder).arrays("test")[0].reshape(12, -1), rows(9) / 255, atol=1e-6)


class MakesFolder:
    def __reduce__(self):
        return os.mkdir, ("executed",)


class RawObjects:
    def __reduce__(self):
        return np.ndarray, ((1,), "O", bytes(8))


@pytest.mark.parametrize(
    ("content", "error"),
    [
        (pickle.dumps({b"data": MakesFolder()}), "this one contains .*mkdir"),
        (pickle.dumps({b"data": rows(0).astype(object), b"labels": LABELS}), "no arrays of objects"),
        (pickle.dumps({b"data": RawObjects(), b"labels": [0]}), "rows of 3,072 bytes"),
        (pickle.dumps({b"data": rows(0), b"labels": LABELS[1:]}), "one integer label for each image"),
        (pickle.dumps({b"data": rows(0), b"labels": [7] * 12}), "lacks the names of some classes"),
        (pickle.dumps({b"data": rows(0), b"labels": LABELS})[:999], "cannot be read"),
        (pickle.dumps([1]), "not a pickled dict"),
        (b"", "damaged"),
    ],
    ids=["code", "objects", "raw objects", "few labels", "unknown label", "cut", "list", "empty"],
)
def test_other_content_is_rejected_and_never_executed(folder, content, error):
    (folder / "data_batch_2").write_bytes(content)
    with pytest.raises(ValueError, match=error) as raised:
        read(folder)
    assert "data_batch_2" in str(raised.value)
    assert not Path("executed").exists()
