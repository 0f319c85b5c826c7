"""Roles of one's own beside those of the library, with the channels and arguments of the first release."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.core.role.elements import ElementImplementation
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.federated.configurator import ClientConfigurator
from roleml.library.federated.coordinator import FLCoordinator
from roleml.library.federated.selector import ClientSelector
from roleml.library.mergers.numpy import (
    ArrayDictAverager,
    WeightedArrayDictAverager,
)
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.collections.merger import DictKeyValueMerger, ListValueMerger, ValueMerger
from tests.actors import wait_until
from tests.library.conftest import Caller

Host = Callable[..., rml.Actor]
Run = Callable[..., float]


class Model:
    """A weight. Each epoch moves it by the mean of the data."""

    def __init__(self) -> None:
        self.w = np.zeros(1)

    def get_params(self) -> dict[str, Any]:
        return {"w": self.w.copy()}

    def set_params(self, params: Mapping[str, Any]) -> None:
        self.w = np.array(params["w"])

    def test(self, _: Any) -> dict[str, float]:
        return {"w": float(self.w[0])}

    def train(self, dataset: Any, **_: Any) -> dict[str, float]:
        self.w = self.w + np.mean(dataset)
        return {"loss": 0.0}


@pytest.fixture
def run(host: Host) -> Run:
    """Return a function that runs federated averaging, and returns the server's weight at the end.

    Client N of three has N samples, and moves the weight by N. So the mean moves it by 2 in each round.
    """

    def start(
        *,
        rounds: int = 1,
        trainer: type[rml.Role] = EpochTrainer,
        merger: type = ArrayDictAverager,
        options: Mapping[str, Any] | None = None,
        data: Callable[[int], Any] = lambda n: [n] * n,
        model: Model | None = None,
        select_ratio: float | None = 1.0,
        **roles: rml.Role,
    ) -> float:
        for n in (1, 2, 3):
            elements = {"model": Model(), "dataset": data(n)} if issubclass(trainer, EpochTrainer) else {}
            host(f"c{n}", {"trainer": (trainer(), elements)})
        aggregator = roles.pop("aggregator", None) or CollectiveAggregator()
        factory = {"merger": ElementImplementation(cls=merger)}
        caller = Caller()
        server: dict[str, Any] = {
            "client-selector": ClientSelector(),
            "configurator": ClientConfigurator(),
            "aggregator": (aggregator, factory if isinstance(aggregator, CollectiveAggregator) else {}),
            "coordinator": (
                roles.pop("coordinator", None) or FLCoordinator(**(options or {})),
                {"model": model or Model(), "dataset": [1]},
            ),
            "caller": caller,
            **{name.replace("_", "-"): role for name, role in roles.items()},
        }
        clients = [rml.RoleInstanceID(f"c{n}", "trainer") for n in (1, 2, 3)]
        host("server", server, relationships={"client": clients})
        task = caller.call_task("coordinator", "run", {"num_rounds": rounds, "select_ratio": select_ratio})
        return float(task.result(120)["w"])

    return start


def members(role: rml.Role) -> list[rml.RoleInstanceID]:
    return sorted(role.ctx.relationships.get_relationship_view("client"))


def test_a_selector_without_the_argument_without_decides_who_trains(run: Run) -> None:
    class FirstTwo(rml.Role):
        @rml.Service(expand=True)
        def select_client(self, _: Any, ratio: Any = None, count: Any = None) -> Any:
            return members(self)[:2]

    assert run(client_selector=FirstTwo()) == 1.5


def test_poisson_sampling_needs_a_selector_that_knows_the_probability(run: Run) -> None:
    """Otherwise, epsilon would be for another selection."""

    class Everybody(rml.Role):
        @rml.Service(expand=True)
        def select_client(self, _: Any, count: Any = None, without: Any = ()) -> Any:
            return members(self)

    with pytest.raises(rml.CallerError, match="this actor's selector lacks the argument 'probability'"):
        run(client_selector=Everybody(), options={"sampling": "poisson"})


def test_a_configurator_may_take_only_the_clients(run: Run) -> None:
    class TwoEpochs(rml.Role):
        @rml.Service(expand=True)
        def configure(self, _: Any, clients: Any) -> Any:
            return {client: {"num_epochs": 2} for client in clients}

    assert run(configurator=TwoEpochs()) == 4.0


def test_an_aggregator_may_have_only_the_task_aggregate(run: Run) -> None:
    class Largest(rml.Role):
        @rml.Task(expand=True)
        def aggregate(self, _: Any, sources_and_options: Any, key: str = "") -> Any:
            tasks = [
                self.call_task(client, "train", dict(options))
                for client, options in sources_and_options.items()
            ]
            return {"w": max(task.result(60)["w"] for task in tasks)}

    assert run(aggregator=Largest(), rounds=2) == 6.0


def test_the_option_collect_channel_selects_the_task_that_trains(run: Run) -> None:
    class Twice(EpochTrainer):
        @rml.Task(expand=True)
        def train_twice(self, _: Any, num_epochs: int = 1, **__: Any) -> Any:
            for _ in range(2):
                self.model().train(self.dataset())
            return self.model().get_params()

    assert run(trainer=Twice, aggregator=CollectiveAggregator("train-twice")) == 4.0


def test_the_option_weight_source_channel_selects_the_service_that_gives_the_weights(run: Run) -> None:
    class TrustOnlyThree(EpochTrainer):
        @rml.Service(expand=True)
        def get_trust(self, _: Any) -> int:
            return 1 if self.profile.name == "c3" else 0

    aggregator = WeightedCollectiveAggregator(weight_source_channel="get-trust")
    assert run(trainer=TrustOnlyThree, aggregator=aggregator, merger=WeightedArrayDictAverager) == 3.0


def test_a_coordinator_asks_a_subclass_that_overrides_train(run: Run) -> None:
    class TenTimes(EpochTrainer):
        @rml.Task(expand=True)
        def train(self, _: Any, num_epochs: int = 1, **__: Any) -> Any:  # type: ignore[override]
            self.model().train(self.dataset())
            return {"w": self.model().get_params()["w"] * 10}

    assert run(trainer=TenTimes) == 20.0


def test_handlers_of_events_get_only_what_they_accept(run: Run) -> None:
    class Watcher(rml.Role):
        def __init__(self) -> None:
            super().__init__()
            self.heard: list[Any] = []

        @rml.EventHandler("coordinator", "round-completed", expand=True)
        def on_round(self, _: Any, round: int, participants: Any, seconds: float, result: Any = None) -> None:
            self.heard.append((round, len(participants), result))

        @rml.EventHandler("coordinator", "fl-completed", expand=True)
        def on_done(self, _: Any, rounds: int) -> None:
            self.heard.append(rounds)

    watcher = Watcher()
    run(rounds=2, watcher=watcher)
    wait_until(lambda: len(watcher.heard) == 3)
    assert watcher.heard == [(0, 3, {"w": 2.0}), (1, 3, {"w": 4.0}), 2]


class Scratch(rml.Role):
    """A trainer without the library."""

    def __init__(self) -> None:
        super().__init__()
        self.w = np.zeros(1)

    @rml.Service(expand=True)
    def apply_update(self, _: Any, update: Any) -> None:
        self.w = update["w"]

    @rml.Service(expand=True)
    def get_data_size(self, _: Any) -> int:
        return int(self.profile.name[1:])

    @rml.Task(expand=True)
    def train(self, _: Any, num_epochs: int = 1, **__: Any) -> Any:
        return {"w": self.w + int(self.profile.name[1:])}


def test_a_trainer_may_have_only_train_apply_update_and_get_data_size(run: Run) -> None:
    assert run(trainer=Scratch, rounds=2) == 4.0


def test_the_size_of_the_data_of_such_a_trainer_counts(run: Run) -> None:
    result = run(trainer=Scratch, aggregator=WeightedCollectiveAggregator(), merger=WeightedArrayDictAverager)
    assert result == pytest.approx(14 / 6)


class Tenfold(EpochTrainer):
    @rml.Task(expand=True)
    def train(self, caller: Any, num_epochs: int = 1, **options: Any) -> Any:  # type: ignore[override]
        return {"w": super().train(caller, num_epochs, **options)["w"] * 10}


class TenfoldWithParts(EpochTrainer):
    @rml.Task
    def train(self, caller: Any, args: Any, payloads: Any) -> Any:  # type: ignore[override]
        return {"w": super().train(caller, args, payloads)["w"] * 10}


class TenfoldByTrain2(EpochTrainer):
    @rml.Task(expand=True)
    def train(self, caller: Any, num_epochs: int = 1, **options: Any) -> Any:  # type: ignore[override]
        return {"w": self.train2(caller, num_epochs, **options)["update"]["w"] * 10}


class TenfoldTrain2(Tenfold):
    @rml.Task(expand=True)
    def train2(self, caller: Any, **options: Any) -> Any:  # type: ignore[override]
        answer = super().train2(caller, **options)
        return {**answer, "update": {"w": answer["update"]["w"] * 10}}


class TenfoldData(EpochTrainer):
    @rml.Service(expand=True)
    def apply_update(self, _: Any, update: Any) -> None:
        self.model().set_params({"w": update["w"] + 18})


@pytest.mark.parametrize("trainer", [Tenfold, TenfoldWithParts, TenfoldByTrain2, TenfoldTrain2, TenfoldData])
def test_a_subclass_of_the_trainer_is_asked_by_what_it_overrides(run: Run, trainer: type[rml.Role]) -> None:
    assert run(trainer=trainer) == 20.0


def test_a_trainer_that_overrides_the_size_of_its_data_weighs_by_it(run: Run) -> None:
    class OnlyThree(EpochTrainer):
        @rml.Service(expand=True)
        def get_data_size(self, _: Any) -> int:
            return 1 if self.profile.name == "c3" else 0

    aggregator = WeightedCollectiveAggregator()
    assert run(trainer=OnlyThree, aggregator=aggregator, merger=WeightedArrayDictAverager) == 3.0


class TenfoldAggregate(CollectiveAggregator):
    def __init__(self, factor: int = 10) -> None:  # without that of the base class
        self.factor = factor
        self.collect_channel = "train"

    @rml.Task(expand=True)
    def aggregate(self, caller: Any, sources_and_options: Any, key: str = "") -> Any:  # type: ignore[override]
        tasks = self.call_task_group(sources_and_options, "train", key=key)
        return {"w": sum(task.result(60)["w"] for task in tasks.values()) / 3 * self.factor}


class TenfoldNewMerger(CollectiveAggregator):
    def new_merger(self, sources: list[rml.RoleInstanceID]) -> Any:
        return Sum(weight=10 / len(sources))


class TenfoldMakeMerger(CollectiveAggregator):
    def make_merger(self, weights: Any) -> Any:
        return Sum(weight=10 / 3)


class TenfoldMerge(CollectiveAggregator):
    @rml.Service(expand=True)
    def merge(self, caller: Any) -> Any:
        return {"w": super().merge(caller)["w"] * 10}


class Sum(ValueMerger[Any, Any]):
    def __init__(self, weight: float) -> None:
        self.weight = weight
        self.total = np.zeros(1)

    def push(self, value: Any) -> None:
        self.total = self.total + self.weight * value["w"]

    def merge(self) -> Any:
        return {"w": self.total}


@pytest.mark.parametrize("cls", [TenfoldAggregate, TenfoldNewMerger, TenfoldMakeMerger, TenfoldMerge])
def test_a_subclass_of_the_aggregator_is_asked_by_what_it_overrides(
    run: Run, cls: type[CollectiveAggregator]
) -> None:
    assert run(aggregator=cls()) == pytest.approx(20)


class OwnNewMerger(CollectiveAggregator):
    def new_merger(self, sources: list[rml.RoleInstanceID]) -> Any:
        return self.merger()


class NanAsZero(ArrayDictAverager):
    def merge(self) -> Any:
        return {"w": np.nan_to_num(super().merge()["w"])}


@pytest.mark.parametrize(("merger", "right"), [(ArrayDictAverager, 1.5), (NanAsZero, 0)])
def test_a_merger_with_its_own_merge_also_gets_nan(run: Run, merger: type, right: float) -> None:
    assert run(aggregator=OwnNewMerger(), merger=merger, data=lambda n: [np.nan if n == 3 else n]) == right


class OneOfAny(rml.Role):
    @rml.Service(expand=True)
    def select_client(self, _: Any, **options: Any) -> Any:
        return members(self)[:1]


class OneWithParts(rml.Role):
    @rml.Service
    def select_client(self, _: Any, args: Any, payloads: Any) -> Any:
        return members(self)[: int(args["ratio"])]


class OneOfAll(ClientSelector):
    @rml.Service(expand=True)
    def select_client(self, caller: Any, ratio: Any = None, count: Any = None) -> Any:  # type: ignore[override]
        assert (ratio, count) == (1.0, None)
        return sorted(super().select_client(caller, ratio, count))[:1]


@pytest.mark.parametrize("selector", [OneOfAny, OneWithParts, OneOfAll])
def test_a_selector_may_select_another_number_of_clients(run: Run, selector: type[rml.Role]) -> None:
    assert run(client_selector=selector(), rounds=2) == 2.0


class PassingOn(ClientSelector):
    @rml.Service(expand=True)
    def select_client(self, caller: Any, **options: Any) -> Any:  # type: ignore[override]
        self.selected = super().select_client(caller, options, {})
        return self.selected


@pytest.mark.parametrize(("clients", "number"), [(1.0, 3), (1, 1), (2, 2)])
def test_a_selector_that_passes_its_options_on_tells_a_share_from_a_count(
    run: Run, clients: float, number: int
) -> None:
    selector = PassingOn()
    run(client_selector=selector, options={"clients": clients}, select_ratio=None)
    assert len(selector.selected) == number


class Doubled(ClientConfigurator):
    def __init__(self) -> None:  # without that of the base class
        self.num_epochs = 1

    @rml.Service(expand=True)
    def configure(self, caller: Any, clients: Any) -> Any:  # type: ignore[override]
        self.num_epochs *= 2
        return super().configure(caller, clients)


def test_a_subclass_of_the_configurator_may_set_the_number_of_epochs(run: Run) -> None:
    assert run(configurator=Doubled(), rounds=2) == 2 * 2.0 + 4 * 2.0


class WithLimit(FLCoordinator):
    def __init__(self) -> None:  # without that of the base class
        self.limit = 2

    @rml.Task(expand=True)
    def run(self, caller: Any, num_rounds: int, select_ratio: Any = None) -> Any:  # type: ignore[override]
        return super().run(caller, min(num_rounds, self.limit), select_ratio)


def test_a_subclass_of_the_coordinator_may_override_run(run: Run) -> None:
    assert run(coordinator=WithLimit(), rounds=9) == 4.0


@pytest.mark.parametrize(
    ("roles", "options", "text"),
    [
        (
            {"aggregator": TenfoldNewMerger()},
            {"algorithm": "scaffold"},
            "'algorithm', because .* 'new_merger'",
        ),
        ({"trainer": Scratch}, {"updates": ["delta"]}, "'updates', because c./trainer has no task 'train2'"),
        (
            {"trainer": Scratch},
            {"late_weight": 0.5},
            "'late_weight', because c./trainer has no task 'train2'",
        ),
        ({"trainer": Tenfold}, {"algorithm": "fedprox"}, "has a 'train' of its own, .* option 'algorithm'"),
        ({"client_selector": OneOfAll()}, {"sampling": "poisson"}, "poisson.* lacks the argument 'without'"),
    ],
)
def test_what_such_a_role_cannot_do_is_an_error_that_names_both(
    run: Run, roles: dict[str, Any], options: dict[str, Any], text: str
) -> None:
    with pytest.raises((rml.CallerError, rml.HandlerError), match=text):
        run(options=options, **roles)


def test_a_configurator_may_leave_out_clients(run: Run) -> None:
    class OnlyLast(rml.Role):
        @rml.Service(expand=True)
        def configure(self, _: Any, clients: Any) -> Any:
            return {max(clients): {}}

    assert run(configurator=OnlyLast(), rounds=2) == 6.0


def test_a_round_ends_if_a_selector_insists_on_a_client_without_samples(run: Run) -> None:
    assert run(client_selector=OneOfAny(), data=lambda n: [n] * (n - 1)) == 0.0


def test_a_trainer_with_its_own_train_takes_no_part_without_samples(run: Run) -> None:
    class Constant(EpochTrainer):
        @rml.Task(expand=True)
        def train(self, _: Any, **options: Any) -> Any:  # type: ignore[override]
            return {"w": np.full(1, float(len(self.dataset())))}

    assert run(trainer=Constant, data=lambda n: [n] * (n - 1)) == 1.5


class WithSize(EpochTrainer):
    @rml.Task(expand=True)
    def train(self, caller: Any, **options: Any) -> Any:  # type: ignore[override]
        return super().train(caller, **options), len(self.dataset())


def test_a_trainer_and_a_merger_of_ones_own_may_agree_on_another_form(run: Run) -> None:
    class OfLargest(ListValueMerger[Any]):
        def merge(self) -> Any:
            return max(super().merge(), key=lambda answer: answer[1])[0]

    assert run(trainer=WithSize, merger=OfLargest, rounds=2) == 6.0


def test_the_mergers_of_the_library_get_only_models(run: Run) -> None:
    with pytest.raises(rml.HandlerError, match="the update is a tuple, not a mapping"):
        run(trainer=WithSize)


def test_a_trainer_may_return_a_part_of_the_model(run: Run) -> None:
    class WithMore(Model):
        def get_params(self) -> Any:
            return {**super().get_params(), "fixed": np.ones(1)}

    class OnlyWeight(EpochTrainer):
        @rml.Task(expand=True)
        def train(self, _: Any, **options: Any) -> Any:  # type: ignore[override]
            return {"w": np.full(1, 7.0)}

    assert run(trainer=OnlyWeight, model=WithMore()) == 7.0


def test_the_model_of_the_server_may_merge_by_itself(run: Run) -> None:
    class Adds(Model):
        def set_params(self, params: Any) -> None:
            self.w = sum(each["w"] for each in params.values())

    assert run(model=Adds(), merger=DictKeyValueMerger) == 6.0


def test_a_server_optimiser_works_with_trainers_without_train2(run: Run) -> None:
    half = {"type": "fedavgm", "options": {"lr": 0.5, "momentum": 0.0}}
    assert run(trainer=Scratch, aggregator=CollectiveAggregator(optimizer=half), rounds=3) == 3.0


def test_a_trainer_without_train2_takes_no_part_without_samples(run: Run) -> None:
    class FirstIsEmpty(Scratch):
        @rml.Service(expand=True)
        def get_data_size(self, _: Any) -> int:
            return int(self.profile.name != "c1")

    assert run(trainer=FirstIsEmpty, rounds=2) == 5.0
