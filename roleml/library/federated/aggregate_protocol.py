"""Rounds with a user's aggregator that has only `aggregate`, or with clients that have only `train`.

Clients then get the model by `apply-update`, and the aggregator's task `aggregate` calls their task `train`.
`FLCoordinator` branches to this protocol before a round, if one of the roles knows no other.
One choice for the whole run would not do: clients may join later, and asking all of them at the start would
wait for the absent ones.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import ErrorHandlingStrategy
from roleml.library.algorithms import Algorithm
from roleml.library.federated.server_roles import AGGREGATOR, ServerRoles
from roleml.library.models.parameters import non_finite_names
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.round import Round


class AggregateProtocol:
    """Rounds by the task `aggregate`, which have no algorithms, steps for updates, quorums or deadlines."""

    def __init__(self, roles: ServerRoles) -> None:
        self._roles = roles
        self.role = roles.role
        #: the clients that have samples, or cannot tell
        self._filled: set[RoleInstanceID] = set()

    def refuse_newer_options(self, cohort_size: int, reason: str) -> None:
        """Raise CallerError if the coordinator has options that this protocol lacks. `reason` led to it."""
        role: Any = self.role
        other = {
            "algorithm": type(role.algorithm) is not Algorithm,
            "updates": bool(role.updates),
            "downloads": bool(getattr(role, "_compressed_downloads", None)),
            "enough": role.enough < (1 if isinstance(role.enough, float) else cohort_size),
            "deadline_s": role.deadline.limited,
            "late_weight": bool(role.late_weight),
        }
        names = ", ".join(repr(name) for name, used in other.items() if used)
        role.require(
            not names, f"{role.id} cannot use its option {names}, because {reason}; remove one of them"
        )

    def run_round(
        self, this: Round, clients: Collection[RoleInstanceID], aggregation: Aggregation, key: str
    ) -> None:
        """Let the aggregator train and merge the clients' models, and put the result into the server's."""
        role: Any = self.role
        options = self._roles.configure(clients, this.number)
        this.asked.update(options)
        # if all have the size 0, their trainers may not count samples
        empty = self.without_samples(options)
        if empty < options.keys():
            options = {client: own for client, own in options.items() if client not in empty}
            for client in sorted(empty):
                aggregation.leave_out(client, this)
        this.answers.update({client: {} for client in options})
        params = role.model().get_params()  # trainers of one's own may need all names of tied weights
        merged = self.aggregate(options, params, key)
        if merged is not None:  # else nobody has samples
            if non_finite_names(merged) - non_finite_names(params):
                raise RuntimeError(
                    f"the merged model of round {this.shown} has values that are not finite numbers, so a "
                    "client's training diverged; use a smaller learning rate"
                )
            role.model().set_params(
                aggregation.after(this, merged, {}, len(aggregation.pool.all()), self._roles)
            )

    def without_samples(self, clients: Collection[RoleInstanceID]) -> set[RoleInstanceID]:
        """Return the clients that have no samples, for a round with the task `aggregate`."""
        new = [client for client in clients if client not in self._filled]
        sizes = self.role.call_group(new, "get-data-size", on_error=ErrorHandlingStrategy.KEEP)
        empty = {client for client, size in sizes if size == 0}
        self._filled.update(set(new) - empty)
        return empty

    def aggregate(self, options: Mapping[RoleInstanceID, Any], model: Any, key: str) -> Any:
        """Send `model` to the clients in `options`, let the aggregator train them, and return its result."""
        if key:
            patient = ErrorHandlingStrategy.RETRY
        else:
            patient = ErrorHandlingStrategy.RAISE_FIRST
        self.role.call_group(options, "apply-update", payloads={"update": model}, on_error=patient)
        keyed = {"key": key} if key else {}
        task = self.role.call_task(AGGREGATOR, "aggregate", keyed, {"sources_and_options": options})
        merged = task.result()
        self._roles.optimizes = bool(self._roles.call(AGGREGATOR, "optimizes"))
        return merged
