"""The models that clients have got for a test, and that a server need not send again for their training.

`roleml.core.actor.kept_payloads` describes the protocol. It is only used over a real broker.
"""

from __future__ import annotations

from dataclasses import dataclass, field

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
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Message
from roleml.core.status import StatusError
from roleml.library.rounds.backend import Messages, backend_of
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import DecodeError, InvocationRefusedError, MsgConnectionError
from roleml.messaging.mailbox import Mailbox
from roleml.messaging.requests import Pending
from roleml.shared.accounting.payloads import payload_bytes
from roleml.shared.deadline import Deadline

#: the payload with the model, and the tasks whose model is kept
_MODEL = "update"
_TESTS = ("evaluate", "evaluate-for-sum")
#: A smaller model costs less to send again than to agree on.
WORTH_KEEPING_BYTES = 16 << 10
#: A task may overtake the request to keep its model. So a client's first test waits this long for the reply.
_FIRST_REPLY_S = 2.0
#: The types and texts with which an actor refuses a reference: it has lost the model, or an earlier release
#: has replaced it. The type alone says too little, since a handler may raise it, too. A site's censor
#: lets these texts pass, but would hide the name of the unknown class.
_REFUSALS = ((StatusError.__name__, NOT_KEPT), (DecodeError.__name__, "is not registered here"))


@dataclass
class KeptModels:
    """The models that the clients of one pool have kept."""

    references: dict[RoleInstanceID, PayloadReference] = field(default_factory=dict)
    #: each client's first request to keep models, whose reply tells whether its release can do that
    first_requests: dict[RoleInstanceID, Pending] = field(default_factory=dict)


class SentModels:
    """The models in some calls of one task. The calls read and update `kept`."""

    def __init__(self, role: Role, channel: str, mailbox: Mailbox, kept: KeptModels) -> None:
        self._role = role
        self._channel = channel
        self._mailbox = mailbox
        self._kept = kept.references
        self._first_requests = kept.first_requests
        #: the models that are on their way to a test
        self._offers: dict[RoleInstanceID, PayloadReference] = {}
        #: the size of the model for each open call that has only a reference to it
        self._omitted_bytes: dict[RoleInstanceID, int] = {}

    @staticmethod
    def of(role: Role, channel: str, kept: KeptModels) -> SentModels | None:
        """Return a new record for a role that calls over a real broker, and None for any other role."""
        mailbox = getattr(role.base, "_mailbox", None)
        if isinstance(mailbox, Mailbox) and mailbox.transport.keeps_tasks:
            return SentModels(role, channel, mailbox, kept)
        return None

    def shorten(self, messages: Messages) -> Messages:
        """Return the messages to send: without the model for those clients that have it."""
        is_test = self._channel in _TESTS
        backend = backend_of(self._role)
        references: dict[int, PayloadReference | None] = {}
        short: dict[int, Message] = {}
        result = dict(messages)
        for client, message in messages.items():
            self._offers.pop(client, None)
            self._omitted_bytes.pop(client, None)
            if client[0] == self._mailbox.name or self._has_refused(client) or not backend.is_actor(client):
                continue
            if _MODEL not in message.payloads or not (is_test or client in self._kept):
                continue
            kept = self._kept.pop(client, None)
            model = message.payloads[_MODEL]
            if id(model) not in references:
                references[id(model)] = _reference_to_model(message)
            reference = references[id(model)]
            if reference is None:
                continue
            if reference == kept:  # clients that have shared a message still share its upload
                result[client] = short.setdefault(id(message), _with_reference(message, reference))
                self._omitted_bytes[client] = payload_bytes(model)
                self._mailbox.account.count_reused(client, self._channel, self._omitted_bytes[client])
            elif is_test:
                self._offers[client] = reference
        self._ask_to_keep([client for client in messages if client in self._offers])
        return result

    def _has_refused(self, client: RoleInstanceID) -> bool:
        """Return True for a client of an earlier release, which would log each request to keep a model."""
        first = self._first_requests.get(client)
        return first is not None and isinstance(first.error, InvocationRefusedError)

    def _ask_to_keep(self, clients: list[RoleInstanceID]) -> None:
        """Ask clients to keep the model of their test. They may have restarted since the last request."""
        awaited = []
        content = (self._channel, _MODEL)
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
        offer = self._offers.pop(client, None)
        first = self._first_requests.get(client)
        has_agreed = first is not None and first.done and first.error is None
        if offer is not None and error is None and has_agreed:
            self._kept[client] = offer
        nbytes = self._omitted_bytes.pop(client, None)
        if nbytes is None or not isinstance(error, RoleInteractionError):
            return False
        is_refused = any(error.remote_type == name and text in str(error) for name, text in _REFUSALS)
        if is_refused:  # by a new process, perhaps of another release
            self._first_requests.pop(client, None)
        if is_refused or isinstance(error.__cause__, MsgConnectionError):
            self._mailbox.account.count_reused(client, self._channel, -nbytes)
        return is_refused


def _reference_to_model(message: Message) -> PayloadReference | None:
    """Return the reference to the model in a message, or None if that model should always be sent."""
    body = encode_payload(message, _MODEL)
    if body is None or body.nbytes < WORTH_KEEPING_BYTES:
        return None
    return PayloadReference.of(_MODEL, body)


def _with_reference(message: Message, reference: PayloadReference) -> Message:
    return replace_payload(message, _MODEL, REFERENCE, reference)
