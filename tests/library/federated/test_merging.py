"""How the server makes its next model: clients without samples, entries of each kind, and optimisers."""

from __future__ import annotations

import logging
from collections.abc import Callable
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import MultiKrum
from roleml.library.mergers.server import FedAvgM
from roleml.library.rounds.results.stopping import Progress
from roleml.library.trainers.epoch import EpochTrainer
from tests.actors import Gate, wait_until

from .test_rounds import Client, Federation, Vector, client, fail, plus, returning, waiting_for

Start = Callable[..., Federation]

NO_SAMPLES = returning({"update": None, "data_size": 0, "metrics": {}})


@pytest.fixture
def start(host: Callable[..., rml.Actor]) -> Start:
    return lambda *trainers, **options: Federation(host, list(trainers), **options)


@pytest.mark.parametrize("merger", [None, WeightedArrayDictAverager])
def test_clients_without_samples_take_no_part(
    start: Start, merger: Any, caplog: pytest.LogCaptureFixture
) -> None:
    options = {} if merger is None else {"merger": merger}
    app = start(Client(plus(2.0)), Client(NO_SAMPLES), **options)
    with caplog.at_level(logging.WARNING):
        assert app.run(num_rounds=3) == {"accuracy": 6.0}
    assert caplog.text.count("client1/trainer has no training samples") == 1
    first = app.next_round()
    assert (first["answered"], first["empty"], first["failed"]) == ([client(0)], [client(1)], {})


def test_the_weight_0_means_no_samples(start: Start) -> None:
    """Trainers of one's own may answer with a model, although they have no data."""
    app = start(Client(plus(2.0, 5)), Client(plus(9.0, 0)), merger=WeightedArrayDictAverager)
    assert app.run(num_rounds=2) == {"accuracy": 4.0}


def test_another_client_is_selected_for_one_without_samples(start: Start) -> None:
    app = start(Client(NO_SAMPLES), Client(NO_SAMPLES), Client(plus(1.0)), clients=1)
    assert app.run(num_rounds=6) == {"accuracy": 6.0}


def test_a_round_in_which_nobody_has_samples_leaves_the_model_as_it_is(start: Start) -> None:
    app = start(Client(NO_SAMPLES), Client(NO_SAMPLES))
    assert app.run(num_rounds=2) == {"accuracy": 0.0}
    assert app.next_round()["empty"] == [client(0), client(1)]


class Mixed(Vector):
    """A model with an entry of each kind."""

    def __init__(self) -> None:
        super().__init__()
        self.params = {
            "w": np.array([4.0]),
            "variance": np.array([4.0]),
            "frozen": np.array([4.0]),
            "seen": np.array(4),
            "ready": np.array(False),
            "also_w": np.array([4.0]),
        }

    def get_params(self) -> Any:
        return dict(self.params)

    def set_params(self, params: Any) -> None:
        self.params = {**self.params, **params}

    def param_kinds(self) -> Any:
        return {"w": "trained", "variance": "statistics", "frozen": "other", "also_w": "tied"}

    def test(self, data: Any) -> Any:
        return {"accuracy": float(self.params["w"][0])}


def test_each_kind_of_entry_is_treated_as_what_it_is(start: Start) -> None:
    def trains(variance: float, seen: int) -> Any:
        def answer(_: Client, update: Any) -> Any:
            assert "also_w" not in update
            new = {"w": update["w"] - 2, "variance": np.array([variance]), "frozen": update["frozen"]}
            return {"update": {**new, "seen": np.array(seen), "ready": np.array(True)}, "data_size": 1}

        return answer

    model = Mixed()
    optimizer = {"type": "fedavgm", "options": {"lr": 0.5, "momentum": 0.0}}
    clients = [Client(trains(0.5, 7)), Client(trains(0.1, 7)), Client(trains(0.3, 1_000_000))]
    start(*clients, model=model, aggregator=CollectiveAggregator(optimizer=optimizer)).run()
    assert {name: value.item() for name, value in model.params.items() if name != "also_w"} == {
        "w": 3.0,  # half of the way from 4 to 2
        "variance": pytest.approx(0.3),
        "frozen": 4.0,
        "seen": 7.0,
        "ready": 1.0,
    }
    assert (model.params["seen"].dtype, model.params["ready"].dtype) == (np.int64, np.bool_)


def test_a_late_answer_cannot_make_a_variance_negative(start: Start) -> None:
    """The late client has changed it from 4 to 0.1. The same change from 0.1 on would make it -3.8."""
    slow, other, model = Gate(), Gate(), Mixed()

    def trains(_: Client, update: Any) -> Any:
        return {"update": {**update, "variance": np.array([0.1])}, "data_size": 1, "metrics": {}}

    def late(each: Client, update: Any) -> Any:
        slow.pass_through()
        return trains(each, update)

    def fails_later(each: Client, update: Any) -> Any:
        if len(each.asked) == 2:
            other.pass_through()
            raise ValueError("out of memory")
        return trains(each, update)

    run = start(Client(late), Client(fails_later), model=model, enough=1, late_weight=1.0).begin(num_rounds=2)
    other.entered()
    assert model.params["variance"] == 0.1
    other.open()  # only the late client is left
    slow.open()
    run.result(120)
    assert model.params["variance"] == pytest.approx(0.1)


