"""Secure sums over clients, as a server's role makes them. `roleml.library.secure` has the protocol."""

from __future__ import annotations

import math
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from roleml.core.actor.actor import is_simulated
from roleml.core.actor.meter import Reading, counting
from roleml.core.actor.reports import transfers_in
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Message
from roleml.library.floors import floors
from roleml.library.rounds.clients.answers import Answer, Answers
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.transfers.sent_models import broker_mailbox
from roleml.library.secure.messages import (
    KEY_BYTES,
    Alarm,
    Field,
    ForgeryError,
    PublicKeys,
    Receipt,
    TooFewClientsError,
    require_cryptography,
)
from roleml.library.secure.vector import BITS, Arrays, fields_of
from roleml.messaging.mailbox import Mailbox
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.deadline import Deadline

#: the task of `Summand`
CHANNEL = "secure-sum"
#: how often within `timeout_s` a phase looks for transfers that advance
_LOOKS_PER_TIMEOUT = 20
#: A request of this size takes 8 s at 256 kbit/s. A client whose line is free reports within this time.
_LARGE_REQUEST_BYTES = 256 << 10
_REPORT_S = 2.0
UNSIGNED = (
    "secure aggregation has no signing keys, so a server or broker administrator who forges messages can "
    "read individual clients' updates; see 'roleml broker provision --keys'"
)


@dataclass
class Total:
    """The result of a secure sum."""

    values: Arrays = field(default_factory=dict)
    """The sum of each array that all clients have, as int64 or float64."""
    clients: list[RoleInstanceID] = field(default_factory=list)
    """The clients in the sum. Those that left after they had sent their masked values are among them."""
    lost: set[RoleInstanceID] = field(default_factory=set)
    """Other clients, which went offline or were restarted."""
    failed: dict[RoleInstanceID, str] = field(default_factory=dict)
    """The remaining clients, with the reason."""
    nbytes: int = 0
    """The size of the arrays, keys and shares that were transferred, to the clients and back."""
    received_nbytes: int = 0
    """The part of it that the clients sent."""


