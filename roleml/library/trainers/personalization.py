"""A client's call of `Algorithm.personalize_copy`, which leaves no trace in its later rounds."""

from __future__ import annotations

import copy
import random
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from functools import cached_property
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.role.base import Role
from roleml.core.role.types import Stateful
from roleml.library.algorithms import Algorithm, LocalTraining
from roleml.library.algorithms.registry import personalizes
from roleml.library.data.generic.counting import count_samples
from roleml.library.models.frozen import frozen_weights_of
from roleml.library.models.optimizers import can_reset_optimizer, reset_optimizer
from roleml.library.models.turns import on_device
from roleml.library.trainers.current_client import as_client
from roleml.library.trainers.local_training import LocalTrainer, Request, plan_of
from roleml.library.trainers.own_steps import OwnSteps
from roleml.library.trainers.planner import TrainingPlanner
from roleml.library.trainers.saved_state import shuffling_generators
from roleml.shared.training_time import pacing_afterwards
from roleml.shared.units import some_of


class Personalization(LocalTrainer):
    """A trainer for one call of `personalize_copy`, beside a client's own. It reports nothing.

    Its epochs, random numbers and order of samples always begin at the same point. So the same tested model
    gives the same personal one in a validation, in the test, and when it is stored.
    """

    def __init__(self, role: Role, client: LocalTrainer, options: Mapping[str, Any]) -> None:
        """`options` are the hyperparameters for the planner, such as `lr`."""
        super().__init__(role)
        self._client = client
        self._options = dict(options)

    def current_planner(self) -> TrainingPlanner:
        return self._planner

    @cached_property
    def _planner(self) -> TrainingPlanner:
        return _copy_of(self._client.current_planner())  # a planner may learn from its epochs

    @property
    def shows_counts(self) -> bool:
        return False  # a client that has not trained yet does not know whether the run has secure sums

    def adapt(self, model: Any, data: Any, spec: Mapping[str, Any]) -> None:
        """Let the algorithm `spec` train a model on a client's `data`. The caller restores the model.

        Raises:
            CallerError: the client does not allow the algorithm, or protects its data with noise.
            TypeError, ValueError: the algorithm does something that cannot be undone.
        """
        self._client._require_personalizable(data)
        algorithm = self._copy_algorithm(spec)
        self._role.require(personalizes(algorithm), f"{spec['type']!r} does not use 'personalize_copy'")
        algorithm.require_hooks(type(model))
        if count_samples(data) == 0:
            return
        options = self._options
        own_steps = OwnSteps(
            self, self._role, model, data, options, lambda: plan_of(self._planner, 1, options)
        )

        def run_epoch(prefix: str) -> dict[str, Any]:
            own_steps.before_model_loop()
            return self.run(model, data, Request(self._role.id, options=options), prefix)

        local = LocalTraining(
            self._role.id, model, run_epoch, read_batches=own_steps.batches, read_lr=own_steps.learning_rate
        )
        personal = algorithm.personal
        personalize: Callable[[LocalTraining], object] = algorithm.personalize_copy
        with (
            pacing_afterwards(),  # other clients need the accelerator and the generators
            on_device(model),
            self._seeded(),
            _in_fixed_order(data, self._role.ctx.seed),
            _fine_tuning(model),
            _rejecting_unfreezing(model),
            as_client(self._role, data),
            own_steps,
        ):
            if can_reset_optimizer(model):
                reset_optimizer(model)
            returned = personalize(local)
        if returned is not None or algorithm.personal is not personal:
            raise TypeError(
                f"{type(algorithm).__qualname__}.personalize_copy must neither return a model nor set "
                "'personal'; leave the personal weights in local.model"
            )

    def _copy_algorithm(self, spec: Mapping[str, Any]) -> Algorithm:
        """Return a copy of the client's algorithm with its state, or a new one before its first round."""
        algorithm = self._client.memory().algorithm
        if algorithm.spec != spec:
            return self._client._make_allowed_algorithm(spec)
        return _copy_of(algorithm)

    @contextmanager
    def _seeded(self) -> Iterator[None]:
        """Seed the global generators for the numbers that the algorithm draws outside of its epochs."""
        role = self._role
        with ExitStack() as contexts:
            if role.ctx.seeded:
                contexts.enter_context(rng_state.seeded(f"{role.ctx.seed}/{role.id}/personalization"))
                rng_state.forbid_lending()
            yield


def _copy_of[T](original: T) -> T:
    """Return a deep copy of an algorithm or a planner. Raises TypeError if it cannot be copied."""
    try:
        return copy.deepcopy(original)
    except (TypeError, RuntimeError) as error:
        raise TypeError(
            f"personalize_copy needs a copy of {type(original).__qualname__}, which fails: {error}; "
            "keep only plain values and detached tensors in its attributes"
        ) from error


@contextmanager
def _in_fixed_order(data: Any, seed: int) -> Iterator[None]:
    """Shuffle the data from a fixed seed within a block. Afterwards, their own order continues."""
    with ExitStack() as undo:
        if isinstance(data, Stateful):
            undo.callback(data.load_state_dict, copy.deepcopy(data.state_dict()))
        sampler = getattr(data, "index_sampler", None)
        if isinstance(sampler, Stateful) and sampler.state_dict().keys() == {"generator"}:
            sampler.load_state_dict({"generator": random.Random(seed).getstate()})
        for generator in shuffling_generators(data):
            undo.callback(generator.set_state, generator.get_state())
            generator.manual_seed(seed)
        yield


def _fine_tuning(model: Any) -> AbstractContextManager[Any]:
    """Return a context that prepares a torch model, and undoes the changes that its state lacks."""
    context: Callable[[], AbstractContextManager[Any]] = getattr(model, "_fine_tuning", nullcontext)
    return context()


@contextmanager
def _rejecting_unfreezing(model: Any) -> Iterator[None]:
    """Raise ValueError after a block that has trained frozen weights, which cannot be restored."""
    frozen = frozen_weights_of(model)
    changing_before = set() if frozen is None else set(frozen.record.changing)
    with nullcontext() if frozen is None else frozen.watching():
        yield
    if frozen is not None and (changed := frozen.record.changing - changing_before):
        raise ValueError(
            f"personalize_copy unfreezes {some_of(sorted(changed))}, which had requires_grad=False at the "
            "start; pass the model with requires_grad=True for them, and freeze them within 'train'"
        )
