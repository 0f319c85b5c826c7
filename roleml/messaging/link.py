"""A link that lets the actors of another process use an embedded broker of this one.

::

    worker process                             main process
    actor - LinkedTransport - Link  <socket>  Gateway - EmbeddedTransport - EmbeddedBroker

The main process has an `EmbeddedTransport` for each actor of the worker process. Each call of the actor's
transport travels to it as one message, and each call of its receiver travels back. So all rules of the broker
are in one place, whichever process an actor is in.
"""

from __future__ import annotations

import contextlib
import io
import itertools
import logging
import pickle
import socket
import struct
import threading
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from queue import SimpleQueue
from typing import Any, ClassVar

from roleml.messaging.codec import Body
from roleml.messaging.embedded import EmbeddedTransport
from roleml.messaging.envelope import Address, Envelope
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.filters import Filters, Stamps
from roleml.messaging.transport import Absence, Presence, Receiver, RollCall, Stats, Transport
from roleml.shared.forks import close_in_forks

logger = logging.getLogger("roleml.messaging")

_MOST_BYTES = 1 << 30  # per system call, whose limit is below 2 GiB

#: the number of a transport on its link, the method to call, and its arguments
Call = tuple[int, str, tuple[Any, ...]]


class _Pickler(pickle.Pickler):
    """A pickler that leaves the memory of bodies out of the pickle."""

    def reducer_override(self, value: Any) -> Any:
        return (memoryview, (pickle.PickleBuffer(value),)) if type(value) is memoryview else NotImplemented


class ObjectSocket:
    """A connected socket that carries Python objects. The memory of bodies is sent without a copy.

    Reading a pickle runs code. So both ends must belong to the same program.
    """

    def __init__(self, connected: socket.socket) -> None:
        self._socket = connected
        close_in_forks(connected)
        self._lock = threading.Lock()

    def send(self, value: Any) -> None:
        """Send an object, from any thread. Raises `OSError` if the other end is closed."""
        pickled, buffers = io.BytesIO(), list[pickle.PickleBuffer]()
        _Pickler(pickled, protocol=5, buffer_callback=buffers.append).dump(value)
        memories = [buffer.raw() for buffer in buffers]
        sizes = (pickled.tell(), *(memory.nbytes for memory in memories))
        head = struct.pack(f"<I{len(sizes)}Q", len(sizes), *sizes) + pickled.getvalue()
        with self._lock:
            self._socket.sendall(head)
            for memory in memories:
                self._socket.sendall(memory)

    def receive(self) -> Any:
        """Return the next object; for one thread. Raises `EOFError` or `OSError` at the end."""
        (count,) = struct.unpack("<I", self._read(4))
        size, *others = struct.unpack(f"<{count}Q", self._read(8 * count))
        pickled = self._read(size)
        return pickle.loads(pickled, buffers=[self._read(each) for each in others])

    def close(self) -> None:
        """Close the connection. This also ends `receive` in other threads."""
        with contextlib.suppress(OSError):  # the other end has already closed it
            self._socket.shutdown(socket.SHUT_RDWR)
        self._socket.close()

    def _read(self, size: int) -> bytes:
        parts = []
        while size:
            part = self._socket.recv(min(size, _MOST_BYTES), socket.MSG_WAITALL)
            if not part:
                raise EOFError
            parts.append(part)
            size -= len(part)
        return parts[0] if len(parts) == 1 else b"".join(parts)


