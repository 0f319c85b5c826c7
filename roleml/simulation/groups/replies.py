"""The replies of a group trainer to one call: outcomes, sums of updates, and states of clients."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.context import RoleInstanceID
from roleml.simulation.groups.client import Call, Client
from roleml.simulation.groups.states import States
from roleml.simulation.groups.work import Reply

if TYPE_CHECKING:
    from roleml.simulation.groups.summing import GroupSum


class Replies:
    """The content of the replies to one call. An outcome whose update is in a sum waits for the last one.

    Args:
        sums: for each client whose update may be added to one.
        states: if the caller stores the states of the clients.
        made: returns a client, if it exists.
    """

    def __init__(
        self,
        sums: Mapping[RoleInstanceID, GroupSum],
        states: States | None,
        made: Callable[[str], Client | None],
    ) -> None:
        self._sums, self._states, self._made = sums, states, made
        self._held: Reply = []

    def served(self, call: Call, value: Any, nbytes: int) -> tuple[Any, int]:
        """Return what remains to be sent of a task's result, and its size. Called in the task's thread."""
        if (total := self._sums.get(call.target)) is not None:
            from roleml.library.models.parameters import size_of  # needs NumPy

            value = total.take(call.target, call.message, value)
            nbytes = size_of(value)
        return value, nbytes + (self._states.nbytes(call.target.actor_name) if self._states else 0)

    def of(self, outcomes: Reply, *, is_last: bool) -> dict[str, Any]:
        """Return the reply for some outcomes, as `GroupCall` reads it."""
        sent: Reply = []
        for outcome in outcomes:
            total = self._sums.get(client := RoleInstanceID(*outcome[:2]))
            (self._held if total is not None and client in total.clients else sent).append(outcome)
        sums = []
        if is_last:
            sent += self._held
            sums = [each.to_reply() for each in dict.fromkeys(self._sums.values()) if each.clients]
        states = {}
        if self._states is not None:
            # A checkpoint has the answer, so it need not wait. Any other state counts only with its answer.
            clients = (self._made(name) for name, *_ in (outcomes if self._states.folder else sent))
            states = {each.profile.name: tuple(self._states.of(each)) for each in clients if each}
        return {"outcomes": sent, "sums": sums, "states": states}
