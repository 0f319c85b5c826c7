"""The evaluation of a training: where it takes place, its scores, and the metric that selects the model."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.experiments.short_form.compiling.data_facts import DataFacts
from roleml.experiments.short_form.compiling.decisions import Decisions
from roleml.library.algorithms import Algorithm
from roleml.library.algorithms.registry import is_validated_by_clients
from roleml.library.data.common.options import listed
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import some
from roleml.library.frameworks.table import ModelChoice, framework_of
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.library.scoring.tally import OF_NUMBERS, SCORES
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.errors import option_error

Config = dict[str, Any]

_DEFAULT_SCORES = {"regression": ["mae", "rmse", "r2"], "multilabel": ["f1"]}
#: With more classes, a confusion matrix would add much to each answer.
_MOST_SUMMARISED_CLASSES = 100


def evaluation_options(
    plan: PlanOptions, decisions: Decisions, algorithm: Algorithm, updates: Pipeline
) -> Config:
    """Return the coordinator's options for evaluation, such as `metric`, `scores` and `test_at_clients`.

    Clients are not asked to evaluate if they run scripts, or if the run is differentially private.

    Raises:
        ValueError: the model cannot be evaluated as the options ask.
    """
    options = plan.options
    data, schema, model = decisions.facts, decisions.schema, decisions.model
    assert schema is not None
    assert model is not None
    has_held_out_data = bool(data.parts)
    clients_may_evaluate = has_held_out_data and not (updates.private or options.epsilon or options.script)
    needs_clients = _only_clients_can_evaluate(data, algorithm)
    metric: str | None = _selection_metric(plan, schema, model)
    findings = model.findings
    if "failure" in findings and not options.evaluate and has_held_out_data:
        raise ValueError(
            f"RoleML cannot test the model with these batches ({findings['failure']}); add 'evaluate', or "
            "train on all samples with 'test: 0' and 'validation: 0', or test in a 'script'"
        )
    if "validation" not in data.parts or (not data.are_here and not clients_may_evaluate):
        plan.refuse({"metric", "patience"}, "without a validation set to select the best model")
        if options.validate_every > 1 and (needs_clients or not has_held_out_data):
            plan.refuse({"validate_every"}, "in a run that does not measure its rounds")
        metric = None
    elif needs_clients and clients_may_evaluate:
        metric = f"{CLIENTS}{str(metric).removeprefix(CLIENTS)}"
    if options.metric is None:
        plan.refuse({"metric_mode"}, "without 'metric'")
    scores = _choose_scores(plan, schema, model, metric)
    if options.anomalies:
        scores = scores_without_labels(plan, schema, model)
    else:
        _refuse_scores_of_other_task(plan, schema, model, scores)
    has_scores = model.predicts_labels and not options.evaluate
    if decisions.is_for_sites and clients_may_evaluate and has_scores:
        scores += summary_scores(schema, model.wrapper, scores)
    return {
        "metric": metric,
        "mode": options.metric_mode,
        "patience": options.patience,
        "scores": scores or None,
        "validate_every": options.validate_every if options.validate_every > 1 else None,
        "evaluate_every": options.validate_every if str(metric).startswith(CLIENTS) else None,
        "test_at_clients": (clients_may_evaluate and "test" in data.parts) or None,
    }


def default_scores(schema: Schema, model: ModelChoice) -> list[str]:
    """Return the scores that a task reports if the user names none, such as "mae" for a regression."""
    if not model.framework.has_scores:
        return []
    return list(_DEFAULT_SCORES.get(schema.task, []))


def scores_without_labels(plan: PlanOptions, schema: Schema, model: ModelChoice) -> list[str]:
    """Return the scores of a reconstruction: its errors, or only the AUC if a column marks anomalies.

    Raises:
        ValueError: the options ask for other scores, or the model's outputs are not a reconstruction.
    """
    options = plan.options
    if not options.anomalies:
        scores = default_scores(schema, model) if options.scores is None else list(options.scores)
        if "auc" in scores:
            raise option_error("scores", "has 'auc', which needs a column of marks; name it as 'anomalies'")
        _refuse_scores_of_other_task(plan, schema, model, scores)
        return scores
    if not (model.predicts_labels and model.framework.has_scores):
        raise option_error("anomalies", "needs a model whose outputs are the reconstruction of its inputs")
    if options.scores is not None and list(options.scores) != ["auc"]:
        raise option_error("scores", "can only be [auc] with 'anomalies'; the loss is the squared error")
    if plain_name(options.metric or "") in SCORES:
        raise option_error("metric", "must be the loss with 'anomalies', which only the test uses; remove it")
    return ["auc"]


def summary_scores(schema: Schema, model_class: str, scores: Sequence[str]) -> list[str]:
    """Return `["confusion"]` if clients should count it besides `scores`, and otherwise `[]`.

    Without the data, a summary needs this score for the trivial baseline and the rare classes.
    """
    has_probabilities = framework_of(model_class).has_probabilities or bool(scores)
    has_few_classes = 0 < len(schema.classes) <= _MOST_SUMMARISED_CLASSES
    if has_probabilities and has_few_classes and set(scores).isdisjoint(("confusion", *OF_NUMBERS)):
        return ["confusion"]
    return []


def _only_clients_can_evaluate(data: DataFacts, algorithm: Algorithm) -> bool:
    """Return True if the server has no data, or if the algorithm gives each client a personal model.

    Raises:
        ValueError: the models are personal, and whole clients are held out, which therefore have none.
    """
    if not data.are_here:
        return True
    is_personal = is_validated_by_clients(algorithm)
    if is_personal and data.held_out:
        raise option_error(
            "algorithm",
            "tests the personal model of each client, and the clients that are held out have "
            f"none ({some(data.held_out, 5)}); use fedavg, or change 'group' or 'time_column'",
        )
    return is_personal


def _selection_metric(plan: PlanOptions, schema: Schema, model: ModelChoice) -> str:
    """Return the metric that selects the best round: the user's, else "accuracy" if possible, else "loss"."""
    if plan.options.metric:
        return plan.options.metric
    reports_accuracy = plan.options.evaluate or model.findings.get("accuracy", True)
    if schema.task == "classification" and reports_accuracy:
        return "accuracy"
    return "loss"


