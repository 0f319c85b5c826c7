"""A trainer that works in epochs: one epoch is one pass over the local dataset."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from operator import attrgetter
from typing import Any, ClassVar

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Event, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.metrics import Metrics
from roleml.library.algorithms import Algorithm
from roleml.library.data.generic.bases import IterableDataset
from roleml.library.data.generic.counting import count_samples
from roleml.library.data.generic.views import DatasetViewFactory
from roleml.library.declarations import declared
from roleml.library.secure.role import HeldTerms
from roleml.library.trainers.local_training import LocalTrainer, Request, drop_unused_gradients
from roleml.library.trainers.memory import Memory
from roleml.library.trainers.own_train import answer_with_own_train
from roleml.library.trainers.personalization import Personalization
from roleml.library.trainers.planner import FixedTrainingPlanner, TrainingPlanner
from roleml.library.trainers.saved_state import restore_shuffling, shuffling_states
from roleml.library.trainers.summing import SummingTrainer, for_sum, update_for_sum

__all__ = ["EpochTrainer", "FixedTrainingPlanner", "TrainingPlanner"]


class EpochTrainer(SummingTrainer):
    """A trainer that trains `model` on `dataset`, epoch by epoch, with the hyperparameters of `planner`.

    `LocalTrainer` does the work. A subclass may override `train` or `train2`.
    Coordinators get the answer of either.
    """

    answers_in_sums = made_on_demand = True
    honours: ClassVar[tuple[str, ...]] = ("min_count", "columns", "requires", "epsilon")
    """The rules of a site that this very class keeps. A subclass has to declare them again."""
    trains_in_groups = True
    """True if this very class only answers tasks and emits events, so it calls no client of a group."""
    reads_gradients = False
    """False if this very class does not use the model's gradients after a round, so they may be freed."""
    counts_its_dataset = True
    """True if `get_data_size` only counts the samples. Otherwise, its result is the weight of an answer."""
    #: False if the epochs are not those of the model's own `train`, so that no stack can compute them
    _can_be_stacked = True

    #: the current or last epoch, counted from 0 over all calls; -1 before the first
    current_epoch: int
    #: the algorithms that a server may select, by name
    algorithms: dict[str, type[Algorithm]]

    def __init_subclass__(cls, **kwargs: Any) -> None:
        nearest = next(each for each in cls.__mro__ if vars(each).keys() & {"train", "train2"})
        if "train2" not in vars(nearest):
            answer_with_own_train(cls)
        super().__init_subclass__(**kwargs)

    def __init__(
        self,
        algorithms: Sequence[type[Algorithm] | str] = (),
        updates: Sequence[Any] = (),
        *,
        reset_optimizer: bool = False,
        fine_tuning: Mapping[str, Any] | None = None,
    ) -> None:
        """
        Args:
            algorithms: dotted names of algorithms that a server may select, in addition to those of the
                library. A message cannot make this role import any others.
            updates: steps that a server must ask for, such as `[clip, noise]`. Otherwise this role does not
                train. By default, the server decides alone.
            reset_optimizer: begin each round without the optimiser's state, such as its momentum.
            fine_tuning: the hyperparameters of the epochs in an algorithm's `personalize_copy`, such as `lr`.
        """
        super().__init__()
        self.__fine_tuning = fine_tuning or {}
        self.__local = _Training(self, algorithms, updates, reset_optimizer=reset_optimizer)

    dataset: Element[Any] = Element(IterableDataset, default_constructor=DatasetViewFactory)
    planner: Element[TrainingPlanner] = Element(TrainingPlanner, default_constructor=FixedTrainingPlanner)

    round_memory: Element[Memory] = Element(Memory, default_constructor=Memory)

    epoch_completed = Event()
    metrics = Metrics()

    @property
    def private(self) -> bool:
        """True if a step for updates protects this role, which then sends nothing but updates."""
        return self.updates.private

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint, including that of the algorithm and the steps for updates."""
        return {**super().state_dict(), **self._state_without_model()}

    def _state_without_model(self) -> dict[str, Any]:
        """Return the count of epochs, the kept layers, and the states of algorithm, steps and shuffling."""
        generators = shuffling_states(self.dataset, self.current_epoch)
        return {
            **self.__local.state_dict(),
            **self._kept_personal_layers.state_dict(),
            "generators": generators,
        }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        super().load_state_dict(state_dict)
        self.__local.load_state_dict(state_dict)
        restore_shuffling(self.dataset, state_dict.get("generators"))

    @Service(expand=True)
    def get_data_size(self, _: RoleInstanceID) -> int:
        """Return the number of samples in the dataset. Raises TypeError if it is not known yet."""
        self.require_public()
        if (size := self._count_samples()) is None:
            raise TypeError(
                f"the dataset of role {self.name!r}, a {type(self.dataset()).__qualname__}, has no length; "
                "its samples are counted when the role trains"
            )
        return size

    @Task(expand=True, checkpoint=True)
    def train(
        self,
        caller: RoleInstanceID,
        num_epochs: int = 1,
        algorithm: Mapping[str, Any] | None = None,
        updates: Sequence[Mapping[str, Any]] | None = None,
        update: Any = None,
        state: Any = None,
        **options: Any,
    ) -> Any:
        """Train for `num_epochs` epochs, and return the new parameters of the model.

        Training starts from the payload `update`, if there is one. Parameters missing in `update` keep their
        values, and are also left out of the result.

        `algorithm` and the payload `state` come from the `Algorithm` of a server, and `updates` from its
        `Pipeline`. All other `options` are passed to the planner.
        """
        request = Request(caller, num_epochs, algorithm, updates, update, state, options)
        with self.lock:
            return self.__local.update(self.model(), self.dataset(), request)

    @Task(expand=True, checkpoint=True, self_contained=True)
    def train2(
        self,
        caller: RoleInstanceID,
        num_epochs: int = 1,
        algorithm: Mapping[str, Any] | None = None,
        updates: Sequence[Mapping[str, Any]] | None = None,
        update: Any = None,
        state: Any = None,
        **options: Any,
    ) -> dict[str, Any]:
        """Train like `train`. Also return the number of samples (1 if unknown) and the last epoch's metrics.

        The result includes a `state` if the algorithm has one for the server. Without samples, there is no
        training, and the `update` is None.
        """
        return self._take_part(Request(caller, num_epochs, algorithm, updates, update, state, options))

    def local_training(self) -> LocalTrainer:
        """Return the object that does the work of `train` and `train2`."""
        return self.__local

    def _take_part(self, request: Request) -> dict[str, Any]:
        with self.lock:
            return self.__local.answer(self.model(), self.dataset(), request)

    def _train(self, num_epochs: int, options: dict[str, Any], prefix: str) -> dict[str, Any]:
        return self.__local.run_epochs(
            self.model(), self.dataset(), self.planner(), num_epochs, options, prefix
        )

    def _require_visible_batches(self) -> None:
        """Raise CallerError if an algorithm must not see batches or outputs. Here, it may."""

    def _data_size(self, caller: RoleInstanceID) -> int:
        return self.__local.data_size(None, caller)

    def _count_samples(self) -> int | None:
        size = count_samples(self.dataset()) if self.dataset.implemented else None
        return self.__local.passes.samples if size is None else size

    def _held(self) -> HeldTerms:
        return self.round_memory()

    def _personal_state(self) -> Any:
        return self.round_memory().algorithm.personal

    def _personalize_before_test(self, spec: Mapping[str, Any]) -> None:
        Personalization(self, self.__local, self.__fine_tuning).adapt(self.model(), self.dataset(), spec)


def _at_role(name: str) -> Any:
    """Return an attribute of the training that the role keeps, since subclasses read and assign it there."""
    return property(attrgetter(f"_role.{name}"), lambda training, value: setattr(training._role, name, value))


class _Training(LocalTrainer):
    """The local training of an `EpochTrainer`, with the role's elements, events and methods."""

    _role: EpochTrainer
    epoch: Any = _at_role("current_epoch")
    algorithms: Any = _at_role("algorithms")
    updates: Any = _at_role("updates")

    @property
    def private(self) -> bool:
        return self._role.private

    def memory(self) -> Memory:
        return self._role.round_memory()

    def accept(self, request: Request) -> None:
        self._role._accept_steps(request.caller, request.updates)

    def require_visible_batches(self) -> None:
        self._role._require_visible_batches()

    def current_planner(self) -> TrainingPlanner:
        return self._role.planner()

    def load(self, model: Any, params: Any, caller: RoleInstanceID) -> None:
        # a server that sends these parameters will do so again
        self._role.replaced_params = frozenset() if params is None else self._role._receive(caller, params)

    def run(self, model: Any, data: Any, request: Request, prefix: str) -> dict[str, Any]:
        return self._role._train(request.num_epochs, request.options, prefix)

    def report(self, metrics: dict[str, Any], seconds: float) -> None:
        super().report(metrics, seconds)
        self._role.logger.info("epoch %d: %s", self.epoch, metrics)
        self._role.epoch_completed.emit(args={**metrics, "epoch": self.epoch})

    def log(self, values: Mapping[str, Any]) -> None:
        self._role.metrics.log(self.epoch + 1, **values)

    def finish(self, model: Any) -> None:
        """Drop the gradients of parameters that the server replaces, unless some code may still use them."""
        if self._role.replaced_params and not declared(self._role, "reads_gradients"):
            drop_unused_gradients(model, self.memory().algorithm)

    def count(self, data: Any) -> int | None:
        return self._role._count_samples()

    def data_size(self, data: Any, caller: RoleInstanceID) -> int:
        if declared(self._role, "counts_its_dataset"):
            return super().data_size(data, caller)
        with for_sum():
            return self._role.get_data_size(caller, {}, {})  # type: ignore[call-arg]  # as a handler

    def hold(self, request: Request, trained: Any, samples: float, metrics: Mapping[str, Any]) -> Any:
        terms, options = update_for_sum(self._role, self, request, trained, samples, metrics)
        return self._role.hold(request.caller, terms, **options)
