"""A transport that simulates the device between an actor and its broker, with delays and disconnections."""

from __future__ import annotations

import math
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Address, Answer, Envelope, Kind
from roleml.messaging.filters import Filters, Stamps
from roleml.messaging.transport import Absence, Presence, Receiver, Stats, Transport
from roleml.simulation.devices import Device
from roleml.simulation.outages import VisibleOutages
from roleml.simulation.timeline import Timeline


class _Pipe:
    """One direction of a connection. Messages keep their order, and each has its own delay.

    A message occupies the pipe for its size divided by the rate. The latency is added to that, and does not
    occupy the pipe.
    """

    def __init__(self, device: Device, rate: float, timeline: Timeline, purpose: str) -> None:
        self._device = device
        self._rate = rate
        self._timeline = timeline
        self._draws = device.draws(purpose)
        self._lock = threading.Lock()
        self._letting_out = threading.RLock()  # held while a message leaves, to keep the order
        self._waiting: deque[Callable[[], None]] = deque()
        self._free_s = 0.0
        self._last_s = 0.0
        self._broken = False

    def push(self, nbytes: int, out: Callable[[], None]) -> None:
        with self._lock:
            if self._broken:
                return
            self._waiting.append(out)
            self._timeline.at(self._due_s(nbytes) if self._timeline.runs else 0.0, self._let_out)

    def _due_s(self, nbytes: int) -> float:
        device = self._device
        begin_s = max(self._timeline.now_s, self._free_s)
        self._free_s = device.online.done(begin_s, nbytes / self._rate)
        due_s = self._free_s + device.latency_s + self._draws.uniform(0, device.jitter_s)
        self._last_s = max(self._last_s, due_s)
        return self._last_s

    def may_pause(self) -> bool:
        """Return true if the device is offline, or will be."""
        if not self._timeline.runs:
            return False
        now_s = self._timeline.now_s
        begin_s, end_s = self._device.online.interval(now_s)
        return begin_s > now_s or end_s < math.inf

    def break_off(self) -> None:
        """Drop all messages in the pipe, and all later ones."""
        with self._lock:
            self._broken = True
            self._waiting.clear()

    def flush(self) -> None:
        """Let all messages out immediately."""
        with self._letting_out:
            while self._waiting:
                self._let_out()

    def _let_out(self) -> None:
        with self._letting_out:
            try:
                out = self._waiting.popleft()
            except IndexError:  # flushed before it was due, or dropped
                return
            out()


