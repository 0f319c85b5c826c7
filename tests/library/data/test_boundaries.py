"""Options, names, divisions and small files of data, on both sides of each limit."""

from __future__ import annotations

import json
import math
import struct
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.core.logs import logged_warnings
from roleml.library.data.builtin.mnist import MNISTDataset, read_idx
from roleml.library.data.common.cache import Cache
from roleml.library.data.common.folder_layout import PlacedFile, detect_splits, files_in
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import blocks
from roleml.library.data.common.schema import Input, Schema, moments
from roleml.library.data.common.strings import is_code, name_of, some
from roleml.library.data.data import read
from roleml.library.data.generic.samplers import RandomOneOffIndexSampler, RandomReplaceIndexSampler
from roleml.library.data.generic.views import DatasetBatchView
from roleml.library.data.splits.divisions import ClassesPerClient, Sizes
from roleml.library.data.splits.partition import (
    check_share,
    has_classes,
    split_alike,
    split_by_shards,
    split_for_test,
)
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.renaming import rename
from roleml.library.data.tables.values import parse_date, parse_number

WHOLE: Any = {"test": 0, "validation": 0}


@pytest.fixture(autouse=True)
def _own_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.chdir(tmp_path)
    yield
    logged_warnings.clear()


def file(name: str, text: str) -> str:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)
    return name


@pytest.mark.parametrize(
    ("name", "right", "wrong"),
    [
        ("size", 1, 0),
        ("batch_size", 1, 1.5),
        ("clients", 1, 0),
        ("classes_per_client", 1, 0),
        ("prefetch", 0, -1),
        ("header", 0, -1),
        ("test", 0, -0.1),
        ("test", 0.89, 0.9),
        ("dates", "day-first", "day"),
        ("pixel_range", [9, 0], [9, 9]),
        ("pixel_range", [0, 1], [0, 1, 2]),
        ("rename", {"a": 1}, ["a"]),
        ("rename", {"a": {"b": "c"}}, {"a": ["b"]}),
        ("rename", {"a": "yes"}, {"a": True}),
        ("rename", {"a": {"b": "no"}}, {"a": {"b": False}}),
    ],
)
def test_an_option_beyond_its_limit_is_named(name: str, right: Any, wrong: Any) -> None:
    DataOptions(**{name: right})
    with pytest.raises(ValueError, match=f"^'{name}'"):
        DataOptions(**{name: wrong})


def test_transforms_are_for_parts_that_exist() -> None:
    with pytest.raises(ValueError, match="unknown part 'eval'"):
        DataOptions(transforms={"train": [], "eval": []})


def test_names_are_written_as_a_reader_compares_them() -> None:
    values = (np.True_, 2.0, 2.5, b"a", "e\u0301")
    assert list(map(name_of, values)) == ["true", "2", "2.5", "a", "\u00e9"]
    assert list(map(is_code, ("ab", "abc", "No"))) == [True, False, False]
    assert (some("ab", 2), some("abcde", 2)) == ("a, b", "a, b and 3 more")
    found = positions(["01", "2.0", "Yes", "a", "A", "CAT", "dog"], ["1", "2", "true", "a", "A", "cat"])
    assert found.tolist() == [0, 1, 2, 3, 4, 5, -1]


def test_the_moments_of_blocks_are_those_of_all_values_that_are_there() -> None:
    values = np.array([[1, 0.1], [np.nan, 0.1], [4, 0.1], [9, 0.1], [-2, 0.1]])
    count, mean, std = moments(blocks(values, 3))
    assert (count, mean) == ([4, 5], pytest.approx([3, 0.1]))
    assert std == [pytest.approx(np.nanstd(values[:, 0])), 0]


def schema(values: Any, words: str, **other: Any) -> dict[str, Any]:
    mean, std = float(np.mean(values)), float(np.std(values))
    inputs = [Input("n", "number", [], len(values), mean, std), Input("c", "category", words.split())]
    own = Schema("regression", [], (1,), ["y"], inputs, len(values), [mean], [std], [mean], [std])
    return own.to_dict() | other


