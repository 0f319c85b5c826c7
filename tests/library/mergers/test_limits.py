"""Mergers at their limits, and with entries that are not trained."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

from roleml.library.mergers.numpy import ArrayDictCumulator, ArrayDictSum
from roleml.library.mergers.robust import CoordinateMedian, Krum, MultiKrum
from roleml.library.mergers.server import FedAvgM
from roleml.library.models.entries import Entries


@pytest.mark.parametrize(("f", "m", "least"), [(0, 1, 3), (1, 1, 5), (3, 2, 9), (2, 6, 8), (0, 4, 4)])
def test_krum_merges_from_its_least_number_of_models_on(f: int, m: int, least: int) -> None:
    merger = MultiKrum(f, m)
    assert merger.least == least
    for _ in range(least - 1):
        merger.push({"w": np.ones(1)})
    with pytest.raises(ValueError, match="models"):
        merger.merge()
    merger.push({"w": np.ones(1)})
    assert merger.merge() == {"w": 1}


def test_krum_chooses_at_least_one_model() -> None:
    with pytest.raises(ValueError, match="got f=0, m=0"):
        MultiKrum(0, 0)


def test_krum_compares_trained_entries_and_returns_the_chosen_model_as_it_is() -> None:
    merger = Krum(0)
    merger.untrained = ["seen"]
    for weight, seen in ((5.0, 0), (1.0, 1000), (0.0, 0)):
        merger.push({"w": np.array([weight]), "seen": np.array(seen)})
    assert merger.scores().tolist() == [16, 1, 1]
    assert (merger.merge(), merger.merge()["seen"].dtype) == ({"w": 1, "seen": 1000}, np.int64)


def test_the_first_model_decides_on_the_type_of_a_median() -> None:
    merger = CoordinateMedian()
    for kind in (np.float16, np.float64):
        merger.push({"w": np.ones(1, kind)})
    assert merger.merge()["w"].dtype == np.float16


def test_a_sum_knows_which_entries_were_floats() -> None:
    (total := ArrayDictSum()).add({"w": np.ones(1, np.float16), "seen": 3, "on": True, "rate": 0.5})
    assert total.floats() == {"w", "rate"}


def test_a_missing_entry_is_named() -> None:
    (merger := ArrayDictCumulator()).push({"w": 1.0, "b": 1.0})
    with pytest.raises(KeyError, match=r"\['b'\] missing, which the first value had"):
        merger.push({"w": 1.0})
    assert merger.merge() == {"w": 1, "b": 1}


@pytest.mark.parametrize(
    ("model", "weight"),
    [({"w": 2.0, "variance": 2.0, "seen": 2}, 3), ({"w": 0.0}, 2), ({"v": 2.0}, 4), (None, 4)],
)
def test_an_optimiser_steps_from_the_model_of_the_server_in_trained_entries(model: Any, weight: int) -> None:
    merger: Any = FedAvgM(lr=0.5)()
    merger.model, merger.entries = model, Entries({"variance": "statistics"})
    merger.push("a", {"w": np.array(4.0), "variance": np.array(4.0), "seen": np.array(4)})
    assert merger.merge() == {"w": weight, "variance": 4, "seen": 4}


def test_an_optimiser_saves_no_copy_of_the_model_of_a_coordinator() -> None:
    (optimizer := FedAvgM()).next_model({"w": 1.0}, {"w": 3.0})
    assert optimizer.state_dict() == {"model": None, "state": {"m": {"w": 2}}}
