"""The roles for statistics and for boosted trees, whose clients read the columns of tables as they are."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from dataclasses import fields
from typing import Any

from roleml.core.builders.errors import Problems
from roleml.core.builders.value_types import Record, without_empty
from roleml.experiments.short_form.description import Description, MethodDescription, ModelDescription
from roleml.experiments.short_form.options import FEDERATED, STUDY, form_of
from roleml.experiments.short_form.plan import Plan
from roleml.library.analytics.table import ClientTable
from roleml.library.data.options import BatchOptions
from roleml.library.prediction.saved import MODEL_FILE
from roleml.library.statistics.options import StatisticsOptions
from roleml.library.statistics.roles import StatisticsServer
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.server import TreeServer
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import with_objects

__all__ = ["TREES", "compile_tables", "uses_columns"]

Config = dict[str, Any]

TREES = Record.of(TreeOptions, "trees", "boosted trees")

_FOREST = {
    "class": "trees",
    "serializer": "roleml.library.trees.forest.write_xgboost",
    "serializer_destination": f"$run/{MODEL_FILE}",
}
_OF_NETWORKS = {
    *"epochs loss optimizer fit evaluate script script_args per_round start_from device normalize".split(),
    "scale_target",
    "stack",
    *(each.name for each in fields(BatchOptions)),
}
#: parameters of XGBoost's estimators that are options of the server
_RENAMED = {"n_estimators": "rounds", "early_stopping_rounds": "patience", "random_state": "seed"}
#: parameters that do not change the trees; and values of others that these trees always have
_WITHOUT_EFFECT = ("n_jobs", "verbosity", "enable_categorical", "device", "importance_type")
_ALWAYS = "binary:logistic multi:softprob reg:squarederror hist gbtree nan logloss mlogloss rmse".split()


def uses_columns(config: Mapping[str, Any]) -> bool:
    """Tell whether a short form asks for statistics or trees. Their clients need no common schema."""
    if form_of(config) is STUDY:
        return True
    model = with_objects(config[FEDERATED].get("model"))
    if isinstance(model, str):
        return model == "trees" or model.startswith("xgboost.")
    cls = model if isinstance(model, type) else type(model)
    return "xgboost" in sys.modules and issubclass(cls, sys.modules["xgboost"].XGBModel)


def compile_tables(plan: Plan) -> tuple[Config, Description]:
    """Return the roles of all actors, and their description. Raises ValueError if an option does not fit."""
    if plan.data is not None:
        ClientTable(plan.data)
    updates = plan.options.updates
    steps = {"updates": updates if isinstance(updates, list) else [updates]} if updates else {}
    client, server = _study(plan, steps) if plan.is_study else _trees(plan, steps)
    reading = {key: value for key, value in plan.reading.items() if key != "schema"}
    dataset = {"constructor": "columns", "constructor_args": {**reading, **plan.share}}
    model = None if plan.is_study else ModelDescription(_FOREST, _FOREST["serializer_destination"])
    server |= {} if model is None else {"impl": {"model": dict(model.element)}}
    roles = {
        "client.*": {"trainer": {**client, "callers": "server", "impl": {"dataset": dataset}}},
        "server": {"coordinator": {**server, "callers": []}},
    }
    return roles, Description(model, reading, MethodDescription.of(server["options"]))


def _study(plan: Plan, steps: Config) -> tuple[Config, Config]:
    given = plan.given
    own = {each.name: given[each.name] for each in fields(StatisticsOptions) if each.name in given}
    StatisticsServer(own, **steps)
    if "epsilon" not in given:
        plan.refuse({"delta"}, "without 'epsilon'")
    elif given.get("extremes"):
        raise option_error(
            "extremes", "are values of single rows, which 'epsilon' protects; remove one of them"
        )
    if plan.data is None:
        plan.refuse({"each", "extremes"}, "on devices, whose owners decide with ROLEML_SHARE")
    share = {"own": given.get("each", not steps and plan.data is not None), "extremes": given.get("extremes")}
    return (
        {"class": "statistics-client", "options": {"share": [name for name in share if share[name]]}},
        {"class": "statistics-server", "options": {"statistics": own, **steps}},
    )


def _trees(plan: Plan, steps: Config) -> tuple[Config, Config]:
    plan.refuse(_OF_NETWORKS, "on trees")
    if plan.options.architecture != "server":
        raise option_error(
            "architecture", "must be server for trees, which grow from the sums of all clients"
        )
    if plan.options.baselines:
        raise option_error("baselines", "needs a model that a client can train alone, such as mlp")
    for name in sorted(plan.given.keys() & {"epsilon", "of", "delta", "clip"})[-1:]:
        raise option_error(name, "is for networks, and trees have no noise; try 'updates: secure-sum'")
    if not plan.has("validation"):
        plan.refuse({"metric", "patience"}, "without a validation part to choose the model")
    trees = {**_of_estimator(plan), **(plan.options.model_args or {})}
    trees |= without_empty({"learning_rate": plan.options.lr})
    own = {"rounds": 100, **{ours: trees.pop(name) for name, ours in _RENAMED.items() if name in trees}}
    TREES.check(trees, (FEDERATED, "model_args"), problems := Problems())
    problems.raise_if_any()
    own |= {
        key: plan.given[key]
        for key in ("rounds", "algorithm", "metric", "scores", "patience")
        if key in plan.given
    }
    own |= {"trees": vars(TreeOptions(**without_empty(trees))), **steps}
    server = TreeServer(**own)
    if plan.data is not None:
        server.check_scores(classes=bool(plan.schema.classes))
    return {"class": "tree-client"}, {"class": "tree-server", "options": own}


def _of_estimator(plan: Plan) -> Config:
    """Return the parameters of an estimator of XGBoost, which only serves as a list of options."""
    if plan.options.model == "trees":
        return {}
    estimator = as_definition(plan.options.model)
    estimator = estimator() if isinstance(estimator, type) else estimator
    task = "classification" if hasattr(estimator, "predict_proba") else "regression"
    if (plan.options.task if plan.data is None else plan.schema.task) != task:
        raise option_error("model", f"is for a {task}; write 'task: {task}', or use the model 'trees'")
    given = without_empty(estimator.get_params())
    own = {
        name: each for name, each in given.items() if name not in _WITHOUT_EFFECT and str(each) not in _ALWAYS
    }
    for name in sorted(own.keys() - {*TREES.fields, *_RENAMED}):
        raise option_error(
            "model", f"has {name}={own[name]!r}, which federated trees do not support; remove it"
        )
    return own
