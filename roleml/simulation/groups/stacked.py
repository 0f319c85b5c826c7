"""The setting `stack`: a group trainer trains the models of many clients as one stack.

The first task of a stack trains the epochs of all its clients ahead. Then each client's task runs as usual,
and takes its finished epochs. A client trains by itself all that the stack has left, so it also raises its
own errors.
"""

from __future__ import annotations

import copy
import logging
import math
import threading
import time
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import nullcontext
from functools import cached_property
from itertools import chain
from typing import TYPE_CHECKING, Any

from roleml.core.logs import warn_once
from roleml.core.role.helpers import check_cancelled
from roleml.library.algorithms import Algorithm, make_algorithm
from roleml.library.algorithms.fedprox import mu_of
from roleml.library.compat import declared
from roleml.library.data.counting import count_samples
from roleml.library.data.views import DatasetView
from roleml.library.rounds.local_training import LocalTrainer, Request, plan_of, trained_ahead
from roleml.library.rounds.seeding import seeded_training
from roleml.library.trainers.alone import LoneTrainer
from roleml.library.trainers.epoch import EpochTrainer
from roleml.shared.accounting.scopes import current_scope
from roleml.simulation.groups.client import Call, Client

if TYPE_CHECKING:
    from roleml.library.models.torch.stacking import Epoch, Stacker, Weights


logger = logging.getLogger("roleml.simulation")

#: A stack holds the batches of one epoch. Each client has an equal part of this limit.
MOST_DATA_BYTES = 1_000_000_000

Serve = Callable[[Call], tuple[Any, int]]


