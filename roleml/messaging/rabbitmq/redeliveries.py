"""Records of received messages. They prevent duplicates, and replace lost replies.

After a lost connection, the broker redelivers unacknowledged messages (`Acks`). A task is acknowledged when
the broker has stored its result. The `Ledger` decides about each delivery of a task:

::

    first delivery                 -> RUN
    redelivery, it runs here       -> HOLD         the connection was lost: hold this delivery instead
    redelivery, it is finished     -> DROP         only the acknowledgement was lost
    any delivery, it was cancelled -> DROP
    redelivery, it made progress   -> REQUEUE      an earlier process died during the task, not because of it
    redelivery, it had to wait     -> REQUEUE      an earlier process died in another's trial: see `trials`
    redelivery, unknown here       -> COUNT        an earlier process died with it: requeue a copy that counts
    a copy with too many deaths    -> DEAD_LETTER

Small replies to other requests are not written to the broker's disk, since this would double the time of a
call. So a killed broker may lose a confirmed reply. Callers then ask for the outcome of their requests, and
get the reply again.

A `Window` limits what is on its way from a queue, and would be delivered again if the `Line` broke.
"""

from __future__ import annotations

import math
import time
from collections import OrderedDict, deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum
from itertools import pairwise
from typing import Any

import pika.channel

from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.publisher import AHEAD_S, LARGE_BYTES, SHARE_AT_RISK, Outgoing
from roleml.messaging.rabbitmq.validation import Incoming
from roleml.messaging.transport import MAX_CRASHES

#: Limits for the recorded messages, requests and tasks, each.
REMEMBERED = 20_000
#: Limit for the kept replies. A broker has fewer that are confirmed but not delivered.
KEPT_REPLIES = 1_000
#: Larger replies are not kept, but written to the broker's disk.
SMALL_REPLY_BYTES = 4_096

#: (actor that created an id, id). Ids can be guessed, so an actor must not be able to use those of others.
Key = tuple[str, str]


class Recent(OrderedDict[Key, Any]):
    """The latest entries of a table. (Deleting the first entry of a dict is slow.)"""

    def __init__(self, size: int = REMEMBERED) -> None:
        super().__init__()
        self._size = size

    def record(self, key: Key, value: Any = None) -> None:
        self[key] = value
        if len(self) > self._size:
            self.popitem(last=False)

    def add_if_new(self, key: Key) -> bool:
        """Record a key. Return false if it is recorded already."""
        if key in self:
            return False
        self.record(key)
        return True


class Decision(Enum):
    """The decision about a delivery of a task."""

    RUN = "run"
    HOLD = "hold"
    DROP = "drop"
    REQUEUE = "requeue"
    COUNT = "count"
    DEAD_LETTER = "dead-letter"


class Outcome(Enum):
    """The outcome of a request without a kept reply."""

    UNKNOWN = "it has not arrived"
    RUNNING = "it has no reply yet"
    REPLIED = "the reply was sent, but is not kept"


@dataclass(eq=False, slots=True)
class Held:
    """A task that is not acknowledged until the broker has stored its result."""

    #: the original message, without the chunks of a large body
    message: Incoming
    acks: Acks
    #: delivery tags of the message and its chunks
    tags: list[int]
    #: whether the result was sent
    replied: bool = False


