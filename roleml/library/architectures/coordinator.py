"""The base class of the role that runs the rounds of an architecture."""

from __future__ import annotations

import copy
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any, cast

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.channels import Task
from roleml.core.role.types import Message
from roleml.library.declarations import declared
from roleml.library.mergers.robust import merger_factory
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.applied_options import OptionCheck, applied_options
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.participation import (
    Participation,
    UnreachableQuorumError,
    give_up_after_many_outages,
    why_clients_may_be_late,
)
from roleml.library.rounds.clients.pool import warn_that_all_failed
from roleml.library.rounds.clients.presence import LOOK_EVERY_S
from roleml.library.rounds.coordinating import BaseCoordinator
from roleml.library.rounds.metrics import Mode
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.round import Round
from roleml.library.rounds.runner import Group, RoundRunner
from roleml.library.rounds.schedules import Schedule
from roleml.library.trainers.current_client import round_hint
from roleml.library.trainers.seeding import LIKE_THE_SERVER
from roleml.library.updates.step import Cohort
from roleml.shared.deadline import Deadline
from roleml.shared.executors import waiting_in_run

#: the longest pause between two attempts at a round, while no client arrives
_LONGEST_PAUSE_S = 64.0
#: The deadline doubles with each attempt that all clients miss. After so many, it begins again.
_MOST_DOUBLINGS = 12
_DEADLINE_DOUBLED = (
    "too few clients answered within 'deadline_s', so the round is repeated with twice the time; raise "
    "'deadline_s', or lower 'at_least'"
)


