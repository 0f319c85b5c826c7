"""Answers that miss their round.

With the weight 0, which is the default, a late client's task is cancelled. Otherwise, the client trains on,
and is not selected meanwhile. If its answer arrives during the next round, its change counts there, times the
weight: see `PartialSum.add`. After that round, its task is cancelled.
"""

from __future__ import annotations

from roleml.library.rounds.clients.answers import Answers
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.grouped_sums import GroupedSums
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.shared.deadline import Deadline


class LateAnswers:
    """The calls of the previous round that are still `open`."""

    def __init__(self, previous: Answers, weight: float, deadline: RoundDeadline) -> None:
        self.open = previous
        self._weight = weight
        self._deadline = deadline

    def add_to(self, total: PartialSum | GroupedSums) -> None:
        """Add the answers to the previous round that have arrived since."""
        for answer in self.open.until(Deadline(0)):
            if total.add(answer, late_weight=self._weight):
                self._deadline.record(answer.seconds)
        # This round may select these clients.
        self.open.cancel_absent()
        self.open.cancel_unsent()

    def leave_behind(self, answers: Answers, this: Round) -> None:
        """Record who is late for a round that ends. Cancel their tasks, unless they count in the next one."""
        for client, seconds in answers.missing.items():
            this.late.add(client)
            self._deadline.record(seconds)
        if not self._weight:
            answers.cancel()
