"""Operations that the broker answers, such as declaring the queues of an actor.

The broker refuses an operation by closing its channel. So each sequence of operations borrows a channel, and
returns it if it is still open at the end. A connection needs only a few of them for any number of actors.
`Channels` has those of one connection. `Operations` declares the queues of one owner, again whenever they are
lost, and also runs its other sequences.
"""

from __future__ import annotations

import logging
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple, Protocol

import pika
import pika.channel
import pika.exceptions

from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.connection import STEP_TIMEOUT_S, Connection
from roleml.messaging.rabbitmq.errors import (
    PRECONDITION_FAILED,
    explain_queue,
    explain_refusal,
    inbox_in_use,
    is_outage,
    other_arguments,
    reply_code,
)
from roleml.messaging.rabbitmq.steps import ChannelSteps, Steps, delete_unused
from roleml.shared.deadline import CHECK_S, Deadline, StopDeadline

logger = logging.getLogger("roleml.messaging.rabbitmq")

#: A step gets more time if more has arrived meanwhile: its answer may be behind a payload on a slow line.
DOWNLOAD_BYTES = 32 << 10
#: Limit for parallel sequences. More would not be faster, and the number of channels is limited.
MOST_SEQUENCES = 8
#: The pause before queues are declared again that the broker has refused.
RETRY_S = 1.0
#: If the connection breaks during the first declarations, it gets this time to return. The broker may need
#: half a minute to notice the loss, and to free the actor's name.
FIRST_OUTAGE_S = 45.0

Done = Callable[[BaseException | None], None]
Opened = Callable[[pika.channel.Channel], Any]


class Channels:
    """The channels of one connection that sequences borrow. For the connection's thread.

    At most `MOST_SEQUENCES` run at a time. The others wait for their turn.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self._idle: list[pika.channel.Channel] = []
        #: the channels that are still opening, each with the callback of its taker, or None without one
        self._opening: dict[pika.channel.Channel, Opened | None] = {}
        self._borrowed: dict[pika.channel.Channel, _Sequence] = {}
        self._running = 0
        self._waiting: deque[tuple[ChannelSteps, Done]] = deque()

    def run(self, make_steps: ChannelSteps, done: Done) -> None:
        """Run a sequence, and call ``done(error)`` at its end, also if the connection is lost.

        It also ends if the broker closes the channel, or does not answer a step within 15 s.
        """
        if self._running == MOST_SEQUENCES:
            self._waiting.append((make_steps, done))
            return
        self._running += 1
        self._begin(make_steps, partial(self._ended, done))

    def aside(self, make_steps: ChannelSteps) -> Callable[..., Any]:
        """Return a step that runs a sequence on another channel. Its answer is the error, or None."""

        def begin(*, callback: Callable[[BaseException | None], Any]) -> None:
            self._begin(make_steps, callback)

        return begin

    def open_ahead(self, number: int) -> None:
        """Open channels that will soon be needed, so that they share one round trip."""
        with suppress(pika.exceptions.NoFreeChannels):  # the step that lacks a channel reports this
            for _ in range(number):
                self._open()

    def take(self, opened: Opened) -> None:
        """Call ``opened`` with a channel that it keeps. Raises pika's error if no channel can be opened."""
        free = sum(each.is_open for each in self._idle) + list(self._opening.values()).count(None)
        # One is left for `aside`, which must work even when the connection has reached its limit.
        self._when_open(self._free_channel() if free > 1 else self._open(), opened)

    def _free_channel(self) -> pika.channel.Channel:
        """Return a channel that nobody uses. It may still be opening."""
        while self._idle:
            channel = self._idle.pop()
            if channel.is_open:
                return channel
        for channel, taker in self._opening.items():
            if taker is None:
                return channel
        return self._open()

    def _open(self) -> pika.channel.Channel:
        channel = self.connection.open_channel(self._opened)
        channel.add_on_close_callback(self._closed)
        self._opening[channel] = None
        return channel

    def _when_open(self, channel: pika.channel.Channel, opened: Opened) -> None:
        if channel in self._opening:
            self._opening[channel] = opened
        else:
            opened(channel)

    def _opened(self, channel: pika.channel.Channel) -> None:
        taker = self._opening.pop(channel) or self._idle.append
        taker(channel)

    def _ended(self, done: Done, error: BaseException | None) -> None:
        self._running -= 1
        if self._waiting:
            self.connection.post(self.run, *self._waiting.popleft())
        done(error)

    def _begin(self, make_steps: ChannelSteps, done: Done) -> None:
        try:
            channel = self._free_channel()
        except pika.exceptions.AMQPError as e:  # none is free, or there is no connection
            done(e)
            return
        self._borrowed[channel] = sequence = _Sequence(self, channel, make_steps, done)
        self._when_open(channel, lambda _: sequence.advance(None))

    def _closed(self, channel: pika.channel.Channel, reason: BaseException) -> None:
        self._opening.pop(channel, None)
        if channel in self._borrowed:
            self._borrowed[channel].end(reason)

    def give_back(self, channel: pika.channel.Channel) -> None:
        """Take a channel back from a sequence that has ended."""
        del self._borrowed[channel]
        if channel.is_open:
            self._idle.append(channel)


