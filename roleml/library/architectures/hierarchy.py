"""A tree of aggregators. Each averages its members for some steps, and then answers like one client.

Yang et al., "E-Tree Learning: A Novel Decentralized Model Learning Framework for Edge AI", 2021
(arXiv:2008.01553). Liu et al., "Client-Edge-Cloud Hierarchical Federated Learning", ICC 2020
(arXiv:1905.06641).
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any

import numpy as np

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import MemberChange, MemberHandler
from roleml.library.architectures.base import Architecture, RoundShape
from roleml.library.architectures.base_aggregator import (
    AGGREGATOR,
    BaseAggregator,
    deadlines_for,
    training_request,
)
from roleml.library.architectures.coordinator import Coordinator
from roleml.library.architectures.hierarchy_groups import aggregators_per_level, group_patterns, upper_groups
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.mergers.robust import least_models
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.library.rounds.server_downloads import CompressingCoordinator, downloads_for, share_changes
from roleml.library.updates.pipeline import STEPS, Pipeline, read_steps
from roleml.library.updates.step import Stage
from roleml.shared.errors import option_error
from roleml.shared.executors import waiting_in_run
from roleml.shared.options import Option
from roleml.shared.units import counted


class EdgeAggregator(BaseAggregator):
    """An aggregator of the relationship `client`, or of others in the relationship `aggregator`."""

    asks_only_pools = True

    def _train_step(
        self, params: Any, this: Round, rounds: int, training: Mapping[str, Any]
    ) -> tuple[Any, float]:
        """Let the members train the group's model. Return the mean of their models, and its weight."""
        if self.every is None:
            total = self._ask_clients(params, this, training)
        else:
            total = self._ask_aggregators(params, this, rounds, training)
        # a robust merger expects bad clients, which may claim any number of samples
        weight = total.count if self.is_robust else total.samples
        return total.next_model(), weight


