"""The coordinator, which runs the rounds of federated learning."""

from __future__ import annotations

import copy
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Literal

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import RoleHost
from roleml.core.role.channels import Task
from roleml.core.role.exceptions import CallerError
from roleml.library.algorithms.registry import has_own_travelling
from roleml.library.declarations import declared
from roleml.library.federated.aggregate_protocol import AggregateProtocol
from roleml.library.federated.server_roles import ServerRoles
from roleml.library.models.parameters import views_of
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.clients.participation import require_count_or_share, sizes, why_clients_may_be_late
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.clients.rotation import Rotation
from roleml.library.rounds.metrics import Mode
from roleml.library.rounds.results.stopping import Goal, Progress
from roleml.library.rounds.round import Round
from roleml.library.rounds.schedules import Schedule, ScheduledNumber
from roleml.library.rounds.selection import release_dropouts
from roleml.library.rounds.server_downloads import CompressingCoordinator, downloads_for
from roleml.library.updates.step import Cohort
from roleml.shared.errors import option_error

#: the longest wait for the first contact with a client, in rounds that do not wait for all clients
FIRST_CONTACT_S = 5.0


class FLCoordinator(CompressingCoordinator):
    """The role that keeps the server's model, and lets the clients improve it in rounds.

    In each round, it selects clients, sends them the model to train, merges their updates, and tests the
    result. For this, it uses the roles `client-selector`, `configurator` and `aggregator` of the same actor.
    The clients are the members of the relationship `client`: trainers such as `EpochTrainer`.

    Clients that go offline are left out until they are back. An update that does not fit the server's model
    is not merged. `BaseCoordinator` tests the models, and saves checkpoints with all roles of the server.
    """

    indirect_calls: Sequence[tuple[str, str]] = (
        ("client-selector", "select-client"),
        ("configurator", "configure"),
        ("client", "train2"),
        ("aggregator", "begin"),
        ("aggregator", "add"),
        ("aggregator", "merge"),
    )
    """The relationship and channel of the main calls that its helpers make, for `roleml graph`."""

    asks_only_pools = True
    """True if this very class reaches clients only through a `ClientPool`, and ignores their events.
    In a simulation, a group trainer may then stand for them.
    """

    __is_initialised = False
    #: the number or share of the clients that the current round wants
    __scheduled_clients: Any = None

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
        baselines: Mapping[str, Any] | None = None,
        *,
        validate_every: int = 1,
        downloads: Sequence[Any] = (),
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
            max_bytes: stop when `total_bytes` has reached this number.
            mode: `min` if low values of `metric` are better, and `max` if high values are. For usual metrics,
                such as `accuracy` and `loss`, it may be omitted.
            scores: further metrics, over the samples of all clients: `f1`, `precision`, `recall`, `auc`,
                `confusion` and `per_class`, or `mae`, `rmse` and `r2`.
            test_at_clients: let the clients test the chosen model at the end. They always do if they have
                measured rounds on a `dataset_validation`.
            baselines: the options of `Baselines`, which the result then has.
            validate_every: the interval, in rounds, at which the server measures the model. The last round is
                always measured. Above 1, `patience` counts measurements. If `metric` is one of the clients,
                they also test in these rounds, besides those of `evaluate_every`.
            downloads: the steps that compress the change of the model on its way to the clients, such as
                `[top-k, int8]`. The model of each round is then the last one plus the decoded change.

        Raises:
            ValueError: an option is invalid, or requires another one.
        """
        require_count_or_share("enough", enough)
        require_count_or_share("at_least", at_least)
        if not 0 <= late_weight <= 1:
            raise option_error("late_weight", f"is {late_weight}; write a number from 0 to 1")
        if sampling not in ("fixed", "poisson"):
            raise option_error("sampling", f"is {sampling!r}; write fixed or poisson")
        self.clients = Schedule(clients)
        self.sampling = sampling
        self.min_clients = min_clients
        self.enough = enough
        self.at_least = at_least
        self.deadline = RoundDeadline(deadline_s)
        self.late_weight = late_weight
        self.__is_initialised = True
        self.__roles = ServerRoles(self)
        self.__older_protocol: AggregateProtocol | None = None
        pool = ClientPool(self)
        merging = Aggregation(
            self, pool, algorithm=algorithm, updates=updates, late_answers=bool(late_weight)
        )
        goal = Goal(metric, patience, target, max_seconds, max_bytes, mode, validate_every)
        super().__init__(
            merging, goal, rounds, evaluate_every, scores, test_at_clients, wait_for_lost, baselines
        )
        self._compressed_downloads = downloads_for(downloads, merging, pool)

    @staticmethod
    def why_single_clients(options: Mapping[str, Any], elements: Mapping[str, Any]) -> str:
        """Return why a simulation needs an actor for each client with these options of the role, or ""."""
        if has_own_travelling(options.get("algorithm")):  # clients that share a model do not keep its weights
            return "has an algorithm that may send only a part of the model in later rounds"
        return why_clients_may_be_late(options)

    def attach(self, name: str, base: RoleHost) -> None:
        """Attach the role to its actor. First set the defaults, if a subclass has skipped the constructor."""
        if not self.__is_initialised:  # a subclass may omit super().__init__()
            own = dict(vars(self))
            FLCoordinator.__init__(self)
            vars(self).update(own)
        super().attach(name, base)

    @Task(expand=True, checkpoint=True, self_contained=True)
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
            CallerError: another run is active, or there have never been enough clients.
            HandlerError: too many clients failed, or `metric` is not reported.
        """
        rounds = self._rounds_to_run(num_rounds)
        clients = self.clients
        if select_ratio or count:
            clients = Schedule(float(select_ratio) if select_ratio else count)
        clients.require_rounds(rounds)
        with self._exclusive_run([num_rounds, select_ratio, count], rounds):
            return self._run(rounds, clients)

    def _run(self, rounds: int, clients: Schedule) -> dict[str, Any] | None:
        """Run so many rounds, with the cohort size that `clients` gives for each. Return the result."""

        def train(progress: Progress) -> Round | str:
            rotation = self._round_runner.rotation
            if rotation is not None:
                return train_open_round(rotation, progress)
            this, reason = self._new_round(progress.rounds_done, clients, rounds)
            if reason is not None:
                return reason
            return self._train_with_meter(partial(run_round, this))

        def train_open_round(rotation: Rotation, progress: Progress) -> Round | str:
            reason = self._await_cohort(rotation, progress)
            if reason is not None:
                return reason
            try:
                this, reason = self._new_round(progress.rounds_done, clients, rounds)
            except CallerError as error:  # the fleet has outgrown 'delta'
                self.logger.warning("the run ends early: %s", error)
                return str(error)
            if reason is not None:
                return reason
            self._train_with_meter(partial(run_round, this))
            release_dropouts(rotation, this)
            rotation.record_success(this.answers)
            rotation.readmit_if_needed([*this.failed, *this.empty])
            rotation.release(this.late)
            return this

        def run_round(this: Round) -> Round:
            self._round_runner.deadline = self.deadline  # a subclass may replace it
            self.__scheduled_clients = clients(this.number)
            self._round_runner.begin_round(this.number, self._round_key(this.number), waits=self._waits)
            self._round(this)
            return this

        return self._run_rounds(rounds, train)

    def _round(self, this: Round) -> None:
        """Let clients train the model, and make the next model from their updates."""
        total = self._merging.sum_for(this, aggregator=self.__roles)
        if self.__can_share_params() and (own := views_of(self.model())) is not None:
            this.params = self._merging.entries.sent(own)  # the model stays as it is until the round ends
            this.sent = self._merging.sent(own)
        runner = self._round_runner
        waits_for_all = not self.deadline.limited and this.enough >= this.cohort.wanted
        if waits_for_all:
            self.__roles.client_tasks.timeout_s = None
        else:
            self.__roles.client_tasks.timeout_s = FIRST_CONTACT_S
        with runner.new_quorum(total, self.late_weight).waiting() as quorum:
            quorum.replan = partial(self.__replan, this)
            select = partial(runner.select, self.__roles.select, quorum)
            cohort = select()
            # The older protocol waits for all clients, so other rounds need not wait for a first contact.
            may_be_older = waits_for_all and runner.rotation is None
            older_protocol = self.__older_protocol_for(cohort if may_be_older else (), len(cohort))
            if older_protocol is not None:
                older_protocol.run_round(this, cohort, self._merging, runner.next_key())
                return
            try:
                runner.reach_quorum(quorum, cohort, select, partial(self.__roles.options_for, this=this))
            finally:
                if this.failed and not waits_for_all:  # refuse the options if these clients lack `train2`
                    self.__older_protocol_for(this.failed, len(cohort))
        known = self._merging.expect(self._clients.all(), self.__unavailable_clients())
        if runner.rotation is not None:
            known = this.cohort.known
        elif self._clients.removals():  # perhaps of clients that have answered
            known = max(known, len(this.answers))
        self.model().set_params(total.next_model(known))

    def __can_share_params(self) -> bool:
        """Tell whether no part of the server keeps or changes a round's parameters, so they need no copy."""
        acts = declared(self._merging.algorithm, "acts_at_server") or self._merging.updates
        return not (acts or self.late_weight or self.__roles.optimizes or self.__roles.only_aggregates)

    def __older_protocol_for(
        self, clients: Collection[RoleInstanceID], cohort_size: int
    ) -> AggregateProtocol | None:
        """Return the older protocol if the aggregator or one of these clients needs it, and else None.

        Raises:
            CallerError: it is needed, and this role has an option that it lacks.
        """
        reason = self.__roles.why_aggregate(clients)
        if reason is None:
            return None
        if self.__older_protocol is None:
            self.__older_protocol = AggregateProtocol(self.__roles)
        self.__older_protocol.refuse_newer_options(cohort_size, reason)
        return self.__older_protocol

    def _new_round(self, number: int, clients: Schedule, rounds: int) -> tuple[Round, str | None]:
        """Prepare a round. Also return the reason if a step for updates ends the run before it."""
        busy = self._round_runner.calls.missing.keys() | self.__unavailable_clients()
        rotation = self._round_runner.rotation
        known = len(self._clients.all())
        if rotation is not None:
            known = max(rotation.fleet.size(), rotation.sizes.cohort)
        selected, wanted, known = self.__roles.preselect(
            clients(number), known, busy, by_default=clients is self.clients
        )
        try:
            cohort, enough, reason = self.__plan_despite_removals(
                wanted, known, rounds, is_preselected=selected is not None
            )
        except ValueError as error:
            raise CallerError(f"round {number + 1} cannot begin: {error}") from error
        params = self.model().get_params()
        if self.late_weight:  # needed for late answers, which arrive when the model has already changed
            params = copy.deepcopy(params)
        this = self._merging.new_round(params, number, cohort, enough)
        this.selected = selected
        return this, reason

    def __plan_despite_removals(
        self, wanted: Any, known: int, rounds: int, *, is_preselected: bool = False
    ) -> tuple[Cohort, int, str | None]:
        """Return the result of `plan`, and the reason if a step for updates ends the run.

        If removals have left too few clients for the options, the fewest removed ones that suffice count as
        offline. The round then waits for new clients, if it needs them.

        Raises:
            ValueError: the options would not work with the removed clients either.
        """
        removals = self._clients.removals() if self._round_runner.rotation is None else 0
        first_error = None
        for missing in range(1 if removals and not known else 0, removals + 1):
            try:
                size = wanted
                if is_preselected and missing:  # the cohort's size then follows the number of clients
                    size = max(wanted, min(wanted, known) + missing)
                cohort, enough = self.plan(size, known + missing, rounds)
                return cohort, enough, self.updates.end(cohort)
            except ValueError as error:
                first_error = first_error or error
        assert first_error is not None
        raise first_error

    def __replan(self, this: Round) -> None:
        """Lower the `at_least` of a round whose cohort is a share, if clients have been removed during it."""
        known = len(self._clients.all())
        if isinstance(self.__scheduled_clients, float) and known < this.cohort.known:
            with suppress(ValueError):  # a selector has chosen a cohort that the options alone do not allow
                cohort, _, _ = self.__plan_despite_removals(
                    self.__scheduled_clients, known, this.cohort.rounds
                )
                this.lower_at_least(cohort.at_least)

    def plan(self, clients: Any, known: int, rounds: int) -> tuple[Cohort, int]:
        """Return the cohort and the quorum for selecting `clients`, a number or share, of `known` ones.

        Raises:
            ValueError: there are not enough clients.
        """
        poisson = self.sampling == "poisson"
        wanted, enough, at_least = sizes(clients, self.enough, self.at_least, known, poisson=poisson)
        if self.updates.secure:
            at_least = max(at_least, self.updates.secure.threshold)
        if at_least > enough:
            name = "enough" if enough < wanted else "clients"
            raise option_error(name, f"allows {enough} in a round, and 'secure-sum' needs {at_least} clients")
        return Cohort(self, known, wanted, at_least, rounds, clients if poisson else None), enough

    def _forget_former_clients(self) -> None:
        super()._forget_former_clients()
        self.__roles.client_tasks.keep_only(self._clients.all())

    def _before_rounds(self) -> None:
        self.__roles.ask()
        self._round_runner.deadline = self.deadline
        self._merging.change(self.algorithm, late_answers=bool(self.late_weight))  # a subclass may set them
        self._merging.describe(self.model())
        if self.dataset.implemented and self.algorithm.partial is True and not self.evaluate_every:
            self.logger.warning(
                "the server does not evaluate the model: with the algorithm %s, the clients keep some of "
                "its layers. To evaluate it on the clients, set 'evaluate_every'",
                self.algorithm.spec["type"],
            )
        if self.min_clients is not None or not self._waits:
            self._clients.wait_for(self.min_clients, self.logger)

    def __unavailable_clients(self) -> set[RoleInstanceID]:
        """Return the offline clients, unless the rounds wait for them."""
        if self._waits:
            return set()
        return self._clients.away()
