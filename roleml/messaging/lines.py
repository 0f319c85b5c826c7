"""Connections that carry Python objects through a broker, as an `ObjectSocket` does within a machine.

Reading such an object runs code. So a message counts only if it is signed with the shared key.
"""

from __future__ import annotations

import pickle
import threading
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from queue import SimpleQueue
from typing import Any

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import DecodeError, MessagingError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.server import Request
from roleml.messaging.signing import Seals
from roleml.messaging.transport import Presence, open_transport
from roleml.shared.executors import Job, shared_pool
from roleml.shared.waiting import take

_OBJECTS = "objects"


@dataclass(frozen=True)
class _Signed:
    """A value that can only arrive as a pickle, whose signature the mailbox has therefore checked."""

    value: Any


class Line:
    """One end of a connection. Objects arrive in order, until it breaks. `Station.line_to` makes it."""

    def __init__(self, transmit: Callable[[list[bytes]], object]) -> None:
        self._transmit = transmit
        self._closed = False
        self._incoming: SimpleQueue[bytes | None] = SimpleQueue()
        self._outgoing: SimpleQueue[bytes | None] = SimpleQueue()
        self._writer = threading.Thread(target=self._write, name="roleml-line", daemon=True)
        self._writer.start()

    def send(self, value: Any) -> None:
        """Send an object, from any thread and without waiting. Raises `OSError` if the line is closed."""
        if self._closed:
            raise BrokenPipeError("the other end has left the broker")
        self._outgoing.put(pickle.dumps(value, protocol=5))

    def receive(self) -> Any:
        """Return the next object; for one thread. Raises `EOFError` at the end."""
        if (pickled := take(self._incoming)) is None:
            self._incoming.put(None)  # for the next call
            raise EOFError
        return pickle.loads(pickled)

    def close(self, timeout_s: float = 0.0) -> None:
        """Take no more objects, and wait this long for the arrival of those that were sent."""
        self._closed = True
        self._incoming.put(None)
        self._outgoing.put(None)
        if timeout_s:
            self._writer.join(timeout_s)

    def deliver(self, objects: list[bytes]) -> None:
        for each in objects:
            self._incoming.put(each)

    def _write(self) -> None:
        """Send all objects that wait as one message, each time when the one before has arrived."""
        waiting: list[bytes | None] = []
        while None not in waiting:
            waiting = [self._outgoing.get()]
            waiting += [self._outgoing.get() for _ in range(self._outgoing.qsize())]
            try:
                if objects := [each for each in waiting if each is not None]:
                    self._transmit(objects)
            except MessagingError:  # the reader reports the end
                self.close()
                return


class Station:
    """A name at a broker, with lines to other stations. A line breaks if the other station is lost.

    Args:
        answers: for each question, the function that answers it. It gets the name of the other station.
        receivers: for each question that has a content, the function that gets this content.
    """

    def __init__(
        self,
        url: str,
        name: str,
        key: bytes,
        answers: Mapping[str, Callable[[str], Any]],
        receivers: Mapping[str, Callable[[Any], None]] | None = None,
    ) -> None:
        self._receivers = receivers or {}
        self._answers = answers
        self._lines: dict[str, Line] = {}
        self._mailbox = Mailbox(
            open_transport(url, name), Codec(allow_pickle=True), shared_pool(), Seals(key)
        )
        self._mailbox.server.accept[Kind.CONTROL] = self._accept
        self._mailbox.on_presence(self._presence_changed)

    def __enter__(self) -> Station:
        """Connect. Raises what `Transport.start` raises."""
        self._mailbox.start()
        return self

    def __exit__(self, *_: object) -> None:
        for line in list(self._lines.values()):
            line.close()
        self._mailbox.transport.stop_deadline.shorten(5.0)
        self._mailbox.stop()

    def ask(self, other: str, question: str, content: Any = None) -> Any:
        """Return the answer of another station. Raises `MessagingError` if it is absent, or refuses."""
        me = self._mailbox.name, ""
        return _opened(self._mailbox.call(Kind.CONTROL, me, (other, ""), question, _Signed(content)))

    def line_to(self, other: str) -> Line:
        """Return a new line. The other station needs one to this station before anything is sent."""
        line = self._lines[other] = Line(lambda objects: self.ask(other, _OBJECTS, objects))
        return line

    def _accept(self, request: Request) -> Job:
        content, other = _opened(request.content), request.source[0]
        if request.channel == _OBJECTS:
            self._lines[other].deliver(content)
            return lambda _: _Signed(None)
        if request.channel in self._receivers:
            return lambda _: _Signed(self._receivers[request.channel](content))
        return lambda _: _Signed(self._answers[request.channel](other))

    def _presence_changed(self, other: str, state: Presence) -> None:
        if state is not Presence.READY and other in self._lines:
            self._lines[other].close()


def _opened(content: Any) -> Any:
    if not isinstance(content, _Signed):
        raise DecodeError("only messages that are signed with the shared key are accepted here")
    return content.value
