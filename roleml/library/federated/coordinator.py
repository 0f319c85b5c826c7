"""The coordinator, which runs the rounds of federated learning."""

from __future__ import annotations

import copy
import threading
import time
from collections.abc import Collection, Mapping, Sequence
from typing import Any, Literal

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role, RoleHost
from roleml.core.role.channels import Event, MemberChange, MemberHandler, Service, Task
from roleml.core.role.elements import Element
from roleml.core.role.exceptions import CallerError
from roleml.core.role.metrics import Metrics
from roleml.core.role.types import Message
from roleml.library.algorithms import Algorithm, make_algorithm, saved_state
from roleml.library.compat import validation_data
from roleml.library.data.bases import IterableDataset
from roleml.library.federated.compat import guess_mode
from roleml.library.federated.merging import Merging
from roleml.library.federated.neighbours import Neighbours
from roleml.library.federated.schedules import Schedule, ScheduledNumber
from roleml.library.federated.summed import SummedMerging
from roleml.library.models.bases import TestableModel
from roleml.library.models.parameters import not_finite, size_of
from roleml.library.rounds.answers import Answer, Answers, messages_for
from roleml.library.rounds.deadline import RoundDeadline
from roleml.library.rounds.evaluation import Measuring
from roleml.library.rounds.metrics import (
    CLIENTS,
    DETAILS,
    Mode,
    failed_loss,
)
from roleml.library.rounds.presence import CLIENT, Clients
from roleml.library.rounds.round import Round, sizes
from roleml.library.rounds.stopping import Goal, Progress
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.shared.added import Added
from roleml.shared.deadline import Deadline

__all__ = ["FLCoordinator"]

