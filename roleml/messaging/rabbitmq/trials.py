"""Trials of suspects: tasks that were running when two processes died.

Usually, only one of them is the cause. So they run one at a time, later tasks wait, and a further death
counts only for the suspect on trial. Before that starts, its message in the queue is replaced by a copy with
a `Trial` in its headers, from which the next process learns who was running.

A suspect may wait for another task. So after a while, the others start beside it. A death then proves
nothing, and the next process begins with another suspect.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from enum import Enum

from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.redeliveries import Held, Ledger
from roleml.messaging.rabbitmq.validation import Incoming
from roleml.messaging.transport import MAX_CRASHES

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: A task is a suspect after this number of deaths.
SUSPECT_CRASHES = MAX_CRASHES - 1
#: After this number of deaths, it is dead-lettered even if it never died alone.
MAX_SHARED_CRASHES = MAX_CRASHES + 2
#: The time for which other tasks wait for a suspect. It grows tenfold with each further death.
ALONE_S = 20.0
#: The interval of checks on a trial, while tasks wait.
CHECK_S = 0.05
#: The header with the value of a `Trial`.
TRIAL = "trial"


class Trial(Enum):
    """The states of a suspect."""

    ALONE = "alone"
    SHARED = "shared"
    #: its last trial has ended without a verdict
    UNDECIDED = "undecided"


@dataclass(eq=False)
class Candidate:
    """A task that is ready to run."""

    task: Incoming
    crashes: int
    #: that of its actor
    ledger: Ledger
    start: Callable[[Incoming], None]
    #: appends a message to the task's queue
    send_copy: Callable[[Incoming], None]

    @property
    def held(self) -> Held | None:
        """Its delivery, or None if it has ended, was cancelled, or was given back."""
        return self.ledger.held(self.task.request)


class Trials:
    """The suspects of a process, and the tasks that wait for them. For the consuming connection's thread."""

    def __init__(self, connection: Connection) -> None:
        self._connection = connection
        self.waiting: list[Candidate] = []
        self._suspect: Candidate | None = None
        self._deadline_s = 0.0
        #: whether the suspect's time alone is over, and the others only wait for the copy that says so
        self._is_sharing = False

    @property
    def is_active(self) -> bool:
        """True if other tasks have to wait."""
        return bool(self.waiting) or self._suspect is not None

    def add(self, candidate: Candidate) -> None:
        """Start a task in its turn."""
        if not self.waiting:
            self._connection.after(CHECK_S, self._advance)
        self.waiting.append(candidate)

    def _advance(self) -> None:
        self.waiting = [each for each in self.waiting if each.held is not None]
        suspect = self._suspect
        held = None if suspect is None else suspect.held
        is_late = time.monotonic() >= self._deadline_s
        if suspect is None or held is None:
            self._begin_next_trial()
        elif held.message.headers.get(TRIAL) == Trial.SHARED.value or (self._is_sharing and is_late):
            self._start_all()
        elif is_late:
            logger.warning(
                "other tasks no longer wait for %s, which may need them", suspect.task.envelope.where
            )
            suspect.send_copy(with_trial(held.message, Trial.SHARED))
            self._is_sharing = True
            self._deadline_s = time.monotonic() + ALONE_S  # in case the copy is lost
        elif suspect in self.waiting and held.message.headers.get(TRIAL) == Trial.ALONE.value:
            self.waiting.remove(suspect)
            suspect.start(suspect.task)
            suspect.task = held.message  # this frees a large body
        if self.waiting:
            self._connection.after(CHECK_S, self._advance)

    def _begin_next_trial(self) -> None:
        suspects = [each for each in self.waiting if each.crashes >= SUSPECT_CRASHES]
        if not suspects:
            self._start_all()
            return
        while self.waiting[0] is not suspects[0]:  # an earlier task keeps its place
            earlier = self.waiting.pop(0)
            earlier.start(earlier.task)
        suspect = self._suspect = min(suspects, key=lambda each: each.crashes)
        self._is_sharing = False
        self._deadline_s = time.monotonic() + ALONE_S * 10 ** (suspect.crashes - SUSPECT_CRASHES)
        text = "%s runs alone, since %d processes have died with this task"
        logger.warning(text, suspect.task.envelope.where, suspect.crashes)
        held = suspect.held
        if held is not None:
            suspect.send_copy(with_trial(held.message, Trial.ALONE))

    def _start_all(self) -> None:
        self._suspect = None
        waiting, self.waiting = self.waiting, []
        for candidate in waiting:
            candidate.start(candidate.task)


def with_trial(task: Incoming, trial: Trial) -> Incoming:
    """Return a task with a state in its headers."""
    return task._replace(headers={**task.headers, TRIAL: trial.value})


def was_on_trial(task: Incoming) -> bool:
    return task.headers.get(TRIAL) in (Trial.ALONE.value, Trial.SHARED.value)


def after_trial(task: Incoming, *, has_died: bool) -> Incoming:
    """Return a task for its next process. One that has died alone loses its state, and with it all doubt."""
    if has_died and task.headers.get(TRIAL) == Trial.ALONE.value:
        return task._replace(headers={name: value for name, value in task.headers.items() if name != TRIAL})
    return with_trial(task, Trial.UNDECIDED) if TRIAL in task.headers else task
