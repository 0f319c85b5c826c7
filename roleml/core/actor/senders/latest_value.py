"""The declaration `LatestValue`."""

from __future__ import annotations

from roleml.core.actor.senders.change_sender import ChangeSender
from roleml.core.actor.senders.declaration import SenderDeclaration, declared_senders
from roleml.core.actor.senders.roster import Roster
from roleml.core.actor.senders.value_sender import ValueSender
from roleml.core.role.base import Role
from roleml.core.role.naming import to_standardized_name
from roleml.core.role.types import Args, Message, Payloads

_EXAMPLE = "policy = rml.LatestValue('worker', 'adopt')"


class LatestValue(SenderDeclaration[ValueSender]):
    """Declare a value for all members of a relationship: ``policy = rml.LatestValue("worker", "adopt")``.

    Each value is a call of the members' task. At most one is on its way to each member, so a busy member
    skips values, and ends with the latest. Members that are idle together share one upload. A member that
    joins or returns gets the latest value, unless it still has it, and until then no job from this role's
    pools for the same relationship. If its handler fails, that is logged. It is then offered the value
    again, and gets no job until it has taken one.

    Args:
        relationship: the relationship whose members get the values.
        channel_name: their task. It needs ``concurrency=1``, or else an older value may follow a newer one.
        changes: send each member only the bits that differ from its version, and upload in the background.
            The handler still gets the exact value. The value must not need a pickle.
    """

    def __init__(self, relationship: str, channel_name: str, *, changes: bool = False) -> None:
        super().__init__(relationship, _EXAMPLE)
        if not isinstance(changes, bool):
            raise TypeError(f"changes of a LatestValue is {changes!r}; write True or False")
        self._sender_class = ChangeSender if changes else ValueSender
        self.channel_name = to_standardized_name(channel_name)

    def _make_sender(self, roster: Roster, attribute: str) -> ValueSender:
        return self._sender_class(roster, attribute, self.channel_name)

    def publish(
        self, args: Args | None = None, payloads: Payloads | None = None, *, message: Message | None = None
    ) -> None:
        """Replace the value, without waiting for any member. The content is copied, so you may change it.

        Raises:
            CallerError: the content cannot be sent.
            HandlerError: the role has ended.
            RuntimeError: the role was not added to an actor.
        """
        self._sender.publish(message or Message(args or {}, payloads or {}))

    def flush(self, timeout_s: float | None = None) -> bool:
        """Wait until each online member has taken the latest value, and return True.

        Returns False after `timeout_s`, if a member's handler has failed on it, or if this role ends first.
        A stop ends the wait of ``run()``, which then gets two seconds for a further `flush`.
        """
        return self._sender.flush(timeout_s)


def value_senders(role: Role) -> dict[str, ValueSender]:
    """Return the sender of each `LatestValue` of a hosted role, by attribute."""
    declarations = {attribute: getattr(role, attribute) for attribute in declared_senders(type(role))}
    return {name: each._sender for name, each in declarations.items() if isinstance(each, LatestValue)}
