"""The decision whether a regression model learns a standardised target, or the target in its own unit.

A model that learns a standardised target has a *scale*, with which RoleML converts its outputs back. This
module decides from the options alone. `unit_guesses` looks at the outputs of a torch module.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.library.frameworks.trial import Arguments, Trial
from roleml.shared.errors import option_error

if TYPE_CHECKING:
    from roleml.library.data.common.schema import Schema

#: `[means, deviations]`, each with one number for each target
Scale = list[list[float]]

#: values of the option `loss` that work on a standardised target too
_DIFFERENCE_LOSSES = (None, "mse", "mae", "huber")


def choose_output_scale(trial: Trial, *, is_torch_module: bool) -> Scale | None:
    """Return the means and deviations that convert a regression model's outputs to the target's unit.

    Return None for other tasks, and if the model is to learn the target without standardisation.

    Args:
        is_torch_module: True for a torch module, whose `fit` and `loss` would get the converted outputs.

    Raises:
        ValueError: the option `scale_target`, or the model of `start_from`, does not fit the other options.
    """
    options = trial.options
    if trial.schema.task != "regression":
        trial.refuse({"scale_target"}, f"on the task {trial.schema.task}")
        return None

    if trial.schema.reconstructs:
        trial.refuse({"scale_target"}, "on a reconstruction, whose targets are its scaled inputs")
        return None

    # 1. A resumed run keeps its guess.
    stored = trial.stored
    if "scale" in stored and options.scale_target is None and not options.script:
        stored_scale: Scale | None = stored["scale"]
        return stored_scale

    # 2. The model of `start_from` keeps the scale that it was trained with.
    if trial.earlier is not None and trial.earlier.task == "regression":
        inherited_scale: Scale | None = trial.earlier.scale
        _check_inherited_scale(trial, inherited_scale, is_torch_module=is_torch_module)
        return inherited_scale

    # 3. A new model learns a standardised target, unless an option rules that out.
    if options.scale_target:
        _require_scalable_target(trial)
    if options.scale_target is False or custom_training_option(trial) or trial.is_raw:
        return None
    if trial.schema.target_pixels:
        return None
    return target_mean_and_deviation(trial.schema)


def scale_argument(trial: Trial, *, is_torch_module: bool) -> Arguments:
    """Return `{"scale": [means, deviations]}` if the model learns a standardised target, or else `{}`."""
    scale = choose_output_scale(trial, is_torch_module=is_torch_module)
    return {} if scale is None else {"scale": scale}


def lacks_scale_of_pixels(trial: Trial) -> bool:
    """Return True if the target would get a new scale, but is so large that the schema has none."""
    wanted = trial.options.scale_target
    if not trial.schema.target_pixels or wanted is False or custom_training_option(trial) or trial.is_raw:
        return False
    inherits_scale = trial.earlier is not None and trial.earlier.task == "regression"
    return not inherits_scale and bool(wanted or "scale" not in trial.stored)


def may_guess_from_outputs(trial: Trial) -> bool:
    """Return True if a model's outputs may decide whether the regression target is standardised.

    They may not if the option `scale_target`, the model of `start_from` or a resumed run has settled it.
    """
    inherits_scale = trial.earlier is not None and trial.earlier.task == "regression"
    return trial.options.scale_target is None and not inherits_scale and trial.may_examine_model


def custom_training_option(trial: Trial) -> str | None:
    """Return the option through which the user's code sees the model's outputs: "script", "fit" or "loss".

    Return None if RoleML's own loop trains with the default loss, "mse", "mae" or "huber".
    """
    if trial.options.script:
        return "script"
    if trial.options.fit:
        return "fit"
    if trial.options.loss not in _DIFFERENCE_LOSSES:
        return "loss"
    return None


def target_mean_and_deviation(schema: Schema) -> Scale:
    """Return `[means, deviations]` of a regression's targets. A constant target gets the deviation 1."""
    return [list(schema.target_mean), [deviation or 1.0 for deviation in schema.target_std]]


def _check_inherited_scale(trial: Trial, scale: Scale | None, *, is_torch_module: bool) -> None:
    """Raise ValueError if the options contradict the target scaling of the saved model in `start_from`.

    `scale` is None if that model was trained without standardising the target.
    """
    learnt = "has learnt the real numbers"
    if scale:
        learnt = "has learnt standardised numbers"
    if trial.options.scale_target not in (None, bool(scale)):
        raise option_error(
            "scale_target", f"does not fit the model of 'start_from', which {learnt}; remove it"
        )
    conflicting_option = None
    if trial.is_raw:
        conflicting_option = "raw"
    elif trial.options.script or not is_torch_module:
        conflicting_option = custom_training_option(trial)
    if scale and conflicting_option:
        raise option_error(
            "start_from",
            f"has a model that {learnt}, and {conflicting_option!r} trains on the "
            "real ones; train the first model with 'scale_target: false'",
        )


def _require_scalable_target(trial: Trial) -> None:
    """Raise ValueError if `scale_target` cannot work: with custom training code, or without preprocessing."""
    option = custom_training_option(trial)
    if option:
        raise option_error(
            "scale_target", f"does not fit {option!r}, which gets the real numbers; remove one of them"
        )
    if trial.is_raw:
        raise option_error("scale_target", "has no effect on raw batches; scale the target in the dataset")
    if trial.schema.target_pixels:
        raise option_error("scale_target", "has no effect on a model that predicts images; remove it")
