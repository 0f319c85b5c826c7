"""The options that rule out the training loop of Lightning or Keras.

A `LightningModule` is also a torch module, and so is a Keras model on the torch backend. RoleML's loop trains
them then, with a warning.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from roleml.core.advisories import advisory
from roleml.library.frameworks.trial import Trial
from roleml.library.models.recognition import is_keras_model, lightning_package_of, overrides_hook
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition

#: the algorithms with hooks that need nothing of an optimiser but its steps
_WITH_ANY_OPTIMIZER = ("fedprox", "scaffold", "ditto")


@advisory("the model's own training steps")
def plain_training_warnings(trial: Trial, module: Any) -> Iterator[str]:
    """Yield warnings if a module of Lightning or Keras will not train or predict as it says itself."""
    if lightning_package_of(module) and overrides_hook(module, "predict_step"):
        yield "'predict' uses the module's forward; for its predict_step, give the run's model to a Trainer"
    if is_keras_model(module):
        reason = obstacle_to_keras(trial) or "the raw batches"
        yield (
            f"because of {reason}, the Keras model trains as a plain torch module: "
            "without what 'compile' has set, and with dropout and batch normalisation in inference mode"
        )
    elif has_training_step(trial, module) and not trial.given.keys() >= {"loss", "optimizer"}:
        obstacle = obstacle_to_lightning(trial, module)
        if obstacle:
            yield (
                f"because of {obstacle}, the LightningModule trains as a plain torch module, without its "
                "training_step and configure_optimizers; the options 'loss', 'optimizer' and 'lr' apply"
            )


@contextmanager
def explaining_keras_copy(trial: Trial) -> Iterator[None]:
    """If a Keras model cannot be copied as a torch module, blame the setting that needs such a module."""
    try:
        yield
    except ValueError as error:
        if not is_keras_model(trial.specimen.example):
            raise
        reason = obstacle_to_keras(trial) or "the raw batches"
        raise option_error(
            "model",
            f"is a Keras model, but the run needs a torch module because of {reason}, and this model cannot "
            "be copied as one; change that setting, or pass a function that builds the model, which then "
            "trains without dropout and without what 'compile' has set",
        ) from error


def has_training_step(trial: Trial, model: Any) -> bool:
    """Tell whether a model is a `LightningModule` with a `training_step` that no `fit` replaces."""
    if trial.options.fit or lightning_package_of(model) is None:
        return False
    return overrides_hook(model, "training_step")


def obstacle_to_lightning(trial: Trial, module: Any) -> str | None:
    """Return the setting that rules out Lightning's `Trainer`, such as "'of: records'", or None."""
    options = trial.options
    if options.loss is not None:
        return "'loss'"
    if options.of == "records":
        return "'of: records'"
    if options.stack > 1:
        return "'stack'"
    if options.optimizer is not None and not module.automatic_optimization:
        return "'optimizer'"
    algorithm = trial.rounds.algorithm_with_hooks
    if algorithm and not (algorithm in _WITH_ANY_OPTIMIZER and module.automatic_optimization):
        return f"the algorithm {algorithm}"
    return _common_obstacle(trial)


def obstacle_to_keras(trial: Trial) -> str | None:
    """Return the setting that rules out Keras's `fit`, such as "'script'", or None."""
    options = trial.options
    if trial.rounds.fit_takes_optimizer:
        return "the parameter 'optimizer' of 'fit'"
    if _is_of_torch(options.loss) or _is_of_torch(value_at(options.optimizer, "type") or options.optimizer):
        return "a 'loss' or 'optimizer' that is not from Keras"
    if trial.starts_from_safetensors:
        return "the torch weights of 'start_from'"
    algorithm = trial.rounds.algorithm_with_hooks
    return _common_obstacle(trial) or (f"the algorithm {algorithm}" if algorithm else None)


def _common_obstacle(trial: Trial) -> str | None:
    """Return the setting that rules out the loops of both Lightning and Keras, or None."""
    if trial.stored and "framework" not in trial.stored:
        return "the checkpoints, whose run began without the framework's loop"
    if trial.options.script:
        return "'script'"
    if trial.options.scale_target:
        return "'scale_target'"
    if trial.earlier is not None and trial.earlier.scale and not trial.earlier.has_own_loop:
        return "the standardised target of 'start_from'"
    return None


def _is_of_torch(option: Any) -> bool:
    """Tell whether the value of `loss` or `optimizer` is code that follows torch's conventions, not Keras's.

    That includes the user's functions, since a loss of RoleML gets the outputs first, and the labels second.
    """
    if not isinstance(option, str) or "." not in option:
        return False
    definition = as_definition(option)
    cls = definition if isinstance(definition, type) else type(definition)
    modules = [getattr(each, "__module__", "") for each in (definition, *cls.__mro__)]
    return not any(str(module).startswith("keras.") for module in modules)