class Gateway:
    """The end of a link in the process with the broker.

    One thread carries out the calls of the other process, in order. Another sends what its actors receive,
    so that nobody waits for a slow process. If the link breaks, `on_lost` is called, and then all actors of
    the other process count as lost.
    """

    def __init__(
        self, url: str, connected: socket.socket, on_lost: Callable[[], object] = lambda: None
    ) -> None:
        self._url = url
        self._socket = ObjectSocket(connected)
        self._on_lost = on_lost
        self._transports: dict[int, EmbeddedTransport] = {}
        self._news: SimpleQueue[tuple[Call, Body | None] | None] = SimpleQueue()
        self._threads = [
            threading.Thread(target=run, name="roleml-link", daemon=True)
            for run in (self._serve, self._write)
        ]
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Break the link, and return when all actors of the other process are stopped here."""
        self._socket.close()
        for thread in self._threads:
            thread.join()

    def tell(self, number: int, method: str, *args: Any, body: Body | None = None) -> None:
        """Call a method at the other end, later."""
        self._news.put(((number, method, args), body))

    def _serve(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            while True:
                self._carry_out(*self._socket.receive())
        self._on_lost()
        for transport in self._transports.values():
            transport.stop()
        self._news.put(None)

    def _carry_out(self, number: int, method: str, args: tuple[Any, ...], answer: int) -> None:
        error: Exception | None = None
        value = None
        try:
            if method == "start":
                transport = EmbeddedTransport(args[0], self._url)
                transport.start(_Remote(number, self))
                self._transports[number] = transport
            elif number in self._transports:  # otherwise, it was stopped in the meantime
                value = getattr(self._transports[number], method)(*args)
                if method == "stop":
                    del self._transports[number]
        except Exception as e:  # noqa: BLE001  # it belongs to the other process
            error = e
        if answer:
            self.tell(answer, "answer", value if error is None else error)
        elif error is not None:
            logger.error("cannot %s for an actor of a worker", method, exc_info=error)

    def _write(self) -> None:
        """Send the news. A body for several actors is sent once, with all calls that wait for it."""
        held: list[tuple[Call, Body | None] | None] = []  # taken from the queue already
        while (first := held.pop() if held else self._news.get()) is not None:
            calls, body = [first[0]], first[1]
            while body is not None and not held and not self._news.empty():
                other = self._news.get()
                if other is None or other[1] is not body:
                    held.append(other)
                else:
                    calls.append(other[0])
            with contextlib.suppress(OSError):  # the other thread notices that, too
                self._socket.send((calls, body))
            del first, body  # it may be large


class _Remote:
    """The receiver of an actor in the other process."""

    def __init__(self, number: int, gateway: Gateway) -> None:
        self._tell = partial(gateway.tell, number)

    def deliver(self, envelope: Envelope, body: Body) -> None:
        self._tell("deliver", envelope, body=body)

    def returned(self, envelope: Envelope, absence: Absence) -> None:
        self._tell("returned", envelope, absence)

    def kept(self, envelope: Envelope) -> None:
        self._tell("kept", envelope)

    def presence(self, actor: str, state: Presence) -> None:
        self._tell("presence", actor, state)


class Link:
    """The end of a link in the process without the broker.

    Its thread hands messages to the actors. `on_lost` is called when the link breaks.
    """

    def __init__(self, connected: socket.socket, on_lost: Callable[[], object] = lambda: None) -> None:
        self._socket = ObjectSocket(connected)
        self._on_lost = on_lost
        self._numbers = itertools.count(1)
        self._receivers: dict[int, Receiver] = {}
        self._answers: dict[int, SimpleQueue[object]] = {}
        self._lost = False
        threading.Thread(target=self._listen, name="roleml-link", daemon=True).start()

    def add(self, name: str, receiver: Receiver) -> int:
        """Connect an actor, and return its number. Raises what :meth:`Transport.start` raises."""
        number = next(self._numbers)
        self._receivers[number] = receiver  # it may get messages before the call returns
        try:
            self.ask(number, "start", name)
        except BaseException:
            self.remove(number)
            raise
        return number

    def remove(self, number: int) -> None:
        """Forget an actor that was stopped."""
        del self._receivers[number]

    def tell(self, number: int, method: str, *args: Any, answer: int = 0) -> None:
        """Call a method of an actor's transport in the other process, without waiting."""
        with contextlib.suppress(OSError):  # the link is broken, which `_listen` notices
            self._socket.send((number, method, args, answer))

    def ask(self, number: int, method: str, *args: Any) -> object:
        """Call a method of an actor's transport in the other process, and return its result."""
        answer, outcome = next(self._numbers), SimpleQueue[object]()
        self._answers[answer] = outcome
        self.tell(number, method, *args, answer=answer)
        result = _lost() if self._lost else outcome.get()
        self._answers.pop(answer, None)
        if isinstance(result, Exception):
            raise result
        return result

    def close(self) -> None:
        self._socket.close()

    def _listen(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            while True:
                calls, body = self._socket.receive()
                for number, method, args in calls:
                    self._pass_on(number, method, args if body is None else (*args, body))
                del body
        self._lost = True
        for outcome in list(self._answers.values()):
            outcome.put(_lost())
        self._on_lost()

    def _pass_on(self, number: int, method: str, args: tuple[Any, ...]) -> None:
        if method == "answer":
            self._answers[number].put(*args)
            return
        receiver = self._receivers.get(number)
        if receiver is not None:
            try:
                getattr(receiver, method)(*args)
            except Exception:  # this thread must continue for the other actors
                logger.exception("cannot pass on a message")


def _lost() -> MsgConnectionError:
    return MsgConnectionError("the connection to the main process of this simulation was lost")


class LinkedTransport(Transport):
    """The connection of an actor to an embedded broker in another process.

    With :attr:`link`, a process can use this class for `embedded://` URLs: see `SCHEMES`.
    """

    connects_processes = False
    works_in_forks = False
    #: the link of this process
    link: ClassVar[Link]

    def __init__(self, name: str, url: str = "embedded://") -> None:
        super().__init__(name)
        self._number = 0  # only between start and stop
        self._receiver: Receiver

    @classmethod
    def check(cls, url: str, name: str) -> None:
        """Accept any URL: the other process has the broker."""

    def start(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._number = self.link.add(self.name, receiver)

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None:
        self._ask("bind", endpoint, list(services), list(tasks))

    def open(self, endpoint: str) -> None:
        """Do nothing: tasks arrive as soon as they are bound."""

    def forgive(self, tasks: Iterable[tuple[str, str]]) -> None:
        """Do nothing: no task arrives a second time."""

    def unbind(self, endpoint: str, *, keep_tasks: bool = False) -> None:
        self._ask("unbind", endpoint)

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        if self._number:
            self.link.tell(self._number, "send", list(envelopes), body)
        else:
            for envelope in envelopes:
                self._receiver.returned(envelope, Absence.STOPPED)

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None:
        if self._number:
            self.link.tell(self._number, "publish", envelope, body, stamps)

    def complete_upload(self, task_id: str) -> None:
        """Do nothing: a cancellation stops no message here."""

    def offer(self, endpoint: str, channel: str) -> None:
        """Do nothing: subscriptions need no offer here."""

    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        self._ask("subscribe", source, channel, filters)
        return True

    def unsubscribe(self, source: Address, channel: str) -> None:
        self._ask("unsubscribe", source, channel)

    def follow(self, source: Address, channel: str, stream: int | None) -> None:
        self._ask("follow", source, channel, stream)

    def is_awaited(self, roll_call: RollCall) -> bool:
        try:
            return bool(self._ask("is_awaited", roll_call))
        except MsgConnectionError:  # no follower can be reached any more
            return False

    def watch(self, actor: str) -> None:
        self._ask("watch", actor)

    def unwatch(self, actor: str) -> None:
        self._ask("unwatch", actor)

    def announce(self, state: Presence) -> None:
        if self._number:
            self.link.tell(self._number, "announce", state)

    def is_dormant(self, address: Address) -> bool:
        return False

    def stats(self) -> Stats:
        return Stats()

    def mark_killed(self) -> None:
        if self._number:
            self.link.tell(self._number, "mark_killed")

    def stop(self) -> None:
        number, self._number = self._number, 0
        if number:
            with contextlib.suppress(MsgConnectionError):
                self.link.ask(number, "stop")
            self.link.remove(number)

    def _ask(self, method: str, *args: Any) -> object:
        return self.link.ask(self._number, method, *args) if self._number else None
