"""A client's part of a round: from the request of a server to the client's answer."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from contextvars import ContextVar
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, cast

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import ROUND_HINT
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message
from roleml.library.algorithms import (
    ALGORITHMS,
    Algorithm,
    LocalTraining,
    make_algorithm,
    name_of,
    saved_state,
)
from roleml.library.algorithms.fedprox import mu_of
from roleml.library.algorithms.registry import (
    is_validated_by_clients,
    personalizes,
    warn_of_unset_personal_model,
)
from roleml.library.data.batching.batches import Batches
from roleml.library.data.batching.stream_batches import StoredStreamBatches
from roleml.library.data.generic.counting import Passes, count_samples, shown_pass
from roleml.library.declarations import declared
from roleml.library.floors import floors
from roleml.library.models.bases import PartsWriteable
from roleml.library.models.disk_copies import copy_to_disk
from roleml.library.models.entries import Entries
from roleml.library.models.frozen import changed_frozen_error, frozen_weights_of
from roleml.library.models.optimizers import LOCAL_STEPS, reset_optimizer
from roleml.library.models.turns import on_device
from roleml.library.rounds.sums.changed_frozen import CHANGED_FROZEN
from roleml.library.rounds.transfers.model_version import permit_steps
from roleml.library.trainers.current_client import as_client
from roleml.library.trainers.device_turns import train_with_algorithm, turn_for_epochs
from roleml.library.trainers.local_steps import ChosenBatches, DataPosition, split_steps
from roleml.library.trainers.memory import Memory
from roleml.library.trainers.own_steps import OwnSteps
from roleml.library.trainers.personal import (
    explaining_personal_form,
    personal_missing_in,
    require_personal_form,
)
from roleml.library.trainers.planner import FixedTrainingPlanner, TrainingPlanner
from roleml.library.trainers.seeding import seeded_training
from roleml.library.updates.sender import Sender
from roleml.library.updates.step import Stage
from roleml.shared.importing import as_class
from roleml.shared.training_time import pace_training

if TYPE_CHECKING:
    from roleml.library.models.torch.frozen import FrozenRecord


trained_ahead: ContextVar[Callable[[LocalTrainer, Any, str], dict[str, Any] | None] | None] = ContextVar(
    "roleml_trained_ahead", default=None
)
"""With stacks, a function that replaces the hook `run` in one task, unless it returns None."""


@dataclass(frozen=True)
class Request:
    """A server's request to train: the args and payloads of the task `train2`."""

    caller: RoleInstanceID
    num_epochs: int = 1
    algorithm: Mapping[str, Any] | None = None
    """The `spec` of the server's `Algorithm`. None is federated averaging."""
    updates: Sequence[Mapping[str, Any]] | None = None
    """The steps for the update, from the server's `Pipeline`."""
    update: Any = None
    """The parameters from which the training starts. With None, the model keeps its own."""
    state: Any = None
    """The `state` of the server's algorithm."""
    options: dict[str, Any] = field(default_factory=dict)
    """All other values, such as `lr`. They are for the planner."""

    @staticmethod
    def of(caller: RoleInstanceID, message: Message) -> Request:
        """Read a message of `PartialSum.requests`."""
        options = {**message.args, **message.payloads}
        names = options.keys() & {"num_epochs", "algorithm", "updates", "update", "state"}
        return Request(caller, **{name: options.pop(name) for name in names}, options=options)


