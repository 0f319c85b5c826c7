"""The loops in which a group trainer works through the clients of one call."""

from __future__ import annotations

import contextvars
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NamedTuple

from roleml.core.actor.error_translation import describe
from roleml.core.role.helpers import check_cancelled
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.shared.accounting.scopes import Scope, current_scope
from roleml.shared.allocator import LARGE_BYTES
from roleml.shared.executors import shared_pool, waiting
from roleml.simulation.groups.tasks import ClientTask
from roleml.simulation.memory import available_bytes, count_fitting_clients

#: Outcomes of this total size make a reply, which is sent before the other clients are done.
REPLY_BYTES = 4_000_000
#: The limit for the loops of one call whose clients wait instead of computing, unless there are more cores.
MOST_LOOPS = 32


class ClientOutcome(NamedTuple):
    """The end of one client's task. It travels as a plain tuple."""

    actor_name: str
    role_name: str
    #: None if the task has failed, or if the answer is in a sum
    answer: Any
    #: the parts of a `Failure`, or None
    failure: Any
    # the remaining fields are for the account
    answer_bytes: int
    queued_s: float
    handled_s: float
    has_trained: bool


class ClientLoops:
    """The tasks of one call, and loops that each take the next task until none is left.

    A loop is one job of the process's pool of threads. One spare loop waits in the pool's queue, and begins
    when the pool has room. So there is a loop for each core, or a single one while `TaskLimit` finds the
    tasks too short for threads. With a large model, clients compute in waves that fit into the free memory,
    and none while the caller merges their outcomes.

    Args:
        run_task: returns a client's answer, and its bytes.
        shrink_answer: gets a task with these two values. Returns the value to send, and its bytes in a reply.
    """

    def __init__(
        self,
        tasks: Sequence[ClientTask],
        run_task: Callable[[ClientTask], tuple[Any, int]],
        shrink_answer: Callable[[ClientTask, Any, int], tuple[Any, int]],
    ) -> None:
        self._run_task = run_task
        self._shrink_answer = shrink_answer
        self._began_s = time.monotonic()
        #: lasts through all replies, unlike the cancellation of a single task of the group trainer
        self._cancellation = Cancellation(tasks[0].caller, ("", ""), tasks[0].channel, tasks[0].key)
        self._context = contextvars.copy_context()
        self._context.run(current_cancellation.set, self._cancellation)

        #: protects all attributes below
        self._changed = threading.Condition()
        self._pending = deque(tasks)
        self._running_count = 0
        self._outcomes: list[ClientOutcome] = []
        self._outcome_bytes = 0
        self._largest_message_bytes = max(task.request_bytes for task in tasks)
        self._clients_in_wave = len(tasks)
        if self._is_model_large:  # each has at least its weights and their gradients
            self._clients_in_wave = count_fitting_clients(2 * self._largest_message_bytes, available_bytes())
        self._has_spare_loop = False
        self._is_caller_waiting = False
        self._cancellation.when_cancelled(partial(_drop_pending, self._changed, self._pending))

    @property
    def is_finished(self) -> bool:
        """True if all outcomes have been taken, and no further one will come."""
        with self._changed:
            return not (self._running_count or self._pending or self._outcomes)

    def take_outcomes(self) -> list[ClientOutcome]:
        """Wait until all clients are done or a reply is full, and return the outcomes since the last call."""
        handler = current_cancellation.get()
        if handler is not None:
            handler.when_cancelled(lambda: self._cancellation.cancel(str(handler)))
        with self._changed:
            self._is_caller_waiting = True
        self._queue_spare_loop()
        with waiting():
            with self._changed:
                self._changed.wait_for(self._is_reply_ready)
                outcomes = self._outcomes
                self._outcomes = []
                self._outcome_bytes = 0
                self._is_caller_waiting = False
            self._queue_spare_loop()
        check_cancelled()
        return outcomes

    def cancel_and_wait(self, timeout_s: float) -> None:
        """Cancel all tasks, and wait for those that are running."""
        self._cancellation.cancel("the simulation has ended")
        with self._changed:
            self._changed.wait_for(lambda: not self._running_count, timeout_s)

    def _is_reply_ready(self) -> bool:
        if not self._running_count and not self._pending:
            return True
        if self._running_count and (self._is_model_large or self._cancellation.cancelled):
            return False
        return self._outcome_bytes >= REPLY_BYTES

    @property
    def _is_model_large(self) -> bool:
        return self._largest_message_bytes >= LARGE_BYTES

    def _may_begin_task(self) -> bool:
        """Return True if a task is pending, and there is room in memory for its answer."""
        if not self._pending:
            return False
        cores = shared_pool().limit or 1
        if self._is_model_large:
            has_room = self._running_count < min(cores, self._clients_in_wave)
            return has_room and self._is_caller_waiting and self._outcome_bytes < REPLY_BYTES
        # A waiting caller is about to take a full reply, so the loops already fill the next one.
        most_bytes = 2 * REPLY_BYTES if self._is_caller_waiting else REPLY_BYTES
        return self._outcome_bytes < most_bytes and self._running_count < max(MOST_LOOPS, cores + 1)

    def _queue_spare_loop(self) -> None:
        """Ask the thread pool for one more thread that runs the clients' waiting tasks.

        Do nothing if such a request is still queued, or if no task may begin now.
        """
        with self._changed:
            if self._has_spare_loop or not self._may_begin_task():
                return
            self._has_spare_loop = True
        shared_pool().compute(self._loop)

    def _loop(self) -> None:
        with self._changed:
            self._has_spare_loop = False
        while (task := self._take_task()) is not None:
            self._queue_spare_loop()
            self._context.copy().run(self._run_and_record, task)
            if shared_pool().exceeds_limit:
                self._queue_spare_loop()
                return

    def _take_task(self) -> ClientTask | None:
        """Remove and return the next task, and count it as running. Return None if none may begin."""
        with self._changed:
            if not self._may_begin_task():
                return None
            self._running_count += 1
            return self._pending.popleft()

    def _run_and_record(self, task: ClientTask) -> None:
        """Run a task, and add its answer or its error to the outcomes."""
        answer = failure = None
        answer_bytes = reply_bytes = 0
        scope = Scope(task.target.actor_name, task.channel, "", False, time.monotonic())
        current_scope.set(scope)  # in this task's copy of the context
        try:
            answer, answer_bytes = self._run_task(task)
            ended_s = time.monotonic()
            answer, reply_bytes = self._shrink_answer(task, answer, answer_bytes)
        except BaseException as error:  # noqa: BLE001  # the caller gets it, as from a client that is an actor
            ended_s = time.monotonic()
            answer = None
            failure = describe(error).parts()
        queued_s = scope.began_s - self._began_s
        handled_s = ended_s - scope.began_s
        outcome = ClientOutcome(
            *task.target, answer, failure, answer_bytes, queued_s, handled_s, scope.has_trained
        )
        with self._changed:
            self._outcomes.append(outcome)
            self._running_count -= 1
            self._outcome_bytes += reply_bytes
            self._largest_message_bytes = max(self._largest_message_bytes, reply_bytes)
            if self._is_reply_ready():
                self._changed.notify_all()


def _drop_pending(changed: threading.Condition, pending: deque[ClientTask]) -> None:
    """Forget the tasks that have not begun. As a method, this would keep the models in a reference cycle."""
    with changed:
        pending.clear()
        changed.notify_all()
