"""A tree of aggregators. Each averages its members for some steps, and then answers like one client.

Yang et al., "E-Tree Learning: A Novel Decentralized Model Learning Framework for Edge AI", 2021
(arXiv:2008.01553). Liu et al., "Client-Edge-Cloud Hierarchical Federated Learning", ICC 2020
(arXiv:1905.06641).
"""

from __future__ import annotations

import math
import threading
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np

from roleml.core.actor.meter import counting
from roleml.core.context import RoleInstanceID, check_name
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Task
from roleml.library.architectures.base import Architecture, RoundShape
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.mergers.robust import least_models, merger_factory
from roleml.library.models.entries import Entries
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.participation import Participation
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.library.rounds.runner import RoundRunner
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.updates.pipeline import STEPS, Pipeline
from roleml.library.updates.sender import Sender
from roleml.library.updates.step import Cohort, Stage
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting
from roleml.shared.options import Option
from roleml.shared.units import counted

AGGREGATOR = "aggregator"
_SECURE_PHASES = 4


def _deadlines_for(rounds: int, levels: int, *, secure: bool) -> int:
    """Return the most deadlines that `levels` of aggregators need for so many rounds of their clients.

    In each round, a group may wait for its cohort, for the replacements, and for the phases of secure sums.
    """
    waits_per_selection = 1 + _SECURE_PHASES * secure
    return rounds * (RoundRunner.MOST_SELECTIONS * waits_per_selection + levels)