@pytest.mark.parametrize(
    ("first", "second", "union"),
    [("b a", "b a", "b a"), ("Red x10", "red x2", "Red x2 x10"), ("a", "A", "A a")],
)
def test_a_merged_schema_is_that_of_all_rows(first: str, second: str, union: str) -> None:
    found, std = Schema.merged([schema([1, 2, 6], first), schema([11], second)]), np.std([1, 2, 6, 11])
    number, category = found.inputs
    assert [number.mean, *found.mean, *found.target_mean] == pytest.approx([5] * 3)
    assert [number.std, *found.std, *found.target_std] == pytest.approx([std] * 3)
    assert (found.samples, number.count, category.categories) == (4, 4, union.split())
    assert found.shape == (1 + len(union.split()),)


@pytest.mark.parametrize(
    ("other", "subject"),
    [({"task": "text"}, "the task"), ({"target": ["z"]}, "the target"),
     ({"inputs": [{"name": "N", "kind": "date"}]}, "the column 'n'")],
)  # fmt: skip
def test_schemas_that_contradict_each_other_are_not_merged(other: Any, subject: str) -> None:
    with pytest.raises(ValueError, match=f"disagree about {subject}"):
        Schema.merged([schema([1], "a"), schema([1], "a", **other)])


def test_a_digest_ignores_rounding_errors_but_not_other_scales() -> None:
    zero, *same, other = (Schema("text", mean=[mean]).digest for mean in (0.0, -0.0, -1e-12, 0.001))
    assert (same, other == zero) == ([zero, zero], False)


@pytest.mark.parametrize(
    ("count", "clients", "error"),
    [(3, 1, None), (1, 3, None), (3, 2, None), (4, 1, "from 3 to 3"), (1, 2, "from 2 to 3"),
     (3, 3, "2 samples for 3 clients")],
)  # fmt: skip
def test_clients_have_exactly_their_number_of_classes_if_that_is_possible(
    count: int, clients: int, error: str | None
) -> None:
    labels = np.array([0, 0, 1, 1, 2, 2])
    if error:
        with pytest.raises(ValueError, match=error):
            ClassesPerClient(count).split(labels, clients, 0)
    else:
        shares = ClassesPerClient(count).split(labels, clients, 0)
        assert [len(set(labels[share])) for share in shares] == [count] * clients


@pytest.mark.parametrize(
    ("sizes", "found"), [([1, 3, 2], [2, 6, 4]), ([1, 1, 999], [1, 1, 10]), (0, [4, 4, 4])]
)
def test_shares_have_their_weights_and_at_least_one_sample(sizes: Any, found: list[int]) -> None:
    assert list(map(len, Sizes(sizes).split(np.zeros(12), 3, 0))) == found


@pytest.mark.parametrize("sizes", [-1, [1, 1], [1, 1, 0], [1, 1, math.inf]])
def test_each_client_needs_a_positive_weight(sizes: Any) -> None:
    with pytest.raises(ValueError, match="write 3 positive weights"):
        Sizes(sizes).split(np.zeros(12), 3, 0)


@pytest.mark.parametrize(
    ("size", "fraction", "tested"), [(1, 0.5, 0), (2, 0.01, 1), (2, 0.99, 1), (10, 0.3, 3)]
)
def test_both_sets_have_a_sample_if_there_are_two(size: int, fraction: float, tested: int) -> None:
    assert list(map(len, split_for_test(np.arange(size) + 0.5, fraction))) == [size - tested, tested]


@pytest.mark.parametrize("fraction", [0, 1])
def test_a_test_set_is_neither_empty_nor_everything(fraction: int) -> None:
    with pytest.raises(ValueError, match="between 0 and 1"):
        split_for_test([0, 1], fraction)


