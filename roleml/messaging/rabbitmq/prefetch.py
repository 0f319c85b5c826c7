"""The consumers of a channel, with limits for what the broker sends ahead.

AMQP fixes the prefetch count of a consumer at its start. So a `Window` grows by a further consumer of the
same queue. A queue keeps its order among the consumers of one channel.
"""

from __future__ import annotations

import uuid
from collections.abc import Callable
from functools import partial
from typing import Any

import pika.channel

from roleml.messaging.rabbitmq.operations import Operations
from roleml.messaging.rabbitmq.redeliveries import Acks, Line, Window
from roleml.messaging.rabbitmq.steps import Steps, consume, together

#: pika's callback for a delivery
Take = Callable[[Any, Any, Any, bytes], None]
#: calls its argument when a window may grow
Schedule = Callable[[Callable[[], None]], None]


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
        #: the tag of a queue's first consumer -> those of the further ones
        self._further: dict[str, list[str]] = {}

    def prepare(
        self, queue: str, tag: str, take: Take, *, has_window: bool, schedule: Schedule | None = None
    ) -> Take:
        """Set the limit for the channel's next consumer, and return the callback that it must use.

        This takes a round trip, beside which other channels can work. An exclusive consumer has no window.
        """
        self._set_prefetch(self._line.first_window if has_window else self._widest)
        return self._through_window(queue, tag, take, schedule) if has_window else take

    def cancel(self, tag: str) -> Steps:
        """Stop consuming a queue."""
        tags = [*self._further.pop(tag, ()), tag]
        yield together(*(partial(self._channel.basic_cancel, each) for each in tags))

    def count(self, tag: str) -> int:
        """Return the number of consumers of the queue whose first consumer has this tag."""
        return 1 + len(self._further.get(tag, ())) if tag in self._channel.consumer_tags else 0

    def await_deliveries(self, *, callback: Callable[[Any], Any]) -> None:
        """Make a round trip without an effect, whose answer follows the channel's earlier deliveries."""
        self._channel.basic_qos(prefetch_count=self._prefetch, callback=callback)

    def _through_window(self, queue: str, tag: str, take: Take, schedule: Schedule | None) -> Take:
        further = self._further[tag] = []

        def add_consumer(prefetch: int | None, _: pika.channel.Channel) -> Steps:
            if self._channel.is_open and self._further.get(tag) is further:
                self._set_prefetch(prefetch or self._widest)
                further.append(f"{uuid.uuid4().hex[:8]}+{tag}".encode()[:255].decode(errors="ignore"))
                yield from consume(self._channel, queue, window.take, consumer_tag=further[-1])

        def widen(prefetch: int | None) -> None:
            begin = partial(self._operations.begin, partial(add_consumer, prefetch), check_widened)
            if schedule is None:
                begin()
            else:
                schedule(begin)

        def check_widened(error: BaseException | None) -> None:
            if error is not None and self._channel.is_open:  # a full window would block the queue
                self._operations.start_over(error)

        window = Window(self._prefetch, tag, take, widen, self._acks, self._line)
        return window.take

    def _set_prefetch(self, count: int) -> None:
        if count != self._prefetch:
            self._prefetch = count
            self._channel.basic_qos(prefetch_count=count)  # pika holds later operations until the answer
