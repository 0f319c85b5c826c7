"""The service calls that prepare a caller's tasks, and whether a restart of the callee has lost them.

Nobody can see what a service changes. So each call counts, except a query: one that sends nothing, and gets a
value. Only a role with a task that is not self-contained marks its answers, and other answers are ignored.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field

from roleml.messaging.envelope import Address, Envelope, Kind

#: The number of roles whose service calls are remembered.
MOST_CALLEES = 10_000


@dataclass(frozen=True, slots=True)
class AnswerMarks:
    """The numbers by which a role's answers name its process and its checkpoints. See `Envelope`."""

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
    #: Checkpoints with a higher number have its effects. It is infinite once a task has found them lost.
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

    calls: tuple[_ServiceCall, ...]

    def lost_services(self, task_answer: Envelope) -> list[str]:
        """Return the services whose effects are missing in the process that has answered the task."""
        return [call.channel for call in self.calls if call.is_lost(task_answer)]


@dataclass(slots=True)
class _Callee:
    """The calls to one role."""

    #: by service
    calls: dict[str, _ServiceCall] = field(default_factory=dict)
    #: the services that were called before the first task
    required: set[str] = field(default_factory=set)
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
        return Preparation(tuple(callee.calls.values())) if callee and callee.calls else None

    def record_service(self, target: Address, channel: str, answer: Envelope) -> None:
        """Record that a service has returned.

        A service that was first called after a task may serve to fetch results, so that nobody repeats it
        while the tasks fail. Once its loss has been reported, any new call therefore replaces it.
        """
        callee = self._callee(target)
        if not callee.has_taken_task:
            callee.required.add(channel)
        callee.calls = {
            name: call
            for name, call in callee.calls.items()
            if name in callee.required or call.checkpoint != math.inf
        }
        callee.calls[channel] = _ServiceCall(channel, answer.sequence, answer.checkpoint)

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
