"""The coordinator, which runs the rounds of federated learning."""

from __future__ import annotations

import copy
import threading
import time
from collections.abc import Mapping, Sequence
from typing import Any, Literal

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role, RoleHost
from roleml.core.role.channels import Event, MemberChange, MemberHandler, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.exceptions import CallerError
from roleml.core.role.metrics import Metrics
from roleml.library.algorithms import make_algorithm, saved_state
from roleml.library.compat import validation_data
from roleml.library.data.bases import IterableDataset
from roleml.library.federated.compat import Neighbours, guess_mode
from roleml.library.federated.sampling import select_clients
from roleml.library.federated.schedules import Schedule, ScheduledNumber
from roleml.library.models.bases import TestableModel
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.deadline import RoundDeadline
from roleml.library.rounds.evaluation import Evaluation
from roleml.library.rounds.late_answers import LateAnswers
from roleml.library.rounds.metrics import CLIENTS, DETAILS, Mode
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.presence import CLIENT
from roleml.library.rounds.quorum import Quorum
from roleml.library.rounds.round import Round, sizes
from roleml.library.rounds.stopping import Goal, Progress
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.shared.added import Added
from roleml.shared.errors import option_error

__all__ = ["FLCoordinator"]

#: the task of the clients
TRAIN = "train2"