class Coordinator(BaseCoordinator):
    """A role that runs rounds. A subclass says what a round is, in `train_round`.

    This class does the rest: tests, the choice of the best model, events, metrics and checkpoints. The
    clients are the members of the relationship `client`.
    """

    asks_only_pools = True

    runner: RoundRunner
    """The `RoundRunner`, which selects the clients of each round, asks them, and waits for them."""

    #: True if the option `epochs` differs from its default
    __has_epochs = False
    #: True if reading `epochs` marks that option as applied
    _records_use_of_epochs = True

    _seeded_like = LIKE_THE_SERVER  # so that the first weights do not depend on the architecture

    def __init__(
        self,
        rounds: int | None = None,
        epochs: int | Sequence[int] | Mapping[str, Any] = 1,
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
        per_round: int | float | None = None,
        enough: int | float | None = None,
        at_least: int | float | None = None,
        deadline_s: float | None = None,
        must_apply: Sequence[str] = (),
        schedules: Mapping[str, Any] | None = None,
        *,
        validate_every: int = 1,
    ) -> None:
        """`Participation` and `FLCoordinator` explain the other options.

        Args:
            epochs: the passes of a client over its data, each time that it trains; or a `Schedule`, such as
                a list with the passes in each round.
            optimizer: the server's optimiser, such as `fedadam`: see `make_optimizer`.
            merger: a robust merger, such as `median`: see `merger_factory`.
            must_apply: the names of options, such as "merger", that only this role has got. The run warns
                if its training ignores one of them, and stops if that option protects the clients.
            schedules: further options of the clients' training, such as `lr`, each as a `Schedule`.
        """
        self.__schedules = {name: Schedule(value) for name, value in (schedules or {}).items()}
        self.__has_epochs = epochs != 1
        if isinstance(epochs, Sequence | Mapping):
            self.__schedules["num_epochs"] = Schedule(epochs)
            epochs = cast(int, self.__schedules["num_epochs"](0))
        self.epochs = epochs
        self.aggregation = Aggregation(
            self, algorithm=algorithm, updates=updates, optimizer=optimizer, merger=merger_factory(merger)
        )
        """The algorithm, the steps for updates, the merger and the optimiser of the run."""
        self.pool = self.aggregation.pool
        """The clients."""
        goal = Goal(metric, patience, target, max_seconds, max_bytes, mode, validate_every)
        super().__init__(
            self.aggregation,
            goal,
            rounds,
            evaluate_every,
            scores,
            test_at_clients,
            wait_for_lost,
            baselines,
            Participation(per_round, enough, at_least, deadline_s),
        )
        self.runner = self._round_runner
        given = {"updates": updates, "merger": merger, **self._round_runner.participation.options()}
        given["epochs"] = self.__has_epochs and declared(self, "_records_use_of_epochs")
        scheduled = dict.fromkeys(self.__scheduled_options(), True)
        self.__option_check = OptionCheck(self, self.pool, [*must_apply, *scheduled], given | scheduled)
        #: the answers with errors that `ask` has got in this round; None once a call has succeeded
        self.__errors: list[Answer] | None = []
        self.__cancel_turns: list[Callable[[], object]] = []
        self.__current_round: Round | None = None
        #: the round that was trained during the clients' last test, and the function that loads its models
        self.__trained_ahead: tuple[Round | UnreachableQuorumError, Callable[[], None]] | None = None

    @property
    def epochs(self) -> int:
        """The passes of a client over its data in the current round."""
        if "epochs" not in vars(self):
            raise AttributeError("'epochs' is set by the constructor of Coordinator")
        if self.__has_epochs:  # code that reads the option is trusted to apply it
            applied_options(self).add("epochs")
        return cast(int, vars(self)["epochs"])

    @epochs.setter
    def epochs(self, value: int) -> None:
        vars(self)["epochs"] = value

    @staticmethod
    def why_single_clients(options: Mapping[str, Any], elements: Mapping[str, Any]) -> str:
        """Return why a simulation needs an actor for each client with these options of the role, or ""."""
        return why_clients_may_be_late(options)

    def train_round(self, this: Round) -> None:
        """Train for a round, and leave the result in `model`. By default, average the models of all clients.

        Record in `this` who has answered. `train_groups` does so.
        """
        (params,) = self.train_groups(this, [(self.model().get_params(), self.clients())])
        self.model().set_params(params)

    def clients(self) -> list[RoleInstanceID]:
        """Return this round's cohort: the online clients, or with `per_round` a sample of them.

        With `wait_for_lost`, which checkpoints imply, the cohort may also have clients that are offline.
        """
        self._round_runner.waits = self._waits
        return self._round_runner.cohort()

    def train_groups(self, this: Round, groups: Sequence[Group]) -> list[Any]:
        """Let each group of clients train its model, all at the same time. Return each group's next model.

        A group is a pair of parameters and clients. A group without an answer keeps its model. The
        quorum and the deadline hold for all groups together: see `RoundRunner.train_groups`.
        """
        options = self.training_options(this.number)
        sums = self.aggregation._collect_with(self._round_runner, groups, this, options)
        return [total.next_model() for total in sums]

    def training_options(self, number: int) -> dict[str, Any]:
        """Return the args for the clients' task `train2` in a round, such as `num_epochs` and `lr`."""
        applied_options(self).update(self.__scheduled_options())
        scheduled = {name: schedule(number) for name, schedule in self.__schedules.items()}
        return {"num_epochs": self.epochs, **scheduled, **round_hint(self, number)}

    def _varies_by_round(self) -> bool:
        """Return True if the clients' training has a schedule, or reads the number of its round."""
        return bool(self.__schedules or round_hint(self, 0))

    def __scheduled_options(self) -> list[str]:
        """Return the options in `schedules`, under the names that a user writes."""
        names = [name for name in self.__schedules if name != "num_epochs"]
        return ["local_steps" if name == LOCAL_STEPS else name for name in names]

    def ask(self, this: Round, task: str, messages: Mapping[RoleInstanceID, Message]) -> Iterator[Answer]:
        """Call a task of clients, and yield answers until the quorum or the deadline."""
        failed = []
        for answer in self._round_runner.ask(this, task, messages, pool=self.pool):
            if answer.error is None:
                self.__errors = None
            elif self.__errors is not None:
                self.__errors.append(answer)
            if answer.error is not None and not answer.lost:
                failed.append(answer)
            yield answer
        if len(failed) == len(messages):
            warn_that_all_failed(self, task, failed)

    def mark_applied(self, *options: str) -> None:
        """Declare that your own code applies options such as "merger", which RoleML cannot see."""
        applied_options(self).update(options)

    def run_asynchronously(self, cancel: Callable[[], object]) -> None:
        """Declare that clients train across rounds, so that no test at the clients may pause the training.

        `cancel` ends their tasks after the last round. `Turns` calls this method.
        """
        if cancel not in self.__cancel_turns:
            self.__cancel_turns.append(cancel)

    def next_key(self) -> str:
        """Return the key for the next tasks of this round. It is the same if a restart repeats the round."""
        return self._round_runner.next_key()

    def state_dict(self) -> dict[str, Any]:
        """Return the state between two rounds. A subclass adds its own."""
        return {**super().state_dict(), **self.aggregation.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Restore the state that `state_dict` has returned."""
        super().load_state_dict(state_dict)
        self.aggregation.load_state_dict(state_dict)

    @Task(expand=True, checkpoint=True, self_contained=True)
    def run(self, _: RoleInstanceID, num_rounds: int | None = None) -> dict[str, Any] | None:
        """Run the rounds, and return the metrics of the chosen model: see `FLCoordinator.run`."""
        rounds = self._rounds_to_run(num_rounds)
        with self._exclusive_run([num_rounds], rounds):
            return self._run_rounds(rounds, lambda progress: self.__next_round(progress, rounds))

    def _usual_epochs(self) -> float | None:
        if LOCAL_STEPS in self.__schedules:
            return None
        return vars(self).get("epochs") or self.epochs  # without marking the option as applied

    @property
    def _trains_during_tests(self) -> bool:
        """True if the clients train on after the current round, so that nothing may wait for their tests."""
        this = self.__current_round
        if not self.__cancel_turns or this is None or self._progress is None:
            return False
        spent_s = self._progress.seconds + this.seconds
        return this.shown < this.cohort.rounds and not self.__is_out_of_time(spent_s)

    def _trains_across_rounds(self) -> bool:
        return bool(self.__cancel_turns)

    def _before_rounds(self) -> None:
        self.__trained_ahead = None
        self.aggregation.describe(self.model())
        if not self._waits:
            self.pool.wait_for(logger=self.logger)
        self.__option_check.begin(self.model())

    def _test_chosen(self, progress: Progress) -> dict[str, Any]:
        self._cancel_open_calls()
        return super()._test_chosen(progress)

    def _cancel_open_calls(self) -> None:
        super()._cancel_open_calls()
        for cancel in self.__cancel_turns:
            cancel()

    def _test(self, this: Round) -> None:
        self.__option_check.judge(this, self.model(), self.updates)  # an `Observer` sets its model only now
        self.__current_round = this
        try:
            super()._test(this)
        finally:
            self.__current_round = None

    def _evaluate(self, part: str | None = None) -> dict[str, Any]:
        """Let the clients test the model. In an asynchronous run, train the next round meanwhile."""
        this = self.__current_round
        is_open = self._round_runner.rotation is not None  # then idle sites test, while the others train on
        if not self.__cancel_turns or this is None or self._progress is None or is_open:
            return super()._evaluate(part)
        if not self._trains_during_tests:
            self._cancel_open_calls()  # no further update counts, and a client cannot test while it trains
            return super()._evaluate(part)

        def train_ahead() -> None:
            load_tested_models = self._snapshot_models()
            following: Round | UnreachableQuorumError
            try:
                with self._round_trace(this.shown + 1):
                    following = self.__train_metered(this.number + 1, this.cohort.rounds)
            except UnreachableQuorumError as error:
                following = error  # the round that is being tested still counts
            self.__trained_ahead = (following, self._snapshot_models())
            load_tested_models()

        return self._round_tests.at_clients(
            self.model(), part, goal=self.goal, own=self._scored_models(), meanwhile=train_ahead
        )

    def _snapshot_models(self) -> Callable[[], None]:
        """Copy the parameters that a round changes, and return a function that loads them again."""
        params = copy.deepcopy(self.model().get_params())
        return lambda: self.model().set_params(params)

    def __next_round(self, progress: Progress, rounds: int) -> Round:
        """Train the next round, unless that was done during a test, and return its record."""
        if self.__trained_ahead is None:
            return self.__train_metered(progress.rounds_done, rounds)
        this, load_models = self.__trained_ahead
        self.__trained_ahead = None
        if isinstance(this, UnreachableQuorumError):
            raise this
        load_models()
        return this

    def __train_metered(self, number: int, rounds: int) -> Round:
        """Work like `__train_until_merged`, and give the round the cost of all its attempts."""
        train = partial(self.__train_until_merged, number, rounds)
        return self._train_with_meter(train, seamless=bool(self.__cancel_turns))

    def __train_until_merged(self, number: int, rounds: int) -> Round:
        """Call `train_round`, and again while absent clients leave it without any update.

        Raises:
            UnreachableQuorumError: that lasts until `max_seconds`, or for too many outages.
        """
        began_s = time.perf_counter()
        round_key = self._round_key(number)
        keys = (round_key and f"{round_key}/{call}" for call in count())
        attempt = missed_deadlines = 0
        pause_s = LOOK_EVERY_S
        first_arrivals = self.pool.arrivals
        stall: Deadline | None = None
        while True:
            self.__wait_for_any_client(number + 1)
            arrivals = self.pool.arrivals
            stretch = 2 ** (missed_deadlines % _MOST_DOUBLINGS)
            self._round_runner.begin_round(number, keys, waits=self._waits, attempt=attempt, stretch=stretch)
            waited_s = time.perf_counter() - began_s
            this = self.__attempt_round(number, rounds)
            this.seconds = time.perf_counter() - began_s
            this.waited_s += waited_s
            if not self.__lacks_clients(this, arrivals):
                self.__option_check.judge(this, self.model(), self.updates)
                return this
            if this.failed and not (this.lost or this.late):
                raise this.failure(this.cohort.known) from this.first_error
            self._round_runner.warn_of_long_wait(this)
            self._round_runner.absences.require_time_left(this.shown)
            if self._round_runner.participation.options():
                give_up_after_many_outages(this.shown, self.pool.arrivals - first_arrivals, this.cohort.known)
            attempt += 1
            if this.late:
                missed_deadlines += 1
                if self._round_runner.deadline.limited:
                    warn_once(self.logger, _DEADLINE_DOUBLED)
                continue
            stall = stall or Deadline()
            reason = this.shortage or (
                f"round {this.shown} got too few answers for an update, and {self.pool.describe_presence()}; "
                "start more"
            )
            with waiting_in_run(reason, stall.waited_s):
                self.pool.wait(arrivals, pause_s)
            pause_s = min(2 * pause_s, _LONGEST_PAUSE_S)
            if self.pool.arrivals != arrivals:
                pause_s = LOOK_EVERY_S

    def __wait_for_any_client(self, shown_round: int) -> None:
        """Wait until a client is online. Raises UnreachableQuorumError if none is before `max_seconds`."""
        if self._round_runner.rotation is not None:  # the round itself draws its clients
            return
        absences = self._round_runner.absences
        wait = Deadline()
        arrivals = self.pool.arrivals

        def reason() -> str:
            return f"{self.pool.describe_need(shown_round, 1)}; start one"

        while self.pool.all() <= self.pool.away() and (self.pool.all() or self.pool.is_depleted(1)):
            absences.require_time_left(shown_round)
            text = "round %d is waiting for clients to return: it needs 1, and %s"
            wait.report(self.logger, text, shown_round, self.pool.describe_presence())
            with waiting_in_run(reason, wait.waited_s):
                absences.wait(shown_round, arrivals, wait.waited_s)
            arrivals = self.pool.arrivals
        with waiting_in_run(reason, wait.waited_s, lacks_quorum=shown_round > 1):
            self.pool.wait_for(1)  # the loss of the last client may not have reached the pool yet

    def __attempt_round(self, number: int, rounds: int) -> Round:
        """Call `train_round` once, and return its record."""
        known = self._round_runner.planned_members()
        cohort = Cohort(self, known, known, at_least=1, rounds=rounds)
        this = self.aggregation.new_round(self.model().get_params(), number, cohort, known)
        self.__errors = []
        if "num_epochs" in self.__schedules:
            self.epochs = self.__schedules["num_epochs"](number)
        self.train_round(this)
        if not (this.answers or this.late_answers):
            for answer in self.__errors or ():
                if answer.lost:
                    this.lost.add(answer.client)
                else:
                    this.failed[answer.client] = str(answer.error)
                    this.first_error = this.first_error or answer.error
            if this.asked - this.empty and not (this.lost or this.late or this.failed):
                self.__handle_discarded_updates(this)
        return this

    def __handle_discarded_updates(self, this: Round) -> None:
        """Let a round whose clients were too few for a model count the offline ones as lost, and so repeat.

        Raises:
            ValueError: the first round has had enough clients, but in groups that are all too small.
        """
        shortfall = self._round_runner.shortfall
        offline = self.pool.away() & self.pool.all()
        had_enough = not offline or len(this.asked) >= self.aggregation.fewest_updates()
        if shortfall and had_enough and not (this.number or this.shortage):
            raise ValueError(
                f"the first round of {type(self).__name__} merged no update: {shortfall}. Give "
                "'train_groups' larger groups, or remove the merger"
            )
        if shortfall or self._round_runner.participation.options():
            this.lost |= offline

    def __lacks_clients(self, this: Round, arrivals: int) -> bool:
        """Return True if a round has merged nothing because its clients were absent, late or broken.

        `arrivals` is the pool's count of arrivals when the round began.
        """
        if this.answers or this.late_answers:
            return False
        if this.lost or this.failed or this.shortage:
            return True
        if this.asked:
            return bool(this.late)
        has_used_ask = self.__errors is None
        if has_used_ask:
            return False
        return bool(this.late) or not self.pool.online() or self.pool.arrivals != arrivals

    def __is_out_of_time(self, spent_s: float) -> bool:
        """Return True if rounds of this total duration have reached the option `max_seconds`."""
        return self.goal.max_seconds is not None and spent_s >= self.goal.max_seconds