class LocalTrainer:
    """The local training of one client, with the state that the client keeps from round to round.

    It has no model and no data, so many clients can use one model in turn. The state of an optimiser belongs
    to the model: whoever shares a model exchanges that state, or uses an optimiser without one.

    Use it in one thread at a time. A role adapts it with the methods below `hooks`.
    """

    def __init__(
        self,
        role: Role,
        algorithms: Sequence[type[Algorithm] | str] = (),
        updates: Sequence[Any] = (),
        *,
        client: RoleInstanceID | None = None,
        reset_optimizer: bool = False,
    ) -> None:
        """
        Args:
            role: the role that trains.
            algorithms: the algorithms that a server may select, in addition to those of the library.
            updates: steps that a server must ask for: see `Sender`.
            client: the client's name, if the role stands for several. Random numbers depend on it.
            reset_optimizer: begin each round without the optimiser's state, such as its momentum.
        """
        if client is None:
            self._role = role
        else:
            self._role = cast("Role", _StandIn(role, client))
        self.algorithms = {**ALGORITHMS, **{name_of(each): each for each in map(as_class, algorithms)}}
        """The algorithms that a server may select, by name."""
        self.updates = Sender(self._role, updates)
        permit_steps(self._role, self.updates.required)
        self.epoch = -1
        """The current or last epoch, counted from 0 over all rounds; -1 before the first."""
        self.passes = Passes()
        self._warned_of_size = False
        self.__resets_optimizer = reset_optimizer
        #: with `local_steps`, the place in the data of each model that an algorithm trains, by its prefix
        self.__positions: dict[str, DataPosition] = {}

    def answer(self, model: Any, data: Any, request: Request) -> dict[str, Any]:
        """Train, and return the `update`, the number of samples (`data_size`) and the last `metrics`.

        The answer has a `state` if the algorithm has one for the server. Without samples, there is no
        training, and the `update` is None.

        Raises:
            CallerError: the client does not accept the algorithm or the steps of the request.
        """
        nothing: dict[str, Any] = {"update": None, "data_size": 0, "metrics": {}}
        self.accept(request)  # a protected client does not tell that it has no samples
        if count_samples(data) == 0 and not self.private:
            return nothing
        answer = self._train_and_pack(model, data, request)
        if self.passes.samples == 0 and not self.private:
            return nothing
        return answer

    def update(self, model: Any, data: Any, request: Request) -> Any:
        """Train like `answer`, also without samples, and return only the update."""
        self.accept(request)
        answer = self._train_and_pack(model, data, request)
        if CHANGED_FROZEN in answer:
            raise changed_frozen_error(answer[CHANGED_FROZEN], "a caller of the task 'train'")
        return answer["update"]

    def _train_and_pack(self, model: Any, data: Any, request: Request) -> dict[str, Any]:
        """Load the request's parameters, train with its algorithm, and return the answer for the server."""
        algorithm = self.use(request.algorithm)
        sent = request.update
        algorithm.require_hooks(type(model))
        if personalizes(algorithm):  # its first test may come many rounds later
            self._require_personalizable(data)
        self.memory().updates = self.updates.pipeline
        # the steps compare with the server's model, and a model may change the arrays that it gets
        self.load(model, copy_to_disk(sent) if self.updates.pipeline else sent, request.caller)
        # then only the weights are read after the epochs, and their copy may take the gradients' place
        ends_early = not declared(algorithm, "changes_training") and declared(model, "params_are_state_dict")
        frozen = frozen_weights_of(model)
        hyperparams = dict(request.options)
        round_number = hyperparams.pop(ROUND_HINT, None)
        training = request if round_number is None else replace(request, options=hyperparams)

        def plan_epochs() -> Iterator[dict[str, Any]]:
            return plan_of(self.current_planner(), request.num_epochs, hyperparams)

        own_steps = OwnSteps(self, self._role, model, data, hyperparams, plan_epochs)

        def run(prefix: str) -> dict[str, Any]:
            with nullcontext() if frozen is None else frozen.watching():
                metrics = None
                finish = trained_ahead.get()
                if finish is not None:
                    metrics = finish(self, model, prefix)
                if metrics is None:
                    metrics = self.run(model, data, training, prefix)
            if frozen is not None and sent is not None:
                self._require_mergeable(frozen.record, algorithm)
            if ends_early:
                self.finish(model)
            own_steps.samples_of_model_loop += (self.passes.samples or 0) * request.num_epochs
            return metrics

        trained_prefixes = {""}

        def run_in_turn(prefix: str) -> dict[str, Any]:
            own_steps.before_model_loop()
            if self.__resets_optimizer and prefix not in trained_prefixes:  # such as a personal model
                reset_optimizer(model)
            trained_prefixes.add(prefix)
            with turn_for_epochs(model):
                return run(prefix)

        local = LocalTraining(
            self._role.id,
            model,
            run_in_turn,
            epochs=request.num_epochs,
            read_batches=own_steps.batches,
            read_lr=own_steps.learning_rate,
        )
        statistics = _fixed_statistics(model) if self.private else nullcontext()
        had_personal = algorithm.personal is not None
        explaining = explaining_personal_form(model, lambda: algorithm.personal)
        optimizer = _with_new_optimizer(model) if self.__resets_optimizer else nullcontext()
        with statistics, as_client(self._role, data, round_number), explaining, optimizer:
            returned = train_with_algorithm(algorithm, local, request.state, own_steps)
        if own_steps.epochs:
            own_steps.check_options(type(algorithm).__qualname__, request.num_epochs)
            if frozen is not None and sent is not None:
                self._require_mergeable(frozen.record, algorithm)
        if not had_personal and is_validated_by_clients(algorithm) and algorithm.has_personal_model is True:
            require_personal_form(model, algorithm.personal)
            warn_of_unset_personal_model(algorithm)
        if not isinstance(returned, (tuple, list)) or len(returned) != 2:
            raise TypeError(
                f"{type(algorithm).__qualname__}.train must return the weights and a further answer, as "
                f"in 'return local.weights(), None'; it returned {type(returned).__name__}"
            )
        trained, state = returned
        if not ends_early:
            self.finish(model)
        self._refuse_revealing_state(
            state, algorithm.spec["type"], has_seen_batches=own_steps.has_shown_batches
        )
        changed_frozen = {}
        if isinstance(sent, Mapping) and isinstance(trained, Mapping):
            if frozen is not None:
                changed_frozen = {name: trained[name] for name in sorted(frozen.record.unreported)}
            trained = _fill_missing_entries(trained, sent, model, algorithm)
        if self.updates.summed:
            if self.private:
                samples = 1
            else:
                samples = self.data_size(data, request.caller)
            receipt = self.hold(request, trained, samples, local.metrics)
            return {"update": receipt, "data_size": 1, **({} if self.private else _schema_digest(data))}
        answer = {"update": self.updates.pack(trained, sent)}
        if changed_frozen:
            answer[CHANGED_FROZEN] = Entries.of(model).sent(changed_frozen)
        if request.algorithm:
            answer["algorithm"] = request.algorithm["type"]
        if self.private:
            return {**answer, "data_size": 1}
        if self.updates.metrics:
            self.log(self.updates.metrics)
        answer |= {
            "data_size": self.data_size(data, request.caller),
            "metrics": local.metrics,
            **_schema_digest(data),
        }
        if own_steps.epochs:
            answer["trained_samples"] = own_steps.samples + own_steps.samples_of_model_loop
        elif LOCAL_STEPS in hyperparams and self.passes.samples is not None:
            answer["trained_samples"] = self.passes.samples * request.num_epochs
        if state is None:
            return answer
        return {**answer, "state": state}

    def _require_personalizable(self, data: Any) -> None:
        """Raise CallerError if this client must not, or cannot, train a copy of its model before a test."""
        self._role.require(
            not self.private, f"{self._role.id} sends only updates with noise, so it tests no personal model"
        )
        self.require_visible_batches()
        self._role.require(
            not hasattr(data, "next_batches"),
            "'personalize_copy' trains for whole epochs, and a stream that is not stored may have no end; "
            "use a dataset with an index",
        )

    def _require_mergeable(self, frozen: FrozenRecord, algorithm: Algorithm) -> None:
        """Raise ValueError if frozen weights have changed, and the server's model would not follow them."""
        if self.private and frozen.changing:
            raise changed_frozen_error(frozen.changing, "a run with noise")
        if not frozen.unreported:
            return
        for step in self.updates.pipeline.specs:
            if step.cls.stage in (Stage.CLIP, Stage.SUM):
                raise changed_frozen_error(frozen.unreported, f"the step {step.name!r}")
        if mu_of(algorithm) is None:
            raise changed_frozen_error(frozen.unreported, f"the algorithm {algorithm.spec['type']!r}")

    def _refuse_revealing_state(self, state: Any, name: str, *, has_seen_batches: bool) -> None:
        """Raise CallerError if the algorithm `name` would send a `state` that the client must hide.

        Noise and secure sums hide any state. The rule `min_count` cannot tell how few rows a state describes.
        """
        if state is not None:
            text = f"{self._role.id} sends only updates with noise, and the algorithm {name!r} needs more"
            self._role.require(not self.private, f"{text}; use 'fedavg'")
            self._role.require(not self.updates.summed, f"'secure-sum' cannot hide the state of {name!r}")
            self._role.require(
                not has_seen_batches or floors().min_count == 1,
                f"its rule 'min_count' cannot check the values that the algorithm {name!r} computes from "
                "batches and sends beside its update; use an algorithm that sends only weights",
            )

    def run_epochs(
        self, model: Any, data: Any, planner: TrainingPlanner, num_epochs: int, options: Any, prefix: str
    ) -> dict[str, Any]:
        """Train epoch by epoch. Return the metrics of the last one, with a prefix before their names."""
        metrics: dict[str, Any] = {}
        for hyperparams in plan_of(planner, num_epochs, options):
            metrics = self.run_epoch(model, data, planner, hyperparams, prefix)
        return metrics

    def run_epoch(
        self, model: Any, data: Any, planner: TrainingPlanner, hyperparams: Mapping[str, Any], prefix: str
    ) -> dict[str, Any]:
        """Train the next epoch, and return its metrics like `run_epochs`."""
        self.epoch += 1
        began_s = time.perf_counter()
        steps, hyperparams = split_steps(hyperparams)
        seeded = seeded_training(self._role, self.epoch, model, data)
        with (
            on_device(model),
            seeded,
            self.batches_of_epoch(model, data, steps, prefix) as batches,
            shown_pass(self._role.id.actor_name, "training", batches, is_public=self.shows_counts),
        ):
            result = model.train(batches, **hyperparams)
        pace_training(self.passes.samples or 0, time.perf_counter() - began_s)
        metrics = self.completed(result, prefix, time.perf_counter() - began_s)
        planner.report(result)
        return metrics

    @contextmanager
    def batches_of_epoch(self, model: Any, data: Any, steps: int | None, prefix: str = "") -> Iterator[Any]:
        """Yield all batches, or the next ones for `steps` steps of the optimiser, and count their samples.

        A model that needs several batches for a step says so in its method `count_step_batches`.
        """
        if isinstance(data, StoredStreamBatches):
            data.begin_epoch()
        if steps is not None:
            per_step = model.count_step_batches() if hasattr(model, "count_step_batches") else 1
            data = self.__positions.setdefault(prefix, DataPosition()).take(data, steps * per_step)
        if isinstance(data, ChosenBatches):
            self.passes.samples = len(data)
            yield data
        else:
            with self.passes.over(data) as batches:
                yield batches

    def completed(self, result: Mapping[str, Any], prefix: str, seconds: float) -> dict[str, Any]:
        """Report the `result` of the epoch that has just ended. Return it with `prefix` before each name."""
        metrics = {f"{prefix}{name}": value for name, value in result.items()}
        self.report({} if self.private or self.updates.summed else metrics, seconds)
        return metrics

    @property
    def shows_counts(self) -> bool:
        """True if other machines may learn how many batches the client has."""
        return not (self.private or self.updates.summed)

    def use(self, spec: Mapping[str, Any] | None) -> Algorithm:
        """Switch to the algorithm that `spec` names, and return it. An unchanged one keeps its state."""
        spec = spec or Algorithm.spec
        memory = self.memory()
        if spec != memory.algorithm.spec:
            memory.algorithm = self._make_allowed_algorithm(spec)
        return memory.algorithm

    def _make_allowed_algorithm(self, spec: Mapping[str, Any]) -> Algorithm:
        """Make the algorithm that a server names. Raises CallerError unless this client allows it."""
        self._role.require(
            spec["type"] in self.algorithms,
            f"role {self._role.name!r} may not use the algorithm {spec['type']!r}: allow it in the "
            f"options of the role, with 'algorithms: [{spec['type']}]'",
        )
        return make_algorithm({**spec, "type": self.algorithms[spec["type"]]})

    def count(self, data: Any) -> int | None:
        """Return the number of samples, or None while it is unknown."""
        size = count_samples(data)
        if size is None:
            return self.passes.samples
        return size

    def state_dict(self) -> dict[str, Any]:
        """Return the client's state for a checkpoint, without the model."""
        algorithm = self.memory().algorithm
        saved = {"spec": algorithm.spec, "state": saved_state(algorithm)}
        personal = personal_missing_in(saved["state"], algorithm)
        if personal is not None:
            saved["personal"] = personal
        state = {
            "current_epoch": self.epoch,
            "algorithm": saved,
            "updates": self.updates.state_dict(),
        }
        if self.__positions:
            state["positions"] = {prefix: each.state_dict() for prefix, each in self.__positions.items()}
        return state

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        self.epoch = state_dict["current_epoch"]
        positions = state_dict.get("positions", {})
        self.__positions = {prefix: DataPosition(**state) for prefix, state in positions.items()}
        algorithm = state_dict.get("algorithm")
        if algorithm:  # format 1 has neither algorithms nor steps for updates
            self.use(algorithm["spec"]).load_state_dict(algorithm["state"])
            if "personal" in algorithm:
                self.memory().algorithm.personal = algorithm["personal"]
        updates = state_dict.get("updates")
        if updates:
            self.updates.load_state_dict(updates)
            self.memory().updates = self.updates.pipeline

    # hooks

    @property
    def private(self) -> bool:
        """True if the client sends nothing but updates with noise."""
        return self.updates.private

    def memory(self) -> Memory:
        """Return the object with the algorithm's state and the residuals of compression."""
        return self._memory

    @cached_property
    def _memory(self) -> Memory:
        return Memory()

    def accept(self, request: Request) -> None:
        """Set up the update steps that a request names. Raises CallerError if this client refuses them."""
        self.updates.prepare(request.caller, request.updates)

    def require_visible_batches(self) -> None:
        """Raise CallerError if an algorithm must not see batches or outputs. By default, it may."""

    def current_planner(self) -> TrainingPlanner:
        """Return the planner of the epochs."""
        return FixedTrainingPlanner()

    def load(self, model: Any, params: Any, caller: RoleInstanceID) -> None:
        """Give the model the parameters of a request, if there are any."""
        if params is not None:
            load_params(model, params, names_of(model))

    def run(self, model: Any, data: Any, request: Request, prefix: str) -> dict[str, Any]:
        """Train for the epochs of a request, when the algorithm asks for it."""
        return self.run_epochs(
            model, data, self.current_planner(), request.num_epochs, request.options, prefix
        )

    def report(self, metrics: dict[str, Any], seconds: float) -> None:
        """Log the metrics and the duration of an epoch. With noise or secure sums, `metrics` is empty."""
        self.log({**metrics, "seconds": seconds})

    def log(self, values: Mapping[str, Any]) -> None:
        """Record values of the current epoch, or of the update. By default, do nothing."""

    def finish(self, model: Any) -> None:
        """Free what the training no longer needs. By default, do nothing."""

    def data_size(self, data: Any, caller: RoleInstanceID) -> int:
        """Return the number of samples for a server, or 1 if it is unknown."""
        size = self.count(data)
        if size is not None:
            return size
        if not self._warned_of_size:
            self._warned_of_size = True
            self._role.logger.warning(
                "the number of samples is unknown, so %s counts as one sample in weighted averages; give the "
                "dataset a length, or override 'get_data_size'",
                self._role.id,
            )
        return 1

    def hold(self, request: Request, trained: Any, samples: float, metrics: Mapping[str, Any]) -> Any:
        """Keep the update for a secure sum, and return the receipt. This needs a role with its channel."""
        raise CallerError(f"{self._role.id} cannot take part in 'secure-sum'; use EpochTrainer")


