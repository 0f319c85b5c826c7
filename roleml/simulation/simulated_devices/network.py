"""A transport that simulates the device between an actor and its broker, with delays and disconnections."""

from __future__ import annotations

import math
import os
import threading
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from functools import partial

from roleml.messaging.codec import Body, Codec
from roleml.messaging.embedded import copy_for_delivery
from roleml.messaging.envelope import Address, Answer, Envelope, Failure, FailureKind, Kind
from roleml.messaging.filters import Filters, Stamps
from roleml.messaging.transport import Absence, Presence, Receiver, RollCall, Stats, Transport, report_end
from roleml.shared.accounting.notes import (
    DOWNLOADING,
    IN_TRANSIT,
    MEASUREMENT,
    OFFLINE,
    UPLOADING,
    Note,
    Step,
    Steps,
)
from roleml.simulation.simulated_devices.device import Device
from roleml.simulation.simulated_devices.outages import VisibleOutages
from roleml.simulation.simulated_devices.timeline import Timeline

#: the number of outages within one transfer that keep their places; further ones are added up
_MOST_OUTAGES = 3
#: A task that measures passes through an outage that ends within this time. Otherwise, it fails at once.
SHORT_OUTAGE_S = 600.0
_ANSWERS = (Kind.ACCEPTED, Kind.RESULT)


