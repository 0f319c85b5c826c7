"""The roles for statistics and for boosted trees, whose clients read the columns of tables as they are."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.choices.options import FEDERATED
from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.experiments.short_form.choices.schedules import is_schedule
from roleml.experiments.short_form.choices.tree_options import SERVER_OPTIONS, TREES
from roleml.experiments.short_form.compiling.data_facts import DataFacts
from roleml.experiments.short_form.compiling.decisions import Decisions
from roleml.experiments.short_form.compiling.description import (
    Description,
    MethodDescription,
    ModelDescription,
)
from roleml.library.data.common.options import BatchOptions, listed
from roleml.library.data.common.strings import name_of
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.optimizers import STEP_OPTIONS
from roleml.library.prediction.saved import MODEL_FILE
from roleml.library.statistics.options import StatisticsOptions
from roleml.library.statistics.roles import StatisticsServer
from roleml.library.trees.agreement import sorted_classes
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.server import TreeServer
from roleml.shared.errors import option_error

Config = dict[str, Any]


_FOREST = {
    "class": "trees",
    "serializer": "roleml.library.trees.forest.write_xgboost",
    "serializer_destination": f"$run/{MODEL_FILE}",
}
_NETWORK_OPTIONS = {
    *"epochs loss optimizer fit evaluate script script_args per_round start_from device normalize".split(),
    *"enough at_least deadline_s wait_for_lost max_seconds merger".split(),
    "local_steps",
    "reset_optimizer",
    *STEP_OPTIONS,
    "scale_target",
    "metric_mode",
    "validate_every",
    "downloads",
    "launcher",
    "stack",
    *(each.name for each in fields(BatchOptions)),
}


def compile_tables(plan: PlanOptions, decisions: Decisions) -> tuple[Config, Description]:
    """Return the key `roles` for federated statistics or boosted trees, and the run's main facts.

    Raises:
        ValueError: an option does not apply.
    """
    data = decisions.facts
    updates = plan.options.updates
    if updates and not isinstance(updates, list):
        updates = [updates]
    update_options = {}
    if updates:
        update_options = {"updates": updates}
    if plan.is_study:
        client, server = _statistics_roles(plan, data, update_options)
    else:
        client, server = _tree_roles(plan, decisions, update_options)
    read_options = {key: value for key, value in data.reading.items() if key != "schema"}
    dataset = {"constructor": "columns", "constructor_args": {**read_options, **data.share}}
    model = None
    if not plan.is_study:
        model = ModelDescription(_FOREST, _FOREST["serializer_destination"], ModelChoice("trees", {}))
        server["impl"] = {"model": dict(model.element)}
    roles = {
        "client.*": {"trainer": {**client, "callers": "server", "impl": {"dataset": dataset}}},
        "server": {"coordinator": {**server, "callers": []}},
    }
    return roles, Description(model, read_options, MethodDescription.of(server["options"]))


def _statistics_roles(plan: PlanOptions, data: DataFacts, update_options: Config) -> tuple[Config, Config]:
    """Return the configurations of the client role and the server role for federated statistics.

    `update_options` has the server's option `updates`, such as secure aggregation, or is empty.
    """
    options = plan.given
    statistics = {
        field.name: options[field.name] for field in fields(StatisticsOptions) if field.name in options
    }
    StatisticsServer(statistics, **update_options)  # validates the options
    if "epsilon" not in options:
        plan.refuse({"delta"}, "without 'epsilon'")
    elif options.get("extremes"):
        raise option_error(
            "extremes", "are values of single rows, which 'epsilon' protects; remove one of them"
        )
    if not data.are_here:
        plan.refuse({"each", "extremes"}, "on real sites, whose owners decide with ROLEML_SHARE")
    share = {
        "own": options.get("each", not update_options and data.are_here),
        "extremes": options.get("extremes"),
    }
    return (
        {"class": "statistics-client", "options": {"share": [name for name in share if share[name]]}},
        {"class": "statistics-server", "options": {"statistics": statistics, **update_options}},
    )


def _tree_roles(plan: PlanOptions, decisions: Decisions, update_options: Config) -> tuple[Config, Config]:
    """Return the configurations of the client role and the server role for boosted trees.

    `update_options` has the server's option `updates`, such as secure aggregation, or is empty.
    """
    plan.refuse(_NETWORK_OPTIONS, "on trees")
    if plan.options.architecture != "server":
        raise option_error(
            "architecture", "must be server for trees, which grow from the sums of all clients"
        )
    if plan.options.baselines:
        raise option_error("baselines", "needs a model that a client can train alone, such as mlp")
    privacy_options = plan.given.keys() & {"epsilon", "of", "delta", "clip"}
    if privacy_options:
        raise option_error(
            max(privacy_options), "is for networks, and trees have no noise; try 'updates: secure-sum'"
        )
    if "validation" not in decisions.facts.parts:
        plan.refuse({"metric", "patience"}, "without a validation set to select the best model")
    if is_schedule(plan.options.lr):
        raise option_error("lr", "is a schedule, and trees keep one rate; write a number")
    assert decisions.model is not None
    trees = {**decisions.model.arguments, **(plan.options.model_args or {})}
    trees |= without_empty({"learning_rate": plan.options.lr})
    server_options: Config = {"rounds": 100}
    for xgboost_name, name in SERVER_OPTIONS.items():
        if xgboost_name in trees:
            server_options[name] = trees.pop(xgboost_name)
    problems = Problems()
    TREES.check(trees, (FEDERATED, "model_args"), problems)
    problems.raise_if_any()
    server_options |= {
        key: plan.given[key]
        for key in ("rounds", "algorithm", "metric", "scores", "patience")
        if key in plan.given
    }
    server_options |= {"trees": vars(TreeOptions(**without_empty(trees))), **update_options}
    server_options |= _class_order(plan, decisions)
    server = TreeServer(**server_options)
    if decisions.schema is not None:
        server.check_scores(classes=bool(decisions.schema.classes))
    return {"class": "tree-client"}, {"class": "tree-server", "options": server_options}


def _class_order(plan: PlanOptions, decisions: Decisions) -> Config:
    """Return the tree server's option `classes`, or `{}` if it may sort the classes."""
    if decisions.schema is not None:
        classes = decisions.schema.classes
        return {"classes": classes} if len(classes) == 2 and classes != sorted_classes(classes) else {}
    named = listed(plan.options.classes) or (plan.options.schema or {}).get("classes")
    return {"classes": list(map(name_of, named)) if named else "auto"}