class _Sequence:
    """A running sequence on a borrowed channel."""

    def __init__(
        self, channels: Channels, channel: pika.channel.Channel, make_steps: ChannelSteps, done: Done
    ) -> None:
        self._channels = channels
        self._channel = channel
        self._steps = make_steps(channel)
        self._done = done
        self._has_ended = False
        self._set_timer()

    def _set_timer(self) -> None:
        connection = self._channels.connection
        self._timer = connection.later(STEP_TIMEOUT_S, partial(self._too_late, connection.received_bytes))

    def advance(self, answer: Any) -> None:
        """Begin the next step, with the answer to the previous one."""
        if self._has_ended:
            return
        self._channels.connection.cancel(self._timer)
        self._set_timer()
        try:
            self._steps.send(answer)(callback=self.advance)
        except StopIteration:
            self.end(None)
        except (pika.exceptions.AMQPError, MsgConnectionError) as e:
            self.end(e)

    def end(self, error: BaseException | None) -> None:
        """End the sequence, unless it has ended. Its channel is free for others."""
        if not self._has_ended:
            self._has_ended = True
            self._channels.connection.cancel(self._timer)
            self._channels.give_back(self._channel)
            self._done(error)

    def _too_late(self, received_bytes: int) -> None:
        if self._channels.connection.received_bytes - received_bytes > DOWNLOAD_BYTES:
            self._set_timer()
            return
        if self._channel.is_open:  # the channel cannot be reused, since its answer may still arrive
            self._channel.close()
        self.end(TimeoutError("the broker does not answer"))


class QueueOwner(Protocol):
    """A user of a connection that has queues: the process, or an actor. For the connection's thread."""

    def make_queues(self, admin: pika.channel.Channel) -> Steps:
        """Declare the queues, and consume them on channels of `Operations.open_channel`."""

    def queues_ready(self) -> None:
        """Learn that the queues are ready. See `Operations.again` for later times."""

    def queues_lost(self) -> None:
        """Learn that the queues were lost, and will be declared again. Their channels are closed."""


class _Waiting(NamedTuple):
    make_steps: ChannelSteps
    done: Done
    #: whether to run the sequence again if the queues are lost before its end
    repeat: bool


