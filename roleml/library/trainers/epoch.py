"""A trainer that works in epochs: one epoch is one pass over the local dataset."""

from __future__ import annotations

import copy
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from functools import cached_property
from typing import Any, cast

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Event, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.metrics import Metrics
from roleml.core.role.types import Args, Payloads
from roleml.library.algorithms import (
    ALGORITHMS,
    Algorithm,
    LocalTraining,
    make_algorithm,
    name_of,
    saved_state,
)
from roleml.library.data.bases import IterableDataset
from roleml.library.data.counting import Passes, count_samples
from roleml.library.data.loading import Batches
from roleml.library.data.views import DatasetViewFactory
from roleml.library.models.arrays import named
from roleml.library.models.entries import Entries
from roleml.library.rounds.memory import Memory
from roleml.library.rounds.seeding import seeded_training
from roleml.library.secure.role import Held
from roleml.library.trainers.planner import FixedTrainingPlanner, TrainingPlanner
from roleml.library.trainers.summing import SummingTrainer, for_sum
from roleml.library.updates.sender import Sender
from roleml.shared.importing import as_class

__all__ = ["EpochTrainer", "FixedTrainingPlanner", "TrainingPlanner"]


class EpochTrainer(SummingTrainer):
    """A trainer that trains `model` on `dataset`, epoch by epoch, with the hyperparameters of `planner`.

    A subclass may override `train` or `train2`. Coordinators get the answer of either.
    """

    answers_in_sums = True

    def __init_subclass__(cls, **kwargs: Any) -> None:
        nearest = next(each for each in cls.__mro__ if vars(each).keys() & {"train", "train2"})
        if "train2" not in vars(nearest):
            setattr(cls, "_train2", Task("train2", checkpoint=True)(_train2_by_train))  # noqa: B010  # not typed
        super().__init_subclass__(**kwargs)

    def __init__(self, algorithms: Sequence[type[Algorithm] | str] = (), updates: Sequence[Any] = ()) -> None:
        """
        Args:
            algorithms: dotted names of algorithms that a server may select, in addition to those of the
                library. A message cannot make this role import any others.
            updates: steps that a server must ask for, such as `[clip, noise]`. Otherwise this role does not
                train. By default, the server decides alone.
        """
        super().__init__()
        #: the current or last epoch, counted from 0 over all calls; -1 before the first
        self.current_epoch = -1
        classes = [as_class(algorithm) for algorithm in algorithms]
        #: the algorithms that a server may select, by name
        self.algorithms = {**ALGORITHMS, **{name_of(each): each for each in classes}}
        self.updates = Sender(self, updates)

    dataset: Element[Any] = Element(IterableDataset, default_constructor=DatasetViewFactory)
    planner: Element[TrainingPlanner] = Element(TrainingPlanner, default_constructor=FixedTrainingPlanner)

    round_memory: Element[Memory] = Element(Memory, default_constructor=Memory)

    epoch_completed = Event()
    metrics = Metrics()

    _warned_of_size = False

    @cached_property
    def _passes(self) -> Passes:
        return Passes()

    def state_dict(self) -> dict[str, Any]:
        algorithm = {"spec": self._algorithm.spec, "state": saved_state(self._algorithm)}
        return {
            **super().state_dict(),
            "current_epoch": self.current_epoch,
            "algorithm": algorithm,
            "updates": self.updates.state_dict(),
            "generators": [generator.get_state() for generator in self.__generators()],
        }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.current_epoch = state_dict["current_epoch"]
        if algorithm := state_dict.get("algorithm"):  # format 1 has neither algorithms nor steps for updates
            self._use(algorithm["spec"]).load_state_dict(algorithm["state"])
        if updates := state_dict.get("updates"):
            self.updates.load_state_dict(updates)
            self.round_memory().updates = self.updates.pipeline
        if states := state_dict.get("generators"):
            for generator, state in zip(self.__generators(), states, strict=False):
                generator.set_state(state)

    def __generators(self) -> list[Any]:
        """Return the random generators with which a `DataLoader` has shuffled. It does not save them."""
        utils = sys.modules.get("torch.utils.data")
        if utils is None or self.current_epoch < 0 or not self.dataset.implemented:
            return []
        if not isinstance(loader := self.dataset(), utils.DataLoader):
            return []
        users = (loader, loader.sampler, getattr(loader.batch_sampler, "sampler", None))
        found = (getattr(user, "generator", None) for user in users)
        return [generator for generator in found if isinstance(generator, sys.modules["torch"].Generator)]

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

    def _data_size(self, caller: RoleInstanceID) -> int:
        """Return the number of samples for a server, or 1 if it is unknown."""
        if type(self).get_data_size is not EpochTrainer.get_data_size:
            with for_sum():
                return self.get_data_size(caller, {}, {})  # type: ignore[call-arg]  # as a handler
        if (size := self._count_samples()) is not None:
            return size
        if not self._warned_of_size:
            self._warned_of_size = True
            self.logger.warning(
                "the number of samples is unknown, so %s counts as one sample in weighted averages; give the "
                "dataset a length, or override 'get_data_size'",
                self.id,
            )
        return 1

    def _count_samples(self) -> int | None:
        size = count_samples(self.dataset()) if self.dataset.implemented else None
        return self._passes.samples if size is None else size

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
        return self._take_part(caller, num_epochs, algorithm, updates, update, state, options)["update"]

    @Task(expand=True, checkpoint=True)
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
        nothing: dict[str, Any] = {"update": None, "data_size": 0, "metrics": {}}
        with self.lock:
            self._accept_steps(caller, updates)  # a protected client does not tell that it has no samples
            if count_samples(self.dataset()) == 0 and not self.private:
                return nothing
        answer = self._take_part(caller, num_epochs, algorithm, updates, update, state, options)
        return nothing if self._passes.samples == 0 and not self.private else answer

    def _take_part(
        self,
        caller: RoleInstanceID,
        num_epochs: int,
        spec: Mapping[str, Any] | None,
        steps: Sequence[Mapping[str, Any]] | None,
        update: Any,
        state: Any,
        options: dict[str, Any],
    ) -> dict[str, Any]:
        with self.lock:
            algorithm, model = self._use(spec), self.model()
            algorithm.require_hooks(type(model))
            self._accept_steps(caller, steps)
            self.round_memory().updates = self.updates.pipeline
            # the steps compare with `update`, and a model may change the arrays that it gets
            start = copy.deepcopy(update) if self.updates.pipeline else update
            # a server that sends these parameters will do so again
            self.replaced_params = frozenset() if start is None else self._receive(caller, start)
            del start
            local = LocalTraining(self.id, model, lambda prefix: self._train(num_epochs, options, prefix))
            with self._fixed_statistics(model):
                returned: object = algorithm.train(local, state)
            if not isinstance(returned, tuple | list) or len(returned) != 2:
                raise TypeError(
                    f"{type(algorithm).__qualname__}.train must return the weights and a further answer, as "
                    f"in 'return local.weights(), None'; it returned {type(returned).__name__}"
                )
            trained, told = returned
            if self.replaced_params and self._may_drop_gradients(model):
                model.drop_gradients()  # they belong to parameters that the server replaces
            self.require(
                told is None or not self.private,
                f"{self.id} sends only updates with noise, and the algorithm {algorithm.spec['type']!r} "
                "needs more; use 'fedavg'",
            )
            if isinstance(update, Mapping) and isinstance(trained, Mapping):
                trained = self.__complete(trained, update, model)
            if self.updates.summed:
                self.require(
                    told is None, f"'secure-sum' cannot hide the state of {algorithm.spec['type']!r}"
                )
                samples = 1 if self.private else self._data_size(caller)
                settings = [num_epochs, spec, steps, state, options]
                receipt = self._hold_update(caller, trained, update, samples, local.metrics, settings)
                return {"update": receipt, "data_size": 1, **self._schema_digest()}
            packed = self.updates.pack(trained, update)
            answer = {"update": packed, **({"algorithm": spec["type"]} if spec else {})}
            if self.private:
                return {**answer, "data_size": 1}
            if self.updates.metrics:
                self.metrics.log(self.current_epoch + 1, **self.updates.metrics)
            answer |= {
                "data_size": self._data_size(caller),
                "metrics": local.metrics,
                **self._schema_digest(),
            }
            return answer if told is None else {**answer, "state": told}

    def _may_drop_gradients(self, model: Any) -> bool:
        """Tell whether only the library's code trains. Other code may read gradients, or add to them."""
        methods = (getattr(type(model), name, None) for name in ("train", "drop_gradients"))
        code = (type(self), type(self._algorithm), *methods)
        return all(str(getattr(each, "__module__", "")).startswith("roleml.") for each in code)

    def _schema_digest(self) -> dict[str, str]:
        """Return the digest of the data's classes and columns, which all clients must have in common."""
        data = self.dataset() if self.dataset.implemented and not self.private else None
        return {"schema": data.dataset.schema.digest} if isinstance(data, Batches) else {}

    def _held(self) -> Held:
        return self.round_memory()

    def __complete(self, trained: Mapping[str, Any], update: Mapping[str, Any], model: Any) -> dict[str, Any]:
        """Return an algorithm's update with all names that the server has sent.

        Algorithms of one's own may send changes, or leave out all but the weights. Statistics are always
        those of the model.
        """
        if type(self._algorithm) in ALGORITHMS.values() and trained.keys() >= update.keys():
            return {name: trained[name] for name in update}
        own = model.get_params()
        statistics = Entries.of(model).statistics(own)
        every = {**own, **trained, **statistics}
        return {name: every[name] for name in update}

    def _fixed_statistics(self, model: Any) -> AbstractContextManager[Any]:
        """Let a protected client train with the statistics of the server, since its own would reveal data."""
        if not self.private:
            return nullcontext()
        if hasattr(model, "fixed_statistics"):
            return cast("AbstractContextManager[Any]", model.fixed_statistics())
        if "torch" not in sys.modules:
            return nullcontext()
        from roleml.library.models.torch.normalisation import fixed_statistics_of

        return fixed_statistics_of(model)

    @property
    def private(self) -> bool:
        return self.updates.private

    @property
    def _algorithm(self) -> Algorithm:
        """The algorithm of the last round, with its state."""
        return self.round_memory().algorithm

    def _use(self, spec: Mapping[str, Any] | None) -> Algorithm:
        """Return the algorithm for a round. It is the one of the last round, unless `spec` is different."""
        spec = spec or Algorithm.spec
        if spec != self._algorithm.spec:
            self.require(
                spec["type"] in self.algorithms,
                f"role {self.name!r} may not use the algorithm {spec['type']!r}: allow it in the options of "
                f"the role, with 'algorithms: [{spec['type']}]'",
            )
            self.round_memory().algorithm = make_algorithm({**spec, "type": self.algorithms[spec["type"]]})
        return self._algorithm

    @contextmanager
    def _tested(self, update: Any) -> Iterator[None]:
        if (personal := self._algorithm.personal) is None:
            with super()._tested(update):
                yield
        else:
            with self._model_kept():
                self.model().load_state_dict(personal)
                yield

    def _train(self, num_epochs: int, options: dict[str, Any], prefix: str) -> dict[str, Any]:
        model, dataset, planner = self.model(), self.dataset(), self.planner()
        metrics: dict[str, Any] = {}
        plan = iter(planner.make_plan(num_epochs, **options))
        for done in range(num_epochs):
            hyperparams = next(plan, None)
            if hyperparams is None:
                raise RuntimeError(
                    f"the plan of {type(planner).__qualname__} ended after {done} of {num_epochs} epochs"
                )
            self.current_epoch += 1
            began_s = time.perf_counter()
            with (
                seeded_training(self, self.current_epoch, model, dataset),
                self._passes.over(dataset) as data,
            ):
                result = model.train(data, **hyperparams)
            metrics = {f"{prefix}{name}": value for name, value in result.items()}
            told = {} if self.private or self.updates.summed else metrics
            self.metrics.log(self.current_epoch + 1, **{**told, "seconds": time.perf_counter() - began_s})
            self.logger.info("epoch %d: %s", self.current_epoch, told)
            self.epoch_completed.emit(args={**told, "epoch": self.current_epoch})
            planner.report(result)
        return metrics


