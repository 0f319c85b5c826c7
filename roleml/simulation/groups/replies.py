"""The replies of a group trainer to one call: outcomes, partial sums, and states of clients."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.context import RoleInstanceID
from roleml.library.rounds.clients.answers import Answer
from roleml.shared.executors import shared_pool
from roleml.simulation.groups.loops import ClientOutcome
from roleml.simulation.groups.roster import Roster
from roleml.simulation.groups.states import StateExporter
from roleml.simulation.groups.tasks import ClientTask

if TYPE_CHECKING:
    from roleml.library.rounds.sums.partial_sum import PartialSum

#: On one core, smaller answers wait for the next reply: adding them in a row is faster than between
#: trainings. With more cores, the others would be idle meanwhile.
ADD_AT_ONCE_BYTES = 500_000


class ReplyWriter:
    """The writer of the replies to one call. The sums and their clients' outcomes go into the last reply.

    Args:
        sums: for each client whose update may be added up here, the sum to which it belongs.
        states: None, unless the caller stores the states of the clients.
    """

    def __init__(
        self, sums: Mapping[RoleInstanceID, PartialSum], states: StateExporter | None, roster: Roster
    ) -> None:
        self._sums = sums
        self._states = states
        self._roster = roster
        self._adding = threading.Lock()
        self._deferred: deque[Answer] = deque()
        self._summed_clients: set[tuple[str, str]] = set()
        self._summed_outcomes: list[ClientOutcome] = []

    def shrink_answer(self, task: ClientTask, answer: Any, answer_bytes: int) -> tuple[Any, int]:
        """Add an answer to its sum, now or later. Return what remains to be sent, and its bytes.

        Any thread may call this. An invalid answer is sent as it is, so that the server records the reason.
        """
        state_bytes = 0
        if self._states is not None:
            state_bytes = self._states.unsent_checkpoint_bytes(task.target.actor_name)
        if task.target in self._sums:
            summand = Answer(task.target, task.message, answer)
            if answer_bytes < ADD_AT_ONCE_BYTES and shared_pool().limit == 1:
                self._deferred.append(summand)
            elif self._add_to_sum(summand):
                return None, state_bytes
        return answer, answer_bytes + state_bytes

    def _add_to_sum(self, answer: Answer) -> bool:
        """Add an answer to its client's sum, or return False if it is invalid."""
        with self._adding:
            is_added = self._sums[answer.client].add_if_valid(answer)
        if is_added:
            self._summed_clients.add(answer.client)
        return is_added

    def write_reply(self, outcomes: list[ClientOutcome], *, is_last: bool) -> dict[str, Any]:
        """Return the reply for some new outcomes, in the form that `GroupCall` reads."""
        while self._deferred:
            self._add_to_sum(self._deferred.popleft())
        sent = []
        for outcome in outcomes:
            if (outcome.actor_name, outcome.role_name) in self._summed_clients:
                self._summed_outcomes.append(outcome._replace(answer=None))
            else:
                sent.append(outcome)
        sums = []
        if is_last:
            sent += self._summed_outcomes
            sums = [total.to_message() for total in dict.fromkeys(self._sums.values()) if total.count]
        return {
            "outcomes": list(map(tuple, sent)),
            "sums": sums,
            "states": self._export_states(outcomes, sent),
        }

    def _export_states(self, new: list[ClientOutcome], sent: list[ClientOutcome]) -> dict[str, Any]:
        """Return the states for a reply by client, given its new outcomes and those that it sends."""
        if self._states is None:
            return {}
        # A checkpoint has the answer, so it need not wait. Any other state counts only with its answer.
        outcomes = new if self._states.folder else sent
        states = {}
        for outcome in outcomes:
            client = self._roster.created.get(outcome.actor_name)
            if client is not None:
                states[outcome.actor_name] = tuple(self._states.export(client))
        return states
