"""The hub leaves out sites before 1.5.0 only if they would look for a key under the name of an actor."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest

from roleml.hub.at_hub.dispatcher import CANNOT_TRANSLATE
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import run_view
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.placement import summing_actors
from roleml.library.caveats import SiteAbsence
from roleml.library.rounds import Summand
from roleml.library.trainers.epoch import EpochTrainer
from tests.actors import wait_until
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_schedule import Fleet
from tests.hub.handwritten_sums import training
from tests.hub.world import write

OLD = {"version": "1.4.0+gde07fb4", "key": "a" * 64}
NEW = {**OLD, "version": "1.5.0"}
WITHOUT_KEYS = {"version": "1.4.0"}
PROVISIONED = {"version": "1.4.0", "verifies_keys": True}
UNVERIFIED = {"version": "1.4.0", "verifies_keys": False}
SITES = ["lab1", "lab2", "lab10"]

place = test_role.place


class OwnTrainer(EpochTrainer):
    """A class that the hub does not know."""

    honours = EpochTrainer.honours


class OwnSummand(Summand):
    """A client of `SecureSums`, which needs no step."""


def fleet_of(*kinds: dict[str, Any]) -> Fleet:
    fleet = Fleet()
    for name, kind in zip(SITES, kinds, strict=True):
        fleet.tell(name, **kind)
    return fleet


def submit(fleet: Fleet, actors: str, **wishes: Any) -> Ticket:
    """Queue a run in which all actors except `edge` answer in secure sums."""
    ticket = fleet.add(**wishes)
    ticket.actors = actors.split()
    ticket.summing_actors = [name for name in ticket.actors if name != "edge"]
    return ticket


@pytest.mark.parametrize(
    ("kinds", "actors", "at_least", "hosts", "too_old"),
    [
        ([NEW, NEW, OLD], "a b", None, {"a": "lab1", "b": "lab2"}, []),
        ([OLD, NEW, NEW], "a b", None, {"a": "lab2", "b": "lab10"}, []),
        ([OLD, NEW, NEW], "edge a b", None, {"edge": "lab1", "a": "lab2", "b": "lab10"}, []),
        ([OLD, NEW, NEW], "a b edge", None, {"edge": "lab1", "a": "lab2", "b": "lab10"}, []),
        ([OLD, NEW, NEW], "a b c", 2, {"a": "lab2", "b": "lab10"}, ["lab1"]),
        ([OLD, OLD, WITHOUT_KEYS], "lab1 lab2 c", None, {"lab1": "lab1", "lab2": "lab2", "c": "lab10"}, []),
        ([OLD, NEW, NEW], "lab1 b", None, {"lab1": "lab2", "b": "lab10"}, ["lab1"]),
        ([OLD, OLD, OLD], "lab1 lab2", None, {"lab1": "lab1", "lab2": "lab2"}, []),
        ([OLD, OLD, OLD], "lab1 lab2 edge", None, {"lab1": "lab1", "lab2": "lab2", "edge": "lab10"}, []),
        ([OLD, OLD, OLD], "lab1 lab2 c", 2, {"lab1": "lab1", "lab2": "lab2"}, ["lab10"]),
        ([PROVISIONED] * 3, "a b", None, {"a": "lab1", "b": "lab2"}, []),
        ([UNVERIFIED] * 3, "a b", None, {"a": "lab1", "b": "lab2"}, []),
        ([OLD, OLD, OLD], "a b", None, {}, SITES),
        ([NEW, OLD, NEW], "a b c", None, {}, ["lab2"]),
        ([OLD, NEW, NEW], "lab1 lab2 c", None, {}, ["lab1"]),
    ],
)
def test_a_run_takes_only_sites_that_find_its_keys_and_names_the_others(
    kinds: Any, actors: str, at_least: int | None, hosts: dict[str, str], too_old: list[str]
) -> None:
    fleet = fleet_of(*kinds)
    ticket = submit(fleet, actors, at_least=at_least)
    fleet.after()
    assert fleet.after() == ["running" if hosts else "refused"]
    assert ticket.hosts == hosts
    assert run_view(fleet, ticket, fleet.now).refusals == dict.fromkeys(too_old, CANNOT_TRANSLATE)
    assert set(ticket.began_without.values()) <= {SiteAbsence.REFUSED.value}


@pytest.mark.parametrize("spare", [OLD, NEW])
def test_a_run_waits_for_the_site_with_the_name_of_its_actor(spare: Any) -> None:
    fleet = fleet_of(OLD, OLD, spare)
    fleet.after()
    told = fleet.told["lab2"]
    fleet.leave("lab2")
    ticket = submit(fleet, "lab1 lab2")
    assert fleet.after(60) == fleet.after(60) == ["queued"]
    assert "only the site of the same name may run lab2" in ticket.reason
    assert not ticket.refusals
    fleet.told["lab2"] = told
    assert fleet.after() == ["running"]
    assert (ticket.hosts, ticket.refusals) == ({"lab1": "lab1", "lab2": "lab2"}, {})


def test_old_sites_with_enough_actors_of_their_names_go_on_without_an_upgraded_one() -> None:
    fleet = fleet_of(OLD, OLD, NEW)
    ticket = submit(fleet, "lab1 lab2 c", at_least=2)
    assert fleet.after() == fleet.after() == ["running"]
    assert ticket.hosts == {"lab1": "lab1", "lab2": "lab2"}
    assert "which needs RoleML 1.5.0 at lab1, lab2" in ticket.refusals["lab10"]


def test_an_old_site_is_not_blamed_for_the_actor_of_a_site_that_refuses_the_run() -> None:
    fleet = fleet_of(OLD, NEW, NEW)
    fleet.tell("hub", paused="its disk is full")
    ticket = submit(fleet, "lab1 b c", at_least=1)
    assert fleet.after() == fleet.after() == ["queued"]
    assert list(ticket.refusals) == ["lab1"]
    for name in ("lab2", "lab10"):
        fleet.tell(name, verdicts={ticket.token: "it has no data"})
    fleet.tell("hub", paused="")
    assert fleet.after() == ["running"]
    assert (ticket.hosts, list(ticket.refusals)) == ({"lab1": "lab1"}, ["lab2", "lab10"])


def test_an_old_site_is_not_blamed_while_a_run_lacks_sites_anyway() -> None:
    fleet = fleet_of(OLD, NEW, NEW)
    ticket = submit(fleet, "a b c d")
    assert fleet.after() == fleet.after() == ["queued"]
    assert not ticket.refusals


def test_a_queued_run_takes_a_site_after_its_upgrade() -> None:
    fleet = fleet_of(OLD, NEW, NEW)
    fleet.tell("lab10", paused="its disk is full")
    ticket = submit(fleet, "a b")
    assert fleet.after() == fleet.after() == ["queued"]
    fleet.tell("lab1", **NEW)
    assert fleet.after() == ["running"]
    assert (ticket.hosts, ticket.refusals) == ({"a": "lab1", "b": "lab2"}, {})


@pytest.mark.parametrize(
    ("role", "updates", "expected"),
    [
        ("epoch", ["secure-sum"], ["a1", "a2"]),
        ("tree-client", [{"secure-sum": {"threshold": 2}}], ["a1", "a2"]),
        ("epoch", ["delta"], []),
        ("tester", [], ["a1", "a2"]),
        ("own.Relay", ["secure-sum"], []),
    ],
)
def test_the_configuration_tells_which_actors_answer_in_sums(role: str, updates: Any, expected: Any) -> None:
    roles = {
        "a.": {"trainer": role},
        "edge": {"aggregator": {"class": "own.Edge", "options": {"updates": updates}}},
    }
    assert summing_actors(Study("study", {"roles": roles}, ["a1", "a2", "edge"])) == expected


def test_a_later_pattern_replaces_a_summing_role() -> None:
    roles = {"a|b|relay": {"trainer": "tester"}, "relay": {"trainer": "own.Relay"}}
    assert summing_actors(Study("study", {"roles": roles}, ["a", "b", "relay"])) == ["a", "b"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "updates", "has_release_1_4_0"),
    [("OwnTrainer", ["secure-sum"], False), ("OwnTrainer", ["secure-sum"], True), ("OwnSummand", [], False)],
)
def test_the_submitter_tells_which_of_her_classes_answer_in_sums(
    tmp_path: Path, name: str, updates: list[str], has_release_1_4_0: bool
) -> None:
    config = training(["a", "b"], updates)
    config["roles"]["a|b"]["trainer"]["class"] = f"{__name__}.{name}"
    if name == "OwnSummand":
        del config["roles"]["a|b"]["trainer"]["impl"]
    study = read_submission(write(tmp_path / "run.yaml", config)).study
    assert summing_actors(replace(study, summand_classes=[]) if has_release_1_4_0 else study) == ["a", "b"]


@pytest.mark.parametrize("was_queued_by_1_4_0", [False, True])
def test_the_hub_refuses_a_submitted_run_and_names_the_old_site(
    place: Any, was_queued_by_1_4_0: bool
) -> None:
    config = {"profiles": [{"name": "c1"}], "roles": {"c1": {"tester": "tester"}}}
    with pytest.MonkeyPatch.context() as patch:
        if was_queued_by_1_4_0:
            patch.setattr("roleml.hub.at_hub.run_requests.summing_actors", lambda _: [])
        place.alice.submit(Submission.of(Study("study", config, ["c1"])))
    if was_queued_by_1_4_0:
        place.restart()
    place.accept()
    (run,) = place.check_in(place.north, **OLD).runs
    place.check_in(place.north, **OLD, verdicts={run.token: ""})
    wait_until(lambda: place.alice.view(1).state == "refused")
    assert place.alice.view(1).refusals == {"north": CANNOT_TRANSLATE}