def _train2_by_train(self: EpochTrainer, caller: RoleInstanceID, args: Args, payloads: Payloads) -> Any:
    """Answer a coordinator with the result of a subclass's own `train`, which does not expect a model."""
    for name, given in {**args, **payloads}.items():
        self.require(
            given is None or name not in ("algorithm", "updates", "state"),
            f"{self.id} has a 'train' of its own, which cannot use the option {name!r} of {caller}; remove "
            "that option, or override 'train2' instead",
        )
    self._accept_steps(caller, None)
    options = {**args, **payloads}
    update = options.pop("update", None)
    if self.dataset.implemented and count_samples(self.dataset()) == 0 and not self._data_size(caller):
        return {"update": None, "data_size": 0}
    if update is not None:
        with self.lock:
            self._receive(caller, update)
            self.replaced_params = frozenset()
    trained = self.train(caller, options, {})  # type: ignore[arg-type]  # as a handler
    if isinstance(update, Mapping) and isinstance(trained, Mapping):
        kept = (self._names or named(self.model().get_params()).keys()) - update.keys()
        trained = {name: value for name, value in trained.items() if name not in kept}
    answer = {"update": trained, "data_size": self._data_size(caller)}
    return answer if _form(trained) == _form(update) else {**answer, "own_form": True}


def _form(params: Any) -> Any:
    """Return the names and shapes in parameters."""
    return {name: _form(value) for name, value in named(params).items()} or tuple(
        getattr(params, "shape", ())
    )
