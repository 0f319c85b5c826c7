"""Which attributes of a torch model are saved, and what happens to those that no longer fit."""

from __future__ import annotations

import random
import threading
from collections import defaultdict
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest
import torch

from roleml.library.models.torch import attributes
from roleml.library.models.torch.attributes import parts_in, restore, save


@pytest.fixture
def warned(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(attributes, "warn_once", warn := Mock())
    return warn


def of(values: dict[str, Any]) -> Any:
    return parts_in(values, values.__setitem__, ())


@pytest.mark.parametrize(
    ("value", "names", "lost"),
    [
        ([1, {"a": 2}], ["x"], False),
        ([1, random.Random(0)], ["x.0", "x.1"], False),
        (torch.nn.ReLU(), [], False),
        (threading.Lock(), [], False),
        (SimpleNamespace(), [], True),
        (SimpleNamespace(state_dict=dict), [], True),
        (iter(()), [], True),
    ],
    ids=["data", "mixed", "no state", "constant", "object", "only readable", "iterator"],
)
def test_data_and_states_are_saved_and_other_objects_named(
    warned: Mock, value: Any, names: Any, lost: bool
) -> None:
    assert (list(save(of({"x": value}), "the model")), warned.called) == (names, lost)


def test_data_return_to_their_places_on_the_device_of_the_model(warned: Mock) -> None:
    counts = defaultdict(int, old=1)
    values = {"counts": counts, "mixed": [0, random.Random(1)], "fixed": (0, random.Random(1)), "t": None}
    earlier = {"counts": {"new": 2}, "mixed": [5, random.Random(2)], "fixed": (5, random.Random(2))}
    saved = save(of(earlier), "") | {"t": {"data": {"a": (torch.ones(1), 3)}, "accelerated": True}}
    restore(of(values), saved, "", "meta")
    assert (values["counts"] is counts, counts, values["mixed"][0], values["fixed"][0]) == (
        True,
        {"new": 2},
        5,
        0,
    )
    assert values["fixed"][1].random() == random.Random(2).random()
    assert (values["t"]["a"][0].device.type, values["t"]["a"][1], warned.called) == ("meta", 3, False)


@pytest.mark.parametrize(
    ("value", "saved", "warning"),
    [
        (1, {}, ""),
        (1, None, "has nothing for x"),
        (random.Random(0), {}, "has nothing for x"),
        (random.Random(0), {"x": {"data": 1}}, "has nothing for x"),
        (torch.nn.ReLU(), None, ""),
        (None, {"x": {"state": 1}}, "cannot continue with the saved x"),
    ],
    ids=range(6),
)
def test_a_part_that_cannot_continue_has_a_warning(
    warned: Mock, value: Any, saved: Any, warning: str
) -> None:
    restore(of({"x": value}), saved, "the model", "cpu")
    assert [warning in each.args[1] for each in warned.call_args_list] == [True] * bool(warning)