class _Pipe:
    """One direction of a connection. Messages keep their order, and each has its own delay.

    A message occupies the pipe for its size divided by the rate. The latency is added to that, and does not
    occupy the pipe. A measurement takes no time, even during an outage. It only waits for earlier requests
    and events between the same two roles, whose order is promised.
    """

    def __init__(
        self, device: Device, rate: float, timeline: Timeline, purpose: str, actor: str = ""
    ) -> None:
        self._actor = actor
        self._phase = UPLOADING if purpose == "up" else DOWNLOADING
        self._device = device
        self._rate = rate
        self._timeline = timeline
        self._draws = device.draws(purpose)
        self._lock = threading.Lock()
        self._letting_out = threading.RLock()  # held while a message leaves, to keep the order
        self._waiting: deque[Callable[[], None]] = deque()
        self._measurements: dict[Callable[[], None], None] = {}
        #: the time at which each request and event in the pipe is due, by source and target, and then by id
        self._ordered: dict[tuple[Address, Address], dict[str, float]] = {}
        self._free_s = 0.0
        self._last_s = 0.0
        self._broken = False

    def push(self, nbytes: int, deliver: Callable[[], None]) -> None:
        """Queue a transfer of `nbytes`, and call `deliver` when it has passed through the pipe."""
        with self._lock:
            if self._broken:
                return
            self._waiting.append(deliver)
            due_s = 0.0
            if self._timeline.runs:
                due_s = self._reserve_transfer(nbytes)
            self._timeline.at(due_s, self._deliver_oldest)

    def push_message(
        self, envelopes: Sequence[Envelope], nbytes: int, deliver: Callable[[list[Envelope]], None]
    ) -> None:
        """Queue a message, and call `deliver` with its envelopes when it has passed through the pipe.

        The accounting notes of these envelopes then include the time in the pipe.
        """
        if not (envelopes and self._timeline.runs):
            self.push(nbytes, partial(deliver, list(envelopes)))
            return
        note = envelopes[0].note
        with self._lock:
            if self._broken:
                return
            now_s = self._timeline.now_s
            if note is not None and note.purpose == MEASUREMENT:
                for envelope in envelopes:
                    self._push_measurement(envelope, now_s, partial(deliver, [envelope]))
                return
            due_s = self._reserve_transfer(0 if note and note.purpose else _real_bytes(envelopes, nbytes))
            for envelope in envelopes:
                self._record_arrival_time(envelope, now_s, due_s)
            if note is not None and now_s < due_s < math.inf:
                steps = self._transfer_steps(now_s, self._free_s, due_s, envelopes[0].channel)
                envelopes = [_with_transfer(envelope, steps) for envelope in envelopes]
            self._waiting.append(partial(deliver, list(envelopes)))
            self._timeline.at(due_s, self._deliver_oldest)

    def _record_arrival_time(self, envelope: Envelope, now_s: float, due_s: float) -> None:
        """Record when a request or event will arrive, so that no later measurement overtakes it.

        This also forgets cancelled tasks, and the messages that have arrived.
        """
        if envelope.kind in _ANSWERS or envelope.kind is Kind.CONTROL:
            return
        due = self._ordered.setdefault((envelope.source, envelope.target), {})
        name = envelope.id or envelope.channel
        due.pop(name, None)
        while due and next(iter(due.values())) < now_s:
            del due[next(iter(due))]
        if envelope.kind is not Kind.CANCEL:
            due[name] = due_s

    def _push_measurement(self, envelope: Envelope, now_s: float, deliver: Callable[[], None]) -> None:
        """Queue a message of an evaluation. It waits only for earlier ones between the same two roles."""
        due_s = now_s
        if envelope.kind not in _ANSWERS:
            earlier = self._ordered.get((envelope.source, envelope.target), {})
            due_s = max([now_s, *earlier.values()])
            self._record_arrival_time(envelope, now_s, due_s)
        self._measurements[deliver] = None
        self._timeline.at(due_s, partial(self._deliver_measurement, deliver))

    def _deliver_measurement(self, deliver: Callable[[], None]) -> None:
        """Deliver a queued message of an evaluation, unless it was flushed or dropped meanwhile."""
        with self._letting_out:
            try:
                del self._measurements[deliver]
            except KeyError:  # flushed before it was due, or dropped
                return
            deliver()

    def _transfer_steps(self, begin_s: float, end_s: float, due_s: float, channel: str) -> Steps:
        """Divide a message's time in this pipe into its transfer, the device's outages, and the latency.

        The transfer ends at `end_s`, and the message arrives at `due_s`.
        """
        seconds: list[float] = []  # alternately online and offline
        for down_s, up_s in self._device.online.outages(begin_s, end_s):
            seconds += [down_s - begin_s, up_s - down_s]
            begin_s = up_s
        seconds.append(end_s - begin_s)
        rest = seconds[2 * _MOST_OUTAGES :]
        seconds[2 * _MOST_OUTAGES :] = [sum(rest[::2]), sum(rest[1::2])]
        phases = (self._phase, OFFLINE)
        steps = [Step(self._actor, phases[i % 2], each, channel) for i, each in enumerate(seconds)]
        steps.append(Step(self._actor, IN_TRANSIT, due_s - end_s, channel))
        return tuple(step for step in steps if step.seconds > 0)

    def _reserve_transfer(self, nbytes: int) -> float:
        """Occupy the pipe for a transfer of `nbytes` after the earlier ones, and return its arrival time."""
        device = self._device
        begin_s = max(self._timeline.now_s, self._free_s)
        self._free_s = device.online.done(begin_s, nbytes / self._rate)
        due_s = self._free_s + device.latency_s + self._draws.uniform(0, device.jitter_s)
        self._last_s = max(self._last_s, due_s)
        return self._last_s

    def is_offline_for_long(self) -> bool:
        """Return true if the device will not be online within `SHORT_OUTAGE_S`."""
        now_s = self._timeline.now_s
        return self._timeline.runs and self._device.online.next_online(now_s) > now_s + SHORT_OUTAGE_S

    def has_outage_ahead(self) -> bool:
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
            self._measurements.clear()

    def flush(self) -> None:
        """Deliver all queued messages immediately."""
        with self._letting_out:
            while self._waiting:
                self._deliver_oldest()
            for deliver in list(self._measurements):
                self._deliver_measurement(deliver)

    def _deliver_oldest(self) -> None:
        """Deliver the first queued message, if there is one."""
        with self._letting_out:
            try:
                deliver = self._waiting.popleft()
            except IndexError:  # flushed before it was due, or dropped
                return
            deliver()


