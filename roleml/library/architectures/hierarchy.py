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

from roleml.core.context import RoleInstanceID, check_name
from roleml.core.role.base import Role
from roleml.core.role.channels import MemberChange, MemberHandler, Task
from roleml.library.architectures.base import Architecture
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.mergers.robust import least_models, merger_factory
from roleml.library.models.entries import Entries
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.library.secure.messages import TooFewClientsError
from roleml.library.updates.pipeline import STEPS, Pipeline, read_steps
from roleml.library.updates.sender import Sender
from roleml.library.updates.step import Cohort, Stage
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting
from roleml.shared.options import Option
from roleml.shared.units import counted

AGGREGATOR = "aggregator"


def _ask_aggregators(aggregation: Aggregation, params: Any, this: Round, **request: Any) -> PartialSum:
    """Let the aggregators of a pool train a model. `this` gets the record of the clients below them."""
    pool, key, waits = aggregation.pool, request["key"], request["waits"]
    total = aggregation.begin(params, this.number)
    messages = total.requests(pool.all() if waits else pool.online(), **request)
    for answer in pool.ask("train2", messages, key=key, waits=waits):
        if answer.error is None:
            this.include(answer.value["below"])
        if answer.error is not None or answer.value["update"] is not None:
            total.add(answer)
    this.include({**total.round.record(), "asked": (), "answers": {}})
    this.lost |= set() if waits else pool.away()
    return total


class EdgeAggregator(Role):
    """An aggregator of the relationship `client`, or of others in the relationship `aggregator`."""

    asks_only_pools = True

    def __init__(
        self, every: int | None = None, updates: Sequence[Any] = (), merger: Any = None, at_least: int = 1
    ) -> None:
        """
        Args:
            every: if the members are aggregators, the clients' rounds for each of their answers.
            updates: the steps between the members and this role.
            merger: a robust merger: see `merger_factory`.
            at_least: the number of members that the merger or the secure sums need.
        """
        super().__init__()
        self.at_least = at_least
        self.wait_for_lost: bool | None = None
        """If False, not even a task from before a restart waits for members that are offline."""
        self._training = threading.Lock()
        self.every, self.is_robust = every, merger is not None
        self.pool = ClientPool(self, "client" if every is None else AGGREGATOR)
        self.aggregation = Aggregation(self, self.pool, updates=updates, merger=merger_factory(merger))
        self.upwards = Sender(self)
        #: the steps of the current task that are done, from which a restart continues
        self.done: dict[str, Any] = {}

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
    ) -> dict[str, Any]:
        """Train the model `update` for `rounds` of the clients, from round `first`. Answer like a trainer.

        `training` has the clients' options, and `kinds` describes the model's entries. The answer also has
        the record of the clients, as `below`. If no client has answered, its `update` is None.
        """
        self.require(len(self.pool.all()) >= self.at_least, f"{self.id} needs {self.at_least} members")
        waits = waits and self.wait_for_lost is not False
        with waiting():  # the task of a caller that was restarted may still be running
            self._training.acquire()
        try:
            self.upwards.prepare(caller, updates)
            self.aggregation.entries = Entries(kinds)
            done = self._steps(update, first, rounds, key, waits, training)
            packed = self.upwards.pack(done["params"], update) if done["weight"] else None
        finally:
            self._training.release()
        return {"update": packed, "data_size": done["weight"], "below": done["below"]}

    def _steps(
        self, update: Any, first: int, rounds: int, key: str, waits: bool, training: Mapping[str, Any]
    ) -> dict[str, Any]:
        kinds = self.aggregation.entries.kinds
        done = {"key": key, "rounds": 0, "params": update, "weight": 0.0, "below": {}}
        done = self.done if key and self.done.get("key") == key else done
        while done["rounds"] < rounds:
            number, count = first + done["rounds"], min(self.every or 1, rounds - done["rounds"])
            known, step_key = len(self.pool.all()), key and f"{key}/{number}"
            this = Round(number, None, None, Cohort(self, known, known, 1, first + rounds), known)
            this.include(done["below"])
            if self.every is None:
                total = self._ask_clients(done["params"], this, step_key, waits, training)
            else:
                request = {"kinds": kinds, "training": training, "key": step_key, "waits": waits}
                total = _ask_aggregators(
                    self.aggregation, done["params"], this, first=number, rounds=count, **request
                )
            params = total.next_model()
            weight = total.count if self.is_robust else total.samples  # a bad client may claim any size
            done = {**done, "rounds": done["rounds"] + count, "params": params, "below": this.record()}
            self.done = done = {**done, "weight": weight or done["weight"]}
            if key and done["rounds"] < rounds:
                self.save_checkpoint()
        self.done = {}
        return done

    def _ask_clients(
        self, params: Any, this: Round, key: str, waits: bool, training: Mapping[str, Any]
    ) -> PartialSum:
        clients = sorted(self.pool.all()) if waits else self.pool.online()
        key = key if self.aggregation.replayable else ""
        try:
            (total,) = self.aggregation.collect([(params, clients)], this, key=key, waits=waits, **training)
        except TooFewClientsError as error:
            if not self.pool.away():
                raise
            self.logger.warning("round %d continues without this group: %s", this.shown, error)
            total = self.aggregation.collect([(params, ())], this)[0]
        if not total.count:
            this.lost |= self.pool.away()
        return total

    def state_dict(self) -> dict[str, Any]:
        return {**self.aggregation.state_dict(), "upwards": self.upwards.state_dict(), "done": self.done}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.aggregation.load_state_dict(state_dict)
        self.upwards.load_state_dict(state_dict["upwards"])
        self.done = state_dict["done"]


