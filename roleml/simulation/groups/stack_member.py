"""One client's epochs in a stack: its batches go in, and its weights and metrics come out."""

from __future__ import annotations

import copy
import logging
from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from roleml.core.logs import warn_once
from roleml.library.data.generic.views import DatasetView
from roleml.library.trainers.local_steps import split_steps
from roleml.library.trainers.local_training import LocalTrainer, Request, plan_of, trained_ahead
from roleml.library.trainers.seeding import seeded_training
from roleml.simulation.groups.workload import Workload

if TYPE_CHECKING:
    from roleml.library.models.torch.stacks.stacking import Epoch, Weights

logger = logging.getLogger("roleml.simulation")

#: A stack holds the batches of one epoch. Each client has an equal part of this limit.
MOST_DATA_BYTES = 1_000_000_000


def warn_not_stacked(reason: str) -> None:
    """Warn once that clients train without the stack that the user has asked for."""
    warn_once(logger, f"clients are trained one after the other: {reason}")


class StackMember:
    """The epochs that a stack trains for one client's request, from `weights`, with FedProx's `mu`."""

    def __init__(self, workload: Workload, data: Any, request: Request, weights: Weights, mu: float) -> None:
        self._workload = workload
        self._training = workload.role.local_training()
        self._data = data
        self._weights = weights
        self._proximal_term = (mu, weights) if mu else None
        self._planner = workload.role.planner()
        self._plan = plan_of(self._planner, request.num_epochs, copy.deepcopy(request.options))
        self._request = request
        self._epoch_before_request = self._training.epoch
        #: the metrics and the seconds of each epoch that the stack has trained
        self._results: list[tuple[dict[str, float], float]] = []
        #: the options and the batches of an epoch that has begun, and that the stack has not trained
        self._open_epoch: tuple[dict[str, Any], _PrefetchedBatches] | None = None
        #: an error of the user's planner or data, which the client's task will raise
        self._error: Exception | None = None

    @property
    def can_continue(self) -> bool:
        """True if all epochs so far have succeeded in the stack, and the request has a further one."""
        return (
            self._error is None and self._open_epoch is None and len(self._results) < self._request.num_epochs
        )

    def begin_epoch(self, stack_size: int) -> Epoch | None:
        """Read the next epoch's batches, with the random numbers that they have without a stack.

        Return None if there is no further epoch, or if its batches are too large for a stack. Also return
        None if the planner or the data raise an error, which the client's own task raises later.
        """
        from roleml.library.models.torch.stacks.stacking import NO_MODEL, Epoch  # needs torch

        step = self._epoch_before_request + len(self._results) + 1
        try:
            with self._workload.ctx.activate():
                options = next(self._plan, None)
                if options is None:
                    return None
                steps, options = split_steps(options)
                # only the data draw numbers here, so a placeholder stands for the model
                seeded = seeded_training(self._workload.role, step, NO_MODEL, self._data)
                with seeded, self._training.batches_of_epoch(NO_MODEL, self._data, steps) as batches:
                    prefetched = _PrefetchedBatches(self._data, batches, MOST_DATA_BYTES / stack_size)
        except Exception as error:  # noqa: BLE001  # the client's task raises it
            self._error = error
            return None
        self._open_epoch = (options, prefetched)
        if prefetched.error is not None:
            return None
        if prefetched.unread is not None:
            warn_not_stacked(
                f"their batches take more than {MOST_DATA_BYTES / 1e9:g} GB; use a smaller stack"
            )
            return None
        return Epoch(self._weights, prefetched.batches, options, self._proximal_term)

    def end_epoch(self, epoch: Epoch, seconds: float) -> None:
        """Keep the weights and metrics of an epoch, if the stack has trained it, and tell the planner."""
        if epoch.metrics is None:
            return
        self._weights = epoch.weights
        self._open_epoch = None
        self._results.append((epoch.metrics, seconds))
        try:
            self._planner.report(dict(epoch.metrics))
        except Exception as error:  # noqa: BLE001  # the client's task raises it
            self._error = error

    @contextmanager
    def providing_epochs(self) -> Iterator[None]:
        """Within a block, let the client's training take the stack's epochs instead of computing them."""
        token = trained_ahead.set(self._finish_epochs)
        try:
            with self._workload.role.lock:
                yield
        finally:
            trained_ahead.reset(token)

    @property
    def _is_outdated(self) -> bool:
        """True if the client has trained since it joined the stack, as for the task of another server."""
        return self._training.epoch != self._epoch_before_request

    def finished_params(self) -> dict[str, Any] | None:
        """Return the client's trained parameters, if they can be sent without loading them into a model.

        Return None if epochs remain, if the request has an algorithm or update steps, or if the training
        has left any state beside the parameters in the request.
        """
        request = self._request
        if self._is_outdated or not 0 < len(self._results) == request.num_epochs:
            return None
        if request.algorithm or request.updates or self._weights.state or not self._training.passes.samples:
            return None
        if self._weights.device.type != "cpu":  # only a model's turn may read them
            return None
        values = self._weights.values
        if values.keys() != {f"module.{name}" for name in request.update}:
            return None
        return {name: values[f"module.{name}"].contiguous() for name in request.update}

    def answer_without_model(self, params: dict[str, Any]) -> dict[str, Any]:
        """Report the stack's epochs, and return the client's answer with its `finished_params`."""
        role: Any = self._workload.role
        finished = _FinishedModel(params)
        element = role.model
        role.model = lambda: finished  # the element would construct a model for this client
        try:
            return self._training.answer(finished, role.dataset(), self._request)
        finally:
            role.model = element

    def _finish_epochs(self, training: LocalTrainer, model: Any, prefix: str) -> dict[str, Any] | None:
        """Give the model the stack's result, and train the remaining epochs. Return the last metrics."""
        if self._is_outdated:
            return None
        metrics: dict[str, Any] = {}
        if self._results and not isinstance(model, _FinishedModel):
            self._weights.write(model)
        for result, seconds in self._results:
            training.epoch += 1
            metrics = training.completed(result, prefix, seconds)
        if self._error is not None:
            raise self._error
        if self._open_epoch is not None:
            options, batches = self._open_epoch
            metrics = training.run_epoch(model, batches, self._planner, options, prefix)
        for options in self._plan:
            metrics = training.run_epoch(model, self._data, self._planner, options, prefix)
        return metrics


