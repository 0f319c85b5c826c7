"""The tasks that arrive at an actor, and their fate if its process stops or dies.

A task stays in its queue, delivered but not acknowledged, until the broker has stored its result.

::

    the handler returns    `outbound` sends the result. When that is confirmed, the task is acknowledged.
    a connection is lost   The broker redelivers the task. The handler continues, and does not run again.
    the actor stops        `give_back` appends a copy to the queue, for the next process.
    the process dies       The broker requeues the task. The next process replaces it by a copy that counts
                           the death in its header ``crashes``, and runs the copy.
    the second one dies    The task is a suspect, and runs alone: see `trials`.
    the third one dies     The task goes to the dead-letter queue, and its caller gets an error.

The chunks of a large body stay in the queue with their task, so that it survives both its caller and its
callee. They leave earlier if the task might otherwise never finish: after a cut in their download, on a line
that is narrow or keeps breaking, and during the upload of a large result. If restarted callers repeat their
tasks, they leave on any line. The next process then needs the caller's spare copy. `orphans` removes the
chunks of a task that never arrives.

The body of a task counts for the `budget` from its first chunk until its handler starts.

A copy is behind the tasks that were sent later. So its header ``requeued`` counts how often this happened,
and the `Backlog` of the next process restores the order. The `Ledger` of `redeliveries` tells the cases
apart. All but `give_back` runs in the consuming thread.
"""

from __future__ import annotations

import logging
import weakref
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from itertools import chain
from typing import Any

from roleml.messaging.budget import ExcessBody
from roleml.messaging.envelope import Envelope
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.call_order import Roles
from roleml.messaging.rabbitmq.chunks import Chunks, Transfer, TransferError
from roleml.messaging.rabbitmq.connection import Connection, Timer
from roleml.messaging.rabbitmq.handover import Handover
from roleml.messaging.rabbitmq.headers import wrong_header
from roleml.messaging.rabbitmq.large_bodies import (
    as_kept,
    has_spare,
    has_transfer,
    is_kept,
)
from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.outbound import Outbound
from roleml.messaging.rabbitmq.redeliveries import (
    NARROW_CHUNKS,
    Acks,
    Decision,
    Held,
    Key,
    Ledger,
    Line,
)
from roleml.messaging.rabbitmq.trials import (
    MAX_SHARED_CRASHES,
    SUSPECT_CRASHES,
    TRIAL,
    Candidate,
    Trials,
    after_trial,
    was_on_trial,
)
from roleml.messaging.rabbitmq.validation import Incoming
from roleml.messaging.transport import MAX_CRASHES, is_same_task

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: The limit for a count in a header. AMQP could not carry the successor of the largest one.
MOST_COUNT = 2**62
#: The protocol lets a caller have no spare copy. After so many attempts, its chunks are
#: acknowledged all the same, since the task might never arrive.
MOST_FULL_DOWNLOADS = 2


