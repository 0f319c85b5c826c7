"""The models that a server need not send over a real broker, or not yet.

A client that has got a model for a test keeps it for its training: see `roleml.core.actor.kept_payloads`.

A client that has not taken a cancelled call is behind, since it still has to download that model. In place of
its next call, it gets a small probe. When it answers that, its line is free, and the call follows if it is
still open. So the models of missed rounds do not pile up.
"""

from __future__ import annotations

from collections.abc import Collection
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
#: A task that each actor refuses, since it refers to nothing. It arrives after all earlier tasks.
_PROBE = Message({}, {REFERENCE: PayloadReference(_MODEL, "")})
#: the argument of an aggregator's task that has the `KeptModels.digests` of the clients below it
KEPT_MODELS = "kept_models"


@dataclass
class KeptModels:
    """The models that the clients of one pool have kept, or have yet to download."""

    #: for each client by its name, the hash of the model that it was sent for its last test
    digests: dict[str, str] = field(default_factory=dict)
    #: each client's first request to keep models, whose reply tells whether its release can do that
    first_requests: dict[RoleInstanceID, Pending] = field(default_factory=dict)
    #: the clients that may still be downloading the model of a cancelled call
    behind: set[RoleInstanceID] = field(default_factory=set)

    def hand_over(self, role: Role, aggregators: Collection[RoleInstanceID], task: str) -> dict[str, Any]:
        """Return the args that tell aggregators of the kept models, if their task accepts these."""
        digests, self.digests = self.digests, {}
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

    @staticmethod
    def of(role: Role, channel: str, kept: KeptModels) -> SentModels | None:
        """Return a new record for a role that calls over a real broker, and None for any other role."""
        mailbox = broker_mailbox(role)
        return None if mailbox is None else SentModels(role, channel, mailbox, kept)

    def shorten(self, messages: Messages) -> Messages:
        """Return the messages to send: a probe for clients that are behind, and no model that they have."""
        backend = backend_of(self._role)
        probes = {}
        with_model = {}
        for client, message in messages.items():
            self._probed.discard(client)
            self._omitted_bytes.pop(client, None)
            if client[0] == self._mailbox.name or not backend.is_actor(client):
                continue
            if client in self._kept.behind and _is_large(message):
                probes[client] = _PROBE
            elif _MODEL in message.payloads and not self._has_refused(client):
                with_model[client] = message
        self._probed.update(probes)
        return {**messages, **probes, **self._refer_to_kept(with_model)}

    def _refer_to_kept(self, messages: Messages) -> Messages:
        """Return short messages for the clients that have their model. Ask other testers to keep theirs."""
        is_test = self._channel in _TESTS
        references: dict[int, PayloadReference | None] = {}
        short: dict[int, Message] = {}
        result = {}
        keepers = []
        for client, message in messages.items():
            kept_digest = self._kept.digests.pop(str(client), None)
            if not is_test and kept_digest is None:
                continue
            model = message.payloads[_MODEL]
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
        is_lost = error is not None and isinstance(error.__cause__, MsgConnectionError)
        if is_lost or self._has_refused(client):
            self._kept.digests.pop(str(client), None)
        if client in self._probed:
            self._probed.remove(client)
            self._kept.behind.discard(client)
            return not is_lost
        nbytes = self._omitted_bytes.pop(client, None)
        if nbytes is None or not isinstance(error, RoleInteractionError):
            return False
        is_refused = any(error.remote_type == name and text in str(error) for name, text in _REFUSALS)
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
        if not isinstance(task, Invocation):
            return
        if task.has_arrived:
            if is_probe:
                self._kept.behind.discard(client)
        elif _is_large(message):
            self._kept.behind.add(client)
            self._kept.digests.pop(str(client), None)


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
    body = encode_payload(message, _MODEL)
    if body is None or body.nbytes < WORTH_KEEPING_BYTES:
        return None
    return PayloadReference.of(_MODEL, body)


def _with_reference(message: Message, reference: PayloadReference) -> Message:
    return replace_payload(message, _MODEL, REFERENCE, reference)