def _choose_scores(plan: PlanOptions, schema: Schema, model: ModelChoice, metric: str | None) -> list[str]:
    """Return the scores to compute, such as "f1": the user's or the task's defaults, plus `metric`.

    Raises:
        ValueError: the user asks for a score, and the model's outputs cannot be matched with the labels.
    """
    options = plan.options
    # an added score would replace the result of the user's `evaluate`
    may_add_scores = model.framework.has_scores and not options.evaluate
    if not model.predicts_labels:
        _refuse_builtin_scores("scores", options.scores)
        if may_add_scores:
            _refuse_builtin_scores("metric", options.metric)
        may_add_scores = False
    scores = []
    if options.scores is not None:
        scores = list(options.scores)
    elif may_add_scores:
        scores = default_scores(schema, model)
    if may_add_scores and metric and plain_name(metric) in set(SCORES) - set(scores):
        scores.append(plain_name(metric))
    return scores


def _refuse_builtin_scores(option: str, value: Any) -> None:
    """Raise ValueError if an option's value names a built-in metric, such as `f1` or `auc`.

    Call this for a model that lacks one output for each label or class, which these metrics need.
    """
    if set(map(plain_name, listed(value))) & set(SCORES):
        raise option_error(
            option,
            "needs one output for each label or class, and the model has other outputs; "
            "compute your scores in 'evaluate'",
        )


def _refuse_scores_of_other_task(
    plan: PlanOptions, schema: Schema, model: ModelChoice, scores: list[str]
) -> None:
    """Raise ValueError for a regression score in a classification, or the other way round.

    A user's model with at most two classes is exempt, since a single output may serve both tasks.
    """
    task = schema.task
    is_task_certain = model.framework.has_certain_task or len(schema.classes) > 2
    if task not in ("classification", "regression") or not is_task_certain:
        return
    possible = [name for name in SCORES if (name in OF_NUMBERS) == (task == "regression")]
    advice = f"for a {task}, choose from {', '.join(possible)}"
    for name in scores:
        if name in SCORES and name not in possible:
            if name in listed(plan.options.scores):
                raise option_error("scores", f"has {name!r}; {advice}")
            raise option_error("metric", f"is {name!r}; {advice}")
