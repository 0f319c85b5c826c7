"""The sums of several groups of clients, which train different models in the same round."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.rounds.backend import Messages
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.partial_sum import PartialSum


class GroupedSums:
    """Several partial sums with one quorum. Each request and answer goes to the sum of its client's group.

    Args:
        members: the clients that may train the model of each sum.
        tally: an empty record, which gets the outcome of each client in any group.
        threshold: the fewest clients of a secure sum, or 1 without secure aggregation.

    Raises:
        ValueError: a client is in two groups.
    """

    def __init__(
        self, members: Mapping[PartialSum, Collection[RoleInstanceID]], tally: Round, threshold: int
    ) -> None:
        self.round = tally
        self.sums = list(members)
        self.avoids_lost = any(total.avoids_lost for total in members)
        self._members = members
        self._threshold = threshold
        self._incomplete = dict.fromkeys(members)
        self._sum_of = {client: total for total, clients in members.items() for client in clients}
        if len(self._sum_of) < sum(map(len, members.values())):
            raise ValueError("a client is in two groups; give each client one model to train")

    def candidates(self) -> list[RoleInstanceID]:
        """Return the clients without an outcome, in the groups that still have enough members for a sum."""
        candidates = []
        for total in self._incomplete:
            record = total.round
            dropped_out = {*record.lost, *record.failed, *record.empty}
            remaining = [client for client in self._members[total] if client not in dropped_out]
            if len(remaining) >= self._threshold:
                candidates += [client for client in remaining if client not in record.answers]
        return candidates

    def admit(self, clients: Collection[RoleInstanceID]) -> None:
        """Let clients that have joined during the round train the model of its only group."""
        (total,) = self.sums
        self._sum_of.update(dict.fromkeys(clients, total))

    def requests(self, options: Mapping[RoleInstanceID, Mapping[str, Any]]) -> Messages:
        """Return each client's request to train its group's model, given its training options."""
        self.round.asked.update(options)
        requests: dict[RoleInstanceID, Message] = {}
        for total, group_options in self._split_by_sum(options).items():
            requests.update(total.requests(group_options))
        return requests

    def summable(self, requests: Messages) -> Messages:
        """Let the pool's backend add up the updates of each group: see `PartialSum.summable`."""
        marked: dict[RoleInstanceID, Message] = {}
        for total, group_requests in self._split_by_sum(requests).items():
            marked.update(total.summable(group_requests))
        return marked

    def add(self, answer: Answer, *, late_weight: float | None = None) -> bool:
        """Add an answer to the sum of its client's group. Return True if it was valid and in time."""
        total = self._sum_of[answer.client]
        if total not in self._incomplete:
            self.round.late.add(answer.client)
            return False
        is_added = total.add(answer, late_weight=late_weight)
        self.round.copy_outcome(answer.client, total.round)
        return is_added

    def complete(self) -> bool:
        """Unmask the secure sums, if any. Return False if one of them needs further answers."""
        for total in list(self._incomplete):
            if total.count < self._threshold or not self._has_minimum():
                continue  # it will be discarded, so its clients reveal nothing
            is_complete = total.complete()
            for client in total.round.asked:
                self.round.copy_outcome(client, total.round)
            if not is_complete:
                return False
            del self._incomplete[total]
        return True

    def _has_minimum(self) -> bool:
        """Return True if `at_least` clients have answered. As at a server, those without samples count."""
        return len(self.round.answers) + len(self.round.empty) >= self.round.cohort.at_least

    def discard_insufficient(self, minimum: int) -> None:
        """Empty the sums that have missed the quorum, or that have fewer updates than `minimum`."""
        for total in self.sums:
            if total in self._incomplete or total.count < minimum:
                total.discard_updates()

    def _split_by_sum(
        self, values: Mapping[RoleInstanceID, Any]
    ) -> dict[PartialSum, dict[RoleInstanceID, Any]]:
        """Divide a mapping from clients into one mapping for the sum of each group."""
        parts: dict[PartialSum, dict[RoleInstanceID, Any]] = {}
        for client, value in values.items():
            parts.setdefault(self._sum_of[client], {})[client] = value
        return parts