class Operations:
    """The operations of the owner of some queues.

    The first ones declare the queues, again whenever one is lost. The others wait until the queues are ready,
    and run one after the other.
    """

    def __init__(self, channels: Channels, user: str) -> None:
        """``user`` names the owner in errors and logs."""
        self.channels = channels
        self._connection = channels.connection
        self._user = user
        #: must be set before the queues are declared
        self.owner: QueueOwner
        #: set when the owner leaves, so that lost queues are not declared again
        self.leaving = False
        self._stopped = False
        self._first = threading.Event()
        self._error: BaseException | None = None
        #: the outage that has interrupted the first declarations, and the time that is left for them
        self._outage: tuple[BaseException, Deadline] | None = None
        # below: only in the connection's thread
        self.ready = False
        #: whether the queues have been ready before
        self.again = False
        #: number of attempts to declare the queues. Only the latest one continues.
        self._attempt = 0
        #: names of queues that exist with the arguments of an earlier version, and are used as they are
        self.old_queues: set[str] = set()
        self._channels: list[pika.channel.Channel] = []
        self._waiting: deque[_Waiting] = deque()
        self._is_running = False
        #: true from the turn of `stop` on, whose callback waits for the earlier sequences
        self._is_ending = False
        self._after_last: Callable[[], None] | None = None

    # any thread

    def wait_for_queues(self) -> None:
        """Wait until the queues are ready, if necessary on a new connection.

        Raises:
            MsgConnectionError: the broker refuses them, or does not answer, or does not return.
        """
        while not self._first.wait(CHECK_S):
            if self._outage is not None and not self._awaits_return and not self._connection.is_open:
                self._error, _ = self._outage
                break
        if self._error is not None:
            raise explain_refusal(self._user, self._error, self._connection.blocked) from self._error

    @property
    def _awaits_return(self) -> bool:
        """True for `FIRST_OUTAGE_S` after an outage has interrupted the first declarations."""
        return self._outage is not None and not self._outage[1].exhausted

    def run(self, make_steps: ChannelSteps, stop: StopDeadline) -> None:
        """Run a sequence and wait for its end, or until ``stop``. Does nothing after :meth:`stop`.

        Raises:
            MsgConnectionError: the broker refuses.
        """
        if self._stopped:
            return
        ended = threading.Event()
        errors: list[BaseException] = []

        def done(error: BaseException | None) -> None:
            if error is not None:
                errors.append(error)
            ended.set()

        self.begin(make_steps, done)
        report = partial(Deadline().report, logger, "%s waits for the broker", self._user)
        self._connection.wait(ended, stop, report)  # never gives up
        if errors:
            text = f"the broker refused what {self._user} needs: {explain_queue(errors[0])}"
            raise MsgConnectionError(text) from errors[0]

    def run_out_of_turn(self, make_steps: ChannelSteps, stop: StopDeadline) -> None:
        """Work like :meth:`run`, for a sequence that depends on no other, and so need not wait for any.

        If it fails, :meth:`run` repeats it, which waits for a connection and explains a refusal.
        """
        ended = threading.Event()
        errors: list[BaseException | None] = []

        def done(error: BaseException | None) -> None:
            errors.append(error)
            ended.set()

        if self.ready and not self._stopped:
            self._connection.post(self.channels.run, make_steps, done)
            self._connection.wait(ended, stop)
        if errors != [None]:
            self.run(make_steps, stop)

    def run_if_ready(self, make_steps: ChannelSteps, stop: StopDeadline) -> None:
        """Run a sequence and wait for its end, or do nothing if there is no connection."""
        if self.ready:
            ended = threading.Event()
            self.begin(make_steps, lambda _: ended.set(), repeat=False)
            self._connection.wait(ended, stop)

    def begin(self, make_steps: ChannelSteps, done: Done, *, repeat: bool = True) -> None:
        """Run a sequence without waiting. ``done(error)`` is called in the connection's thread."""
        self._connection.post(self._add, _Waiting(make_steps, done, repeat))

    def stop(self, then: Callable[[], None]) -> None:
        """Accept no more sequences, and call ``then`` in the connection's thread after the earlier ones.

        So an actor leaves completely even if it no longer waits for that. Without queues, they are dropped.
        """
        self._stopped = True
        self._connection.post(self._end, then)

    # in the connection's thread: the queues

    def connected(self) -> None:
        """Declare the queues after a connection was opened."""
        if not self.leaving:
            self._attempt += 1
            self.channels.run(
                partial(self._make_queues, self._attempt), partial(self._made_queues, self._attempt)
            )

    def disconnected(self) -> None:
        """Report the loss of the queues. Other sequences wait until they are ready again."""
        self.ready = False
        self._attempt += 1
        self.old_queues.clear()
        channels, self._channels = self._channels, []
        for channel in channels:
            if channel.is_open and channel.connection.is_open:
                channel.close()
        self.owner.queues_lost()

    def start_over(self, reason: object, delay_s: float = 0.0) -> None:
        """Declare all queues again, since one of them was lost."""
        if self.leaving:  # this also ends the consumers
            return
        logger.warning("%s declares its queues again: %s", self._user, reason)
        self.disconnected()
        self._connection.later(delay_s, partial(self._try_again, self._attempt))

    def _try_again(self, attempt: int) -> None:
        if attempt == self._attempt:
            self.connected()

    def open_channel(self, *, callback: Callable[[pika.channel.Channel], Any]) -> None:
        """Open a channel for the consumers of the queues. This is a step of `QueueOwner.make_queues`."""
        attempt = self._attempt

        def opened(channel: pika.channel.Channel) -> None:
            if attempt == self._attempt:
                self._channels.append(channel)
                channel.add_on_close_callback(self._closed)
                channel.add_on_cancel_callback(
                    lambda frame: self.start_over(f"one was deleted ({frame.method})")
                )
            else:
                channel.close()
            callback(channel)

        self.channels.take(opened)

    def _make_queues(self, attempt: int, admin: pika.channel.Channel) -> Steps:
        """Declare the queues. This ends at the next step if a later attempt has begun."""
        steps, answer = self.owner.make_queues(admin), None
        while attempt == self._attempt:
            try:
                step = steps.send(answer)
            except StopIteration:
                return
            answer = yield step

    def _made_queues(self, attempt: int, error: BaseException | None) -> None:
        if attempt != self._attempt:
            return
        if error is None:
            self.ready = True
            self._first.set()
            self._next()
            self.owner.queues_ready()
            self.again = True
        elif self._take_over(error, partial(self._declare_again, attempt)):
            return
        elif not self.again and not self._connection.is_open and is_outage(error):
            self._outage = self._outage or (error, Deadline(FIRST_OUTAGE_S))  # `connected` begins again
        elif not self.again and not (self._awaits_return and inbox_in_use(error)):
            self._error = error
            self.disconnected()
            self._first.set()
        elif self._connection.is_open:
            self.start_over(error, RETRY_S)

    def _take_over(self, error: BaseException, then: Callable[[], None]) -> bool:
        """If the error is about a queue of an earlier version, solve this, and call ``then``.

        Such a queue is used as it is. However, an inbox must be classic, for its exclusive consumer, and the
        queues of a cluster must be replicated. An inbox of the wrong type is replaced if it is empty.
        """
        queue, argument = other_arguments(error)
        if not queue or queue in self.old_queues:
            return False
        has_other_type = argument == "x-queue-type"
        if has_other_type and self._connection.on_cluster:
            return False
        self.old_queues.add(queue)
        if has_other_type and queue.endswith(".@inbox"):
            attempt = self._attempt

            def deleted(refused: BaseException | None) -> None:
                if refused is None:
                    self.old_queues.discard(queue)
                    then()
                else:
                    self._made_queues(attempt, error)

            self.channels.run(delete_unused(queue), deleted)
        else:
            then()
        return True

    def _declare_again(self, attempt: int) -> None:
        if attempt == self._attempt:
            old = set(self.old_queues)
            self.disconnected()
            self.old_queues |= old
            self.connected()

    def _closed(self, channel: pika.channel.Channel, reason: BaseException) -> None:
        """Handle a channel that the broker closed: it refused a consumer, or an acknowledgement was late."""
        if channel not in self._channels or not channel.connection.is_open:
            return
        if self.ready:
            self.start_over(reason)
        else:
            self._made_queues(self._attempt, reason)

    # in the connection's thread: other sequences

    def _add(self, sequence: _Waiting) -> None:
        if self._is_ending or not (sequence.repeat or self.ready):
            sequence.done(None)
        else:
            self._waiting.append(sequence)
            self._next()

    def _next(self) -> None:
        if self._waiting and self.ready and not self._is_running:
            self._is_running = True
            self.channels.run(self._waiting[0].make_steps, self._ended)
        elif self._after_last is not None and not (self._waiting and self.ready):
            then, self._after_last = self._after_last, None
            while len(self._waiting) > self._is_running:
                self._waiting.pop().done(None)
            then()

    def _ended(self, error: BaseException | None) -> None:
        self._is_running = False
        if error is not None and self._take_over(error, self._next):
            return
        is_lost = not self.ready or not self._connection.is_open
        refused = reply_code(error) not in (
            0,
            PRECONDITION_FAILED,
        )  # this is the reason for a late acknowledgement
        if error is not None and is_lost and not refused and self._waiting[0].repeat and not self._stopped:
            return  # it will run again when the queues are ready
        self._waiting.popleft().done(error)
        self._next()

    def _end(self, then: Callable[[], None]) -> None:
        self._is_ending, self._after_last = True, then
        self._next()