class Root(Coordinator, CompressingCoordinator):
    """The top of a hierarchy. It merges the relationship `aggregator`, and calls the clients only to test."""

    indirect_calls: Sequence[tuple[str, str]] = (("aggregator", "train2"),)

    asks_only_pools = True

    def __init__(
        self,
        every: int = 1,
        upper_updates: Sequence[Any] = (),
        optimizer: Any = None,
        deadlines: int = 1,
        *,
        downloads: Sequence[Any] = (),
        **options: Any,
    ) -> None:
        """
        Args:
            every: the clients' rounds between two merges of this role.
            upper_updates: the steps between the aggregators and this role.
            deadlines: the time limit for an aggregator, as a multiple of `deadline_s`.
            downloads: the steps that compress the change of the model on its way to the aggregators.
            options: see `Coordinator`.
        """
        super().__init__(**options)
        self.every = every
        self._deadlines = deadlines
        self.upper = Aggregation(
            self, ClientPool(self, AGGREGATOR), updates=upper_updates, optimizer=optimizer
        )
        self._compressed_downloads = downloads_for(downloads, self.upper, self.upper.pool)
        if self._compressed_downloads:
            share_changes(self.upper.pool, self.pool, train_same_models=every == 1)

    @MemberHandler(AGGREGATOR)
    def on_aggregator(self, member: RoleInstanceID, change: MemberChange) -> None:
        self.upper.pool.record(member, change)

    def train_round(self, this: Round) -> None:
        """Let the aggregators train for `every` rounds of their clients, and average their models."""
        rounds = min(self.every, this.cohort.rounds - this.number)
        request = training_request(self, this.number, rounds)
        this.number += rounds - 1
        if not self.runner.available(self.upper.pool):
            with waiting_in_run(lambda: f"{self.upper.pool.describe_need(this.shown, 1)}; start one"):
                self.upper.pool.wait_for(1)
        total = self.runner.delegate(this, self.upper, self.model(), self._deadlines, **request)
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
            "real sites; by default the square root of the number of clients",
            minimum=1,
        ),
    ] = None
    steps: Annotated[
        int | Sequence[int],
        Option(
            "the number of rounds that an aggregator merges before it reports upwards; a list gives one "
            "number per level",
            minimum=1,
        ),
    ] = 1

    supports = Architecture.supports | {"optimizer", "secure-sum", "downloads"}
    reasons = {
        "server-algorithm": "it needs the answers of all clients at one server",
        "noise": "the aggregators see and hand out models before the server could add noise",
        "script": "only a single server can run scripts",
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
        secure = Pipeline(updates).secure
        participation = Participation.from_options(setup.options)
        shared = participation.options() or None
        counts = aggregators_per_level(self.aggregators, setup.clients)
        downloads = self._downloads_per_level(setup.options.get("downloads"))

        def deadlines_above(height: int) -> int | None:
            if participation.deadline_s is None:
                return None
            return deadlines_for(self._rounds_per_merge(height), height, secure=secure is not None)

        # The lowest aggregators apply the run's merger, clipping and secure sums to their clients.
        least = max(least_models(merger), secure.threshold if secure else 1)
        groups = group_patterns(self.aggregators, setup.clients, least, participation)
        for option in (participation.per_round, participation.enough, participation.at_least):
            if isinstance(option, int):  # on real sites, the hub checks the size of each group
                least = max(least, option)
        lowest = setup.role(
            EdgeAggregator,
            updates=updates or None,
            merger=merger,
            at_least=least,
            participation=shared,
            downloads=downloads[0],
        )
        roles = dict.fromkeys(groups, lowest)
        rules = {name: {"client": f"{pattern}/trainer"} for name, pattern in groups.items()}

        # Above them, models are only compressed and averaged.
        upper = [] if secure else _compression_steps(updates)
        parents = dict[str, str]()
        for height, name, members in upper_groups(list(groups), counts[1:]):
            roles[name] = setup.role(
                EdgeAggregator,
                every=self._rounds_per_merge(height),
                updates=upper,
                participation=shared,
                deadlines=deadlines_above(height),
                downloads=downloads[height],
            )
            rules[name] = {AGGREGATOR: "|".join(members)}
            parents |= dict.fromkeys(members, name)
        highest = [name for name in roles if name not in parents]
        root = setup.coordinator(
            Root,
            every=self._rounds_per_merge(),
            upper_updates=upper or None,
            merger=None,
            deadlines=deadlines_above(len(counts)),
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
                "server": {AGGREGATOR: "|".join(highest), "client": f"{ClientNames.ALL}/trainer"},
            },
            "fleet": {"at_least": least * len(groups)},
        }

    def describe(self, setup: Setup) -> str:
        counts = aggregators_per_level(self.aggregators, setup.clients)
        every = self._rounds_per_merge()
        levels = ", then ".join([counted(counts[0], "aggregator"), *map(str, counts[1:])])
        if setup.per_round is not None:
            levels += (
                ", each lowest-level one with its own cohort" if counts[1:] else ", each with its own cohort"
            )
        interval = "every round" if every == 1 else f"every {every} rounds"
        return f"{levels}; the server merges the aggregators' models {interval}"

    def _downloads_per_level(self, downloads: Sequence[Any] | None) -> list[Sequence[Any] | None]:
        """Return the aggregators' option `downloads`. With one step, they only pass their caller's model on.

        Raises:
            ValueError: a step is the user's own.
        """
        assert isinstance(self.steps, Sequence)
        for spec in read_steps(downloads or ()):
            if spec.name not in STEPS:
                raise option_error("downloads", f"has {spec}, and aggregators decode only RoleML's own steps")
        return [downloads if steps > 1 else None for steps in self.steps]

    def _rounds_per_merge(self, height: int | None = None) -> int:
        """Return the rounds between two merges above `height` levels of aggregators, or at the server."""
        assert isinstance(self.steps, Sequence)
        return math.prod(self.steps[:height])


def _compression_steps(updates: Sequence[Any]) -> list[Any]:
    """Return those steps of the clients that also shrink the updates of aggregators."""
    pairs = zip(updates, Pipeline(list(updates)).specs, strict=True)
    return [step for step, spec in pairs if spec.name in STEPS and spec.cls.stage != Stage.CLIP]
