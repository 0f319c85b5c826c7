"""The meter, with which a coordinator reads the cost of its rounds from the account of its actor."""

from __future__ import annotations

import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from roleml.core.role.base import Role
from roleml.messaging.account import Account
from roleml.messaging.tracing import Tracing
from roleml.shared.accounting.notes import MEASURING, Step, shorten_chain
from roleml.shared.accounting.scopes import Scope, current_purpose, current_scope, steps_in, working_for

#: The calls of so many rounds are sampled, and then those of rounds 64, 128, 256 and so on.
SAMPLED_ROUNDS = 32


@dataclass
class Reading:
    """The cost of a round, or of another block of code."""

    nbytes: int = 0
    #: the part of `nbytes` that clients have sent
    update_bytes: int = 0
    seconds: float = 0.0


def account_of(role: Role) -> Account:
    """Return the account of a role's actor. A host that is not an actor gets an empty one."""
    mailbox = getattr(role.base, "_mailbox", None)
    if mailbox is None:
        return Account(role.profile.name)
    account: Account = mailbox.account
    return account


def _tracing_of(role: Role) -> Tracing | None:
    mailbox = getattr(role.base, "_mailbox", None)
    return None if mailbox is None else mailbox.server.tracing


class Meter(Scope):
    """The scope of one run of a coordinator. It gets the cost that the rounds cause on all actors."""

    def __init__(self, role: Role) -> None:
        self._account = account_of(role)
        actor = self._account.actor
        super().__init__(actor, "", actor, True, time.monotonic())
        self._role = str(role.id)
        self._address = role.id
        # a run within another run's round stays in the trace of that round
        self._tracing = None if is_metered() else _tracing_of(role)
        #: the `traceparent` of the latest round, by its number
        self._last_trace: dict[int, str] = {}
        self._rounds = 0
        self._is_seamless = False
        self._ended_s = self.began_s
        self._read = Reading()
        self._measuring_s = 0.0

    @contextmanager
    def running(self) -> Iterator[Meter]:
        """Enclose the whole run."""
        account = self._account
        caller = current_scope.get()
        account.is_active = True
        account.meter = self
        try:
            with working_for(self, current_purpose.get()):
                yield self
        finally:
            with account.lock:
                self.is_closed = True
                if account.meter is self:
                    account.meter = None
                if caller is not None and caller.meter:  # this run is a part of another one's round
                    account.add_bytes(caller, self.nbytes, self.update_bytes)
                    if isinstance(caller, Meter):
                        account.meter = caller

    @contextmanager
    def traced(self, number: int) -> Iterator[None]:
        """Put a block's calls into the trace of the round `number`, counted from 1, if the actor traces."""
        if self._tracing is None:
            yield
            return
        with self._tracing.round(self._address, number, self._last_trace.get(number, "")) as trace:
            if number not in self._last_trace:
                self._last_trace = {number: trace}
            yield

    def begin_round(self, *, seamless: bool = False) -> None:
        """Start the time of a round. If clients have trained on since the last one, it begins `seamless`."""
        with self._account.lock:
            self.restart_chain(self._ended_s if seamless and self._rounds else time.monotonic())
            self._rounds += 1
            self._is_seamless = seamless
            self._measuring_s = 0.0
            self.sampled = self._rounds <= SAMPLED_ROUNDS or self._rounds.bit_count() == 1

    def end_round(self, number: int) -> Reading:
        """Record the round `number`, counted from 1. Return its time, and all bytes since the last round."""
        account = self._account
        with account.lock:
            self._ended_s = time.monotonic()
            seconds = self._ended_s - self.began_s
            # a returned request of an earlier round may have lowered the total
            nbytes = max(self.nbytes - self._read.nbytes, 0)
            update_bytes = self.update_bytes - self._read.update_bytes
            reading = Reading(nbytes, update_bytes, seconds - self._measuring_s)
            self._read = Reading(self._read.nbytes + nbytes, self.update_bytes)
            if account.log is not None:
                chain = shorten_chain(steps_in(account.chain_of(self, self._ended_s)))
                details = {"source": self._role, "number": number, "sent": nbytes, "sampled": self.sampled}
                details["asynchronous"] = self._is_seamless
                account.log.add_entry("round", self.began_s, seconds, chain, **details)
                if self.sampled:
                    account.record_open_outages(self.began_s)
        return reading

    def add_measuring(self, began_s: float, ended_s: float) -> None:
        """Record the time of a measurement. If no client has trained meanwhile, it is not the round's."""
        began_s = max(began_s, self._ended_s)  # a round may have run during the measurement
        seconds = ended_s - began_s
        log = self._account.log
        with self._account.lock:
            if not self.open and (self.last is None or self.last.ended_s <= began_s):
                self._measuring_s += seconds
                self.skip(began_s, ended_s)
            if log is not None and seconds > 0:
                log.measuring_s += seconds
                if self.sampled and log.admit(self.actor, in_round=True, has_decided=True):
                    steps = (Step(self.actor, MEASURING, seconds),)
                    log.add_entry("work", began_s, seconds, steps, source=self._role, target=self._role)


@contextmanager
def counting(role: Role) -> Iterator[Reading]:
    """Yield a reading that has, after the block, the bytes which the role's calls in it have caused.

    They are `nbytes`, and `update_bytes` for the part that clients have sent. Reading changes no total.
    """
    scope = current_scope.get()
    if scope is None or scope.is_closed:
        account = account_of(role)
        account.is_active = True
        scope = account.meter or Scope(account.actor, "", "", False, time.monotonic())
    before = Reading(scope.nbytes, scope.update_bytes)
    reading = Reading()
    try:
        with working_for(scope, current_purpose.get()):
            yield reading
    finally:
        reading.nbytes = scope.nbytes - before.nbytes
        reading.update_bytes = scope.update_bytes - before.update_bytes


def restore_caused_bytes(role: Role, callee: tuple[str, str], nbytes: int, update_bytes: int) -> None:
    """Count the bytes that a callee's answer says it has caused, as far as the account has not seen them.

    That is so if the answer comes from a checkpoint, or from an actor that sends no costs. The callee
    gets both numbers from `counting`. Call this before you ask the same callee again.
    """
    scope = current_scope.get()
    if scope is None:
        return
    account = account_of(role)
    with account.lock:
        seen, seen_updates = scope.reported.pop(callee, (0, 0))
        if nbytes > seen:
            account.add_bytes(scope, nbytes - seen, max(update_bytes - seen_updates, 0))


def is_metered() -> bool:
    """Return True if the running code works for the rounds of a coordinator, on any actor."""
    scope = current_scope.get()
    return scope is not None and bool(scope.meter)
