"""The answers of trainers to unusual requests, and their state for a checkpoint."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.logs import logged_warnings
from roleml.library.algorithms import Algorithm
from roleml.library.trainers.epoch import EpochTrainer
from roleml.library.trainers.gradient import GradientsTrainer
from roleml.library.trainers.memory import Memory
from roleml.library.updates.pipeline import Pipeline
from tests.actors import DEADLINE_S, Probe, at
from tests.library.conftest import Host
from tests.library.trainers.test_trainers import Adder, Named, data

PRIVATE = ["delta", {"clip": {"norm": 1.0}}, {"noise": {"multiplier": 1.0}}]
Start = Callable[..., "Client"]


class Client:
    """A trainer, and a probe that calls it."""

    def __init__(self, host: Host, name: str, role: Any, elements: dict[str, Any]) -> None:
        self.role, self.probe, self.model = role, Probe(), elements["model"]
        host(name, {"trainer": (role, elements), "probe": self.probe})

    def ask(self, task: str, update: Any = None, **args: Any) -> Any:
        payloads = {} if update is None else {"update": update}
        return self.probe.call_task("trainer", task, args, payloads).result(DEADLINE_S)

    def listen(self, channel: str) -> None:
        self.probe.subscribe(self.role.id, channel, self.probe.note)


@pytest.fixture
def start(host: Host) -> Iterator[Start]:
    names = iter("abcd")
    logged_warnings.clear()
    yield lambda role=None, **elements: Client(
        host, next(names), role or EpochTrainer(), {"model": Named(), "dataset": data(1, 2, 3), **elements}
    )
    logged_warnings.clear()


@pytest.mark.parametrize(
    ("validation", "part", "answer"),
    [
        ((1,), None, {"data_size": 1, "metrics": {"error": -1}, "part": "validation"}),
        ((1,), "test", {"data_size": 2, "metrics": {"error": -30}, "part": "test"}),
        (None, "test", {"data_size": 2, "metrics": {"error": -30}, "part": "test"}),
        ((), None, {"data_size": 0, "metrics": {}, "part": "validation"}),
    ],
)
def test_an_evaluation_uses_the_validation_data_unless_it_is_the_test(
    start: Start, validation: Any, part: Any, answer: Any
) -> None:
    more = {} if validation is None else {"dataset_validation": data(*validation)}
    client = start(dataset_test=data(10, 20), **more)
    assert client.ask("evaluate", part=part) == answer
    with pytest.raises(rml.CallerError, match="'part' is 'train'"):
        client.ask("evaluate", part="train")


def test_a_client_without_samples_neither_trains_nor_tests(start: Start) -> None:
    client = start(dataset=data(), dataset_test=data())
    client.model.test = None
    assert client.ask("train2") == {"update": None, "data_size": 0, "metrics": {}}
    assert client.ask("evaluate") == {"data_size": 0, "metrics": {}}
    assert client.model.options == []


def test_an_empty_stream_gives_no_update(start: Start) -> None:
    assert start(dataset=iter(())).ask("train2") == {"update": None, "data_size": 0, "metrics": {}}


def test_a_missing_test_dataset_is_named(start: Start) -> None:
    class WithoutDefault(EpochTrainer):
        dataset_test: rml.Element[Any] = rml.Element(object, optional=True)

    with pytest.raises(rml.HandlerError, match="its element 'dataset-test' is not implemented"):
        start(WithoutDefault()).ask("test")


def test_only_parameters_that_the_server_has_just_sent_count_as_replaced(start: Start) -> None:
    client = start()
    client.ask("train2", {"total": 1})
    assert client.role.replaced_params == {"total"}
    client.probe.call("trainer", "apply-update", payloads={"update": {"total": 0, "bias": 0}})
    assert client.role.replaced_params == set()
    client.ask("train2", {"total": 1, "bias": 1})
    assert client.role.replaced_params == {"total", "bias"}
    client.ask("train2")
    assert client.role.replaced_params == set()


def test_a_model_that_can_replace_some_parameters_does_so_only_for_some(start: Start) -> None:
    class Partial(Named):
        def update_params(self, params: Any) -> None:
            self.total = 100 * params["total"]

    client = start(model=Partial())
    assert client.ask("train", {"total": 1}) == {"total": 106}
    assert client.ask("train", {"total": 1, "bias": 2}) == {"total": 7, "bias": 2}


def test_an_apply_update_of_ones_own_gets_the_model_of_each_round(start: Start) -> None:
    class Doubling(EpochTrainer):
        @rml.Service(expand=True)
        def apply_update(self, _: Any, update: Any) -> None:
            self.model().set_params(2 * update)

    assert start(Doubling(), model=Adder()).ask("train", 10) == 26


def test_a_resumed_trainer_continues_with_its_model_and_its_epochs(start: Start) -> None:
    first, resumed = start(), start()
    first.ask("train", num_epochs=2)
    resumed.role.load_state_dict(first.role.state_dict())
    resumed.listen("metrics")
    assert resumed.ask("train") == {"total": 18, "bias": 0}
    logged = resumed.probe.next_args()
    assert (logged["step"], logged["values"]["total"]) == (3, 18)
    assert logged_warnings.texts() == []


def test_the_log_names_the_parts_of_a_model_that_a_checkpoint_lacks(start: Start) -> None:
    client = start()
    client.model.scheduler = Pipeline(())
    assert client.role.state_dict()["model"] == {"total": 0, "bias": 0}
    [text] = logged_warnings.texts()
    assert "only the parameters of Named are saved, and not scheduler;" in text


@pytest.mark.parametrize("done", range(5))
def test_a_resumed_trainer_of_gradients_continues_with_the_next_batch(start: Start, done: int) -> None:
    first, resumed = (start(GradientsTrainer(), dataset=[[1], [2], [3]]) for _ in range(2))
    first.model.total = 9
    for _ in range(done):
        first.ask("compute-gradients")
    resumed.role.load_state_dict(first.role.state_dict())
    resumed.listen("metrics")
    assert (resumed.ask("compute-gradients"), resumed.model.total) == (done % 3 + 1, 9)
    assert resumed.probe.next_args()["step"] == done + 1


def test_a_resumed_pass_has_the_order_that_it_had(start: Start) -> None:
    class Shuffled:
        passes = 0

        def __iter__(self) -> Iterator[list[int]]:
            self.passes += 1
            return iter([[10 * self.passes], [10 * self.passes + 1]])

        def state_dict(self) -> dict[str, int]:
            return {"passes": self.passes}

        def load_state_dict(self, state: dict[str, int]) -> None:
            self.passes = state["passes"]

    first, resumed = (start(GradientsTrainer(), dataset=Shuffled()) for _ in range(2))
    assert [first.ask("compute-gradients") for _ in range(3)] == [10, 11, 20]
    resumed.role.load_state_dict(first.role.state_dict())
    assert [resumed.ask("compute-gradients") for _ in range(2)] == [21, 30]


class Counting(Algorithm):
    """An algorithm that tells the server in how many rounds its client has trained."""

    rounds = 0

    def train(self, local: Any, state: Any) -> Any:
        self.rounds += 1
        return {"total": -1}, self.rounds

    def state_dict(self) -> dict[str, Any]:
        return {"rounds": np.int64(self.rounds)}

    def load_state_dict(self, state_dict: Any) -> None:
        self.rounds = int(state_dict["rounds"])


class Forgetful(Algorithm):
    def train(self, local: Any, state: Any) -> Any:
        return state


COUNTING = {"type": f"{__name__}.Counting", "options": {}}


def test_an_algorithm_must_be_allowed_and_then_keeps_its_state(start: Start) -> None:
    with pytest.raises(rml.CallerError, match="may not use the algorithm"):
        start().ask("train2", algorithm=COUNTING)
    first, resumed = (start(EpochTrainer([Counting])) for _ in range(2))
    answer = first.ask("train2", {"total": 5, "bias": 7}, algorithm=COUNTING)
    assert (answer["update"], answer["state"], answer["algorithm"]) == (
        {"total": -1, "bias": 7},
        1,
        COUNTING["type"],
    )
    resumed.role.load_state_dict(first.role.state_dict())
    memory: Memory = resumed.role.round_memory()
    assert memory.nbytes() == 8
    values, fill = memory.free()
    assert memory.nbytes() == 0
    fill(values)
    assert resumed.ask("train2", algorithm=COUNTING)["state"] == 2


@pytest.mark.parametrize("returned", [None, [1], {"a": 1, "b": 2}])
def test_an_algorithm_must_return_a_pair(start: Start, returned: Any) -> None:
    with pytest.raises(
        rml.HandlerError, match=r"Forgetful\.train must return the weights and a further answer"
    ):
        start(EpochTrainer([Forgetful])).ask(
            "train2", algorithm={"type": f"{__name__}.Forgetful"}, state=returned
        )


def test_what_an_update_has_left_out_can_be_put_away_also_after_a_resume(start: Start) -> None:
    first, resumed = start(), start()
    request = Pipeline(["delta", {"top-k": {"share": 0.5}}]).request()
    first.ask("train2", {"total": 0.0, "bias": 0.0}, updates=request)
    resumed.role.load_state_dict(first.role.state_dict())
    for role in (first.role, resumed.role):
        assert role.round_memory().nbytes() == 16
        values, fill = role.round_memory().free()
        assert role.updates.pipeline.lost is None
        fill(values)
        assert role.updates.pipeline.lost.tolist() == [0, 0]


@pytest.mark.parametrize("steps", [PRIVATE, ["secure-sum"]], ids=["noise", "sum"])
def test_a_protected_client_announces_epochs_without_metrics(start: Start, steps: Any) -> None:
    (client := start()).listen("epoch-completed")
    answer = client.ask("train2", {"total": 0.0, "bias": 0.0}, updates=Pipeline(steps).request())
    assert (list(answer), answer["data_size"]) == (["update", "data_size"], 1)
    assert client.probe.next_args() == {"epoch": 0}


def test_a_sum_needs_the_model_of_the_server_and_cannot_hide_a_state(start: Start) -> None:
    client, request = start(EpochTrainer([Counting])), Pipeline(["secure-sum"]).request()
    with pytest.raises(rml.CallerError, match="needs the server's model"):
        client.ask("train2", updates=request)
    with pytest.raises(rml.CallerError, match="cannot hide the state of"):
        client.ask("train2", {"total": 0.0}, updates=request, algorithm=COUNTING)


def test_a_size_of_ones_own_counts_also_in_a_sum(start: Start) -> None:
    class Large(EpochTrainer):
        @rml.Service(expand=True)
        def get_data_size(self, caller: Any) -> int:
            return 100 * super().get_data_size(caller, {}, {})

    client = start(Large())
    assert client.ask("train2")["data_size"] == 300
    client.ask("train2", {"total": 0.0}, updates=Pipeline(["secure-sum"]).request())
    assert client.role.round_memory().arrays["samples"] == 300
    with pytest.raises(rml.CallerError, match="only in secure sums"):
        client.role.get_data_size(at("a/probe"), {}, {})


class Own(EpochTrainer):
    """A trainer with a `train` of its own, as written for earlier versions."""

    @rml.Task(expand=True)
    def train(self, _: Any, wrapped: bool = False) -> Any:
        params = self.model().get_params()
        return [params["total"]] if wrapped else params


@pytest.mark.parametrize(
    ("args", "answer"),
    [({}, {"update": {"total": 4}}), ({"wrapped": True}, {"update": [4], "own_form": True})],
)
def test_a_train_of_ones_own_begins_with_the_model_of_the_server(
    start: Start, args: Any, answer: Any
) -> None:
    client = start(Own())
    assert client.ask("train2", {"total": 4}, **args) == {**answer, "data_size": 3}
    assert client.role.replaced_params == set()
    assert start(Own(), dataset=data()).ask("train2", {"total": 4}) == {"update": None, "data_size": 0}


@pytest.mark.parametrize("option", ["algorithm", "updates", "state"])
def test_a_train_of_ones_own_refuses_options_that_it_would_ignore(start: Start, option: str) -> None:
    with pytest.raises(rml.CallerError, match=f"cannot use the option '{option}'"):
        start(Own()).ask("train2", **{option: []})


def test_a_train_of_ones_own_does_not_get_around_required_steps(start: Start) -> None:
    with pytest.raises(rml.CallerError, match="sends no update without the step delta"):
        start(Own(updates=["delta"])).ask("train2", {"total": 4})
