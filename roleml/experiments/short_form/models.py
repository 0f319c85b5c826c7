"""The translation of the training option `model` to a class and its constructor arguments.

Arguments such as the number of classes follow from the data. A torch module is also run on a few samples,
which is called its *trial*, so that mistakes show before any actor starts.
"""

from __future__ import annotations

import inspect
import itertools
import math
from collections.abc import Callable, Mapping
from typing import Any

from roleml.core.actor import rng_state
from roleml.experiments.short_form.frameworks import (
    check_keras_options,
    framework_scale,
    keras_label_arguments,
    trains_with_keras,
    trains_with_lightning,
)
from roleml.experiments.short_form.input_scaling import measure_inputs
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.schedules import base_rate
from roleml.experiments.short_form.target_scaling import choose_output_scale, may_guess_from_outputs
from roleml.experiments.short_form.unit_guesses import predicts_unscaled_target, scales_own_outputs
from roleml.library.data.data import Data
from roleml.library.models.arrays import are_distributions
from roleml.library.models.bases import TrainableModel
from roleml.library.models.elements import build_model, is_instance_by_name, with_restoring
from roleml.library.models.frameworks import (
    KERAS,
    LIGHTNING,
    TORCH_WRAPPERS,
    is_built_model,
    is_keras_model,
    is_of_unsupported_framework,
)
from roleml.library.models.frozen import changed_frozen_error
from roleml.library.models.keras import layers_of
from roleml.library.models.keras_copies import Blueprint, numbered_metrics
from roleml.library.models.name_advice import model_name_advice
from roleml.library.models.optimizers import STEP_OPTIONS
from roleml.names import SHORT_NAMES
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.extras import missing_extra
from roleml.shared.importing import as_definition
from roleml.shared.named import Named, for_pickling, with_objects

Config = dict[str, Any]

#: options that are passed to a torch model under their own names
_TORCH_OPTIONS = ("loss", "optimizer", "lr", "fit", "evaluate", "device", *STEP_OPTIONS)
#: the number of samples in a trial
_TRIAL_SAMPLES = 5
#: the usual names of parameters that get the sizes of the data
_OUTPUT_PARAMETERS = "classes num_classes n_classes outputs out_features output_dim output_size".split()
_INPUT_PARAMETERS = "inputs in_features n_features num_features input_dim".split()


def model_of(plan: Plan) -> Config:
    """Return the configuration (`class`, `constructor_args`) that builds the model of a training.

    The option `model` may name a built-in model, a torch module, a model of Lightning or Keras, a
    scikit-learn estimator, a pretrained model of Hugging Face, or a class with RoleML's model methods.

    Raises:
        ValueError, TypeError: the model is unknown, or does not fit the data or the other options.
    """
    name = plan.options.model
    if name is None:
        raise option_error("model", "is missing; name a class such as my_app.CNN, or try 'mlp'")
    if not isinstance(name, str):
        raise option_error(
            "model", f"is {name!r}; name a class, and write its arguments as 'model_args'", TypeError
        )
    if not isinstance(name, Named) and name not in SHORT_NAMES:
        if name.endswith(".py"):
            raise option_error("model", f"is the file {name}; name a class in it, or pass it as 'script'")
        # older names at Hugging Face, such as gpt2, have no owner
        if plan.names_pretrained or (_has_texts(plan) and "." not in name):
            return _pretrained_config(plan, name=plan.located(name))
        if "." not in name or ":" in name:
            raise _unknown_model_error(plan)
    if plan.is_raw and module_of(plan) is None:
        raise option_error(
            "model",
            "needs samples that are pairs of one array and one label; for other batches, use a "
            "plain torch module, or a 'script'",
        )
    if plan.schema.task == "none":
        raise option_error("data", "have no labels; name their column as 'target', or pass (x, y), or (x, x)")
    try:
        definition = as_definition(name)
    except (AttributeError, ModuleNotFoundError) as error:
        if name.startswith(("sklearn.", "torchvision.")) and not missing_extra(error):
            raise _unknown_model_error(plan) from error
        raise
    if isinstance(definition, type) and issubclass(definition, TrainableModel):
        return _trainable_model_config(plan, definition)
    if is_of_unsupported_framework(definition):
        raise _unsupported_model_error(definition)
    if _has_texts(plan) and not hasattr(definition, "get_params") and not is_keras_model(definition):
        return _pretrained_config(plan, module=name)
    arguments: Config = {}
    if callable(definition) and not is_built_model(definition):
        arguments = _factory_arguments(plan, definition)
        example = build_model({"class": definition, "constructor_args": with_objects(arguments)})
    else:
        plan.refuse({"model_args"}, "on a model that is already made")
        example = definition
    wrapper_args = {}
    if arguments:
        wrapper_args = {"arguments": arguments}
    if trains_with_keras(plan, example):
        return _keras_config(plan, example, wrapper_args)
    if trains_with_lightning(plan, example):
        return _lightning_config(plan, example, wrapper_args)
    if is_instance_by_name(example, "torch.nn", "Module"):
        return _torch_module_config(plan, example, wrapper_args)
    if is_instance_by_name(example, "sklearn.base", "BaseEstimator"):
        return _estimator_config(plan, example, wrapper_args)
    raise _unsupported_model_error(example)


