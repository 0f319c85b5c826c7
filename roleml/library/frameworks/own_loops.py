"""The scale of a regression's target for a model that has its own loop, and perhaps its own loss."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from roleml.library.frameworks.absorbed_scale import absorbed_scale_of
from roleml.library.frameworks.target_scaling import Scale
from roleml.library.frameworks.trial import Arguments, Trial
from roleml.library.frameworks.unit_guesses import predicts_unscaled_target, takes_standardised_targets
from roleml.shared.errors import option_error


def scale_for_own_loop(
    trial: Trial,
    scale: Scale | None,
    *,
    is_guess: bool,
    is_complete: bool,
    tried: Callable[[Scale | None], Any],
) -> Arguments:
    """Return the argument `scale` if a model of Lightning or Keras learns a standardised target, or `{}`.

    Args:
        scale: the scale that the options ask for. With `is_guess`, the model may overrule it.
        is_complete: True if the model has its own loss and optimiser. It trains as it would without RoleML.
        tried: returns a wrapper that a trial may change, given a scale or None.

    Raises:
        ValueError: the model has learnt standardised numbers, and cannot go on with them.
    """
    if scale is None:
        return {}
    has_images = trial.data is not None and trial.data.targets.y.ndim > 2
    if len(trial.schema.target_shape) > 1:  # a last layer cannot absorb a scale for each step and target
        trial.refuse(
            {"scale_target"} if trial.options.scale_target else (), "on a forecast of several targets"
        )
        return {}
    is_unknown = scale == [[0.0] * trial.schema.outputs, [1.0] * trial.schema.outputs]  # as after a survey
    absorbed = absorbed_scale_of(trial.specimen.example)
    has_absorbed = absorbed is not None and trial.earlier is None and len(absorbed[0]) == trial.schema.outputs
    is_left_alone = is_complete and not trial.given.keys() & {"loss", "optimizer"}
    if is_guess and (is_unknown or has_images or is_left_alone) and not has_absorbed:
        return {}
    if not takes_standardised_targets(trial, tried(scale)):
        if is_guess:
            return {}
        raise option_error(
            "model",
            "has learnt standardised numbers, which its present loss cannot take; train the first model with "
            "'scale_target: false'",
        )
    if has_absorbed:
        return {"scale": absorbed, "absorbed": True}
    if is_guess and predicts_unscaled_target(trial, tried(None)):
        return {}
    return {"scale": scale}
