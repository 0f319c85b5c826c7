"""Rounds of federated learning with clients that fail, lie, are late, or leave."""

from __future__ import annotations

import threading
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.data.generic.templates import SimpleDataset
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import (
    ArrayDictAverager,
    WeightedArrayDictAverager,
)
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.clients.presence import Clients
from roleml.library.rounds.results.stopping import leave_best_so_far
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.shared.executors import shared_pool, waiting
from tests.actors import DEADLINE_S, Gate, wait_until
from tests.library.conftest import Caller

Host = Callable[..., rml.Actor]
Answer = Callable[["Client", Any], Any]


class Vector:
    """A model of two numbers."""

    def __init__(self, **metrics: Any) -> None:
        self.w = np.zeros(2)
        self.metrics = metrics

    def get_params(self) -> Any:
        return {"w": self.w}

    def set_params(self, params: Any) -> None:
        self.w = params["w"]

    def test(self, data: Any) -> dict[str, Any]:
        return {"accuracy": float(self.w[0]), **self.metrics}


def plus(change: float, size: Any = 1) -> Answer:
    """Return a training that adds a number."""
    return lambda client, update: {"update": {"w": update["w"] + change}, "data_size": size, "metrics": {}}


def returning(answer: Any) -> Answer:
    return lambda client, update: answer


class Client(rml.Role):
    """A client whose answer is defined by the test. It records its requests."""

    def __init__(self, answer: Answer | None = None, accuracy: float = 0.5) -> None:
        super().__init__()
        self.answer = answer or plus(1.0)
        self.accuracy = accuracy
        self.asked: list[dict[str, Any]] = []

    @rml.Task(expand=True)
    def train2(self, _: Any, update: Any, **options: Any) -> Any:
        self.asked.append(options)
        return self.answer(self, update)

    @rml.Task(expand=True)
    def evaluate(self, _: Any, update: Any) -> Any:
        if self.accuracy < 0:
            raise ValueError("no data")
        return {"data_size": 10 * self.accuracy, "metrics": {"accuracy": self.accuracy}}


def fail(client: Client, update: Any) -> Any:
    raise ValueError("out of memory")


def client(number: int) -> rml.RoleInstanceID:
    return rml.RoleInstanceID(f"client{number}", "trainer")


class Federation:
    """A server and clients, each in its own actor."""

    def __init__(self, host: Host, trainers: list[Client], **options: Any) -> None:
        self.host = host
        self.actors: dict[int, rml.Actor] = {}
        for number, each in enumerate(trainers):
            self.start(number, each)
        self.model = options.pop("model", None) or Vector()
        merger = options.pop("merger", ArrayDictAverager)
        weighted = merger is WeightedArrayDictAverager
        aggregator = WeightedCollectiveAggregator() if weighted else CollectiveAggregator()
        aggregator = options.pop("aggregator", aggregator)
        if not isinstance(merger, ElementImplementation):
            merger = ElementImplementation(cls=merger)
        configurator = options.pop("configurator", None) or ClientConfigurator()
        elements = {"model": self.model}
        if options.pop("tested", True):
            elements["dataset"] = SimpleDataset([1])
        elements |= options.pop("data", {})
        self.caller = Caller()
        self.coordinator = FLCoordinator(**{"clients": 1.0, "rounds": 1, **options})
        self.server = host(
            "server",
            {
                "client-selector": ClientSelector(),
                "configurator": configurator,
                "aggregator": (aggregator, {"merger": merger}),
                "coordinator": (self.coordinator, elements),
                "caller": self.caller,
            },
            relationships={"client": [client(number) for number in range(len(trainers))]},
        )
        self.caller.listen("coordinator", "round-completed")

    def start(self, number: int, role: Client) -> None:
        self.actors[number] = self.host(f"client{number}", {"trainer": role})

    def run(self, **options: Any) -> Any:
        return self.begin(**options).result(120)

    def begin(self, **options: Any) -> rml.TaskInvocation:
        return self.caller.call_task("coordinator", "run", options)

    def next_round(self) -> dict[str, Any]:
        return self.caller.next_event()


@pytest.fixture
def federation(host: Host) -> Callable[..., Federation]:
    return lambda *trainers, **options: Federation(host, list(trainers), **options)


Start = Callable[..., Federation]