def _unsupported_model_error(model: Any) -> Exception:
    """Build the error for a class or an object that RoleML cannot train, such as a Flax module."""
    cls = model if isinstance(model, type) else type(model)
    return option_error(
        "model",
        f"is a {cls.__qualname__}; use a torch module, a Keras model, an estimator, or a class with train, "
        "test, get_params and set_params. The example examples/flax_model.py has such a class for Flax",
        TypeError,
    )


def module_of(plan: Plan) -> Any:
    """Return the `torch.nn.Module` that the training option `model` names, building it if necessary.

    Return None for any other type of model, and if the name cannot be imported.
    """
    name = plan.options.model
    if not isinstance(name, Named) and (type(name) is not str or "." not in name or plan.names_pretrained):
        return None
    try:
        model = as_definition(name)
    except (AttributeError, ImportError, ValueError):  # `model_of` explains it
        return None
    if (isinstance(model, type) and issubclass(model, TrainableModel)) or _has_texts(plan):
        return None
    if callable(model) and not is_built_model(model) and not is_of_unsupported_framework(model):
        model = build_model(
            {"class": model, "constructor_args": with_objects(_factory_arguments(plan, model))}
        )
    if not is_instance_by_name(model, "torch.nn", "Module") or trains_with_keras(plan, model):
        return None
    return model


def trial_findings(model: Mapping[str, Any] | None) -> Config:
    """Return what RoleML found when it ran a torch module on a few samples, given the model's configuration.

    For example, `{"accuracy": False}` means that no accuracy can be computed; `findings_of` has all keys. The
    result is empty if nothing was unusual, or if the model is not a torch module.
    """
    if model is None or model["class"] not in TORCH_WRAPPERS:
        return {}
    return dict(value_at(model, "constructor_args", "trial") or {})


def _unknown_model_error(plan: Plan) -> Exception:
    """Build the error for an unknown name in the option `model`, with a suggestion of what to write."""
    name = plan.options.model
    return option_error("model", f"is {name!r}, which is unknown; {model_name_advice(name, plan.folder)}")


