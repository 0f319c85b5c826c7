"""The hub leaves out sites before 1.5.0 only if they would look for a key under the name of an actor."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.hub.at_hub.dispatcher import CANNOT_TRANSLATE
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import run_view
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.submission import Study
from roleml.hub.site_rules.placement import summing_actors
from roleml.library.caveats import SiteAbsence
from roleml.library.trainers.epoch import EpochTrainer
from tests.hub.at_hub.test_schedule import Fleet
from tests.hub.handwritten_sums import training
from tests.hub.world import write

OLD = {"version": "1.4.0+gde07fb4", "key": "a" * 64}
NEW = {"version": "1.5.0", "key": "b" * 64}
PROVISIONED = {"version": "1.4.0", "verifies_keys": True}
UNVERIFIED = {"version": "1.4.0", "verifies_keys": False}
SITES = ["lab1", "lab2", "lab10"]


class OwnTrainer(EpochTrainer):
    """A class that the hub does not know."""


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
        ([OLD, NEW, NEW], "a b", None, {"a": "lab2", "b": "lab10"}, ["lab1"]),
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


def test_a_run_waits_for_the_site_with_the_name_of_its_actor() -> None:
    fleet = fleet_of(OLD, OLD, OLD)
    fleet.after()
    told = fleet.told["lab2"]
    fleet.leave("lab2")
    ticket = submit(fleet, "lab1 lab2")
    assert fleet.after(60) == fleet.after(60) == ["queued"]
    assert list(ticket.refusals) == ["lab10"]
    fleet.told["lab2"] = told
    assert fleet.after() == ["running"]
    assert (ticket.hosts, ticket.refusals) == ({"lab1": "lab1", "lab2": "lab2"}, {})


def test_old_sites_with_enough_actors_of_their_names_go_on_without_an_upgraded_one() -> None:
    fleet = fleet_of(OLD, OLD, NEW)
    ticket = submit(fleet, "lab1 lab2 c", at_least=2)
    assert fleet.after() == fleet.after() == ["running"]
    assert ticket.hosts == {"lab1": "lab1", "lab2": "lab2"}
    assert "its key cannot be found by lab1, lab2; upgrade" in ticket.refusals["lab10"]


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


@pytest.mark.slow
def test_the_submitter_tells_which_of_her_classes_answer_in_sums(tmp_path: Path) -> None:
    config = training(["a", "b"])
    config["roles"]["a|b"]["trainer"]["class"] = f"{__name__}.OwnTrainer"
    assert summing_actors(read_submission(write(tmp_path / "run.yaml", config)).study) == ["a", "b"]
