"""Aggregators, which merge the models of many clients into one."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from concurrent.futures import Future
from typing import Any, TypeGuard, cast

from roleml.core.actor.group.util.collections import TaskResultCollector
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Event, Service, Task
from roleml.core.role.declarations import declarations_of
from roleml.core.role.elements import ElementImplementation, Factory
from roleml.core.role.exceptions import ChannelNotFoundError, RoleInteractionError
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import ErrorHandlingStrategy, TaskInvocation
from roleml.library.declarations import declared
from roleml.library.mergers.base import DefaultWeightedMerger
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import RobustMerger
from roleml.library.mergers.server import (
    RoundMerger,
    ServerOptimizer,
    make_optimizer,
)
from roleml.library.models.entries import Entries
from roleml.library.models.parameters import has_nan
from roleml.library.rounds.clients.answers import messages_for
from roleml.library.rounds.sums.merger_rules import merger_conflict
from roleml.library.updates.merger import UnpackingMerger
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.collections.merger import DictKeyValueMerger, as_kv_merger

#: the channels of trainers that `aggregate` uses by default
TRAIN = "train"
DATA_SIZE = "get-data-size"
MERGER_HINT = (
    "use the class 'weighted-aggregator' for the merger 'weighted-average', and 'aggregator' for mergers "
    "without weights"
)


def objection_to_sum(merger: type) -> str:
    """Return why a class of mergers does not work with secure aggregation, or "" if it does."""
    return merger_conflict(merger, secure=True)


def _has_separate_optimizer(merger: object) -> TypeGuard[RoundMerger[Any]]:
    """Return True if a merger is only a mean and a server optimiser, which can then be run apart."""
    return isinstance(merger, RoundMerger) and declared(merger, "is_only_mean_and_step")


def _failed_invocation(error: Exception) -> TaskInvocation:
    """Return a task invocation that has already ended with this error."""
    task: Future[Any] = Future()
    task.set_exception(error)
    return cast("TaskInvocation", task)


class CollectiveAggregator(Role):
    """A role that merges models, with a new `merger` (of values or of pairs) for each round.

    A coordinator calls `begin`, then `add` for each model as it arrives, and then `merge`. Without a
    coordinator, the task `aggregate` does all of this at once. A coordinator also uses it for subclasses that
    override it or `new_merger`, and for the options that only it has.
    """

    asks_only_pools = True

    #: the maximum weight of a source
    max_weight = math.inf

    merges_with_weights = False
    """True if `make_merger` uses the weights of the sources. Otherwise, all count the same."""
    accepts_mean = True
    """True if `add-mean` may replace the calls of `add`, as it does with `secure-sum`."""

    __given_optimizer: ServerOptimizer | None = None
    #: the optimiser of this round
    __optimizer: ServerOptimizer | None = None
    #: True if a coordinator makes the step of the optimiser itself
    __coordinated = False
    #: the merger since `begin`; without its optimiser, if the caller makes the step
    _merger: Any = None
    __entries: Entries | None = None
    __untrained: frozenset[str] = frozenset()

    def __init__(
        self, collect_channel: str = TRAIN, updates: Sequence[Any] = (), optimizer: Any = None
    ) -> None:
        """
        Args:
            collect_channel: the task of the sources that returns a model, if it is not `train`.
            updates: the steps between the sources and this role, such as `[delta, int8]`, for the task
                `aggregate`. With a coordinator, they are an option of the coordinator.
            optimizer: the server's optimiser, such as `fedadam`, for rounds with a coordinator: see
                `make_optimizer`. By default, the next model is the merged one.
        """
        super().__init__()
        if optimizer is not None:
            self.__given_optimizer = make_optimizer(optimizer)
        self.collect_channel = collect_channel
        self.updates = Pipeline(updates)
        if self.updates.private:
            raise ValueError("noise needs rounds: use a coordinator, and give it the option 'updates'")
        if self.updates.secure:
            raise ValueError("'secure-sum' needs rounds: use a coordinator, and give it the option 'updates'")
        self._sources: list[RoleInstanceID] = []
        #: the weights of the models that have arrived
        self._weights: dict[RoleInstanceID, float] = {}

    merger: Factory[Any] = Factory(object, default_constructor=DictKeyValueMerger)

    aggregation_completed = Event()

    @staticmethod
    def why_single_clients(options: Mapping[str, Any], elements: Mapping[str, ElementImplementation]) -> str:
        """Return why a simulation needs an actor for each client with this configuration, or ""."""
        names = sorted(options.keys() & {"collect_channel", "weight_source_channel"})
        if names:
            return f"has the option {names[0]!r}"
        merger = elements.get("merger", ElementImplementation())
        cls = merger.constructor or merger.cls
        if isinstance(cls, type) and (
            not issubclass(cls, RoundMerger) or declared(cls, "is_only_mean_and_step")
        ):
            return ""
        return "has a merger that may ask a client about its model"

    def state_dict(self) -> dict[str, Any]:
        """Return the state of the optimiser. An interrupted round starts again from the beginning."""
        if self.__given_optimizer is None:
            return {}
        return {"optimizer": self.__given_optimizer.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        if self.__given_optimizer is not None and "optimizer" in state_dict:
            self.__given_optimizer.load_state_dict(state_dict["optimizer"])

    @Service(expand=True)
    def begin(
        self, _: RoleInstanceID, mean: bool = False, scattered: bool = False, untrained: Sequence[str] = ()
    ) -> str | None:
        """Begin a new model, and discard everything that was added before.

        `untrained` names the arrays that are not trained, such as statistics. They are merged like the
        others, but do not count when a merger compares models.

        If only the task `aggregate` can be used, do nothing, and return the reason.

        Raises:
            CallerError: the caller needs the `mean` of the models, and the merger does something else.
        """
        only = self._only_in_aggregate()
        self.__coordinated = only is not None
        self.__optimizer = self.__given_optimizer
        self.__untrained = frozenset(untrained)
        if only:
            return f"{self.id} has its own {only}"
        self.require(
            not self.updates,
            f"{self.id} has the option 'updates', which only its task 'aggregate' uses; give it to the "
            "coordinator instead",
        )
        self._sources = []
        self._weights = {}
        merger = self._merger = self.make_merger(self._weights)
        if _has_separate_optimizer(merger):
            self.__optimizer = self.__optimizer or merger.optimizer
            merger = merger.mean
        conflict = merger_conflict(type(merger), private=mean, scattered=scattered)
        self.require(not conflict, conflict)
        if isinstance(merger, RobustMerger):
            merger.untrained = self.__untrained
        return None

    @Service(expand=True)
    def optimizes(self, _: RoleInstanceID) -> bool:
        """Return True if there is a server optimiser. The caller must then call `step` after `merge`.

        For other callers, a merger with an optimiser makes the step in `merge`.
        """
        self.__coordinated = True
        if _has_separate_optimizer(self._merger):
            self._merger = self._merger.mean
        return self.__optimizer is not None

    @Service(expand=True)
    def merges_any_form(self, _: RoleInstanceID) -> bool:
        """Return True if this round's merger may get values that are not parameters of the model."""
        return not declared(self._merger, "merges_only_models")

    def __entries_of(self, sources: Sequence[RoleInstanceID]) -> Entries:
        """Ask the trainers in turn which entries of the model are trained, and cache the first answer."""
        for source in sources if self.__entries is None else ():
            try:
                self.__entries = Entries(self.call(source, "get-param-kinds"))
            except ChannelNotFoundError:  # a trainer of one's own
                self.__entries = Entries()
            except RoleInteractionError as error:
                self.logger.warning("%s has not described its model: %s", source, error)
                continue
            break
        return self.__entries or Entries()

    def _only_in_aggregate(self) -> str | None:
        """Return the option, or the method of a subclass, that only `aggregate` uses, if there is any."""
        method = _method_only_for_aggregate(type(self))
        if method:
            return f"method {method!r}"
        if to_standardized_name(self.collect_channel) == TRAIN:
            return None
        return "option 'collect_channel'"

    @Service(expand=True)
    def add(
        self, _: RoleInstanceID, source: RoleInstanceID, update: Any, weight: float = 1.0
    ) -> dict[str, float]:
        """Merge the model of a source, and return its `weight`. With the weight 0, it is left out."""
        used = 1.0
        if declared(self, "merges_with_weights"):
            used = self._weights[source] = min(weight, self.max_weight)
        if used:
            merger: Any = as_kv_merger(self._merger)
            merger.push(source, update)
            self._sources.append(source)
        return {"weight": used}

    @Service(expand=True)
    def weighting(self, _: RoleInstanceID) -> float | None:
        """Return the largest weight of a source in this round's mean, or None if the mean has no weights.

        Raises:
            CallerError: this role needs single models, so that `add-mean` cannot replace `add`.
        """
        own = not declared(self, "accepts_mean")
        own |= getattr(self._merger, "weights", self._weights) is not self._weights
        self.require(not own, f"{self.id} has its own 'add' or weights, for updates that 'secure-sum' hides")
        conflict = objection_to_sum(type(self._merger))
        self.require(not conflict, conflict)
        if isinstance(self._merger, WeightedArrayDictAverager):
            return self.max_weight
        return None

    @Service(expand=True)
    def add_mean(self, caller: RoleInstanceID, sources: Sequence[RoleInstanceID], update: Any) -> None:
        """Take the mean of the models of all sources, in place of the single models."""
        self._weights[caller] = 1.0
        self._sources = list(sources)
        merger: Any = as_kv_merger(self._merger)
        merger.push(caller, update)

    @Service(expand=True)
    def terms_of_sums(self, _: RoleInstanceID, tensors: bool) -> dict[str, Any] | None:
        """Return the `max_weight` for `add-sum`, as `weighting` does. None if this role needs single models.

        `tensors` is True if all entries of the models are torch tensors.
        """
        merger = self._merger
        weighted = declared(self, "merges_with_weights")
        is_mean = isinstance(merger, WeightedArrayDictAverager if weighted else ArrayDictAverager)
        if not (is_mean and declared(merger, "is_plain_mean") and declared(self, "accepts_mean")):
            return None
        accepted = declared(merger.new_sum, "adds_any")
        is_own = getattr(merger, "weights", self._weights) is not self._weights
        if is_own or not (accepted == "arrays" or (accepted == "tensors" and tensors)):
            return None
        return {"max_weight": self.max_weight if weighted else None}

    @Service(expand=True)
    def add_sum(
        self, _: RoleInstanceID, weights: Mapping[RoleInstanceID, float], parts: Mapping[str, Any]
    ) -> None:
        """Merge the models of some sources, given their weights and the `parts` of their `ArrayDictSum`."""
        self._merger.push_sum(parts, list(weights.values()))
        self._weights.update(weights)
        self._sources += weights

    @Service(expand=True)
    def merge(self, _: RoleInstanceID) -> Any:
        """Return the model merged from those added since `begin`."""
        if isinstance(self._merger, RoundMerger):
            self._merger.entries = self.__entries_of(self._sources)
            self._merger.model = None
        merged = self._merger.merge()
        self._merger = None
        release = getattr(self.merger, "release", None)
        if release:  # a subclass may have any callable there
            release()  # with the sum, which is twice as large as the model
        self.aggregation_completed.emit(args={"sources": self._sources})
        return merged

    @Service(expand=True)
    def step(self, _: RoleInstanceID, model: Any, proposal: Any) -> Any:
        """Return the next model of the server's optimiser: see `ServerOptimizer.next_model`."""
        self.require(self.__optimizer is not None, f"{self.id} has no server optimiser")
        assert self.__optimizer is not None
        return self.__optimizer.next_model(model, proposal)

    @Task(expand=True, self_contained=True)
    def aggregate(
        self,
        _: RoleInstanceID,
        sources_and_options: Mapping[RoleInstanceID, Mapping[str, Any]],
        collect_channel: str | None = None,
        key: str = "",
        update: Any = None,
    ) -> Any:
        """Call the task of each source with its options, wait for all of them, and return the merged value.

        A source whose task fails is left out, with a warning in the log. If a source cannot be called at all,
        the aggregation fails. `key` is the key of the tasks: see `Role.call_task`. The payload `update` is
        the model from which the sources train. The option `updates` needs it.

        Raises:
            CallerError: `sources_and_options` is empty, or `update` is missing.
            RuntimeError: the task failed at every source.
        """
        self.require(
            self.__given_optimizer is None or self.__coordinated,
            f"{self.id} has the option 'optimizer', which needs a coordinator that merges models one by one",
        )
        sources = list(sources_and_options)
        self.require(sources, "there is nothing to aggregate: sources_and_options is empty")
        self.require(
            update is not None or not self.updates,
            f"the steps {self.updates.names} need the payload 'update', the model to train from",
        )
        merger = self.new_merger(sources)
        steps = {}
        self.__optimizer = self.__given_optimizer
        if self.__coordinated and _has_separate_optimizer(merger):
            self.__optimizer = self.__optimizer or merger.optimizer
            merger = merger.mean
        elif isinstance(merger, RoundMerger):
            merger.entries = self.__entries_of(sources)
            merger.model = update
        elif isinstance(merger, RobustMerger):
            merger.untrained = self.__untrained
        needs_numbers = self.__coordinated and declared(merger, "needs_numbers")
        if self.updates:
            merger = UnpackingMerger(merger, self.updates, update, self)
            steps = {"updates": self.updates.request(self.__entries_of(sources).untrained(update))}
        collector: TaskResultCollector[Any] = TaskResultCollector(
            sources, merger=merger, on_error=ErrorHandlingStrategy.IGNORE
        )
        failures: list[Exception] = []

        def collect(source: RoleInstanceID, task: TaskInvocation) -> None:
            if needs_numbers and task.exception() is None and has_nan(task.result()):
                task = _failed_invocation(ValueError("its model has values that are not numbers"))
            failure = task.exception()
            if failure:
                failures.append(failure)
            collector.push(source, task)

        self.call_task_group(
            sources,
            channel := collect_channel or self.collect_channel,
            message_map=messages_for(
                {source: {**options, **steps} for source, options in sources_and_options.items()},
                {} if update is None else {"update": update},
            ),
            on_result=collect,
            key=key,
        )
        try:
            aggregated = collector.result()
        except ZeroDivisionError:  # nobody has samples
            if not self.__coordinated:
                raise
            aggregated = None
        if len(failures) == len(sources):
            raise RuntimeError(
                f"task {channel!r} failed at all {len(sources)} sources; the first of them: {failures[0]}"
            ) from failures[0]
        self.aggregation_completed.emit(args={"sources": sources})
        return aggregated

    def new_merger(self, sources: list[RoleInstanceID]) -> Any:
        """Return the merger for one call of `aggregate`."""
        return self.make_merger({})

    def make_merger(self, weights: Mapping[RoleInstanceID, float]) -> Any:
        """Return a new merger. `weights` has the weight of each source when its model is merged."""
        try:
            return self.merger()
        except TypeError as error:
            raise TypeError(f"the merger cannot be made without weights ({error}); {MERGER_HINT}") from error