def _keras_config(plan: Plan, example: Any, wrapper_args: Config) -> Config:
    """Return the configuration of the model that wraps a Keras model, of which `example` is an instance."""
    check_keras_options(plan)
    _refuse_texts(plan)
    arguments = {"module": plan.options.model, **wrapper_args, "shape": list(plan.schema.shape)}
    if plan.data is not None and plan.data.sample(1)[0].dtype.kind in "iu":
        arguments["dtype"] = "int64"
    factory = as_definition(plan.options.model)
    if factory is example:
        for_pickling.register(type(example), Blueprint)  # for workers
    else:
        factory_args = with_objects(wrapper_args.get("arguments", {}))
        second = build_model({"class": factory, "constructor_args": factory_args})
        if second is example or set(map(id, second.weights)) & set(map(id, example.weights)):
            arguments["copies"] = True
        else:  # Keras never gives a number twice
            names = [{metric.name for metric in numbered_metrics(model)} for model in (example, second)]
            if names[0] & names[1]:
                arguments["metric_names"] = sorted(names[0] & names[1])
    is_copied = factory is example or "copies" in arguments
    if is_copied and plan.decisions.allows_rule("adapted") and layers_of(example, "Normalization"):
        arguments["adapted"] = True
    arguments |= _task_arguments(plan) | _training_arguments(plan)
    config = {"class": KERAS, "constructor_args": arguments}
    arguments |= keras_label_arguments(plan, config)
    arguments |= framework_scale(plan, config, example)
    return config


def _lightning_config(plan: Plan, example: Any, wrapper_args: Config) -> Config:
    """Return the configuration of the model that wraps a `LightningModule`, such as `example`."""
    stored = plan.decisions.model_arguments
    max_epochs = stored.get("max_epochs") or plan.total_epochs
    arguments = _module_arguments(plan, example, {**wrapper_args, "max_epochs": max_epochs}, LIGHTNING)
    config: Config = {"class": LIGHTNING, "constructor_args": arguments | _training_arguments(plan)}
    if _sample_arguments(plan) is None:
        changing = stored.get("changing", _rehearse_training(plan, config, example))
        if changing:
            config["constructor_args"]["changing"] = changing
        config["constructor_args"] |= framework_scale(plan, config, example)
    return config


def _torch_module_config(plan: Plan, example: Any, wrapper_args: Config) -> Config:
    """Return the configuration of the model that wraps a user's torch module, after trying the module.

    Args:
        example: an instance of the module.
        wrapper_args: `{"arguments": ...}` with the arguments that build the module, or an empty dict.
    """
    arguments = _module_arguments(plan, example, wrapper_args, "torch-module")
    unscaled = {"class": "torch-module", "constructor_args": arguments | _training_arguments(plan)}
    if _sample_arguments(plan) is not None:  # the following steps were made with a sample
        return unscaled
    is_result_of_run = is_instance_by_name(example, "roleml.library.models.torch.wrapped", "Rescaled")

    # 1. A regression gets a scale for its outputs, unless the module already predicts the target.
    scale = _scale_argument(plan, is_torch_module=True)
    may_drop_scale = bool(scale) and may_guess_from_outputs(plan) and not is_result_of_run
    if may_drop_scale and predicts_unscaled_target(plan, unscaled):
        scale = {}
    config: Config = {**unscaled, "constructor_args": arguments | scale | _training_arguments(plan)}

    # 2. Frozen weights that change in training must be sent too.
    changing = _rehearse_training(plan, config, example)
    changing = plan.decisions.model_arguments.get("changing", changing)
    if changing:
        config["constructor_args"]["changing"] = changing

    # 3. The scale must have an effect, and must not repeat a conversion inside the module.
    if plan.options.scale_target and not build_model(config).scales_target:
        raise option_error(
            "scale_target",
            "has no effect on a model that predicts images, or ends with a function of "
            "limited range such as ReLU; remove it",
        )
    if scale and may_drop_scale and plan.earlier is None:
        converts_itself = scales_own_outputs(plan, build_model(unscaled))
        if converts_itself and build_model(config).scales_target:
            return unscaled
    return config