def test_the_smallest_divisions_are_possible() -> None:
    assert [has_classes(each) for each in ([0, 0, 1, 1], [0, 0, 1], [], [0.5, 0.5])] == [True] + [False] * 3
    assert list(map(len, split_by_shards([0, 1], 2, shards_per_part=1))) == [1, 1]
    assert list(map(len, split_alike([7] * 4, [[0], [0, 0, 0]]))) == [2, 2]  # nobody has trained with 7
    with pytest.raises(ValueError, match="there is no client 2"):
        check_share(2, 2, None)


@pytest.mark.parametrize(("limit", "different", "replaced"), [(0, 3, 3), (1, 1, 1), (3, 3, 3), (4, 3, 4)])
def test_a_limit_of_zero_is_no_limit(limit: int, different: int, replaced: int) -> None:
    assert len(set(RandomOneOffIndexSampler("abc", limit, seed=0))) == different
    assert len(list(RandomReplaceIndexSampler("abc", limit, seed=0))) == replaced


@pytest.mark.parametrize(
    ("size", "batch_size", "option", "batches"),
    [(5, 2, "", [2, 2, 1]), (5, 2, "joins", [2, 3]), (1, 2, "joins", [1]), (5, 3, "joins", [3, 2]),
     (2, 1, "joins", [1, 1]), (4, 2, "drops", [2, 2]), (5, 2, "drops", [2, 2]), (0, 2, "", [])],
)  # fmt: skip
def test_the_number_of_batches_is_known_before_a_pass(
    size: int, batch_size: int, option: str, batches: list[int]
) -> None:
    view = DatasetBatchView(
        range(size), batch_size=batch_size, drop_last=option == "drops", index_sampler="sequential"
    )
    view.joins_single = option == "joins"
    assert ([len(list(batch)) for batch in view], view.number_of_batches) == (batches, len(batches))


def test_a_cache_keeps_the_four_results_that_were_used_last() -> None:
    cache, made = Cache[None](), []
    for number in (1, 2, 3, 4, 1, 5, 1, 3, 2, 1.0):
        cache.get(number, {}, lambda number=number: made.append(number))
    assert list(map(repr, made)) == ["1", "2", "3", "4", "5", "2", "1.0"]


@pytest.mark.parametrize("source", ["d", ["d/e/a"], {"north": "d/e/a"}])
def test_a_result_is_made_again_if_one_of_its_files_has_changed_or_gone(source: Any) -> None:
    cache, numbers, path = Cache[int](), iter(range(9)), Path(file("d/e/a", "1"))
    found = [cache.get(source, {}, numbers.__next__) for _ in range(2)]
    for change in (lambda: path.write_text("longer"), path.unlink):
        change()
        found.append(cache.get(source, {}, numbers.__next__))
    assert found == [0, 0, 1, 2]


@pytest.mark.parametrize(
    ("paths", "classes", "found"),
    [
        ("train/a train/b test/a extra/a", "", "test:a train:a train:b"),
        ("all/in/a all/in/b", "", ":a :b"),
        ("all/a all/b", "all", ":all/a :all/b"),
        ("bus car train", "", ":bus :car :train"),
        ("train test", "train test", ":test :train"),
        ("seg_train/a seg_test/a", "", "test:a train:a"),
        ("n_train/a s_train/a n_test/a", "", "test:a train:n/a train:s/a"),
        ("x_train x_test y z", "", ":x_test :x_train :y :z"),
        ("train/a train/b x/c y/c", "", "train:a train:b"),
        ("train/a train/b x/c y/c z/c", "", ":train/a :train/b :x/c :y/c :z/c"),
        ("train/a x/c", "", ":train/a :x/c"),
        ("train/a train/b test/a/more", "", "test:a/more train:a train:b"),
    ],
)
def test_the_names_of_folders_are_parts_wrappers_or_classes(paths: str, classes: str, found: str) -> None:
    files = [PlacedFile(Path(path, "1.png"), tuple(path.split("/"))) for path in paths.split()]
    told = [f"{each.part or ''}:{'/'.join(each.names)}" for each in detect_splits(files, classes.split())]
    assert sorted(told) == found.split()


