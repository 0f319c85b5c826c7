"""Parameters as plain values: their checks, their files, their metrics, and the messages for mistakes."""

from __future__ import annotations

import math
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from roleml.library.models.arrays import as_labels, as_like, as_metrics, is_float, is_numeric
from roleml.library.models.bases import can_be_put_away
from roleml.library.models.data_errors import explain_errors, label_message, width_message
from roleml.library.models.entries import Entries, Votes, integers_in, restore_integer_type
from roleml.library.models.files import load_params, model_file, restoring
from roleml.library.models.parameters import apply_change, is_unchanged, size_of, validate_update

ONE = np.ones(2, np.float32)


@pytest.mark.parametrize(
    ("update", "model", "text"),
    [
        ([ONE], {"w": ONE}, "the update is a list, not a mapping of names"),
        ({}, dict.fromkeys("abc", 1), "the update lacks 'a', 'b', 'c'$"),
        ({}, dict.fromkeys("abcde", 1), "the update lacks 'a', 'b', 'c' and 2 more$"),
        ({"w": ONE}, {}, "the update has 'w', which the server's model does not have"),
        ([ONE], [ONE, ONE], "is not a list of 2 values"),
        (ONE, [1.0, 1.0], "is not a list of 2 values"),
        ({"note": 1}, {"note": "x"}, "'note' is a int, not a str$"),
        ({"w": "x"}, {"w": ONE}, "'w' is a str, not a ndarray as in"),
        ({"a": {"b": [ONE * 1j]}}, {"a": {"b": [ONE]}}, r"'a.b\[0\]' holds complex64, not real numbers"),
        (np.ones(3), ONE, r"has the shape \(3,\), and the server's model \(2,\)"),
        (ONE * math.nan, ONE, "not finite"),
        (np.array([1, 1e300]), ONE, "not finite"),
        (np.array([1, math.inf]), np.array([1, -math.inf]), "not finite"),
    ],
)
def test_an_update_that_does_not_fit_is_refused_with_the_place(update: Any, model: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        validate_update(update, model)


def test_an_update_gets_the_float_types_of_the_model_and_may_repeat_its_infinities() -> None:
    model = {"w": ONE, "seen": np.array(1), "mask": np.array([0, -math.inf]), "note": "x", "log": []}
    update = {**model, "w": np.array([2, 3]), "seen": np.array(1.5), "note": "y", "log": [1]}
    found = validate_update(update, model, unchecked=["log"])
    np.testing.assert_equal(found, update)
    assert (found["w"].dtype, update["w"].dtype) == (np.float32, np.int64)


@pytest.mark.parametrize(
    ("update", "model", "same"),
    [([ONE, "y"], [ONE, "x"], True), ([ONE, 2], [ONE, 1], False), (["x"], ["x"], False), ({}, {}, False)],
)
def test_an_update_is_unchanged_if_it_has_numbers_and_all_are_equal(
    update: Any, model: Any, same: bool
) -> None:
    assert is_unchanged(update, model) is same


def test_a_model_moves_by_a_share_of_a_change_and_statistics_towards_the_new_value() -> None:
    model = {"w": [10.0], "variance": 10.0, "seen": 10, "note": "x", "mask": -math.inf}
    before = {"w": [1.0], "variance": 1.0, "seen": 1, "note": "y", "mask": -math.inf}
    after = {"w": [5.0], "variance": 6.0, "seen": 5, "note": "z", "mask": -math.inf}
    assert apply_change(model, before, after, 0.25, ["variance"]) == {**model, "w": [11], "variance": 9}
    assert apply_change([10.0, 10.0], [1.0, 1.0], [5.0, 6.0], 0.25, ["1"]) == [11, 9]


def test_the_size_is_that_of_all_arrays() -> None:
    assert size_of({"a": [ONE, (np.int16(1),)], "b": "text", "c": 1.0}) == 10


@pytest.mark.parametrize(
    ("value", "numeric", "floating"),
    [(1, True, False), (1.0, True, True), (ONE, True, True), (np.int8(1), True, False), ([1.0], False, False),
     ("1", False, False)],
)  # fmt: skip
def test_numbers_and_arrays_are_numeric_and_lists_are_not(value: Any, numeric: bool, floating: bool) -> None:
    assert (is_numeric(value), is_float(value)) == (numeric, floating)
    assert as_like(np.array([0.5]), value).tolist() == [0.5]


@pytest.mark.parametrize(
    ("classes", "labels"),
    [(["true", "false"], [True, False]), (["-1", "20"], [-1, 20]), (["01", "2"], ["01", "2"]),
     (["1", "a"], ["1", "a"]), (["true", "x"], ["true", "x"])],
)  # fmt: skip
def test_labels_are_numbers_or_booleans_if_no_name_is_lost(classes: list[str], labels: list[Any]) -> None:
    assert as_labels(classes).tolist() == labels


@pytest.mark.parametrize(
    ("result", "task", "metrics"),
    [
        ((1, np.array([0.5])), "classification", {"loss": 1, "accuracy": 0.5}),
        ((1, {"mae": 2}), "regression", {"loss": 1, "mae": 2}),
        ({"a": 1, "b": 2}, "classification", {"a": 1, "b": 2}),
    ],
)
def test_a_test_function_may_return_a_pair(result: Any, task: str, metrics: Any) -> None:
    assert as_metrics(result, task) == metrics


@pytest.mark.parametrize(
    ("result", "task"),
    [((1, 2), "regression"), ((1, 2, 3), "multilabel"), (1, "regression"), ({"a": "b"}, "")],
)
def test_results_without_a_clear_meaning_are_refused(result: Any, task: str) -> None:
    with pytest.raises(TypeError, match="return numbers by name"):
        as_metrics(result, task)


@pytest.mark.parametrize(
    ("methods", "can"),
    [
        ("nbytes free", True),
        ("state_dict load_state_dict get_params set_params", True),
        ("state_dict load_state_dict", False),
        ("get_params set_params", False),
    ],
)
def test_only_a_model_that_defines_its_state_can_be_put_away(methods: str, can: bool) -> None:
    assert can_be_put_away(type("Model", (), dict.fromkeys(methods.split(), lambda *_: None))) is can


# entries


def test_entries_without_a_form_are_those_described_as_other_that_are_no_numbers() -> None:
    params = {"log": [0.5], "layers": [ONE], "seen": 1, "rate": 0.5, "frozen": ONE}
    entries = Entries(dict.fromkeys(["log", "seen", "rate", "frozen"], "other"))
    assert (entries.without_form(params), entries.without_form(["log"])) == (["log"], [])
    assert list(entries.untrained(params)) == ["log", "rate", "frozen"]
    assert [list(each) for each in entries.split(params)] == [["layers", "frozen"], ["log", "seen", "rate"]]


def test_tied_weights_can_be_treated_like_other_weights() -> None:
    model = SimpleNamespace(param_kinds=lambda: {"w": "trained", "copy": "tied"})
    assert Entries.of(model, tied=False).kinds == {"w": "trained"}
    assert Entries.of(model).sent([ONE]) == [ONE]


@pytest.mark.parametrize(
    ("one", "other"),
    [({"a": 1}, {"b": 1}), ([1], [2]), ("a", "b"), (np.zeros((1, 2)), np.zeros((2, 1))),
     (np.zeros(1), np.zeros(1, np.int64)), (np.arange(2000) == 999, np.arange(2000) == 998)],
    ids=["names", "items", "texts", "shapes", "types", "long"],
)  # fmt: skip
def test_votes_tell_similar_values_apart(one: Any, other: Any) -> None:
    for most, least in ((one, other), (other, one)):
        votes = Votes()
        for value in (most, most, least):
            votes.add({"x": value})
        assert votes.result()["x"] is most


def test_floats_and_texts_have_no_form_of_integers() -> None:
    merged = np.array([2.0, 2.0])
    assert restore_integer_type(merged, ONE) is restore_integer_type(merged, "text") is merged
    assert type(restore_integer_type(np.array(2.0), 1)) is int
    assert integers_in({"a": 1, "b": 2, "c": "x"}, {"a": 0, "c": 0}) == {"a": 1}
    assert integers_in([1], None) == {}


# files


class Holder:
    def __init__(self, params: Any) -> None:
        self.params = params

    def get_params(self) -> Any:
        return self.params

    def set_params(self, params: Any) -> None:
        self.params = params


@pytest.mark.parametrize(
    ("own", "saved", "loaded"),
    [
        ({"w": ONE, "b": ONE}, {"w": [2, 3]}, {"w": [2, 3], "b": [1, 1]}),
        ([ONE, ONE], {"0": [2, 3], "1": [4, 5]}, [[2, 3], [4, 5]]),
        (ONE, {"params": [2, 3]}, [2, 3]),
        ({}, {"w": [2, 3]}, {"w": [2, 3]}),
    ],
    ids=["names", "list", "array", "no parameters yet"],
)
def test_saved_parameters_return_in_the_form_of_the_model(
    tmp_path: Path, own: Any, saved: Any, loaded: Any
) -> None:
    np.savez(file := tmp_path / "model.npz", **saved)
    np.testing.assert_equal(restoring(Holder, str(file))(params=own).params, loaded)
    assert restoring(Holder)(params=own).params is own


def test_a_complete_file_needs_only_the_numbers_and_takes_their_type(tmp_path: Path) -> None:
    np.savez(file := tmp_path / "model.npz", w=np.zeros(2))
    load_params(model := Holder({"w": ONE, "note": "x"}), file, complete=True)
    assert (model.params["w"].tolist(), model.params["w"].dtype, model.params["note"]) == (
        [0, 0],
        np.float32,
        "x",
    )


@pytest.mark.parametrize(
    ("own", "text"),
    [({"w": ONE, "b": 1.0}, "it has no 'b'"), ({"w": np.ones(3)}, r"no 'w' of shape \(2,\)"),
     ({"note": "x"}, "this one has no 'w'")],
)  # fmt: skip
def test_the_file_of_another_model_is_refused(tmp_path: Path, own: Any, text: str) -> None:
    np.savez(file := tmp_path / "model.npz", w=ONE)
    with pytest.raises(ValueError, match=text):
        load_params(Holder(own), file, complete=True)


def test_the_model_of_a_folder_is_preferably_its_safetensors(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError, match="there is no saved model"):
        model_file(tmp_path)
    for file in (tmp_path / "model.npz", tmp_path / "model.safetensors"):
        file.touch()
        assert model_file(tmp_path) == model_file(file) == file


# mistakes


def data(**schema: Any) -> Any:
    return SimpleNamespace(dataset=SimpleNamespace(schema=SimpleNamespace(**{"shape": (7,), **schema})))


@pytest.mark.parametrize(
    ("label", "given", "end"),
    [
        (3, None, "which numbers them, or set X to at least 4"),
        (0, None, "which numbers them"),
        (
            3,
            data(classes=list("abcdefgh"), target=["y"]),
            "the column 'y' has 8 classes (a, b, c, d, e, f, g, h)",
        ),
        (
            3,
            data(classes=list("abcdefghi"), target=[]),
            "the data have 9 classes (a, b, c, d, e, f, g, h, ...)",
        ),
    ],
)
def test_a_wrong_label_is_explained_with_the_classes(label: int, given: Any, end: str) -> None:
    assert label_message(label, given, "X").partition(", and the model has fewer")[0].endswith(end)


@pytest.mark.parametrize(
    ("given", "end"),
    [
        (data(), "a layer needs 5 numbers for each sample, and gets 7; set X to 7"),
        (data(inputs=["a"]), "they give 7 inputs, with one for each category"),
        (data(shape=(1, 2, 3)), "the images have the shape (1, 2, 3)"),
    ],
)
def test_a_wrong_width_is_explained_with_the_options_of_the_data(given: Any, end: str) -> None:
    assert width_message(7, 5, given, "X").endswith(end)


@pytest.mark.parametrize(
    ("error", "text"),
    [
        ("Target -1 is out of bounds.", "^the model has no output for the label -1"),
        ("expected input to have 1 channels, but got 3 channels", "read the images with 'grey: true'"),
        ("expected input to have 3 channels, but got 1 channels", "read the images with 'grey: false'"),
        (
            "expected input to have 3 channels, but got 28 channels",
            "needs 3 channels, and gets 28; pass images",
        ),
        (
            "mat1 and mat2 shapes cannot be multiplied (4x7 and 5x2)",
            "needs 5 numbers for each sample, and gets 7",
        ),
        ("mat1 and mat2 must have the same dtype", r"different types of numbers.*\(torch: mat1"),
        ("out of memory", "^out of memory$"),
    ],
)
def test_usual_errors_of_torch_are_explained(error: str, text: str) -> None:
    with pytest.raises(RuntimeError, match=text), explain_errors(None):
        raise RuntimeError(error)