class Ledger:
    """The messages, requests and tasks that an actor has received. Thread-safe."""

    def __init__(self, remembered: int = REMEMBERED, kept: int = KEPT_REPLIES) -> None:
        self._messages = Recent(remembered)
        self._requests = Recent(remembered)
        self._replies = Recent(kept)
        self._tasks: dict[Key, Held] = {}
        self._finished = Recent(remembered)
        self._crashes: dict[Key, int] = {}
        self._survived: set[Key] = set()
        #: apart from the answered requests, which must not displace one that runs for long
        self._running = Recent(remembered)
        #: the tasks whose copies the broker has yet to confirm
        self.requeuing: set[Key] = set()
        #: the requests that `lost_requests` searches; false for a task that has been delivered meanwhile
        self.missing: dict[Key, bool] = {}

    def add_if_new(self, message: Key) -> bool:
        """Record a message. Return false for a duplicate."""
        return self._messages.add_if_new(message)

    # requests other than tasks

    def begin(self, request: Key) -> None:
        """Record a request. It has no reply yet."""
        if request[1] and request not in self._requests:
            self._running.record(request)

    def reply(self, request: Key, reply: Outgoing | None) -> None:
        """Record that the reply was sent, and keep it unless it is None."""
        if request in self._running:
            if reply is not None:
                self._replies.record(request, reply)
            self._requests.record(request, Outcome.REPLIED)
            self._running.pop(request, None)

    def is_running(self, request: Key) -> bool:
        return request in self._running

    def outcome(self, request: Key) -> Outgoing | Outcome:
        """Return the reply, if it is kept."""
        if request in self._running:
            return Outcome.RUNNING
        reply: Outgoing | None = self._replies.get(request)
        return reply or self._requests.get(request, Outcome.UNKNOWN)

    # tasks

    def survive(self, tasks: Iterable[Key]) -> None:
        """Do not count the next redelivery of these tasks as a death: they made progress before it."""
        self._survived.update(tasks)

    def decide(
        self,
        task: Key,
        *,
        redelivered: bool,
        crashes: int,
        is_excused: bool = False,
        limit: int = MAX_CRASHES,
    ) -> Decision:
        """Decide about a delivery of a task. Its message has the number of earlier ``crashes``.

        The last death does not count for a task that ``is_excused``. At the ``limit``, it is dead-lettered.
        """
        if task in self.missing:
            self.missing[task] = False
        if task in self._tasks:
            return Decision.HOLD
        if task in self._finished:
            return Decision.DROP
        # A process may die before it has released the delivery that its copy replaces. Of several copies,
        # only the one with the most deaths counts.
        counted = self._crashes.get(task, 0)
        if redelivered and task in self._survived:
            self._survived.discard(task)
            return Decision.REQUEUE
        if crashes < counted:
            return Decision.DROP
        if redelivered and is_excused:
            return Decision.REQUEUE
        if redelivered:
            self._crashes[task] = crashes + 1
            return Decision.COUNT
        self._crashes.pop(task, None)
        if crashes < limit:
            return Decision.RUN
        self._finished.record(task)
        return Decision.DEAD_LETTER

    def hold(self, task: Key, held: Held) -> None:
        """Record a running task. An earlier delivery of it is replaced."""
        before = self._tasks.get(task)
        if before is not None:
            held.replied = before.replied
            if before.acks is held.acks:
                before.acks.release(before.tags[:1])
                held.tags += before.tags[1:]  # the caller has repeated the message, but not all chunks
        self._tasks[task] = held

    def has_arrived(self, task: Key) -> bool:
        return task in self._tasks or task in self._finished

    def has_task(self, task: Key) -> bool:
        """Return true if a task is in this process, and the broker has not stored its result yet."""
        return task in self._tasks or task in self.requeuing

    def held(self, task: Key) -> Held | None:
        return self._tasks.get(task)

    def give_up(self) -> list[Held]:
        """Remove and return the tasks without a result, in order of arrival, since the actor is leaving."""
        held = {task: each for task, each in self._tasks.items() if not each.replied}
        for task in held:
            del self._tasks[task]
        return list(held.values())

    def cancel(self, task: Key) -> None:
        """Drop a task, including later deliveries."""
        self._finished.record(task)
        self.finish(task)

    def finish(self, task: Key) -> None:
        """Acknowledge a task whose result is stored, in the connection's thread. Ignore unknown tasks."""
        held = self._tasks.pop(task, None)
        if held is not None:
            self._finished.record(task)
            held.acks.release(held.tags)


ACK_EVERY = 32
ACK_AFTER_S = 0.05


