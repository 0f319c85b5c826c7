"""Images in any arrangement and format, datasets of other libraries, and transforms."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from PIL import Image
from torch.utils.data import DataLoader, TensorDataset

from roleml.library.data.common.options import PARTS
from roleml.library.data.data import read
from roleml.library.data.images import images

SHADES = np.linspace(0, 1, 16, dtype=np.float32).reshape(4, 4)
GREY = np.round(SHADES * 255).astype(np.uint8)


def save(root: Path, folders: str, pixels: Any = GREY, suffix: str = "png") -> Path:
    """Write ten images to each folder. `*` stands for cat and dog."""
    for name in {each.replace("*", kind) for each in folders.split() for kind in ("cat", "dog")}:
        (root / name).mkdir(parents=True, exist_ok=True)
        for number in range(10):
            Image.fromarray(pixels).save(root / name / f"{number}.{suffix}")
    return root


@pytest.mark.parametrize(
    ("folders", "sizes", "clients"),
    [
        ("archive/photos/* __MACOSX/archive/*", [14, 2, 4], []),
        ("train/*", [14, 2, 4], []),
        ("zip/Training/* zip/DEV/* zip/eval/*", [20, 20, 20], []),
        ("train/* val/*", [16, 20, 4], []),
        ("train/* test", [14, 2, 4], []),
        ("train/* test/cat/old", [18, 2, 10], []),
        ("*/train */test", [18, 2, 20], []),
        ("seg_train/seg_train/* seg_test/seg_test/* seg_pred/seg_pred", [18, 2, 20], []),
        ("train/* unlabeled", [14, 2, 4], []),
        ("train/Cat train/Dog test/*", [18, 2, 20], []),
        ("train/north/* train/south/* test/*", [36, 4, 20], ["north", "south"]),
        ("cat/siamese dog/poodle", [14, 2, 4], []),
        ("north/* south/cat", [21, 3, 6], ["north", "south"]),
        ("a/train/* a/test/* b/train/* b/test/*", [36, 4, 40], ["a", "b"]),
    ],
)
def test_folders_are_classes_parts_and_clients(
    tmp_path: Path, folders: str, sizes: Any, clients: Any
) -> None:
    data = read(save(tmp_path, folders), size=4)
    assert (data.schema.classes, data.clients) == (["cat", "dog"], clients)
    assert [data.size(part) for part in PARTS] == sizes


@pytest.mark.parametrize("folders", ["bus car train", "invalid valid", "control test"])
def test_a_class_may_have_the_name_of_a_part(tmp_path: Path, folders: str) -> None:
    assert read(save(tmp_path, folders)).schema.classes == folders.split()


@pytest.mark.parametrize(
    ("folders", "message"),
    [
        ("* photos/*", "the folder 'photos' in .* has the classes cat, dog once more"),
        (
            "train/*s test/*",
            "'test' of .* has the classes cat, dog, but the training set has only cats, dogs",
        ),
        ("train/* test/unknown", "'test' of .* has the classes unknown"),
    ],
)
def test_folders_that_cannot_be_classes_are_refused(tmp_path: Path, folders: str, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        read(save(tmp_path, folders))


@pytest.mark.parametrize(
    ("folders", "table", "message"),
    [
        ("train/* test/* test/fox", None, "has the classes fox, which the training set lacks"),
        (
            "north/cat south/dog",
            None,
            "north, south are read as classes; if they are clients, write 'by: folder'",
        ),
        ("part1 part2", "file,label\npart1/0.png,a\n", "labels.csv is not used"),
        ("all", "id,age,label\n0,30,a\n1,40,b\n", "the images beside the table are not used"),
    ],
)
def test_a_doubtful_arrangement_is_reported(tmp_path: Path, folders: str, table: Any, message: str) -> None:
    if table:
        (tmp_path / "labels.csv").write_text(table)
    assert message in str(read(save(tmp_path, folders)).describe())


def test_a_table_finds_its_images_in_the_folder_of_its_name(tmp_path: Path) -> None:
    (save(tmp_path, "train test") / "train.csv").write_text("id,label\n0,a\n1,b\n")
    (tmp_path / "sample_submission.csv").write_text("id,label\n0,a\n1,a\n")
    data = read(tmp_path, files="id")
    assert (data.source.files, data.clients) == ([tmp_path / "train/0.png", tmp_path / "train/1.png"], [])


def test_parquet_files_of_hugging_face_contain_images(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    from datasets import ClassLabel, Dataset, config

    monkeypatch.setattr(config, "HF_DATASETS_CACHE", tmp_path / ".cache")
    part = Dataset.from_dict({"image": [Image.fromarray(GREY)] * 2, "label": [0, 1]})
    for name in ("train-00000-of-00002", "train-00001-of-00002", "test-00000-of-00001"):
        part.cast_column("label", ClassLabel(names=["well", "ill"])).to_parquet(tmp_path / f"{name}.parquet")
    data = read(tmp_path, size=4, validation=0)
    assert (data.schema.classes, [data.size(part) for part in PARTS]) == (["well", "ill"], [4, 0, 2])
    np.testing.assert_allclose(data.arrays()[0][0], [SHADES] * 3, atol=1e-6)


def test_arrays_may_have_the_names_of_medmnist(tmp_path: Path) -> None:
    x, y = np.stack([GREY] * 2), np.array([[0], [1]])
    np.savez(tmp_path / "m.npz", train_images=x, train_labels=y, val_images=x[:1], val_labels=y[:1])
    data = read(tmp_path / "m.npz", test=0)
    assert [data.arrays(part)[1].tolist() for part in PARTS[:2]] == [[0, 1], [0]]


def test_classes_may_be_numbers_and_decide_the_level(tmp_path: Path) -> None:
    dataset = images(save(tmp_path, "2/* 10/*"), classes=[1, 2, 10]).dataset
    assert {(file.parts[-3], y) for file, y in zip(dataset.files, dataset.y, strict=True)} == {
        ("2", 1),
        ("10", 2),
    }
    assert dataset.data.warnings == [f"{tmp_path} has no images of the classes 1"]
    assert "write 'by: folder'" in images(tmp_path).dataset.data.warnings[0]
    assert len(images(tmp_path, by="folder", client="10")) == 16


@pytest.mark.parametrize(
    ("pixels", "suffix", "ends"),
    [
        (GREY.astype(np.uint16) * 257, "png", None),
        ((GREY.astype(np.uint16) * 257).astype(">u2"), "tif", None),
        (GREY.astype(np.uint16) * 257, "pgm", None),
        (SHADES, "tif", None),
        (np.dstack([GREY * 0, 255 - GREY]), "png", None),
        (np.round(SHADES * 4095).astype(np.uint16), "png", [0, 4095]),
        (SHADES * 2000 - 1000, "tif", [-1000, 1000]),
    ],
)
def test_all_depths_have_the_same_brightness(tmp_path: Path, pixels: Any, suffix: str, ends: Any) -> None:
    data = read(save(tmp_path, "*", pixels, suffix), size=4, pixel_range=ends, keep=False)
    for x in (data.arrays()[0], data.encode(tmp_path / "cat" / f"0.{suffix}")):
        assert x.dtype == np.float32
        np.testing.assert_allclose(x[0], [SHADES] * 3, atol=1e-6)


def test_floats_beyond_white_need_their_range(tmp_path: Path) -> None:
    with pytest.raises(ValueError, match=r"cat/0\.tif has floats from 0 to 255.*'pixel_range"):
        read(save(tmp_path, "*", SHADES * 255, "tif"))


def test_floats_may_be_a_hundredth_below_black(tmp_path: Path) -> None:
    assert len(read(save(tmp_path / "near", "*", SHADES - 0.01, "tif")).arrays()[1]) == 14
    with pytest.raises(ValueError, match=r"has floats from -0\.02 to"):
        read(save(tmp_path / "beyond", "*", SHADES - 0.02, "tif"))


def test_a_damaged_image_is_named_left_out_and_counted(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = save(tmp_path, "*") / "cat" / "2.png"
    file.write_bytes(file.read_bytes()[:50])
    assert sum(len(y) for part in ("train", "test") for _, y in images(tmp_path, part=part)) == 19
    assert caplog.messages == [f"1 of 20 images were skipped: {file} (damaged)"]


def test_a_table_names_files_and_labels(tmp_path: Path) -> None:
    file = save(tmp_path, "all") / "labels.csv"
    file.write_text("file,site,tags\nall\\0.png,a,sea;sun\n1.png,b,sun\ngone.png,b,sea\n")
    for source in (tmp_path, file):
        data = read(source, by="site", size=4, grey=True)
        assert (data.clients, data.schema.shape) == (["a", "b"], (1, 4, 4))
        assert data.arrays("all")[1].tolist() == [[1, 1], [0, 1]]
        assert "gone.png (not found)" in data.warnings[0]


def test_datasets_and_loaders_of_torch_are_sources(tmp_path: Path) -> None:
    from torchvision.datasets import ImageFolder

    x, y = torch.arange(40.0, dtype=torch.float64).reshape(20, 2), torch.arange(20) % 2
    whole = TensorDataset(x, y)
    some = DataLoader(whole, 4, sampler=range(10))
    for source, size in (
        ((x, y), 20),
        (whole, 20),
        (list(whole), 20),
        (DataLoader(whole, 4, True), 20),
        (some, 10),
    ):
        got = read(source).arrays("all")
        assert (got[0].dtype, got[0].tolist(), got[1].tolist()) == (
            np.float32,
            x[:size].tolist(),
            y[:size].tolist(),
        )
    np.testing.assert_equal(read(ImageFolder(save(tmp_path, "*"))).arrays(), read(tmp_path).arrays())


def test_datasets_of_hugging_face_are_sources(tmp_path: Path) -> None:
    from datasets import ClassLabel, Dataset, DatasetDict

    for column, shape in (([Image.fromarray(GREY)] * 4, (3, 32, 32)), ([0.5, 1, 2, 3], (1,))):
        part = Dataset.from_dict({"x": column, "who": list("aabb"), "label": [0, 1, 1, 1]})
        part = part.cast_column("label", ClassLabel(names=["well", "ill"]))
        parts = DatasetDict(train=part, test=part)
        parts.save_to_disk(str(tmp_path / str(len(shape))))
        for source in (parts, tmp_path / str(len(shape))):
            data = read(source, by="who")
            assert (data.schema.classes, data.schema.shape) == (["well", "ill"], shape)
            assert data.arrays("test", "a")[1].tolist() == [0, 1]


def test_each_part_has_its_transforms(tmp_path: Path) -> None:
    def first(part: str, **options: Any) -> Any:
        return next(iter(read(tmp_path, size=4, grey=True, **options).batches(part)))[0][0, 0]

    save(tmp_path, "*")
    options = {"augment": [{"RandomHorizontalFlip": {"p": 1}}], "transforms": {"test": [{"CenterCrop": 2}]}}
    for part, expected in zip(PARTS, (SHADES[:, ::-1], SHADES, SHADES[1:3, 1:3]), strict=True):
        np.testing.assert_allclose(first(part, **options), expected, atol=1e-6)
    np.testing.assert_allclose(first("test", normalize=True), (SHADES - 0.5) / SHADES.std(), atol=1e-5)
    with pytest.raises(ValueError, match="did you mean 'RandomCrop'"):
        first("train", augment=["RandomCorp"])


@pytest.mark.parametrize("options", [{}, {"normalize": True}, {"keep": False}])
def test_a_network_can_view_the_result_of_a_convolution(tmp_path: Path, options: Any) -> None:
    data = read(save(tmp_path, "*"), size=4, **options)
    for x in (next(iter(data.batches()))[0], data.encode(sorted(tmp_path.glob("cat/*")))):
        assert torch.nn.Conv2d(3, 2, 3)(torch.as_tensor(x)).view(len(x), -1).shape == (len(x), 8)


def test_new_images_are_files_or_those_of_pillow(tmp_path: Path) -> None:
    data, file = read(save(tmp_path, "*"), size=4), tmp_path / "cat" / "0.png"
    for given in (file, str(file), [file], tmp_path.glob("cat/0.*"), Image.fromarray(GREY)):
        np.testing.assert_allclose(data.encode(given), [[GREY / 255] * 3], atol=1e-6)
    assert len(data.encode(tmp_path)) == 20
    (tmp_path / "dog" / "Thumbs.db").touch()
    for given, message in (
        (file.parent, "pass its files"),
        (tmp_path / "dog", "pass its files"),
        (tmp_path.glob("*.jpg"), "is empty"),
        (np.zeros((4, 4, 3), np.uint8), r"not \(images, channels"),
    ):
        with pytest.raises(ValueError, match=message):
            data.encode(given)


def test_a_new_image_that_is_damaged_is_named(tmp_path: Path) -> None:
    data = read(save(tmp_path / "photos", "*"))
    (file := tmp_path / "new.png").write_bytes(b"no image")
    with pytest.raises(ValueError, match=r"new\.png cannot be read: damaged"):
        data.encode(file)


@pytest.mark.parametrize(("folders", "classes"), [("a b", ["a", "b"]), ("A B", ["A", "B", "a", "b"])])
def test_letters_in_another_case_are_other_classes(folders: str, classes: list[str], tmp_path: Path) -> None:
    save(tmp_path / "north", "a b")
    save(tmp_path / "south", folders)
    assert list(read([tmp_path / "north", tmp_path / "south"], size=4).schema.classes) == classes