def _module_arguments(plan: Plan, example: Any, wrapper_args: Config, wrapper: str) -> Config:
    """Return the arguments for the wrapper of a torch module that follow from the data and a trial run.

    They include the input shape, the task, and whether to skip frozen weights. `example` is an instance of
    the module, and `wrapper_args` are included in the result. `wrapper` is the short name of the wrapper.
    """
    arguments = {
        "module": plan.options.model,
        **wrapper_args,
        "shape": list(plan.schema.shape),
        **_task_arguments(plan),
    }
    if plan.data is not None and not plan.is_raw and plan.data.sample(1)[0].dtype.kind in "iu":
        arguments["dtype"] = "int64"
    ignore_index = plan.reading.get("ignore_index")
    if ignore_index is not None:
        arguments["ignore_index"] = ignore_index
    arguments |= {name: each for name, each in (_sample_arguments(plan) or {}).items() if name != "arguments"}
    stored = plan.decisions.model_arguments
    if plan.data is not None:
        if "trial" in stored:
            findings = stored["trial"]
            tried_module = None
        else:
            findings, tried_module = _try_module(
                plan, plan.data, wrapper, arguments | _training_arguments(plan)
            )
        if findings:
            arguments["trial"] = findings
        if _reuses_layers(plan, example, tried_module, wrapper_args.get("arguments", {})):
            arguments["copies"] = True
    if not all(parameter.requires_grad for parameter in example.parameters()):
        arguments |= {"skip_frozen": True, "seed": max(plan.options.seed, 0)}  # equal frozen weights
    return arguments


def _sample_arguments(plan: Plan) -> Config | None:
    """Return the arguments that a torch module's trial on a sample has given, in a run for real sites."""
    if plan.sample_format is None:
        return None
    return plan.sample_format.module_arguments


def _reuses_layers(plan: Plan, first: Any, second: Any, arguments: Config) -> bool:
    """Return True if the user's model factory returns the same layers in each call, as `lambda: net` does.

    `first` and `second` are the modules from two calls. If `second` is None, it is built with `arguments`.
    """
    from roleml.library.models.torch.copies import have_common_state  # needs torch

    factory = as_definition(plan.options.model)
    if factory is first or plan.options.script:
        return False
    if second is None:
        with rng_state.preserved():
            second = factory(**with_objects(arguments))
    return have_common_state(first, second)


def _rehearse_training(plan: Plan, config: Config, example: Any) -> list[str]:
    """Train a copy of a torch module on one batch, and return the names of frozen weights that change.

    This also checks that copies are equal to the user's module, `example`, and independent of it. `config` is
    the configuration of the model that wraps it.

    A function `fit` is not tried, since it may count its calls. The rounds notice what it changes.

    Raises:
        ValueError: the copy differs from the user's module, or noise would keep these weights at the clients.
    """
    from roleml.library.models.torch import rehearsal  # needs torch

    arguments = config["constructor_args"]
    is_copied = example is as_definition(plan.options.model) or "copies" in arguments
    if plan.options.script or not (is_copied or "skip_frozen" in arguments):
        return []
    if is_copied:
        rehearsal.require_equal_copy(example)
    if plan.data is None:
        return []
    without_fit = {**config, "constructor_args": {**arguments, "fit": None}}
    batch = plan.data.sample(min(plan.data.options.batch_size, _TRIAL_SAMPLES))
    if is_copied:
        rehearsal.require_independent_copy(build_model(without_fit), example, batch)
    if "skip_frozen" not in arguments or "failure" in trial_findings(config):
        return []
    # a new model, since some weights change only in the first call
    changing = rehearsal.changing_frozen_weights(build_model(without_fit), batch)
    if changing and plan.options.epsilon:
        raise changed_frozen_error(changing, "a run with noise")
    return changing


