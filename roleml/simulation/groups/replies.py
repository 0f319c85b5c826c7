"""The replies of a group trainer to one call: outcomes of single clients, and sums of their updates."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.context import RoleInstanceID
from roleml.library.models.parameters import size_of
from roleml.simulation.groups.client import Call
from roleml.simulation.groups.work import Reply

if TYPE_CHECKING:
    from roleml.simulation.groups.summing import GroupSum

__all__ = ["Replies"]


class Replies:
    """The content of the replies to one call. An outcome whose update is in a sum waits for the last one.

    Args:
        sums: for each client whose update may be added to one.
    """

    def __init__(self, sums: Mapping[RoleInstanceID, GroupSum]) -> None:
        self._sums = sums
        self._held: Reply = []

    def served(self, call: Call, value: Any, nbytes: int) -> tuple[Any, int]:
        """Return what remains to be sent of a task's result, and its size. Called in the task's thread."""
        if (total := self._sums.get(call.target)) is not None:
            value = total.take(call.target, call.message, value)
            nbytes = size_of(value)
        return value, nbytes

    def of(self, outcomes: Reply, *, is_last: bool) -> dict[str, Any]:
        """Return the reply for some outcomes, as `GroupCall` reads it."""
        sent: Reply = []
        for outcome in outcomes:
            total = self._sums.get(client := RoleInstanceID(*outcome[:2]))
            (self._held if total is not None and client in total.clients else sent).append(outcome)
        if not is_last:
            return {"outcomes": sent, "sums": []}
        sums = [each.to_reply() for each in dict.fromkeys(self._sums.values()) if each.clients]
        return {"outcomes": sent + self._held, "sums": sums}