def test_hidden_files_and_links_upwards_are_left_out() -> None:
    for name in ("d/b", "d/a/c", "d/.git/x", "d/~$b", "d/Thumbs.db"):
        file(name, "")
    if sys.platform != "win32":  # there, a link needs a privilege
        Path("d/a/up").symlink_to(Path("d").absolute())
    assert [each.as_posix() for each in files_in(Path("d"))] == ["d/a/c", "d/b"]


def idx(name: str, values: Any) -> None:
    array = np.array(values, np.uint8)
    Path(name).write_bytes(
        struct.pack(f">HBB{array.ndim}I", 0, 8, array.ndim, *array.shape) + array.tobytes()
    )


@pytest.mark.parametrize(("name", "label", "pixels"), [("", 1, [0, 1, 0, 0]), ("emnist-a", 2, [0, 0, 1, 0])])
def test_a_set_is_chosen_by_its_name_and_emnist_is_turned(name: str, label: int, pixels: Any) -> None:
    for prefix, own in (("", 1), ("emnist-a-", 2), ("new-emnist-a-", 3)):
        idx(f"{prefix}train-images-idx3-ubyte", [[[0, 255], [0, 0]]])
        idx(f"{prefix}train-labels-idx2-int", [[own, 99]])  # as in QMNIST
    found = MNISTDataset(".", name=name)
    assert (found.y.tolist(), found.x.ravel().tolist()) == ([label], pixels)
    with pytest.raises(ValueError, match="has the sets emnist-a, new-emnist-a; choose one"):
        MNISTDataset(".", name="a")


def test_a_folder_of_idx_files_is_read_with_its_own_test_part() -> None:
    for part, labels in (("train", [0, 1, 0]), ("t10k", [1])):
        idx(f"{part}-images-idx3-ubyte", [[[0, 255 * label]] for label in labels])
        idx(f"{part}-labels-idx1-ubyte", labels)
    data = read(".", validation=0, normalize=False)
    ((x, y),) = data.batches("test")
    assert (data.size("train"), x.tolist(), y.tolist()) == (3, [[[[0, 1]]]], [1])


@pytest.mark.parametrize(("images", "labels"), [([[0]], [1]), ([[[0]]], [[1]]), ([[[0]]], [1, 1])])
def test_each_image_needs_rows_columns_and_one_label(images: Any, labels: Any) -> None:
    idx("train-images-idx3-ubyte", images)
    idx("train-labels-idx1-ubyte", labels)
    with pytest.raises(ValueError, match="do not match"):
        MNISTDataset(".")


@pytest.mark.parametrize(
    ("content", "error"),
    [(b"\0\0\x08", "not an IDX"), (b"\0\0\x07\0", "not an IDX"), (b"\0\1\x08\0", "not an IDX"),
     (b"\0\0\x08\1", "within its own header"), (b"\0\0\x0b\1\0\0\0\3", "its header says 14")],
)  # fmt: skip
def test_a_short_file_says_where_it_ends(content: bytes, error: str) -> None:
    Path("f").write_bytes(content)
    with pytest.raises(ValueError, match=error):
        read_idx("f")


@pytest.mark.parametrize(
    ("x", "sample"),
    [(list("1234t6"), "t"), (list("123t"), "t"), ("t", "t"), ([0.5, 2], [0.5, 2])],
    ids=["tweet", "short tweet", "text", "numbers"],
)
def test_leaf_has_texts_and_numbers_and_no_clients_without_samples(x: Any, sample: Any) -> None:
    users = {"a": {"x": [x], "y": [0]}, "empty": {"x": [], "y": []}, "b": {"x": [x, x], "y": [1, 0]}}
    data = read(file("leaf.json", json.dumps({"user_data": users})), **WHOLE)
    assert (data.clients, data.size("train", "b")) == (["a", "b"], 2)
    assert data.arrays()[0].tolist() == [sample] * 3


def test_files_by_client_must_exist() -> None:
    with pytest.raises(FileNotFoundError, match=r"north\.CSV"):
        read({"north": "north.CSV"})


