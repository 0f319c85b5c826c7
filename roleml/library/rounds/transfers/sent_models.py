"""The models that a server need not send over a real broker, or not yet.

A client that has got a model for a test keeps it for its training: see `roleml.core.actor.kept_payloads`.

A client that has not taken a cancelled call is behind, since it still has to download that model. In place of
its next call, it gets a small probe. When it answers that, its line is free, and the call follows if it is
still open. So the models of missed rounds do not pile up.

With the option `downloads`, clients keep each model: see `roleml.library.rounds.transfers.sent_changes`.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from roleml.core.actor.calls import Invocation
from roleml.core.actor.kept_payloads import (
    KEEP,
    NOT_KEPT,
    REFERENCE,
    PayloadReference,
    encode_payload,
    replace_payload,
)
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import HandlerError, RoleInteractionError
from roleml.core.role.types import Message
from roleml.core.status import StatusError
from roleml.library.rounds import backend
from roleml.library.rounds.backend import Messages, Notify, backend_of
from roleml.library.rounds.transfers.change_history import ChangeHistory, Link
from roleml.library.rounds.transfers.digest_exchange import DigestExchange, Digests
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import DecodeError, InvocationRefusedError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.requests import Pending
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.deadline import Deadline

#: the payload with the model, and the tasks whose model is kept
MODEL = "update"
_TESTS = ("evaluate", "evaluate-for-sum")
#: A smaller model costs less to send again than to agree on.
WORTH_KEEPING_BYTES = 16 << 10
#: A task may overtake the request to keep its model. So a client's first test waits this long for the reply.
_FIRST_REPLY_S = 2.0
#: The types and texts with which an actor refuses a reference: it has lost the model, or does not know
#: references. The type alone says too little, since a handler may raise it, too. A site's censor
#: lets these texts pass, but would hide the name of the unknown class.
LACKS_MODEL = (StatusError.__name__, NOT_KEPT)
CANNOT_DECODE = (DecodeError.__name__, "is not registered here")
_REFUSALS = (LACKS_MODEL, CANNOT_DECODE)
#: A task that each actor refuses, since it refers to nothing. It arrives after all earlier tasks.
_PROBE = Message({}, {REFERENCE: PayloadReference(MODEL, "")})
#: the argument of an aggregator's task that has the `KeptModels.digests` of the clients below it
KEPT_MODELS = "kept_models"


@dataclass
class KeptModels:
    """The models that the clients of one pool have kept, or have yet to download."""

    #: for each client by its name, the hash of the model that it was sent last, and asked to keep
    digests: dict[str, str] = field(default_factory=dict)
    #: each client's first request to keep models, whose reply tells whether it can do that
    first_requests: dict[RoleInstanceID, Pending] = field(default_factory=dict)
    #: the clients that may still be downloading the model of a cancelled call
    behind: set[RoleInstanceID] = field(default_factory=set)

    #: True under the option `downloads`, which the remaining fields serve
    sends_changes: bool = False
    history: ChangeHistory = field(default_factory=ChangeHistory)
    #: the `digests` that the clients would have without tests, by which their trainings are counted
    trained: dict[str, str] = field(default_factory=dict)
    #: the clients that cannot decode changes
    without_changes: set[RoleInstanceID] = field(default_factory=set)
    #: True if the clients train the models of another role, and so keep those of this one separately
    is_only_tested: bool = False
    #: the clients that have refused the last changes that they were sent
    refusing: set[RoleInstanceID] = field(default_factory=set)

    def __post_init__(self) -> None:
        self.exchange = DigestExchange(self.digests)

    def keep_only(self, clients: frozenset[RoleInstanceID]) -> None:
        """Forget all other clients. If one of them returns, it gets the whole model."""
        names = set(map(str, clients))
        for digests in (self.digests, self.trained):
            for name in digests.keys() - names:
                del digests[name]
        for client in self.first_requests.keys() - clients:
            del self.first_requests[client]
        self.behind &= clients
        self.without_changes &= clients
        self.refusing &= clients

    def take_over(self, links: Iterable[Link], model_bytes: int, tested: Digests) -> None:
        """At an aggregator, record its caller's changes, and the models that clients have from its tests."""
        self.sends_changes = True
        for link in links:
            self.history.add(link, model_bytes)
        self.exchange.hear_caller(tested)

    def hand_back(self) -> dict[str, Any]:
        """Return the part of an aggregator's answer that tells which models clients have got in its task."""
        return {KEPT_MODELS: self.exchange.news_for_caller()} if self.sends_changes else {}

    def take_back(self, answer: Mapping[str, Any]) -> None:
        """Record the models that an aggregator has sent to the clients below it."""
        self.exchange.hear_aggregator(answer.get(KEPT_MODELS))

    def hand_over(self, role: Role, aggregators: Collection[RoleInstanceID], task: str) -> dict[str, Any]:
        """Return the args that tell aggregators of the kept models, if their task accepts these.

        A role that sends changes needs no args, since it tells them together with the changes.
        """
        if self.sends_changes:
            self.exchange.tell_aggregators(aggregators)
            return {}
        digests = dict(self.digests)
        self.digests.clear()
        if not digests:
            return {}
        parameters = role.base.parameters(role.name, aggregators, task, _FIRST_REPLY_S)
        if all(isinstance(names, frozenset) and KEPT_MODELS in names for names in parameters):
            return {KEPT_MODELS: digests}
        return {}