def _real_bytes(envelopes: Sequence[Envelope], nbytes: int) -> int:
    """Return the size of the real messages that one body stands for. Callees with equal needs share one."""
    omissions = {0 if each.note is None else each.note.omitted_bytes for each in envelopes}
    return sum(max(nbytes - omitted, 0) for omitted in omissions)


def _with_transfer(envelope: Envelope, steps: Steps) -> Envelope:
    """Return a copy of an envelope, with `steps` added to the transfer times in its accounting note."""
    assert envelope.note is not None
    return envelope._replace(note=envelope.note._replace(transfer=envelope.note.transfer + steps))


class SimulatedTransport(Transport):
    """An actor's transport, as seen through its device. It has all guarantees of the base class.

    Bindings, subscriptions and watches take effect immediately. The messages that result from them pass
    through the device.
    """

    works_in_forks = False

    def __init__(self, transport: Transport, device: Device, timeline: Timeline) -> None:
        super().__init__(transport.name)
        self.keeps_tasks = transport.keeps_tasks
        self.connects_processes = transport.connects_processes
        self.stop_deadline = transport.stop_deadline
        self.incarnation = transport.incarnation
        self._transport = transport
        self._up = _Pipe(device, device.up_bytes_per_s, timeline, "up", self.name)
        self._down = _Pipe(device, device.down_bytes_per_s, timeline, "down", self.name)
        self._receiver: Receiver
        self._crashed = False
        self._outages = VisibleOutages(transport, device.online, timeline)
        self._timeline = timeline
        self._shows_outages = device.shows_outages
        if device.shows_outages and transport.keeps_tasks and transport.connects_processes:
            raise ValueError(
                f"the device of {self.name} has 'outages: visible', and RabbitMQ sees that its real "
                "connection stays open; remove that key, or simulate without a broker"
            )

    def start(self, receiver: Receiver) -> None:
        """Connect to the broker. Incoming messages reach `receiver` after the device's download time."""
        self._receiver = receiver
        self._transport.start(_DelayedReceiver(receiver, self._down, self._transport, self._outages))
        if self._shows_outages:
            self._timeline.when_begun(self._outages.start)

    def crash(self) -> None:
        """Drop all messages in transit, and block all later ones, because the actor is about to be killed."""
        self._crashed = True
        self._outages.stop()
        self._up.break_off()
        self._down.break_off()
        if self.keeps_tasks and self.connects_processes:  # RabbitMQ requeues the tasks after unbind()
            return
        if self.keeps_tasks:
            self._transport.mark_killed()
        self._transport.stop()

    def send(self, envelopes: Sequence[Envelope], body: Body) -> None:
        """Send a message after the device's upload time. After a crash, return it to the sender."""
        if self._crashed:
            for envelope in envelopes:
                self._receiver.returned(envelope, Absence.STOPPED)
            return
        copy = copy_for_delivery(body)
        self._up.push_message(envelopes, body.nbytes, lambda sent: self._transport.send(sent, copy))

    def publish(self, envelope: Envelope, body: Body, stamps: Stamps | None = None) -> None:
        """Publish an event after the device's upload time."""
        copy = copy_for_delivery(body)
        self._up.push_message(
            [envelope], body.nbytes, lambda sent: self._transport.publish(sent[0], copy, stamps)
        )

    def stop(self) -> None:
        """Deliver all messages in transit at once, and disconnect."""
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

    def complete_upload(self, task_id: str) -> None:
        self._transport.complete_upload(task_id)

    def offer(self, endpoint: str, channel: str) -> None:
        self._transport.offer(endpoint, channel)

    def subscribe(self, source: Address, channel: str, filters: Filters = None) -> bool:
        return self._transport.subscribe(source, channel, filters)

    def unsubscribe(self, source: Address, channel: str) -> None:
        self._transport.unsubscribe(source, channel)

    def follow(self, source: Address, channel: str, stream: int | None) -> None:
        self._transport.follow(source, channel, stream)

    def is_awaited(self, roll_call: RollCall) -> bool:
        return self._transport.is_awaited(roll_call)

    def watch(self, actor: str) -> None:
        self._transport.watch(actor)

    def unwatch(self, actor: str) -> None:
        self._transport.unwatch(actor)

    def announce(self, state: Presence) -> None:
        """Tell the other actors this one's presence. A current outage overrides it."""
        self._transport.announce(state)
        self._outages.announce_outage_again()

    def mark_killed(self) -> None:
        self._transport.mark_killed()

    def is_dormant(self, address: Address) -> bool:
        return self._transport.is_dormant(address)

    def stats(self) -> Stats:
        return self._transport.stats()


