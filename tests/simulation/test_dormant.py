"""Clients that are made when they get their first message."""

from __future__ import annotations

import json
import os
import random
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.builders.errors import ConfigError
from roleml.core.context import Context, RoleInstanceID
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.conductor import Conductor
from roleml.library.rounds.clients.presence import Clients
from roleml.simulation import Experiment, Outcome, run
from roleml.simulation.actors import dormant
from tests.actors import wait_until

CLIENTS = 12


@pytest.fixture(autouse=True)
def _few(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dormant, "FEW", 3)
    monkeypatch.setattr(Client, "made", [])


class Client(rml.Role):
    made_on_demand = True
    made: ClassVar[list[Client]] = []

    thing: rml.Element[Any] = rml.Element(dict, optional=True)
    greeted = rml.Event()

    def __init__(self, most: int = CLIENTS) -> None:
        if len(self.made) >= most:
            raise ValueError("no room")
        self.made.append(self)

    @rml.Service(expand=True)
    def who(self, _: RoleInstanceID) -> str:
        self.greeted.emit()
        return Context.active_context().profile.name


class Undeclared(Client):
    def __init__(self) -> None:
        super().__init__()


class Running(Client, rml.Runnable):
    def run(self) -> None: ...


class Listening(Client):
    @rml.EventHandler("other", "greeted")
    def on_greeted(self, *_: Any) -> None: ...


class Boss(Conductor):
    def __init__(self, work: Callable[[Boss], Any]) -> None:
        super().__init__("tests")
        self.changes: list[tuple[str, str]] = []
        self.cli.add_command("work", lambda: work(self), expand_arguments=True)

    @rml.MemberHandler("client")
    def on_client(self, member: RoleInstanceID, change: str) -> None:
        self.changes.append((member.actor_name, change))

    def ask(self, number: int, channel: str = "who") -> Any:
        return self.call(RoleInstanceID(f"c{number}", "client"), channel)


def simulate(work: Callable[[Boss], Any], role: Any = Client, **section: Any) -> Outcome:
    config = {
        "profiles": [{"name": "c", "count": CLIENTS}],
        "roles": {r"c\d+": {"client": role}},
        "relationship_rules": {"conductor": {"client": r"c\d+"}},
        "experiment": {
            "conductor": {"class": Boss, "options": {"work": work}},
            "commands": ["work"],
            **section,
        },
    }
    return run(Experiment(Path(__file__), config).quieter())


def made() -> list[str]:
    return [each.profile.name for each in Client.made]


def test_only_the_first_client_and_those_that_are_called_are_made_and_stopped() -> None:
    outcome = simulate(lambda boss: [boss.ask(7), boss.ask(3), boss.ask(7)])
    assert outcome.result == ["c7", "c3", "c7"]
    assert made() == ["c1", "c7", "c3"]
    assert (outcome.actors, outcome.roles) == (CLIENTS + 1, CLIENTS)
    actors: list[Any] = [each.base for each in Client.made]
    assert not any(actor.is_connected() for actor in actors)


def test_simultaneous_callers_make_a_client_once() -> None:
    together = threading.Barrier(6)

    def work(boss: Boss) -> list[str]:
        with ThreadPoolExecutor(6) as pool:
            return list(pool.map(lambda _: (together.wait(), boss.ask(5))[1], range(6)))

    assert simulate(work).result == ["c5"] * 6
    assert made() == ["c1", "c5"]


def test_a_new_client_leaves_the_process_as_it_is(tmp_path: Path) -> None:
    def work(boss: Boss) -> None:
        os.chdir(tmp_path)
        random.seed(99)
        before = random.getstate(), Context.active_context(), os.getcwd()
        boss.ask(2)
        assert (random.getstate(), Context.active_context(), os.getcwd()) == before

    simulate(work)
    assert [each.ctx.workdir for each in Client.made] == [os.getcwd()] * 2