class EdgeAggregator(Role):
    """An aggregator of the relationship `client`, or of others in the relationship `aggregator`."""

    indirect_calls: Sequence[tuple[str, str]] = (("client", "train2"),)

    asks_only_pools = True

    def __init__(
        self,
        every: int | None = None,
        updates: Sequence[Any] = (),
        merger: Any = None,
        at_least: int = 1,
        participation: Mapping[str, Any] | None = None,
        deadlines: int = 1,
    ) -> None:
        """
        Args:
            every: if the members are aggregators, the clients' rounds for each of their answers.
            updates: the steps between the members and this role.
            merger: a robust merger: see `merger_factory`.
            at_least: the number of members that the merger or the secure sums need.
            participation: the arguments of `Participation`, for each step of this group.
            deadlines: if the members are aggregators, their time limit as a multiple of `deadline_s`.
        """
        super().__init__()
        self.at_least = at_least
        self.wait_for_lost: bool | None = None
        """If False, not even a task from before a restart waits for members that are offline."""
        self._training = threading.Lock()
        self.every = every
        self.is_robust = merger is not None
        self.pool = ClientPool(self, "client" if every is None else AGGREGATOR)
        self.aggregation = Aggregation(self, self.pool, updates=updates, merger=merger_factory(merger))
        self._runner = RoundRunner(self.aggregation, Participation(**(participation or {})))
        self._deadlines = deadlines
        self.upwards = Sender(self)
        #: the steps of the current task that are done, from which a restart continues
        self.done: dict[str, Any] = {}

    @staticmethod
    def why_single_clients(options: Mapping[str, Any], elements: Mapping[str, Any]) -> str:
        """Return why a simulation needs an actor for each client with these options of the role, or ""."""
        return Coordinator.why_single_clients(options.get("participation") or {}, elements)

    @MemberHandler("client")
    def on_client(self, client: RoleInstanceID, change: MemberChange) -> None:
        self.pool.record(client, change)

    @MemberHandler(AGGREGATOR)
    def on_aggregator(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.pool.record(member, change)

    @Task(expand=True, checkpoint=True)
    def train2(
        self,
        caller: RoleInstanceID,
        update: Any,
        first: int,
        rounds: int,
        kinds: Mapping[str, Any],
        training: Mapping[str, Any],
        key: str,
        waits: bool,
        updates: Sequence[Mapping[str, Any]] | None = None,
        retry: Mapping[str, int] | None = None,
    ) -> dict[str, Any]:
        """Train the model `update` for `rounds` of the clients, from round `first`. Answer like a trainer.

        `training` has the clients' options, and `kinds` describes the model's entries. The answer also has
        the record of the clients, as `below`. If no client has answered, its `update` is None. The
        caller's `RoundRunner` adds `key`, `waits` and `retry`, which are for the runner of this role.
        """
        self.require(len(self.pool.all()) >= self.at_least, f"{self.id} needs {self.at_least} members")
        waits = waits and self.wait_for_lost is not False
        with waiting():  # the task of a caller that was restarted may still be running
            self._training.acquire()
        try:
            self.upwards.prepare(caller, updates)
            self.aggregation.entries = Entries(kinds)
            done = {"key": key, "rounds": 0, "params": update, "weight": 0.0, "below": {}}
            if key and self.done.get("key") == key:
                done = self.done
            while done["rounds"] < rounds:
                number = first + done["rounds"]
                self._runner.begin_round(number, key and f"{key}/{number}", waits=waits, **(retry or {}))
                earlier = done["below"]
                with counting(self) as cost:
                    done = self._take_step(done, number, first + rounds, training)
                # an answer from a checkpoint must still tell its cost
                done["below"]["nbytes"] = earlier.get("nbytes", 0) + cost.nbytes
                done["below"]["update_nbytes"] = earlier.get("update_nbytes", 0) + cost.update_bytes
                self.done = done
                if key and done["rounds"] < rounds:
                    self.save_checkpoint()
            self.done = {}
            if done["weight"]:
                packed = self.upwards.pack(done["params"], update)
            else:
                packed = None
        finally:
            self._training.release()
        return {"update": packed, "data_size": done["weight"], "below": done["below"]}

    def _take_step(
        self, done: Mapping[str, Any], number: int, end: int, training: Mapping[str, Any]
    ) -> dict[str, Any]:
        """Let the members train from round `number` on, and average them. Return the task's new progress.

        `done` is the progress so far, with the group's model as `params`. The task ends before round `end`.
        """
        members = len(self.pool.all())
        rounds = min(self.every or 1, end - number)
        this = Round(number, None, None, Cohort(self, members, members, 1, end), members)
        this.include(done["below"])
        if self.every is None:
            total = self._ask_clients(done["params"], this, training)
        else:
            request = {
                "first": number,
                "rounds": rounds,
                "kinds": self.aggregation.entries.kinds,
                "training": training,
            }
            total = self._runner.delegate(this, self.aggregation, done["params"], self._deadlines, **request)
        params = total.next_model()
        # a bad client may claim any size
        if self.is_robust:
            weight: float = total.count
        else:
            weight = total.samples
        return {
            "key": done["key"],
            "rounds": done["rounds"] + rounds,
            "params": params,
            "weight": weight or done["weight"],
            "below": this.record(),
        }

    def _ask_clients(self, params: Any, this: Round, training: Mapping[str, Any]) -> PartialSum:
        """Let this group's clients train a model. Return their sum, which is empty if too few are there."""
        options = dict(training)
        by_round = options.pop("by_round", {})  # the options that follow a schedule
        options |= by_round.get(str(this.number), {})
        groups = [(params, self._runner.available())]
        try:
            return self.aggregation._collect_with(self._runner, groups, this, options, may_skip=True)[0]
        except TooFewClientsError as error:
            if not self.pool.away():
                raise
            self.logger.warning("round %d continues without this group: %s", this.shown, error)
            this.lost |= self.pool.away()
            return self.aggregation.collect([(params, ())], this)[0]

    def state_dict(self) -> dict[str, Any]:
        return {**self.aggregation.state_dict(), "upwards": self.upwards.state_dict(), "done": self.done}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.aggregation.load_state_dict(state_dict)
        self.upwards.load_state_dict(state_dict["upwards"])
        self.done = state_dict["done"]


class Root(Coordinator):
    """The top of a hierarchy. It merges the relationship `aggregator`, and calls the clients only to test."""

    indirect_calls: Sequence[tuple[str, str]] = (("aggregator", "train2"),)

    asks_only_pools = True

    def __init__(
        self,
        every: int = 1,
        upper_updates: Sequence[Any] = (),
        optimizer: Any = None,
        deadlines: int = 1,
        **options: Any,
    ) -> None:
        """
        Args:
            every: the clients' rounds between two merges of this role.
            upper_updates: the steps between the aggregators and this role.
            deadlines: the time limit for an aggregator, as a multiple of `deadline_s`.
            options: see `Coordinator`.
        """
        super().__init__(**options)
        self.every = every
        self._deadlines = deadlines
        self.upper = Aggregation(
            self, ClientPool(self, AGGREGATOR), updates=upper_updates, optimizer=optimizer
        )

    @MemberHandler(AGGREGATOR)
    def on_aggregator(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.upper.pool.record(member, change)

    def train_round(self, this: Round) -> None:
        """Let the aggregators train for `every` rounds of their clients, and average their models."""
        first = this.number
        rounds = min(self.every, this.cohort.rounds - this.number)
        this.number += rounds - 1
        if not self.runner.available(self.upper.pool):
            self.upper.pool.wait_for(1)
        training: dict[str, Any] = {"num_epochs": self.epochs}
        by_round = {str(number): self.training_options(number) for number in range(first, first + rounds)}
        if any(options != training for options in by_round.values()):
            training["by_round"] = by_round
        training |= self.algorithm.options()
        total = self.runner.delegate(
            this,
            self.upper,
            self.model(),
            self._deadlines,
            first=first,
            rounds=rounds,
            kinds=self.aggregation.entries.kinds,
            training=training,
        )
        self.model().set_params(total.next_model())

    def _before_rounds(self) -> None:
        super()._before_rounds()
        if not self.runner.waits:
            self.upper.pool.wait_for(logger=self.logger)

    def state_dict(self) -> dict[str, Any]:
        return {**super().state_dict(), "upper": self.upper.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        super().load_state_dict(state_dict)
        self.upper.load_state_dict(state_dict["upper"])


@dataclass(eq=False, repr=False)
class Hierarchy(Architecture):
    """Clients in groups, with one or more levels of aggregators between them and a server."""

    aggregators: Annotated[
        int | Sequence[int] | Mapping[Any, Any] | None,
        Option(
            "the number of aggregators; a list with the number of each level, from the clients upwards; "
            "or a mapping from each aggregator's name to a list of clients, or to {label: east} on "
            "standing devices; by default the square root of the number of clients",
            minimum=1,
        ),
    ] = None
    steps: Annotated[
        int | Sequence[int],
        Option(
            "the merges of an aggregator for each of its answers; a list has a number for each level",
            minimum=1,
        ),
    ] = 1

    supports = Architecture.supports | {"optimizer", "secure-sum"}
    reasons = {
        "server-algorithm": "it needs the answers of all clients at one server",
        "noise": "the aggregators see and hand out models before the server could add noise",
        "script": "only a single server leads scripts",
    }

    def __post_init__(self) -> None:
        super().__post_init__()
        if isinstance(self.aggregators, Sequence):
            levels = len(self.aggregators)
        else:
            levels = 1
        if not levels or self.aggregators == {}:
            raise option_error("aggregators", "is empty; write their number, such as 4")
        if isinstance(self.steps, Sequence):
            self.steps = list(self.steps)
        else:
            self.steps = [self.steps] * levels
        if len(self.steps) != levels:
            raise option_error("steps", f"has {len(self.steps)} numbers for {counted(levels, 'level')}")

    def round_shape(self) -> RoundShape:
        return "groups"

    def takes_one_mean(self) -> bool:
        return bool(np.max(self.steps) == 1)

    def build(self, setup: Setup) -> dict[str, Any]:
        updates = setup.options.get("updates", ())
        merger = setup.options.get("merger")
        steps = Pipeline(updates)
        secure = steps.secure is not None
        least = max(least_models(merger), steps.secure.threshold if steps.secure else 1)
        participation = Participation.from_options(setup.options)
        groups = self._group_patterns(setup.clients, least, participation)
        upper = [] if secure else _compression_steps(updates)
        counts = [
            each
            for each in (participation.per_round, participation.enough, participation.at_least)
            if isinstance(each, int)
        ]
        least = max([least, *counts])  # on real devices, the hub checks the size of each group
        shared = participation.options() or None

        def deadlines_above(height: int) -> int | None:
            if participation.deadline_s is None:
                return None
            return _deadlines_for(self._rounds_per_merge(height), height, secure=secure)

        lowest = setup.role(
            EdgeAggregator, updates=updates or None, merger=merger, at_least=least, participation=shared
        )
        roles = dict.fromkeys(groups, lowest)
        rules = {name: {"client": f"{pattern}/trainer"} for name, pattern in groups.items()}
        level = list(groups)
        parents = dict[str, str]()
        for height, count in enumerate(self._aggregators_per_level(setup.clients)[1:], 1):
            below = level
            level = [f"level{height + 1}-aggregator{i + 1}" for i in range(count)]
            for i, name in enumerate(level):
                members = below[len(below) * i // count : len(below) * (i + 1) // count]
                roles[name] = setup.role(
                    EdgeAggregator,
                    every=self._rounds_per_merge(height),
                    updates=upper,
                    participation=shared,
                    deadlines=deadlines_above(height),
                )
                rules[name] = {AGGREGATOR: "|".join(members)}
                parents |= dict.fromkeys(members, name)
        root = setup.coordinator(
            Root,
            every=self._rounds_per_merge(),
            upper_updates=upper or None,
            merger=None,
            deadlines=deadlines_above(len(self._aggregators_per_level(setup.clients))),
        )
        return {
            "profiles": [{"name": name} for name in ("server", *roles)],
            "roles": {
                ClientNames.ALL: {"trainer": setup.trainer("server", *groups)},
                **{
                    name: {AGGREGATOR: {**roles[name], "callers": parents.get(name, "server")}}
                    for name in roles
                },
                "server": {"coordinator": root},
            },
            "relationship_rules": {
                **rules,
                "server": {AGGREGATOR: "|".join(level), "client": f"{ClientNames.ALL}/trainer"},
            },
            "fleet": {"at_least": least * len(groups)},
        }

    def describe(self, setup: Setup) -> str:
        counts = self._aggregators_per_level(setup.clients)
        every = self._rounds_per_merge()
        levels = ", then ".join([counted(counts[0], "aggregator"), *map(str, counts[1:])])
        if setup.per_round is not None:
            levels += (
                ", each of the lowest with its own cohort" if counts[1:] else ", each with its own cohort"
            )
        return f"{levels}; the server merges " + ("in each round" if every == 1 else f"every {every} rounds")

    def _rounds_per_merge(self, height: int | None = None) -> int:
        """Return the rounds between two merges above `height` levels of aggregators, or at the server."""
        assert isinstance(self.steps, Sequence)
        return math.prod(self.steps[:height])

    def _aggregators_per_level(self, clients: ClientNames) -> list[int]:
        """Return the number of aggregators of each level."""
        given = self.aggregators
        if clients.names is None:
            most = math.inf
        else:
            most = len(clients.names)
        if given is None:
            if clients.names is None:
                given = 2
            else:
                given = round(math.sqrt(most))
        if isinstance(given, Sequence):
            counts = list(given)
        else:
            counts = [len(given) if isinstance(given, Mapping) else given]
        for count in counts:
            if count > most:
                raise option_error("aggregators", f"has {count} for {most} members; write at most {most}")
            most = count
        return counts

    def _group_patterns(
        self, clients: ClientNames, least: int, participation: Participation
    ) -> dict[str, str]:
        """Return each lowest aggregator's clients as a pattern. Raises ValueError for too small a group."""
        count = self._aggregators_per_level(clients)[0]
        if isinstance(self.aggregators, Mapping):
            groups = {
                check_name("actor", f"aggregator-{name}"): each for name, each in self.aggregators.items()
            }
            patterns = {name: _pattern_of(clients, name, each) for name, each in groups.items()}
            lists = [each for each in groups.values() if not isinstance(each, Mapping)]
            listed = Counter(clients.actor_of(client) for each in lists for client in each)
            for actor, name in zip(clients.actors or listed, clients.names or listed, strict=True):
                if listed[actor] != 1:
                    raise option_error(
                        "aggregators", f"lists {name} {listed[actor]} times; list each client once"
                    )
            smallest = min(map(len, lists), default=least)
        else:
            patterns = {f"aggregator{i + 1}": clients.share(i, count) for i in range(count)}
            if clients.names is None:
                smallest = least
            else:
                smallest = len(clients.names) // count
        if smallest < least:
            raise ValueError(
                f"a group has {counted(smallest, 'client')}, and the run's merger or secure sums need "
                f"{least}; use fewer 'aggregators'"
            )
        if clients.names is not None:
            participation.require_possible(smallest, least, "a group")
        return patterns


def _pattern_of(clients: ClientNames, name: str, members: Any) -> str:
    """Convert the `members` of the aggregator `name`, a list or a label, to a pattern of actors."""
    if isinstance(members, Mapping) and members.keys() == {"label"}:
        return clients.labelled(str(members["label"]))
    if not isinstance(members, list | tuple) or not members:
        raise option_error(
            "aggregators", f"gives {name} {members!r}; write a list of clients, or {{label: east}}"
        )
    return clients.named(members)


def _compression_steps(updates: Sequence[Any]) -> list[Any]:
    """Return those steps of the clients that also shrink the updates of aggregators."""
    pairs = zip(updates, Pipeline(list(updates)).specs, strict=True)
    return [step for step, spec in pairs if spec.name in STEPS and spec.cls.stage != Stage.CLIP]
