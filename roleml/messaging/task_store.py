"""The task queues of an embedded broker that keeps tasks, as RabbitMQ does.

A role has a queue from its first binding on. A task stays there until its result has reached the broker, or
its cancellation has. If its process ends before, the next one gets it again.

RabbitMQ lets the suspects of two crashes run alone, to find the one that kills its actor. No task causes a
simulated crash. So here they run together, and a third crash counts only for the one that would be on trial.
"""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable, Collection, Iterator
from dataclasses import dataclass, field

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.transport import MAX_CRASHES, is_same_task
from roleml.shared.forks import renew_locks, reset_in_forks

#: Hands a message to one process of an actor.
Deliver = Callable[[Envelope, Body], None]
#: The kind of a message, the actor that has sent it, and its id.
_Name = tuple[Kind, str, str]


@dataclass(slots=True)
class _Stored:
    """A task, or a cancellation that waits for the actor."""

    envelope: Envelope
    body: Body
    #: true while a process has it, and from its crash until the next one connects
    is_delivered: bool = False
    crashes: int = 0


@dataclass(slots=True)
class _Queue:
    """The queue of one role."""

    channels: Collection[str] = ()
    #: in the order of arrival
    messages: dict[_Name, _Stored] = field(default_factory=dict)
    #: the process in which the role is open
    consumer: Deliver | None = None
    #: the deliveries that are due. One thread at a time makes them, without the lock, so they stay in order.
    outbox: deque[tuple[Deliver, Envelope, Body]] = field(default_factory=deque)
    is_delivering: bool = False

    def release_waiting(self, deliver: Deliver) -> None:
        for name, message in list(self.messages.items()):
            if not message.is_delivered:
                self.release(name, deliver)

    def release(self, name: _Name, deliver: Deliver) -> None:
        """Put a message into the outbox. Only a task also stays in the queue."""
        message = self.messages[name]
        message.is_delivered = True
        self.outbox.append((deliver, message.envelope, message.body))
        if message.envelope.kind is not Kind.TASK:
            del self.messages[name]


class TaskStore:
    """The queues of all roles at one broker. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        #: by actor, and then by role
        self._queues: dict[str, dict[str, _Queue]] = {}
        reset_in_forks(self, TaskStore._reset_after_fork)

    # the life of a process

    def count_crash(self, actor: str, forgiven: Collection[tuple[str, str]]) -> tuple[int, list[Envelope]]:
        """Requeue the tasks with which an actor's last process has died, since the next one connects.

        Return their number, and those that are dead-lettered instead. A crash does not count for the
        `forgiven` tasks, which are named by caller and id.
        """
        dead_lettered: list[Envelope] = []
        with self._lock:
            interrupted = [(queue, task) for queue, task in self._messages_of(actor) if task.is_delivered]
            for queue, task in interrupted:
                task.is_delivered = False
                if (task.envelope.source[0], task.envelope.id) in forgiven:
                    continue
                if task.crashes + 1 < MAX_CRASHES:
                    task.crashes += 1
                elif not dead_lettered:
                    dead_lettered.append(task.envelope)
                    del queue.messages[_name_of(task.envelope)]
        return len(interrupted), dead_lettered

    def bind(self, role: Address, channels: Collection[str]) -> None:
        """Store the tasks for these channels of a role from now on."""
        with self._lock:
            if channels or self._find(role) is not None:
                self._queues.setdefault(role[0], {}).setdefault(role[1], _Queue()).channels = channels

    def open(self, role: Address, deliver: Deliver) -> None:
        """Deliver the waiting tasks of a role, and all later ones."""
        with self._lock:
            queue = self._find(role)
            if queue is None:
                return
            queue.consumer = deliver
            queue.release_waiting(deliver)
        self._empty_outbox(queue)

    def close(self, role: Address) -> None:
        """Let the tasks of a role wait."""
        with self._lock:
            queue = self._find(role)
            if queue is not None:
                queue.consumer = None

    def disconnect(self, actor: str, *, is_killed: bool, bound_roles: Collection[str]) -> None:
        """Let all tasks of an actor wait for its next process. A role that is still bound has crashed."""
        with self._lock:
            for role, queue in self._queues.get(actor, {}).items():
                queue.consumer = None
                if not is_killed and role not in bound_roles:
                    for task in queue.messages.values():
                        task.is_delivered = False

    # messages

    def takes(self, envelope: Envelope) -> bool:
        """Return True for a task or a cancellation that belongs into a queue."""
        queue = self._find(envelope.target)
        if queue is None:
            return False
        if envelope.kind is Kind.CANCEL:
            return bool(queue.channels or queue.messages)
        return envelope.kind is Kind.TASK and envelope.channel in queue.channels

    def put(self, envelope: Envelope, body: Body) -> list[Envelope]:
        """Store a message that this `takes`, and deliver it if its role is open.

        For a cancellation, return the other waiting calls with the task's key. They are removed as well.
        """
        name = _name_of(envelope)
        with self._lock:
            queue = self._queues[envelope.target[0]][envelope.target[1]]
            same_tasks = _remove_cancelled(queue, envelope) if envelope.kind is Kind.CANCEL else []
            queue.messages[name] = _Stored(envelope, body)
            if queue.consumer is not None:
                queue.release(name, queue.consumer)
        self._empty_outbox(queue)
        return same_tasks

    def deliver_after_tasks(self, service: Envelope, body: Body, deliver: Deliver) -> None:
        """Deliver a service call, but not ahead of stored tasks that another thread is delivering."""
        with self._lock:
            queue = self._find(service.target)
            if queue is not None and (queue.outbox or queue.is_delivering):
                queue.outbox.append((deliver, service, body))
                return
        deliver(service, body)

    def acknowledge(self, result: Envelope) -> None:
        """Remove the task that a result answers, if there is one."""
        with self._lock:
            queue = self._find(result.source)
            if queue is not None:
                queue.messages.pop((Kind.TASK, result.target[0], result.id), None)

    def _empty_outbox(self, queue: _Queue) -> None:
        """Make the due deliveries of a queue, unless another call of this method is making them."""
        while True:
            with self._lock:
                if queue.is_delivering or not queue.outbox:
                    return
                queue.is_delivering = True
                deliver, envelope, body = queue.outbox.popleft()
            try:
                deliver(envelope, body)
            finally:
                queue.is_delivering = False

    def _find(self, role: Address) -> _Queue | None:
        return self._queues.get(role[0], {}).get(role[1])

    def _messages_of(self, actor: str) -> Iterator[tuple[_Queue, _Stored]]:
        for queue in self._queues.get(actor, {}).values():
            for message in queue.messages.values():
                yield queue, message

    def _reset_after_fork(self) -> None:
        """Leave the deliveries that are under way to the parent."""
        renew_locks(self)
        for queues in self._queues.values():
            for queue in queues.values():
                queue.outbox.clear()
                queue.is_delivering = False


def _name_of(envelope: Envelope) -> _Name:
    return envelope.kind, envelope.source[0], envelope.id


def _remove_cancelled(queue: _Queue, cancellation: Envelope) -> list[Envelope]:
    """Remove a cancelled task. Unless its role is open, also remove and return the calls with its key."""
    queue.messages.pop((Kind.TASK, cancellation.source[0], cancellation.id), None)
    if queue.consumer is not None or not cancellation.key:  # an open role answers these calls itself
        return []
    waiting = (each.envelope for each in queue.messages.values())
    same_tasks = [each for each in waiting if each.kind is Kind.TASK and is_same_task(each, cancellation)]
    for task in same_tasks:
        del queue.messages[_name_of(task)]
    return same_tasks