class SecureSums:
    """The sums of a server, one at a time. Its clients are `Summand` roles."""

    waits = False
    """If True, a phase also waits for clients that are offline, until `timeout_s` or the deadline."""

    def __init__(
        self,
        role: Role,
        threshold: int = 2,
        timeout_s: float | None = 300.0,
        *,
        pool: ClientPool | None = None,
    ) -> None:
        """
        Args:
            threshold: the least number of clients in a sum. It also needs two thirds of those that begin.
            timeout_s: a phase continues without the missing clients if nothing has arrived from them for
                this long. A transfer that advances may take any time.
            pool: the role's clients. Without it, the role reports their changes to `record`.
        """
        self._role = role
        self.threshold = threshold
        self.timeout_s = timeout_s
        self._pool = pool or ClientPool(role)
        self.deadline_s: float | None = None
        """The deadline of the rounds, if any. It also ends each phase, whose stragglers count as lost."""

    def offline_among(self, clients: Collection[RoleInstanceID]) -> list[RoleInstanceID]:
        """Return those of the clients that are known to be offline, and that a sum would not wait for."""
        if self.waits:
            return []
        return [client for client in clients if not self._pool.is_expected(client)]

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Record a change that was reported to a member handler, so that no sum waits for a lost client."""
        self._pool.record(client, change)

    def ask(
        self,
        clients: Collection[RoleInstanceID],
        channel: str,
        message: Message,
        like: Mapping[str, Any] | None = None,
    ) -> Total:
        """Call a task that makes each client hold some arrays, and return their secure sum: see `add_up`."""
        total = Total()
        answers: dict[str, Any] = {}
        is_large = payload_bytes([message.args, message.payloads]) >= _LARGE_REQUEST_BYTES
        with counting(self._role) as cost:
            self._exchange(
                channel, dict.fromkeys(clients, message), answers.__setitem__, total, may_download=is_large
            )
        total.nbytes = cost.nbytes
        total.received_nbytes = cost.update_bytes
        return self._sum_valid_receipts(answers, like, total)

    def add_up(
        self,
        receipts: Mapping[RoleInstanceID, Any],
        like: Mapping[str, Any] | None = None,
        *,
        at_least: int = 0,
    ) -> Total:
        """Return the sum of the values that clients hold. Clients without arrays `like` these are left out.

        `at_least` raises the threshold for this sum.

        Raises:
            TooFewClientsError: too many clients have left. For another sum, they must hold new values.
            ForgeryError: a key, share or signature of the client that it names is not genuine.
        """
        nbytes = payload_bytes(list(receipts.values()))
        answers = {str(client): receipt for client, receipt in receipts.items()}
        return self._sum_valid_receipts(answers, like, Total(nbytes=nbytes, received_nbytes=nbytes), at_least)

    def _sum_valid_receipts(
        self, answers: Mapping[str, Any], like: Mapping[str, Any] | None, total: Total, at_least: int = 0
    ) -> Total:
        """Check the clients' receipts, run the protocol with the valid ones, and return `total`."""
        receipts = {}
        wanted = fields_of(like or {})
        for name, answer in answers.items():
            try:
                receipts[name] = checked_receipt(answer, wanted)
            except ValueError as error:
                total.failed[RoleInstanceID.of(name)] = str(error)
        cost = Reading()
        try:
            with counting(self._role) as cost:
                self._run_protocol(receipts, max(self.threshold, at_least), total)
        except TooFewClientsError as error:
            error.lost = total.lost
            error.failed = total.failed
            error.nbytes = total.nbytes + cost.nbytes
            raise
        total.nbytes += cost.nbytes
        total.received_nbytes += cost.update_bytes
        for client in total.clients:
            total.lost.discard(client)
            total.failed.pop(client, None)
        return total

    def _run_protocol(self, receipts: Mapping[str, Receipt], threshold: int, total: Total) -> None:
        """Run all phases of the secure aggregation, and put the sum and its clients into `total`."""
        require_cryptography()
        from roleml.library.secure.server import ServerSide

        server = ServerSide(receipts, threshold)
        warn = partial(warn_once, self._role.logger)
        if not server.signed and floors().sites_verify_keys and not is_simulated(self._role):
            warn(UNSIGNED)
        rare = {each for receipt in receipts.values() for each in receipt.fields} - {*server.plan.fields}
        if rare:
            names = ", ".join(sorted({repr(each.name) for each in rare}))
            warn(f"the secure sum leaves out {names}, which not all clients have in the same shape")
        for phase in server.phases():
            messages = {}
            message = Message({}, {})
            for name, request in phase.requests.items():
                if request is not message.payloads:  # clients with the same message share an upload
                    message = Message({"phase": phase.name}, request)
                messages[RoleInstanceID.of(name)] = message
            self._exchange(CHANNEL, messages, phase.take, total)
        total.values = server.result()
        total.clients = sorted(map(RoleInstanceID.of, server.survivors))

    def _exchange(
        self,
        channel: str,
        messages: Mapping[RoleInstanceID, Message],
        take: Callable[[str, Any], None],
        total: Total,
        *,
        may_download: bool = False,
    ) -> None:
        """Call a task of the clients, and give each answer to `take`. `total` gets the dropouts.

        Their tasks are cancelled, so that no answer is taken after the sum has gone on without it.
        """
        with self._pool.calls(channel, waits=self.waits) as answers:
            answers.ask(messages)
            for answer in self._answers_in_time(answers, may_download=may_download):
                if isinstance(answer.value, Alarm):
                    raise ForgeryError(f"{answer.value.text} (noticed by {answer.client})")
                try:
                    if answer.lost or answer.result() is None:
                        total.lost.add(answer.client)
                    else:
                        take(str(answer.client), answer.value)
                except (ValueError, RoleInteractionError) as error:
                    total.failed[answer.client] = str(error)
                del answer  # with its masked values, before the next one is decoded
            for client in answers.missing:
                if self.deadline_s is not None or self._pool.is_away(client):
                    total.lost.add(client)
                else:
                    total.failed[client] = f"it did not answer within {self.timeout_s:g} s ('timeout_s')"

    def _answers_in_time(self, answers: Answers, *, may_download: bool) -> Iterator[Answer]:
        """Yield the answers of a phase, until the round's deadline or a silence of `timeout_s`.

        With `may_download`, the requests are large, so that their transfers also break the silence.
        """
        mailbox = broker_mailbox(self._role)
        phase = Deadline()
        while True:
            wait = Deadline(self.timeout_s)
            if mailbox is not None and self.timeout_s is not None:
                idle_s = partial(self._seconds_without_bytes, mailbox, answers, may_download)
                wait = _Silence(self.timeout_s, idle_s)
            if self.deadline_s is not None:
                wait.shorten(self.deadline_s - phase.waited_s)
            answer = next(answers.until(wait), None)
            if answer is None:
                return
            yield answer
            del answer

    def _seconds_without_bytes(self, mailbox: Mailbox, answers: Answers, may_download: bool) -> float:
        """Return the time since a pending client's transfer has advanced, or infinity without transfers."""
        actors = {client.actor_name for client in answers.pending}
        transfers = [each for each in mailbox.transport.stats().downloads if each.source in actors]
        if may_download:
            for report in self._role.base.reports_of(actors, _REPORT_S).values():
                if report is None:  # the actor is connected, and the question is behind its download
                    return 0.0
                if isinstance(report, dict):
                    transfers += transfers_in(report, "arriving")
        return min((each.idle_s for each in transfers), default=math.inf)


