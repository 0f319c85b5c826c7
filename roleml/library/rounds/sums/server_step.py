"""The server's step: the only place where a sum becomes a model.

1. The merger gives the mean, or a robust value.
2. The steps for updates change it. Here, `updates/noise.py` adds the server's noise.
3. The algorithm proposes a model.
4. The server's optimiser, if there is one, steps from the model towards that proposal.

`Entries` has the rules for each kind of entry.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.library.algorithms import Algorithm
from roleml.library.models.arrays import named
from roleml.library.models.entries import Entries, restore_integer_type
from roleml.library.models.frozen import first_frozen_values
from roleml.library.rounds.applied_options import applied_options
from roleml.library.rounds.round import Round
from roleml.library.rounds.sums.aggregator import Aggregator, LocalAggregator
from roleml.library.updates.pipeline import Pipeline


class ServerStep:
    """The rules that all sums of a server share, and the step from a sum to the next model."""

    def __init__(self, role: Role, algorithm: Algorithm, updates: Pipeline, late_answers: bool) -> None:
        self.role = role
        self.algorithm = algorithm
        self.updates = updates
        self.late_answers = late_answers
        updates.merges = True
        self.entries = Entries()
        self.described_model: Any = None
        """The model that `describe` has got. A role that only passes parameters on has none."""
        self.empty: set[RoleInstanceID] = set()
        """The clients that had no samples when they last answered."""
        #: the clients without samples that the log has named
        self._named: set[RoleInstanceID] = set()

    def describe(self, model: Any) -> None:
        """Record which entries of the server's model are trained, tied or statistics, before a run."""
        self.described_model = model
        self.entries = Entries.of(model)
        seen: set[int] = set()
        for name, weight in first_frozen_values(model).items():  # a client may begin to send them
            self.entries.kinds.setdefault(name, "tied" if id(weight) in seen else "other")
            seen.add(id(weight))
        self.algorithm.entries = self.entries

    def sent(self, params: Any) -> Any:
        """Return the part of the model's parameters that is sent to the clients."""
        return self.algorithm.travelling(self.entries.sent(params))

    def leave_out(self, client: RoleInstanceID, this: Round) -> None:
        """Record in the round that a client has no samples, and warn of it once."""
        this.empty.add(client)
        self.empty.add(client)
        if client not in self._named:
            self._named.add(client)
            self.role.logger.warning("%s has no training samples, so it does not take part", client)

    def keep_only(self, clients: frozenset[RoleInstanceID]) -> None:
        """Forget which of all other clients have had no samples."""
        self.empty &= clients
        self._named &= clients

    def next_model(self, this: Round, known: int, aggregator: Aggregator) -> Any:
        """Return the parameters of the server's model after a round. `known` is the number of all clients."""
        if isinstance(aggregator, LocalAggregator) and aggregator.merger is not None:
            applied_options(self.role).add("merger")
        answers = {**this.late_answers, **this.answers}
        if not answers and not self.updates.private:
            return this.params
        return self.after(this, aggregator.merge() if answers else this.sent, answers, known, aggregator)

    def after(
        self,
        this: Round,
        merged: Any,
        answers: Mapping[RoleInstanceID, Any],
        known: int,
        aggregator: Aggregator,
    ) -> Any:
        """Apply the server's noise, algorithm and optimiser to the `merged` parameters. Return the model."""
        merged = self.entries.sent(merged)  # a second name would undo the changes below
        whole = (
            isinstance(merged, Mapping)
            and isinstance(this.sent, Mapping)
            and merged.keys() <= this.params.keys()
        )
        if whole:
            forms = this.forms or {}
            merged = {
                name: restore_integer_type(value, forms.get(name, 0.0)) for name, value in merged.items()
            }
            merged = {**this.sent, **this.votes.result(), **merged}
        cohort = replace(this.cohort, clients=sorted(answers), asked=this.asked)
        merged = self.updates.merged(merged, this.sent, cohort)  # the server's noise
        if not whole:
            proposal = self.algorithm.next_model(this.params, merged, answers, known)
            return self._apply_optimizer(this.params, proposal, aggregator)
        # an algorithm need not know how to add flags
        numbers = {**self.entries.statistics(merged), **self.entries.trained(merged)}
        before = {name: this.params[name] for name in numbers}
        returned = self.algorithm.next_model(before, numbers, answers, known)
        if not isinstance(returned, Mapping):
            raise TypeError(
                f"{type(self.algorithm).__qualname__}.next_model must return the parameters by name, like "
                f"its argument 'merged'; it returned {type(returned).__name__}"
            )
        trained = self.entries.trained(returned)
        proposal = {**merged, **trained}
        return {**this.params, **self._apply_optimizer(this.params, proposal, aggregator)}

    def _apply_optimizer(self, model: Any, proposal: Any, aggregator: Aggregator) -> Any:
        """Return the proposal after the step of the server's optimiser, for the trained entries."""
        if not aggregator.optimizes:
            return proposal
        if not named(model):  # a single array
            return self._apply_optimizer([model], [proposal], aggregator)[0]
        trained = self.entries.trained(named(proposal))
        self.role.require(
            trained.keys() <= named(model).keys(),
            "the server's optimiser needs a merger that returns a model; use one such as 'average'",
        )
        before = named(model)
        after = {
            **named(proposal),
            **aggregator.step({name: before[name] for name in trained}, trained),
        }
        if isinstance(proposal, Mapping):
            return after
        return list(after.values())
