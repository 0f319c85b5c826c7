"""The client's side of `local.batches()`, with which an algorithm takes its own steps."""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Generator, Iterator, Mapping
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from typing import Any, Protocol

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.helpers import check_cancelled
from roleml.library.data.generic.counting import shown_pass
from roleml.library.models.batch_size import samples_in
from roleml.library.models.batch_terms import has_batch_term
from roleml.library.models.fields import RawBatch
from roleml.library.models.frozen import frozen_weights_of
from roleml.library.models.turns import on_device
from roleml.library.trainers.local_steps import split_steps
from roleml.shared.errors import option_error
from roleml.shared.training_time import pace_training, pacing_afterwards


class _Trainer(Protocol):
    """The members of `LocalTrainer` that a pass uses."""

    epoch: int

    @property
    def shows_counts(self) -> bool: ...

    def require_visible_batches(self) -> None: ...

    def batches_of_epoch(self, model: Any, data: Any, steps: int | None) -> AbstractContextManager[Any]: ...

    def completed(self, result: Mapping[str, Any], prefix: str, seconds: float) -> dict[str, Any]: ...


class OwnSteps:
    """The passes over a client's batches that an algorithm makes in one round, one at a time.

    Use it as a context around `Algorithm.train`. From the first pass on, it keeps the random generators and
    the accelerator, since the algorithm may compute with a batch after its pass.
    """

    def __init__(
        self,
        trainer: _Trainer,
        role: Role,
        model: Any,
        data: Any,
        options: Mapping[str, Any],
        plan_epochs: Callable[[], Iterator[dict[str, Any]]],
    ) -> None:
        """
        Args:
            options: the hyperparameters of the round, such as `lr`.
            plan_epochs: returns the hyperparameters of each of the round's epochs.
        """
        self._trainer = trainer
        self._role = role
        self._model = model
        self._data = data
        self._options = options
        self._plan_epochs = plan_epochs
        self._plan: Iterator[dict[str, Any]] = iter(())
        self._held: ExitStack | None = None
        self._current_pass: Generator[Any] | None = None
        self._is_in_epoch = self._has_failed = False
        self._measurements = 0
        #: the number of passes for training, and the samples that they have yielded
        self.epochs = self.samples = 0
        #: the samples that `local.train` has trained on, which the trainer adds
        self.samples_of_model_loop = 0
        #: True once the algorithm has called `local.train`
        self.has_used_model_loop = False
        #: True once the algorithm has asked for batches, also as arguments of a `batch_term`
        self.has_shown_batches = False

    def __enter__(self) -> None:
        pass

    def __exit__(self, *error: Any) -> None:
        if self._held is not None:
            self._has_failed = error[0] is not None
            self._held.callback(self._end_pass)
            self._held.__exit__(*error)

    def batches(self, measuring: bool) -> Iterator[Any]:
        """Begin a pass: see `LocalTraining.batches`. Raises CallerError if the client hides its batches."""
        self._trainer.require_visible_batches()
        self.has_shown_batches = True
        self._end_pass()
        if self._held is None:
            self._held = ExitStack()
            self._held.enter_context(pacing_afterwards())  # other clients need what this one holds
            self._held.enter_context(on_device(self._model))
        if _is_torch_model(self._model):
            self._model.module.train(not measuring)
        self._current_pass = self._measure() if measuring else self._train_epoch()
        return self._while_current(self._current_pass)

    def before_model_loop(self) -> None:
        """Prepare for a call of `local.train`. Raises CallerError if it would show hidden batches."""
        self._end_pass()
        self.has_used_model_loop = True
        if has_batch_term():
            self._trainer.require_visible_batches()
            self.has_shown_batches = True

    def learning_rate(self) -> float:
        """Return the current rate of the optimiser's first group. Raises TypeError without an optimiser."""
        if not _is_torch_model(self._model):
            raise TypeError(
                f"local.lr needs a torch module, and the model is {type(self._model).__qualname__}"
            )
        with nullcontext() if self._is_in_epoch else self._model.adjusted(**split_steps(self._options)[1]):
            return float(self._model.optimizer.param_groups[0]["lr"])

    def check_options(self, name: str, num_epochs: int) -> None:
        """Raise ValueError for an option that only the model's loop applies, if that loop has not run.

        Warn if the algorithm `name` has trained for fewer epochs than the round has.
        """
        if self.has_used_model_loop:
            return
        for option in getattr(self._model, "loop_options", ()):
            raise option_error(option, f"has no effect with {name}, which takes its own steps; remove it")
        if self.epochs < num_epochs:
            warn_once(
                self._role.logger,
                f"{name} has trained for {self.epochs} of the round's {num_epochs} epochs; call "
                "local.batches() within 'for _ in range(local.epochs)'",
            )

    def _end_pass(self) -> None:
        """End the current pass, which the algorithm may have left before its last batch."""
        current_pass, self._current_pass = self._current_pass, None
        if current_pass is not None:
            current_pass.close()

    def _while_current(self, batches: Iterator[Any]) -> Iterator[Any]:
        """Yield the batches of a pass. Raises RuntimeError if the algorithm continues one that has ended."""
        while batches is self._current_pass:
            batch = next(batches, None)
            if batch is None:
                return
            yield batch
        raise RuntimeError(
            "these batches have ended, since the algorithm has called local.batches() or local.train() "
            "again, or its round is over; read one pass at a time, or keep it with list(local.batches())"
        )

    def _train_epoch(self) -> Generator[Any]:
        """Yield the batches of the client's next epoch, while the optimiser has that epoch's options."""
        trainer = self._trainer
        steps, hyperparams = split_steps(self._next_hyperparams())
        trainer.epoch += 1
        self.epochs += 1
        self._seed(str(trainer.epoch))
        began_s = time.perf_counter()
        with self._stepping(hyperparams), trainer.batches_of_epoch(self._model, self._data, steps) as batches:
            try:
                yield from self._read(batches, "training")
            except GeneratorExit:  # the algorithm has left the pass early
                if not self._has_failed:
                    trainer.completed({}, "", time.perf_counter() - began_s)
                raise
        trainer.completed({}, "", time.perf_counter() - began_s)

    def _measure(self) -> Generator[Any]:
        """Yield all training batches, and leave the count of epochs and the place of `local_steps` alone."""
        if hasattr(self._data, "next_batches") and split_steps(self._options)[0] is not None:
            raise option_error(
                "local_steps",
                "keeps a place in a stream, which this algorithm's pass over all samples would lose; "
                "remove it, or use a dataset with an index",
            )
        self._measurements += 1
        self._seed(f"{self._trainer.epoch}/measurement {self._measurements}")
        yield from self._read(self._data, "testing")

    def _next_hyperparams(self) -> dict[str, Any]:
        """Return the options of the next epoch. After the round's last epoch, the plan begins again."""
        hyperparams = next(self._plan, None)
        if hyperparams is None:
            self._plan = self._plan_epochs()
            hyperparams = next(self._plan, dict(self._options))
        return hyperparams

    def _seed(self, purpose: str) -> None:
        """Seed the global generators as `seeded_training` does, until the next pass or the round's end."""
        role = self._role
        if role.ctx.seeded and self._held is not None:
            self._held.enter_context(rng_state.seeded(f"{role.ctx.seed}/{role.id}/{purpose}"))
            rng_state.forbid_lending()

    @contextmanager
    def _stepping(self, hyperparams: Mapping[str, Any]) -> Iterator[None]:
        """Give a torch model's optimiser an epoch's options, and notice changes of its frozen weights."""
        frozen = frozen_weights_of(self._model)
        with ExitStack() as contexts:
            if frozen is not None:
                contexts.enter_context(frozen.watching())
            if _is_torch_model(self._model):
                contexts.enter_context(self._model.adjusted(**hyperparams))
            self._is_in_epoch = True
            try:
                yield
            finally:
                self._is_in_epoch = False

    def _read(self, batches: Any, activity: str) -> Iterator[Any]:
        """Yield batches in the model's format. Show the progress, and charge the simulated device."""
        samples = 0
        try:
            with shown_pass(
                self._role.id.actor_name, activity, batches, is_public=self._trainer.shows_counts
            ):
                for batch in batches:
                    check_cancelled()
                    size = batch.size if isinstance(batch, RawBatch) else samples_in(batch, is_batch=True)
                    if size != 0:
                        samples += size or 1
                        yield _for_model(batch, self._model)
        finally:
            pace_training(samples)
            if activity == "training":
                self.samples += samples


def _is_torch_model(model: object) -> bool:
    """Return True for a model with a torch `module`, `optimizer` and `criterion`, without importing torch."""
    if "torch" not in sys.modules:
        return False
    from roleml.library.models.torch.base import SimpleTorchModel

    return isinstance(model, SimpleTorchModel)


def _for_model(batch: Any, model: Any) -> Any:
    """Return a batch as tensors on a torch model's device. Other models get it unchanged."""
    if not _is_torch_model(model):
        return batch
    from roleml.library.models.torch.calls import batch_for_module  # needs torch

    return batch_for_module(batch, model.module, model.criterion, model.device)
