"""The evaluation of a training: where it takes place, its scores, and the metric that selects the model."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from roleml.experiments.short_form.methods import Method
from roleml.experiments.short_form.models import trial_findings
from roleml.experiments.short_form.plan import Plan
from roleml.library.algorithms import make_algorithm
from roleml.library.data.options import listed
from roleml.library.data.schema import Schema
from roleml.library.data.strings import some
from roleml.library.models.frameworks import KERAS, TORCH_WRAPPERS
from roleml.library.rounds.metrics import CLIENTS, plain_name
from roleml.library.scoring.tally import OF_NUMBERS, SCORES
from roleml.library.updates.pipeline import Pipeline
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition

Config = dict[str, Any]

_DEFAULT_SCORES = {"regression": ["mae", "rmse", "r2"], "multilabel": ["f1"]}
#: With more classes, a confusion matrix would add much to each answer.
_MOST_SUMMARISED_CLASSES = 100


def evaluation_options(plan: Plan, method: Method, updates: Pipeline, model: Config) -> Config:
    """Return the coordinator's options for evaluation, such as `metric`, `scores` and `test_at_clients`.

    Clients are not asked to evaluate if they run scripts, or if the run is differentially private.

    Raises:
        ValueError: the model cannot be evaluated as the options ask.
    """
    options = plan.options
    has_held_out_data = plan.has("validation") or plan.has("test")
    clients_may_evaluate = has_held_out_data and not (updates.private or options.epsilon or options.script)
    needs_clients = _only_clients_can_evaluate(plan, method)
    metric: str | None = _selection_metric(plan, model)
    findings = trial_findings(model)
    if "failure" in findings and not options.evaluate and has_held_out_data:
        raise ValueError(
            f"RoleML cannot test the model with these batches ({findings['failure']}); add 'evaluate', or "
            "train on all samples with 'test: 0' and 'validation: 0', or test in a 'script'"
        )
    if not plan.has("validation") or (plan.data is None and not clients_may_evaluate):
        plan.refuse({"metric", "patience"}, "without a validation part to choose the model")
        if options.validate_every > 1 and (needs_clients or not has_held_out_data):
            plan.refuse({"validate_every"}, "in a run that does not measure its rounds")
        metric = None
    elif needs_clients and clients_may_evaluate:
        metric = f"{CLIENTS}{str(metric).removeprefix(CLIENTS)}"
    if options.metric is None:
        plan.refuse({"metric_mode"}, "without 'metric'")
    scores = _choose_scores(plan, model, metric)
    _refuse_scores_of_other_task(plan, model, scores)
    has_scores = findings.get("match", "each") is not None and not options.evaluate
    if plan.sample_format is not None and clients_may_evaluate and has_scores:
        scores += summary_scores(plan.schema, model["class"], scores)
    return {
        "metric": metric,
        "mode": options.metric_mode,
        "patience": options.patience,
        "scores": scores or None,
        "validate_every": options.validate_every if options.validate_every > 1 else None,
        "evaluate_every": options.validate_every if str(metric).startswith(CLIENTS) else None,
        "test_at_clients": (clients_may_evaluate and plan.has("test")) or None,
    }


def default_scores(schema: Schema, model: Config) -> list[str]:
    """Return the scores that a task reports if the user names none, such as "mae" for a regression."""
    if not hasattr(as_definition(model["class"]), "scores"):
        return []
    return list(_DEFAULT_SCORES.get(schema.task, []))


def summary_scores(schema: Schema, model_class: str, scores: Sequence[str]) -> list[str]:
    """Return `["confusion"]` if clients should count it besides `scores`, and otherwise `[]`.

    Without the data, a summary needs this score for the trivial baseline and the rare classes.
    """
    has_probabilities = model_class in (
        "mlp",
        "lenet5",
        *TORCH_WRAPPERS,
        KERAS,
        "estimator",
        "pretrained",
        "trees",
    ) or bool(scores)
    has_few_classes = 0 < len(schema.classes) <= _MOST_SUMMARISED_CLASSES
    if has_probabilities and has_few_classes and set(scores).isdisjoint(("confusion", *OF_NUMBERS)):
        return ["confusion"]
    return []


def _only_clients_can_evaluate(plan: Plan, method: Method) -> bool:
    """Return True if the server has no data, or if the algorithm gives each client a personal model.

    Raises:
        ValueError: the models are personal, and whole clients are held out, which therefore have none.
    """
    algorithm = make_algorithm(method.algorithm)
    if plan.data is None:
        return True
    is_personal = algorithm.partial is True or algorithm.spec["type"] == "ditto"
    if is_personal and plan.data.parts.held_out:
        raise option_error(
            "algorithm",
            "tests the personal model of each client, and the clients that are held out have "
            f"none ({some(plan.data.parts.held_out, 5)}); use fedavg, or change 'group' or 'time_column'",
        )
    return is_personal


def _selection_metric(plan: Plan, model: Config) -> str:
    """Return the metric that selects the best round: the user's, else "accuracy" if possible, else "loss"."""
    if plan.options.metric:
        return plan.options.metric
    reports_accuracy = plan.options.evaluate or trial_findings(model).get("accuracy", True)
    if plan.schema.task == "classification" and reports_accuracy:
        return "accuracy"
    return "loss"


def _choose_scores(plan: Plan, model: Config, metric: str | None) -> list[str]:
    """Return the scores to compute, such as "f1": the user's or the task's defaults, plus `metric`.

    Raises:
        ValueError: the user asks for a score, and the model's outputs cannot be matched with the labels.
    """
    options = plan.options
    # an added score would replace the result of the user's `evaluate`
    may_add_scores = hasattr(as_definition(model["class"]), "scores") and not options.evaluate
    if trial_findings(model).get("match", "each") is None:
        _refuse_builtin_scores("scores", options.scores)
        if may_add_scores:
            _refuse_builtin_scores("metric", options.metric)
        may_add_scores = False
    scores = []
    if options.scores is not None:
        scores = list(options.scores)
    elif may_add_scores:
        scores = default_scores(plan.schema, model)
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


def _refuse_scores_of_other_task(plan: Plan, model: Config, scores: list[str]) -> None:
    """Raise ValueError for a regression score in a classification, or the other way round.

    A user's model with at most two classes is exempt, since a single output may serve both tasks.
    """
    task = plan.schema.task
    is_task_certain = model["class"] in ("mlp", "estimator", "pretrained") or len(plan.schema.classes) > 2
    if task not in ("classification", "regression") or not is_task_certain:
        return
    possible = [name for name in SCORES if (name in OF_NUMBERS) == (task == "regression")]
    advice = f"for a {task}, choose from {', '.join(possible)}"
    for name in scores:
        if name in SCORES and name not in possible:
            if name in listed(plan.options.scores):
                raise option_error("scores", f"has {name!r}; {advice}")
            raise option_error("metric", f"is {name!r}; {advice}")
