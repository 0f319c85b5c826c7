"""Comparisons of runs on one machine with those at a hub."""

from __future__ import annotations

import pytest

from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import RecordedRun
from roleml.runs.run import Run

LOCAL, HUB = {"data_checksum": "aa", "lr": 1}, {"fleet": {"at_least": 2}, "lr": 1}


def recorded(folder, settings, *, short=False, seed=0, **checksums):
    with Run.begin(folder, settings=settings, seed=seed) as run:
        if "fleet" in settings:
            run.details |= {"hub": {"devices": {"north": "north"}}, "data_checksums": checksums}
        if short:
            run.details["options"] = {key: each for key, each in settings.items() if key != "data_checksum"}
    return RecordedRun(folder, settings, {"loss": {1: 0.5 + seed}}, ["loss"], run)


@pytest.mark.parametrize("short", [False, True])
@pytest.mark.parametrize(
    ("settings", "columns"),
    [
        ([LOCAL, HUB], {"place"}),
        ([LOCAL, {**HUB, "lr": 2}], {"place", "lr"}),
        ([LOCAL, {**LOCAL, "data_checksum": "bb"}, HUB], {"place", "data_checksum"}),
        ([LOCAL, HUB, {**HUB, "fleet": {"at_least": 3}}], {"place", "at_least"}),
        ([HUB, {**HUB, "lr": 2}], {"lr"}),
    ],
)
def test_the_place_stands_only_for_the_differences_that_it_implies(tmp_path, settings, columns, short):
    found = compare([recorded(tmp_path / str(n), each, short=short) for n, each in enumerate(settings)])
    assert (set(found.settings), len(found.groups)) == (columns, len(settings))


def test_a_mean_of_runs_with_different_data_at_a_site_has_a_warning(tmp_path):
    runs = [recorded(tmp_path / str(n), HUB, seed=n, north="aa", south=f"b{n}") for n in range(2)]
    (warning,) = compare(runs).warnings
    assert warning.endswith("are averaged together, but had different data at south")