class _Silence(Deadline):
    """A wait that ends after `limit_s` without progress. `idle_s` returns the time since the last one."""

    def __init__(self, limit_s: float, idle_s: Callable[[], float]) -> None:
        super().__init__()
        self._limit_s = limit_s
        self._idle_s = idle_s
        #: the value of `waited_s` at the last progress
        self._progress_s = 0.0

    @property
    def exhausted(self) -> bool:
        if super().exhausted:
            return True
        idle_s = self._idle_s()
        self._progress_s = max(self._progress_s, self.waited_s - idle_s)
        return self.waited_s - self._progress_s >= self._limit_s

    @property
    def timeout_s(self) -> float | None:
        return self._limit_s

    def next_wait_s(self) -> float:
        return min(super().next_wait_s(), self._limit_s / _LOOKS_PER_TIMEOUT)


def checked_receipt(answer: Any, wanted: Collection[Field] = ()) -> Receipt:
    """Return a client's answer if it is a receipt for the wanted arrays. Otherwise, raise ValueError."""
    if not (isinstance(answer, Receipt) and _is_well_formed(answer)):
        raise ValueError("its answer is not a receipt for a secure sum; see EpochTrainer and Summand.hold")
    for each in wanted:
        if each not in answer.fields:
            kind = "integers" if each.whole else "floats"
            raise ValueError(f"it does not have {each.name!r} as {kind} of the shape {each.shape}")
    return answer


def _is_well_formed(receipt: Receipt) -> bool:
    """Return True if all fields of a client's receipt have the right types and lengths."""
    return (
        [type(each) for each in vars(receipt).values()] == [PublicKeys, tuple, int, int]
        and receipt.bits in BITS
        and all(type(key) is bytes for key in receipt.keys)
        and all(len(key) == KEY_BYTES for key in receipt.keys[:-1])
        and all(type(each) is Field and [*map(type, each)] == [str, tuple, bool] for each in receipt.fields)
        and all(type(side) is int and side >= 0 for each in receipt.fields for side in each.shape)
    )
