"""Idempotent tasks: a repeated call does not run the task again, but gets the first result."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future
from contextlib import AbstractContextManager
from typing import Any, NamedTuple

from roleml.core.role.helpers import check_cancelled
from roleml.messaging.cancellation import Cancellation, current_cancellation
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Address
from roleml.messaging.exceptions import EncodeError

logger = logging.getLogger("roleml.managers.task")

#: The key of a stored result: caller, role and channel. A newer result replaces an older one.
Place = tuple[Address, str, str]
#: The key of a task, and the frame of its value. A large frame is a view of a temporary file.
StoredResult = tuple[str, bytes | memoryview]
#: The limit for stored results. It is needed because callers may invent names of roles.
MOST_ANSWERS = 1000


class TaskName(NamedTuple):
    """The identity of a task. ``key`` is the one that its caller chose, or the id of the call."""

    caller: Address
    role: str
    channel: str
    key: str

    @property
    def place(self) -> Place:
        return self.caller, self.role, self.channel


class _Running(NamedTuple):
    """A running task, and the ids of the calls that wait for it."""

    outcome: Future[Any]
    ids: list[str]
    cancellation: Cancellation | None


class Idempotency:
    """The tasks of one actor that may be called again, and their last results.

    A repeated call of a running task waits for the same result. If results are kept, a repeated call of a
    finished task gets the stored result. That is the last one for each caller, role and channel, as it was
    when the handler returned. A task that failed or was cancelled runs again.
    """

    def __init__(self, codec: Codec, *, keeps_answers: bool) -> None:
        self._codec = codec
        self._keeps_answers = keeps_answers
        self._lock = threading.Lock()
        self._running: dict[TaskName, _Running] = {}
        self._answers: dict[Place, StoredResult] = {}

    def run(
        self,
        task: TaskName,
        task_id: str,
        work: Callable[[], Any],
        save: Callable[[], Any],
        quiescent: AbstractContextManager[Any],
    ) -> Any:
        """Return the value of ``work``, new or stored.

        ``save`` runs after it, in the same ``quiescent`` block.
        """
        with self._lock:
            key, frame = self._answers.get(task.place, ("", b""))
            done = key == task.key
            running = self._running.get(task)
            first = running is None or _is_cancelled(running)
            if running is None or first:
                running = _Running(Future(), [], current_cancellation.get())
            if not done:
                self._running[task] = running
                running.ids.append(task_id)
        if done:
            logger.info(
                "%s.%s has already finished for %s; returning the same result",
                task.role,
                task.channel,
                "/".join(task.caller),
            )
            return self._codec.decode(Body.from_frame(frame))
        if not first:
            logger.info(
                "%s.%s is already running for %s; waiting for its result",
                task.role,
                task.channel,
                "/".join(task.caller),
            )
            return running.outcome.result()
        try:
            with quiescent:
                value = work()
                check_cancelled()  # a cancelled task counts as not done
                self._keep(task, value, save)
        except BaseException as e:
            running.outcome.set_exception(e)
            raise
        else:
            running.outcome.set_result(value)
            return value
        finally:
            with self._lock:
                if self._running.get(task) is running:  # no: it was cancelled and then called again
                    del self._running[task]

    def reset_after_fork(self) -> None:
        """Forget the running tasks, since they end only in the parent."""
        self._lock = threading.Lock()
        self._running.clear()

    def has_done(self, task: TaskName) -> bool:
        """Tell whether a task has a stored result."""
        with self._lock:
            return task.place in self._answers and self._answers[task.place][0] == task.key

    def _keep(self, task: TaskName, value: Any, save: Callable[[], Any]) -> None:
        frame = self._encoded(task, value) if self._keeps_answers else None
        if frame is None:
            save()
            return
        with self._lock:
            before = self._answers.pop(task.place, None)
            self._answers[task.place] = task.key, frame
            if len(self._answers) > MOST_ANSWERS:
                del self._answers[next(iter(self._answers))]
        try:
            save()
        except BaseException:
            with self._lock:  # without a saved result, the task is not done
                if before is None:
                    del self._answers[task.place]
                else:
                    self._answers[task.place] = before
            raise

    def _encoded(self, task: TaskName, value: Any) -> bytes | memoryview | None:
        try:
            body = self._codec.encode(value).on_disk()
        except EncodeError as e:
            logger.warning("cannot save the result of %s.%s: %s", task.role, task.channel, e)
            return None
        if body.file is None:
            return body.to_frame()
        return body.file.view()

    @property
    def running(self) -> list[tuple[str, str]]:
        """The calls that wait for running tasks, as pairs of calling actor and call id."""
        with self._lock:
            running = list(self._running.items())
            return [(task.caller[0], task_id) for task, each in running for task_id in each.ids]

    def answers(self, role: str) -> dict[Place, StoredResult]:
        """Return the stored results of one role."""
        with self._lock:
            return {place: answer for place, answer in self._answers.items() if place[1] == role}

    def forget(self, role: str) -> None:
        """Forget the stored results of one role."""
        with self._lock:
            self._answers = {place: answer for place, answer in self._answers.items() if place[1] != role}

    def restore(self, answers: Mapping[Place, StoredResult]) -> None:
        """Restore the results that an earlier process stored."""
        with self._lock:
            self._answers.update(answers)


def _is_cancelled(running: _Running) -> bool:
    return running.cancellation is not None and running.cancellation.cancelled
