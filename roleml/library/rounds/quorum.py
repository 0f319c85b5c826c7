"""The wait of a round for enough answers."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from contextlib import contextmanager

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.rounds.backend import is_summed
from roleml.library.rounds.clients.answers import Answer, Answers
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.late_answers import LateAnswers
from roleml.library.rounds.sums.grouped_sums import GroupedSums
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.shared.deadline import Deadline


def answers_until(
    is_reached: Callable[[], bool], calls: Answers, timeout_s: float | None
) -> Iterator[Answer]:
    """Yield answers until a quorum is reached, no call is pending, or the time is over."""
    for answer in calls.until(Deadline(timeout_s)):
        may_stop = not is_summed(answer.value)  # a sum counts before all its answers have been yielded
        yield answer
        del answer  # with its update, before the next one is decoded
        if may_stop and is_reached():
            return


class Quorum:
    """The calls of one round. It ends with `enough` answers, or at the deadline if it has `at_least` some.

    With fewer, the quorum is not `reached`, and the server asks further clients.
    """

    def __init__(
        self,
        total: PartialSum | GroupedSums,
        pool: ClientPool,
        answers: Answers,
        late: LateAnswers,
        deadline: RoundDeadline,
    ) -> None:
        self.total = total
        self.pool = pool
        self.answers = answers
        self.late = late
        self._deadline = deadline
        self.reached = False
        #: True if further clients can always be found, so that no round ends below `at_least`
        self.has_reserves = False
        #: the number of updates that a merger or secure sum needs, whatever the option `at_least` says
        self.fewest_updates: Callable[[], int] = lambda: 1
        #: the time for which the round has had nobody to ask
        self.stalled_s = 0.0
        #: adapts the round's `at_least` to the clients that remain after a removal
        self.replan: Callable[[], None] = lambda: None

    @contextmanager
    def waiting(self) -> Iterator[Quorum]:
        """Enclose a round. At its end, add late answers, record stragglers, and raise if all have failed."""
        this = self.total.round
        with self.late.open:  # on exit, cancels the calls of the previous round that still have no answer
            yield self
            self.late.add_to(self.total)
        if this.failed and not (this.answers or this.late_answers):
            raise this.failure(len(self.pool.all())) from this.first_error
        self.late.leave_behind(self.answers, this)

    def ask(
        self, selected: Collection[RoleInstanceID], requests: Mapping[RoleInstanceID, Message]
    ) -> Iterator[Answer]:
        """Send requests, and yield answers, also to earlier requests. The caller adds each to the sum.

        If some of the `selected` clients get no request, the server wants fewer answers, and nobody replaces
        them.
        """
        this = self.total.round
        expected = len(this.answers) + len(self.answers.missing) + len(requests)
        takes_all = expected <= this.enough and not self._deadline.limited
        if requests:
            self.answers.ask(self.total.summable(requests) if takes_all else requests)
        for answer in answers_until(self._has_enough, self.answers, self._deadline.seconds):
            yield answer
            if answer.client in this.answers:
                self._deadline.record(answer.seconds)
            del answer
        more = self.has_reserves or (bool(selected) and this.asked.issuperset(selected))
        ends = len(this.answers) >= this.cohort.at_least or not (more or self.answers.missing)
        self.reached = ends and self.total.complete()
        if not ends and self.answers.pending:
            this.waited_s += self._deadline.seconds or 0.0

    def _has_enough(self) -> bool:
        return len(self.total.round.answers) >= self.total.round.enough


class AnswerCount:
    """The quorum for a task other than training: `enough` answers, or `at_least` some at the deadline.

    A subclass may count in another way, such as for each neighbourhood of a graph.
    """

    def __init__(self, enough: int, at_least: int) -> None:
        self._enough = enough
        self._at_least = at_least
        self._count = 0

    def add(self, answer: Answer) -> None:
        """Count an answer, unless its client was lost or has failed."""
        if answer.error is None:
            self._count += 1

    def is_reached(self) -> bool:
        """Return True if the wait can end before the deadline."""
        return self._count >= self._enough

    def suffices_at_deadline(self) -> bool:
        """Return True if the wait can end at this deadline, and False if it must last until the next one."""
        return self._count >= self._at_least