class _DelayedReceiver:
    """A receiver whose messages arrive through a pipe."""

    def __init__(
        self, receiver: Receiver, down: _Pipe, transport: Transport, outages: VisibleOutages
    ) -> None:
        self._outages = outages
        self._transport = transport
        self._receiver = receiver
        self._down = down
        self._pid = os.getpid()
        self._cancelled: set[tuple[str, str]] = set()  # calls whose cancellation is still in the pipe

    def deliver(self, envelope: Envelope, body: Body) -> None:
        """Queue an incoming message for its download. If the device is offline, answer as a broker would."""
        if os.getpid() != self._pid:  # only the parent has the thread of the timeline
            if envelope.id and envelope.kind not in _ANSWERS:
                text = f"cannot reach {envelope.where}: {Absence.FORKED.value}"
                failure = Failure(FailureKind.FAILED, text, "", "")
                self._answer_for_actor(envelope, Kind.RESULT, Answer.FAILURE, failure.parts())
            return
        is_measurement = envelope.note is not None and envelope.note.purpose == MEASUREMENT
        if is_measurement and envelope.kind is Kind.TASK and self._down.is_offline_for_long():
            self._answer_for_actor(envelope, Kind.RESULT, Answer.OFFLINE)
            return
        if envelope.kind is Kind.CANCEL:
            self._cancelled.add((envelope.source[0], envelope.id))
        elif envelope.kind is Kind.TASK and not self._transport.keeps_tasks and self._down.has_outage_ahead():
            self._answer_for_actor(
                envelope, Kind.ACCEPTED, Answer.STORED
            )  # as RabbitMQ would, so `call_task` returns
        elif envelope.kind in (Kind.SERVICE, Kind.CONTROL):
            self._outages.announce_outage_again()  # so that the caller does not wait for an offline device
        self._down.push_message(
            [envelope], body.nbytes, lambda arrived: self._deliver_unless_cancelled(arrived[0], body)
        )

    def _answer_for_actor(self, task: Envelope, kind: Kind, answer: Answer, content: object = None) -> None:
        """Answer a task in place of the actor, without a delay by its device."""
        note = task.note and Note(task.note.purpose)
        reply = Envelope(kind, task.id, task.target, task.source, task.channel, answer=answer, note=note)
        self._transport.send([reply], Codec().encode(content))

    def _deliver_unless_cancelled(self, envelope: Envelope, body: Body) -> None:
        """Deliver a message, unless it is a task that was cancelled in transit."""
        call = envelope.source[0], envelope.id
        if envelope.kind is Kind.CANCEL:
            self._cancelled.discard(call)
        elif envelope.kind is Kind.TASK and call in self._cancelled:
            return
        self._receiver.deliver(envelope, body)

    def returned(self, envelope: Envelope, absence: Absence) -> None:
        """Report an undeliverable message to the actor, after the device's latency."""
        self._down.push(0, partial(self._receiver.returned, envelope, absence))

    def kept(self, envelope: Envelope) -> None:
        """Report to the actor that the broker has stored its task, after the device's latency."""
        self._down.push(0, partial(self._receiver.kept, envelope))

    def presence(self, actor: str, state: Presence) -> None:
        """Report another actor's change of presence, after the device's latency."""
        self._down.push(0, partial(self._receiver.presence, actor, state))

    def ended(self, actor: str, incarnation: str, *, is_complete: bool) -> None:
        """Report the end of another actor's process, after the device's latency."""
        self._down.push(0, partial(report_end, self._receiver, actor, incarnation, is_complete=is_complete))