class Stacks:
    """The stacks of one group trainer, each of up to `size` clients. One of them trains at a time."""

    def __init__(self, client: Callable[[str], Client], size: int) -> None:
        self._client, self._size = client, size
        self._lock = threading.Lock()
        self._last_mu: tuple[dict[str, Any], float | None] = {}, None

    def serving(self, calls: Sequence[Call]) -> Serve:
        """Return a function that runs each of these calls like `Client.serve`, in any thread."""
        number = math.ceil(len(calls) / self._size)
        stack_of = {call.target: at * number // len(calls) for at, call in enumerate(calls)}
        untrained: dict[int, list[Call]] = {}
        for call in calls:
            untrained.setdefault(stack_of[call.target], []).append(call)
        ready: dict[Any, _Member] = {}
        seconds_each: dict[Any, float] = {}

        def serve(call: Call) -> tuple[Any, int]:
            if stack_of[call.target] in untrained:
                with self._lock:
                    if (stack := untrained.get(stack_of[call.target])) is not None:
                        began_s = time.monotonic()
                        ready.update(self._train(stack))
                        seconds_each[stack_of[call.target]] = (time.monotonic() - began_s) / len(stack)
                        del untrained[stack_of[call.target]]
            member = ready.pop(call.target, None)
            scope = current_scope.get()
            if scope is not None:  # the account gives each client an equal share of its stack's time
                scope.began_s = time.monotonic() - seconds_each.get(stack_of[call.target], 0.0)
                scope.has_trained = member is not None
            token = trained_ahead.set(None if member is None else member.finish)
            try:
                return self._client(call.target.actor_name).serve(call)
            finally:
                trained_ahead.reset(token)

        return serve

    @cached_property
    def _stacker(self) -> Stacker:
        from roleml.library.models.torch.stacking import Stacker  # needs torch

        return Stacker()

    def _train(self, calls: Sequence[Call]) -> dict[Any, _Member]:
        members: dict[Any, _Member] = {}
        shared: dict[Hashable, Weights | None] = {}
        for call in calls if len(calls) > 1 else ():
            try:
                if member := self._member(call, shared):
                    members[call.target] = member
            except Exception:  # the client's own task raises it again
                logger.debug("%s is not part of its stack", call.target, exc_info=True)
        active = list(members.values())
        while active:
            check_cancelled()
            began_s = time.perf_counter()
            epochs = {each: epoch for each in active if (epoch := each.read(MOST_DATA_BYTES / len(members)))}
            self._stacker.train(list(epochs.values()))
            seconds = (time.perf_counter() - began_s) / len(active)
            active = [member for member, epoch in epochs.items() if member.take(epoch, seconds)]
        return members

    def _member(self, call: Call, shared: dict[Hashable, Weights | None]) -> _Member | None:
        """Prepare a client for a stack, or return None. `shared` has the weights of borrowed models."""
        client = self._client(call.target.actor_name)
        role: Any = client.role_that_runs(call)
        if role is None:
            return None
        if type(role) not in (EpochTrainer, LoneTrainer):
            _warn(f"their role is a {type(role).__qualname__}")
            return None
        local, request = role.local_training(), Request.of(call.caller, call.message)
        spec = request.algorithm or Algorithm.spec
        if (mu := self._mu({**spec, "type": local.algorithms[spec["type"]]})) is None:
            _warn(f"the algorithm {spec['type']} trains in its own way")
            return None

        def start() -> Weights | None:
            if not declared(model := role.model(), "trains_in_stacks"):
                _warn(f"their model, a {type(model).__qualname__}, trains in its own way")
                return None
            local.load(model, request.update, request.caller)
            with model.fixed_statistics() if local.private else nullcontext():
                return self._stacker.start(model)

        with client.ctx.activate():
            local.accept(request)
            if count_samples(data := role.dataset()) == 0:
                return None
            if (lender := client.lender_for(call)) is None:
                weights = client.with_model(call, start)
            elif (key := (lender, id(request.update), local.private)) in shared:
                weights = shared[key]
            else:
                weights = shared[key] = client.with_model(call, start)
            return None if weights is None else _Member(role, data, request, weights, mu)

    def _mu(self, spec: dict[str, Any]) -> float | None:
        if spec != self._last_mu[0]:  # making an algorithm takes longer than a client's training
            self._last_mu = spec, mu_of(make_algorithm(spec))
        return self._last_mu[1]


def _warn(reason: str) -> None:
    warn_once(logger, f"clients are trained one after the other: {reason}")


class _Member:
    """One client's epochs in a stack."""

    def __init__(self, role: EpochTrainer, data: Any, request: Request, weights: Weights, mu: float) -> None:
        self._role, self._local, self._data, self._planner = role, role.local_training(), data, role.planner()
        self._weights, self._near = weights, (mu, weights) if mu else None
        self._plan = plan_of(self._planner, request.num_epochs, copy.deepcopy(request.options))
        self._epoch_before = self._local.epoch
        #: the metrics and the seconds of each epoch that the stack has trained
        self._done: list[tuple[dict[str, float], float]] = []
        #: the options and the batches of an epoch that has begun, or the error that has ended it
        self._begun: tuple[dict[str, Any], _Read] | Exception | None = None
        self._epochs = request.num_epochs

    def read(self, most_bytes: float) -> Epoch | None:
        """Begin the next epoch, with the random numbers that it has without a stack."""
        from roleml.library.models.torch.stacking import NO_MODEL, Epoch

        step = self._epoch_before + len(self._done) + 1
        try:
            with self._role.ctx.activate():
                if (options := next(self._plan, None)) is None:
                    return None
                seeded = seeded_training(self._role, step, NO_MODEL, self._data)
                with seeded, self._local.passes.over(self._data) as batches:
                    read = _Read(self._data, batches, most_bytes)
        except Exception as error:  # noqa: BLE001  # of a user's planner, or of used-up data; `finish` raises it
            self._begun = error
            return None
        self._begun = options, read
        if read.error is not None:
            return None
        if read.rest is not None:
            _warn(f"their batches take more than {MOST_DATA_BYTES / 1e9:g} GB; use a smaller stack")
            return None
        return Epoch(self._weights, read.batches, options, self._near)

    def take(self, epoch: Epoch, seconds: float) -> bool:
        """Keep the result of an epoch. Return True if the stack can train another one."""
        if epoch.metrics is None:
            return False
        self._weights, self._begun = epoch.weights, None
        self._done.append((epoch.metrics, seconds))
        try:
            self._planner.report(dict(epoch.metrics))
        except Exception as error:  # noqa: BLE001  # as in `read`
            self._begun = error
        return self._begun is None and len(self._done) < self._epochs

    def finish(self, local: LocalTrainer, model: Any, prefix: str) -> dict[str, Any] | None:
        """Give the model its result, and train the remaining epochs: see `trained_ahead`."""
        if local.epoch != self._epoch_before:  # the task of another server came first
            return None
        metrics: dict[str, Any] = {}
        if self._done:
            self._weights.write(model)
        for result, seconds in self._done:
            local.epoch += 1
            metrics = local.completed(result, prefix, seconds)
        if isinstance(self._begun, Exception):
            raise self._begun
        remaining = ((options, self._data) for options in self._plan)
        for options, data in chain([self._begun] if self._begun else [], remaining):
            metrics = local.run_epoch(model, data, self._planner, options, prefix)
        return metrics


class _Read:
    """A pass over some data, which is read at once up to a number of bytes."""

    def __init__(self, data: Any, batches: Iterable[Any], most_bytes: float) -> None:
        self.dataset = getattr(data, "dataset", None)  # errors name its columns and classes
        self.batches: list[Any] = []
        self.rest: Iterator[Any] | None = None
        self.error: Exception | None = None
        may_refill = not isinstance(data, DatasetView | list | tuple)  # a loader may use its arrays again
        try:
            for batch in (rest := iter(batches)):
                self.batches.append(_copied(batch) if may_refill else batch)
                most_bytes -= (
                    getattr(batch[0], "nbytes", 0) if isinstance(batch, tuple | list) and batch else 0
                )
                if most_bytes < 0:
                    self.rest = rest
                    break
        except Exception as error:  # noqa: BLE001  # the client's training gets it after these batches
            self.error = error

    def __iter__(self) -> Iterator[Any]:
        yield from chain(self.batches, self.rest or ())
        if self.error is not None:
            raise self.error


def _copied(batch: Any) -> Any:
    if type(batch) not in (tuple, list):
        return batch
    # a deep copy of a tensor would include all samples of which it is a slice
    return tuple(each.clone() if hasattr(each, "clone") else copy.copy(each) for each in batch)
