"""The answer to a site's first question: is the common model better than training alone?"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.channels import MemberChange
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Message
from roleml.library.algorithms.registry import personalization_args
from roleml.library.models.frozen import frozen_weights_of
from roleml.library.rounds.aggregation import Aggregation
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.rounds.metrics import checked_test, plain_name
from roleml.library.rounds.results.stopping import Goal
from roleml.library.scoring.tally import Tally
from roleml.shared.errors import option_error

ALONE = "alone"
"""The role beside each client's trainer that trains the client's own model: see `LoneTrainer`."""
POOLED = "pooled"
"""The relationship with the `LoneTrainer` that has the data of all clients."""


class Baselines:
    """The comparison of three models on each client's test data: `local`, `common` and `pooled`."""

    def __init__(
        self,
        aggregation: Aggregation,
        scores: Sequence[str],
        epochs: int | Sequence[int] = 1,
        names: Mapping[str, str] | None = None,
        schedules: Mapping[str, Any] | None = None,
    ) -> None:
        """`epochs` and `schedules` are those of the run. `names` has each actor's name in the result."""
        if aggregation.updates.private or aggregation.updates.secure:
            raise option_error("baselines", "would reveal the scores of single clients, which this run hides")
        self._aggregation = aggregation
        self._role = aggregation.role
        self._scores = list(scores)
        self._epochs = epochs
        self._schedules = schedules
        self._names = names or {}
        self._pool = ClientPool(self._role)

    def record(self, client: RoleInstanceID, change: MemberChange) -> None:
        """Record a change of a client's presence, which also holds for the role `alone` of its actor."""
        for each in (client, RoleInstanceID(client.actor_name, ALONE)):
            self._pool.record(each, change)

    def compare(
        self,
        model: Any,
        rounds: int,
        goal: Goal,
        own: Mapping[RoleInstanceID, Any] | None = None,
        *,
        args: Mapping[str, Any] | None = None,
    ) -> dict[str, Any]:
        """Train the baselines for as many rounds as the run, each with its own choice of the best round.

        If the run has given each client its `own` parameters, such as those of a cluster, these are `common`.
        `args` are added to the requests that test the run's model.

        Return the main `metric`; for each of the `clients`, its test `samples` and the metrics of each
        model; and the `mean` of these metrics over the samples of the clients that have tested all models.
        If the user has said which values of the metric are better, that is its `mode`.
        """
        clients = self._pool.expected()
        alone = [RoleInstanceID(each.actor_name, ALONE) for each in clients]
        metric = goal.metric and plain_name(goal.metric)
        test = {"part": "test", "scores": self._scores}
        training: dict[str, Any] = {"rounds": rounds, "num_epochs": self._epochs, "scores": self._scores}
        training |= {"goal": {"metric": metric, "patience": goal.patience, "mode": goal.mode}}
        if goal.validate_every > 1:
            training["goal"]["validate_every"] = goal.validate_every
        if self._schedules:
            training["schedules"] = self._schedules
        frozen = frozen_weights_of(model)
        if frozen is not None and frozen.record.changing:
            training["changing"] = sorted(frozen.record.changing)
        params = own
        if params is None:
            params = dict.fromkeys(clients, self._aggregation.sent(model.get_params()))
        common_test = {**test, **personalization_args(self._aggregation.algorithm), **(args or {})}
        common = {each: Message(common_test, {"update": params[each]}) for each in clients if each in params}
        tests = {
            "local": self._collect_tests("train-alone", dict.fromkeys(alone, Message(training, {}))),
            "common": self._collect_tests("evaluate", common),
        }
        for pool in self._role.ctx.relationships.optional_members(POOLED):
            trained = self._role.call_task(pool, "train-alone", {**training, "returns_model": True}).result()
            tests["pooled"] = self._collect_tests("evaluate", dict.fromkeys(alone, Message(test, trained)))
        rows: dict[str, dict[str, Any]] = {
            actor: {
                "samples": int(size),
                **{kind: each[actor][1] for kind, each in tests.items() if actor in each},
            }
            for actor, (size, _) in sorted(tests["common"].items(), key=lambda item: (len(item[0]), item[0]))
        }
        whole = [row for row in rows.values() if row.keys() >= tests.keys()]
        means = {kind: _weighted_metrics([(row["samples"], row[kind]) for row in whole]) for kind in tests}
        return {
            "metric": metric
            or next((name for name in ("accuracy", *means["common"]) if name in means["common"]), "loss"),
            "clients": {self._names.get(actor, actor): row for actor, row in rows.items()},
            "mean": means,
            **({"mode": goal.mode} if goal.mode else {}),
        }

    def _collect_tests(
        self, task: str, messages: Mapping[RoleInstanceID, Message]
    ) -> dict[str, tuple[float, dict[str, float]]]:
        """Call a task that tests a model. Return the number of samples and the metrics, by actor."""
        found = {}
        reachable = {client.actor_name for client in self._pool.reachable()}
        messages = {client: message for client, message in messages.items() if client.actor_name in reachable}
        with self._pool.pinging():
            answers = list(self._pool.ask(task, messages))
        for answer in answers:
            try:
                size, metrics = checked_test(answer.result())
                if size and self._scores:
                    (tally := Tally(self._scores)).add(answer.value.get("tally"))
                    metrics |= {
                        name: each for name, each in tally.scores().items() if isinstance(each, float)
                    }
            except (ValueError, RoleInteractionError) as error:
                self._role.logger.warning("the baselines have no scores from %s: %s", answer.client, error)
                continue
            if size:
                found[answer.client.actor_name] = (
                    size,
                    {name: each for name, each in metrics.items() if "." not in name},
                )
        return found


def _weighted_metrics(tests: Sequence[tuple[float, Mapping[str, float]]]) -> dict[str, float]:
    """Return the weighted mean of each metric, given pairs of a sample count and metrics. Skip NaN."""
    found = {}
    for name in dict.fromkeys(name for _, metrics in tests for name in metrics):
        known = [(size, each[name]) for size, each in tests if not math.isnan(each.get(name, math.nan))]
        if known:
            found[name] = math.fsum(size * value for size, value in known) / sum(size for size, _ in known)
    return found