def test_each_client_gets_the_model_in_one_task(federation: Start) -> None:
    clients = [Client(plus(1.0)), Client(plus(3.0))]
    app = federation(*clients)
    assert app.run(num_rounds=2) == {"accuracy": 4.0}
    assert [each.asked for each in clients] == [[{"num_epochs": 1}] * 2] * 2
    first, second = app.next_round(), app.next_round()
    assert first["participants"] == first["answered"] == [client(0), client(1)]
    assert (first["late"], first["lost"], first["failed"]) == ([], [], {})
    assert first["bytes"] == 2 * 2 * 16
    assert (first["total_bytes"], second["total_bytes"]) == (2 * 2 * 16, 2 * 2 * 2 * 16)
    assert second["total_seconds"] == first["seconds"] + second["seconds"]
    assert (second["round"], second["result"]) == (1, {"accuracy": 4.0})


def test_the_model_is_uploaded_once_for_all_clients(federation: Start) -> None:
    model = Vector()
    model.w = np.zeros(50_000)
    app = federation(Client(), Client(), Client(), model=model)
    before = app.server.sent.nbytes
    app.run()
    assert model.w.nbytes < app.server.sent.nbytes - before < 1.5 * model.w.nbytes


def test_updates_are_weighted_by_the_data_size_in_the_answers(federation: Start) -> None:
    app = federation(Client(plus(1.0, 3)), Client(plus(5.0, 1)), merger=WeightedArrayDictAverager)
    assert app.run() == {"accuracy": 2.0}


def test_the_weight_of_a_client_is_limited(federation: Start) -> None:
    aggregator = WeightedCollectiveAggregator(max_weight=2)
    liar, honest = Client(plus(9.0, 1e300)), Client(plus(0.0, 1))
    app = federation(liar, honest, merger=WeightedArrayDictAverager, aggregator=aggregator)
    assert app.run() == {"accuracy": 6.0}


@pytest.mark.parametrize(
    ("answer", "reason"),
    [
        (fail, "ValueError: out of memory"),
        (returning(None), "the answer has no 'update'"),
        (returning({"data_size": 1}), "the answer has no 'update'"),
        (returning({"update": None, "data_size": 1}), "the update is a NoneType"),
        (returning({"update": {"w": np.zeros(3)}, "data_size": 1}), "'w' has the shape (3,)"),
        (returning({"update": {"v": np.zeros(2)}, "data_size": 1}), "the update lacks 'w'"),
        (returning({"update": {"w": np.array(["a", "b"])}, "data_size": 1}), "'w' holds <U1"),
        (plus(np.nan), "'w' has values that are not finite numbers"),
        (plus(np.inf), "'w' has values that are not finite numbers"),
        (plus(1.0, -1), "'data_size' of the answer is -1"),
        (plus(1.0, np.nan), "'data_size' of the answer is nan"),
        (plus(1.0, "many"), "'data_size' of the answer is 'many'"),
    ],
)
@pytest.mark.parametrize("merger", [ArrayDictAverager, WeightedArrayDictAverager, CoordinateMedian])
def test_a_client_with_an_error_or_an_invalid_answer_is_left_out_with_the_reason(
    federation: Start, merger: type, answer: Answer, reason: str
) -> None:
    app = federation(Client(answer), Client(), Client(), merger=merger)
    assert app.run() == {"accuracy": 1.0}
    told = app.next_round()
    assert told["answered"] == [client(1), client(2)]
    assert list(told["failed"]) == [client(0)]
    assert reason in told["failed"][client(0)]


def test_a_lost_client_is_left_out_until_it_returns(federation: Start) -> None:
    clients = [Client(), Client(), Client()]
    app = federation(*clients, min_clients=2)
    app.actors[2].stop()
    app.run(num_rounds=2)
    assert [app.next_round()["answered"] for _ in range(2)] == [[client(0), client(1)]] * 2
    app.start(2, Client())
    wait_until(lambda: not app.server.roles["coordinator"]._clients.away())
    app.run()
    assert app.next_round()["answered"] == [client(0), client(1), client(2)]


def test_a_client_may_be_lost_while_it_trains(federation: Start) -> None:
    gate = Gate()

    def hang(client: Client, update: Any) -> None:
        gate.pass_through()

    app = federation(Client(hang), Client(), Client())
    run = app.begin()
    gate.entered()
    app.actors[0].stop(timeout_s=0.1)
    assert run.result(120) == {"accuracy": 1.0}
    told = app.next_round()
    assert (told["answered"], told["lost"]) == ([client(1), client(2)], [client(0)])
    gate.open()


