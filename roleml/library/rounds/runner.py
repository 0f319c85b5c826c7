"""The round that all architectures share: select clients, ask them, and wait for a quorum or a deadline."""

from __future__ import annotations

import itertools
import math
import random
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import Any, Literal, NamedTuple, Protocol

from roleml.core.actor.meter import restore_caused_bytes
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.types import Message
from roleml.library.algorithms import Algorithm
from roleml.library.declarations import declared
from roleml.library.mergers.server import ServerOptimizer
from roleml.library.rounds.applied_options import applied_options
from roleml.library.rounds.backend import Messages
from roleml.library.rounds.clients.absences import LONG_WAIT_S, Absences
from roleml.library.rounds.clients.answers import Answer
from roleml.library.rounds.clients.deadline import RoundDeadline
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.clients.rotation import Rotation
from roleml.library.rounds.late_answers import LateAnswers
from roleml.library.rounds.quorum import AnswerCount, Quorum, answers_until
from roleml.library.rounds.round import Round
from roleml.library.rounds.selection import (
    Selector,
    draw_up_to,
    select_from_fleet,
    select_from_groups,
    select_from_pool,
)
from roleml.library.rounds.sums.grouped_sums import GroupedSums
from roleml.library.rounds.sums.partial_sum import PartialSum
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.updates.step import Cohort

Group = tuple[Any, Collection[RoleInstanceID]]
"""The parameters of a model, and the clients that train it."""

Selections = Iterator[list[RoleInstanceID]]
"""The clients to ask: first the cohort, and then replacements. If they end, the round gives up."""

#: the clients' task
TRAIN = "train2"
#: A client that takes so many times as long as the fastest one counts as absent for `Absences`.
_ABSENT_FACTOR = 20
_GROUP_DEPLETED = "removals have left this group too few clients, so it keeps its model until others join"


class Sizes(NamedTuple):
    """The number of clients that a call asks, and its `enough` and `at_least` as numbers of answers."""

    cohort: int
    enough: int
    at_least: int


class SumFactory(Protocol):
    """The part of an `Aggregation` that a round needs. That class describes each member."""

    role: Role
    pool: ClientPool
    algorithm: Algorithm
    optimizer: ServerOptimizer | None
    sums: SecureSums | None
    empty: set[RoleInstanceID]

    @property
    def replayable(self) -> bool: ...
    @property
    def secure_threshold(self) -> int: ...
    def fewest_updates(self, *, robustly: bool = True) -> int: ...
    def begin(self, model: Any, number: int = 0, cohort: Cohort | None = None) -> PartialSum: ...


