"""The other roles of a server, as its coordinator calls them."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError
from roleml.library.federated.client_tasks import ClientTasks
from roleml.library.rounds.round import Round
from roleml.library.rounds.selection import select_among_members
from roleml.library.trainers.current_client import round_hint
from roleml.shared.shares import share_of

SELECTOR = "client-selector"
CONFIGURATOR = "configurator"
AGGREGATOR = "aggregator"


class ServerRoles:
    """The roles `client-selector`, `configurator` and `aggregator`. For a sum, this is its `Aggregator`.

    A user's roles may have fewer channels and arguments than the library's, and get only those they have.
    """

    def __init__(self, role: Role) -> None:
        self.role = role
        self.optimizes = False
        #: the names of the arguments that channels accept; None if they accept any
        self._accepted: dict[str, Collection[str] | None] = {}
        #: why only the aggregator's task `aggregate` can be used; None if it merges models one by one
        self._only_aggregate: str | None = None
        self.client_tasks = ClientTasks(role)

    def ask(self) -> None:
        """Find out which arguments the selector, configurator and aggregator accept, before a run."""
        self._only_aggregate = None
        self.client_tasks = ClientTasks(self.role)
        for target, channel in (
            (SELECTOR, "select-client"),
            (CONFIGURATOR, "configure"),
            (AGGREGATOR, "begin"),
        ):
            (found,) = self.role.base.parameters(self.role.name, [target], channel)
            if target == AGGREGATOR and isinstance(found, ChannelNotFoundError):
                self._only_aggregate = "the aggregator has no service 'begin'"
            elif isinstance(found, Exception):
                raise found
            else:
                # an aggregator must not ignore `mean`
                if target == AGGREGATOR and found is not None:
                    self._accepted[channel] = {*found, "mean"}
                else:
                    self._accepted[channel] = found

    def call(self, target: str, channel: str, args: Mapping[str, Any] | None = None, **payloads: Any) -> Any:
        """Call a role's service with those args that it accepts. A missing optional service gives False."""
        if args and (names := self._accepted.get(channel)) is not None:
            args = {name: value for name, value in args.items() if name in names}
        try:
            answer = self.role.call(target, channel, args, payloads)
        except ChannelNotFoundError:
            if channel not in ("optimizes", "merges-any-form", "terms-of-sums"):
                raise
            return False
        if channel == "begin" and isinstance(answer, str):
            self._only_aggregate = answer
        return answer

    @property
    def only_aggregates(self) -> bool:
        """True if the aggregator does not merge models one by one."""
        return self._only_aggregate is not None

    def why_aggregate(self, clients: Collection[RoleInstanceID]) -> str | None:
        """Return why a round with these clients needs the task `aggregate`; None if it does not."""
        if self._only_aggregate is not None:
            return self._only_aggregate
        client = self.client_tasks.first_without_train2(clients)
        if client is None:
            return None
        return f"{client} has no task 'train2'"

    def selects_by(self, argument: str) -> bool:
        """Tell whether the selector has an argument."""
        names = self._accepted.get("select-client")
        return names is None or argument in names

    @property
    def decides_number(self) -> bool:
        """True if the selector may select more or fewer clients than the coordinator wants."""
        return self._accepted.get("select-client") is None or not self.selects_by("without")

    def preselect(
        self, wanted: Any, known: int, without: Collection[RoleInstanceID], *, by_default: bool
    ) -> tuple[list[RoleInstanceID] | None, Any, int]:
        """Select now, if the selector decides the cohort's size. Return the cohort or None, and its sizes."""
        role: Any = self.role
        if role.sampling == "poisson" or role.updates.private:
            for name in ("without", "probability") if role.sampling == "poisson" else ("without",):
                role.require(
                    self.selects_by(name),
                    f"{role.id} has 'sampling: poisson', or noise in 'updates'. It needs a selector that "
                    f"selects clients as it is told; this actor's selector lacks the argument {name!r}",
                )
        elif self.decides_number:
            is_one_client = wanted == 1 and not isinstance(wanted, float)  # the share 1.0 is all clients
            if by_default and is_one_client:
                wanted = None
            selected, wanted = self.select_first(wanted, known, without)
            return selected, wanted, max(known, len(selected))
        return None, wanted, known

    def select_first(
        self, wanted: int | float | None, known: int, without: Collection[RoleInstanceID]
    ) -> tuple[list[RoleInstanceID], int]:
        """Let a selector that decides the number of clients select them for a round.

        Also return the number that the round counts on. It is the number of selected clients, unless others
        were missing.
        """
        if isinstance(wanted, float):
            ratio = wanted
        else:
            ratio = None
        if ratio is None:
            count = wanted
        else:
            count = share_of(known, ratio)
        if ratio is None or self._accepted.get("select-client") is None:
            exact = count
        else:
            exact = None
        role: Any = self.role
        options = {"ratio": ratio, "count": exact, "without": sorted(without)}
        clients = select_among_members(self.select, options, role._clients)
        others_missing = len(clients) == known - len(without) < (count or 1)
        return clients, int(count or 1) if others_missing else len(clients)

    def select(self, options: Mapping[str, Any]) -> list[RoleInstanceID]:
        """Call the selector with args such as `count` and `without`, and return the clients that it draws."""
        return list(self.call(SELECTOR, "select-client", options))

    def configure(self, clients: Collection[RoleInstanceID], number: int) -> Mapping[RoleInstanceID, Any]:
        """Return the options of each client's training in the round of this number."""
        found: Mapping[RoleInstanceID, Any] = self.call(
            CONFIGURATOR, "configure", {"round": number}, clients=clients
        )
        return found

    def options_for(self, clients: Collection[RoleInstanceID], this: Round) -> dict[RoleInstanceID, Any]:
        """Return the options of those clients that the configurator wants to train."""
        if clients:
            options = self.configure(clients, this.number)
        else:
            options = {}
        hint = round_hint(self.role, this.number)
        if hint:
            options = {client: {**own, **hint} for client, own in options.items()}
        return {client: options[client] for client in clients if client in options}

    def begin(self, options: Mapping[str, Any]) -> None:
        """Let the aggregator begin to merge models."""
        if self.only_aggregates:
            return
        self.call(AGGREGATOR, "begin", options)
        self.optimizes = bool(self.call(AGGREGATOR, "optimizes"))

    def merges_any_form(self) -> bool:
        """Tell whether the merger of this round may get other values than models."""
        return bool(self.call(AGGREGATOR, "merges-any-form"))

    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float:
        """Merge a client's model, and return the weight that it has."""
        used = self.call(AGGREGATOR, "add", {"source": client, "weight": weight}, update=update)
        if isinstance(used, Mapping) and "weight" in used:
            return float(used["weight"])
        return weight or 1.0

    def weighting(self) -> float | None:
        """Return the largest weight of a client in a secure sum, or None if all clients count the same."""
        text = "'secure-sum' needs one of the library's aggregators, which can merge a sum"
        self.role.require(self._only_aggregate is None, f"{text}, and {self._only_aggregate}")
        try:
            found: float | None = self.call(AGGREGATOR, "weighting")
        except ChannelNotFoundError as error:
            raise CallerError(text) from error
        return found

    def add_mean(self, clients: Collection[RoleInstanceID], update: Any) -> None:
        """Give the aggregator the mean of all models of a round."""
        self.call(AGGREGATOR, "add-mean", {"sources": list(clients)}, update=update)

    def terms_of_sums(self, tensors: bool) -> Mapping[str, Any] | None:
        """Return how a sum must weight its models, or None if the aggregator needs single ones."""
        terms = self.call(AGGREGATOR, "terms-of-sums", {"tensors": tensors})
        if not terms:
            return None
        actors = {member.actor_name for member in self.role.ctx.relationships.optional_members(AGGREGATOR)}
        return {**terms, "is_remote": bool(actors - {self.role.profile.name})}

    def add_sum(self, weights: Mapping[RoleInstanceID, float], parts: Mapping[str, Any]) -> None:
        """Give the aggregator the exact sum of some models."""
        self.call(AGGREGATOR, "add-sum", weights=weights, parts=parts)

    def merge(self) -> Any:
        """Return the model merged from those added since `begin`."""
        return self.call(AGGREGATOR, "merge")

    def step(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]:
        """Return the next model of the server's optimiser. See `ServerOptimizer.next_model`."""
        found: dict[str, Any] = self.call(AGGREGATOR, "step", model=model, proposal=proposal)
        return found