@pytest.mark.parametrize(
    ("labels", "task", "note"),
    [
        ([3, 90], "classification", False),
        ([0, 1, 2] * 2, "classification", False),
        ([0, 1, 2, 2, 2], "regression", False),
        ([1, 2, 3] * 2, "classification", True),
        ([5, 6, 25] * 2, "classification", True),
        ([5, 6, 26] * 2, "regression", True),
        ([*range(2, 22)] * 2, "classification", True),
        ([*range(2, 23)] * 2, "regression", True),
        ([*range(20)] * 2, "classification", False),
        ([*range(21)] * 2, "classification", True),
        ([*range(29), 30] * 2, "regression", True),
        ([0, 0.5] * 3, "regression", False),
    ],
)
def test_whole_numbers_are_classes_if_they_are_few_or_count(labels: Any, task: str, note: bool) -> None:
    data = read((np.zeros((len(labels), 1)), np.array(labels)), **WHOLE)
    assert (data.schema.task, any(f"assumed to be {task}" in each for each in data.targets.notes)) == (
        task,
        note,
    )


@pytest.mark.parametrize(("names", "times", "refused"), [(20, 1, False), (21, 1, True), (21, 2, False)])
def test_more_than_twenty_names_must_repeat_to_be_classes(names: int, times: int, refused: bool) -> None:
    given = np.zeros((names * times, 1)), [f"n{number}" for number in range(names)] * times
    if refused:
        with pytest.raises(ValueError, match="21 values in 21 samples"):
            read(given, **WHOLE)
    else:
        assert len(read(given, **WHOLE).schema.classes) == names


@pytest.mark.parametrize(
    ("cell", "values", "unit"),
    [
        ("(1,5)", {",": -1.5}, ""),
        ("(15", {}, ""),
        ("1.5-", {".": -1.5}, ""),
        ("$-2", {".": -2, ",": -2}, "$"),
        ("-$2", {".": -2, ",": -2}, "$"),
        ("50 %", {".": 0.5, ",": 0.5}, "%"),
        ("1,234e2 kg", {".": 123400, ",": 123.4}, "kg"),
    ],
)
def test_a_number_has_its_sign_and_its_unit(cell: str, values: Any, unit: str) -> None:
    assert parse_number(cell) == (values, unit)


@pytest.mark.parametrize(
    ("cell", "days"),
    [
        ("02/01/1970", [1, 31]),
        ("02.01.70", [1, 1]),
        ("Feb 1, 1970", [31, 31]),
        ("1-Feb-1970", [31, 31]),
        ("1.1.29", [21550] * 2),
        ("1.1.30", [-14610] * 2),
        ("1.1.970", []),
        ("1970-01-02 12:00 am", [1, 1]),
        ("1970-01-02 6:00 pm", [1.75] * 2),
        ("1970-01-02T03:30:54+01:30", [1 + (2 * 3600 + 54) / 86400] * 2),
        ("1970-01-02T00:00-06", [1.25] * 2),
    ],
)
def test_a_date_is_its_days_since_1970_in_each_order(cell: str, days: list[float]) -> None:
    assert list(parse_date(cell).values()) == pytest.approx(days, rel=1e-12)


@pytest.mark.parametrize(
    "document",
    [
        {"rows": [{"a": 1, "b": 3}, {"a": 2, "b": 4}], "tags": ["x"], "none": []},
        {"columns": ["a", "b"], "data": [[1, 3], [2, 4]]},
        {"a": [1, 2], "b": [3, 4]},
        {"a": {"0": 1, "1": 2}, "b": {"0": 3, "1": 4}},
        {"0": {"a": 1, "b": 3}, "1": {"a": 2, "b": 4}},
    ],
)
@pytest.mark.parametrize("indent", [None, 1])
def test_all_forms_of_json_have_the_same_rows(document: Any, indent: int | None) -> None:
    columns = read(file("t.json", json.dumps(document, indent=indent)), target=False, **WHOLE).columns()
    assert {name: values.tolist() for name, values in columns.items()} == {"a": [1, 2], "b": [3, 4]}


