"""The services with which a coordinator selects clients and merges their models one by one."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import CoordinateMedian
from roleml.library.script_clients.roles import Weights
from tests.actors import DEADLINE_S, at
from tests.library.conftest import Caller

A, B, C = (at(f"{name}/trainer") for name in "abc")


class Source(rml.Role):
    def __init__(self, value: float, size: int) -> None:
        super().__init__()
        self.value, self.size = value, size

    @rml.Task(expand=True)
    def train(self, _: Any) -> Any:
        return model(self.value)

    @rml.Service(expand=True)
    def get_data_size(self, _: Any) -> int:
        return self.size


def model(value: float) -> dict[str, Any]:
    return {"w": np.array([float(value)])}


@pytest.fixture
def serve(host: Any) -> Any:
    def serve(role: Any, merger: Any = ArrayDictAverager, **others: Any) -> Caller:
        roles = {"it": (role, {"merger": ElementImplementation(cls=merger)}), "caller": (caller := Caller())}
        host("server", roles | others)
        return caller

    return serve


def add(caller: Caller, source: Any, value: float, weight: float) -> float:
    return caller.call("it", "add", {"source": source, "weight": weight}, {"update": model(value)})["weight"]


@pytest.mark.parametrize(
    ("weighted", "used", "mean", "sources"), [(True, [1, 3, 0], 5, [A, B]), (False, [1, 1, 1], 6, [A, B, C])]
)
def test_a_round_has_only_its_own_models_with_limited_weights(
    serve: Any, weighted: bool, used: Any, mean: float, sources: Any
) -> None:
    role = WeightedCollectiveAggregator(max_weight=3) if weighted else CollectiveAggregator()
    caller = serve(role, WeightedArrayDictAverager if weighted else ArrayDictAverager)
    caller.listen("it", "aggregation-completed")
    caller.call("it", "begin")
    add(caller, C, 99, 1)
    caller.call("it", "begin", {"mean": True})
    assert caller.call("it", "weighting") == (3 if weighted else None)
    assert [add(caller, *each) for each in ((A, 2, 1), (B, 6, 50), (C, 10, 0))] == used
    assert caller.call("it", "merge") == model(mean)
    assert caller.next_event()["sources"] == sources


def test_the_mean_of_a_secure_sum_stands_for_all_its_sources(serve: Any) -> None:
    caller = serve(WeightedCollectiveAggregator(), WeightedArrayDictAverager)
    caller.listen("it", "aggregation-completed")
    caller.call("it", "begin")
    caller.call("it", "add-mean", {"sources": [A, B]}, {"update": model(4)})
    assert (caller.call("it", "merge"), caller.next_event()["sources"]) == (model(4), [A, B])


@pytest.mark.parametrize(
    ("channel", "args", "error"),
    [
        ("begin", {"mean": True}, "noise protects clients in a mean"),
        ("begin", {"scattered": True}, "cannot compare"),
        ("weighting", {}, "CoordinateMedian needs single updates"),
        ("step", {"model": {}, "proposal": {}}, "has no server optimiser"),
    ],
)
def test_a_median_refuses_what_needs_a_mean_or_an_optimiser(
    serve: Any, channel: str, args: Any, error: str
) -> None:
    caller = serve(CollectiveAggregator(), CoordinateMedian)
    assert caller.call("it", "begin") is None
    assert (caller.call("it", "optimizes"), caller.call("it", "merges-any-form")) == (False, False)
    with pytest.raises(CallerError, match=error):
        caller.call("it", channel, args)


@pytest.mark.parametrize(
    ("options", "reason"),
    [({"collect_channel": "fit"}, "option 'collect_channel'"),
     ({"weight_source_channel": "size"}, "option 'weight_source_channel'"),
     ({"weight_source_channel": "get_data_size"}, None)],
)  # fmt: skip
def test_other_channels_need_the_task_aggregate(serve: Any, options: Any, reason: str | None) -> None:
    caller = serve(WeightedCollectiveAggregator(**options), WeightedArrayDictAverager)
    assert caller.call("it", "begin") == (reason and f"server/it has its own {reason}")


@pytest.mark.parametrize(
    "updates", [["delta", "secure-sum"], ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]]
)
def test_privacy_needs_a_coordinator(updates: Any) -> None:
    with pytest.raises(ValueError, match="needs rounds"):
        CollectiveAggregator(updates=updates)


def aggregate(caller: Caller, *names: str) -> Any:
    sources = {at(f"server/{name}"): {} for name in names}
    return caller.call_task("it", "aggregate", payloads={"sources_and_options": sources}).result(DEADLINE_S)


def test_steps_for_updates_are_only_for_the_task_and_need_the_model(serve: Any) -> None:
    caller = serve(CollectiveAggregator(updates=["delta"]))
    with pytest.raises(CallerError, match="give it to the coordinator instead"):
        caller.call("it", "begin")
    with pytest.raises(CallerError, match="need the payload 'update'"):
        aggregate(caller, "a")


def test_the_task_limits_weights_and_has_no_mean_without_samples(serve: Any) -> None:
    sources = {"a": Source(2, 1), "b": Source(6, 50), "c": Source(9, 0)}
    caller = serve(WeightedCollectiveAggregator(max_weight=3), WeightedArrayDictAverager, **sources)
    caller.listen("it", "aggregation-completed")
    assert aggregate(caller, "a", "b") == model(5)
    assert caller.next_event()["sources"] == [at("server/a"), at("server/b")]
    with pytest.raises(HandlerError, match="ZeroDivisionError"):
        aggregate(caller, "c")
    caller.call("it", "optimizes")
    assert aggregate(caller, "c") is None


def test_the_optimiser_of_a_resumed_aggregator_has_its_momentum(serve: Any) -> None:
    spec = {"type": "fedavgm", "options": {"momentum": 0.5}}
    first, resumed = CollectiveAggregator(optimizer=spec), CollectiveAggregator(optimizer=spec)
    caller = serve(first, resumed=(resumed, {"merger": ElementImplementation(cls=ArrayDictAverager)}))
    with pytest.raises(CallerError, match="needs a coordinator"):
        aggregate(caller, "a")

    def step(name: str, before: float, proposal: float) -> Any:
        caller.call(name, "begin")
        assert caller.call(name, "optimizes")
        return caller.call(name, "step", payloads={"model": model(before), "proposal": model(proposal)})

    assert step("it", 0, 4) == model(4)
    resumed.load_state_dict({})  # of a run without an optimiser
    CollectiveAggregator().load_state_dict(first.state_dict())
    resumed.load_state_dict(first.state_dict())
    assert step("resumed", 4, 5) == model(4 + 1 + 0.5 * 4)


@pytest.mark.parametrize(
    ("args", "selected"),
    [({"count": 3}, [A, B, C]), ({"count": 2, "without": [B]}, [A, C]), ({"without": [A, B, C]}, []),
     ({"probability": 1.0, "without": [A]}, [B, C]), ({"probability": 0.0}, [])],
)  # fmt: skip
def test_a_selector_leaves_out_the_clients_that_it_is_told_to(host: Any, args: Any, selected: Any) -> None:
    selector = ClientSelector()
    host("server", {"it": selector, "caller": (caller := Caller())}, relationships={"client": [C, A, B]})
    assert caller.call("it", "select-client", args) == selected
    assert selector.state_dict() == {"generator": None}  # there was nothing to draw


def test_a_number_of_epochs_that_is_set_replaces_the_schedule(host: Any) -> None:
    configurator = ClientConfigurator([5, 4], lr={0: 1.0, 1: 0.5}, hyperparams={"momentum": 0})
    assert configurator.num_epochs == 5
    configurator.num_epochs = 2
    host("server", {"it": configurator, "caller": (caller := Caller())})
    found = caller.call("it", "configure", {"clients": [A], "round": 1})
    assert found == {A: {"num_epochs": 2, "lr": 0.5, "momentum": 0}}


@pytest.mark.parametrize(
    ("options", "args", "count"), [({}, {}, None), ({"clients": 2}, {}, 2), ({}, {"count": 1}, 1)]
)
def test_a_selector_of_ones_own_gets_a_count_only_if_somebody_has_given_it(
    host: Any, options: Any, args: Any, count: int | None
) -> None:
    class Selector(rml.Role):
        @rml.Service(expand=True)
        def select_client(self, _: Any, count: int | None = None) -> Any:
            raise CallerError(f"asked for {count}")

    roles = {
        "client-selector": Selector(),
        "configurator": ClientConfigurator(),
        "aggregator": CollectiveAggregator(),
        "coordinator": (FLCoordinator(rounds=1, **options), {"model": Weights()}),
        "caller": (caller := Caller()),
    }
    host("server", roles)
    with pytest.raises((CallerError, HandlerError), match=f"asked for {count}"):
        caller.call_task("coordinator", "run", args).result(DEADLINE_S)
