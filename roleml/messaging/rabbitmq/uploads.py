"""The copies of large bodies that a sender keeps, from which a receiver can get missing chunks.

A receiver may acknowledge the chunks of a task early, so each task with chunks has a copy until its result.
The copies count for the `budget`.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from functools import partial

from roleml.messaging.budget import copy_within_budget
from roleml.messaging.codec import Body
from roleml.messaging.exceptions import DecodeError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.chunks import STALLED_S, note_to, split
from roleml.messaging.rabbitmq.connection import Connection
from roleml.messaging.rabbitmq.large_bodies import Lost, Resend, Sending
from roleml.messaging.rabbitmq.publisher import Outgoing, Publisher, Upload
from roleml.messaging.rabbitmq.redeliveries import Recent
from roleml.shared.deadline import StopDeadline

#: Subscribers do not confirm events. This number of the latest large ones is kept for each channel.
KEPT_EVENTS = 2
#: A receiver's line counts as fast for this time after its `Speed` note.
FAST_FOR_S = 600.0
#: Such receivers usually have a body within this time after its upload, which saves the copy.
ARRIVAL_S = 0.5

#: (receiver of a message, id of its request)
Use = tuple[str, str]


@dataclass(eq=False)
class Served:
    """A request for chunks that is being answered."""

    request: Resend
    #: whether some of its chunks have yet to reach the broker
    is_uploading: bool = False
    upload: Upload = field(default_factory=Upload)


@dataclass(eq=False)
class Kept:
    """A body that receivers may request again."""

    owner: str
    #: actor -> number of messages to it that use the body
    uses: Mapping[str, int] = field(default_factory=dict)
    #: messages whose receivers still need the body
    open: set[Use] = field(default_factory=set)
    #: the body of a task is kept until its result; others are dropped if their receivers are silent
    is_task: bool = False
    #: the exchange, if it is the body of an event
    exchange: str = ""
    #: whether all receivers have fast lines
    is_fast: bool = False
    dropped: threading.Event = field(default_factory=threading.Event)
    #: None during the first upload
    body: Body | None = None
    #: the last sign that a receiver needs it
    needed_s: float = math.inf
    #: actor -> its latest request, whose chunks are on their way
    served: dict[str, Served] = field(default_factory=dict)

    def is_for(self, actor: str) -> bool:
        """Return true if the actor may get it. Only subscribers know the id of an event's body."""
        if self.is_task:  # one receiver's task may be cancelled while another still needs the body
            return any(receiver == actor for receiver, _ in self.open.copy())
        return bool(self.exchange) or actor in self.uses


