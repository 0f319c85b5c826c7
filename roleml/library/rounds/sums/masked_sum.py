"""Rounds with the step `secure-sum`: the clients answer with receipts, and the server merges their sum."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from roleml.core.logs import warn_once
from roleml.library.models.arrays import named
from roleml.library.models.entries import integers_in
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.participation import give_up_after_many_outages
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.aggregator import Aggregator
from roleml.library.rounds.sums.partial_sum import PartialSum, count_without_meter
from roleml.library.rounds.sums.secure_sums import SecureSums, Total, checked_receipt
from roleml.library.rounds.sums.server_step import ServerStep
from roleml.library.secure.means import SAMPLES, means_of
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.secure.vector import fields_of

#: the number of times that a round begins, before the run fails
ATTEMPTS = 5


class MaskedSum(PartialSum):
    """A partial sum that collects receipts. When there are enough, it gets the sum of their updates."""

    avoids_lost = True

    def __init__(self, step: ServerStep, this: Round, aggregator: Aggregator, sums: SecureSums) -> None:
        super().__init__(step, this, aggregator)
        assert self._updates.secure is not None
        self._secure = self._updates.secure
        self._sums = sums
        self._attempts = 0
        #: the number of receipts that were in vain, because their clients went offline
        self._outages = 0
        self._is_complete = False

    def begin(self) -> None:
        super().begin()
        self._secure.max_weight = self._aggregator.weighting()

    def add(self, answer: Answer, *, late_weight: float | None = None) -> bool:
        if self._is_complete:
            raise RuntimeError("this secure sum is complete; add all answers before 'complete'")
        return super().add(answer, late_weight=late_weight)

    def _take(self, answer: Answer, late_weight: float | None) -> dict[str, Any] | None:
        """Check a client's receipt for its masked update. Return the answer, or None without samples."""
        self.round.lost.discard(answer.client)
        given = named(answer.result())
        if given.get("update") is None and given.get("data_size") == 0:
            return None  # in the sum, it would only seem to hide the others
        wanted = fields_of(self._secure.like(self._updates.layout_of(self.round.sent)))
        return {**given, "update": checked_receipt(given.get("update"), wanted)}

    def next_model(self, known: int | None = None) -> Any:
        """Work like `PartialSum.next_model`. Raises TooFewClientsError if too many clients have left."""
        if not self.complete():
            raise TooFewClientsError("too many clients left the secure sum; begin the round again")
        return super().next_model(known)

    def complete(self) -> bool:
        """Run the secure aggregation over the receipts. Return False if dropouts call for further answers."""
        if self._is_complete:
            return True
        this = self.round
        give_up_after_many_outages(this.shown, self._outages, this.cohort.known)
        if self._drop_offline_clients() and self.count < max(this.cohort.at_least, self._secure.threshold):
            return False  # the other receipts stay valid, since no secret has been shared yet
        answers = {client: dict(answer) for client, answer in this.answers.items()}
        receipts = {client: answer.pop("update") for client, answer in answers.items()}
        if not receipts:
            return True
        this.answers.clear()
        self.count = 0
        self._attempts += 1
        try:
            total = self._sums.add_up(receipts, at_least=min(this.cohort.at_least, len(receipts)))
        except TooFewClientsError as error:
            self._record_dropouts(error, this)
            self._outages += len(error.lost)
            self._updates.abandoned(replace(this.cohort, clients=sorted(receipts)))
            left_early = len(receipts) < self._secure.threshold and (this.lost or this.failed)
            if error.lost and self._sums.deadline_s is not None:
                self._attempts -= 1  # a run with a deadline expects dropouts
            if self._attempts == ATTEMPTS or not (error.lost or error.failed or left_early):
                raise
            reason = self._updates.end(this.cohort)
            if reason is not None:
                raise TooFewClientsError(f"{error}; the round cannot begin again, as {reason}") from error
            self._role.logger.warning("round %d restarts with new secrets: %s", this.shown, error)
            return False
        self._record_dropouts(total, this)
        if total.values["weight"] > 0:
            means = self._merge_unmasked(total, this)
            this.answers.update({client: answers[client] | means for client in total.clients})
        else:
            for client in total.clients:
                self._step.leave_out(client, this)
        self.count = len(this.answers)
        self._is_complete = True
        return True

    def _drop_offline_clients(self) -> bool:
        """Count the clients that have gone offline since their receipts as lost. Return True if any has.

        The protocol needs two thirds of the clients that begin it, so it must not begin with these.
        """
        offline = self._sums.offline_among(self.round.answers)
        for client in offline:
            del self.round.answers[client]
            self.round.lost.add(client)
            self.count -= 1
        self._outages += len(offline)
        return bool(offline)

    def _record_dropouts(self, outcome: Total | TooFewClientsError, this: Round) -> None:
        """Add the lost and failed clients of a secure sum, or of its attempt, to the round."""
        received = outcome.received_nbytes if isinstance(outcome, Total) else 0
        count_without_meter(this, None, more_bytes=received)
        count_without_meter(this, None, more_bytes=outcome.nbytes - received, receivers=1)
        this.lost.update(outcome.lost)
        for client, reason in outcome.failed.items():
            self._fail(client, reason)

    def _merge_unmasked(self, total: Total, this: Round) -> dict[str, Any]:
        """Give the unmasked mean to the aggregator. Return the clients' mean size, weight and metrics."""
        merged, others = self._entries.split(
            self._secure.mean(total.values, self._updates.layout_of(this.sent))
        )
        count = len(total.clients)
        warning = self._secure.coarseness(total.values, count)
        if warning:
            warn_once(self._role.logger, warning)
        del total.values["update"]  # twice the size of the model, like the aggregator's sum
        self._aggregator.add_mean(total.clients, merged)
        this.votes.add(others)
        this.forms = integers_in(merged, None)
        weight = float(total.values["weight"])
        samples = float(total.values.get(SAMPLES, count))
        metrics = {name: mean for name, (mean, _) in means_of(total.values).items()}
        if SAMPLES in total.values:
            this.training = {f"train_{name}": value for name, value in {**metrics, SAMPLES: samples}.items()}
        return {"data_size": samples / count, "weight": weight / count, "metrics": metrics}