class _FinishedModel:
    """A stand-in for a model whose training is over, so that it only has to return its parameters."""

    def __init__(self, params: dict[str, Any]) -> None:
        self._params = params

    def get_params(self) -> dict[str, Any]:
        return self._params

    def set_params(self, params: Any) -> None:
        """Ignore the parameters of the request, from which the stack has started."""

    def _forget_optimizer_state(self) -> None:
        """Do nothing, since this training has left no state."""


class _PrefetchedBatches:
    """One pass over a dataset, whose batches are read in advance up to a number of bytes."""

    def __init__(self, data: Any, batches: Iterable[Any], most_bytes: float) -> None:
        self.dataset = getattr(data, "dataset", None)  # errors name its columns and classes
        self.batches: list[Any] = []
        #: the rest of the pass, if the limit was reached
        self.unread: Iterator[Any] | None = None
        self.error: Exception | None = None
        may_reuse_arrays = not isinstance(data, DatasetView | list | tuple)
        read_bytes = 0
        try:
            iterator = iter(batches)
            for batch in iterator:
                self.batches.append(_copy_batch(batch) if may_reuse_arrays else batch)
                if isinstance(batch, tuple | list) and batch:
                    read_bytes += getattr(batch[0], "nbytes", 0)
                if read_bytes > most_bytes:
                    self.unread = iterator
                    break
        except Exception as error:  # noqa: BLE001  # the client's training gets it after these batches
            self.error = error

    def __iter__(self) -> Iterator[Any]:
        yield from self.batches
        if self.unread is not None:
            yield from self.unread
        if self.error is not None:
            raise self.error


def _copy_batch(batch: Any) -> Any:
    """Return a copy of the arrays in a tuple or list. Return any other batch as it is."""
    if type(batch) not in (tuple, list):
        return batch
    # a deep copy of a tensor would include all samples of which it is a slice
    return tuple(part.clone() if hasattr(part, "clone") else copy.copy(part) for part in batch)