def test_a_dormant_member_joins_emits_and_is_lost_like_another() -> None:
    def work(boss: Boss) -> list[str]:
        wait_until(lambda: sum(change == "joined" for _, change in boss.changes) == CLIENTS)
        assert made() == ["c1"]
        greeted = threading.Event()
        boss.subscribe(RoleInstanceID("c4", "client"), "greeted", lambda *_: greeted.set())
        boss.ask(4)
        wait_until(greeted.is_set)
        actor: Any = Client.made[-1].base
        actor.stop()
        wait_until(lambda: ("c4", "lost") in boss.changes)
        with pytest.raises(RoleInteractionError, match="cannot reach c4"):
            boss.ask(4)
        return [change for name, change in boss.changes if name == "c4"]

    assert simulate(work).result == ["joined", "lost"]


def test_errors_reach_the_caller() -> None:
    def work(boss: Boss) -> None:
        with pytest.raises(RoleInteractionError, match="c2/client has no service named 'woh'"):
            boss.ask(2, "woh")
        with pytest.raises(RoleInteractionError, match="cannot reach c3"):
            boss.ask(3)

    outcome = simulate(work, {"class": Client, "options": {"most": 2}})
    assert "no room" in str(outcome.warnings)


def test_an_error_of_the_configuration_comes_before_the_run() -> None:
    with pytest.raises(ConfigError, match="mots"):
        simulate(repr, {"class": Client, "options": {"mots": 2}})


@pytest.mark.parametrize(
    "role",
    [
        Undeclared,
        Running,
        Listening,
        {"class": Client, "options": {"most": "$c[20-40]"}},
        {"class": Client, "impl": {"thing": {"class": dict, "construct_strategy": "once_eager"}}},
        {"class": Client, "impl": {"thing": {"impl": {"a": 1}, "destructor": len}}},
    ],
)
def test_clients_whose_start_or_end_may_be_noticed_are_made_at_once(role: Any) -> None:
    assert simulate(lambda _: len(made()), role).result == CLIENTS


def test_clients_with_checkpoints_or_a_simulated_network_are_made_at_once(tmp_path: Path) -> None:
    assert simulate(lambda _: made(), devices={"c[19]": {"latency_ms": 1}}).result == ["c1", "c2", "c9"]
    Client.made.clear()
    assert simulate(lambda _: len(made()), actor={"checkpoint": str(tmp_path)}).result == CLIENTS


class Model:
    """Weights that depend on the random numbers of each client, and on how often it has trained."""

    def __init__(self) -> None:
        self.weights, self.own = np.linspace(0, 1, 20), random.random()

    def get_params(self) -> dict[str, Any]:
        return {"weights": self.weights.copy()}

    def set_params(self, params: dict[str, Any]) -> None:
        self.weights = params["weights"].copy()

    def train(self, data: list[int], **_: Any) -> dict[str, float]:
        self.own += 1
        self.weights = np.sin(self.weights * data[0] + self.own)
        return {"loss": 1.0}

    def test(self, data: Any) -> dict[str, float]:
        return {"sum": float(self.weights.sum())}


def numbers(first: int = 0) -> list[int]:
    return [first]


def test_the_weights_and_metrics_are_those_of_clients_that_are_made_at_once(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    own = {"constructor": f"{__name__}.numbers", "constructor_args": {"first": "$r[1, 99]"}}
    impl = {"model": f"{__name__}.Model", "dataset": f"{__name__}.numbers"}
    server = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
        "coordinator": {"class": "coordinator", "options": {"rounds": 4, "clients": 3}, "impl": impl},
    }
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": 20}],
        "roles": {
            "server": server,
            "client.*": {"trainer": {"class": "epoch", "impl": {**impl, "dataset": own}}},
        },
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"], "separate_actors": True},
    }
    experiment = Experiment(tmp_path / "config.yaml", config).quieter()
    told, record = set[str](), Clients.record
    monkeypatch.setattr(Clients, "record", lambda *given: (told.add(given[1].actor_name), record(*given)))
    late = run(experiment, record=tmp_path / "run")
    assert told <= {"client1", *(row["actor"] for row in late.metrics)}  # the others cost no time
    monkeypatch.setattr(dormant, "FEW", 20)
    early = run(experiment)
    assert late.result["sum"] == early.result["sum"]
    rows = [sorted((row["actor"], row["step"]) for row in each.metrics) for each in (late, early)]
    assert rows[0] == rows[1]
    reports = json.loads((tmp_path / "run" / "actors.json").read_text())["actors"]
    assert reports.keys() == {"conductor", "client1", *(actor for actor, _ in rows[0])}