def test_an_optimiser_continues_from_the_restored_model(start: Start) -> None:
    """The second run begins with the best model of the first one, not with its last one."""
    optimizer = {"type": "fedavgm", "options": {"lr": 0.5, "momentum": 0.0}}
    aggregator = CollectiveAggregator(optimizer=optimizer)
    app = start(Client(plus(-2.0)), metric="accuracy", aggregator=aggregator)
    assert app.run(num_rounds=3)["accuracy"] == -1.0
    assert app.run(num_rounds=1)["accuracy"] == -2.0


def test_statistics_do_not_count_when_models_are_compared(start: Start) -> None:
    """Krum would choose by the variance, whose differences are much larger."""

    def trains(w: float, variance: float) -> Any:
        new = {"w": np.array([w]), "variance": np.array([variance]), "frozen": np.array([4.0])}
        others = {"seen": np.array(4), "ready": np.array(False)}
        return returning({"update": {**new, **others}, "data_size": 1, "metrics": {}})

    class Robust(MultiKrum):
        def __init__(self) -> None:
            super().__init__(f=1)

    clients = [trains(w, variance) for w, variance in [(1.0, 900), (1.1, 1), (1.2, 500), (9.0, 2), (8.0, 3)]]
    model = Mixed()
    start(*map(Client, clients), model=model, merger=Robust, at_least=5).run()
    assert (model.params["w"][0], model.params["variance"][0]) == (1.1, 1.0)