def waiting_for(gate: Gate, change: float) -> Answer:
    def answer(client: Client, update: Any) -> Any:
        gate.pass_through()
        return plus(change)(client, update)

    return answer


class Endless:
    """A training that runs until it is cancelled."""

    def __init__(self) -> None:
        self.begun, self.cancelled = Gate(), Gate()

    def __call__(self, client: Client, update: Any) -> None:
        self.begun.open()
        try:
            while True:
                rml.check_cancelled()
        except rml.TaskCancelledError:
            self.cancelled.open()
            raise


def test_answers_are_merged_before_all_have_arrived(
    federation: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    def after_the_first(*_: Any, **__: Any) -> None:
        with waiting():
            in_time.append(merged.wait(DEADLINE_S))

    def take(*arguments: Any, **options: Any) -> bool:
        merged.set()
        return usual(*arguments, **options)

    merged, in_time, usual = threading.Event(), list[bool](), PartialSum.add
    monkeypatch.setattr(PartialSum, "add", take)
    monkeypatch.setattr(shared_pool(), "limit", 1)
    federation(Client(after_the_first), Client()).run()
    assert in_time == [True]


def test_enough_answers_end_a_round_and_cancel_the_other_clients(federation: Start) -> None:
    endless = Endless()
    others = [Client(waiting_for(endless.begun, 1.0)) for _ in range(2)]
    app = federation(Client(endless), *others, enough=2)
    assert app.run() == {"accuracy": 1.0}
    assert app.next_round()["late"] == [client(0)]
    endless.cancelled.pass_through()


def test_clients_stop_when_the_run_is_cancelled(federation: Start) -> None:
    endless = Endless()
    app = federation(Client(endless))
    run = app.begin()
    endless.begun.pass_through()
    assert run.cancel()
    endless.cancelled.pass_through()


def test_a_round_ends_at_its_deadline(federation: Start) -> None:
    gate = Gate()
    app = federation(Client(waiting_for(gate, 9.0)), Client(), Client(), deadline_s=0.5)
    assert app.run() == {"accuracy": 1.0}
    told = app.next_round()
    assert (told["answered"], told["late"]) == ([client(1), client(2)], [client(0)])
    gate.open()


def test_the_time_of_late_clients_counts_for_the_next_deadline(
    federation: Start, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise, `deadline_s: auto` would never grow."""
    gate, times = Gate(), []
    monkeypatch.setattr(RoundDeadline, "record", lambda self, seconds: times.append(seconds))
    app = federation(Client(waiting_for(gate, 9.0)), Client(), Client(), deadline_s=0.5)
    app.run()
    gate.open()
    assert len(times) == 3
    assert max(times) >= 0.5


@pytest.mark.parametrize("by_option", [True, False])
def test_a_late_answer_may_count_in_the_next_round(federation: Start, by_option: bool) -> None:
    slow, next_round = Gate(), Gate()

    def answer(client: Client, update: Any) -> Any:
        if len(client.asked) == 2:
            next_round.pass_through()
        return plus(1.0)(client, update)

    app = federation(
        Client(waiting_for(slow, 9.0)), Client(answer), Client(answer), enough=2, late_weight=0.5 * by_option
    )
    app.coordinator.late_weight = 0.5  # as a subclass may do
    run = app.begin(num_rounds=2)
    next_round.entered()
    slow.open()
    wait_until(lambda: app.server.report()["waiting"] == 3)  # two clients that train, and the run
    next_round.open()
    assert run.result(120) == {"accuracy": 1.0 + (1.0 + 1.0 + 0.5 * 9.0) / 3}


def test_a_late_client_gets_a_new_task_after_its_answer(federation: Start) -> None:
    slow, other = Gate(), Gate()

    def fail_later(client: Client, update: Any) -> Any:
        if len(client.asked) == 2:
            other.pass_through()
            raise ValueError("out of memory")
        return plus(1.0)(client, update)

    app = federation(Client(waiting_for(slow, 2.0)), Client(fail_later), enough=1, late_weight=1.0)
    run = app.begin(num_rounds=2)
    other.entered()
    other.open()  # only the late client is left
    slow.open()
    assert run.result(120) == {"accuracy": 1.0 + (2.0 + 2.0) / 2}


def test_failed_clients_are_replaced_by_others(federation: Start) -> None:
    clients = [Client(fail), Client(fail), Client(), Client(), Client()]
    app = federation(*clients, clients=2, at_least=2)
    app.run(num_rounds=5)
    for told in (app.next_round() for _ in range(5)):
        assert len(told["answered"]) == 2
        assert {*told["answered"], *told["failed"]} == set(told["participants"])


def test_a_run_ends_when_too_many_clients_fail(federation: Start) -> None:
    app = federation(Client(fail), Client(fail), Client())
    with pytest.raises(
        rml.HandlerError, match=r"needs 2 answers and has 1: 2 of 3 clients failed, .*out of memory"
    ):
        app.run()


def test_a_round_waits_while_all_clients_are_offline(
    federation: Start, caplog: pytest.LogCaptureFixture
) -> None:
    app = federation(Client(), min_clients=0)
    app.actors[0].stop()
    run = app.begin()
    app.start(0, Client())
    assert run.result(120) == {"accuracy": 1.0}


def test_a_server_can_wait_for_a_lost_client(federation: Start) -> None:
    gate = Gate()

    def hang(client: Client, update: Any) -> None:
        gate.pass_through()

    app = federation(Client(hang), Client(), wait_for_lost=True)
    run = app.begin()
    gate.entered()
    app.actors[0].stop(timeout_s=0.1)
    app.start(0, Client(plus(3.0)))
    assert run.result(120) == {"accuracy": 2.0}
    assert app.next_round()["lost"] == []
    gate.open()


def test_a_run_waits_until_enough_clients_have_joined(federation: Start) -> None:
    app = federation(Client(), Client(), min_clients=3)
    running = app.begin()
    app.start(2, Client())
    app.server.ctx.relationships.add_to_relationship("client", client(2))
    running.result(120)
    assert app.next_round()["answered"] == [client(0), client(1), client(2)]


@pytest.mark.parametrize("min_clients", [2, None])
def test_a_run_waits_for_clients_whose_absence_is_not_told_yet(federation, monkeypatch, min_clients) -> None:
    waits, wait = threading.Event(), Clients.wait

    def tell_and_wait(*arguments, **options):
        waits.set()
        wait(*arguments, **options)

    monkeypatch.setattr(Clients, "record", lambda *_: None)  # as if the handler's turn had not come
    monkeypatch.setattr(Clients, "wait", tell_and_wait)
    app = federation(Client(), min_clients=min_clients)
    app.server.ctx.relationships.add_to_relationship("client", client(1))
    run = app.begin()
    assert waits.wait(120)
    app.start(1, Client())
    run.result(120)
    assert app.next_round()["answered"] == [client(0), client(1)]


def test_a_run_waits_for_clients_that_are_still_starting(federation: Start) -> None:
    app = federation(Client(), Client())
    app.actors[1].stop()
    coordinator = app.server.roles["coordinator"]
    wait_until(lambda: coordinator._clients.away())
    run = app.begin()
    app.start(1, Client())
    run.result(120)
    assert app.next_round()["answered"] == [client(0), client(1)]


def test_clients_test_the_model_on_their_own_data(federation: Start) -> None:
    app = federation(Client(accuracy=0.2), Client(accuracy=0.6), Client(accuracy=-1), evaluate_every=2)
    app.run(num_rounds=2)
    assert "evaluation" not in app.next_round()
    assert app.next_round()["evaluation"] == pytest.approx(
        {
            "clients.accuracy": 0.5,
            "clients.accuracy.q1": 0.3,
            "clients.accuracy.median": 0.4,
            "clients.accuracy.q3": 0.5,
            "clients.accuracy.worst": 0.2,
            "clients.accuracy.count": 2,
        }
    )


def test_the_run_continues_if_clients_die_during_their_test(federation: Start) -> None:
    gate, only = Gate(), Client()
    only.evaluate = lambda *_: gate.pass_through()  # type: ignore[method-assign,assignment]
    app = federation(only, evaluate_every=1)
    run = app.begin()
    gate.entered()
    app.actors[0].stop(timeout_s=0.1)
    assert run.result(120) == {"accuracy": 1.0}
    gate.open()


def test_tests_do_not_wait_for_offline_clients(federation: Start) -> None:
    app = federation(
        Client(accuracy=0.2), Client(), clients=1, enough=1, evaluate_every=1, wait_for_lost=True
    )
    app.actors[1].stop()
    wait_until(lambda: app.server.roles["coordinator"]._clients.away())
    assert app.server.roles["coordinator"]._evaluate()["clients.accuracy"] == pytest.approx(0.2)


def test_a_run_returns_the_best_model_with_its_round(federation: Start) -> None:
    def rise_and_fall(client: Client, update: Any) -> Any:
        return plus(1.0 if len(client.asked) < 3 else -1.0)(client, update)

    app = federation(Client(rise_and_fall), metric="accuracy", patience=2)
    app.caller.listen("coordinator", "fl-completed")
    assert app.run(num_rounds=20) == {"accuracy": 2.0, "round": 1}
    assert app.model.w[0] == 2.0
    for _ in range(4):
        app.next_round()
    assert app.next_round() == {"rounds": 4, "reason": "accuracy has not improved for 2 rounds"}


def test_a_cancelled_run_can_leave_its_best_model(federation: Start) -> None:
    gate = Gate()

    def rise_fall_and_hang(client: Client, update: Any) -> Any:
        if len(client.asked) == 4:
            gate.pass_through()
        return plus(1.0 if len(client.asked) < 3 else -1.0)(client, update)

    app = federation(Client(rise_fall_and_hang), metric="accuracy")
    app.begin(num_rounds=20)
    gate.entered()
    app.server.cancel_tasks_of("coordinator")
    gate.open()
    assert app.model.w[0] == 1.0
    assert (leave_best_so_far(app.coordinator), app.model.w[0]) == ({"accuracy": 2.0, "round": 1}, 2.0)


def test_a_round_that_the_hardest_client_has_missed_is_not_chosen(federation: Start) -> None:
    hard = Client(accuracy=0.1)

    def train(client: Client, update: Any) -> Any:
        hard.accuracy = -1 if len(client.asked) == 2 else 0.1  # its test fails
        return plus(1.0)(client, update)

    app = federation(Client(train, 0.9), hard, metric="clients.accuracy", evaluate_every=1)
    assert app.run(num_rounds=3)["round"] == 0
    assert [app.next_round()["evaluation"]["clients.accuracy.count"] for _ in range(3)] == [2, 1, 2]


def test_results_have_plain_numbers(federation: Start) -> None:
    model = Vector(f1=np.float32(0.5), auc=np.array(0.25), counts=np.arange(3))
    result = federation(Client(), model=model, metric="f1").run()
    assert result.pop("counts").tolist() == [0, 1, 2]
    assert result == {"accuracy": 1.0, "f1": 0.5, "auc": 0.25, "round": 0}
    assert {type(value) for value in result.values()} == {float, int}


def test_the_result_is_the_last_model_if_the_metric_never_has_a_value(
    federation: Start, caplog: pytest.LogCaptureFixture
) -> None:
    app = federation(Client(), model=Vector(auc=float("nan")), metric="auc", patience=2)
    assert app.run(num_rounds=9)["accuracy"] == app.model.w[0] == 3.0
    assert "auc had no value in any round, so the result is the last model" in caplog.text


def test_options_follow_their_schedules(federation: Start) -> None:
    clients = [Client(), Client()]
    configurator = ClientConfigurator(num_epochs=[3, 1], lr={0: 0.5, 1: 0.1}, hyperparams={"momentum": 0.9})
    app = federation(*clients, clients=[1, 2], configurator=configurator)
    app.run(num_rounds=2)
    assert [len(app.next_round()["participants"]) for _ in range(2)] == [1, 2]
    asked = max((each.asked for each in clients), key=len)
    assert asked == [
        {"num_epochs": 3, "lr": 0.5, "momentum": 0.9},
        {"num_epochs": 1, "lr": 0.1, "momentum": 0.9},
    ]


def test_a_second_run_at_the_same_time_is_refused(federation: Start) -> None:
    gate = Gate()
    app = federation(Client(waiting_for(gate, 1.0)))
    run = app.begin()
    gate.entered()
    with pytest.raises(rml.CallerError, match="another run is in progress; wait until it ends"):
        app.run()
    gate.open()
    run.result(120)