class _StandIn:
    """A role under the name of a client that it stands for."""

    def __init__(self, role: Role, client: RoleInstanceID) -> None:
        self._role = role
        self.id = client
        self.name = client.instance_name

    def __getattr__(self, name: str) -> Any:
        return getattr(self._role, name)


def plan_of(planner: TrainingPlanner, num_epochs: int, options: Any) -> Iterator[dict[str, Any]]:
    """Yield the hyperparameters of each epoch. Raises RuntimeError if the planner has too few."""
    steps, options = split_steps(options)  # a planner need not pass them on
    plan = iter(planner.make_plan(num_epochs, **options))
    for done in range(num_epochs):
        hyperparams = next(plan, None)
        if hyperparams is None:
            raise RuntimeError(
                f"the plan of {type(planner).__qualname__} ended after {done} of {num_epochs} epochs"
            )
        yield hyperparams if steps is None else {**hyperparams, LOCAL_STEPS: steps}


class ParamLoader:
    """The loading of a server's parameters into one client's model. It reads the model's names only once."""

    def __init__(self) -> None:
        #: the names of the model's parameters; known after the first named ones have been loaded
        self.names: frozenset[Any] | None = None

    def load(self, model: Any, params: Any) -> frozenset[Any]:
        """Load parameters like `load_params`. Return the names of those that were replaced, if any."""
        if not isinstance(params, Mapping):
            model.set_params(params)
            return frozenset()
        if self.names is None:
            self.names = names_of(model)
        load_params(model, params, self.names)
        return self.names.intersection(params)


