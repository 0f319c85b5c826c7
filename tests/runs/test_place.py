"""Comparisons of runs on one machine with those at a hub."""

from __future__ import annotations

import pytest

from roleml.experiments.experiment import Experiment
from roleml.experiments.keys import with_all_defaults
from roleml.hub.at_user.live_runs import convert_for_hub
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


def list_of_actors(lr, wait_s=5):
    center = {"class": "app.Center", "options": {"lr": lr, "text": "$c[1-2]"}}
    profiles = [
        {"name": "center", "roles": {"center": center}, "relationships": {"worker": ["w/worker", "w"]}},
        {"name": "w", "roles": {"worker": "app.Worker"}, "relationships": {"self": "/worker"}},
    ]
    profiles[1]["wait_for_members_s"] = wait_s
    return {"profiles": profiles}


def test_a_list_of_actors_differs_from_its_run_at_a_hub_only_in_the_place(tmp_path):
    runs = []
    for lr in (0.1, 0.3):
        written = list_of_actors(lr)
        converted = convert_for_hub(Experiment(tmp_path / "app.yaml", written), print).config
        runs.append(recorded(tmp_path / f"local{lr}", with_all_defaults(written)))
        runs.append(recorded(tmp_path / f"hub{lr}", with_all_defaults({**converted, "fleet": {}})))
    assert [group.settings for group in compare(runs).groups] == [
        {"lr": lr, "place": place} for lr in ("0.1", "0.3") for place in ("local", "hub")
    ]
    runs.append(recorded(tmp_path / "patient", with_all_defaults(list_of_actors(0.1, wait_s=9))))
    assert set(compare(runs).settings) == {"lr", "place", "wait_for_members_s"}


def test_a_mean_of_runs_with_different_data_at_a_site_has_a_warning(tmp_path):
    runs = [recorded(tmp_path / str(n), HUB, seed=n, north="aa", south=f"b{n}") for n in range(2)]
    (warning,) = compare(runs).warnings
    assert warning.endswith(f"{tmp_path / '1'} are averaged together, but had different data at south")