class ArrivingTasks:
    """The tasks and cancellations from the queues of one actor. Consumer tags identify the queues."""

    def __init__(
        self,
        name: str,
        ledger: Ledger,
        outbound: Outbound,
        handover: Handover,
        connection: Connection,
        operations: Operations,
        chunks: defaultdict[str, Chunks],
        line: Line,
        trials: Trials,
        *,
        callers_repeat_tasks: bool,
    ) -> None:
        self._name = name
        self._ledger = ledger
        self._outbound = outbound
        self._handover = handover
        self._connection = connection
        self._operations = operations
        self._chunks = chunks
        self._line = line
        self._trials = trials
        self._callers_repeat_tasks = callers_repeat_tasks
        #: called when tasks that were held up have started
        self.on_started: Callable[[], None] = lambda: None
        #: finds out whether all messages from the queue with a consumer tag have arrived
        self.check_drained: Callable[[str, Callable[[bool], None]], None] = lambda _, answer: answer(False)
        self._backlogs: dict[str, Backlog] = {}
        #: consumer tag -> the last body from that queue for which neither the budget nor the disk had room
        self._last_excess: dict[str, weakref.ref[ExcessBody]] = {}

    def settle_chunks(self, transfer: Transfer, acks: Acks) -> None:
        """Acknowledge the chunks of a task that have arrived, unless the broker should keep them."""
        transfer.data.enter_budget()
        expects_cut = self._line.keeps_breaking or transfer.gauge.attempt > 1
        # Only the beginning counts, so that later pauses of the sender are not taken for a narrow line.
        is_slow = transfer.next_index == NARROW_CHUNKS + 1 and self._line.is_narrow
        is_useless = not transfer.next_index  # the beginning was acknowledged earlier
        relies_on_spare = transfer.kept and (transfer.has_caller or expects_cut or self._callers_repeat_tasks)
        if is_useless or relies_on_spare or transfer.gauge.attempt > MOST_FULL_DOWNLOADS:
            acks.release(transfer.tags)
            transfer.tags = []
        elif transfer.kept and transfer.has_caller is None and is_slow:
            transfer.has_caller = False
            tags = transfer.tags  # a new channel gets another list

            def take_answer(is_connected: bool) -> None:
                transfer.has_caller = is_connected
                if is_connected:
                    acks.release(tags)

            self._outbound.ask_whether_connected(transfer.source, take_answer)

    def take(self, task: Incoming, acks: Acks, method: Any) -> None:
        """Handle the delivery of a task."""
        acks.hold(method.delivery_tag)
        # Only the first channel has messages from an earlier process. Later ones follow a lost connection.
        from_earlier = method.redelivered and acks.first
        if from_earlier:
            task = _counted(task, "requeued")
        envelope, headers, tags = task.envelope, task.headers, [method.delivery_tag]
        crashes, requeued = _count_in(headers, "crashes"), _count_in(headers, "requeued")
        decision = self._ledger.decide(
            task.request,
            redelivered=from_earlier,
            crashes=crashes,
            is_excused=crashes >= SUSPECT_CRASHES and not was_on_trial(task),
            limit=MAX_SHARED_CRASHES if TRIAL in headers else MAX_CRASHES,
        )
        backlog = self._backlogs.get(method.consumer_tag)
        if decision is Decision.COUNT or decision is Decision.REQUEUE:
            self._replace_by_copy(task, partial(acks.release, tags), has_died=decision is Decision.COUNT)
            if backlog is not None:
                backlog.copies[task.request] = envelope
            return
        is_outdated_copy = decision is Decision.DROP and not self._ledger.has_arrived(task.request)
        if backlog is not None and not is_outdated_copy:
            backlog.copies.pop(task.request, None)
        complete = task = task.within_budget()
        if has_transfer(headers) and not is_kept(headers):
            try:
                complete, chunk_tags = self._with_body(task, self._chunks[method.consumer_tag], decision)
            except TransferError as e:
                self._handover.fail(envelope, e)
                acks.release([*tags, *e.tags])
                return
            tags += chunk_tags
        if decision is Decision.DROP:
            acks.release(tags)
        elif decision is Decision.DEAD_LETTER:
            self._dead_letter(complete, headers, partial(self._connection.post, acks.release, tags))
        else:
            self._ledger.hold(task.request, Held(task, acks, tags))
            if decision is Decision.RUN and backlog is not None:
                backlog.add(complete, requeued)
            elif decision is Decision.RUN:
                self._start(complete)
            if decision is Decision.RUN and isinstance(complete.body, ExcessBody):
                self._last_excess[method.consumer_tag] = weakref.ref(complete.body)
                if backlog is not None:  # only a task that starts makes room
                    backlog.stop_waiting()

    def has_room(self, consumer_tag: str) -> bool:
        """Return false while further tasks of a queue should stay in the broker, to save memory."""
        if self._ledger.requeuing and self._outbound.is_congested():
            return False
        reference = self._last_excess.get(consumer_tag)
        excess = None if reference is None else reference()
        return excess is None or excess.is_read.is_set()

    def _replace_by_copy(self, task: Incoming, release: Callable[[], None], *, has_died: bool) -> None:
        """Append a copy of an earlier process's task to the queue. Its chunks remain in their place."""

        def end_requeuing() -> None:
            self._ledger.requeuing.discard(task.request)
            release()

        self._ledger.requeuing.add(task.request)
        copy = after_trial(_counted(task, "crashes") if has_died else task, has_died=has_died)
        self._outbound.requeue(copy, partial(self._connection.post, end_requeuing))

    def _start(self, task: Incoming) -> None:
        """Hand a task over, unless it has to wait for a trial. A manager's commands wait for no suspect."""
        held = self._ledger.held(task.request)
        crashes = 0 if held is None else held.message.headers.get("crashes", 0)
        must_wait = self._trials.is_active and task.envelope.target[1] != topology.OWN_ENDPOINT
        if must_wait or crashes >= SUSPECT_CRASHES:
            send_copy = partial(self._outbound.requeue, released=None)
            self._trials.add(Candidate(task, crashes, self._ledger, self._start_after_trial, send_copy))
        else:
            self._handover.deliver(task)

    def _start_after_trial(self, task: Incoming) -> None:
        self._handover.deliver(task)
        self._connection.after(0.0, self.on_started)  # after the other tasks whose wait ends with this one

    def holds_up(self, roles: Roles) -> bool:
        """Return true if a task from one role to another waits in a backlog, or for a trial."""
        behind_trial = (each.task.envelope for each in self._trials.waiting if each.held)
        in_backlogs = (task for each in self._backlogs.values() if each.is_open for task in each.envelopes())
        return any((task.source, task.target) == roles for task in chain(behind_trial, in_backlogs))

    def _with_body(self, task: Incoming, chunks: Chunks, decision: Decision) -> tuple[Incoming, list[int]]:
        """Return a task with its body or a reference to the spare copy, and the deliveries of its chunks.

        Raises:
            TransferError: the body is damaged, or the task has to run and cannot get it.
        """
        source = task.envelope.source[0]
        transfer = chunks.take(source, task.headers)
        if transfer is not None:
            return self._handover.attach_body(task, transfer), transfer.tags
        tags = chunks.discard(source, task.headers)
        if decision is Decision.RUN and not has_spare(task.headers):
            raise TransferError(f"{source} refers to a body that has not arrived", tags)
        return task._replace(headers=as_kept(task.headers)), tags

    def cancel(self, cancellation: Incoming, acks: Acks, method: Any) -> None:
        """Handle the delivery of a cancellation."""
        acks.hold(method.delivery_tag)
        self._ledger.cancel(cancellation.request)
        self._outbound.cancel_result(cancellation.request)
        acks.release([method.delivery_tag])
        backlog = self._backlogs.get(method.consumer_tag)
        for same in backlog.cancel(cancellation.envelope) if backlog is not None else ():
            self._fail_as_cancelled(same)
            if self._ledger.held(request := (same.source[0], same.id)) is None:  # its copy is on the way
                self._ledger.cancel(request)
        behind_trial = [
            each.task for each in self._trials.waiting if each.ledger is self._ledger and each.held
        ]
        for task in (*self._handover.waiting_tasks(), *behind_trial):
            if is_same_task(task.envelope, cancellation.envelope):
                self._fail_as_cancelled(task.envelope)
                self._ledger.cancel(task.request)
        self._handover.deliver_now(cancellation)

    def _fail_as_cancelled(self, task: Envelope) -> None:
        self._outbound.fail(task, f"{task.where} was cancelled through another call with the same key")

    def give_back(self) -> None:
        """Requeue the tasks without a result, in order: the next process of this actor runs them.

        If a channel closes, the broker marks its messages as redelivered, and the next process would count
        this as a death. So this sends copies instead. Chunks remain in the queue.
        """
        for held in self._ledger.give_up():
            release = partial(self._connection.post, held.acks.release, held.tags[:1])
            self._outbound.requeue(after_trial(_counted(held.message, "requeued"), has_died=False), release)

    def _dead_letter(self, task: Incoming, headers: Mapping[str, Any], release: Callable[[], object]) -> None:
        """Move a task that kills its actor to the dead-letter queue, and report this to its caller."""
        envelope, crashes = task.envelope, _count_in(headers, "crashes")
        text = (
            f"{envelope.where} was dead-lettered: actor {self._name} died {crashes} times while running it; "
            "the broker keeps it in the dead-letter queue of that actor"
        )
        if TRIAL in headers:
            text += ". Other tasks ran beside it, and one of them may be the cause"
        logger.error("%s", text)

        def declared(error: BaseException | None) -> None:
            if error is not None:
                logger.error("actor %s cannot create its dead-letter queue: %s", self._name, error)
            self._outbound.dead_letter(envelope, task.to_frame(), text, release)
            self._outbound.fail(envelope, text)

        declare = partial(
            topology.declare_dead_queue,
            actor=self._name,
            on_cluster=self._connection.on_cluster,
            old=self._operations.old_queues,
            label=self._connection.label,
        )
        self._operations.begin(declare, declared)

    # tasks that were stored before their role was in service

    def expect(self, consumer_tag: str, number: int, *, is_open: bool) -> None:
        """Prepare for the messages in a queue that is about to be consumed.

        A task among them may have been cancelled by a later one. So none is delivered before all have
        arrived, and the role is open.
        """
        backlog = self._backlogs.get(consumer_tag)
        if backlog is None:
            backlog = self._backlogs[consumer_tag] = Backlog(
                self._connection,
                self._ledger,
                partial(self.check_drained, consumer_tag),
                partial(self._let_go, consumer_tag),
            )
        backlog.expect(number, is_open=is_open)

    def open(self, consumer_tag: str) -> None:
        """Deliver the tasks that have waited until the role is open."""
        if consumer_tag in self._backlogs:
            self._backlogs[consumer_tag].open()

    def close(self, consumer_tag: str, *, keep_tasks: bool) -> None:
        """Deliver no further tasks of this queue. With ``keep_tasks``, the next process gets them."""
        if keep_tasks:
            self.expect(consumer_tag, 0, is_open=False)
            return
        self._chunks.pop(consumer_tag, None)
        self._last_excess.pop(consumer_tag, None)
        if consumer_tag in self._backlogs:
            self._let_go(consumer_tag)

    def count(self, consumer_tag: str) -> None:
        """Count a message of any kind that has arrived from a queue."""
        backlog = self._backlogs.get(consumer_tag)
        if backlog is not None:
            backlog.count()

    def _let_go(self, consumer_tag: str) -> None:
        backlog = self._backlogs.pop(consumer_tag)
        backlog.is_open = False
        for task in backlog.take_in_order():
            self._start(task)
        self.on_started()


