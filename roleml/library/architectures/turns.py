"""Clients that take turns at their own pace, without waiting for each other."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Message
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.shared.deadline import Deadline


class Turns:
    """The open calls of a task. They outlast rounds, so the coordinator must `cancel` them after the last."""

    def __init__(
        self, coordinator: Coordinator, task: str, *, limited: bool, pool: ClientPool | None = None
    ) -> None:
        """If the turns are `limited`, no client gets more of them than the run has rounds."""
        self._pool, self._empty, self._limited = (
            pool or coordinator.pool,
            coordinator.aggregation.empty,
            limited,
        )
        self._calls = self._pool.calls(task)
        self.taken: Counter[RoleInstanceID] = Counter()
        """The number of turns that each client has ended."""

    @property
    def busy(self) -> int:
        """The number of clients that are taking a turn."""
        return len(self._calls.missing)

    def free(self, this: Round, without: Collection[RoleInstanceID] = ()) -> list[RoleInstanceID]:
        """Return the clients that can begin a turn. A client that has failed waits for the next round."""
        others = {*self._calls.missing, *self._empty, *this.failed, *without}
        if self._empty.issuperset(online := self._pool.online()):
            this.lost |= self._pool.all().difference(online)  # so the round is repeated
        return [
            client
            for client in online
            if client not in others and not (self._limited and self.taken[client] >= this.cohort.rounds)
        ]

    def next(self, messages: Mapping[RoleInstanceID, Message]) -> Answer | None:
        """Begin further turns, and wait until any turn ends. Return None if nobody is busy."""
        if messages:
            self._calls.ask(messages)
        answer = next(self._calls.until(Deadline()), None)
        if answer is not None and answer.lost:
            self._calls.cancel_absent()  # when the client is back, it begins a new turn
            self._pool.wait(self._pool.arrivals, 0.05)  # until its presence says so, too
        elif answer is not None:
            self.taken[answer.client] += 1
        return answer

    def cancel(self) -> None:
        """Cancel all turns that have not ended."""
        self._calls.cancel()