#: the names of the clients' tasks
TRAIN, EVALUATE, EVALUATE_FOR_SUM = "train2", "evaluate", "evaluate-for-sum"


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
                raise ValueError(f"{name!r} is {value}; write a number of clients, or a share such as 0.8")
        if not 0 <= late_weight <= 1:
            raise ValueError(f"'late_weight' is {late_weight}; write a number from 0 to 1")
        if metric is not None and metric.startswith(CLIENTS) and not evaluate_every:
            raise ValueError(f"'metric' is {metric}, which the clients measure: add 'evaluate_every'")
        if sampling not in ("fixed", "poisson"):
            raise ValueError(f"'sampling' is {sampling!r}; write fixed or poisson")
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
            raise ValueError(f"'metric' is {metric}, which 'secure-sum' hides; use the mean of the clients")
        revealing = {"evaluate_every": evaluate_every, "test_at_clients": test_at_clients}
        for name, value in {"late_weight": late_weight, **revealing}.items():
            if value and self.updates.private:
                raise ValueError(f"{name!r} would reveal more of a client than the noise hides; remove it")
        if self.updates.private and (self.algorithm.reports is True or self.algorithm.partial is True):
            text = (
                "sends more than the noise hides"
                if self.algorithm.reports is True
                else "needs tests at the clients"
            )
            raise ValueError(
                f"'algorithm' is {self.algorithm.spec['type']}, which {text}; remove the noise, or use fedavg"
            )
        self.evaluate_every = evaluate_every
        if test_at_clients:
            FLCoordinator.test_at_clients.put(self, True)
        self.goal = Goal(metric, patience, target, max_seconds, max_bytes, mode or guess_mode(metric))

        #: the progress of the current run, or of the run that was active at the last checkpoint
        self._progress: Progress | None = None
        #: the progress of a run that an earlier process did not complete
        self._interrupted: Progress | None = None
        #: the last complete run, which a later process with a larger option `rounds` continues
        self.__finished: dict[str, Any] | None = None
        #: the arguments of the last run; None if an earlier version began it
        self.__arguments: list[Any] | None = None
        self._running = threading.Lock()
        self.__measuring = Measuring(scores)
        self._clients = Clients(self)
        self.__neighbours = Neighbours(self)
        merging = SummedMerging if self.updates.secure else Merging
        self._merging = merging(self, self.__neighbours, self.algorithm, self.updates, late_weight)
        #: the answers of this round, of the previous one, and of the last tests at the clients
        self._answers, self._late = Answers(self, TRAIN), Answers(self, TRAIN)
        self._evaluations = Answers(self, EVALUATE)

    def attach(self, name: str, base: RoleHost) -> None:
        if "_FLCoordinator__neighbours" not in vars(self):  # a subclass may omit super().__init__()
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
        for answers in (self._answers, self._late, self._evaluations):
            answers.record(client, change)
        if self._merging.sums:
            self._merging.sums.record(client, change)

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
            self._progress = None
            self._running.release()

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
        progress, self._interrupted = self._interrupted, None
        if progress is None:
            progress = self._progress = Progress()
            self.save_checkpoint()
        else:
            self.logger.info("continuing with round %d", progress.rounds_done + 1)
        self.__neighbours.ask()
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
        reason = None
        while progress.rounds_done < rounds and (reason := self.goal.reached(progress)) is None:
            this, reason = self._new_round(progress.rounds_done, clients, rounds)
            if reason is not None:
                self.require(progress.rounds_done, f"{self.id} cannot begin a run: {reason}")
                break
            self._round(this, f"{progress.run}/{progress.rounds_done}")
            self.__measuring.compare_schemas(this.answers, self.logger)
            if progress.add_epsilons([*this.answers.values(), *this.late_answers.values()]):
                this.cohort.metrics.setdefault("epsilon", progress.epsilon)
            self._test(this)
            progress.add(
                this.seconds, this.nbytes, this.measured if self.algorithm.partial is True else this.result
            )
            progress.clients_validate |= self.__measuring.clients_validate
            if self.goal.metric is not None:
                self.goal.record(progress, this.measured, self.model().get_params())
            self._tell(this)
            self.save_checkpoint()
        if self.keeps_checkpoints:  # with the last model, if the best one replaces it
            params = progress.best and copy.deepcopy(self.model().get_params())
            self.__finished = {"rounds": rounds, "progress": progress.to_state(), "params": params}
        result = self.__choose(progress)
        if tested := self.__test_chosen(progress):
            step = progress.rounds_done if progress.best is None else progress.best.round + 1
            self.metrics.log(progress.rounds_done, **tested, chosen_step=step)
            result = {**(result or {}), **tested, "round": step - 1}
        self.fl_completed.emit(
            args={"rounds": progress.rounds_done, "reason": reason or "all rounds are done"}
        )
        self.logger.info("FL is done!!!! %s", reason or "")
        return result

    def __choose(self, progress: Progress) -> dict[str, Any] | None:
        """Go back to the best model, if there is one. Return the metrics of the chosen round."""
        if progress.best is None:
            if self.goal.metric is not None:
                self.logger.warning(
                    "%s had no value in any round, so the result is the last model", self.goal.metric
                )
            return progress.result
        self.model().set_params(progress.best.params)
        # all rounds have cost privacy, also those after the best one
        last = progress.result or {}
        spent = {"epsilon": last["epsilon"]} if self.updates.private and "epsilon" in last else {}
        spent = {"epsilon": progress.epsilon, **spent} if progress.epsilon else spent
        return {**progress.best.metrics, **spent, "round": progress.best.round}

    def _round(self, this: Round, key: str) -> None:
        """Let clients train the model, and make the next model from their updates."""
        began_s = time.perf_counter()
        # a stored receipt is of no use: the secrets of a sum do not outlive a process
        key = key if self.keeps_checkpoints and not self.updates.secure else ""
        self._late, self._answers = self._answers, Answers(self, TRAIN, key=key, waits=self._waits)
        self._merging.begin(this)
        with self._late:  # on exit, cancels the calls of the previous round that still have no answer
            while True:
                selected = self._select(this)
                if not this.asked and (reason := self.__neighbours.why_aggregate(selected)):
                    self.__aggregate(this, selected, reason, key)
                    this.seconds = time.perf_counter() - began_s
                    return
                self._ask(selected, this)
                more = bool(selected) and this.asked.issuperset(selected)  # a configurator may want fewer
                needed = this.enough - len(this.answers)
                for answer in self._answers.until(Deadline(self.deadline.seconds), needed):
                    self._take(answer, this)
                    if len(this.answers) >= this.enough:
                        break
                ends = len(this.answers) >= this.cohort.at_least or not (more or self._answers.missing)
                if ends and self._merging.complete(this):
                    break
            self._take_late(this)
        if this.failed and not (this.answers or this.late_answers):
            raise self._failure(this) from this.first_error
        clients = _without(self._clients.all(), self._merging.empty)
        Algorithm.clients.put(
            self.algorithm, clients if self._waits else _without(clients, self._clients.away())
        )
        self.model().set_params(self._merging.next_model(this, len(clients)))
        for client, seconds in self._answers.missing.items():
            this.late.add(client)
            self.deadline.record(seconds)
        if not self.late_weight:
            self._answers.cancel()
        this.seconds = time.perf_counter() - began_s

    def __aggregate(self, this: Round, clients: Collection[RoleInstanceID], reason: str, key: str) -> None:
        """Make the next model with the aggregator's task `aggregate`, which calls the clients itself."""
        other = {
            "algorithm": type(self.algorithm) is not Algorithm,
            "updates": bool(self.updates),
            "enough": self.enough < (1 if isinstance(self.enough, float) else len(clients)),
            "deadline_s": self.deadline.limited,
            "late_weight": bool(self.late_weight),
        }
        names = ", ".join(repr(name) for name, used in other.items() if used)
        self.require(
            not names, f"{self.id} cannot use its option {names}, because {reason}; remove one of them"
        )
        options = self.__neighbours.configure(clients, this.number)
        this.asked.update(options)
        # if all have the size 0, their trainers may not count samples
        if (empty := self.__neighbours.without_samples(options)) < options.keys():
            options = {client: own for client, own in options.items() if client not in empty}
            for client in sorted(empty):
                self._merging.leave_out(client, this)
        this.answers.update({client: {} for client in options})
        params = self.model().get_params()  # trainers of one's own may need all names of tied weights
        this.nbytes += len(options) * size_of(params)
        merged = self.__neighbours.aggregate(options, params, key)
        if merged is not None:  # else nobody has samples
            if not_finite(merged) - not_finite(params):
                raise RuntimeError(
                    f"the merged model of round {this.shown} has values that are not finite numbers, so the "
                    "training of a client has diverged; use a smaller learning rate"
                )
            self.model().set_params(self._merging.after(this, merged, {}, len(self._clients.all())))

    def _new_round(self, number: int, clients: Schedule, rounds: int) -> tuple[Round, str | None]:
        """Prepare a round. Also return the reason if a step for updates ends the run before it."""
        wanted, known, selected = clients(number), len(self._clients.all()), None
        if self.sampling == "poisson" or self.updates.private:
            needed = ("without", "probability") if self.sampling == "poisson" else ("without",)
            lacks = next((name for name in needed if not self.__neighbours.selects_by(name)), None)
            self.require(
                lacks is None,
                f"{self.id} has 'sampling: poisson', or noise in 'updates'. It needs a selector that selects "
                f"clients as it is told; that of this actor lacks the argument {lacks!r}",
            )
        elif self.__neighbours.decides_number:
            default = clients is self.clients and wanted == 1
            without = self._answers.missing.keys() | (set() if self._waits else self._clients.away())
            selected, wanted = self.__neighbours.select_first(None if default else wanted, known, without)
            known = max(known, len(selected))
        try:
            cohort, enough = self.plan(wanted, known, rounds)
            reason = self.updates.end(cohort)
        except ValueError as error:
            raise CallerError(f"round {number + 1} cannot begin: {error}") from error
        params = self._merging.entries.sent(self.model().get_params())
        if self.late_weight:  # needed for late answers, which arrive when the model has already changed
            params = copy.deepcopy(params)
        return Round(number, params, self._merging.sent(params), cohort, enough, selected), reason

    def plan(self, clients: Any, known: int, rounds: int) -> tuple[Cohort, int]:
        """Return whom a round asks, and the number of answers that is enough.

        Raises:
            ValueError: there are not enough clients.
        """
        poisson = self.sampling == "poisson"
        wanted, enough, at_least = sizes(clients, self.enough, self.at_least, known, poisson=poisson)
        if (secure := self.updates.secure) and (at_least := max(at_least, secure.threshold)) > enough:
            name = "enough" if enough < wanted else "clients"
            raise ValueError(
                f"{name!r} allows {enough} in a round, and 'secure-sum' needs {at_least} clients"
            )
        return Cohort(self, known, wanted, at_least, rounds, clients if poisson else None), enough

    def _select(self, this: Round) -> list[RoleInstanceID]:
        """Select clients for a round. Later calls select replacements for clients without an answer.

        If no client is available, wait for one.
        """
        deadline = Deadline()
        while True:
            arrivals = self._clients.arrivals
            self._take_late(this)
            done = {*this.answers, *this.empty, *this.failed}
            busy = self._answers.missing | self._late.missing
            without = {*done, *busy, *(() if self._waits else self._clients.away())}
            if self.updates.secure and len(self._clients.all() - without - this.lost) >= this.cohort.wanted:
                without |= this.lost  # a sum that begins again prefers others, even to those that are back
            probability = this.cohort.probability
            options: dict[str, Any] = {"without": sorted(without)}
            if probability is None:
                options["count"] = int(this.cohort.wanted) - len(this.answers)
            else:
                options["probability"] = probability
            selected, this.selected = this.selected or self.__neighbours.select(options), None
            clients = [client for client in selected if client not in without]
            nobody_drawn = probability is not None and without < self._clients.all()
            if clients or self._answers.missing or nobody_drawn:
                return clients
            if selected and done.issuperset(selected):
                return []  # the selector insists on these
            if done >= self._clients.all() | set(selected):
                if len(this.answers) + len(this.empty) >= this.cohort.at_least:
                    return []  # the others have no samples
                raise self._failure(this) from this.first_error
            deadline.report(self.logger, "round %d is waiting for clients to return", this.shown)
            self._clients.wait(arrivals)

    def _failure(self, this: Round) -> Exception:
        first, reason = next(iter(this.failed.items()))
        return RuntimeError(
            f"round {this.shown} needs {max(this.cohort.at_least, 1)} answers and has {len(this.answers)}: "
            f"{len(this.failed)} of {len(self._clients.all())} clients failed, the first of them {first}: "
            f"{reason}"
        )

    def _ask(self, clients: Collection[RoleInstanceID], this: Round) -> None:
        """Send the model to clients, with the options of the configurator and the algorithm for each."""
        if not clients:
            return
        options = self.__neighbours.configure(clients, this.number)
        clients = [client for client in clients if client in options]
        state = self.algorithm.state()
        payloads = {"update": this.sent} if state is None else {"update": this.sent, "state": state}
        common = {**self.algorithm.options(), **self._merging.request(this)}
        messages = messages_for({client: {**options[client], **common} for client in clients}, payloads)
        this.nbytes += len(messages.keys() - self._answers.absent) * size_of(payloads)
        self._call(self._answers, messages)
        this.asked.update(clients)

    def _take_late(self, this: Round) -> None:
        """Merge the answers to the previous round that have arrived since."""
        for answer in self._late.until(Deadline(0)):
            self._take(answer, this, late=True)
        self._late.cancel_absent()  # this round may select them

    def _take(self, answer: Answer, this: Round, *, late: bool = False) -> None:
        if self._merging.take(answer, this, late=late):
            self.deadline.record(answer.seconds)

    def _test(self, this: Round) -> None:
        """Test the model on the server's data, and every `evaluate_every` rounds also at the clients."""
        validation = validation_data(self)
        part, dataset = (None, self.dataset) if validation is None else ("validation", validation)
        if dataset.implemented:
            tested = (
                {} if self.algorithm.partial is True else self.__measuring.here(self.model(), dataset(), part)
            )
            this.result = tested | this.cohort.metrics
            self.logger.info("round %d test result is: %s", this.shown, this.result)
            if (name := failed_loss(this.result)) is not None:
                warn_once(self.logger, f"the model of {self.id} has diverged: its {name} is not finite")
        elif this.cohort.metrics:
            this.result = dict(this.cohort.metrics)
        for_result = self.algorithm.partial is True and this.number + 1 == this.cohort.rounds
        if self.evaluate_every and (for_result or (this.number + 1) % self.evaluate_every == 0):
            this.evaluation = self._evaluate()

    def __test_chosen(self, progress: Progress) -> dict[str, Any]:
        """Test the chosen model on the test parts, which the rounds have not used."""
        tested = {}
        if (
            validation_data(self) is not None
            and self.dataset.implemented
            and self.algorithm.partial is not True
        ):
            tested = self.__measuring.here(self.model(), self.dataset(), "test")
        if FLCoordinator.test_at_clients.of(self) or progress.clients_validate:
            try:
                tested |= self._evaluate("test")
            except RuntimeError as error:  # the trained model is still a result
                self.logger.warning("the result lacks the test on the clients' 'dataset_test': %s", error)
        return tested

    def _evaluate(self, part: str | None = None) -> dict[str, Any]:
        """Let the clients test the model. Return the means and the spread of their metrics."""
        message = Message(
            self.__measuring.request(part), {"update": self._merging.sent(self.model().get_params())}
        )
        clients = self._clients.all() - {*self._clients.away(), *self._answers.missing}
        with Answers(self, EVALUATE_FOR_SUM if self._merging.sums else EVALUATE) as self._evaluations:
            self._call(self._evaluations, dict.fromkeys(sorted(clients), message))
            answers = self._evaluations.until(Deadline(self.deadline.seconds))
            if self._merging.sums:
                return self.__measuring.of_sum(answers, self._merging.sums, self.logger)
            return self.__measuring.of_clients(answers, self.goal, self.logger)

    def _call(self, answers: Answers, messages: Mapping[RoleInstanceID, Message]) -> None:
        tied = [name for name, kind in self._merging.entries.kinds.items() if kind == "tied"]
        answers.ask(self.__neighbours.versions.with_tied(messages, self.model(), tied))
        for client in self._clients.away() & messages.keys():  # went offline after it was selected
            answers.lose(client)

    def _tell(self, this: Round) -> None:
        self.round_completed.emit(args=this.to_args())
        self.metrics.log(this.number + 1, **this.to_metrics())

    @property
    def _waits(self) -> bool:
        return self.keeps_checkpoints if self.wait_for_lost is None else self.wait_for_lost


def _without(clients: frozenset[RoleInstanceID], some: set[RoleInstanceID]) -> frozenset[RoleInstanceID]:
    return clients - some if some else clients  # a copy of a million clients takes long
