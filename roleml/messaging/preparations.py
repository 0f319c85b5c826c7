"""The service calls that prepare a caller's tasks, and whether a restart of the callee has lost them.

A caller cannot see what a service changes. So a task counts as prepared by the services that preceded the
first task to its role, and by the last service before it. Only a role with a task that is not self-contained
marks its answers, and other answers are ignored.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from roleml.messaging.envelope import Address, Envelope, Kind

#: The number of roles whose service calls are remembered.
MOST_CALLEES = 10_000
#: The services of a trainer that only read. The library's roles call some only once, and never repeat them.
READING_SERVICES = frozenset({"get-data-size", "get-model", "get-param-kinds"})


@dataclass(frozen=True, slots=True)
class AnswerMarks:
    """What the answers of a role say about its process and its checkpoints. See `Envelope`."""

    #: the role's services, and its tasks that may depend on them
    channels: frozenset[tuple[Kind, str]]
    process: int
    restored_checkpoint: int
    last_checkpoint: Callable[[], int]

    def checkpoint_of(self, kind: Kind) -> int:
        """Return the number for the answers to a request that begins now."""
        return self.restored_checkpoint if kind is Kind.TASK else self.last_checkpoint()


@dataclass(slots=True)
class _ServiceCall:
    """The latest successful call of a service."""

    channel: str
    #: the mark of the process that has answered it
    process: int
    #: Checkpoints with a higher number have its effects.
    checkpoint: float

    def is_lost(self, task_answer: Envelope) -> bool:
        """Return True if the process that has answered a task lacks the effects of this call."""
        if self.process == task_answer.sequence or self.checkpoint < task_answer.checkpoint:
            return False
        self.checkpoint = math.inf  # the checkpoints of that process lack them too
        return True


@dataclass(frozen=True, slots=True)
class Preparation:
    """The service calls on which a task may depend."""

    #: the calls of the services that preceded the first task
    usual: tuple[_ServiceCall, ...]
    last: _ServiceCall

    def lost_services(self, task_answer: Envelope) -> list[str]:
        """Return the services whose effects are missing in the process that has answered the task."""
        # In a role with checkpoints, a service that is not saved and follows a task is meant to only read.
        calls = self.usual if task_answer.checkpoint else (*self.usual, self.last)
        return sorted({call.channel for call in calls if call.is_lost(task_answer)})


@dataclass(slots=True)
class _Callee:
    """The calls to one role."""

    #: by service; after the first task, no service is added
    usual: dict[str, _ServiceCall] = field(default_factory=dict)
    last: _ServiceCall | None = None
    has_taken_task: bool = False
    #: by caller and channel: the key of the last task if that was lost, and the services that it lacked
    lost_tasks: dict[tuple[Address, str], tuple[str, Sequence[str]]] = field(default_factory=dict)


class Preparations:
    """The service calls of an actor, by the called role. Its user must hold a lock."""

    def __init__(self) -> None:
        self._callees: dict[Address, _Callee] = {}

    def of_next_task(self, target: Address) -> Preparation | None:
        """Return what has prepared a task that is sent now, or None if no service has been called."""
        callee = self._callees.get(target)
        if callee is None or callee.last is None:
            return None
        return Preparation(tuple(callee.usual.values()), callee.last)

    def record_service(self, target: Address, channel: str, answer: Envelope) -> None:
        """Record that a service has returned."""
        callee = self._callee(target)
        callee.last = _ServiceCall(channel, answer.sequence, answer.checkpoint)
        if channel in callee.usual or not callee.has_taken_task:
            callee.usual[channel] = callee.last

    def record_task(self, target: Address) -> None:
        """Record that a role has taken a task that may depend on its services."""
        self._callee(target).has_taken_task = True

    def judge_result(self, answer: Envelope, key: str, lost_services: Sequence[str]) -> Sequence[str]:
        """Return the services that a task's result lacks, also if the role has kept it for a repeated key."""
        lost_tasks = self._callee(answer.source).lost_tasks
        place = answer.target, answer.channel
        last_key, lacking = lost_tasks.pop(place, ("", ()))
        if key == last_key:
            lost_services = lacking or lost_services
        if key and lost_services:
            lost_tasks[place] = key, lost_services
        return lost_services

    def forget(self, is_obsolete: Callable[[Address], bool]) -> None:
        """Forget the calls to some roles, so that no later task depends on them."""
        for target in list(filter(is_obsolete, self._callees)):
            del self._callees[target]

    def _callee(self, target: Address) -> _Callee:
        if target not in self._callees:
            self._callees[target] = _Callee()
            if len(self._callees) > MOST_CALLEES:
                del self._callees[next(iter(self._callees))]
        return self._callees[target]
