"""The other roles of a server, as its coordinator calls them.

Selectors, configurators and aggregators of your own may have fewer channels and arguments than those of the
library. The coordinator asks once in each run what they accept.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError
from roleml.core.role.types import ErrorHandlingStrategy
from roleml.library.federated.compat import ClientVersions
from roleml.shared.shares import share_of

__all__ = ["Neighbours"]

SELECTOR, CONFIGURATOR, AGGREGATOR = "client-selector", "configurator", "aggregator"


class Neighbours:
    """The roles `client-selector`, `configurator` and `aggregator` of a server."""

    def __init__(self, role: Role) -> None:
        self._role = role
        #: the names of the arguments of `select-client` and `configure`; None if they accept any
        self._selecting: Collection[str] | None = None
        self._configuring: Collection[str] | None = None
        #: why only the aggregator's task `aggregate` can be used; None if it merges models one by one
        self._only_aggregate: str | None = None
        #: the names of the arguments of the aggregator's `begin`
        self._beginning: Collection[str] | None = None
        self.optimizes = False
        """True if the aggregator has a server optimiser, which then makes the last `step` of each round."""
        self.versions = ClientVersions(role)
        #: the clients that have samples, or cannot tell
        self._filled: set[RoleInstanceID] = set()

    def ask(self) -> None:
        """Ask the roles what they accept. Call this at the beginning of a run."""
        self._selecting = self._parameters(SELECTOR, "select-client")
        self._configuring = self._parameters(CONFIGURATOR, "configure")
        self._only_aggregate, self.versions = None, ClientVersions(self._role)
        try:
            self._beginning = self._parameters(AGGREGATOR, "begin")
        except ChannelNotFoundError:
            self._only_aggregate = "the aggregator has no service 'begin'"

    def _parameters(self, role: str, channel: str) -> Collection[str] | None:
        (found,) = self._role.base.parameters(self._role.name, [role], channel)
        if isinstance(found, Exception):
            raise found
        return found

    def selects_by(self, argument: str) -> bool:
        """Tell whether the selector has an argument."""
        return self._selecting is None or argument in self._selecting

    @property
    def decides_number(self) -> bool:
        """True if the selector may select more or fewer clients than it is asked for."""
        return self._selecting is None or not self.selects_by("without")

    def select(self, options: Mapping[str, Any]) -> list[RoleInstanceID]:
        """Let the selector select clients, with the options that it accepts."""
        return list(self._role.call(SELECTOR, "select-client", _accepted(options, self._selecting)))

    def select_first(
        self, wanted: int | float | None, known: int, without: Collection[RoleInstanceID]
    ) -> tuple[list[RoleInstanceID], int]:
        """Let a selector that decides the number of clients select them for a round.

        Also return the number that the round counts on. It is the number of selected clients, unless others
        were missing.
        """
        ratio = wanted if isinstance(wanted, float) else None
        count = wanted if ratio is None else share_of(known, ratio)
        exact = count if ratio is None or self._selecting is None else None
        clients = self.select({"ratio": ratio, "count": exact, "without": sorted(without)})
        others_missing = len(clients) == known - len(without) < (count or 1)
        return clients, int(count or 1) if others_missing else len(clients)

    def configure(self, clients: Collection[RoleInstanceID], number: int) -> Mapping[RoleInstanceID, Any]:
        """Return the options of each client's training in the round of this number."""
        options = _accepted({"round": number}, self._configuring)
        found: Mapping[RoleInstanceID, Any] = self._role.call(
            CONFIGURATOR, "configure", options, {"clients": clients}
        )
        return found

    def begin(self, options: Mapping[str, Any]) -> None:
        """Let the aggregator begin to merge models, if it can merge them one by one.

        An aggregator of one's own gets those options that it accepts. It must accept `mean`.
        """
        if self._only_aggregate is not None:
            return
        needed = {name: value for name, value in options.items() if name == "mean"}
        args = {**_accepted(options, self._beginning), **needed}
        reason = self._role.call(AGGREGATOR, "begin", args)
        self._only_aggregate = reason if isinstance(reason, str) else None
        self._learn_optimizer()

    def _learn_optimizer(self) -> None:
        try:
            self.optimizes = bool(self._role.call(AGGREGATOR, "optimizes"))
        except ChannelNotFoundError:  # an aggregator of one's own
            self.optimizes = False

    def merges_any_form(self) -> bool:
        """Tell whether the merger of this round may get other values than models."""
        try:
            return bool(self._role.call(AGGREGATOR, "merges-any-form"))
        except ChannelNotFoundError:  # an aggregator of one's own
            return False

    def add(self, client: RoleInstanceID, update: Any, weight: float) -> float:
        """Merge a client's model, and return the weight that it has."""
        args = {"source": client, "weight": weight}
        used = self._role.call(AGGREGATOR, "add", args, {"update": update})
        return float(used["weight"]) if isinstance(used, Mapping) and "weight" in used else weight or 1.0

    def weighting(self) -> float | None:
        """Return the largest weight of a client in a secure sum, or None if all clients count the same."""
        text = "'secure-sum' needs one of the library's aggregators, which can merge a sum"
        self._role.require(self._only_aggregate is None, f"{text}, and {self._only_aggregate}")
        try:
            found: float | None = self._role.call(AGGREGATOR, "weighting")
        except ChannelNotFoundError as error:
            raise CallerError(text) from error
        return found

    def add_mean(self, clients: Collection[RoleInstanceID], update: Any) -> None:
        """Give the aggregator the mean of all models of a round."""
        self._role.call(AGGREGATOR, "add-mean", {"sources": list(clients)}, {"update": update})

    def merge(self) -> Any:
        """Return the model merged from those added since `begin`."""
        return self._role.call(AGGREGATOR, "merge")

    def step(self, model: Mapping[str, Any], proposal: Mapping[str, Any]) -> dict[str, Any]:
        """Return the next model of the server's optimiser. See `ServerOptimizer.next_model`."""
        payloads = {"model": model, "proposal": proposal}
        found: dict[str, Any] = self._role.call(AGGREGATOR, "step", payloads=payloads)
        return found

    def why_aggregate(self, clients: Collection[RoleInstanceID]) -> str | None:
        """Return why a round with these clients needs the task `aggregate`; None if it does not."""
        if self._only_aggregate is not None:
            return self._only_aggregate
        client = self.versions.first_without_train2(clients)
        return None if client is None else f"{client} has no task 'train2'"

    def without_samples(self, clients: Collection[RoleInstanceID]) -> set[RoleInstanceID]:
        """Return the clients that have no samples, for a round with the task `aggregate`."""
        new = [client for client in clients if client not in self._filled]
        sizes = self._role.call_group(new, "get-data-size", on_error=ErrorHandlingStrategy.KEEP)
        empty = {client for client, size in sizes if size == 0}
        self._filled.update(set(new) - empty)
        return empty

    def aggregate(self, options: Mapping[RoleInstanceID, Any], model: Any, key: str) -> Any:
        """Give the model to clients, and return what the aggregator makes of their own."""
        patient = ErrorHandlingStrategy.RETRY if key else ErrorHandlingStrategy.RAISE_FIRST
        self._role.call_group(options, "apply-update", payloads={"update": model}, on_error=patient)
        keyed = {"key": key} if key else {}
        task = self._role.call_task(AGGREGATOR, "aggregate", keyed, {"sources_and_options": options})
        merged = task.result()
        self._learn_optimizer()
        return merged


def _accepted(options: Mapping[str, Any], names: Collection[str] | None) -> dict[str, Any]:
    return {name: value for name, value in options.items() if names is None or name in names}
