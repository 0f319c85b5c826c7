"""The choice between a framework's own training loop and RoleML's loop for plain torch modules.

A `LightningModule` is also a torch module, and so is a Keras model on the torch backend. RoleML's loop trains
them, with a warning, if an option rules out their own.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from roleml.experiments.short_form.methods import method_of, takes_optimizer
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.target_scaling import choose_output_scale, may_guess_from_outputs
from roleml.experiments.short_form.unit_guesses import (
    predicts_unscaled_target,
    scales_own_outputs,
    takes_standardised_targets,
)
from roleml.library.algorithms import make_algorithm
from roleml.library.data.data import Data, not_warning
from roleml.library.models.absorbed_scale import absorbed_scale_of
from roleml.library.models.arrays import are_distributions
from roleml.library.models.elements import build_model, is_instance_by_name
from roleml.library.models.files import model_file
from roleml.library.models.frameworks import LIGHTNING, is_keras_model, lightning_package_of, overrides_hook
from roleml.library.models.keras import KerasModel, layers_of
from roleml.library.models.keras_outputs import split_scale
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition

#: the algorithms with hooks that need nothing of an optimiser but its steps
_WITH_ANY_OPTIMIZER = ("fedprox", "scaffold", "ditto")
#: Keras's own settings for options that only torch's loops have
_IN_KERAS = {
    "precision": "call keras.mixed_precision.set_global_policy('mixed_bfloat16') before you build it",
    "accumulate": "give its optimiser 'gradient_accumulation_steps'",
    "max_grad_norm": "give its optimiser 'global_clipnorm'",
}


def trains_with_lightning(plan: Plan, model: Any) -> bool:
    """Tell whether the user's model is a `LightningModule` that Lightning's `Trainer` will train."""
    return _has_training_step(plan, model) and _obstacle_to_lightning(plan, model) is None


def trains_with_keras(plan: Plan, model: Any) -> bool:
    """Tell whether the user's model is a Keras model that is not trained as a plain torch module."""
    if not is_keras_model(model):
        return False
    if not is_instance_by_name(model, "torch.nn", "Module"):
        return True
    return not plan.is_raw and _obstacle_to_keras(plan) is None


def check_keras_options(plan: Plan) -> None:
    """Raise ValueError for an option with which Keras cannot train a model."""
    for name in sorted(plan.given.keys() & _IN_KERAS):
        raise option_error(name, f"has no effect on a Keras model; {_IN_KERAS[name]}")
    if plan.options.of == "records":
        raise option_error(
            "of", "is records, which needs torch's hooks, and a Keras model has none; protect whole clients"
        )
    algorithm = _algorithm_with_hooks(plan)
    if algorithm:
        raise option_error(
            "algorithm",
            f"is {algorithm}, which needs torch's hooks, and a Keras model has none; use fedavg or fedadam, "
            "or the torch backend",
        )
    obstacle = _obstacle_to_keras(plan)
    if obstacle:
        raise option_error("model", f"is a Keras model, which does not work with {obstacle}; remove that")


def keras_label_arguments(plan: Plan, config: dict[str, Any]) -> dict[str, bool]:
    """Return the argument `one_class` for a Keras model whose vectors of labels may be one-hot, or `{}`."""
    stored = plan.decisions.model_arguments
    if stored:
        return {name: stored[name] for name in stored.keys() & {"one_class"}}
    if plan.schema.task == "classification" or plan.schema.outputs < 2:
        return {}
    model = build_model(config)
    if plan.schema.task == "regression":  # soft labels, whose classes only matter for scores such as f1
        return {"one_class": True} if model.predicts_one_class and plan.options.scores else {}
    if not model.predicts_one_class and (plan.options.task or not model.ends_with_softmax):
        return {}
    if plan.data is None:
        return {"one_class": True}
    labels = plan.data.targets.y[plan.data.indices("train")]
    return {"one_class": are_distributions(labels.reshape(-1, labels.shape[-1]))}


def framework_scale(plan: Plan, config: dict[str, Any], example: Any) -> dict[str, Any]:
    """Return the argument `scale` if a model of Lightning or Keras learns a standardised target, or `{}`.

    A model with its own loss and its own optimiser trains as it would without RoleML. `config` is the
    configuration without a scale, and `example` an instance of the user's model.

    Raises:
        ValueError: the model has learnt standardised numbers, and cannot go on with them.
    """
    if plan.schema.task != "regression":
        return {}
    is_lightning = config["class"] == LIGHTNING
    scale = choose_output_scale(plan, is_torch_module=is_lightning)
    own_scale = None if is_lightning else split_scale(example)[1]  # the result of an earlier run has one
    if own_scale is not None:
        plan.refuse({"fit", "scale_target"}, "on a Keras model that has learnt standardised numbers")
        scale = own_scale
    if scale is None:
        return {}
    is_guess = own_scale is None and may_guess_from_outputs(plan)
    has_images = plan.data is not None and plan.data.targets.y.ndim > 2
    is_unknown = scale == [[0.0] * plan.schema.outputs, [1.0] * plan.schema.outputs]  # as after a survey
    absorbed = absorbed_scale_of(example)
    has_absorbed = absorbed is not None and plan.earlier is None and len(absorbed[0]) == plan.schema.outputs
    keeps_own_unit = is_unknown or has_images or _has_own_loss_and_optimizer(plan, example)
    if is_guess and keeps_own_unit and not has_absorbed:
        return {}
    tried = config
    if is_lightning:
        tried = {**config, "constructor_args": {**config["constructor_args"], "scale": scale}}
    if not takes_standardised_targets(plan, tried):
        if is_guess:
            return {}
        raise option_error(
            "model",
            "has learnt standardised numbers, which its present loss cannot take; train the first model with "
            "'scale_target: false'",
        )
    if has_absorbed:
        return {"scale": absorbed, "absorbed": True}
    if is_guess and predicts_unscaled_target(plan, config):
        return {}
    if is_guess and is_lightning and scales_own_outputs(plan, build_model(config)):
        return {}
    return {"scale": scale}


