"""Events that wait for the rest of their bodies, and the later events of their sources."""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial

from roleml.messaging.exceptions import DecodeError
from roleml.messaging.rabbitmq.bindings import Subscriptions
from roleml.messaging.rabbitmq.chunks import BODY_MISSING_S, OVER, Chunks
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.large_bodies import Check, Reference
from roleml.messaging.rabbitmq.redeliveries import Recent
from roleml.messaging.rabbitmq.validation import Incoming

logger = logging.getLogger("roleml.messaging.rabbitmq")


class LargeEvents:
    """The events of a process whose sources keep their bodies. For the consuming connection's thread."""

    def __init__(
        self,
        chunks: Chunks,
        subscriptions: Subscriptions,
        connection: Connection,
        send_check: Callable[[Check], None],
    ) -> None:
        self._chunks = chunks
        self._subscriptions = subscriptions
        self._connection = connection
        self._send_check = send_check
        #: source actor -> its events, of which the first lacks a part of its body
        self.waiting: dict[str, deque[Incoming]] = {}
        self._seen = Recent(OVER)
        self._has_timer = False

    def deliver(self, event: Incoming) -> None:
        """Deliver an event once: after the earlier ones of its source, and when its body has arrived."""
        source = event.envelope.source[0]
        reference = Reference.of(event.headers)
        if reference is not None and not self._seen.add_if_new((source, reference.transfer)):
            return
        events = self.waiting.setdefault(source, deque())
        events.append(event.within_budget())
        if len(events) == 1:
            self._advance(source)
            self._set_timer()

    def _advance(self, source: str) -> None:
        events = self.waiting[source]
        while events:
            envelope, headers, _ = events[0]
            try:
                if Reference.of(headers) is None:
                    body = events[0].to_body()
                else:
                    transfer = self._chunks.take(source, headers)
                    if transfer is None:
                        self._chunks.wait(source, headers, partial(self._advance, source))
                        return
                    body = transfer.data.waiting_body()
                self._subscriptions.deliver(envelope, headers, body)
            except DecodeError as error:
                logger.warning("an event %s of %s was lost: %s", envelope.channel, source, error)
            events.popleft()
        del self.waiting[source]

    def _set_timer(self) -> None:
        if self.waiting and not self._has_timer:
            self._has_timer = True
            self._connection.after(BODY_MISSING_S, self._look_for_bodies)

    def _look_for_bodies(self) -> None:
        for source, events in self.waiting.items():
            reference = Reference.of(events[0].headers)
            if reference is not None:
                self._send_check(Check(reference.transfer, source, reference.size))
        self._has_timer = False
        self._set_timer()