class Root(Coordinator):
    """The top of a hierarchy. It merges the relationship `aggregator`, and calls the clients only to test."""

    asks_only_pools = True

    def __init__(
        self, every: int = 1, upper_updates: Sequence[Any] = (), optimizer: Any = None, **options: Any
    ) -> None:
        """
        Args:
            every: the clients' rounds between two merges of this role.
            upper_updates: the steps between the aggregators and this role.
            options: see `Coordinator`.
        """
        super().__init__(**options)
        self.every = every
        self.upper = Aggregation(
            self, ClientPool(self, AGGREGATOR), updates=upper_updates, optimizer=optimizer
        )

    @MemberHandler(AGGREGATOR)
    def on_aggregator(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.upper.pool.record(member, change)

    def train_round(self, this: Round) -> None:
        first, rounds = this.number, min(self.every, this.cohort.rounds - this.number)
        this.number += rounds - 1
        if not self._waits:
            self.upper.pool.wait_for(1)
        total = _ask_aggregators(
            self.upper,
            self.model(),
            this,
            first=first,
            rounds=rounds,
            kinds=self.aggregation.entries.kinds,
            training={"num_epochs": self.epochs, **self.algorithm.options()},
            key=self.next_key(),
            waits=self._waits,
        )
        self.model().set_params(total.next_model())

    def _before_rounds(self) -> None:
        super()._before_rounds()
        if not self._waits:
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
        "per-round": "each aggregator asks all of its clients",
        "script": "only a single server leads scripts",
    }

    def __post_init__(self) -> None:
        super().__post_init__()
        levels = len(self.aggregators) if isinstance(self.aggregators, Sequence) else 1
        if not levels or self.aggregators == {}:
            raise option_error("aggregators", "is empty; write their number, such as 4")
        self.steps = list(self.steps) if isinstance(self.steps, Sequence) else [self.steps] * levels
        if len(self.steps) != levels:
            raise option_error("steps", f"has {len(self.steps)} numbers for {counted(levels, 'level')}")

    def build(self, setup: Setup) -> dict[str, Any]:
        updates, merger = setup.options.get("updates", ()), setup.options.get("merger")
        secure = (steps := Pipeline(updates)).secure
        if merger is not None and (secure or steps.scattered):
            raise ValueError(
                "a robust merger compares whole updates, which secure-sum or random-k hides; use fedavg"
            )
        least = max(least_models(merger), secure.threshold if secure else 1)
        groups, upper = self._groups(setup.clients, least), [] if secure else _compression(updates)
        lowest = setup.role(EdgeAggregator, updates=updates or None, merger=merger, at_least=least)
        roles = dict.fromkeys(groups, lowest)
        rules = {name: {"client": f"{pattern}/trainer"} for name, pattern in groups.items()}
        level, parents = list(groups), dict[str, str]()
        for height, count in enumerate(self._counts(setup.clients)[1:], 1):
            below, level = level, [f"level{height + 1}-aggregator{i + 1}" for i in range(count)]
            for i, name in enumerate(level):
                members = below[len(below) * i // count : len(below) * (i + 1) // count]
                roles[name] = setup.role(EdgeAggregator, every=self._rounds_per_merge(height), updates=upper)
                rules[name] = {AGGREGATOR: "|".join(members)}
                parents |= dict.fromkeys(members, name)
        root = setup.coordinator(
            Root, every=self._rounds_per_merge(), upper_updates=upper or None, merger=None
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
        counts, every = self._counts(setup.clients), self._rounds_per_merge()
        levels = ", then ".join([counted(counts[0], "aggregator"), *map(str, counts[1:])])
        return f"{levels}; the server merges " + ("in each round" if every == 1 else f"every {every} rounds")

    def _rounds_per_merge(self, height: int | None = None) -> int:
        """Return the rounds between two merges above `height` levels of aggregators, or at the server."""
        assert isinstance(self.steps, Sequence)
        return math.prod(self.steps[:height])

    def _counts(self, clients: ClientNames) -> list[int]:
        """Return the number of aggregators of each level."""
        given, most = self.aggregators, math.inf if clients.names is None else len(clients.names)
        if given is None:
            given = 2 if clients.names is None else round(math.sqrt(most))
        counts = (
            list(given)
            if isinstance(given, Sequence)
            else [len(given) if isinstance(given, Mapping) else given]
        )
        for count in counts:
            if count > most:
                raise option_error("aggregators", f"has {count} for {most} members; write at most {most}")
            most = count
        return counts

    def _groups(self, clients: ClientNames, least: int) -> dict[str, str]:
        """Return the pattern of each lowest aggregator's clients. Each needs at `least` so many."""
        count = self._counts(clients)[0]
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
            smallest = least if clients.names is None else len(clients.names) // count
        if smallest < least:
            raise ValueError(
                f"a group has {counted(smallest, 'client')}, and the run's merger or secure sums need "
                f"{least}; use fewer 'aggregators'"
            )
        return patterns


def _pattern_of(clients: ClientNames, name: str, members: Any) -> str:
    if isinstance(members, Mapping) and members.keys() == {"label"}:
        return clients.labelled(str(members["label"]))
    if not isinstance(members, list | tuple) or not members:
        raise option_error(
            "aggregators", f"gives {name} {members!r}; write a list of clients, or {{label: east}}"
        )
    return clients.named(members)


def _compression(updates: Sequence[Any]) -> list[Any]:
    """Return those steps of the clients that also shrink the updates of aggregators."""
    pairs = zip(updates, read_steps(list(updates)), strict=True)
    return [step for step, spec in pairs if spec.name in STEPS and spec.cls.stage != Stage.CLIP]
