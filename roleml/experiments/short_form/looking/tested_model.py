"""The look at the stored model that the option `test_only` tests: its inputs, its code and its scores."""

from __future__ import annotations

from dataclasses import replace

from roleml.experiments.short_form.choices.options import TRAINING
from roleml.experiments.short_form.compiling.decisions import Decisions
from roleml.experiments.short_form.compiling.evaluation import (
    default_scores,
    scores_without_labels,
    summary_scores,
)
from roleml.experiments.short_form.compiling.testing import SAVED_TREES
from roleml.experiments.short_form.earlier.stored_model import StoredModel
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.schema import Schema
from roleml.library.data.preparation import has_column
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.frameworks.table import ModelChoice
from roleml.library.prediction.saved import model_element, predictor_of, stored_data_options
from roleml.library.scoring.tally import OF_NUMBERS, check_scores
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.named import as_plain, with_objects


def tested_model(plan: Plan) -> StoredModel:
    """Return the stored model that a plan with `test_only` tests. Raise ValueError if it names none."""
    if plan.options.start_from is None:
        raise option_error("test_only", "needs a model to test; name the folder of its run as 'start_from'")
    return StoredModel.at(plan.located(plan.options.start_from))


def with_stored_preprocessing(plan: Plan) -> Plan:
    """Return a copy of a plan with `test_only` that reads the data as the tested model's own run did."""
    refused = [name for name, field in TRAINING.fields.items() if field.option.in_tests == "refused"]
    plan.refuse(
        refused, "on an evaluation, which gives exact scores on all rows, with the model's own schema"
    )
    stored = tested_model(plan)
    options = stored.data_options(plan.given) | {"validation": 0}
    if plan.options.group is None:  # groups need two parts, which the test joins again
        options["test"] = 0
    if not stored.is_trees:
        options["schema"] = stored.schema
    return _with_clients_of_training(plan.assuming(**options), stored)


def _with_clients_of_training(plan: Plan, stored: StoredModel) -> Plan:
    """Divide the rows by the run's column of `by` if they have it, as `predict` does.

    Only a model of windows or of reconstruction stores that column. Without it, windows would span clients,
    and their scales would be pooled.
    """
    by = stored_data_options(stored.description["options"]).get("by")
    if not isinstance(by, str) or "by" in plan.given or by == plan.assumed.get("group"):
        return plan
    divided = plan.assuming(by=by)
    try:
        return plan if divided.data is None else divided
    except ValueError:  # the rows of one client need no column that names it
        assert plan.data is not None
        if has_column(plan.data.source, by):
            raise
        return plan


def decide_test(plan: Plan, decisions: Decisions) -> Decisions:
    """Return `decisions` with the stored model, its schema and its scores. Raise ValueError for a misfit."""
    stored = tested_model(plan)
    model = _restored_model(plan, stored)
    if plan.data is not None and not stored.is_trees:
        plan.data.silenced().share("all")  # raises if the data lack an input of the model
    scores = _choose_scores(plan, stored, model)
    return replace(
        decisions, model=model, schema=Schema.of(stored.schema), scores=scores, start_file=str(stored.file)
    )


def _restored_model(plan: Plan, stored: StoredModel) -> ModelChoice:
    """Return the class and arguments of the stored model, after checking that the user's code fits it."""
    options = plan.options
    if stored.is_trees:
        plan.refuse({"loss", "evaluate", "device"}, "on trees")
        return ModelChoice(SAVED_TREES, {})
    if stored.description.get("partial"):
        raise ValueError(
            "the run has only part of a model, since its clients kept the rest; to test a personal "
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


def _choose_scores(plan: Plan, stored: StoredModel, model: ModelChoice) -> list[str]:
    """Return the scores to count: the user's, or else those of the training, and those for the summary."""
    schema = Schema.of(stored.schema)
    has_scores = model.predicts_labels
    scores = plan.options.scores
    if schema.reconstructs and has_scores:
        return scores_without_labels(plan, schema, model)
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