class FLCoordinator(Role):
    """The role that keeps the server's model, and lets the clients improve it in rounds.

    In each round, it selects clients, sends them the model to train, merges their updates, and tests the
    result. For this, it uses the roles `client-selector`, `configurator` and `aggregator` of the same actor.
    The clients are the members of the relationship `client`: trainers such as `EpochTrainer`.

    Clients that go offline are left out until they are back. An update that does not fit the server's model
    is not merged. If the actor keeps checkpoints, it saves one after each round, with all roles of the
    server. `run` then continues with the round that was not completed.

    With `dataset_validation`, each round is measured on it, as `val_accuracy` and so on. `dataset` is then
    used once, for the `test_accuracy` of the chosen model. The same holds for the clients' data.
    """

    model: Element[Any] = Element(TestableModel)
    dataset: Element[Any] = Element(IterableDataset, optional=True)
    dataset_validation: Element[Any] = Element(IterableDataset, optional=True)

    round_completed = Event()
    fl_completed = Event()
    metrics = Metrics()

    test_at_clients = Added(False, bool)
    __is_initialised = False

    def __init__(
        self,
        rounds: int | None = None,
        clients: ScheduledNumber = 1,
        sampling: Literal["fixed", "poisson"] = "fixed",
        min_clients: int | None = None,
        enough: int | float = 1.0,
        at_least: int | float = 0.5,
        deadline_s: float | Literal["auto"] | None = None,
        late_weight: float = 0.0,
        wait_for_lost: bool | None = None,
        algorithm: Any = "fedavg",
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
    ) -> None:
        """A number of clients is an integer, or a share such as `0.1`.

        Args:
            rounds: the number of rounds of a run, unless its caller specifies it.
            clients: the number of clients to select in each round. May change from round to round: see
                `Schedule`.
            sampling: with `poisson`, `clients` is the probability with which each client is selected,
                independently of the others. This makes runs with noise more private.
            min_clients: a run begins when this many clients are online. By default it waits for all clients
                that are still starting, for up to ten seconds.
            enough: a round ends after this many answers; the other clients may stop. A share of `clients`.
            at_least: with fewer answers, a round continues, and selects other clients. A share of `clients`.
            deadline_s: the time limit for clients, in seconds. After it, a round continues with the answers
                that it has. `auto` learns the limit from earlier rounds. Without a limit, rounds wait for
                their clients.
            late_weight: the weight of an answer in the next round, if it arrives too late for its own. With 0
                it is dropped, and the client may stop.
            wait_for_lost: wait for clients that go offline, instead of leaving them out. This is the default
                if the server keeps checkpoints, so that an interrupted run ends with the same weights.
            algorithm: `fedavg`, or another: see `make_algorithm`.
            updates: the steps between the clients and this role, such as `[delta, top-k, int8]`: see
                `read_steps`. The clients learn them from this role.
            evaluate_every: the interval, in rounds, at which all clients test the model on their own data.
                With 0, they never do.
            metric: the metric that defines the best round. Use `accuracy` for the server's test, for example,
                or `clients.accuracy` for the tests at the clients. The model of the best round is the result
                of the run.
            patience: stop after this many rounds without a better `metric`.
            target: stop when `metric` reaches this value.
            max_seconds: stop when the rounds have taken this long.
            max_bytes: stop when this many bytes of parameters were transferred, to the clients and back.
            mode: `min` if low values of `metric` are better, and `max` if high values are. For usual metrics,
                such as `accuracy` and `loss`, it may be omitted.
            scores: further metrics, over the samples of all clients: `f1`, `precision`, `recall`, `auc`,
                `confusion` and `per_class`, or `mae`, `rmse` and `r2`.
            test_at_clients: let the clients test the chosen model at the end. They always do if they have
                measured rounds on a `dataset_validation`.

        Raises:
            ValueError: an option is invalid, or requires another one.
        """
        super().__init__()
        for name, value in (("enough", enough), ("at_least", at_least)):
            if not value > 0 or (isinstance(value, float) and value > 1):
                raise option_error(name, f"is {value}; write a number of clients, or a share such as 0.8")
        if not 0 <= late_weight <= 1:
            raise option_error("late_weight", f"is {late_weight}; write a number from 0 to 1")
        if metric is not None and metric.startswith(CLIENTS) and not evaluate_every:
            raise option_error("metric", f"is {metric}, which the clients measure: add 'evaluate_every'")
        if sampling not in ("fixed", "poisson"):
            raise option_error("sampling", f"is {sampling!r}; write fixed or poisson")
        self.rounds = rounds
        self.clients = Schedule(clients)
        self.sampling = sampling
        self.min_clients = min_clients
        self.enough, self.at_least = enough, at_least
        self.deadline = RoundDeadline(deadline_s)
        self.late_weight = late_weight
        self.wait_for_lost = wait_for_lost
        self.algorithm = make_algorithm(algorithm)
        self.updates = Pipeline(updates)
        if self.updates.secure and metric is not None and metric.endswith(DETAILS):
            raise option_error(
                "metric", f"is {metric}, which 'secure-sum' hides; use the mean of the clients"
            )
        for name, value in (("evaluate_every", evaluate_every), ("test_at_clients", test_at_clients)):
            if value and self.updates.private:
                raise option_error(name, "would reveal more of a client than the noise hides; remove it")
        self.evaluate_every = evaluate_every
        if test_at_clients:
            FLCoordinator.test_at_clients.put(self, True)
        self.goal = Goal(metric, patience, target, max_seconds, max_bytes, mode or guess_mode(metric))

        #: the progress of the current run, or of the run that was active at the last checkpoint
        self._progress: Progress | None = None
        #: the progress of a run that an earlier process did not complete
        self._interrupted: Progress | None = None
        #: the progress of the last run, even if it was cancelled
        self.__last = Progress()
        #: the last complete run, which a later process with a larger option `rounds` continues
        self.__finished: dict[str, Any] | None = None
        #: the arguments of the last run; None if an earlier version began it
        self.__arguments: list[Any] | None = None
        self._running = threading.Lock()
        self.__is_initialised = True
        self.__roles = Neighbours(self)
        self._clients = ClientPool(self, adapt=self.__roles.with_tied)
        self._merging = Aggregation(
            self,
            self._clients,
            algorithm=self.algorithm,
            updates=self.updates,
            late_answers=bool(late_weight),
        )
        self.__evaluation = Evaluation(self._merging, scores)
        #: the calls of the current or last round
        self._answers = self._clients.calls(TRAIN)

    def attach(self, name: str, base: RoleHost) -> None:
        if not self.__is_initialised:  # a subclass may omit super().__init__()
            own = dict(vars(self))
            FLCoordinator.__init__(self)
            vars(self).update(own)
        super().attach(name, base)

    def state_dict(self) -> dict[str, Any]:
        """Return the progress of the run, and the states of the algorithm and of the steps for updates."""
        return {
            "progress": self._progress and self._progress.to_state(),
            "finished": self.__finished,
            "arguments": self.__arguments,
            "algorithm": saved_state(self.algorithm),
            "updates": self.updates.state_dict(),
        }

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        if "algorithm" in state_dict:  # format 1 has neither algorithms nor steps for updates
            self.algorithm.load_state_dict(state_dict["algorithm"])
            self.updates.load_state_dict(state_dict["updates"])
        self.__finished, self.__arguments = state_dict.get("finished"), state_dict.get("arguments")
        if state_dict["progress"] is not None:
            self._progress = self._interrupted = Progress.of_state(state_dict["progress"])

    @Service(expand=True)
    def get_model(self, _: RoleInstanceID) -> Any:
        """Return the parameters of the model."""
        return self.model().get_params()

    @MemberHandler(CLIENT, initial=False)
    def on_client(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Leave out clients that are offline, until they are back."""
        self._clients.record(client, change)

    @Task(expand=True, checkpoint=True)
    def run(
        self,
        _: RoleInstanceID,
        num_rounds: int | None = None,
        select_ratio: float | None = None,
        count: int | None = None,
    ) -> dict[str, Any] | None:
        """Run the rounds. Return the last test result, or None without a test dataset.

        With the option `metric`, return the metrics of the best round, with its number (from 0) as `round`.
        The model is then the one of that round. The arguments override the options `rounds` and `clients`.

        The event `round-completed` has the args of `Round.to_args`. `fl-completed` has the number of
        `rounds`, and the `reason` for the end. The metrics are also logged to `metrics`, with the number of
        completed rounds as the step.

        Raises:
            CallerError: another run is active, or there are not enough clients.
            HandlerError: too many clients failed, or `metric` is not reported.
        """
        rounds = self.rounds if num_rounds is None else num_rounds
        self.require(rounds is not None, "a run needs 'num_rounds', or the coordinator the option 'rounds'")
        assert rounds is not None
        clients = self.clients
        if select_ratio or count:
            clients = Schedule(float(select_ratio) if select_ratio else count)
        clients.require_rounds(rounds)
        self.require(self._running.acquire(blocking=False), "another run is in progress; wait until it ends")
        try:
            self.__find_earlier_run([num_rounds, select_ratio, count], rounds)
            return self._run(rounds, clients)
        finally:
            self._answers.cancel()
            self.__last, self._progress = self._progress or Progress(), None
            self._running.release()

    def _leave_best_so_far(self) -> dict[str, Any] | None:
        """See `leave_best_so_far`."""
        return (self._progress or self.__last).leave_best(self.model(), private=self.updates.private)

    def __find_earlier_run(self, arguments: list[Any], rounds: int) -> None:
        """Prepare to continue the run with these arguments, if it was interrupted or had fewer rounds."""
        finished, self.__finished = self.__finished, None
        if self.__arguments not in (None, arguments):
            self._interrupted = None
        elif finished is not None and rounds > finished["rounds"]:
            self._progress = self._interrupted = Progress.of_state(finished["progress"])
            if finished["params"] is not None:
                self.model().set_params(finished["params"])
        self.__arguments = arguments

    def _run(self, rounds: int, clients: Schedule) -> dict[str, Any] | None:
        progress, reason = self.__begin_run(rounds), None
        while progress.rounds_done < rounds and (reason := self.goal.reached(progress)) is None:
            this, reason = self._new_round(progress.rounds_done, clients, rounds)
            if reason is not None:
                self.require(progress.rounds_done, f"{self.id} cannot begin a run: {reason}")
                break
            key = self.__key(progress)
            began_s = time.perf_counter()
            with self.__roles.or_aggregate(this, self._merging, key):
                self._round(this, key)
            this.seconds = time.perf_counter() - began_s
            self.__evaluation.read_answers(this, progress)
            self._test(this)
            self.__count(this, progress)
            self._tell(this)
            self.save_checkpoint()
        return self.__end_run(progress, rounds, reason)

    def _round(self, this: Round, key: str) -> None:
        """Let clients train the model, and make the next model from their updates."""
        total = self._merging.sum_for(this, aggregator=self.__roles)
        with self.__quorum(total, key).waiting() as quorum:
            while not quorum.reached:
                clients = select_clients(self.__roles, quorum, waits=self._waits)
                options = self.__roles.options_for(clients, this)
                for answer in quorum.ask(clients, total.requests(options)):
                    total.add(answer)
        known = self._merging.expect(self._clients.all(), self.__left_out())
        self.model().set_params(total.next_model(known))

    def __key(self, progress: Progress) -> str:
        """Return the key of a round's tasks, with which a restarted server gets the stored answers."""
        is_stored = self.keeps_checkpoints and self._merging.replayable
        return f"{progress.run}/{progress.rounds_done}" if is_stored else ""

    def __quorum(self, total: PartialSum, key: str) -> Quorum:
        late = LateAnswers(self._answers, self.late_weight, self.deadline)
        self._answers = self._clients.calls(TRAIN, key=key, waits=self._waits)
        return Quorum(total, self._clients, self._answers, late, self.deadline)

    def _new_round(self, number: int, clients: Schedule, rounds: int) -> tuple[Round, str | None]:
        """Prepare a round. Also return the reason if a step for updates ends the run before it."""
        busy = self._answers.missing.keys() | self.__left_out()
        selected, wanted, known = self.__roles.preselect(
            clients(number), len(self._clients.all()), busy, by_default=clients is self.clients
        )
        try:
            cohort, enough = self.plan(wanted, known, rounds)
            reason = self.updates.end(cohort)
        except ValueError as error:
            raise CallerError(f"round {number + 1} cannot begin: {error}") from error
        params = self.model().get_params()
        if self.late_weight:  # needed for late answers, which arrive when the model has already changed
            params = copy.deepcopy(params)
        this = self._merging.new_round(params, number, cohort, enough)
        this.selected = selected
        return this, reason

    def plan(self, clients: Any, known: int, rounds: int) -> tuple[Cohort, int]:
        """Return the cohort of a round, and its quorum.

        Raises:
            ValueError: there are not enough clients.
        """
        poisson = self.sampling == "poisson"
        wanted, enough, at_least = sizes(clients, self.enough, self.at_least, known, poisson=poisson)
        if (secure := self.updates.secure) and (at_least := max(at_least, secure.threshold)) > enough:
            name = "enough" if enough < wanted else "clients"
            raise option_error(name, f"allows {enough} in a round, and 'secure-sum' needs {at_least} clients")
        return Cohort(self, known, wanted, at_least, rounds, clients if poisson else None), enough

    def _test(self, this: Round) -> None:
        """Test the model on the server's data, and every `evaluate_every` rounds also at the clients."""
        validation = validation_data(self)
        part, dataset = (None, self.dataset) if validation is None else ("validation", validation)
        if dataset.implemented:
            this.result = self.__evaluation.at_server(self.model(), dataset(), part) | this.cohort.metrics
            self.logger.info("round %d test result is: %s", this.shown, this.result)
        elif this.cohort.metrics:
            this.result = dict(this.cohort.metrics)
        for_result = self.algorithm.partial is True and this.number + 1 == this.cohort.rounds
        if self.evaluate_every and (for_result or (this.number + 1) % self.evaluate_every == 0):
            this.evaluation = self._evaluate()

    def _evaluate(self, part: str | None = None) -> dict[str, Any]:
        busy, timeout_s = self._answers.missing, self.deadline.seconds
        return self.__evaluation.at_clients(
            self.model(), part, goal=self.goal, without=busy, timeout_s=timeout_s
        )

    def __count(self, this: Round, progress: Progress) -> None:
        """Add a round to the progress, and keep its model if it is the best so far."""
        result = this.measured if self.algorithm.partial is True else this.result
        progress.add(this.seconds, this.nbytes + this.unseen_nbytes, result)
        this.totals = progress.totals()
        progress.clients_validate |= self.__evaluation.clients_validate
        if self.goal.metric is not None:
            self.goal.record(
                progress, this.measured, self.model().get_params(), tests=self.__evaluation.tests
            )

    def _tell(self, this: Round) -> None:
        self.round_completed.emit(args=this.to_args())
        self.metrics.log(this.number + 1, **this.to_metrics())

    def __begin_run(self, rounds: int) -> Progress:
        progress, self._interrupted = self._interrupted, None
        if progress is None:
            progress = self._progress = Progress()
            self.save_checkpoint()
        else:
            self.logger.info("continuing with round %d", progress.rounds_done + 1)
        self.__roles.ask()
        self._merging.change(self.algorithm, late_answers=bool(self.late_weight))  # a subclass may set them
        self._merging.describe(self.model())
        if self.dataset.implemented and self.algorithm.partial is True and not self.evaluate_every:
            self.logger.warning(
                "the server does not test the model: with the algorithm %s, the clients keep a part of it. "
                "Test it there, with 'evaluate_every'",
                self.algorithm.spec["type"],
            )
        if self.min_clients is not None or not self._waits:
            self._clients.wait_for(self.min_clients, self.logger)
        self.metrics.log(progress.rounds_done, steps=rounds, participants=[])
        return progress

    def __end_run(self, progress: Progress, rounds: int, reason: str | None) -> dict[str, Any] | None:
        """Go back to the best model, if there is one, and test it. Return the metrics of its round."""
        if self.keeps_checkpoints:  # with the last model, if the best one replaces it
            params = progress.best and copy.deepcopy(self.model().get_params())
            self.__finished = {"rounds": rounds, "progress": progress.to_state(), "params": params}
        result = progress.result
        if progress.best is not None:
            self.model().set_params(progress.best.params)
            result = progress.best_result(private=self.updates.private)
        elif (metric := self.goal.metric) is not None:
            self.logger.warning("%s had no value in any round, so the result is the last model", metric)
        if tested := self.__test_chosen(progress):
            step = progress.rounds_done if progress.best is None else progress.best.round + 1
            self.metrics.log(progress.rounds_done, **tested, chosen_step=step)
            result = {**(result or {}), **tested, "round": step - 1}
        self.fl_completed.emit(
            args={"rounds": progress.rounds_done, "reason": reason or "all rounds are done"}
        )
        self.logger.info("FL is done!!!! %s", reason or "")
        return result

    def __test_chosen(self, progress: Progress) -> dict[str, Any]:
        """Test the chosen model on the test parts, which the rounds have not used."""
        tested = {}
        if validation_data(self) is not None and self.dataset.implemented:
            tested = self.__evaluation.at_server(self.model(), self.dataset(), "test")
        if FLCoordinator.test_at_clients.of(self) or progress.clients_validate:
            try:
                tested |= self._evaluate("test")
            except RuntimeError as error:  # the trained model is still a result
                self.logger.warning("the result lacks the test on the clients' 'dataset_test': %s", error)
        return tested

    def __left_out(self) -> set[RoleInstanceID]:
        """Return the offline clients, unless the rounds wait for them."""
        return set() if self._waits else self._clients.away()

    @property
    def _waits(self) -> bool:
        return self.keeps_checkpoints if self.wait_for_lost is None else self.wait_for_lost