class SentModels:
    """The models in some calls of one task. The calls read and update `kept`."""

    def __init__(self, role: Role, channel: str, mailbox: Mailbox, kept: KeptModels) -> None:
        self._role = role
        self._channel = channel
        self._mailbox = mailbox
        self._kept = kept
        self._first_requests = kept.first_requests
        #: the clients whose open call is a probe
        self._probed: set[RoleInstanceID] = set()
        #: the size of the model for each open call that has only a reference to it
        self._omitted_bytes: dict[RoleInstanceID, int] = {}

    def call(
        self, messages: Messages, key: str, notify: Notify
    ) -> Mapping[RoleInstanceID, backend.Invocation]:
        """Work like `PoolBackend.call`, but send only as much as each client needs."""
        return backend_of(self._role).call(self._role, self._channel, self.shorten(messages), key, notify)

    def shorten(self, messages: Messages) -> Messages:
        """Return the messages to send: a probe for clients that are behind, and no model that they have."""
        probes = {}
        with_model = {}
        for client, message in messages.items():
            self._probed.discard(client)
            self._omitted_bytes.pop(client, None)
            if client[0] == self._mailbox.name:
                continue
            if client in self._kept.behind and _is_large(message):
                probes[client] = _PROBE
            elif MODEL in message.payloads:
                with_model[client] = message
        self._probed.update(probes)
        return {**messages, **probes, **self._without_kept_models(with_model)}

    def _is_real(self, client: RoleInstanceID) -> bool:
        """Return True if a client is an actor behind a real broker."""
        return self._mailbox.transport.keeps_tasks and backend_of(self._role).is_actor(client)

    def _without_kept_models(self, messages: Messages) -> Messages:
        """Return short messages for the clients that have their model. Ask other testers to keep theirs."""
        is_test = self._channel in _TESTS
        references: dict[int, PayloadReference | None] = {}
        short: dict[int, Message] = {}
        result = {}
        keepers = []
        for client, message in messages.items():
            if not self._is_real(client) or self._has_refused(client):
                continue
            kept_digest = self._kept.digests.pop(str(client), None)
            if not is_test and kept_digest is None:
                continue
            model = message.payloads[MODEL]
            if id(model) not in references:
                references[id(model)] = _reference_to_model(message)
            reference = references[id(model)]
            if reference is None:
                continue
            if reference.digest == kept_digest:  # clients that have shared a message still share its upload
                result[client] = short.setdefault(id(message), _with_reference(message, reference))
                self._omitted_bytes[client] = payload_bytes(model)
                self._mailbox.account.count_reused(client, self._channel, self._omitted_bytes[client])
            elif is_test:  # tasks begin in their order, so the next one need not wait for this test
                self._kept.digests[str(client)] = reference.digest
                keepers.append(client)
        self._ask_to_keep(keepers)
        return result

    def _has_refused(self, client: RoleInstanceID) -> bool:
        """Return True for a client that cannot keep a model, and would log each request to do so."""
        first = self._first_requests.get(client)
        return first is not None and isinstance(first.error, InvocationRefusedError)

    def _ask_to_keep(self, clients: list[RoleInstanceID]) -> None:
        """Ask clients to keep the model of their test. They may have restarted since the last request."""
        awaited = []
        content = (self._channel, MODEL)
        for client in clients:
            (request,) = self._mailbox.post(Kind.CONTROL, self._role.id, [client], KEEP, content)
            first = self._first_requests.get(client)
            if first is None or first.error is not None:
                self._first_requests[client] = request
                awaited.append(request)
        deadline = Deadline(_FIRST_REPLY_S)
        for request in awaited:
            request.wait(deadline.next_wait_s())

    def end_call(self, client: RoleInstanceID, error: Exception | None) -> bool:
        """Record the outcome of a call. Return True if the client lacked the model, and needs a new call."""
        is_lost = isinstance(error, HandlerError) and error.lost
        if is_lost or self._has_refused(client):
            self._forget_model(client)
        if client in self._probed:
            self._probed.remove(client)
            self._kept.behind.discard(client)
            return not is_lost
        nbytes = self._omitted_bytes.pop(client, None)
        if nbytes is None or not isinstance(error, RoleInteractionError):
            return False
        is_refused = any(is_refusal(error, refusal) for refusal in _REFUSALS)
        if is_refused:  # by a new process, perhaps of another release
            self._first_requests.pop(client, None)
        if is_refused or is_lost:
            self._mailbox.account.count_reused(client, self._channel, -nbytes)
        return is_refused

    def cancel_call(self, client: RoleInstanceID, task: object, message: Message) -> None:
        """Record that a call is cancelled. If its client has not taken it, the broker still delivers it."""
        is_probe = client in self._probed
        self._probed.discard(client)
        self._omitted_bytes.pop(client, None)
        if not isinstance(task, Invocation) or not self._is_real(client):
            return
        if task.has_arrived:
            if is_probe:
                self._kept.behind.discard(client)
        elif _is_large(message):
            self._kept.behind.add(client)
            self._forget_model(client)

    def _forget_model(self, client: RoleInstanceID) -> None:
        """Record that the last model may not have reached a client."""
        self._kept.digests.pop(str(client), None)


def is_refusal(error: Exception | None, refusal: tuple[str, str]) -> bool:
    """Return True if a call has failed with `LACKS_MODEL` or `CANNOT_DECODE`, whichever is given."""
    name, text = refusal
    return isinstance(error, RoleInteractionError) and error.remote_type == name and text in str(error)


def broker_mailbox(role: Role) -> Mailbox | None:
    """Return the mailbox of a role's actor if it uses a real broker, and otherwise None."""
    mailbox = getattr(role.base, "_mailbox", None)
    if isinstance(mailbox, Mailbox) and mailbox.transport.keeps_tasks:
        return mailbox
    return None


def _is_large(message: Message) -> bool:
    """Return True if a message costs more to send than to agree on."""
    return payload_bytes([message.args, message.payloads]) >= WORTH_KEEPING_BYTES


def _reference_to_model(message: Message) -> PayloadReference | None:
    """Return the reference to the model in a message, or None if that model should always be sent."""
    body = encode_payload(message, MODEL)
    if body is None or body.nbytes < WORTH_KEEPING_BYTES:
        return None
    return PayloadReference.of(MODEL, body)


def _with_reference(message: Message, reference: PayloadReference) -> Message:
    return replace_payload(message, MODEL, REFERENCE, reference)
