"""The roles for the option `test_only`, which tests the model of `start_from` on all rows of the data."""

from __future__ import annotations

import copy
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from roleml.core.builders.value_types import without_empty
from roleml.experiments.short_form.data_facts import DataFacts
from roleml.experiments.short_form.decisions import Decisions
from roleml.experiments.short_form.description import Description, MethodDescription
from roleml.experiments.short_form.evaluation import default_scores, summary_scores
from roleml.experiments.short_form.methods import steps_of
from roleml.experiments.short_form.options import TRAINING
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.plan_options import PlanOptions
from roleml.experiments.short_form.stored_model import StoredModel
from roleml.library.conductor.clients import ClientNames
from roleml.library.data.schema import Schema
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.elements import with_restoring
from roleml.library.prediction.saved import model_element, predictor_of
from roleml.library.scoring.tally import OF_NUMBERS, check_scores
from roleml.library.updates.pipeline import read_steps
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.named import as_plain, with_objects

Config = dict[str, Any]

#: the path under which released sites know the class
_SAVED_TREES = "roleml.library.testing.trees.SavedTrees"


def unused_options_note(options: Mapping[str, Any]) -> str:
    """Return a note that names the options which only concern the training, or "" if none is set."""
    unused = [
        repr(name) for name in without_empty(options) if not TRAINING.fields[name].option.is_used_in_tests
    ]
    if not unused:
        return ""
    return f"a test trains nothing, so it does not use {', '.join(unused)}"


def tested_model(plan: Plan) -> StoredModel:
    """Return the stored model that a plan with `test_only` tests. Raise ValueError if it names none."""
    if plan.options.start_from is None:
        raise option_error("test_only", "needs a model to test; name the folder of its run as 'start_from'")
    return StoredModel.at(plan.located(plan.options.start_from))


def with_stored_preprocessing(plan: Plan) -> Plan:
    """Return a copy of a plan with `test_only` that reads the data as the tested model's own run did."""
    refused = [name for name, field in TRAINING.fields.items() if field.option.in_tests == "refused"]
    plan.refuse(refused, "on a test, which gives exact scores on all rows, with the model's own schema")
    stored = tested_model(plan)
    options = stored.data_options(plan.given) | {"validation": 0}
    if plan.options.group is None:  # groups need two parts, which the test joins again
        options["test"] = 0
    if not stored.is_trees:
        options["schema"] = stored.schema
    return plan.assuming(**options)


def decide_test(plan: Plan, decisions: Decisions) -> Decisions:
    """Return `decisions` with the stored model, its schema and its scores. Raise ValueError for a misfit."""
    stored = tested_model(plan)
    model = _restored_model(plan, stored)
    if plan.data is not None and not stored.is_trees:
        plan.data.share("all")  # raises if the data lack an input of the model
    scores = _choose_scores(plan, stored, model)
    return replace(
        decisions, model=model, schema=Schema.of(stored.schema), scores=scores, start_file=str(stored.file)
    )


def compile_test(plan: PlanOptions, decisions: Decisions) -> tuple[Config, Description]:
    """Return the actors, roles and relationships that test a stored model, and the run's main facts."""
    data = decisions.facts
    assert decisions.model is not None
    assert decisions.schema is not None
    is_trees = decisions.model.wrapper == _SAVED_TREES
    element = {"class": _SAVED_TREES} if is_trees else decisions.model.element()
    model = with_restoring(element, file=decisions.start_file)
    updates = steps_of(plan, of_changes=False)
    updates = [step for step in updates if read_steps([step])[0].name == "secure-sum"]
    if plan.options.updates and not updates:
        raise option_error("updates", "has no effect on a test, except for secure-sum; remove it")
    if updates and data.clients < 2:
        raise option_error("updates", "has secure-sum, which needs two clients; add 'clients', or remove it")
    common = {"scores": list(decisions.scores), "updates": updates}
    server_options: Config = {**common, "classes": decisions.schema.classes}
    clients = data.client_names()
    if clients.names is None:
        server_options["at_least"] = 1  # the section `fleet` has the minimum for real sites
    else:
        server_options["names"] = dict(zip(clients.actors or (), clients.names, strict=True))
    elements = {"model": model, "dataset": _dataset_config(data, is_trees=is_trees)}
    tester = {"class": "tester", "callers": "server", "options": copy.deepcopy(common), "impl": elements}
    layout = {
        "profiles": [{"name": "server"}],
        "roles": {
            ClientNames.ALL: {"trainer": tester},
            "server": {"coordinator": {"class": "score-collector", "callers": [], "options": server_options}},
        },
        "relationship_rules": {"server": {"client": f"{ClientNames.ALL}/trainer"}},
    }
    return layout, Description(None, None, MethodDescription(updates=updates or None))


def _restored_model(plan: Plan, stored: StoredModel) -> ModelChoice:
    """Return the class and arguments of the stored model, after checking that the user's code fits it."""
    options = plan.options
    if stored.is_trees:
        plan.refuse({"loss", "evaluate", "device"}, "on trees")
        return ModelChoice(_SAVED_TREES, {})
    if stored.description.get("partial"):
        raise ValueError(
            "the run has only a part of a model, since its clients have kept the rest; to test a personal "
            "model, score the results of run.for_client(NAME).predict, or of 'roleml predict --client NAME'"
        )
    model = with_objects(plan.located(options.model))
    model_args = with_objects(options.model_args) or {}
    predictor_of(stored.folder, stored.description, model, model_args, transforms=None)
    restored = ModelChoice.of_handwritten(
        as_plain(model_element(stored.description["model"], model, model_args))
    )
    arguments = dict(restored.arguments)
    plan.refuse(*restored.framework.unused_in_tests(stored.arguments))
    for name in ("loss", "evaluate"):
        earlier = stored.arguments.get(name)
        if name in plan.given:
            arguments[name] = plan.given[name]
        elif "." in str(earlier):
            raise MissingCodeError(name, str(earlier))
        elif earlier is not None:
            arguments[name] = earlier
    if options.device is not None:
        arguments["device"] = options.device
    return ModelChoice(restored.wrapper, arguments)


def _dataset_config(data: DataFacts, *, is_trees: bool) -> Config:
    """Return the configuration of a dataset with all rows of one client."""
    reading = {**data.reading, **data.share}
    if is_trees:
        reading.pop("schema", None)
        return {"constructor": "columns", "constructor_args": reading}
    if isinstance(reading.get("transforms"), Mapping):
        reading["transforms"] = reading["transforms"].get("test")
    return {"constructor": "data", "constructor_args": {**reading, "part": "all"}}


def _choose_scores(plan: Plan, stored: StoredModel, model: ModelChoice) -> list[str]:
    """Return the scores to count: the user's, or else those of the training, and those for the summary."""
    schema = Schema.of(stored.schema)
    has_scores = model.predicts_labels
    scores = plan.options.scores
    if scores is None:
        scores = value_at(stored.description, "short_form", "federated", "scores")
    if scores and not has_scores:
        raise option_error("scores", "needs one output for each label or class; compute them in 'evaluate'")
    check_scores(scores or ())
    is_task_certain = stored.is_trees or model.wrapper == "mlp" or len(schema.classes) > 2
    for name in scores or ():
        if is_task_certain and (name in OF_NUMBERS) != (schema.task == "regression"):
            raise option_error("scores", f"has {name!r}, which does not fit the model's task, {schema.task}")
    if not has_scores or plan.options.evaluate:
        return list(scores or ())
    if scores is None:
        scores = default_scores(schema, model)
    return [*scores, *summary_scores(schema, stored.description["model"]["class"], scores)]
