"""The consumers of a channel, with limits for what the broker sends ahead.

AMQP fixes the prefetch count of a consumer at its start. So a `Window` is resized by replacing its consumer,
and a queue never has more than one. Messages that were on their way to the old consumer still arrive, in
order, and can be acknowledged later.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from typing import Any

import pika.channel

from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.redeliveries import Acks, Line, Window
from roleml.messaging.rabbitmq.steps import Steps, consume

#: pika's callback for a delivery
Take = Callable[[Any, Any, Any, bytes], None]
#: calls its argument when a window may grow
Schedule = Callable[[Callable[[], None]], None]


@dataclass(eq=False)
class _Consumer:
    """The current consumer of a queue."""

    queue: str
    tag: str


class Consumers:
    """The consumers of one channel. For the connection's thread."""

    def __init__(
        self, channel: pika.channel.Channel, acks: Acks, line: Line, operations: Operations, widest: int
    ) -> None:
        """``widest`` is the prefetch count without a window. With 0, there is no limit."""
        self._channel = channel
        self._acks = acks
        self._line = line
        self._operations = operations
        self._widest = widest
        self._prefetch = 0
        #: by the tag of a queue's first consumer, which identifies the queue
        self._consumers: dict[str, _Consumer] = {}
        #: The first tags whose consumers a resize has replaced. pika reserves a tag that is cancelled without
        #: waiting, so a later consumer of that queue needs another.
        self._reserved_tags: set[str] = set()

    def prepare(
        self,
        queue: str,
        tag: str,
        take: Take,
        *,
        has_window: bool,
        schedule: Schedule | None = None,
        may_shrink: bool = False,
    ) -> Take:
        """Set the limit for the channel's next consumer, and return the callback that it must use.

        This takes a round trip, beside which other channels can work. An exclusive consumer has no window.
        Unless the queue is new to this channel, the consumer must also use the tag from `current_tag`.
        """
        self._set_prefetch(self._line.first_window if has_window else self._widest)
        consumer = self._consumers[tag] = _Consumer(queue, tag)
        if not has_window:
            return take
        if tag in self._reserved_tags:
            consumer.tag = _successor_of(tag)
        return self._through_window(tag, consumer, take, schedule, may_shrink=may_shrink)

    def current_tag(self, tag: str) -> str:
        """Return the tag by which the broker knows the consumer of the queue that `tag` identifies."""
        return self._consumers[tag].tag

    def cancel(self, tag: str) -> Steps:
        """Stop consuming a queue."""
        consumer = self._consumers.pop(tag, None)
        yield partial(self._channel.basic_cancel, tag if consumer is None else consumer.tag)

    def consumes(self, tag: str) -> bool:
        """Return true if there is a consumer of the queue whose first consumer had this tag."""
        return tag in self._consumers and self._consumers[tag].tag in self._channel.consumer_tags

    def queue_of(self, tag: str) -> str | None:
        """Return the queue whose first consumer had this tag, or None if it is not consumed."""
        return self._consumers[tag].queue if self.consumes(tag) else None

    def await_deliveries(self, *, callback: Callable[[Any], Any]) -> None:
        """Make a round trip without an effect, whose answer follows the channel's earlier deliveries."""
        self._channel.basic_qos(prefetch_count=self._prefetch, callback=callback)

    def _through_window(
        self, tag: str, consumer: _Consumer, take: Take, schedule: Schedule | None, *, may_shrink: bool
    ) -> Take:
        def replace_consumer(prefetch: int | None, _: pika.channel.Channel) -> Steps:
            if not self._channel.is_open or self._consumers.get(tag) is not consumer:
                return
            if self._operations.channels.connection.on_cluster:
                # A replicated queue takes back what is on its way. That must be over first, for the order.
                yield partial(self._channel.basic_cancel, consumer.tag)
                self._set_prefetch(prefetch or self._widest)
            else:  # without a pause, in which another process could take the inbox
                self._set_prefetch(prefetch or self._widest)
                self._channel.basic_cancel(consumer.tag)
                self._reserved_tags.add(tag)
            consumer.tag = _successor_of(tag)
            window.restart(consumer.tag, prefetch)
            yield from consume(self._channel, consumer.queue, window.take, consumer_tag=consumer.tag)

        def resize(prefetch: int | None) -> None:
            begin = partial(self._operations.begin, partial(replace_consumer, prefetch), check_resized)
            if schedule is None:
                begin()
            else:
                schedule(begin)

        def check_resized(error: BaseException | None) -> None:
            if error is not None and self._channel.is_open:  # a full window would block the queue
                self._operations.start_over(error)

        window = Window(self._prefetch, tag, take, resize, self._acks, self._line, may_shrink=may_shrink)
        window.restart(consumer.tag, self._prefetch)
        return window.take

    def _set_prefetch(self, count: int) -> None:
        if count != self._prefetch:
            self._prefetch = count
            self._channel.basic_qos(prefetch_count=count)  # pika holds later operations until the answer


def _successor_of(tag: str) -> str:
    """Return a new tag for a later consumer of the queue that `tag` identifies."""
    return f"{uuid.uuid4().hex[:8]}+{tag}".encode()[:255].decode(errors="ignore")
