"""The distance between the models of peers."""

from __future__ import annotations

import pytest

from roleml.library.peers.consensus import spread


def test_the_spread_is_the_root_of_the_mean_squared_distance_from_the_mean() -> None:
    one, other = {"weight": [1.0, 5.0], "bias": 0.0}, {"weight": [3.0, 5.0], "bias": 4.0}
    assert spread([one, other]) == pytest.approx(((1 + 0 + 4) / 3) ** 0.5)
    assert spread([one, one]) == spread([{}]) == 0


def test_no_models_have_no_spread() -> None:
    with pytest.raises(ValueError, match="no models"):
        spread([])
