"""Support for clients, subclasses and options of earlier releases, in the rounds of a server.

The coordinator has one seam to it: it calls the other roles of its server through `Neighbours`.
"""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MARK
from roleml.core.role.exceptions import CallerError, ChannelNotFoundError
from roleml.core.role.types import ErrorHandlingStrategy, Message
from roleml.library.algorithms import Algorithm
from roleml.library.federated.server_roles import AGGREGATOR, CONFIGURATOR, SELECTOR, ServerRoles
from roleml.library.models.entries import Entries
from roleml.library.models.parameters import non_finite_names, size_of
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.answers import Answer
from roleml.library.rounds.masked_sum import MaskedSum
from roleml.library.rounds.metrics import USUAL, Mode, mode_of, plain_name
from roleml.library.rounds.partial_sum import PartialSum
from roleml.library.rounds.round import Round
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.shares import share_of
from roleml.shared.suggestions import did_you_mean

logger = logging.getLogger("roleml.algorithms")

REPORT_TIMEOUT_S = 60.0


class _OnlyAggregate(Exception):
    """A round with these clients needs the older protocol. The args are the clients and the reason."""


class Neighbours(ServerRoles):
    """The roles of a server and its clients, which may have fewer channels and arguments than the library's.

    In the older protocol, clients get the model by `apply-update`, and the aggregator's task `aggregate`
    calls their task `train`.
    """

    def __init__(self, role: Role) -> None:
        super().__init__(role)
        #: the names of the arguments that channels accept; None if they accept any
        self._accepted: dict[str, Collection[str] | None] = {}
        #: why only the aggregator's task `aggregate` can be used; None if it merges models one by one
        self._only_aggregate: str | None = None
        self.versions = ClientVersions(role)
        #: the clients that have samples, or cannot tell
        self._filled: set[RoleInstanceID] = set()

    def ask(self) -> None:
        """Ask the roles what they accept. Call this at the beginning of a run."""
        self._only_aggregate, self.versions = None, ClientVersions(self.role)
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
                self._accepted[channel] = (
                    {*found, "mean"} if target == AGGREGATOR and found is not None else found
                )

    def call(self, target: str, channel: str, args: Mapping[str, Any] | None = None, **payloads: Any) -> Any:
        """Call a service with the args that it accepts. An aggregator's missing service answers with no."""
        if args and (names := self._accepted.get(channel)) is not None:
            args = {name: value for name, value in args.items() if name in names}
        try:
            answer = super().call(target, channel, args, **payloads)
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

    def begin(self, options: Mapping[str, Any]) -> None:
        if self._only_aggregate is None:
            super().begin(options)

    def weighting(self) -> float | None:
        text = "'secure-sum' needs one of the library's aggregators, which can merge a sum"
        self.role.require(self._only_aggregate is None, f"{text}, and {self._only_aggregate}")
        try:
            return super().weighting()
        except ChannelNotFoundError as error:
            raise CallerError(text) from error

    def with_tied(self, messages: Mapping[RoleInstanceID, Message]) -> Mapping[RoleInstanceID, Message]:
        """Return messages with a model as the clients understand them: see `ClientVersions.with_tied`."""
        role: Any = self.role
        tied = [name for name, kind in Algorithm.entries.of(role.algorithm).kinds.items() if kind == "tied"]
        if not tied or not all("update" in message.payloads for message in messages.values()):
            return messages
        return self.versions.with_tied(messages, role.model(), tied)

    # selectors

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
        """Let a selector that decides the number of clients do so. Also return `wanted` and `known` then."""
        role: Any = self.role
        if role.sampling == "poisson" or role.updates.private:
            for name in ("without", "probability") if role.sampling == "poisson" else ("without",):
                role.require(
                    self.selects_by(name),
                    f"{role.id} has 'sampling: poisson', or noise in 'updates'. It needs a selector that "
                    f"selects clients as it is told; that of this actor lacks the argument {name!r}",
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
        ratio = wanted if isinstance(wanted, float) else None
        count = wanted if ratio is None else share_of(known, ratio)
        exact = count if ratio is None or self._accepted.get("select-client") is None else None
        clients = self.select({"ratio": ratio, "count": exact, "without": sorted(without)})
        others_missing = len(clients) == known - len(without) < (count or 1)
        return clients, int(count or 1) if others_missing else len(clients)

    # the older protocol

    def options_for(self, clients: Collection[RoleInstanceID], this: Round) -> dict[RoleInstanceID, Any]:
        """Work as usual, or leave the round for `or_aggregate` before it asks its first clients."""
        if not this.asked and (reason := self.why_aggregate(clients)):
            raise _OnlyAggregate(clients, reason)
        return super().options_for(clients, this)

    @contextmanager
    def or_aggregate(self, this: Round, aggregation: Aggregation, key: str) -> Iterator[None]:
        """Run a round in the context. Finish it with the older protocol if one of the roles needs that."""
        try:
            yield
        except _OnlyAggregate as need:
            clients, reason = need.args
        else:
            return
        role: Any = self.role
        other = {
            "algorithm": type(role.algorithm) is not Algorithm,
            "updates": bool(role.updates),
            "enough": role.enough < (1 if isinstance(role.enough, float) else len(clients)),
            "deadline_s": role.deadline.limited,
            "late_weight": bool(role.late_weight),
        }
        names = ", ".join(repr(name) for name, used in other.items() if used)
        role.require(
            not names, f"{role.id} cannot use its option {names}, because {reason}; remove one of them"
        )
        options = self.configure(clients, this.number)
        this.asked.update(options)
        # if all have the size 0, their trainers may not count samples
        if (empty := self.without_samples(options)) < options.keys():
            options = {client: own for client, own in options.items() if client not in empty}
            for client in sorted(empty):
                aggregation.leave_out(client, this)
        this.answers.update({client: {} for client in options})
        params = role.model().get_params()  # trainers of one's own may need all names of tied weights
        this.nbytes += len(options) * size_of(params)
        merged = self.aggregate(options, params, key)
        this.unseen_nbytes += len(options) * size_of(merged)
        if merged is not None:  # else nobody has samples
            if non_finite_names(merged) - non_finite_names(params):
                raise RuntimeError(
                    f"the merged model of round {this.shown} has values that are not finite numbers, so the "
                    "training of a client has diverged; use a smaller learning rate"
                )
            role.model().set_params(aggregation.after(this, merged, {}, len(aggregation.pool.all()), self))

    def why_aggregate(self, clients: Collection[RoleInstanceID]) -> str | None:
        """Return why a round with these clients needs the task `aggregate`; None if it does not."""
        if self._only_aggregate is not None:
            return self._only_aggregate
        client = self.versions.first_without_train2(clients)
        return None if client is None else f"{client} has no task 'train2'"

    def without_samples(self, clients: Collection[RoleInstanceID]) -> set[RoleInstanceID]:
        """Return the clients that have no samples, for a round with the task `aggregate`."""
        new = [client for client in clients if client not in self._filled]
        sizes = self.role.call_group(new, "get-data-size", on_error=ErrorHandlingStrategy.KEEP)
        empty = {client for client, size in sizes if size == 0}
        self._filled.update(set(new) - empty)
        return empty

    def aggregate(self, options: Mapping[RoleInstanceID, Any], model: Any, key: str) -> Any:
        """Give the model to clients, and return what the aggregator makes of their own."""
        patient = ErrorHandlingStrategy.RETRY if key else ErrorHandlingStrategy.RAISE_FIRST
        self.role.call_group(options, "apply-update", payloads={"update": model}, on_error=patient)
        keyed = {"key": key} if key else {}
        task = self.role.call_task(AGGREGATOR, "aggregate", keyed, {"sources_and_options": options})
        merged = task.result()
        self.optimizes = bool(self.call(AGGREGATOR, "optimizes"))
        return merged


class ClientVersions:
    """The clients of a run, by the requests that they understand."""

    def __init__(self, role: Role) -> None:
        self._role = role
        self._current: set[RoleInstanceID] = set()
        #: clients with the task `train2`, whose actors cannot describe their channels
        self._earlier: set[RoleInstanceID] = set()
        self._without_train2: set[RoleInstanceID] = set()

    def first_without_train2(self, clients: Collection[RoleInstanceID]) -> RoleInstanceID | None:
        """Return one of these clients that lacks the task `train2`, or None."""
        if self._without_train2.isdisjoint(clients):
            self._ask(clients)
        return next((client for client in clients if client in self._without_train2), None)

    def with_tied(
        self, messages: Mapping[RoleInstanceID, Message], model: Any, tied: Collection[str]
    ) -> Mapping[RoleInstanceID, Message]:
        """Add the second names of tied weights for earlier clients, which would keep their old values."""
        if not tied:
            return messages
        self._ask(messages)
        earlier = self._earlier.intersection(messages)
        completed, params = dict(messages), model.get_params() if earlier else {}
        for client in earlier:
            args, payloads = messages[client].args, messages[client].payloads
            names = {*payloads["update"], *tied}
            update = {name: value for name, value in params.items() if name in names}
            completed[client] = Message(args, {**payloads, "update": update})
        return completed

    def _ask(self, clients: Collection[RoleInstanceID]) -> None:
        known = (self._current, self._earlier, self._without_train2)
        actors = (client for client in clients if client[0] not in self._role.ctx.group_trainers)
        new = [client for client in actors if not any(client in each for each in known)]
        answers = dict(zip(new, self._role.base.parameters(self._role.name, new, "train2"), strict=True))
        self._current.update(client for client in new if not isinstance(answers[client], Exception))
        # an actor that does not know the question raises the same error as a role that lacks the task
        refused = [client for client in new if isinstance(answers[client], ChannelNotFoundError)]
        names = {client.actor_name for client in refused}
        reports = self._role.base.reports_of(names, REPORT_TIMEOUT_S) if names else {}
        for client in refused:
            if not isinstance(
                report := reports.get(client.actor_name), Exception
            ):  # else it has gone offline
                roles = report["roles"] if isinstance(report, Mapping) else {}
                tasks = roles.get(client.instance_name, {}).get("tasks", ())
                (self._earlier if "train2" in tasks else self._without_train2).add(client)


class Merging:
    """The released form of `Aggregation` and `PartialSum`, whose methods each get the round."""

    def __init__(
        self, role: Role, neighbours: Neighbours, algorithm: Algorithm, updates: Pipeline, late_weight: float
    ) -> None:
        self._rules = Aggregation(role, algorithm=algorithm, updates=updates, late_answers=bool(late_weight))
        self._neighbours, self._late_weight = neighbours, late_weight
        self._total: PartialSum | None = None
        self.sums, self.empty = self._rules.sums, self._rules.empty

    def _sum(self, this: Round) -> PartialSum:
        if self._total is None or self._total.round is not this:
            parts = self._rules, this, self._neighbours
            self._total = MaskedSum(*parts, self.sums) if self.sums else PartialSum(*parts)
        return self._total

    @property
    def entries(self) -> Entries:
        return self._rules.entries

    def describe(self, model: Any) -> None:
        self._rules.describe(model)

    def sent(self, params: Any) -> Any:
        return self._rules.sent(params)

    def begin(self, this: Round) -> None:
        self._sum(this).begin()

    def request(self, this: Round) -> dict[str, Any]:
        updates = self._rules.updates
        return {"updates": updates.request(self.entries.untrained(this.sent))} if updates else {}

    def take(self, answer: Answer, this: Round, *, late: bool = False) -> bool:
        return self._sum(this).add(answer, late_weight=self._late_weight if late else None)

    def complete(self, this: Round) -> bool:
        return self._sum(this).complete()

    def leave_out(self, client: Any, this: Round) -> None:
        self._rules.leave_out(client, this)

    def next_model(self, this: Round, known: int) -> Any:
        return self._rules.next_model(this, known, self._neighbours)

    def after(self, this: Round, merged: Any, answers: Mapping[RoleInstanceID, Any], known: int) -> Any:
        return self._rules.after(this, merged, answers, known, self._neighbours)


SummedMerging = Merging


def only_in_aggregate(aggregator: type) -> str | None:
    """Return the method of an aggregator's subclass that only the task `aggregate` uses, if there is one."""
    for cls in aggregator.__mro__:  # the nearest class that overrides something
        body = vars(cls)
        if "make_merger" in body or any(hasattr(body.get(name), MARK) for name in ("begin", "add", "merge")):
            break
        for name in ("aggregate", "new_merger"):
            if name in body:
                return name
    return None


def guess_mode(metric: str | None) -> Mode | None:
    """Return a direction for an unusual metric, with a warning. Configurations without `mode` rely on it."""
    if metric is None or mode_of(metric) is not None:
        return None
    warn_once(logger, mode_warning(metric))
    return _mode_by_words(metric)


def mode_warning(metric: str) -> str:
    """Return the warning that the direction of a metric is a guess."""
    return (
        f"'metric' is {metric}, and RoleML does not know whether low or high values are better. It assumes "
        f"{'low' if _mode_by_words(metric) == 'min' else 'high'} ones; add 'mode: min' or 'mode: max'"
        f"{did_you_mean(plain_name(metric), USUAL)}"
    )


def _mode_by_words(metric: str) -> Mode:
    is_loss = re.search("loss|error|perplexity|mse|mae", metric.lower())
    is_negated = re.search(r"(?<![a-z])(neg|negative|minus|inverse)(?![a-z])", metric.lower())
    return "min" if is_loss and not is_negated else "max"
