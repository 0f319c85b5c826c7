"""Defaults, checkpoints and ignored options do not change a comparison in silence."""

from __future__ import annotations

from pathlib import Path

import pytest

import roleml.essentials as rml
from roleml.federated.overview import Overview
from roleml.library.architectures import Async, Coordinator, Gossip, Hierarchy, Local, Setup
from roleml.runs import compare
from roleml.runs.options import ROUND_SHAPE
from roleml.runs.run import Run
from roleml.simulation import run
from tests.library.architectures.absent import (
    ARCHITECTURES,
    OWN,
    Star,
    experiment_with,
    kind,
    rounds_of,
    simulate,
)

#: a device that could be absent, but leaves long after a test has ended
LEAVING = {"devices": {"client1": {"online": [[0, 9999]], "outages": "visible"}}}


def summary_lines(name, label, **options):
    lines = Overview(experiment_with(ARCHITECTURES[name], **options)).understood.splitlines()
    return [line.split(maxsplit=1)[1] for line in lines if line.split()[0] == label]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "options", "quorum"),
    [
        ("server", {}, []),
        ("async", LEAVING, []),
        ("server", LEAVING, ["at least 50% of the cohort (the default of 'at_least')"]),
        ("server", {**LEAVING, "enough": 3}, ["at least 50% of the cohort (the default of 'at_least')"]),
        ("own", LEAVING, ["at least 1 of the cohort (the default of 'at_least')"]),
        ("own", {**LEAVING, "at_least": 1.0}, ["at least 100% of the cohort"]),
        ("hierarchy", {"deadline_s": 9}, ["at least 50% of each group's cohort (the default of 'at_least')"]),
        ("gossip", LEAVING, ["at least 0 of each peer's neighbours (the default of 'at_least')"]),
    ],
)
def test_the_summary_states_the_quorum_if_clients_can_be_absent(name, options, quorum):
    expected = [f"each round needs updates from {each}" for each in quorum]
    assert summary_lines(name, "quorum", **options) == expected


@pytest.mark.slow
def test_a_comparison_warns_only_of_quorums_that_differ_and_matter():
    runs = {
        "server": ("server", LEAVING),
        "groups": ("hierarchy", LEAVING),
        "deadline": ("hierarchy", {**LEAVING, "deadline_s": 999}),
        "present": ("hierarchy", {}),
        "one": ("server", {**LEAVING, "at_least": 1}),
        "two": ("server", {**LEAVING, "at_least": 2}),
    }
    for folder, (name, options) in runs.items():
        run(experiment_with(ARCHITECTURES[name], rounds=1, **options), record=Path(folder))

    def warns(pair):
        return any("quorums differ" in text for text in compare(*pair.split()).comparison.warnings)

    pairs = ["server groups", "groups deadline", "server deadline", "server present", "groups one", "one two"]
    assert list(filter(warns, pairs)) == pairs[:2]
    for folder in runs:  # as an earlier release has stored them
        stored = Run.read(Path(folder))
        del stored.details[ROUND_SHAPE]
        stored.save()
    assert list(filter(warns, pairs)) == pairs[:2]


@pytest.mark.first_rows(1)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "waits"), [("server", None), ("hierarchy", None), ("ring", None), ("hierarchy", True)]
)
def test_checkpoints_do_not_make_rounds_wait_for_visible_outages(name, waits):
    leaves = {2: [[0, 15], [1000, None]]}
    outcome = simulate(ARCHITECTURES[name], online=leaves, checkpoint="saved", wait_for_lost=waits)
    if waits:
        assert rounds_of(outcome) == [(1000, "123456"), (60, "123456")]
    else:  # the outage shows after 16 s, and then the client has 60 s to return
        assert rounds_of(outcome) == [(15 + 16 + 60, "13456"), (60, "13456")]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "is_noted"), [(LEAVING, True), ({**LEAVING, "wait_for_lost": False}, False), ({}, False)]
)
def test_a_note_says_where_real_actors_would_wait(options, is_noted):
    notes = summary_lines("server", "note", checkpoint="saved", **options)
    assert any("real actors" in text for text in notes) == is_noted


class FirstClients(Coordinator):
    def __init__(self, count, **options):
        super().__init__(**options)
        self.count = count

    def clients(self):
        return super().clients()[: self.count]


class Selecting(Star):
    supports = Star.supports | {"per-round"}

    def __init__(self, count=None):
        self.role = FirstClients
        self.removed = {"count": count}


@pytest.mark.first_rows(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("architecture", "option", "is_ignored"),
    [
        (kind(f"{__name__}.Selecting"), "per_round", True),
        (kind(f"{__name__}.Selecting", count=2), "per_round", False),
        pytest.param(kind(OWN, role="ByHand"), "epochs", True, marks=pytest.mark.long),
        (kind(OWN, without=["epochs"]), "epochs", True),
        (OWN, "epochs", False),
        pytest.param(kind(OWN, role="Cyclic"), "enough", True, marks=pytest.mark.long),
        (kind(OWN, without=["enough"]), "enough", True),
        (OWN, "enough", False),
    ],
)
def test_an_architecture_cannot_ignore_an_option_in_silence(architecture, option, is_ignored):
    outcome = run(experiment_with(architecture, **{option: 2}), record=Path("run"))
    assert sum(f"not applied the run's '{option}'" in text for text in outcome.warnings) == is_ignored


@pytest.mark.first_rows(2)
@pytest.mark.slow
@pytest.mark.parametrize(
    ("original", "options"),
    [
        (Async, {"per_round": 2}),
        (Hierarchy, {"per_round": 2, "enough": 1}),
        (Gossip, {"enough": 1}),
        (Local, {}),
    ],
)
def test_a_subclass_of_a_library_architecture_gets_no_warning(original, options, monkeypatch):
    monkeypatch.setitem(globals(), "Subclass", type("Subclass", (original,), {"__module__": __name__}))
    outcome = run(experiment_with(f"{__name__}.Subclass", epochs=3, **options), record=Path("run"))
    assert [text for text in outcome.warnings if "not applied" in text] == []


class Limited(rml.Role):
    def __init__(self, limit, size=3):
        super().__init__()


class Inheriting(Limited):
    def __init__(self, **options):
        super().__init__(**options)


@pytest.mark.parametrize("role", [Limited, Inheriting, f"{__name__}.Limited"])
def test_none_reaches_an_argument_without_a_default(role):
    assert Setup.role(role, limit=None, size=None)["options"] == {"limit": None}
