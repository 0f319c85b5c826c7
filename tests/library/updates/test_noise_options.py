"""The limits of the options of noise."""

from __future__ import annotations

import math
from typing import Any

import pytest

from roleml.library.updates.clip import Clip
from roleml.library.updates.noise import Noise


@pytest.mark.parametrize(
    "wrong",
    [
        {"at": "both"},
        {"multiplier": None, "epsilon": 1, "at": "clients"},
        {"multiplier": 0},
        {"epsilon": math.inf},
        {"together": 0, "at": "clients"},
        {"together": 2},
        {"delta": 0},
        {"delta": 1},
    ],
)
def test_an_option_beyond_its_limit_is_named(wrong: Any) -> None:
    with pytest.raises(ValueError, match=f"^'{next(iter(wrong))}'"):
        Noise(**{"multiplier": 1, **wrong})


@pytest.mark.parametrize(("together", "deviation"), [(1, 0), (4, 3 * 5 / 2)])
def test_each_of_several_clients_adds_its_share_of_the_variance(together: int, deviation: float) -> None:
    noise = Noise(3, at="clients", together=together)
    noise.connect([Clip(5), noise])
    assert noise.partial_deviation == deviation
