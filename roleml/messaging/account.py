"""The account of an actor: the bytes and the times of its roles' calls and events.

A caller counts its request and the reply. The reply's `Note` adds the bytes that the handler has caused, and
where its time went. So the whole cost of a round arrives at the `Meter` of its coordinator, without further
messages. Bytes that belong to no running handler wait for the actor's next reply. The coordinator's actor
counts the calls that it gets itself, and other actors count the events that they receive.

An account is idle, and adds nothing to messages, until a meter, a recorder or a tracer needs it.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any

from roleml.messaging.codec import Body
from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.observers import OBSERVER_ROLE, owner_of
from roleml.shared.accounting.call_log import MOST_SAMPLES, CallLog
from roleml.shared.accounting.notes import (
    COMPUTING,
    LEARNING,
    MEASUREMENT,
    OBSERVING,
    TRAINING,
    Note,
    Step,
    Steps,
    shorten_chain,
)
from roleml.shared.accounting.payloads import NUMBER_BYTES, payload_bytes
from roleml.shared.accounting.scopes import (
    Call,
    Chain,
    Scope,
    current_purpose,
    current_scope,
    omitted_bytes,
    steps_in,
    working_for,
)

#: The control that starts an actor's record, and fetches it. Content: the arguments of `Account.export`.
ACCOUNT = "account"
#: The roles that operate a run, and the events that describe it. Neither is a cost of the algorithm.
_OPERATORS = frozenset({"", "actor", "conductor", OBSERVER_ROLE})
_TELEMETRY = frozenset({"metrics", "log"})
_NO_NOTE = Note()


def sent_bytes(content: Any, body: Body) -> int:
    """Return the payload size of a message that has just been encoded."""
    if body.pickled:
        return max(payload_bytes(content), body.nbytes - len(body.header))
    return payload_bytes(content)


def received_bytes(note: Note | None, body: Body) -> int:
    """Return the payload size of a message without decoding it. The protocol lets a sender omit the note."""
    if note is None:
        return body.buffer_bytes
    if 0 <= note.nbytes <= NUMBER_BYTES * body.nbytes:  # a small number is shorter when it is encoded
        return note.nbytes
    return body.nbytes


class Serving(Scope):
    """The scope of a handler that another actor has called."""

    request = _NO_NOTE
    arrived_s = 0.0
    #: True if this actor has the meter, and so counts the request and the reply in place of the caller
    counts_here = False


class Account:
    """The account of one actor. Thread-safe.

    Args:
        process: a name that no other process has.
        reveals_times: False if other actors may only learn bytes from it, and the times of its downloads.
    """

    def __init__(self, actor: str, process: str = "", *, reveals_times: bool = True) -> None:
        self.actor = actor
        self.lock = threading.RLock()  # its holder may collect a generator, which then cancels its calls
        self.is_active = False
        self.log: CallLog | None = None
        #: the scope of the rounds that a role of this actor is running
        self.meter: Scope | None = None
        self._process = process
        self._reveals_times = reveals_times
        #: the bytes that wait for the next reply to the meter of another actor
        self._unreported = Scope(actor, "", "", False, 0.0)
        #: the start and end of each actor's last outage
        self._outages: dict[str, tuple[float, float]] = {}
        #: the actor that has come back last, or that a call has last failed to reach
        self._absent = ""

    # calls of this actor

    def begin_calls(
        self, source: Address, targets: Sequence[Address], channel: str, nbytes: int, *, control: bool = False
    ) -> list[Call]:
        """Count a request of `nbytes` for each target, and return the calls. Return [] if they are exempt."""
        purpose = current_purpose.get()
        scope = current_scope.get()
        if purpose is None or (source[1] in _OPERATORS and not purpose and not (scope and scope.meter)):
            return []
        if control and (scope is None or not scope.meter):
            return []
        now_s = time.monotonic()
        calls = []
        omitted = None if control else omitted_bytes.get()
        with self.lock:
            if scope is None or scope.is_closed or not scope.meter:
                scope = self.meter or scope
            if scope is not None and scope.is_closed:
                scope = None
            meter = (scope and scope.meter) or self._unreported.meter
            note = Note(purpose, meter, False, nbytes)
            log = self.log
            in_round = scope is not None and bool(scope.meter)
            may_sample = scope is None or scope.sampled or not in_round
            before: Chain = ()
            if purpose == MEASUREMENT:
                scope = None
            elif scope is not None:
                scope.has_called = True
                if log is not None or scope is not self.meter:  # else nobody reads the chain
                    before = self.chain_of(scope, now_s)
            for target in targets:
                call = Call(source, target, channel, note, scope, now_s)
                call.is_control = control
                calls.append(call)
                if may_sample and log is not None and log.admit(target[0], in_round=in_round):
                    call.request = Note(purpose, meter, True, nbytes)
                if omitted and (unneeded := omitted.get(target)):
                    call.request = call.request._replace(nbytes=nbytes - unneeded, omitted_bytes=unneeded)
                if scope is not None:
                    call.before = before
                    scope.open[call] = None
                if nbytes:
                    self._count_transfer(call, call.request.nbytes, 0)
        return calls

    def end_call(self, call: Call, note: Note | None, nbytes: int) -> None:
        """Count the reply to a call, with its note and the size of its payload."""
        reply = call.reply = note or _NO_NOTE
        with self.lock:
            if nbytes and not call.is_control:
                call.reply_bytes = nbytes
                self._count_transfer(call, 0, nbytes)
            scope = call.scope
            if reply.caused_bytes:
                update_bytes = reply.caused_update_bytes
                if call.request.purpose == OBSERVING:  # there is no server, so clients have sent everything
                    update_bytes = reply.caused_bytes
                self.add_bytes(scope, reply.caused_bytes, update_bytes)
                if scope is not None:
                    scope.reported[call.target] = (reply.caused_bytes, update_bytes)
            elif scope is not None and scope.reported:
                scope.reported.pop(call.target, None)
            self._finish(call)
        if call.on_end is not None:
            call.on_end(call)

    def abandon_call(self, call: Call, *, delivered: bool = True, lost: bool = False) -> None:
        """End a call without a reply, as its callee is late or `lost`. Only a `delivered` request counts."""
        with self.lock:
            if not delivered:
                self._count_transfer(call, -call.request.nbytes, 0)
            if lost:
                self._absent = call.target[0]
            self._finish(call)
        if call.on_end is not None:
            call.on_end(call)

    def count_late_reply(self, envelope: Envelope, body: Body) -> None:
        """Count a reply that was on its way when this process cancelled the call."""
        note = envelope.note
        if note is not None and envelope.id.startswith(self._process):
            call = Call(envelope.target, envelope.source, envelope.channel, note, None, 0.0)
            with self.lock:
                self._count_transfer(call, 0, received_bytes(note, body))
                self.add_bytes(None, note.caused_bytes, note.caused_update_bytes)

    def count_reused(self, target: Address, channel: str, nbytes: int) -> None:
        """Count a payload that was sent for a measurement as one of a call that uses it for the learning.

        So a round costs the same with and without tests. A negative size undoes this.
        """
        if current_purpose.get() != LEARNING:
            return
        with self.lock:
            self.add_bytes(current_scope.get(), nbytes, 0)
            if self.log is not None:
                self.log.add_bytes((*target, channel), MEASUREMENT, -nbytes, 0)
                self.log.add_bytes((*target, channel), LEARNING, nbytes, 0)

    def _count_transfer(self, call: Call, sent: int, received: int) -> None:
        request = call.request
        if self.log is not None:
            self.log.add_bytes((*call.target, call.channel), request.purpose, sent, received)
        if not request.purpose and call.target[0] != request.meter:
            self.add_bytes(call.scope, sent + received, received)

    def _finish(self, call: Call) -> None:
        call.ended_s = time.monotonic()
        outage = self._outages.get(call.target[0])
        if outage is not None:
            call.offline_s = max(0.0, min(outage[1], call.ended_s) - max(outage[0], call.began_s))
        if call.scope is not None:
            call.scope.add_ended(call)
        if self.log is not None:
            self.log.add_ended(call)

    def add_bytes(self, scope: Scope | None, nbytes: int, update_bytes: int) -> None:
        """Add bytes to a scope. If no meter will get them from there, keep them for one. Needs the lock."""
        if scope is not None and not scope.is_closed:
            scope.nbytes += nbytes
            scope.update_bytes += update_bytes
            if scope.meter:
                return
        scope = self.meter or self._unreported
        if scope.meter:
            scope.nbytes += nbytes
            scope.update_bytes += update_bytes

    def chain_of(self, scope: Scope, now_s: float) -> Chain:
        """Return the deciding chain of a scope up to now, and sample its last call. Needs the lock."""
        last = scope.last
        log = self.log
        is_missing = scope.sampled and last is not None and not last.request.sampled
        if is_missing and last and log and log.admit(last.target[0], in_round=True, has_decided=True):
            log.add_sample(last)
        outage = self._outages.get(self._absent)
        if outage is None or (outage[1] == math.inf and last is not None and last.reply is not None):
            self._absent = ""
            return scope.chain_until(now_s)
        return scope.chain_until(now_s, (self._absent, *outage))

    def record_presence(self, actor: str, *, is_down: bool) -> None:
        """Note that another actor has gone offline, or is online."""
        if not self.is_active:
            return
        now_s = time.monotonic()
        with self.lock:
            began_s, ended_s = self._outages.get(actor, (0.0, 0.0))
            if is_down and ended_s < math.inf:
                self._outages[actor] = (now_s, math.inf)
            elif not is_down and ended_s == math.inf:
                self._outages[actor] = (began_s, now_s)
                self._absent = actor
                if self.log is not None:
                    self.log.add_outage(actor, began_s, now_s)

    def record_open_outages(self, since_s: float) -> None:
        """Record the outages of sampled callees that have not ended, from a time on. Needs the lock."""
        if self.log is not None:
            for actor in sorted(self.log.callees):
                began_s, ended_s = self._outages.get(actor, (0.0, 0.0))
                if ended_s == math.inf:
                    self.log.add_outage(actor, max(began_s, since_s), time.monotonic())

    def forget_presence(self, actor: str) -> None:
        """Forget the outage of an actor that is no longer watched."""
        self._outages.pop(actor, None)

    # calls of other actors

    def receive_request(self, envelope: Envelope, body: Body) -> Serving | None:
        """Return the scope for the handler of a request that has just arrived, or None if it is exempt."""
        note = envelope.note
        if note is None:
            if envelope.kind is Kind.CONTROL or envelope.source[1] in _OPERATORS:
                return None
            note = _NO_NOTE
        self.is_active = True
        serving = Serving(self.actor, envelope.channel, note.meter, note.sampled, time.monotonic())
        serving.request = note
        serving.arrived_s = serving.began_s
        if note.meter and note.meter != self.actor:
            self._unreported.meter = note.meter
        elif self.meter is not None and not note.purpose:
            serving.counts_here = True
            nbytes = received_bytes(envelope.note, body)
            with self.lock:
                self.add_bytes(None, nbytes, nbytes)
        return serving

    def note_for_reply(self, serving: Serving, nbytes: int) -> Note:
        """Close the scope of a handler, and return the note for its reply, whose payload has `nbytes`."""
        request = serving.request
        now_s = time.monotonic()
        caused = updates = 0
        chain: Steps = ()
        with self.lock:
            if serving.counts_here:
                self.add_bytes(None, nbytes, 0)
            serving.is_closed = True
            if serving.meter == self.actor:
                self.add_bytes(None, serving.nbytes, serving.update_bytes)
            elif serving.meter:
                rest = self._unreported
                rest.nbytes += serving.nbytes
                rest.update_bytes += serving.update_bytes
                if rest.nbytes > 0 and request.purpose != MEASUREMENT:
                    caused = rest.nbytes
                    updates = min(rest.update_bytes, caused)
                    rest.nbytes = rest.update_bytes = 0
            if serving.has_called:
                chain = shorten_chain(steps_in(self.chain_of(serving, now_s)))
        if not self._reveals_times:
            return Note(
                request.purpose,
                request.meter,
                False,
                nbytes,
                caused,
                updates,
                request_transfer=request.transfer,
            )
        queued_s = serving.began_s - serving.arrived_s
        return Note(
            request.purpose, request.meter, False, nbytes, caused, updates,
            queued_s, now_s - serving.began_s, serving.has_trained, (), request.transfer, chain,
        )  # fmt: skip

    def close_unanswered(self, serving: Serving) -> None:
        """Close the scope of a handler that sends no reply. Its bytes wait for the next one."""
        with self.lock:
            serving.is_closed = True
            if serving.meter:
                self.add_bytes(None, serving.nbytes, serving.update_bytes)

    # events, and work within this actor

    def note_for_event(self, channel: str, content: Any, body: Body, actors: Collection[str]) -> Note | None:
        """Return the note for an event to these subscribed `actors`. With the meter here, also count it."""
        purpose = current_purpose.get()
        if purpose is None or channel in _TELEMETRY:
            return None
        nbytes = sent_bytes(content, body)
        if self.meter is None:
            return Note(purpose, self._unreported.meter, False, nbytes)
        if not purpose:
            receivers = sum(owner_of(actor) == actor for actor in actors)
            with self.lock:
                self.add_bytes(None, nbytes * receivers, 0)
        return Note(purpose, self.actor, False, nbytes)

    def receive_event(self, envelope: Envelope, body: Body) -> None:
        """Count an event of another actor, and record its way through simulated devices."""
        if envelope.channel in _TELEMETRY:
            return
        note = envelope.note or _NO_NOTE
        nbytes = received_bytes(envelope.note, body)
        sender = envelope.source[0]
        with self.lock:
            if note.meter and note.meter != self.actor:
                self.is_active = True
                self._unreported.meter = note.meter
            if not note.purpose and note.meter != sender:
                self.add_bytes(None, nbytes, nbytes)
            if self.log is not None:
                self.log.add_bytes((*envelope.source, envelope.channel), note.purpose, 0, nbytes)
        if note.transfer:
            self._record_work(
                envelope.source, (self.actor, ""), envelope.channel, note.purpose, note.transfer
            )

    def run_local(
        self, cause: Cause, source: Address, target: Address, channel: str, work: Callable[[], Any]
    ) -> Any:
        """Run the handler of an event, or of a call within this actor, for the scope that has caused it."""
        scope, purpose = cause
        if purpose != MEASUREMENT:
            purpose = LEARNING
        is_recorded = self.log is not None and channel not in _TELEMETRY and target[1] not in _OPERATORS
        if not is_recorded or (scope is not None and not scope.is_closed):
            with working_for(scope, purpose):
                return work()
        scope = Scope(self.actor, channel, "", False, time.monotonic())
        try:
            with working_for(scope, purpose):
                return work()
        finally:
            scope.is_closed = True
            phase = TRAINING if scope.has_trained else COMPUTING
            step = Step(self.actor, phase, time.monotonic() - scope.began_s, channel)
            self._record_work(source, target, channel, purpose, (step,))

    def _record_work(
        self, source: Address, target: Address, channel: str, purpose: int, steps: Steps
    ) -> None:
        """Add steps that have just ended, and for which no other actor waits, to the sample."""
        seconds = sum(step.seconds for step in steps)
        with self.lock:
            if seconds > 0 and self.log is not None and self.log.admit(self.actor, in_round=False):
                names = {"source": "/".join(source), "target": "/".join(target), "channel": channel}
                self.log.add_entry(
                    "work", time.monotonic() - seconds, seconds, steps, purpose=purpose, **names
                )

    # the record

    def start_log(self, actors: int) -> CallLog:
        """Begin to record, unless that has begun. The more `actors` a run has, the smaller is each sample."""
        with self.lock:
            self.is_active = True
            if self.log is None:
                self.log = CallLog(self._process, max(20, 4 * MOST_SAMPLES // max(actors, 4)))
            return self.log

    def export(self, known: Mapping[str, int], actors: int = 1) -> dict[str, Any]:
        """Return the record: see `CallLog.export`. `known` counts the fetched entries by process."""
        log = self.start_log(actors)
        with self.lock:
            return {
                "actor": self.actor,
                **log.export(known.get(log.process, 0), with_times=self._reveals_times),
            }


#: the scope and the purpose of the code that has made a call or emitted an event
Cause = tuple[Scope | None, int | None]