class Uploads:
    """Large bodies that the actors of this process have sent. Thread-safe."""

    def __init__(self, publisher: Publisher, connection: Connection) -> None:
        """The thread of the ``connection`` drops the bodies that nobody needs."""
        self._publisher = publisher
        self._connection = connection
        self._lock = threading.Lock()
        self._kept: dict[str, Kept] = {}
        self._of: dict[Use, str] = {}
        self._fast_until_s = Recent()
        self._has_timer = False

    def __len__(self) -> int:
        return len(self._kept)

    def record_speed(self, receiver: str, *, is_fast: bool) -> None:
        self._fast_until_s.record((receiver, ""), time.monotonic() + FAST_FOR_S if is_fast else 0.0)

    def are_fast(self, receivers: Iterable[str]) -> bool:
        """Return true if each of these actors has lately got a huge body quickly, and without a cut."""
        return all(self._fast_until_s.get((each, ""), 0.0) > time.monotonic() for each in receivers)

    def begin(self, transfer: str, kept: Kept) -> None:
        """Record a body that is about to be sent. Requests for it are ignored until :meth:`keep`."""
        with self._lock:
            self._kept[transfer] = kept
            self._of.update(dict.fromkeys(kept.open, transfer))
            if kept.exchange:
                events = [name for name, each in self._kept.items() if each.exchange == kept.exchange]
                for old in events[:-KEPT_EVENTS]:
                    self._forget(old)

    def keep(self, transfer: str, body: Body) -> None:
        """Copy a body that has been sent, unless it has been released meanwhile."""
        kept = self._kept.get(transfer)
        if kept is None or (kept.is_fast and not kept.is_task and kept.dropped.wait(ARRIVAL_S)):
            return
        kept.body = copy_within_budget(body)
        kept.needed_s = time.monotonic()
        self._connection.post(self._set_timer)

    def prolong(self, receiver: str) -> None:
        """Go on keeping the bodies for a receiver, which is still downloading."""
        with self._lock:
            for kept in self._kept.values():
                if kept.is_for(receiver):
                    kept.needed_s = max(kept.needed_s, time.monotonic())

    def release(self, receiver: str, request_id: str) -> None:
        """Record that a receiver no longer needs the body of a message. Unknown messages are ignored."""
        if not self._of:
            return
        with self._lock:
            transfer = self._of.pop((receiver, request_id), None)
            if transfer is not None:
                kept = self._kept[transfer]
                kept.open.discard((receiver, request_id))
                if receiver in kept.served and all(actor != receiver for actor, _ in kept.open):
                    self._publisher.withdraw(kept.served.pop(receiver).upload)
                if not kept.open:
                    self._forget(transfer)

    def release_all(self, owner: str) -> None:
        """Drop the bodies of an actor that has left."""
        with self._lock:
            for transfer in [name for name, kept in self._kept.items() if kept.owner == owner]:
                self._forget(transfer)

    def _set_timer(self) -> None:
        if self._kept and not self._has_timer:
            self._has_timer = True
            self._connection.after(STALLED_S, self._drop_unneeded)

    def _drop_unneeded(self) -> None:
        with self._lock:
            for transfer, kept in list(self._kept.items()):
                if not kept.is_task and time.monotonic() - kept.needed_s > STALLED_S:
                    self._forget(transfer)
        self._has_timer = False
        self._set_timer()

    def _forget(self, transfer: str) -> None:
        kept = self._kept.pop(transfer)
        kept.dropped.set()
        for use in kept.open:
            self._of.pop(use, None)

    def send_again(self, receiver: str, request: Resend) -> None:
        """Send the missing chunks to one receiver, in a new thread, once for each of its attempts.

        If the body is not kept here, tell the receiver.
        """
        kept = self._kept.get(request.transfer)
        if kept is None or kept.owner != request.owner or not kept.is_for(receiver):
            self._publisher.publish(note_to(receiver, request.owner, Lost(request.transfer)))
            return
        if kept.body is None:
            return
        self.prolong(receiver)
        served = kept.served.get(receiver)
        if served is None or served.request.attempt != request.attempt:
            with self._lock:
                served = kept.served[receiver] = Served(request)
            send = partial(self._send_again, kept, kept.body, receiver, served)
            threading.Thread(target=send, name="roleml-upload", daemon=True).start()
        elif served.is_uploading:
            self._publisher.publish(note_to(receiver, kept.owner, Sending(request.transfer)))

    def _send_again(self, kept: Kept, body: Body, receiver: str, served: Served) -> None:
        request = served.request

        def end_attempt() -> None:
            with self._lock:
                if kept.served.get(receiver) is served:
                    del kept.served[receiver]

        def take_returned(chunk: Outgoing) -> None:
            if chunk.refused and chunk.refusals:  # the publisher has given up, so no attempt would succeed
                self._publisher.publish(note_to(receiver, kept.owner, Lost(request.transfer)))
            end_attempt()

        def end_upload() -> None:
            served.is_uploading = False
            if not request.attempt:  # without a number, the next request may follow a new loss
                end_attempt()

        key, uses = topology.process_key(receiver), {receiver: kept.uses.get(receiver, 1)}
        try:
            body = body.loaded()
        except DecodeError:
            self._publisher.publish(note_to(receiver, kept.owner, Lost(request.transfer)))
            return
        missing = split(body, request.transfer, first=request.first, is_fast=kept.is_fast)
        following = next(missing, None)
        served.is_uploading = following is not None
        while following is not None and kept.served.get(receiver) is served:
            chunk, content = following
            following = next(missing, None)
            headers = chunk._replace(kept=True, uses=uses).headers(kept.owner)
            message = Outgoing(topology.CALL, key, headers, content, on_unroutable=take_returned)
            message.upload = served.upload
            if following is None:
                message.on_confirm = end_upload
            self._publisher.publish(message, stop=StopDeadline())
