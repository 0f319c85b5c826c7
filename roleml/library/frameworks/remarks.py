"""Notes and warnings about a model's outputs and labels, which hold for several frameworks."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from roleml.core.advisories import advisory
from roleml.library.data.common.strings import some
from roleml.library.data.data import Data
from roleml.library.frameworks.base import Framework
from roleml.library.frameworks.target_scaling import custom_training_option
from roleml.library.frameworks.trial import Arguments, Trial


@advisory("the scale of the target")
def target_scaling_notes(
    trial: Trial, framework: Framework, arguments: Arguments, model: Any
) -> Iterator[str]:
    """Yield a note on whether a regression's target is standardised, if the user left that to RoleML.

    A model with a standardised target also gets a note on its export.
    """
    scales = getattr(model, "scales_target", None)
    if scales is None or trial.schema.task != "regression" or trial.schema.reconstructs:
        return
    if scales:
        yield "to export the model with the scale of its target, see docs/train/predict.md"
    if trial.options.scale_target is not None:
        return
    if scales and framework.has_own_loop:
        yield (
            "the model learns a standardised target, so its training metrics are in standardised units, "
            "unlike its evaluations and predictions. To turn this off, write 'scale_target: false'"
        )
    if framework.has_own_loop or trial.is_raw or trial.earlier is not None:
        return
    if scales:
        yield (
            "the model learns a standardised target, and its outputs are converted back; if it is trained "
            "already, or scales its own outputs, write 'scale_target: false'"
        )
    elif "scale" not in arguments and not custom_training_option(trial):
        yield (
            "the model predicts the target already, or scales its own outputs, so RoleML does not scale "
            "them. If that is wrong, write 'scale_target: true'"
        )


def guess_notes(trial: Trial, framework: Framework, arguments: Arguments, model: Any) -> Iterator[str]:
    """Yield notes on the arguments that RoleML has filled in, and on how it reads the model's outputs."""
    written = {*(trial.options.model_args or ()), "lr"}
    sizes = [
        f"{name}={size}" for name, size in (arguments.get("arguments") or {}).items() if name not in written
    ]
    if sizes:
        yield f"the model is built with {', '.join(sizes)}. To change this, set 'model_args'"
    if getattr(model, "predicts_one_class", False):
        if trial.schema.classes:
            yield "the labels are one-hot, so the model predicts one class. To change this, set 'task'"
        else:
            yield (
                "the model predicts probabilities, like the labels. To predict one class, write 'task: "
                "classification'"
            )
        return
    yield from _one_hot_notes(trial.data)
    yield from framework.notes(trial, arguments, model)


@advisory("the labels")
def _one_hot_notes(data: Data | None) -> Iterator[str]:
    """Yield a note if RoleML guessed the task `multilabel` for samples that have one label each."""
    if data is None or data.options.task or data.schema.task != "multilabel":
        return
    if data.targets.are_distributions(data.indices("train")):
        yield (
            "each sample has one label, and the model may predict several or none; to predict one "
            "class, write 'loss: cross-entropy' for a torch module, or 'task: classification'"
        )


@advisory("the numbers of the classes")
def label_warnings(trial: Trial, model: Any) -> Iterator[str]:
    """Yield a warning if integer labels are renumbered although the model has an output for each value.

    For example, the labels 3 and 7 become 0 and 1, which is surprising for a module with 10 outputs.
    """
    data = trial.data
    if data is None or trial.schema.task != "classification":
        return
    classes = list(trial.schema.classes)
    if trial.options.script or trial.earlier or "classes" in trial.given or not model.has_scores:
        return
    if not all(map(str.isdecimal, classes)):
        return
    largest_label = max(map(int, classes))
    if largest_label < len(classes):
        return
    outputs = model.scores(data.sample(data.options.batch_size)[0]).shape[1:2]
    if outputs and outputs[0] > largest_label:
        yield (
            f"the model has {outputs[0]} outputs, but learns the labels {some(classes)} as the first "
            f"{len(classes)}; to keep their numbers, list 0 to {outputs[0] - 1} as 'classes'"
        )
