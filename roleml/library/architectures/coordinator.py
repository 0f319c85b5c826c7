"""The base class of the role that runs the rounds of an architecture."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import Task
from roleml.core.role.types import Message
from roleml.library.mergers.robust import merger_factory
from roleml.library.models.parameters import size_of
from roleml.library.rounds.aggregation import Aggregation, Group
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.metrics import Mode
from roleml.library.rounds.round import Round
from roleml.library.rounds.seeding import LIKE_THE_SERVER
from roleml.library.rounds.stopping import Goal, Progress
from roleml.library.updates.step import Cohort


class Coordinator(BaseCoordinator):
    """A role that runs rounds. A subclass says what a round is, in `train_round`.

    This class does the rest: tests, the choice of the best model, events, metrics and checkpoints. The
    clients are the members of the relationship `client`.
    """

    asks_only_pools = True

    _seeded_like = LIKE_THE_SERVER  # so that the first weights do not depend on the architecture

    def __init__(
        self,
        rounds: int | None = None,
        epochs: int = 1,
        algorithm: Any = "fedavg",
        optimizer: Any = None,
        merger: Any = None,
        updates: Sequence[Any] = (),
        evaluate_every: int = 0,
        metric: str | None = None,
        patience: int | None = None,
        target: float | None = None,
        max_seconds: float | None = None,
        max_bytes: float | None = None,
        mode: Mode | None = None,
        scores: Sequence[str] = (),
        test_at_clients: bool = False,
        wait_for_lost: bool | None = None,
        baselines: Mapping[str, Any] | None = None,
    ) -> None:
        """`FLCoordinator` explains the other options.

        Args:
            epochs: the passes of a client over its data, each time that it trains.
            optimizer: the server's optimiser, such as `fedadam`: see `make_optimizer`.
            merger: a robust merger, such as `median`: see `merger_factory`.
        """
        self.epochs = epochs
        self.aggregation = Aggregation(
            self, algorithm=algorithm, updates=updates, optimizer=optimizer, merger=merger_factory(merger)
        )
        """The algorithm, the steps for updates, the merger and the optimiser of the run."""
        self.pool = self.aggregation.pool
        """The clients."""
        goal = Goal(metric, patience, target, max_seconds, max_bytes, mode)
        super().__init__(
            self.aggregation, goal, rounds, evaluate_every, scores, test_at_clients, wait_for_lost, baselines
        )
        self.__keys: Iterator[str] = iter(())
        #: the errors of the calls that `ask` has made in this round; None once a call has succeeded
        self.__errors: dict[RoleInstanceID, Exception] | None = {}

    def train_round(self, this: Round) -> None:
        """Train for a round, and leave the result in `model`. By default, average the models of all clients.

        Record in `this` who has answered, and the bytes. `train_groups` does so.
        """
        (params,) = self.train_groups(this, [(self.model().get_params(), self.clients())])
        self.model().set_params(params)

    def clients(self) -> list[RoleInstanceID]:
        """Return the clients that a round can ask. With checkpoints, rounds also wait for offline ones."""
        return sorted(self.pool.all()) if self._waits else self.pool.online()

    def train_groups(self, this: Round, groups: Sequence[Group]) -> list[Any]:
        """Let each group of clients train its model, all at the same time. Return each group's next model.

        A group is a pair of parameters and clients. A group without an answer keeps its model.
        """
        sums = self.aggregation.collect(
            groups, this, key=self.next_key(), waits=self._waits, num_epochs=self.epochs
        )
        return [total.next_model() for total in sums]

    def ask(self, this: Round, task: str, messages: Mapping[RoleInstanceID, Message]) -> Iterator[Answer]:
        """Call a task of some clients, as `ClientPool.ask` does, and count the bytes for the round."""
        this.nbytes += sum(size_of(message.payloads) for message in messages.values())
        for answer in self.pool.ask(task, messages, key=self.next_key(), waits=self._waits):
            this.nbytes += size_of(answer.value)
            if answer.error is None:
                self.__errors = None
            elif self.__errors is not None and not answer.lost:
                self.__errors[answer.client] = answer.error
            yield answer

    def next_key(self) -> str:
        """Return the key for the next tasks of this round. It is the same if a restart repeats the round."""
        return next(self.__keys) if self.keeps_checkpoints and self.aggregation.replayable else ""

    def state_dict(self) -> dict[str, Any]:
        """Return the state between two rounds. A subclass adds its own."""
        return {**super().state_dict(), **self.aggregation.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.aggregation.load_state_dict(state_dict)

    @Task(expand=True, checkpoint=True)
    def run(self, _: RoleInstanceID, num_rounds: int | None = None) -> dict[str, Any] | None:
        """Run the rounds, and return the metrics of the chosen model: see `FLCoordinator.run`."""
        rounds = self._rounds_to_run(num_rounds)
        with self._exclusive_run([num_rounds], rounds):
            return self._run_rounds(rounds, lambda progress: self.__play(progress, rounds))

    def _before_rounds(self) -> None:
        self.aggregation.describe(self.model())
        if not self._waits:
            self.pool.wait_for(logger=self.logger)

    def _test_chosen(self, progress: Progress) -> dict[str, Any]:
        self._cancel_open_calls()
        return super()._test_chosen(progress)

    def __play(self, progress: Progress, rounds: int) -> Round:
        """Train for a round. Repeat it if all of its clients were lost."""
        number, began_s, spent = progress.rounds_done, time.perf_counter(), 0
        self.__keys = (f"{progress.run}/{number}/{i}" for i in count())
        while True:
            self.pool.wait_for(1)
            arrivals, known = self.pool.arrivals, len(self.pool.all())
            cohort = Cohort(self, known, known, at_least=1, rounds=rounds)
            this = self.aggregation.new_round(self.model().get_params(), number, cohort, known)
            this.nbytes = spent
            self.__errors = {}
            self.train_round(this)
            if self.__errors and not (this.answers or this.late_answers):
                this.failed |= {client: str(error) for client, error in self.__errors.items()}
                this.first_error = this.first_error or next(iter(self.__errors.values()))
            found_nobody = not this.asked and (not self.pool.online() or self.pool.arrivals != arrivals)
            if this.answers or this.late_answers or not (this.lost or this.failed or found_nobody):
                this.seconds = time.perf_counter() - began_s
                return this
            if this.failed and not this.lost:
                raise this.failure(known) from this.first_error
            spent = this.nbytes
            self.pool.wait(arrivals)
