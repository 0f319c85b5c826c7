"""The size of the decisions about data: bounded in a submitted run, and free in a user's own."""

from __future__ import annotations

import tracemalloc
from pathlib import Path

import numpy as np
import pytest

from roleml.hub.execution.job import process_environment
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.data.common.decisions import (
    decisions_as_text,
    decisions_from_text,
    indices_as_text,
    indices_from_text,
)
from roleml.library.data.data import read
from roleml.library.floors import SUBMITTED

ARRAYS = (np.float32(np.arange(40)[:, None]), np.arange(40) % 2)


@pytest.fixture
def submitted(monkeypatch):
    monkeypatch.setenv(SUBMITTED, process_environment(DeviceSettings(), Path(), "")[SUBMITTED])


@pytest.mark.parametrize("place", ["whole", "all", "by_client", "sizes"])
def test_a_submitted_text_cannot_fill_the_memory(submitted, place):
    decisions = read(ARRAYS, clients=2).decisions
    if place == "whole":
        decisions["padding"] = " " * 40_000_000
    else:
        decisions["parts"]["train"][place] = indices_as_text(np.zeros(5_000_000, np.int64))
    text = decisions_as_text(decisions)
    tracemalloc.start()
    try:
        with pytest.raises(ValueError, match=r"expand to more than .* remove 'stored_decisions'"):
            read(ARRAYS, clients=2, stored_decisions=text)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 20_000_000


def test_submitted_decisions_of_the_size_of_the_data_still_open(submitted):
    first = read(ARRAYS, clients=2, seed=1)
    again = read(ARRAYS, clients=2, seed=2, stored_decisions=decisions_as_text(first.decisions))
    assert again.indices("train", 1).tolist() == first.indices("train", 1).tolist()
    assert len(indices_from_text(indices_as_text(np.arange(50_000)), 50_000)) == 50_000


def test_stored_decisions_of_any_size_open():
    large = {"padding": " " * 9_000_000}
    assert decisions_from_text(decisions_as_text(large)) == large
    decisions_from_text.cache_clear()
    assert len(indices_from_text(indices_as_text(np.arange(50_000)))) == 50_000


def test_a_text_that_is_cut_off_is_damaged():
    with pytest.raises(ValueError, match="damaged"):
        indices_from_text(indices_as_text(np.arange(1000) ** 2)[:400])