def _try_module(plan: Plan, data: Data, wrapper: str, arguments: Config) -> tuple[Config, Any]:
    """Run a torch module and its loss on a few samples, and if that fails, on a full batch.

    `wrapper` and `arguments` are the short name and the arguments of the model that wraps the module.

    Returns:
        The findings, such as `{"accuracy": False}`, and the module. The module is None if it was not tried,
            or has failed.

    Raises:
        TypeError, ValueError: both attempts fail. With the user's own `fit` or `script`, this only becomes
            the finding `failure`.
    """
    from roleml.library.models.torch.trial import SwappedDimensionsError  # needs torch

    is_raw = data.source.raw
    batch_size = data.options.batch_size
    if plan.options.script and not is_raw:
        return {}, None
    failure = None
    sample_count = _TRIAL_SAMPLES
    if is_raw:
        sample_count = min(batch_size, _TRIAL_SAMPLES)
    for size in dict.fromkeys((_unambiguous_batch_size(data, sample_count), batch_size)):
        try:
            sample = data.sample(size)
            model = build_model({"class": wrapper, "constructor_args": {**arguments, "sample": sample}})
            has_cross_entropy = wrapper == LIGHTNING and model.try_steps(sample)
            findings = dict(model.findings or {})
            if has_cross_entropy and are_distributions(data.targets.y[data.indices("train")]):
                with_loss = {**arguments, "sample": sample, "loss": "cross-entropy"}
                with_softmax = build_model({"class": wrapper, "constructor_args": with_loss})
                if with_softmax.predicts_one_class:
                    findings = {**with_softmax.findings, "loss": "cross-entropy"}
        except (TypeError, ValueError) as error:
            failure = failure or error
            if isinstance(error, SwappedDimensionsError):
                break
        else:
            return _verify_one_class_finding(data, findings), model.module
    assert failure is not None
    if not (plan.options.fit or plan.options.script):
        raise failure
    reason = str(failure.__cause__ or failure).partition("\n")[0]  # the user's loop calls them in its own way
    return {"raw": is_raw, "match": None, "accuracy": False, "unusual": True, "failure": reason}, None


def _unambiguous_batch_size(data: Data, minimum: int) -> int:
    """Return the smallest batch size from `minimum` that equals no dimension of the inputs or labels.

    The batch axis of a model's output can then be recognised by its length. With scalar labels, the result is
    `minimum`.
    """
    labels = data.targets.y
    if labels.ndim < 2:
        return minimum
    taken = {data.schema.outputs, *data.schema.shape, *labels.shape[1:]}
    return next(size for size in itertools.count(minimum) if size not in taken)


def _verify_one_class_finding(data: Data, findings: Config) -> Config:
    """Check against all training labels the guess, made on a few, that labels are one-hot or soft classes.

    Return `findings`, from which the key `one_class` is deleted if the guess is wrong, or if the user has set
    `task`.
    """
    if "one_class" not in findings:
        return findings
    labels = data.targets.y[data.indices("train")]
    are_soft_masks = labels.ndim > 2 and not data.schema.classes
    if data.options.task or are_soft_masks or not are_distributions(labels):
        del findings["one_class"]
    return findings


def _estimator_config(plan: Plan, example: Any, wrapper_args: Config) -> Config:
    """Return the configuration of the model that wraps a scikit-learn estimator or pipeline.

    Args:
        example: an instance of the estimator.
        wrapper_args: `{"arguments": ...}` with the arguments that build the estimator, or an empty dict.
    """
    training_args = _training_arguments(plan)
    factory = as_definition(plan.options.model)
    if "lr" in training_args and callable(factory) and "lr" in inspect.signature(factory).parameters:
        wrapper_args = {"arguments": {**wrapper_args.get("arguments", {}), "lr": training_args.pop("lr")}}
    unused = (plan.given.keys() & {"loss", "optimizer", "device", *STEP_OPTIONS}) | (
        training_args.keys() & {"lr"}
    )
    if not plan.options.fit:
        unused.add("local_steps")
    plan.refuse(unused, "on an estimator, which has its own arguments")
    _refuse_texts(plan)
    arguments = {"estimator": plan.options.model, **wrapper_args, "features": math.prod(plan.schema.shape)}
    if plan.schema.task == "classification":
        arguments["classes"] = list(plan.schema.classes)
    steps = None
    if is_instance_by_name(example, "sklearn.pipeline", "Pipeline"):
        steps, pipeline_arguments = _fit_pipeline_steps(plan, example)
        arguments |= pipeline_arguments
    if hasattr(example, "steps"):
        final_step = example[-1]
    else:
        final_step = example
    if hasattr(final_step, "n_features_in_") and plan.options.scale_target:
        raise option_error(
            "scale_target", "does not fit an estimator that has learnt the real numbers; remove it"
        )
    scale = _scale_argument(plan, is_torch_module=False)  # a fitted estimator keeps its own outputs
    from roleml.experiments.short_form.linear_models import consensus_argument  # needs scikit-learn

    arguments |= consensus_argument(plan, final_step, steps)
    return {
        "class": "estimator",
        "constructor_args": arguments | _task_arguments(plan) | scale | training_args,
    }