class RoundRunner:
    """The part of a role that runs rounds with the clients of an `Aggregation`. Use it in one thread.

    It applies the `Participation`, waits for lost clients if the run does so, and gives each task a key, with
    which a restarted role gets the stored answers. A `Coordinator` has one, and begins its rounds.
    """

    MOST_SELECTIONS = 2
    """How often `train_or_skip` selects clients under a deadline: the cohort, and then its replacements."""

    def __init__(self, aggregation: SumFactory, participation: Participation | None = None) -> None:
        self.participation = participation or Participation()
        self.run_id = ""
        """An identifier of a coordinator's current run, which stays the same after a restart."""
        self.waits = False
        """True if the current round waits for clients that are offline."""
        self.deadline = RoundDeadline(self.participation.deadline_s)
        self.calls = aggregation.pool.calls(TRAIN)
        """The training tasks of the current or last round."""
        self.aggregation = aggregation
        self._pool = aggregation.pool
        self._role = aggregation.role
        self._keys: Iterator[str] = itertools.repeat("")
        self._retry: dict[str, int] = {}
        self._draws = random.Random(0)
        self._cohort: list[RoleInstanceID] | None = None
        self._fastest_s = math.inf
        self.absences = Absences(self._role, self._pool)
        self.rotation: Rotation | None = None
        """In an open run, the source of the clients. It draws them in place of a selector."""
        self.shortfall = ""
        """Why the current round has discarded the updates of a group that was too small, or ""."""
        #: the shortage when the round began. Clients that have arrived since may not have been asked.
        self._first_shortage = ""

    def begin_round(
        self,
        number: int,
        keys: str | Iterator[str] = "",
        *,
        waits: bool = False,
        attempt: int = 0,
        stretch: int = 1,
    ) -> None:
        """Prepare a round, or another attempt at a round that has made no model.

        Args:
            number: the round, counted from 0. The cohort follows from it, `attempt` and the run's seed.
            keys: the key of the round's tasks, or a key for each of its calls: see `Role.call_task`.
            waits: wait for clients that are offline, instead of leaving them out.
            stretch: a factor for the deadline.
        """
        self.waits = waits
        if waits:
            self._pool.expect_returns()
        if isinstance(keys, str):
            self._keys = itertools.repeat(keys)
        else:
            self._keys = keys
        self._retry = {"attempt": attempt, "stretch": stretch}
        self._draws = random.Random(f"{self._role.ctx.seed}/{self._role.id}/{number}/{attempt}")
        self._cohort = None
        self.shortfall = ""
        self._first_shortage = self._describe_shortage(number + 1)
        if self.participation.deadline_s is not None:
            self.deadline = RoundDeadline(self.participation.deadline_s * stretch)
        if self.aggregation.sums is not None:
            self.aggregation.sums.deadline_s = self.deadline.seconds
            self.aggregation.sums.waits = waits

    def next_key(self) -> str:
        """Return the key for the round's next tasks, or "" if their answers must not be replayed."""
        if not self.aggregation.replayable:
            return ""
        return next(self._keys)

    @contextmanager
    def calling_with(self, key: str, *, waits: bool) -> Iterator[None]:
        """Within a block, replace the `keys` and `waits` of `begin_round`."""
        before = (self._keys, self.waits)
        self._keys = itertools.repeat(key)
        self.waits = waits
        try:
            yield
        finally:
            self._keys, self.waits = before

    def available(self, pool: ClientPool | None = None) -> list[RoleInstanceID]:
        """Return the clients, or the members of another `pool`, that are online or that rounds wait for."""
        pool = pool or self._pool
        if self.waits:
            return sorted(pool.all())
        return pool.online()

    def cohort(self) -> list[RoleInstanceID]:
        """Return the clients of this round: all available ones, or with `per_round` a fixed sample."""
        if self.participation.per_round is None:
            return self.available()
        applied_options(self._role).add("per_round")
        if self._cohort is None:
            self._cohort = draw_up_to(self._sizes().cohort, self.available(), self._draws)
        return list(self._cohort)

    # training

    def new_quorum(self, total: PartialSum | GroupedSums, late_weight: float = 0.0) -> Quorum:
        """Open the calls for a sum. Late answers to the previous sum count in it with `late_weight`."""
        self._mark_quorum_applied(total.round.cohort.wanted, total.round.enough)
        if self.aggregation.sums is not None:
            self.aggregation.sums.waits = self.waits and total.round.enough >= total.round.cohort.wanted
        late = LateAnswers(self.calls, late_weight, self.deadline)
        self.calls = self._pool.calls(TRAIN, key=self.next_key(), waits=self.waits)
        # a client that returns may finish its first call of the round
        self.calls.warns_of_dropped_work = False
        quorum = Quorum(total, self._pool, self.calls, late, self.deadline)
        quorum.has_reserves = self.rotation is not None
        quorum.fewest_updates = self._fewest_updates
        return quorum

    def reach_quorum(
        self,
        quorum: Quorum,
        cohort: list[RoleInstanceID],
        select_further: Callable[[], list[RoleInstanceID] | None],
        configure: Callable[[list[RoleInstanceID]], Mapping[RoleInstanceID, Any]],
    ) -> None:
        """Let a cohort train, and add its answers to the quorum's sum. Ask others while there are too few.

        Args:
            select_further: returns the clients to ask next, or None to give the round up.
            configure: returns the training options of each of some clients.
        """
        total = quorum.total
        clients: list[RoleInstanceID] | None = cohort
        while clients is not None:
            for answer in quorum.ask(clients, total.requests(configure(clients))):
                total.add(answer)
                self._record_duration(answer, total.round)
                del answer  # with its update, before the next one is decoded
            if quorum.reached:
                return
            if total.round.waited_s >= LONG_WAIT_S:
                self.absences.require_time_left(total.round.shown)
            clients = select_further()

    def train_groups(self, this: Round, groups: Sequence[Group], **options: Any) -> list[PartialSum]:
        """Let each group train its model, with one quorum for all. Return their sums, and update `this`.

        Only members of the `cohort` train. If the only group is the whole cohort, other clients replace those
        that give no answer. If the round cannot get `at_least` answers, all sums are empty.

        Args:
            groups: pairs of a model's parameters and its clients.
            options: the options of the clients' training, such as `num_epochs`.

        Raises:
            ValueError: a client is in two groups, or the groups would share the state of one server.
        """
        if self.participation.options():
            cohort = set(self.cohort())
            if len(groups) == 1 and set(groups[0][1]) == cohort:
                everyone = [(groups[0][0], self._pool.all())]
                return self._train(this, everyone, self._sizes(), self._replace_from_pool, options)
            if self.participation.per_round is not None:
                groups = [(params, sorted(cohort.intersection(clients))) for params, clients in groups]
        size, enough, at_least = self._sizes_among([each for _, clients in groups for each in clients], this)
        # with fewer answers, it could be that no group has enough for its merger or secure sum
        enough = max(enough, len(groups) * (self._fewest_updates() - 1) + 1)
        return self._train(this, groups, Sizes(size, enough, at_least), self._replace_within_groups, options)

    def train_or_skip(self, this: Round, params: Any, **options: Any) -> PartialSum:
        """Let a cohort train a model, as one group of a hierarchy does. Return the sum, and update `this`.

        Other groups must not wait for this one. So if the cohort and its replacements give fewer than
        `at_least` answers, the sum is empty.
        """
        return self._train_or_skip_each(this, [(params, self.available())], **options)[0]

    def _train_or_skip_each(self, this: Round, groups: Sequence[Group], **options: Any) -> list[PartialSum]:
        """Work like `train_or_skip` for each of these groups in turn, and return their sums."""
        sizes = self._sizes()
        sums = []
        for params, clients in groups:
            group = (params, clients if len(clients) >= sizes.at_least else ())
            sums += self._train(this, [group], sizes, self._replace_or_give_up, options)
            if not sums[-1].count:
                this.lost |= self._pool.away()
                if self._pool.is_depleted(self._fewest_members()):
                    warn_once(self._role.logger, _GROUP_DEPLETED)
        return sums

    def _train(
        self,
        this: Round,
        groups: Sequence[Group],
        sizes: Sizes,
        selections: Callable[[GroupedSums, Quorum], Selections],
        options: Mapping[str, Any],
    ) -> list[PartialSum]:
        """Let the clients of `selections` train their groups' models. Return the sums, and update `this`."""
        sums = self._begin_sums(this, groups, sizes)
        quorum = self.new_quorum(sums)
        selected = selections(sums, quorum)
        with quorum.answers:
            self.reach_quorum(
                quorum,
                next(selected),
                lambda: next(selected, None),
                lambda clients: dict.fromkeys(clients, options),
            )
            quorum.late.leave_behind(quorum.answers, sums.round)
        self._discard_small_sums(sums)
        this.include({"late": sums.round.late, "waited_s": sums.round.waited_s})
        for total in sums.sums:
            this.include(total.round.record())
            this.first_error = this.first_error or total.round.first_error
        if not any(total.count for total in sums.sums):
            shortage = self._describe_shortage(this.shown, len(groups))
            this.shortage = shortage or self._first_shortage
        return sums.sums

    def _describe_shortage(self, shown_round: int, groups: int = 1) -> str:
        """Return the numbers and the remedy if offline or removed clients leave too few, and otherwise ""."""
        pool = self._pool
        if self.rotation is not None or not (pool.away() or pool.removals()):
            return ""
        members = pool.all()
        fewest = self._fewest_updates()
        needed = max(self._sizes().at_least, self._fewest_members())
        # with fewer members, it could be that no group has enough clients with samples
        for_merger = groups * (fewest - 1) + 1 + len(self.aggregation.empty & members)
        if pool.is_depleted(max(needed, for_merger)):
            return pool.describe_shortage(shown_round, max(needed, for_merger), for_merger)
        offline = pool.away() & members
        if offline and len(members) - len(offline) < needed:
            return pool.describe_shortage(shown_round, needed, fewest)
        return ""

    def _replace_within_groups(self, sums: GroupedSums, quorum: Quorum) -> Selections:
        """Yield the groups' members that the round still needs, for as long as it asks."""
        while True:
            yield select_from_groups(sums, quorum, self._draws)

    def _replace_or_give_up(self, sums: GroupedSums, quorum: Quorum) -> Selections:
        """Yield a group's cohort and its replacements, but do not wait for stragglers beyond these."""
        for number, clients in enumerate(self._replace_within_groups(sums, quorum), 1):
            if self.deadline.limited and number > self.MOST_SELECTIONS:
                clients = []
            if not clients and quorum.answers.pending:
                return
            yield clients

    def _replace_from_pool(self, sums: GroupedSums, quorum: Quorum) -> Selections:
        """Yield the cohort, and then replacements from all clients. If none is available, wait for one."""
        sums.round.selected = self.cohort()

        def selector(args: Mapping[str, Any]) -> list[RoleInstanceID]:
            candidates = sorted(self._pool.all().difference(args["without"]))
            clients = draw_up_to(args["count"], candidates, self._draws)
            sums.admit(clients)
            return clients

        def replan() -> None:
            at_least = self._sizes().at_least
            sums.round.lower_at_least(at_least)
            for total in sums.sums:
                total.round.lower_at_least(at_least)

        quorum.replan = replan
        while True:
            yield self.select(selector, quorum)

    def select(self, selector: Selector, quorum: Quorum) -> list[RoleInstanceID]:
        """Let a selector draw the clients that a quorum still needs. If none is available, wait for one."""
        if self.rotation is not None:
            return select_from_fleet(self.rotation, quorum, self.absences)
        self.warn_of_long_wait(quorum.total.round)
        return select_from_pool(selector, quorum, self._role.logger, self.absences, waits=self.waits)

    def _begin_sums(self, this: Round, groups: Sequence[Group], sizes: Sizes) -> GroupedSums:
        """Return an empty sum for each group, with one cohort and quorum for all."""
        size, enough, at_least = sizes
        aggregation = self.aggregation
        has_state = aggregation.optimizer is not None or declared(aggregation.algorithm, "acts_at_server")
        if len(groups) > 1 and has_state:
            raise ValueError(
                "a server's optimiser or algorithm has the state of one model, and these are several groups; "
                "give each group its own Aggregation"
            )
        threshold = aggregation.secure_threshold
        least_in_sum = threshold
        if len(groups) == 1:
            least_in_sum = max(threshold, at_least)
        members: dict[PartialSum, Collection[RoleInstanceID]] = {}
        for params, clients in groups:
            wanted = max(min(len(clients), size), least_in_sum)
            cohort = replace(this.cohort, wanted=wanted, at_least=least_in_sum)
            members[aggregation.begin(params, this.number, cohort)] = clients
        tally = Round(this.number, None, None, replace(this.cohort, wanted=size, at_least=at_least), enough)
        return GroupedSums(members, tally, threshold)

    def _discard_small_sums(self, sums: GroupedSums) -> None:
        """Empty the sums that have missed the quorum, or that are too small for the merger or secure sum."""
        fewest = self._fewest_updates()
        too_few = [total.count for total in sums.sums if 0 < total.count < fewest]
        if too_few:
            self.shortfall = (
                f"the merger or secure sum needs {fewest} updates, and a group has {max(too_few)}"
            )
            text = f"a group keeps its model, since the merger or secure sum needs {fewest} updates"
            warn_once(self._role.logger, text)
        sums.discard_insufficient(fewest)

    def _fewest_updates(self) -> int:
        """Return the number of updates below which a sum must not become a model."""
        return self.aggregation.fewest_updates(robustly=bool(self.participation.options()))

    def _sizes(self) -> Sizes:
        """Return the cohort size and the quorum of a whole round, if enough clients are available."""
        fewest = self._fewest_updates()
        size = self.participation.cohort_size(self.planned_members(), fewest)
        at_least = self.participation.at_least
        if isinstance(at_least, int) and size < at_least:  # a share of fewer members must not undercut it
            before = self.participation.cohort_size(len(self._pool.all()) + self._pool.removals(), fewest)
            size = max(size, min(at_least, before))
        return Sizes(size, *self.participation.quorum_sizes(size, fewest))

    def planned_members(self) -> int:
        """Return the number of members. Removed ones count as offline, as far as a round needs them."""
        members = len(self._pool.all())
        needed = self._fewest_members()
        if self.rotation is None and self._pool.is_depleted(needed):
            return min(needed, members + self._pool.removals())
        return members

    def _fewest_members(self) -> int:
        """Return the number of clients that a round needs, however few members there are."""
        at_least = self.participation.at_least
        return max(self._fewest_updates(), at_least if isinstance(at_least, int) else 1)

    def _sizes_among(self, called: Collection[RoleInstanceID], this: Round) -> Sizes:
        """Return the size and the quorum of a call of some clients, which may be a part of the cohort.

        A part that is smaller than the round's `at_least` is one of several calls, as in sequential training.
        It outlasts the deadline only if the round could not reach a given `at_least` without it.
        """
        participation = self.participation
        size = len(called)
        enough, round_at_least = participation.quorum_sizes(max(size, self._sizes().cohort))
        at_least = participation.quorum_sizes(size)[1]
        if not participation.options() or size >= max(round_at_least, 2):
            return Sizes(size, enough, min(at_least, max(size, 1)))
        others = set(self._cohort or self.available()).difference(called)
        if not others:
            return Sizes(size, enough, at_least)
        if participation.at_least is None:
            return Sizes(size, enough, 0)
        possible = others.difference(this.late, this.lost, this.failed).union(this.answers)
        return Sizes(size, enough, min(max(round_at_least - len(possible), 0), size))

    def _mark_quorum_applied(self, called: float, enough: int) -> None:
        """Record which options hold for a call of so many clients: see `OptionCheck`.

        `enough` has no effect on a round that asks its cohort in parts of at most that size.
        """
        applied = applied_options(self._role)
        applied.update(self.participation.options().keys() & {"at_least", "deadline_s"})
        if self.participation.enough is None or "enough" in applied:
            return
        if called > enough or min(self._sizes().cohort, len(self.available())) <= enough:
            applied.add("enough")

    # other tasks

    def ask(
        self,
        this: Round,
        task: str,
        messages: Messages,
        *,
        pool: ClientPool | None = None,
        quorum: AnswerCount | None = None,
        deadlines: float = 1,
        replay: Literal["answers", "nested", "never"] = "answers",
    ) -> Iterator[Answer]:
        """Call a task of some clients, and yield their answers until the quorum or the deadline.

        The tasks of the stragglers are then cancelled, and `this.late` gets their names.

        Args:
            pool: the pool of the called roles, if they are not on the clients' actors.
            quorum: the rule that ends the wait. By default, it follows from `enough` and `at_least`.
            deadlines: the time limit as a multiple of `deadline_s`, for a task that itself waits for others.
            replay: after a restart, use the stored `answers`, or `never` do so. With `nested`, the task also
                gets the arg `key`, for the tasks that it calls in turn.
        """
        if quorum is None:
            size, enough, at_least = self._sizes_among(messages, this)
            self._mark_quorum_applied(size, enough)
            quorum = AnswerCount(enough, at_least)
        else:
            applied_options(self._role).update(("enough", "at_least", "deadline_s"))
        key = "" if replay == "never" else self.next_key()
        if replay == "nested":
            messages = _with_args(messages, key=key)
        timeout_s = self.deadline.seconds
        if timeout_s is not None:
            timeout_s *= deadlines
        with (pool or self._pool).calls(task, key=key, waits=self.waits) as calls:
            calls.ask(messages)
            while calls.pending and not quorum.is_reached():
                for answer in answers_until(quorum.is_reached, calls, timeout_s):
                    quorum.add(answer)
                    self._record_duration(answer, this)
                    yield answer
                    del answer  # which may have a model, before the wait for the next one
                if quorum.suffices_at_deadline():
                    break
            this.late.update(calls.missing)

    def delegate(
        self, this: Round, aggregation: SumFactory, params: Any, deadlines: float, **request: Any
    ) -> PartialSum:
        """Let aggregators train a model with their own clients. Return the sum of the aggregators' models.

        Args:
            this: gets the outcomes of the clients below the aggregators.
            aggregation: the aggregation whose pool has the aggregators.
            deadlines: the time limit for an aggregator, as a multiple of `deadline_s`.
            request: further args of `EdgeAggregator.train2`.
        """
        pool = aggregation.pool
        total = aggregation.begin(params, this.number)
        if self.participation.options():
            request["retry"] = self._retry
        aggregators = self.available(pool)
        kept = pool._kept_models if pool._kept_models.sends_changes else self._pool._kept_models
        request |= kept.hand_over(self._role, aggregators, TRAIN)
        messages = total.requests(aggregators, waits=self.waits, **request)
        everyone = AnswerCount(len(messages), at_least=1)
        for answer in self.ask(
            total.round, TRAIN, messages, pool=pool, quorum=everyone, deadlines=deadlines, replay="nested"
        ):
            if answer.error is None:
                below = answer.value["below"]
                this.include(below)
                kept.take_back(answer.value)
                restore_caused_bytes(
                    self._role, answer.client, below.get("nbytes", 0), below.get("update_nbytes", 0)
                )
            if answer.error is not None or answer.value["update"] is not None:
                total.add(answer)
            del answer  # with its model, before the wait for the next one
        this.include({**total.round.record(), "asked": (), "answers": {}, "contributions": {}, "waited_s": 0})
        if not self.waits:
            this.lost |= pool.away()
        if not aggregators and pool.is_depleted(1):
            this.shortage = pool.describe_shortage(this.shown, 1, 1)
        return total

    # long waits

    def _record_duration(self, answer: Answer, this: Round) -> None:
        """Count the time of an answer as a wait for an absent client, if it is far longer than usual."""
        if answer.error is not None:
            return
        self._fastest_s = min(self._fastest_s, answer.seconds)
        if answer.seconds > max(_ABSENT_FACTOR * self._fastest_s, self.deadline.seconds or 0):
            this.waited_s = max(this.waited_s, answer.seconds)

    def warn_of_long_wait(self, this: Round) -> None:
        """Log once which options would help, if a round has waited long for absent clients."""
        self.absences.warn_if_long(this.shown, this.waited_s)


def _with_args(messages: Messages, **args: Any) -> Messages:
    """Add args to each message. Clients that have shared a message still do, and so share its upload."""
    distinct = {id(message): message for message in messages.values()}
    extended = {key: Message({**message.args, **args}, message.payloads) for key, message in distinct.items()}
    return {client: extended[id(message)] for client, message in messages.items()}
