"""A new kind of source is one file and one row. The manual shows `record_files.py` as its example."""

from __future__ import annotations

import ast
import pickle
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.library.data import Data, read
from roleml.library.data.batching.batches import Share
from roleml.library.data.common.source import Source
from roleml.library.data.readers import READERS, Reader
from roleml.shared.usage import CommandError
from tests.federated import record_files
from tests.imports import source_files

pytestmark = pytest.mark.extra

X = np.random.default_rng(0).normal(size=(120, 4)).astype(np.float32)
Y = (X[:, 0] + X[:, 1] > 0).astype(np.int64)
FIRST = (X[:70], Y[:70])
SECOND = (X[70:], Y[70:])


class Store:
    def __init__(self, file):
        self.file = file


@pytest.fixture(autouse=True)
def write(tmp_path, monkeypatch):
    """Add rows for record files, and for folders and objects with one. Yield a writer of such files."""

    def write(name, x, y):
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        np.array(list(zip(x, y, strict=True)), record_files.RECORD).tofile(name)

    def is_store(content):
        return isinstance(content, Store) or (isinstance(content, Path) and content.suffix == ".store")

    def read_stores(pieces, options):
        files = [each.file if isinstance(each, Store) else each / "inner/0.rec" for each, *_ in pieces]
        pieces = [piece._replace(content=file) for piece, file in zip(pieces, files, strict=True)]
        return record_files.read_record_files(pieces, options)

    monkeypatch.chdir(tmp_path)
    write("all.rec", X, Y)
    for name, pair in (("a", FIRST), ("b", SECOND)):
        write(f"sites/{name}.rec", *pair)
        write(f"stores/{name}.store/inner/0.rec", *pair)
    READERS.append(Reader("record files", record_files.is_record_file, record_files.read_record_files))
    READERS.append(Reader("stores", is_store, read_stores))
    yield write
    del READERS[-2:]


def train(data, **options):
    return federated.train("mlp", data, clients=3, quiet=True, **options)


@pytest.mark.parametrize(
    ("source", "arrays"),
    [
        ("all.rec", (X, Y)),
        ("sites", {"a": FIRST, "b": SECOND}),
        (["sites/a.rec", "sites/b.rec"], {"a": FIRST, "b": SECOND}),
        ({"train": "sites/a.rec", "test": "sites/b.rec"}, {"train": FIRST, "test": SECOND}),
        ("stores/a.store", FIRST),
        ("stores", {"a": FIRST, "b": SECOND}),
        ([Store("sites/a.rec"), Store("sites/b.rec")], [FIRST, SECOND]),
    ],
)
def test_it_gives_the_clients_and_batches_of_the_same_arrays(source, arrays):
    data = read(source, normalize=True)
    expected = read(arrays, normalize=True)
    assert (data.clients, data.checksum) == (expected.clients, expected.checksum)
    for part in ("train", "test"):
        np.testing.assert_equal(list(data.batches(part)), list(expected.batches(part)))


def test_workers_read_it():
    np.testing.assert_equal(list(read("all.rec", loader_workers=1).batches()), list(read((X, Y)).batches()))


@pytest.mark.parametrize("source", ["all.rec", Store("all.rec")])
def test_it_trains_resumes_and_predicts_like_the_same_arrays(source):
    expected = train((X, Y), rounds=4)
    train(source, rounds=2, checkpoint="saved", output="run")
    resumed = train(source, rounds=4, checkpoint="saved", output="run", resume=True)
    np.testing.assert_equal(resumed.predict_proba(source), expected.predict_proba(X))
    np.testing.assert_equal(federated.load("run").predict(source), expected.predict(X))


def test_its_shares_can_be_pickled_for_workers_that_are_not_forked():
    share = pickle.loads(pickle.dumps(read("all.rec").share()))
    np.testing.assert_equal(share.as_arrays(), read((X, Y)).arrays())


def test_a_resume_notices_other_samples(write):
    train("all.rec", rounds=1, checkpoint="saved")
    write("all.rec", X + 1, Y)
    with pytest.raises(CommandError, match=r"its data have changed \(all\.rec\)"):
        train("all.rec", rounds=2, checkpoint="saved", resume=True)


def test_a_share_needs_only_a_function_that_reads():
    data = read((X, Y))
    share = Share(X.__getitem__, np.arange(5, 9), Y[5:9], data.schema, data.share().finish)
    np.testing.assert_equal(share[1], (X[6], Y[6]))
    np.testing.assert_equal(list(share.in_batches("test", data.options, None)), [(X[5:9], Y[5:9])])


def test_a_plain_source_with_files_is_recognised_by_them(write):
    arrays = read((X, Y))

    def checksum(x):
        places = (arrays.source.parts, arrays.source.owners)
        source = Source("images", x.__getitem__, Y, *places, files=[Path("all.rec")] * len(Y))
        return Data("files", source, arrays.options).checksum

    before = checksum(X)
    assert checksum(X + 1) == before
    write("all.rec", *FIRST)
    assert checksum(X) != before


def test_trials_get_the_shares_of_a_subclass_of_data():
    from torch import nn

    class Doubled(Data):
        def share(self, part="train", client=None):
            plain = super().share(part, client)
            return Share(np.tile(X, 2).__getitem__, plain.indices, plain.y, plain.schema, plain.finish)

    arrays = read((X, Y), clients=2)
    data = Doubled("doubled", arrays.source, arrays.options)
    assert data.sample(2)[0].shape == next(iter(data.first_batch("test", 2)))[0].shape == (2, 8)
    federated.train(nn.Linear(8, 2), data, rounds=1, quiet=True)


def test_trials_leave_the_warnings_to_the_first_real_use(caplog):
    data = read({"size": X[:, 0].tolist(), "label": [None, *Y[1:].tolist()]})
    (warning,) = data.warnings
    data.sample(2)
    data.first_batch("test")
    data.silenced().batches()
    assert not caplog.messages
    data.share()
    assert caplog.messages == [warning]


def test_only_the_readers_of_objects_know_the_datasets_of_a_source():
    files = {
        path.name
        for path in source_files()
        for node in ast.walk(ast.parse(path.read_text(encoding="utf-8")))
        if isinstance(node, ast.Attribute) and node.attr == "datasets"
    }
    assert files == {"item_sources.py", "scans.py", "workers.py"}  # the last two have fields of that name