class Acks:
    """The acknowledgements of a channel. For the connection's thread.

    After the channel was closed, this does nothing, since the broker redelivers the messages.
    """

    def __init__(self, connection: Connection, channel: pika.channel.Channel, *, first: bool = True) -> None:
        self._connection = connection
        self._channel = channel
        #: whether it is the first channel of its consumer: then redelivered messages come from an earlier
        #: process
        self.first = first
        self._done: list[int] = []
        self._held: dict[int, bool] = {}  # in order
        self._has_timer = False

    def done(self, tag: int) -> None:
        """Acknowledge a message soon."""
        self._done.append(tag)
        if len(self._done) >= ACK_EVERY:
            self.flush()
        elif not self._has_timer:
            self._has_timer = True
            self._connection.later(ACK_AFTER_S, self._flush_late)

    def hold(self, tag: int) -> None:
        """Do not acknowledge a message until :meth:`release`."""
        self._held[tag] = True

    def is_held(self, tag: int) -> bool:
        return tag in self._held

    def release(self, tags: Iterable[int]) -> None:
        """Acknowledge held messages at once. Others are ignored."""
        for tag in tags:
            if self._held.pop(tag, False) and self._channel.is_open:
                self._channel.basic_ack(tag)

    def flush(self) -> None:
        """Acknowledge finished messages. Those before the first held one need only one acknowledgement."""
        done, self._done = self._done, []
        if not self._channel.is_open:
            return
        last, first_held = 0, next(iter(self._held), math.inf)
        for tag in done:
            if tag < first_held:
                last = tag
            else:
                self._channel.basic_ack(tag)
        if last:
            self._channel.basic_ack(last, multiple=True)

    def _flush_late(self) -> None:
        self._has_timer = False
        self.flush()


#: A line counts as steady again after this time without a lost connection.
STEADY_AFTER_S = 600.0
#: The first size of a window, in messages, on a steady and on an unsteady line.
FIRST_WINDOW, FIRST_UNSTEADY_WINDOW = 4, 2
#: The largest window. One for running tasks that would be larger is opened fully.
LARGEST_WINDOW = 256
#: A line is narrow if this number of chunks in a row have each arrived below this rate, 400 kbit/s.
NARROW_CHUNKS, NARROW_BYTES_PER_S = 2, 50_000


class Line:
    """The speed and stability of a process's consuming connection, judged by its chunks and its losses."""

    def __init__(self) -> None:
        #: the size of the chunks that have arrived on this connection
        self.chunk_bytes = 0
        self._earlier_chunk_bytes = 0
        self._lost_s = -math.inf
        self._unsteady_until_s = -math.inf
        #: the last two losses of connections that had carried chunks
        self._cuts_s = deque([-math.inf] * 2, maxlen=2)
        self._last_chunk_s = -math.inf
        self._slow_chunks = 0

    def record_chunk(self, nbytes: int) -> None:
        now = time.monotonic()
        is_slow = now - self._last_chunk_s > nbytes / NARROW_BYTES_PER_S
        self._slow_chunks = self._slow_chunks + 1 if is_slow else 0
        self._last_chunk_s = now
        self.chunk_bytes += nbytes

    def record_loss(self) -> None:
        now = time.monotonic()
        if self.chunk_bytes or now - self._lost_s < STEADY_AFTER_S:
            self._unsteady_until_s = now + STEADY_AFTER_S
        if self.chunk_bytes:
            self._cuts_s.append(now)
        self._lost_s = now
        self._earlier_chunk_bytes = self.chunk_bytes
        self.chunk_bytes = 0

    @property
    def is_unsteady(self) -> bool:
        """True if it has lately lost a connection that had carried chunks, or two of any kind."""
        return time.monotonic() < self._unsteady_until_s

    @property
    def keeps_breaking(self) -> bool:
        """True if it has lately lost two connections that had carried chunks."""
        return time.monotonic() - self._cuts_s[0] < STEADY_AFTER_S

    @property
    def is_narrow(self) -> bool:
        """True if it is so slow that the broker may hang up, unless a `Window` stays small."""
        return self._slow_chunks >= NARROW_CHUNKS

    @property
    def first_window(self) -> int:
        return FIRST_UNSTEADY_WINDOW if self.is_unsteady else FIRST_WINDOW

    @property
    def most_bytes_ahead(self) -> float:
        """The bytes that the next cut may waste."""
        if not self.is_unsteady:
            return math.inf
        return SHARE_AT_RISK * max(self.chunk_bytes, self._earlier_chunk_bytes)