def _fit_pipeline_steps(plan: Plan, pipeline: Any) -> tuple[Callable[[Any], Any], Config]:
    """Return the preprocessing of a scikit-learn pipeline, and the arguments that give it to all clients.

    These are a `seed`, and as `standard` the means and deviations for its scalers. Like those of a table,
    they are measured on the training samples of all clients.
    """
    from roleml.library.models.pipelines import Steps  # needs scikit-learn

    scales = []
    data = plan.data

    def measure(earlier_steps: Callable[[Any], Any]) -> Any:
        """Record and return the means and deviations of the training inputs after `earlier_steps`."""
        if data is None:
            raise option_error(
                "model",
                "has a step that needs the means of all devices; remove it, and add 'normalize: true'",
            )
        scales.append(measure_inputs(data, earlier_steps))
        return scales[-1]

    if (
        plan.schema.inputs
        and "normalize" not in plan.reading
        and not isinstance(with_objects(plan.options.data), Data)
    ):
        raise option_error(
            "model",
            "makes a pipeline; add 'normalize: false', so that its steps get the numbers of the table",
        )
    seed = max(plan.options.seed, 0)
    steps = Steps(pipeline, math.prod(plan.schema.shape), seed, measure)
    return steps, {"standard": scales, "seed": seed}


def _pretrained_config(plan: Plan, **source: Any) -> Config:
    """Return the configuration of a pretrained model of Hugging Face that is fine-tuned with adapters.

    `source` is either `name=` with its name or folder, or `module=` with the user's own object.

    Raises:
        ValueError: the data are neither images nor texts, or an option has no effect on such a model.
    """
    if len(plan.schema.shape) == 3:
        plan.refuse({"normalize"}, "on a pretrained model, which scales images as in its own training")
        source["images"] = True
    elif not _has_texts(plan):
        raise option_error(
            "model",
            f"is {plan.options.model}, and a pretrained model needs images or texts; name their "
            "column as 'files' or 'text'",
        )
    plan.refuse({"loss", "fit", "evaluate", "scale_target"}, "on a pretrained model with adapters")
    arguments = {
        **source,
        **_task_arguments(plan),
        **_training_arguments(plan),
        **(plan.options.model_args or {}),
    }
    return {"class": "pretrained", "constructor_args": arguments}


def _trainable_model_config(plan: Plan, cls: type) -> Config:
    """Return the configuration of a model whose class implements `TrainableModel`, such as "mlp".

    Raises:
        ValueError: the class does not fit the data, or has no parameter for an option that is set.
    """
    name = plan.options.model
    parameters = inspect.signature(cls).parameters
    takes_task = getattr(cls, "takes_task", False) is True and {"task", "scale"} <= parameters.keys()
    unused = _TORCH_OPTIONS - parameters.keys()
    if not takes_task:
        unused.add("scale_target")
    plan.refuse(unused, f"on {name}, which has no such argument")
    if name in SHORT_NAMES:
        _refuse_texts(plan)
        if name == "lenet5" and len(plan.schema.shape) == 1:
            raise option_error(
                "model", "is lenet5, which needs images, such as 'mnist'; for these data, try 'mlp'"
            )
        if plan.schema.task != "classification" and not takes_task:
            raise option_error(
                "model", f"is {name}, which predicts one class, and the task is {plan.schema.task}; try 'mlp'"
            )
    arguments = _factory_arguments(plan, cls) | _training_arguments(plan)
    if takes_task:
        if plan.data is not None and plan.data.targets.y.ndim > 2:
            raise option_error(
                "model", f"is {name}, which cannot predict masks or images; use a torch module"
            )
        task = {}
        if plan.schema.task != "classification":
            task = {"task": plan.schema.task}
        arguments = task | _scale_argument(plan, is_torch_module=False) | arguments
    config = {"class": name, "constructor_args": arguments}
    if with_objects(arguments) is arguments:
        return config
    return with_restoring(config, objects=True)


