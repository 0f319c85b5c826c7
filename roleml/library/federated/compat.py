"""Support for clients, subclasses and options of earlier releases, in the rounds of a server."""

from __future__ import annotations

import logging
import re
from collections.abc import Collection, Mapping
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.base import Role
from roleml.core.role.channels import MARK
from roleml.core.role.exceptions import ChannelNotFoundError
from roleml.core.role.types import Message
from roleml.library.rounds.metrics import USUAL, Mode, mode_of, plain_name
from roleml.shared.suggestions import did_you_mean

__all__ = ["ClientVersions", "guess_mode", "mode_warning", "only_in_aggregate"]

logger = logging.getLogger("roleml.algorithms")

REPORT_TIMEOUT_S = 60.0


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
        new = [client for client in clients if not any(client in each for each in known)]
        answers = dict(zip(new, self._role.base.parameters(self._role.name, new, "train2"), strict=True))
        self._current.update(client for client in new if not isinstance(answers[client], Exception))
        # an actor that does not know the question raises the same error as a role that lacks the task
        refused = [client for client in new if isinstance(answers[client], ChannelNotFoundError)]
        actors = {client.actor_name for client in refused}
        reports = self._role.base.reports_of(actors, REPORT_TIMEOUT_S) if actors else {}
        for client in refused:
            if not isinstance(
                report := reports.get(client.actor_name), Exception
            ):  # else it has gone offline
                roles = report["roles"] if isinstance(report, Mapping) else {}
                tasks = roles.get(client.instance_name, {}).get("tasks", ())
                (self._earlier if "train2" in tasks else self._without_train2).add(client)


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
