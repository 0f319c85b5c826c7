"""Clients that lose their connections while they train, as they do if the training holds Python's lock."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import pytest

from roleml.core.role.elements import ElementImplementation
from roleml.library.rounds.clients import answers
from tests.actors import DEADLINE_S, Actors, Gate, wait_until
from tests.broker.double.server import BrokerDouble
from tests.faults.proxy import Proxy
from tests.library.federated.test_rounds import Client, Federation, client, plus


class Slow(Client):
    """A client that adds a number when its gate opens."""

    def __init__(self, change: float) -> None:
        super().__init__(self._train)
        self.gate, self._change = Gate(), change

    def _train(self, me: Client, update: Any) -> Any:
        self.gate.pass_through()
        return plus(self._change)(me, update)


class Run:
    """A run whose first client, which adds 3, is lost while it trains."""

    def __init__(self, actors: Actors, line: Proxy, far_url: str) -> None:
        self._actors, self._line, self._far_url = actors, line, far_url
        self.busy = Slow(3.0)

    def begin(self, *others: Client, **options: Any) -> None:
        self.app = Federation(self._host, [self.busy, *others], **options)
        self.coordinator: Any = self.app.server.roles["coordinator"]
        self.task = self.app.begin()
        self.busy.gate.entered()
        self._line.cut()
        wait_until(self.coordinator._clients.away)

    def come_back(self) -> None:
        self.busy.gate.open()
        self._line.mend()

    def _host(self, name: str, roles: Mapping[str, Any], relationships: Any = None) -> Any:
        actor = self._actors.make(
            name,
            relationships={key: map(str, members) for key, members in (relationships or {}).items()},
            broker=self._far_url if name == "client0" else self._actors.broker,
        )
        for role_name, given in roles.items():
            role, elements = given if isinstance(given, tuple) else (given, {})
            actor.add_role(role_name, role)
            for key, each in elements.items():
                impl = each if isinstance(each, ElementImplementation) else ElementImplementation(impl=each)
                actor.implement_element(role_name, key, impl)
        actor.start()
        return actor


@pytest.fixture
def run(broker_double: BrokerDouble, double_url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Run]:
    monkeypatch.setattr(answers, "MAYBE_BUSY_S", 0.0)
    monkeypatch.setattr(answers, "RETURN_S", 0.0)
    actors = Actors()
    actors.broker = double_url
    with Proxy(broker_double.port) as line:
        run = Run(actors, line, double_url.replace(f":{broker_double.port}/", f":{line.port}/"))
        yield run
        run.come_back()
        actors.stop()


def test_a_round_waits_for_a_client_that_may_be_busy(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(answers, "RETURN_S", DEADLINE_S)
    run.begin(Client())
    run.come_back()
    assert run.task.result(DEADLINE_S) == {"accuracy": 2.0}
    assert (len(run.busy.asked), run.app.next_round()["lost"]) == (1, [])


def test_a_client_that_returns_to_its_round_does_not_train_twice(run: Run) -> None:
    run.begin()
    wait_until(lambda: run.coordinator._round_runner.calls.absent)
    run.come_back()
    assert run.task.result(DEADLINE_S) == {"accuracy": 3.0}
    told = run.app.next_round()
    assert (len(run.busy.asked), told["lost"], told["bytes"]) == (1, [], 2 * 16)


def test_the_answer_of_a_lost_client_counts_while_others_still_train(run: Run) -> None:
    other = Slow(1.0)
    run.begin(other)
    wait_until(lambda: run.coordinator._round_runner.calls.absent)
    run.come_back()
    wait_until(lambda: not run.coordinator._round_runner.calls.absent)
    other.gate.open()
    assert run.task.result(DEADLINE_S) == {"accuracy": 2.0}


@pytest.mark.parametrize("late_weight", [0.0, 1.0])
def test_rounds_continue_without_a_client_that_stays_away(run: Run, late_weight: float) -> None:
    run.begin(Client(), rounds=2, late_weight=late_weight)
    assert run.task.result(DEADLINE_S) == {"accuracy": 2.0}
    assert [run.app.next_round()["lost"] for _ in range(2)] == [[client(0)], []]
    assert not [pending for pending in run.app.server._mailbox.unanswered if pending.channel == "train2"]