def _factory_arguments(plan: Plan, factory: Any) -> Config:
    """Return the keyword arguments for the class or function that builds the user's model.

    Parameters with common names, such as `num_classes` and `in_features`, get the sizes of the data. The
    option `model_args` is added, and wins. Raises TypeError if the result does not fit the signature.
    """
    shape = plan.schema.shape
    sizes = dict.fromkeys(_OUTPUT_PARAMETERS, plan.schema.outputs)
    if len(shape) == 3:
        sizes |= dict.fromkeys(("channels", "in_channels", "num_channels"), shape[0])
    sizes |= dict.fromkeys(_INPUT_PARAMETERS, math.prod(shape))
    if plan.is_raw:  # a sequence need not have all tags, or the same length as others
        knows_outputs = plan.data is not None and plan.data.targets.y.ndim == 1 and plan.schema.outputs
        if not knows_outputs:
            sizes = {name: size for name, size in sizes.items() if name not in _OUTPUT_PARAMETERS}
        if not shape:
            sizes = {name: size for name, size in sizes.items() if name in _OUTPUT_PARAMETERS}
        sizes |= {name: plan.schema.outputs for name in _OUTPUT_PARAMETERS if _is_required(factory, name)}
    signature = inspect.signature(factory)
    arguments = {
        name: size
        for name, size in sizes.items()
        if name in signature.parameters and (size or not plan.is_raw)
    }
    if (
        getattr(factory, "__module__", "").startswith("torchvision.models")
        and inspect.isfunction(factory)
        and (plan.schema.outputs or not plan.is_raw)
    ):
        arguments["num_classes"] = plan.schema.outputs  # these functions pass it on as one of their **kwargs
    from_sample = _sample_arguments(plan)
    if from_sample is not None and plan.is_raw:
        arguments |= from_sample.get("arguments", {})
    arguments |= plan.options.model_args or {}
    try:
        signature.bind(**arguments)
    except TypeError as error:
        raise option_error("model_args", f"do not fit the model: {error}", TypeError) from None
    return arguments


def _is_required(factory: Any, name: str) -> bool:
    """Return True if a class or function has a parameter `name` without a default."""
    parameter = inspect.signature(factory).parameters.get(name)
    return parameter is not None and parameter.default is parameter.empty


def _task_arguments(plan: Plan) -> Config:
    """Return the model arguments `task`, such as "regression", and `outputs`, the number of outputs."""
    return {"task": plan.schema.task, "outputs": plan.schema.outputs}


def _scale_argument(plan: Plan, *, is_torch_module: bool) -> Config:
    """Return `{"scale": [means, deviations]}` if the model learns a standardised target, or else `{}`."""
    scale = choose_output_scale(plan, is_torch_module=is_torch_module)
    if scale is None:
        return {}
    return {"scale": scale}


def _training_arguments(plan: Plan) -> Config:
    """Return the user's options that go to the model's constructor, such as `loss`, `optimizer` and `lr`."""
    arguments = {name: plan.given[name] for name in _TORCH_OPTIONS if name in plan.given}
    if plan.rates:
        arguments["lr"] = base_rate(plan.rates)
    spec = plan.options.optimizer
    if isinstance(spec, Mapping):
        if spec.keys() != {"type", "options"}:
            raise option_error("optimizer", "has other keys than in {type: sgd, options: {momentum: 0.9}}")
        arguments |= {"optimizer": spec["type"], "optimizer_args": spec["options"]}
    return arguments


def _has_texts(plan: Plan) -> bool:
    """Return True if the inputs of the training data are strings, and not numeric arrays."""
    return not plan.schema.shape and not plan.is_raw


def _refuse_texts(plan: Plan) -> None:
    """Raise ValueError if the inputs of the training data are strings, for a model that needs numbers."""
    if _has_texts(plan):
        raise option_error(
            "model", "needs numbers, and the data are texts; use a pretrained model of Hugging Face"
        )
