"""The task for labels that are whole numbers, which may be classes or quantities.

The reader guesses it from the labels alone. If the model cannot train on that task, it may get the other one.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any

import numpy as np

from roleml.core.advisories import advisory
from roleml.experiments.short_form.looking.label_options import task_of_loss
from roleml.experiments.short_form.looking.models import choose_model, framework_for, trial_of
from roleml.experiments.short_form.looking.plan import Plan
from roleml.library.data.common.options import listed
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.data import Data
from roleml.library.floors import floors
from roleml.library.frameworks.trial import ModelTask
from roleml.library.rounds.metrics import plain_name
from roleml.library.scoring.tally import OF_NUMBERS, SCORES
from roleml.shared.named import with_objects

_TASKS = ("classification", "regression")


def with_task_of_model(plan: Plan, choose_format: Callable[[Plan], Plan]) -> Plan:
    """Return `choose_format(plan)`, with the other task if only that one suits the model."""
    guessed = choose_format(plan)
    labels = _ambiguous_labels(guessed)
    if labels is None or isinstance(with_objects(plan.options.data), Data):
        return guessed
    try:
        options = _options_for_other_task(guessed, labels)
        if options is None:
            return guessed
        other = choose_format(plan.assuming(**options))
    except TypeError, ValueError:  # `decide` reports what is wrong with the guess
        return guessed
    return other if _passes_trial(other) else guessed


def task_notes(plan: Plan) -> Iterator[str]:
    """Yield a note if the model has decided the task."""
    task = plan.assumed.get("task")
    if task not in _TASKS or "task" in plan.given:
        return
    if "classes" in plan.assumed:
        reason = f"the model has an output for each number from 0 to {len(plan.assumed['classes']) - 1}"
    elif task == "classification":
        reason = "the model predicts classes"
    else:
        reason = "the model predicts one number"
    yield (
        f"the labels are whole numbers, and the task is assumed to be {task} because {reason}. To change "
        "this, set 'task'"
    )


@advisory("the task of the loss")
def task_warnings(plan: Plan) -> Iterator[str]:
    """Yield a warning if a model trains on the guessed task, although its loss is for the other one."""
    if plan.options.model is None or _ambiguous_labels(plan) is None or len(plan.schema.classes) == 2:
        return
    task = task_of_loss(plan)
    if task not in (None, plan.schema.task) and not choose_model(plan).predicts_labels:
        yield (
            f"the labels are whole numbers, and the task is assumed to be {plan.schema.task}, but the loss "
            f"is for {task}, so the run has no scores; write 'task: {task}'"
        )


def _ambiguous_labels(plan: Plan) -> Array | None:
    """Return the labels if each is one whole number, and the task was guessed from them alone."""
    options = plan.options
    if options.model is None or options.script or plan.earlier is not None or plan.data is None:
        return None
    data = plan.data
    if data.options.task or data.options.classes or data.options.schema or data.source.classes:
        return None
    labels = data.source.labels
    if labels is None or labels.dtype.kind not in "iuf" or labels.shape[1:] not in ((), (1,)):
        return None
    if data.schema.task not in _TASKS or data.source.task or data.options.ignore_index is not None:
        return None
    labels = labels[data.targets.usable].ravel()
    return None if (labels % 1).any() else labels


def _options_for_other_task(plan: Plan, labels: Array) -> dict[str, Any] | None:
    """Return the data options for the task of a model that cannot train on the guessed one, or None."""
    trial = trial_of(plan)
    framework = framework_for(trial)
    if framework.tries_loss and _passes_trial(plan):
        return None
    wanted = framework.task_of_model(trial)
    if wanted is None or wanted.task == plan.schema.task or _tasks_of_options(plan) - {wanted.task}:
        return None
    if wanted.task == "regression":
        may_be_binary = framework.tries_loss and len(plan.schema.classes) == 2  # one output suits both tasks
        return None if may_be_binary else {"task": wanted.task}
    return _class_options(wanted, labels)


def _class_options(wanted: ModelTask, labels: Array) -> dict[str, Any] | None:
    """Return the data options that give a classifier these labels, or None if they cannot be its classes."""
    if floors().min_count > 1:  # the result would tell whether a single row has a large label
        return None
    values = np.unique(labels)
    if wanted.classes is None:
        return {"task": wanted.task} if 2 * len(values) <= len(labels) else None
    if len(values) == wanted.classes:
        return {"task": wanted.task}
    if values[0] >= 0 and values[-1] < wanted.classes:
        return {"task": wanted.task, "classes": list(range(wanted.classes))}
    return None


def _passes_trial(plan: Plan) -> bool:
    """Return True if the model and its loss accept the batches, and give the scores that the user wants."""
    try:
        model = choose_model(plan)
    except TypeError, ValueError:
        return False
    return model.predicts_labels or bool(plan.options.evaluate) or _named_scores(plan).isdisjoint(SCORES)


def _tasks_of_options(plan: Plan) -> set[str]:
    """Return the tasks to which the user's loss and scores belong."""
    scores = _named_scores(plan) & {*SCORES, "accuracy"}
    tasks = {"regression" if score in OF_NUMBERS else "classification" for score in scores}
    return tasks | set(listed(task_of_loss(plan)))


def _named_scores(plan: Plan) -> set[str]:
    return set(map(plain_name, (*listed(plan.options.scores), *listed(plan.options.metric))))