def test_the_server_does_not_test_a_model_of_which_clients_keep_a_part(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    class WithHead(Vector):
        def get_params(self) -> Any:
            return {"w": self.w, "head": np.zeros(1)}

    app = start(Client(), algorithm={"type": "fedbn", "options": {"local": "head"}}, model=WithHead())
    with caplog.at_level(logging.WARNING):
        assert app.run() == {}
    assert "the server does not evaluate the model: with the algorithm fedbn" in caplog.text


def test_an_aggregator_of_ones_own_may_return_anything(start: Start) -> None:
    class Mean(rml.Role):
        """An aggregator that does not know what the library's one returns."""

        merger: rml.Factory[Any] = rml.Factory(object)

        def __init__(self) -> None:
            super().__init__()
            self.models: list[Any] = []

        @rml.Service(expand=True)
        def begin(self, _: Any) -> bool:
            self.models = []
            return True

        @rml.Service(expand=True)
        def add(self, _: Any, source: Any, update: Any, weight: float) -> int:
            self.models.append(update["w"])
            return 0

        @rml.Service(expand=True)
        def merge(self, _: Any) -> Any:
            return {"w": np.mean(self.models, axis=0)}

    app = start(Client(plus(1.0)), Client(plus(3.0)), aggregator=Mean())
    assert app.run() == {"accuracy": 2.0}


def test_a_server_optimiser_as_the_merger_goes_with_noise(start: Start) -> None:
    app = start(Client(), merger=ElementImplementation(constructor=FedAvgM()))
    assert app.caller.call("aggregator", "begin", {"mean": True}) is None
    assert app.caller.call("aggregator", "optimizes")


@pytest.mark.parametrize(
    ("aggregator", "merger"),
    [(CollectiveAggregator, WeightedArrayDictAverager), (WeightedCollectiveAggregator, ArrayDictAverager)],
)
def test_a_merger_must_suit_its_aggregator(start: Start, aggregator: type, merger: type) -> None:
    with pytest.raises(rml.HandlerError, match="'weighted-aggregator' for the merger 'weighted-average'"):
        start(Client(), aggregator=aggregator(), merger=merger).run()


def test_the_log_tells_that_a_model_has_diverged(start: Start, caplog: pytest.LogCaptureFixture) -> None:
    start(Client(), model=Vector(diverging_loss=np.float32("nan"))).run(num_rounds=2)
    assert caplog.text.count("has diverged: its diverging_loss is not finite") == 1


class Sums(Vector):
    def train(self, data: Any) -> Any:
        self.w = self.w + sum(data)
        return {}

    def test(self, data: Any) -> Any:
        return {"accuracy": sum(data)}


@pytest.mark.parametrize("element", ["dataset", "dataset_test"])
def test_data_that_can_be_read_only_once_are_an_error(start: Start, element: str) -> None:
    elements = {"model": Sums(), "dataset": [1], "dataset_test": [1], element: iter([1, 2])}
    with pytest.raises(rml.HandlerError, match="can be read only once"):
        start((EpochTrainer(), elements), evaluate_every=1).run(num_rounds=2)


def test_data_may_be_an_iterator_that_begins_anew(start: Start) -> None:
    class Again:
        def __iter__(self) -> Any:
            self.left = iter([1, 2])
            return self

        def __next__(self) -> int:
            return next(self.left)

    assert start((EpochTrainer(), {"model": Sums(), "dataset": Again()})).run(num_rounds=2) == {"accuracy": 6}


def test_a_client_without_test_samples_is_not_the_worst_one(start: Start) -> None:
    trainers = [
        (EpochTrainer(), {"model": Sums(), "dataset": [1], "dataset_test": data}) for data in ([0.5], [])
    ]
    result = start(*trainers, evaluate_every=1, metric="clients.accuracy").run()
    assert (result["clients.accuracy.worst"], result["clients.accuracy.count"]) == (0.5, 1)


class InPlace(Vector):
    """A model that returns its own arrays, and changes them later."""

    def set_params(self, params: Any) -> None:
        self.w[:] = params["w"]


def test_the_best_model_is_a_copy(start: Start) -> None:
    app = start(Client(plus(-1.0)), model=InPlace(), metric="accuracy")
    app.run(num_rounds=3)
    assert app.model.w[0] == -1.0


def test_a_late_change_counts_from_the_model_that_was_sent(start: Start) -> None:
    slow = Gate()

    def late(each: Client, update: Any) -> Any:
        slow.pass_through()
        return plus(2.0)(each, {"w": np.full(2, len(each.asked) - 1.0)})

    def fails_later(each: Client, update: Any) -> Any:
        if len(each.asked) == 1:
            return plus(1.0)(each, update)
        slow.open()
        return fail(each, update)

    app = start(Client(late), Client(fails_later), model=InPlace(), enough=1, late_weight=1.0)
    assert app.run(num_rounds=2) == {"accuracy": 3.0}


def test_a_late_answer_does_not_count_in_the_next_run(start: Start) -> None:
    slow = Gate()
    late = Client(waiting_for(slow, 100.0))

    def after_the_other_began(each: Client, update: Any) -> Any:
        slow.entered()
        return plus(1.0)(each, update)

    app = start(late, quick := Client(after_the_other_began), enough=1, late_weight=1.0)
    app.run()
    late.answer, quick.answer = plus(1.0), fail
    slow.open()
    assert app.run() == {"accuracy": 2.0}


def test_a_new_run_after_a_resume_has_all_its_rounds(start: Start) -> None:
    app = start(Client())
    coordinator: Any = app.server.roles["coordinator"]
    coordinator.load_state_dict({"progress": Progress(rounds_done=1).to_state()})
    assert app.run(num_rounds=2) == {"accuracy": 1.0}
    coordinator.load_state_dict(coordinator.state_dict())
    assert app.run(num_rounds=2) == {"accuracy": 3.0}


def test_a_client_that_returns_and_answers_is_not_reported_as_lost(start: Start) -> None:
    gate = Gate()
    app = start(Client(waiting_for(gate, 9.0)))
    run = app.begin()
    gate.entered()
    app.actors[0].stop(timeout_s=0.1)
    wait_until(lambda: app.server.roles["coordinator"]._clients.away())
    app.start(0, Client())
    assert run.result(120) == {"accuracy": 1.0}
    told = app.next_round()
    assert (told["answered"], told["lost"]) == ([client(0)], [])
    gate.open()


def test_an_unchanged_model_of_the_size_0_is_not_in_a_plain_mean(start: Start) -> None:
    app = start(Client(plus(0.0, np.int64(0))), Client(plus(2.0, 0)), Client(plus(4.0)))
    assert app.run() == {"accuracy": 3.0}
    assert app.next_round()["empty"] == [client(0)]


def test_a_client_whose_training_has_no_finite_loss_has_failed(start: Start) -> None:
    def reports(**metrics: Any) -> Client:
        return Client(lambda each, update: {**plus(1.0)(each, update), "metrics": metrics})

    app = start(reports(loss=np.float32("nan")), reports(loss=0.1, auc=np.nan))
    app.run()
    assert app.next_round()["failed"] == {client(0): "its training loss is nan"}


def test_the_log_tells_that_a_trainer_may_ignore_the_algorithm(
    start: Start, caplog: pytest.LogCaptureFixture
) -> None:
    start(Client(), algorithm="fedprox").run()
    assert "may have ignored the algorithm 'fedprox'" in caplog.text


def test_clients_that_keep_a_part_of_the_model_test_it_after_the_last_round(start: Start) -> None:
    class WithHead(Vector):
        def get_params(self) -> Any:
            return {"w": self.w, "head": np.zeros(1)}

    fedbn = {"type": "fedbn", "options": {"local": "head"}}
    app = start(Client(), algorithm=fedbn, model=WithHead(), evaluate_every=2)
    assert app.run(num_rounds=3)["clients.accuracy"] == 0.5