class SimulatedTransport(Transport):
    """An actor's transport, as seen through its device. It has all guarantees of the base class.

    Bindings, subscriptions and watches take effect immediately. The messages that result from them pass
    through the device.
    """

    def __init__(self, transport: Transport, device: Device, timeline: Timeline) -> None:
        super().__init__(transport.name)
        self.keeps_tasks = transport.keeps_tasks
        self.connects_processes = transport.connects_processes
        self.stop_deadline = transport.stop_deadline
        self._transport = transport
        self._up = _Pipe(device, device.up_bytes_per_s, timeline, "up")
        self._down = _Pipe(device, device.down_bytes_per_s, timeline, "down")
        self._receiver: Receiver
        self._crashed = False
        self._outages = VisibleOutages(transport, device.online, timeline)
        self._timeline = timeline
        self._shows_outages = device.shows_outages
        if device.shows_outages and transport.keeps_tasks:
            raise ValueError(
                f"the device of {self.name} has 'outages: visible', and RabbitMQ sees that its real "
                "connection stays open; remove that key, or simulate without a broker"
            )

    def start(self, receiver: Receiver) -> None:
        self._receiver = receiver
        self._transport.start(_Delayed(receiver, self._down, self._transport, self._outages))
        if self._shows_outages:
            self._timeline.when_begun(self._outages.start)

    def crash(self) -> None:
        """Drop all messages in transit, and block all later ones, because the actor is about to be killed."""
        self._crashed = True
        self._outages.stop()
        self._up.break_off()
        self._down.break_off()
        if not self.keeps_tasks:  # otherwise, the broker requeues them for the next process after unbind()
            self._transport.stop()

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        if self._crashed:
            for envelope in envelopes:
                self._receiver.returned(envelope, Absence.STOPPED)
            return
        self._up.push(body.nbytes, partial(self._transport.send, list(envelopes), body.snapshot()))

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None:
        self._up.push(body.nbytes, partial(self._transport.publish, envelope, body.snapshot(), stamps))

    def stop(self) -> None:
        self._outages.stop()
        self._up.flush()
        self._transport.stop()
        self._down.flush()

    # these methods are not simulated

    @property
    def has_broker(self) -> bool:
        return self._transport.has_broker

    @classmethod
    def check(cls, url: str, name: str) -> None:
        """Accept any URL, since it is for the transport behind the device."""

    def bind(self, endpoint: str, services: Iterable[str], tasks: Iterable[str]) -> None:
        self._transport.bind(endpoint, services, tasks)

    def forgive(self, tasks: Iterable[tuple[str, str]]) -> None:
        self._transport.forgive(tasks)

    def open(self, endpoint: str) -> None:
        self._transport.open(endpoint)

    def unbind(self, endpoint: str, *, keep_tasks: bool = False) -> None:
        self._transport.unbind(endpoint, keep_tasks=keep_tasks)

    def offer(self, endpoint: str, channel: str) -> None:
        self._transport.offer(endpoint, channel)

    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        return self._transport.subscribe(source, channel, filters)

    def unsubscribe(self, source: Address, channel: str) -> None:
        self._transport.unsubscribe(source, channel)

    def watch(self, actor: str) -> None:
        self._transport.watch(actor)

    def unwatch(self, actor: str) -> None:
        self._transport.unwatch(actor)

    def announce(self, state: Presence) -> None:
        self._transport.announce(state)
        self._outages.remind()

    def is_dormant(self, address: Address) -> bool:
        return self._transport.is_dormant(address)

    def stats(self) -> Stats:
        return self._transport.stats()


class _Delayed:
    """A receiver whose messages arrive through a pipe."""

    def __init__(
        self, receiver: Receiver, down: _Pipe, transport: Transport, outages: VisibleOutages
    ) -> None:
        self._outages = outages
        self._transport = transport
        self._receiver = receiver
        self._down = down
        self._cancelled: set[tuple[str, str]] = set()  # calls whose cancellation is still in the pipe

    def deliver(self, envelope: Envelope, body: Body) -> None:
        if envelope.kind is Kind.CANCEL:
            self._cancelled.add((envelope.source[0], envelope.id))
        elif envelope.kind is Kind.TASK and not self._transport.keeps_tasks and self._down.may_pause():
            self._confirm(envelope)
        elif envelope.kind in (Kind.SERVICE, Kind.CONTROL):
            self._outages.remind()
        self._down.push(body.nbytes, partial(self._take, envelope, body))

    def _confirm(self, task: Envelope) -> None:
        """Tell the caller that its task is stored, as RabbitMQ would. Then `call_task` returns."""
        stored = Envelope(
            Kind.ACCEPTED, task.id, task.target, task.source, task.channel, answer=Answer.STORED
        )
        self._transport.send([stored], Codec().encode(None))

    def _take(self, envelope: Envelope, body: Body) -> None:
        """Deliver a message, unless it is a task that was cancelled in transit."""
        call = envelope.source[0], envelope.id
        if envelope.kind is Kind.CANCEL:
            self._cancelled.discard(call)
        elif envelope.kind is Kind.TASK and call in self._cancelled:
            return
        self._receiver.deliver(envelope, body)

    def returned(self, envelope: Envelope, absence: Absence) -> None:
        self._down.push(0, partial(self._receiver.returned, envelope, absence))

    def kept(self, envelope: Envelope) -> None:
        self._down.push(0, partial(self._receiver.kept, envelope))

    def presence(self, actor: str, state: Presence) -> None:
        self._down.push(0, partial(self._receiver.presence, actor, state))
