"""A role's way to merge answers: it begins a partial sum for each round."""

from __future__ import annotations

import copy
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.library.algorithms import Algorithm, make_algorithm, saved_state
from roleml.library.compat import declared
from roleml.library.mergers.server import ServerOptimizer, make_optimizer
from roleml.library.rounds.aggregator import Aggregator, LocalAggregator
from roleml.library.rounds.masked_sum import MaskedSum
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.pool import ClientPool
from roleml.library.rounds.round import Round
from roleml.library.rounds.secure_sums import SecureSums
from roleml.library.rounds.server_step import ServerStep
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Cohort
from roleml.shared.errors import option_error

Group = tuple[Any, Collection[RoleInstanceID]]
"""The parameters of a model, and the clients that train it."""


class Aggregation(ServerStep):
    """The algorithm, the steps for updates, the merger and the optimiser of a server, with their state."""

    def __init__(
        self,
        role: Role,
        pool: ClientPool | None = None,
        *,
        algorithm: Any = "fedavg",
        updates: Pipeline | Sequence[Any] = (),
        optimizer: Any = None,
        merger: Callable[[], Any] | None = None,
        weighted: bool = True,
        late_answers: bool = False,
    ) -> None:
        """
        Args:
            pool: the clients; by default those of the relationship `client`.
            algorithm: an `Algorithm`, or its name: see `make_algorithm`.
            updates: the steps between the clients and this role: see `read_steps`.
            optimizer: a `ServerOptimizer`, or its name: see `make_optimizer`.
            merger: makes a merger without weights for each sum, such as `CoordinateMedian`. By default, a
                sum becomes the mean.
            weighted: in the mean, each client has the weight of its samples.
            late_answers: sums may get answers to earlier models: see `PartialSum.add`.

        Raises:
            ValueError: an option needs something that the steps for updates hide.
        """
        super().__init__(
            role,
            algorithm if isinstance(algorithm, Algorithm) else make_algorithm(algorithm),
            updates if isinstance(updates, Pipeline) else Pipeline(updates),
            late_answers,
        )
        self.pool = pool or ClientPool(role)
        is_made = optimizer is None or isinstance(optimizer, ServerOptimizer)
        self.optimizer: ServerOptimizer | None = optimizer if is_made else make_optimizer(optimizer)
        if merger is not None and not callable(merger):
            raise option_error("merger", f"is {merger!r}; pass a class, such as CoordinateMedian", TypeError)
        self._merger, self.weighted = merger, weighted
        self._refuse_conflicts()
        step = self.updates.secure
        self.sums: SecureSums | None = None
        """The secure sums of the role, if the clients reveal values only in them."""
        if step is not None:
            self.sums = SecureSums(role, step.threshold, step.timeout_s, pool=self.pool)
        self._described: Any = None

    def change(self, algorithm: Algorithm, *, late_answers: bool) -> None:
        """Use other options between two runs. Raises as the constructor."""
        self.algorithm, self.late_answers = algorithm, late_answers
        self._refuse_conflicts()

    def _refuse_conflicts(self) -> None:
        algorithm, updates = self.algorithm, self.updates
        name = algorithm.spec["type"]
        if updates.private and self.late_answers:
            raise option_error("late_weight", "would reveal more of a client than the noise hides; remove it")
        if updates.private and (algorithm.reports is True or algorithm.partial is True):
            text = (
                "sends more than the noise hides"
                if algorithm.reports is True
                else "needs tests at the clients"
            )
            raise option_error("algorithm", f"is {name}, which {text}; remove the noise, or use fedavg")
        if updates.secure and self.late_answers:
            raise option_error("late_weight", "needs single updates, which 'secure-sum' hides; remove it")
        if updates.secure and algorithm.reports is True:
            raise option_error(
                "algorithm",
                f"is {name}, which needs a state of each client that 'secure-sum' would not "
                "hide; use fedavg or fedprox",
            )
        if self._merger is not None and (updates.private or updates.secure or updates.scattered):
            raise ValueError(f"the steps {updates.names} need a mean; remove them, or remove 'merger'")

    @property
    def replayable(self) -> bool:
        """True if a restarted server may use stored answers. A restart loses the masks of a secure sum."""
        return not self.sums

    def begin(self, model: Any, number: int = 0, cohort: Cohort | None = None) -> PartialSum:
        """Return an empty sum for a round. `model` is the server's model, or only its parameters.

        `number` counts the rounds from 0, for the log. Steps that act on the mean of a round need the
        `cohort`: noise, `clip` with a quantile, and `secure-sum`.

        Raises:
            ValueError: the steps need a cohort, or do not fit it.
            RuntimeError: a step ends the run, since the privacy budget is spent.
        """
        if hasattr(model, "get_params"):
            if model is not self._described:
                self.describe(model)
            self._described, model = model, model.get_params()
        if cohort is None:
            if self.updates.needs_rounds:
                raise ValueError(
                    f"the steps {self.updates.names} need the size of the rounds; pass a cohort to 'begin', "
                    "such as Cohort(role, known=100, wanted=10, at_least=5, rounds=20)"
                )
            known = len(self.pool.all())
            cohort = Cohort(self.role, known, known, at_least=1, rounds=1)
        if (reason := self.updates.end(cohort)) is not None:
            raise RuntimeError(f"round {number + 1} cannot begin: {reason}")
        # an answer may arrive when the model has already changed
        this = self.new_round(copy.deepcopy(model), number, cohort, cohort.known)
        merger = self._merger() if self._merger else None
        return self.sum_for(this, LocalAggregator(self.optimizer, merger, weighted=self.weighted))

    def collect(
        self, groups: Sequence[Group], this: Round, *, key: str = "", waits: bool = False, **options: Any
    ) -> list[PartialSum]:
        """Let each group train its model, all at the same time. Return their sums, and record all in `this`.

        `key` and `waits` are those of `ClientPool.ask`, and `options` those of `PartialSum.requests`. A group
        that is too small for a secure sum is not asked.

        Raises:
            ValueError: a client is in two groups, or the groups would share the state of one server.
        """
        if len(groups) > 1 and (self.optimizer is not None or declared(self.algorithm, "acts_at_server")):
            raise ValueError(
                "a server's optimiser or algorithm has the state of one model, and these are several groups; "
                "give each group its own Aggregation"
            )
        least = self.updates.secure.threshold if self.updates.secure else 1
        sums, members = [], {}
        for params, clients in groups:
            cohort = replace(this.cohort, wanted=max(len(clients), least), at_least=least)
            sums.append(total := self.begin(params, this.number, cohort))
            members[total] = list(clients)
        if len({client for _, clients in groups for client in clients}) < sum(map(len, members.values())):
            raise ValueError("a client is in two groups; give each client one model to train")
        while members := {total: clients for total, clients in members.items() if len(clients) >= least}:
            sum_of = {client: total for total, clients in members.items() for client in clients}
            requests = (total.summable(total.requests(own, **options)) for total, own in members.items())
            messages = {client: message for each in requests for client, message in each.items()}
            for answer in self.pool.ask("train2", messages, key=key, waits=waits):
                sum_of[answer.client].add(answer)
            members = {  # a secure sum begins again without the clients that have left it
                total: [each for each in clients if each not in {*total.round.lost, *total.round.failed}]
                for total, clients in members.items()
                if not total.complete()
            }
        for total in sums:
            this.include(total.round.record())
            this.first_error = this.first_error or total.round.first_error
        return sums

    def new_round(self, params: Any, number: int, cohort: Cohort, enough: int) -> Round:
        """Return the record of a round that begins with these parameters."""
        params = self.entries.sent(params)
        return Round(number, params, self.sent(params), cohort, enough)

    def sum_for(self, this: Round, aggregator: Aggregator) -> PartialSum:
        """Return an empty sum whose models go to a given aggregator, such as another role."""
        total = (
            MaskedSum(self, this, aggregator, self.sums) if self.sums else PartialSum(self, this, aggregator)
        )
        total.begin()
        return total

    def expect(self, clients: frozenset[RoleInstanceID], offline: set[RoleInstanceID]) -> int:
        """Tell the algorithm which clients can take part. Return the number of those that have samples."""
        clients = _without(clients, self.empty)
        Algorithm.clients.put(self.algorithm, _without(clients, offline))
        return len(clients)

    def state_dict(self) -> dict[str, Any]:
        """Return the state for a checkpoint between two rounds."""
        state = {"algorithm": saved_state(self.algorithm), "updates": self.updates.state_dict()}
        return state if self.optimizer is None else {**state, "optimizer": self.optimizer.state_dict()}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self.algorithm.load_state_dict(state_dict["algorithm"])
        self.updates.load_state_dict(state_dict["updates"])
        if self.optimizer is not None:
            self.optimizer.load_state_dict(state_dict["optimizer"])


def _without(clients: frozenset[RoleInstanceID], some: set[RoleInstanceID]) -> frozenset[RoleInstanceID]:
    return clients - some if some else clients  # a copy of a million clients takes long
