"""The runs that cannot be open are refused before any site is asked."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml import federated, simulation
from roleml.hub.at_user.packing import Draft
from roleml.hub.at_user.shown_notes import ShownNotes
from roleml.hub.at_user.submitting import Preparation
from roleml.hub.common.messages import DeviceView, Overview
from roleml.hub.common.open_runs import LARGEST_SUM, cohort_size
from roleml.hub.common.submission import Submission
from roleml.library.rounds.clients.rotation import LARGEST_GROUP
from roleml.library.secure.graph import COMPLETE_UP_TO
from roleml.runs.settings import replaced
from roleml.shared.collections.nested import value_at
from roleml.shared.usage import CommandError
from tests.hub.sites import commanded, schema

OPTIONS = {"data": "patients", "model": "mlp", "schema": schema(), "per_round": 3}
COORDINATOR = ("roles", "server", "coordinator")


def draft(fleet=None, **options):
    config = {"federated": {**OPTIONS, **options}}
    return Draft(Path("run.yaml"), config).with_fleet({"open": True, **(fleet or {})})


@pytest.fixture(scope="module")
def study():
    return draft().submission().study


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"per_round": None}, "'per_round' is missing"),
        ({"per_round": 0.1}, "the fleet has no fixed size"),
        ({"per_round": 1.0}, "the fleet has no fixed size"),
        ({"architecture": "hierarchy"}, "the architecture hierarchy needs the same sites"),
        ({"architecture": {"type": "gossip"}}, "the architecture gossip needs the same sites"),
        ({"architecture": "local"}, "use server or async"),
        ({"algorithm": "scaffold"}, "resets its correction"),
        ({"algorithm": "roleml.library.algorithms.Scaffold"}, "resets its correction"),
        ({"algorithm": "fedbn"}, "personal model"),
        ({"algorithm": {"type": "ditto"}}, "personal model"),
        ({"patience": 3}, "'patience' compares rounds"),
        ({"metric": "f1"}, "The result is the last model"),
        ({"scores": ["f1"], "test": 0}, "only its final test would have the score 'f1'"),
        ({"wait_for_lost": True}, "waits for particular sites"),
        ({"baselines": True}, "'baselines'"),
        ({"script": "train.py"}, "'script' keeps its state in a process"),
        ({"test_only": True}, "'test_only'"),
        ({"model": "trees"}, "boosting trees"),
        ({"model": "sklearn.linear_model.LogisticRegression"}, "the penalty of a linear model"),
        ({"per_round": 70, "updates": [{"secure-sum": {"threshold": 65}}]}, "at most 64 sites"),
        ({"updates": "secure-sum", "fleet": {"sample_size": 2}}, "its secure sums need 3 sites"),
    ],
)
def test_an_option_that_needs_fixed_sites_is_refused(options, reason):
    with pytest.raises(CommandError, match=f"this run cannot be open: .*{reason}"):
        draft(**options).submission()


def test_the_refusal_comes_before_the_study_of_the_sites():
    preparation = Preparation(draft(schema=None, target="state", patience=2), ShownNotes(print))
    with pytest.raises(CommandError, match="'patience'"):
        preparation.check()


@pytest.mark.parametrize(
    ("options", "cohort"),
    [
        ({"wait_for_lost": False, "deadline_s": 5, "enough": 2, "max_seconds": 60, "validate_every": 2}, 3),
        ({"algorithm": "fedadam", "updates": ["secure-sum"], "fleet": {"at_least": 7}}, 3),
        ({"merger": "median", "downloads": "small"}, 3),
        ({"model": "sklearn.linear_model.SGDClassifier"}, 3),
        ({"architecture": "async"}, 3),
        ({"architecture": {"type": "async", "options": {"concurrency": 5}}}, 5),
    ],
)
def test_other_options_are_accepted_and_no_metric_chooses_a_round(options, cohort):
    accepted = Submission.unpack(draft(**options).submission().pack()).study
    assert cohort_size(accepted.config) == cohort
    assert "metric" not in value_at(accepted.config, *COORDINATOR, "options")


@pytest.mark.parametrize(
    ("path", "value", "reason"),
    [
        ((*COORDINATOR, "options", "sampling"), "poisson", "Poisson sampling"),
        ((*COORDINATOR, "options", "clients"), 0.5, "no fixed size"),
        ((*COORDINATOR, "options", "clients"), [1, 2], "no fixed size"),
        ((*COORDINATOR, "options", "algorithm"), "scaffold", "resets its correction"),
        ((*COORDINATOR, "options", "metric"), "clients.loss", "'metric'"),
        ((*COORDINATOR, "options", "patience"), 2, "'patience'"),
        ((*COORDINATOR, "options", "late_weight"), 0.5, "'late_weight'"),
        ((*COORDINATOR, "options", "min_clients"), 5, "'min_clients'"),
        ((*COORDINATOR, "class"), "tree-server", "its coordinator needs the same sites"),
        (("roles", "server", "client-selector"), "mine.Selector", "your own 'client-selector'"),
        (("roles", "client.*", "peer"), "mine.Peer", "one role 'trainer'"),
        (("relationship_rules", "server", "client"), "client.*#0:2/trainer", "fixed groups"),
        (("relationship_rules", "client.*"), {"peer": "client.*/trainer"}, "know only the server"),
    ],
)
def test_a_hub_refuses_a_handmade_submission(study, path, value, reason):
    packed = Submission.of(replace(study, config=replaced(study.config, path, value))).pack()
    with pytest.raises(ValueError, match=f"this run cannot be open: .*{reason}"):
        Submission.unpack(packed)


def test_a_server_with_a_validation_set_may_have_patience(study):
    config = replaced(study.config, (*COORDINATOR, "impl", "dataset_validation"), {"class": "mine.Data"})
    for name, value in (("metric", "loss"), ("patience", 2)):
        config = replaced(config, (*COORDINATOR, "options", name), value)
    assert Submission.unpack(Submission.of(replace(study, config=config)).pack()).study.fleet.open


def test_a_configuration_with_named_clients_is_refused():
    handwritten = Draft(Path("run.yaml"), commanded("epoch", "call trainer train")).with_fleet({"open": True})
    with pytest.raises(CommandError, match="it names its clients' actors"):
        handwritten.submission()


def test_a_closed_run_has_no_sample_size():
    with pytest.raises(CommandError, match="'sample_size' is only for open runs"):
        draft({"open": False, "sample_size": 5}).submission()


def test_an_open_run_needs_a_hub():
    config = {"federated": {"data": "digits", "model": "mlp", "per_round": 2}, "fleet": {"open": True}}
    with pytest.raises(CommandError, match="an open run draws its sites at a hub"):
        simulation.run(simulation.Experiment(Path("run.yaml"), config))
    with pytest.raises((CommandError, TypeError, ValueError), match="hub"):
        federated.train("mlp", "digits", per_round=2, fleet={"open": True})


def test_the_study_of_a_training_needs_as_many_sites_as_its_rounds():
    study = draft({"sample_size": 30}).as_study({"data": "patients"}).submission().study
    assert (study.fleet.open, study.fleet.at_least, study.fleet.sample_size) == (True, 3, 30)


def test_delta_is_checked_against_all_sites_that_can_join():
    sites = [DeviceView(f"pi{number}", "free") for number in range(60)]
    hub = Overview("alice", devices=sites, invited=[f"spare{number}" for number in range(60)])
    preparation = Preparation(draft(epsilon=8, delta=0.01), ShownNotes(print))
    preparation.check()
    with pytest.raises(CommandError, match="may give away one of the 120 sites"):
        preparation.complete(SimpleNamespace(overview=lambda: hub))


def test_the_limits_of_a_group_agree():
    assert LARGEST_SUM == LARGEST_GROUP == COMPLETE_UP_TO


def test_each_run_gets_its_own_draw_seed_and_nothing_else_changes(study):
    first, second = (draft({"draw_seed": -1}).submission().study for _ in range(2))
    assert first.fleet.draw_seed != second.fleet.draw_seed
    assert first.settings["fleet"]["draw_seed"] == first.fleet.draw_seed >= 0
    assert {**first.config, "fleet": None} == {**study.config, "fleet": None}
    assert draft({"draw_seed": 7}).as_study({"data": "patients"}).submission().study.fleet.draw_seed == 7
    with pytest.raises(CommandError, match="'draw_seed' is only for open runs"):
        draft({"open": False, "draw_seed": -1}).submission()


def test_a_run_that_delivers_draws_its_seed_and_stores_it(study):
    first, second = (draft({"deliver_as": "wear"}).submission().study for _ in range(2))
    assert first.fleet.draw_seed != second.fleet.draw_seed
    assert first.settings["fleet"]["draw_seed"] == first.fleet.draw_seed >= 0
    assert draft({"deliver_as": "wear", "draw_seed": 0}).submission().study.fleet.draw_seed == 0
    assert draft({"deliver_as": "wear", "open": False}).submission().study.fleet.draw_seed is None
    assert study.fleet.draw_seed is None


@pytest.mark.parametrize(
    ("fleet", "options", "note"),
    [
        ({"deliver_as": "wear"}, {}, "to repeat this run's choices, put 'draw_seed: "),
        ({"deliver_as": "wear", "open": False}, {}, "others may never train; add 'open: true' to 'fleet'"),
        (
            {"deliver_as": "wear", "draw_seed": 7},
            {},
            "to repeat this run's choices, put 'draw_seed: 7' in the 'fleet' section",
        ),
        ({"deliver_as": "wear", "open": False}, {"per_round": None}, None),
        ({"deliver_as": "wear", "open": False}, {"seed": -1}, None),
        ({}, {}, None),
    ],
)
def test_a_note_says_how_to_vary_or_repeat_the_draws(fleet, options, note):
    notes = ShownNotes(print)
    Preparation(draft(fleet, **options), notes).check()
    assert [note in text for _, text in notes.lines] == ([True] if note else [])
