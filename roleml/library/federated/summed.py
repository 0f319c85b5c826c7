"""Rounds with the step `secure-sum`: the clients answer with receipts, and the server merges their sum."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.exceptions import RoleInteractionError
from roleml.library.algorithms import Algorithm
from roleml.library.federated.merging import Merging
from roleml.library.federated.neighbours import Neighbours
from roleml.library.models.arrays import named
from roleml.library.models.entries import integers_in
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.round import Round
from roleml.library.rounds.secure_sums import SecureSums, Total, checked_receipt
from roleml.library.secure.means import SAMPLES, means_of
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.secure.vector import fields_of
from roleml.library.updates.pipeline import Pipeline

__all__ = ["SummedMerging"]

#: the number of times that a round begins, before the run fails
ATTEMPTS = 5


class SummedMerging(Merging):
    """Collects the receipts of a round, and merges the sum of the updates when there are enough."""

    def __init__(
        self, role: Role, neighbours: Neighbours, algorithm: Algorithm, updates: Pipeline, late_weight: float
    ) -> None:
        """Raises ValueError if an option needs the answers of single clients."""
        super().__init__(role, neighbours, algorithm, updates, late_weight)
        if late_weight:
            raise ValueError("'late_weight' needs single updates, which 'secure-sum' hides; remove it")
        if algorithm.reports is True:
            raise ValueError(
                f"'algorithm' is {algorithm.spec['type']}, which needs a state of each client that "
                "'secure-sum' would not hide; use fedavg or fedprox"
            )
        assert updates.secure is not None
        self._step = updates.secure
        self.sums: SecureSums = SecureSums(role, self._step.threshold, self._step.timeout_s)
        self._attempts = 0

    def begin(self, this: Round) -> None:
        super().begin(this)
        self._step.max_weight, self._attempts = self._neighbours.weighting(), 0

    def take(self, answer: Answer, this: Round, *, late: bool = False) -> bool:
        client = answer.client
        if answer.lost:
            this.lost.add(client)
            return False
        this.lost.discard(client)
        try:
            given = named(answer.result())
            if given.get("update") is None and given.get("data_size") == 0:
                self.leave_out(client, this)  # in the sum, it would only seem to hide the others
                return False
            wanted = fields_of(self._step.like(self._updates.layout_of(this.sent)))
            this.answers[client] = {**given, "update": checked_receipt(given.get("update"), wanted)}
        except (ValueError, RoleInteractionError) as error:
            this.first_error = this.first_error or error
            self._fail(client, error, this)
            return False
        self.empty.discard(client)
        return True

    def complete(self, this: Round) -> bool:
        answers = {client: dict(answer) for client, answer in this.answers.items()}
        receipts = {client: answer.pop("update") for client, answer in answers.items()}
        if not receipts:
            return True
        this.answers.clear()
        self._attempts += 1
        try:
            total = self.sums.add_up(receipts, at_least=min(this.cohort.at_least, len(receipts)))
        except TooFewClientsError as error:
            self._record(error, this)
            self._updates.abandoned(replace(this.cohort, clients=sorted(receipts)))
            if self._attempts == ATTEMPTS or not (error.lost or error.failed):
                raise
            if (reason := self._updates.end(this.cohort)) is not None:
                raise TooFewClientsError(f"{error}; the round cannot begin again, as {reason}") from error
            self._role.logger.warning("round %d begins again, with new secrets: %s", this.shown, error)
            return False
        self._record(total, this)
        this.update_nbytes += total.received_nbytes
        if total.values["weight"] > 0:
            means = self._merge(total, this)
            this.answers.update({client: answers[client] | means for client in total.clients})
        else:
            for client in total.clients:
                self.leave_out(client, this)
        return True

    def _record(self, outcome: Total | TooFewClientsError, this: Round) -> None:
        this.nbytes += outcome.nbytes
        this.lost.update(outcome.lost)
        for client, reason in outcome.failed.items():
            self._fail(client, reason, this)

    def _merge(self, total: Total, this: Round) -> dict[str, Any]:
        """Give the mean to the aggregator. Return the means that stand for each client's own numbers."""
        merged, others = self.entries.split(self._step.mean(total.values, self._updates.layout_of(this.sent)))
        self._neighbours.add_mean(total.clients, merged)
        this.votes.add(others)
        this.forms = integers_in(merged, None)
        count, weight = len(total.clients), float(total.values["weight"])
        if warning := self._step.coarseness(total.values, count):
            warn_once(self._role.logger, warning)
        samples = float(total.values.get(SAMPLES, count))
        metrics = {name: mean for name, (mean, _) in means_of(total.values).items()}
        if SAMPLES in total.values:
            this.training = {f"train_{name}": value for name, value in {**metrics, SAMPLES: samples}.items()}
        return {"data_size": samples / count, "weight": weight / count, "metrics": metrics}