def names_of(model: Any) -> frozenset[Any]:
    """Return the names of a model's parameters, if they have names."""
    if hasattr(type(model), "params_in_place"):
        own = model.params_in_place()
    else:
        own = model.get_params()
    if isinstance(own, Mapping):
        return frozenset(own)
    return frozenset()


def load_params(model: Any, params: Any, names: frozenset[Any]) -> None:
    """Load parameters that a server sent. Those of the model's `names` that are missing keep their values."""
    if not isinstance(params, Mapping) or names <= params.keys():
        model.set_params(params)
    elif isinstance(model, PartsWriteable):
        model.update_params(params)
    else:
        own = model.get_params()  # an old value under a second name would replace the new one
        model.set_params({**Entries.of(model).sent(own), **params})


def drop_unused_gradients(model: Any, algorithm: Algorithm) -> None:
    """Free a model's gradients after a round, unless the model or the algorithm trains in its own way."""
    trains_as_usual = declared(model, "trains_as_usual") and declared(algorithm, "trains_as_usual")
    if trains_as_usual and declared(model, "can_drop_gradients"):
        model.drop_gradients()


@contextmanager
def _with_new_optimizer(model: Any) -> Iterator[None]:
    """Clear the optimiser's state before a round. Do so afterwards too, so that no stack or file gets it."""
    reset_optimizer(model)
    try:
        yield
    finally:
        reset_optimizer(model)


def _fill_missing_entries(
    trained: Mapping[str, Any], sent: Mapping[str, Any], model: Any, algorithm: Algorithm
) -> dict[str, Any]:
    """Return an algorithm's update with all names that the server has sent.

    An algorithm may send changes, or leave out all but the weights. Statistics are always those of the model.
    """
    if not (declared(algorithm, "trains_as_usual") and trained.keys() >= sent.keys()):
        own = model.get_params()
        trained = {**own, **trained, **Entries.of(model).statistics(own)}
    return {name: trained[name] for name in sent}


def _schema_digest(data: Any) -> dict[str, str]:
    """Return the digest of the data's classes and columns, which all clients must have in common."""
    if isinstance(data, Batches):
        return {"schema": data.dataset.schema.digest}
    return {}


def _fixed_statistics(model: Any) -> AbstractContextManager[Any]:
    """Return a context that freezes batch-norm statistics, which would reveal a private client's data."""
    if hasattr(model, "fixed_statistics"):
        return cast("AbstractContextManager[Any]", model.fixed_statistics())
    if "torch" not in sys.modules:
        return nullcontext()
    from roleml.library.models.torch.normalisation import fixed_statistics_of

    return fixed_statistics_of(model)
