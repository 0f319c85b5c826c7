"""The kinds of a model's entries, and what happens to entries that are not merged."""

from __future__ import annotations

from typing import Any

import numpy as np

from roleml.library.models.entries import Entries, Votes, integers_in, restore_integer_type

PARAMS = {"w": np.ones(2), "variance": np.ones(2), "head": np.ones(2), "seen": 3, "copy": np.ones(2)}


class Described:
    def get_params(self) -> Any:
        return PARAMS

    def param_kinds(self) -> Any:
        return {"w": "trained", "variance": "statistics", "head": "other", "seen": "other", "copy": "tied"}


def test_a_model_describes_its_entries() -> None:
    entries = Entries.of(Described())
    sent = entries.sent(PARAMS)
    assert list(sent) == ["w", "variance", "head", "seen"]
    assert list(entries.trained(sent)) == ["w"]
    assert list(entries.statistics(sent)) == ["variance"]
    assert entries.untrained(sent) == {"variance": "statistics", "head": "other"}
    merged, others = entries.split(sent)
    assert (list(merged), list(others)) == (["w", "variance", "head"], ["seen"])


def test_in_plain_arrays_floats_are_trained() -> None:
    params = {"w": np.ones(2, np.float32), "scale": 0.5, "seen": np.array([3]), "ready": True, "note": "x"}
    entries = Entries()
    assert list(entries.trained(params)) == ["w", "scale"]
    assert entries.untrained(params) == {}
    assert list(entries.split(params)[1]) == ["note"]


def test_without_a_description_the_merger_gets_all_numbers() -> None:
    """Clients may count, and the merger adds their histograms."""
    histogram = {"counts": np.array([3, 4])}
    assert Entries().split(histogram) == (histogram, {})
    assert Entries().split([1.0]) == ([1.0], {})


def test_values_that_are_not_merged_are_those_of_most_clients() -> None:
    given = [3, 5, 5, 1_000_000]
    flags = [True, True, False, True]
    for order in ([0, 1, 2, 3], [3, 2, 1, 0]):
        votes = Votes()
        for i in order:
            votes.add(
                {"seen": np.array(given[i]), "ready": np.array(flags[i]), "state": {"a": [i > 0, None]}}
            )
        found = votes.result()
        assert (found["seen"], found["ready"], found["state"]) == (5, True, {"a": [True, None]})
        assert found["seen"].dtype == np.int64
        assert found["ready"].dtype == np.bool_


def test_merged_integers_keep_their_type_if_they_are_still_integers() -> None:
    counts = np.array([3, 4], np.int32)
    assert restore_integer_type(np.array([6.0, 8.0]), counts).dtype == np.int32
    assert restore_integer_type(np.array([3.5, 4.0]), counts).dtype == np.float64
    assert restore_integer_type(np.array(1.0), np.array(True)).dtype == np.bool_
    assert restore_integer_type(np.array(7.0), 3) == 7
    integers = integers_in({"seen": 3, "w": 0.5}, None)
    assert integers == {"seen": 3}
    assert integers_in({"seen": 3.5, "w": 0.5}, integers) == {}