class WeightedCollectiveAggregator(CollectiveAggregator):
    """An aggregator that weights the sources, by default by the size of their datasets.

    The constructor of `merger` gets the weights. A coordinator takes them from the answers of the clients;
    the task `aggregate` requests them first.
    """

    asks_only_pools = True

    merges_with_weights = True

    def __init__(
        self,
        collect_channel: str = TRAIN,
        weight_source_channel: str = DATA_SIZE,
        max_weight: float = math.inf,
        updates: Sequence[Any] = (),
        optimizer: Any = None,
    ) -> None:
        """``max_weight`` limits the weight of a source, regardless of how many samples it claims to have."""
        super().__init__(collect_channel, updates, optimizer)
        self.weight_source_channel = weight_source_channel
        self.max_weight = max_weight

    merger: Factory[Any] = Factory(object, default_constructor=DefaultWeightedMerger)

    def _only_in_aggregate(self) -> str | None:
        weighted = to_standardized_name(self.weight_source_channel) != DATA_SIZE
        return super()._only_in_aggregate() or ("option 'weight_source_channel'" if weighted else None)

    def new_merger(self, sources: list[RoleInstanceID]) -> Any:
        if self.keeps_checkpoints:
            patient = ErrorHandlingStrategy.RETRY
        else:
            patient = ErrorHandlingStrategy.RAISE_FIRST
        weights = self.call_group(sources, self.weight_source_channel, on_error=patient)
        return self.make_merger({source: min(weight, self.max_weight) for source, weight in weights})

    def make_merger(self, weights: Mapping[RoleInstanceID, float]) -> Any:
        try:
            return self.merger(weights)
        except TypeError as error:
            raise TypeError(f"the merger cannot be made with weights ({error}); {MERGER_HINT}") from error


def _method_only_for_aggregate(aggregator: type) -> str | None:
    """Return the method of an aggregator's subclass that only the task `aggregate` uses, if there is one."""
    declaring = {declarations_of(aggregator).of(name).owner for name in ("begin", "add", "merge")}
    for cls in aggregator.__mro__:  # the nearest class that overrides something
        body = vars(cls)
        if "make_merger" in body or cls in declaring:
            break
        for name in ("aggregate", "new_merger"):
            if name in body:
                return name
    return None