def test_a_mistake_in_a_json_document_has_its_line_in_the_file() -> None:
    with pytest.raises(ValueError, match=r"^line 4 of .* is not JSON"):
        read(file("t.json", '\n[\n{"a": 1},\n{"a" 2}\n]'))


def numbers(count: int) -> list[str]:
    return [str(number) for number in range(count)]


def words(count: int) -> list[str]:
    return [f"word{number}" for number in range(count)]


@pytest.mark.parametrize(
    ("cells", "kind"),
    [
        (words(7), "category"),
        (words(8), "text"),
        ([*words(20), "word0"], "category"),
        ([*words(21), "word0"], "text"),
        (words(21) * 2, "category"),
        ([*numbers(2), "3+"], "category"),
        ([*numbers(9), "3+", "3+"], "category"),
        ([*numbers(10), "3+", "3+"], None),
        ([*numbers(3), "3+"], None),
        ([*numbers(6), *words(6)], None),
        ([*numbers(6), *words(7)], "category"),
        (["0", "5%", "7%"], "number"),
    ],
)
def test_a_column_with_words_has_categories_texts_or_mistakes(cells: list[str], kind: str | None) -> None:
    name = file("t.csv", "c,n\n" + "".join(f"{cell},1\n" for cell in cells))
    if kind is None:
        with pytest.raises(ValueError, match="which is not a number"):
            read(name, target=False, header=1, **WHOLE)
    else:
        assert read(name, target=False, header=1, **WHOLE).kinds["c"] == kind


def test_an_unknown_category_has_only_zeros_and_is_named() -> None:
    data = read(file("t.csv", "c,label\nred,0\nblue,1\nred,1\n"), types={"c": ["red", "green"]}, **WHOLE)
    assert data.arrays()[0].tolist() == [[1, 0], [0, 0], [1, 0]]
    assert [each.endswith("which are treated as missing: blue") for each in data.warnings] == [True]


def test_renamed_classes_keep_the_order_that_a_table_defines() -> None:
    grid = Grid("t", ["Label"], lambda: iter([]))
    grid.categories = {"Label": ["low", "high", "top"]}
    assert rename([grid], {"label": "y", "y": {"low": "weak", "high": "strong", "top": "strong"}}) == []
    assert grid.categories == {"y": ["weak", "strong"]}


X, Y = np.arange(40.0).reshape(20, 2), np.arange(20) % 2


@pytest.mark.parametrize(
    ("source", "options", "error"),
    [
        ((X[:0], Y[:0]), {}, "have no samples"),
        ((X, Y[1:]), {}, "20 samples x, but 19 labels"),
        ((X, Y), {"by": "site"}, "the data have no columns"),
        ((X, Y), {"alpha": 1}, "add 'clients'"),
        ((X, Y), {"classes": [0, 1, 0]}, "'classes' has '0' twice"),
        ((X, Y), {"classes": [0, 2]}, "of '1', which is not in 'classes'"),
        ((X, Y), {"clients": 21, **WHOLE}, "cannot divide 20 samples among 21"),
        ((X, Y), {"task": "multilabel"}, "needs names, or columns of 0 and 1"),
        ((X, Y * np.nan), {}, "has no labels"),
        ((X, ["a", "b"] * 10), {"task": "regression"}, "a regression needs numbers"),
        ((X, Y), {"schema": {"task": "classification", "shape": [3]}}, r"the shape \(2,\), and the others"),
        (X, {"task": "regression"}, "has no labels for regression"),
        ([(X, Y), (X[:, :1], Y)], {}, "different shapes"),
        ([(X, Y), (X, Y)], {"clients": 3}, "the data have 2 clients of their own"),
        ({"train": (X, Y), "test": (X, Y + 2)}, {}, "use the same names in both"),
        (lambda number: (X, Y), {}, "add 'clients'"),
    ],
)
def test_arrays_that_do_not_fit_are_refused_with_the_reason(source: Any, options: Any, error: str) -> None:
    with pytest.raises(ValueError, match=error):
        read(source, **options)