class Window:
    """The number of unacknowledged messages that the broker may send from one queue.

    Without it, the broker writes a whole body to the socket at once. On a slow line, all other messages then
    wait behind that, and the broker hangs up if the socket stays full for 30 s.

    It grows to the number of messages that pass in `AHEAD_S`. The broker counts messages, not bytes. So a
    queue that alternates between many small messages and large ones needs a window that also shrinks.

    Held messages fill the window of the consumer that got them. The next consumer begins with an empty one.
    """

    def __init__(
        self,
        size: int,
        consumer_tag: str,
        take: Callable[[Any, Any, Any, bytes], None],
        resize: Callable[[int | None], None],
        acks: Acks,
        line: Line,
        *,
        may_shrink: bool = False,
    ) -> None:
        """``resize(size)`` must replace the consumer, and call `restart`. None opens the window fully."""
        self._queue_tag = consumer_tag
        self._take = take
        self._resize = resize
        self._may_shrink = may_shrink
        self._acks = acks
        self._line = line
        self._large_arrivals_s = deque[float](maxlen=FIRST_WINDOW)
        self._small_arrivals_s = deque[float](maxlen=LARGEST_WINDOW)
        self.restart(consumer_tag, size)

    def restart(self, consumer_tag: str, size: int | None) -> None:
        """Continue with a new consumer. Its prefetch count is ``size``, or None if it needs no window."""
        #: the consumer whose deliveries count; None while it is being replaced, or if the window is open
        self._consumer_tag = None if size is None else consumer_tag
        self._size = size or 0
        self._held: list[int] = []
        #: the number of large messages that should be on their way; None until one has arrived
        self._timely: int | None = None

    def take(self, channel: Any, method: Any, properties: Any, body: bytes) -> None:
        """Pass a delivery on, and resize the window if it does not fit the line."""
        counts = method.consumer_tag == self._consumer_tag
        method.consumer_tag = self._queue_tag
        self._take(channel, method, properties, body)
        if not self._size:
            return
        is_held = self._acks.is_held(method.delivery_tag)
        is_large = len(body) > LARGE_BYTES
        if is_large:
            self._large_arrivals_s.append(time.monotonic())
        elif not is_held:
            self._small_arrivals_s.append(time.monotonic())
        if self._held:
            self._held = list(filter(self._acks.is_held, self._held))
        if is_held and counts:
            self._held.append(method.delivery_tag)
        room = self._size - len(self._held)
        if room < 2 * ACK_EVERY:  # the broker would wait for a batch of acknowledgements
            self._acks.flush()
        if counts and is_large:
            self._timely = self._measure_large(len(body))
        if counts and (is_large or is_held or room < LARGEST_WINDOW):
            self._adjust(room, is_large=is_large)

    def _adjust(self, room: int, *, is_large: bool) -> None:
        timely = min(LARGEST_WINDOW, (self._timely or 0) + self._count_small())
        # The largest window cannot grow, so it is replaced early enough to keep a fast line busy.
        available = room if self._size == LARGEST_WINDOW else self._size
        if room <= 0 and self._timely is None:  # any number of tasks may be running
            size = self._size * (2 if self._size <= FIRST_WINDOW else 8)
            self._ask_for(size if size <= LARGEST_WINDOW else None)
        elif room <= 0 or timely >= 2 * available or timely == LARGEST_WINDOW > self._size:
            self._ask_for(min(LARGEST_WINDOW, max(timely, self._size * 3 // 2)))
        elif self._may_shrink and is_large and self._is_far_too_wide(timely):
            self._ask_for(max(timely, self._line.first_window))

    def _is_far_too_wide(self, timely: int) -> bool:
        """Return true if a quarter of the size would do. One pause, such as a round trip, does not count."""
        if self._size <= max(FIRST_WINDOW, 4 * timely):
            return False
        gaps_s = (later - earlier for earlier, later in pairwise(self._large_arrivals_s))
        return all(gap_s * self._size > 4 * AHEAD_S for gap_s in gaps_s)

    def _ask_for(self, size: int | None) -> None:
        self._consumer_tag = None
        self._resize(size)

    def _measure_large(self, nbytes: int) -> int:
        """Return how many large messages of this size should be on their way, or 0 if that is unknown."""
        arrivals_s = self._large_arrivals_s
        if len(arrivals_s) < FIRST_WINDOW:
            return 0
        each_s = max(1e-6, (arrivals_s[-1] - arrivals_s[0]) / (len(arrivals_s) - 1))
        return int(min(AHEAD_S / each_s, self._line.most_bytes_ahead / nbytes))

    def _count_small(self) -> int:
        """Return the number of small messages that have passed within `AHEAD_S`."""
        arrivals_s, oldest_s = self._small_arrivals_s, time.monotonic() - AHEAD_S
        while arrivals_s and arrivals_s[0] < oldest_s:
            arrivals_s.popleft()
        return len(arrivals_s)