def _count_in(headers: Mapping[str, Any], name: str) -> int:
    count = headers.get(name, 0)
    if type(count) is not int or not 0 <= count < MOST_COUNT:
        raise wrong_header(name, "is not a count")
    return count


def _counted(task: Incoming, name: str) -> Incoming:
    """Return the task with one more in a header."""
    return task._replace(headers={**task.headers, name: _count_in(task.headers, name) + 1})


#: After this pause within a backlog, its missing messages are searched. Slow lines cause pauses.
BACKLOG_STALLED_S = 15.0


class Backlog:
    """The waiting tasks of a queue. They are collected until all have arrived, and their role is open.

    Then ``complete()`` is called once. Everything runs in the connection's thread.
    """

    def __init__(
        self,
        connection: Connection,
        ledger: Ledger,
        check_drained: Callable[[Callable[[bool], None]], None],
        complete: Callable[[], None],
    ) -> None:
        self._connection = connection
        self._ledger = ledger
        self._check_drained = check_drained
        self._complete = complete
        #: the messages that were in the queue, and have not arrived; it falls below 0 with later ones
        self._missing = 0
        self.is_open = False
        #: the number of messages that it has waited for on each of the last connections
        self._expected = deque[int](maxlen=MOST_FULL_DOWNLOADS)
        self._timer: Timer | None = None
        #: how often each task was requeued, and the task
        self._tasks: list[tuple[int, Incoming]] = []
        #: the tasks whose copies have not arrived yet. Any number of new tasks may be ahead of those.
        self.copies: dict[Key, Envelope] = {}

    def expect(self, number: int, *, is_open: bool) -> None:
        """Wait for this number of messages."""
        is_stuck = len(self._expected) == MOST_FULL_DOWNLOADS and number >= max(self._expected)
        self._expected.append(number)
        self._missing, self.is_open = number, is_open
        if is_stuck and self._tasks:  # the line breaks too early, until some tasks have left the queue
            self.stop_waiting()
            return
        if number:
            self._look_later()
        self._end_if_complete()

    def add(self, task: Incoming, requeued: int) -> None:
        self._tasks.append((requeued, task))

    def envelopes(self) -> Iterator[Envelope]:
        """Return the tasks that wait here, or whose copies are on the way."""
        return chain(self.copies.values(), (task.envelope for _, task in self._tasks))

    def take_in_order(self) -> list[Incoming]:
        """Remove and return the tasks as they were sent: the most often requeued are the oldest."""
        tasks, self._tasks = self._tasks, []
        return [task for _, task in sorted(tasks, key=lambda each: -each[0])]

    def stop_waiting(self) -> None:
        """Go on without the messages that have not arrived yet."""
        self._missing = 0
        self.copies.clear()
        self._end_if_complete()

    def open(self) -> None:
        self.is_open = True
        self._end_if_complete()

    def count(self) -> None:
        """Count a message that has arrived."""
        self._missing -= 1
        self._end_if_complete()

    def cancel(self, cancellation: Envelope) -> list[Envelope]:
        """Remove a cancelled task. Return its other calls with the same key, which are removed, too."""
        same = [task for task in self.envelopes() if is_same_task(task, cancellation)]
        self.copies = {key: task for key, task in self.copies.items() if task not in same}
        self._tasks = [each for each in self._tasks if each[1].envelope not in same]
        return [task for task in same if task.id != cancellation.id]

    def _look_later(self) -> None:
        if self._timer is not None:
            self._connection.forget(self._timer)
        look = partial(self._look, self._missing)
        self._timer = self._connection.after(BACKLOG_STALLED_S, look)

    @property
    def _is_waiting(self) -> bool:
        return self._missing > 0 or bool(self.copies)

    def _look(self, missing: int) -> None:
        """Stop waiting for messages that have been deleted.

        The question to the broker is also a round trip, which a broken connection does not complete.
        """

        def conclude(is_drained: bool) -> None:
            is_silent = self._missing == missing and self._connection.is_open
            if self._is_waiting and (is_drained or is_silent):
                self.stop_waiting()

        if not self._is_waiting:
            return
        self._look_later()
        is_arriving = 0 < self._missing < missing
        if not is_arriving and self._ledger.requeuing.isdisjoint(self.copies):
            self._check_drained(conclude)

    def _end_if_complete(self) -> None:
        if self.is_open and not self._is_waiting:
            self.is_open = False
            self._complete()