@pytest.mark.parametrize(
    ("source", "options", "warning"),
    [
        ((X, Y), {}, None),
        ((X, Y * 0), {}, "the data has only the class '0', so any model scores perfectly"),
        ((X, Y), {"classes": [0, 1, 2]}, "the data has no samples of the classes 2"),
        ((X, [None, *Y[1:]]), {}, "samples with no label in the data were dropped (1 in total)"),
        (
            (X, ["NA", "EU"] * 10),
            {},
            "the data has the class 'NA'; if it marks a missing value, write 'missing: [NA]'",
        ),
        ((X, ["NA", "EU"] * 10), {"classes": ["NA", "EU"]}, None),
        ({"train": (X, Y), "more": (X, Y)}, {}, "ignored because these are not split names: more"),
        (
            {"train": (X, Y), "test": (X, Y + 1)},
            {},
            "the split 'test' of the data has the classes 2, which the training set lacks",
        ),
    ],
)
def test_doubtful_arrays_have_exactly_their_warning(source: Any, options: Any, warning: str | None) -> None:
    assert read(source, **options).warnings == [warning] * bool(warning)


def test_each_client_may_have_a_single_sample_and_an_empty_part_has_its_shape() -> None:
    data = read((X, Y), clients=16, validation=0)
    assert {data.size("train", client) for client in range(16)} == {1}
    assert {data.arrays("test", client)[0].shape[1:] for client in range(16)} == {(2,)}
    for label in (0, 1):  # a test sample goes to a client that knows its class
        owners = [client for client in range(16) if label in data.arrays("test", client)[1]]
        assert {data.arrays("train", client)[1].item() for client in owners} == {label}
    with pytest.raises(ValueError, match="add 'validation: 0"):
        data.arrays("validation")


def test_new_arrays_are_scaled_like_those_for_training_and_a_constant_is_only_shifted() -> None:
    data = read((np.array([[1.0, 7.0], [5.0, 7.0]]), Y[:2]), normalize=True, **WHOLE)
    assert data.encode(np.array([[7.0, 9.0]])).tolist() == [[2, 2]]
    with pytest.raises(ValueError, match=r"not trained on a table; pass samples of the shape \(samples, 2\)"):
        data.encode([{"a": 1, "b": 2}])


def test_a_stream_may_have_texts() -> None:
    data = read(iter([("good", 1), ("bad", 0)]), **WHOLE)
    assert [each.tolist() for each in data.arrays()] == [["good", "bad"], [1, 0]]


@pytest.mark.parametrize(("pixel_range", "shade"), [(None, 0.2), ([13007, 13407], 0.25), ([0, 100], 1)])
def test_arrays_of_16_bits_go_from_black_to_white(pixel_range: Any, shade: float) -> None:
    data = read((np.full((2, 1, 1, 1), 13107, np.uint16), Y[:2]), pixel_range=pixel_range, **WHOLE)
    assert data.arrays()[0].ravel().tolist() == pytest.approx([shade] * 2)


def save_images(*names: str) -> None:
    from PIL import Image

    for name in names:
        Path(name).parent.mkdir(parents=True, exist_ok=True)
        Image.new("RGB", (1, 1), "white").save(name)


@pytest.mark.extra
def test_a_table_in_memory_names_images_in_the_current_folder() -> None:
    save_images("a.png", "more/b.png")
    data = read([{"file": "a.png", "label": "x"}, {"file": "b.png", "label": "y"}], size=1, **WHOLE)
    assert data.source.files == [Path.cwd() / "a.png", Path.cwd() / "more/b.png"]


@pytest.mark.extra
def test_the_folders_around_given_classes_are_clients_even_without_a_common_class() -> None:
    save_images("d/north/cat/1.png", "d/south/dog/1.png")
    assert read("d", classes=["cat", "dog"], **WHOLE).clients == ["north", "south"]
    with pytest.raises(ValueError, match="of 'north', which is not in 'classes'"):
        read("d", classes=["fox", "owl"], **WHOLE)