def _has_own_loss_and_optimizer(plan: Plan, model: Any) -> bool:
    """Tell whether a model of Lightning or Keras brings both, and no option replaces one of them."""
    if plan.given.keys() & {"loss", "optimizer"}:
        return False
    if is_keras_model(model):
        return getattr(model, "optimizer", None) is not None
    return overrides_hook(model, "configure_optimizers")


def framework_warnings(plan: Plan, model: Any, data: Data | None) -> Iterator[str]:
    """Yield warnings if the user's model, within RoleML's `model`, will not train as it says itself.

    `data` has samples, if this machine has any. Those of the plan may be at real sites.
    """
    if isinstance(model, KerasModel) and data is not None:
        yield from _rescaling_warnings(data, model)
    if is_instance_by_name(model, "roleml.library.models.estimators", "EstimatorModel"):
        from roleml.experiments.short_form.linear_models import class_weight_warnings  # needs scikit-learn

        yield from class_weight_warnings(plan, model.estimator)
    if plan.options.script or not is_instance_by_name(
        model, "roleml.library.models.torch.wrapped", "ModuleModel"
    ):
        return
    module = model.module
    if model.scales_target:
        module = module.module
    if lightning_package_of(module) and overrides_hook(module, "predict_step"):
        yield "'predict' uses the module's forward; for its predict_step, give the run's model to a Trainer"
    if is_keras_model(module):
        reason = _obstacle_to_keras(plan) or "the raw batches"
        yield (
            f"because of {reason}, the Keras model trains as a plain torch module: "
            "without what 'compile' has set, and with dropout and batch normalisation in inference mode"
        )
    elif _has_training_step(plan, module) and not plan.given.keys() >= {"loss", "optimizer"}:
        obstacle = _obstacle_to_lightning(plan, module)
        if obstacle:
            yield (
                f"because of {obstacle}, the LightningModule trains as a plain torch module, without its "
                "training_step and configure_optimizers; the options 'loss', 'optimizer' and 'lr' apply"
            )


def _rescaling_warnings(data: Data, model: KerasModel) -> Iterator[str]:
    """Yield a warning if a Keras model divides pixels by 255 that are from 0 to 1 already."""
    scales = [layer.scale for layer in layers_of(model.network, "Rescaling")]
    if not any(isinstance(scale, float) and scale < 0.01 for scale in scales):
        return
    with not_warning(data.warnings):
        samples = data.sample(data.options.batch_size)[0]
    if samples.max() <= 1 or data.schema.mean:
        yield (
            "the samples are scaled already, and the model's layer Rescaling shrinks them again; remove "
            "that layer, or pass arrays of floats from 0 to 255"
        )


def _has_training_step(plan: Plan, model: Any) -> bool:
    """Tell whether a model is a `LightningModule` with a `training_step` that no `fit` replaces."""
    if plan.options.fit or lightning_package_of(model) is None:
        return False
    return overrides_hook(model, "training_step")


def _obstacle_to_lightning(plan: Plan, module: Any) -> str | None:
    """Return the setting that rules out Lightning's `Trainer`, such as "'of: records'", or None."""
    options = plan.options
    if options.loss is not None:
        return "'loss'"
    if options.of == "records":
        return "'of: records'"
    if options.stack > 1:
        return "'stack'"
    if options.optimizer is not None and not module.automatic_optimization:
        return "'optimizer'"
    algorithm = _algorithm_with_hooks(plan)
    if algorithm and not (algorithm in _WITH_ANY_OPTIMIZER and module.automatic_optimization):
        return f"the algorithm {algorithm}"
    return _common_obstacle(plan)


def _obstacle_to_keras(plan: Plan) -> str | None:
    """Return the setting that rules out Keras's `fit`, such as "'script'", or None."""
    options = plan.options
    if options.fit and takes_optimizer(plan):
        return "the parameter 'optimizer' of 'fit'"
    if _is_of_torch(options.loss) or _is_of_torch(value_at(options.optimizer, "type") or options.optimizer):
        return "a 'loss' or 'optimizer' that is not of Keras"
    if options.start_from and model_file(plan.located(options.start_from)).suffix == ".safetensors":
        return "the torch weights of 'start_from'"
    algorithm = _algorithm_with_hooks(plan)
    return _common_obstacle(plan) or (f"the algorithm {algorithm}" if algorithm else None)


def _common_obstacle(plan: Plan) -> str | None:
    """Return the setting that rules out the loops of both Lightning and Keras, or None."""
    if plan.decisions.began_without_framework:
        return "the checkpoints, whose run began without the framework's loop"
    if plan.options.script:
        return "'script'"
    if plan.options.scale_target:
        return "'scale_target'"
    if plan.earlier is not None and plan.earlier.scale and not plan.earlier.used_framework:
        return "the standardised target of 'start_from'"
    return None


def _algorithm_with_hooks(plan: Plan) -> str | None:
    """Return the name of the run's algorithm if it changes the optimiser's steps, or else None."""
    algorithm = make_algorithm(method_of(plan).algorithm)
    if not algorithm.needs_hooks:
        return None
    return str(algorithm.spec["type"])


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
