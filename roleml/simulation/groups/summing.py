"""The sum of a group's updates, which a worker sends in place of the single ones."""

from __future__ import annotations

import math
import threading
from collections.abc import Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.library.algorithms import Algorithm
from roleml.library.models.entries import Entries
from roleml.library.models.parameters import size_of
from roleml.library.rounds.aggregator import LocalAggregator
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.round import Round
from roleml.library.rounds.server_step import ServerStep
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort


class GroupSum(PartialSum):
    """The updates for one model, with the checks of the server. Several threads may `take` answers.

    Args:
        terms: those of `PartialSum.summable`.
    """

    def __init__(self, role: Role, model: Any, terms: Mapping[str, Any]) -> None:
        step = ServerStep(role, Algorithm(), Pipeline(()), late_answers=False)
        step.entries = Entries(terms["kinds"])
        self._exact = _LimitedMean(terms["max_weight"])
        super().__init__(step, Round(0, model, model, Cohort(role, 1, 1, 1, 1), 1), self._exact)
        self._lock = threading.Lock()
        #: for each client in the sum: its weight, and the size of its update
        self.clients: dict[RoleInstanceID, tuple[float, int]] = {}

    def take(self, client: RoleInstanceID, message: Message, answer: Any) -> Any:
        """Add an update if the server would, and return the answer without it. Return others as they are."""
        if not isinstance(answer, Mapping) or "own_form" in answer:
            return answer
        with self._lock:
            try:
                rest = self._take(Answer(client, message, answer), None)
            except (ValueError, TypeError):  # the server finds that out again, and records it
                return answer
            if rest is None:
                return answer
            self.clients[client] = rest["weight"], size_of(answer["update"])
        return {**answer, "update": None}

    def to_reply(self) -> dict[str, Any]:
        """Return the sum as values that can be sent: see `GroupCall`."""
        return {
            "clients": [(*client, *each) for client, each in self.clients.items()],
            "parts": self._exact.sum.parts(),
            "votes": self.round.votes.counts(),
            "forms": self.round.forms,
        }


class _LimitedMean(LocalAggregator):
    """A mean with the weights that the server's aggregator gives: see `Aggregator.weighting`."""

    def __init__(self, max_weight: float | None) -> None:
        super().__init__(None, None, weighted=max_weight is not None)
        self._max_weight = math.inf if max_weight is None else max_weight

    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float:
        return super().add(client, update, min(weight, self._max_weight))
