"""Payloads that a role's actor keeps for a later task, so that the caller need not send them twice.

1. With the control `KEEP`, a caller asks for one payload of its calls of a task to be kept. Another
   implementation may refuse this, and then never gets a reference.
2. A later task of that caller has a `PayloadReference` in place of the same value. If the role names its
   `callers`, each of them may send that task, as an aggregator does after its server's test.
3. The actor puts the value back before the role sees the message. If it no longer has the value, it refuses
   the task, and the caller repeats the call with the whole message.

A payload that changes a little from task to task has a `PayloadVersion` instead, and needs no control.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Hashable
from dataclasses import dataclass

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.messaging.codec import Body, Codec, register_dataclass
from roleml.messaging.exceptions import EncodeError

#: The control for step 1. Content: the name of the task, and that of the payload.
KEEP = "keep-payload"
#: the name of the payload that is a `PayloadReference` or a `PayloadVersion`
REFERENCE = "rml_reference"
#: The refusal in step 3. Callers recognise it by this text.
NOT_KEPT = "the payload of an earlier call is no longer kept, and has to be sent again"
#: A role keeps so many versions. Beyond that, it drops the one that it has not used for the longest time.
MOST_SLOTS = 32


@register_dataclass
@dataclass(frozen=True)
class PayloadReference:
    """The name and the hash of a payload. An actor that cannot decode this class runs no task."""

    name: str
    digest: str

    @staticmethod
    def of(name: str, encoded: Body) -> PayloadReference:
        return PayloadReference(name, encoded.digest().hex())


class PayloadVersion(ABC):
    """The request to keep a payload of a task. It comes with that payload, or makes it from the kept one."""

    @abstractmethod
    def slot(self, caller: RoleInstanceID) -> Hashable:
        """Return the key under which a role keeps the payload. It displaces only one with the same key."""

    @abstractmethod
    def restore(self, role: Role, message: Message, kept: Body | None) -> tuple[Message, Body] | None:
        """Return the whole message for a role, and the payload to keep; or None if `kept` is not enough."""


def encode_payload(message: Message, name: str) -> Body | None:
    """Encode one payload without copying its arrays. Return None if it is absent, or needs a pickle."""
    if name not in message.payloads:
        return None
    try:
        return Codec().encode(message.payloads[name])
    except EncodeError:
        return None


def replace_payload(message: Message, old_name: str, name: str, value: object) -> Message:
    """Return a message with another payload at the same position, since a secure sum signs their order."""
    payloads = ((name, value) if item[0] == old_name else item for item in message.payloads.items())
    return Message(message.args, dict(payloads))


class KeptPayload:
    """The payload `name` of the last call of the task `channel` by one caller. A role has at most one."""

    def __init__(self, caller: RoleInstanceID, channel: str, name: str) -> None:
        self.caller = caller
        self.channel = channel
        self.name = name
        self._kept: Body | None = None

    def observe(self, channel: str, message: Message) -> None:
        """Keep a copy of the payload of a new call, or forget the old one if another task has replaced it."""
        if self.name not in message.payloads:
            return
        self._kept = None
        body = encode_payload(message, self.name) if channel == self.channel else None
        if body is not None:
            self._kept = body.on_disk().snapshot()

    def restore(self, message: Message) -> Message | None:
        """Return a message with the payload in place of its reference, once; or None if it is not kept."""
        body = self._kept
        # it is hashed only now, since no task follows the last test, or that of a client that is not chosen
        if body is None or message.payloads[REFERENCE] != PayloadReference.of(self.name, body):
            return None
        if self._kept is body:
            self._kept = None
        return replace_payload(message, REFERENCE, self.name, Codec().decode(body))


class KeptVersions:
    """The payloads that one role's last tasks with a `PayloadVersion` have had."""

    def __init__(self) -> None:
        self._kept: dict[Hashable, tuple[RoleInstanceID | None, Body]] = {}

    def restore(
        self, role: Role, caller: RoleInstanceID, owner: RoleInstanceID | None, message: Message
    ) -> Message | None:
        """Return the whole message and keep its payload, or return None. Only its `owner` can build on it."""
        version: PayloadVersion = message.payloads[REFERENCE]
        slot = version.slot(caller)
        earlier_owner, kept = self._kept.get(slot, (None, None))
        restored = version.restore(role, message, kept if earlier_owner == owner else None)
        if restored is None:
            return None
        whole, body = restored
        self._kept.pop(slot, None)
        self._kept[slot] = (owner, body)
        for unused in list(self._kept)[:-MOST_SLOTS]:
            self._kept.pop(unused, None)
        return whole
