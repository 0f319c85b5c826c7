"""The element for the model that a user names, with the arguments that follow from the data."""

from __future__ import annotations

import inspect
import itertools
import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.scaling import predicts_target, scale_of, scales_own_outputs
from roleml.library.data.data import Data
from roleml.library.data.schema import moments
from roleml.library.data.sources import blocks
from roleml.library.models.arrays import are_distributions
from roleml.library.models.bases import TrainableModel
from roleml.library.models.elements import build_model, is_a, with_restoring
from roleml.library.models.frozen import changed_frozen_error
from roleml.library.models.hints import instead_of
from roleml.names import SHORT_NAMES
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.extras import missing_extra
from roleml.shared.importing import as_definition
from roleml.shared.named import Named, with_objects

__all__ = ["model_of", "module_of", "trial_in"]

Config = dict[str, Any]

#: options that are passed to a torch model under their own names
_OF_TORCH = ("loss", "optimizer", "lr", "fit", "evaluate", "device")
#: the number of samples in a trial
_FEW = 5
#: the usual names of parameters that get the sizes of the data
_OUTPUTS = "classes num_classes n_classes outputs out_features output_dim output_size".split()
_INPUTS = "inputs in_features n_features num_features input_dim".split()


def model_of(plan: Plan) -> Config:
    """Return the configuration of the element `model`. Raises ValueError or TypeError if nothing fits."""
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
            return _pretrained(plan, name=plan.located(name))
        if "." not in name or ":" in name:
            raise _unknown(plan)
    if plan.is_raw and module_of(plan) is None:
        raise option_error(
            "model",
            "needs samples that are pairs of one array and one label; for other batches, use a "
            "plain torch module, or a 'script'",
        )
    if plan.schema.task == "none":
        raise option_error("data", "have no labels; name their column as 'target', or pass (x, y), or (x, x)")
    try:
        given = as_definition(name)
    except (AttributeError, ModuleNotFoundError) as error:
        if name.startswith(("sklearn.", "torchvision.")) and not missing_extra(error):
            raise _unknown(plan) from error
        raise
    if isinstance(given, type) and issubclass(given, TrainableModel):
        return _own(plan, given)
    if _has_texts(plan) and not hasattr(given, "get_params"):
        return _pretrained(plan, module=name)
    arguments: Config = {}
    if callable(given) and not is_a(given, "torch.nn", "Module"):
        arguments = _arguments(plan, given)
        example = build_model({"class": given, "constructor_args": with_objects(arguments)})
    else:
        plan.refuse({"model_args"}, "on a model that is already made")
        example = given
    more = {"arguments": arguments} if arguments else {}
    if is_a(example, "torch.nn", "Module"):
        return _module(plan, example, more)
    if is_a(example, "sklearn.base", "BaseEstimator"):
        return _estimator(plan, example, more)
    raise option_error(
        "model",
        f"is a {type(example).__qualname__}; use a torch module, an estimator, or a class "
        "with train, test, get_params and set_params",
        TypeError,
    )


def module_of(plan: Plan) -> Any:
    """Return the plain torch module that `model` stands for, or None for any other model."""
    name = plan.options.model
    if not isinstance(name, Named) and (type(name) is not str or "." not in name or plan.names_pretrained):
        return None
    try:
        given = as_definition(name)
    except (AttributeError, ImportError, ValueError):  # `model_of` explains it
        return None
    if (isinstance(given, type) and issubclass(given, TrainableModel)) or _has_texts(plan):
        return None
    if callable(given) and not is_a(given, "torch.nn", "Module"):
        given = build_model({"class": given, "constructor_args": with_objects(_arguments(plan, given))})
    return given if is_a(given, "torch.nn", "Module") else None


def trial_in(model: Mapping[str, Any] | None) -> Config:
    """Return what the trial of a torch module has found, if that is unusual: see `findings_of`."""
    is_module = model is not None and model["class"] == "torch-module"
    return dict((is_module and value_at(model, "constructor_args", "trial")) or {})


def _unknown(plan: Plan) -> Exception:
    name = plan.options.model
    return option_error("model", f"is {name!r}, which is unknown; {instead_of(name, plan.folder)}")


def _module(plan: Plan, example: Any, more: Config) -> Config:
    arguments = {"module": plan.options.model, **more, "shape": list(plan.schema.shape), **_task(plan)}
    if plan.data is not None and not plan.is_raw and plan.data.sample(1)[0].dtype.kind in "iu":
        arguments["dtype"] = "int64"
    if (ignored := plan.reading.get("ignore_index")) is not None:
        arguments["ignore_index"] = ignored
    decided = plan.decisions.model_arguments
    if plan.data is not None:
        if "trial" in decided:
            trial, tried = decided["trial"], None
        else:
            trial, tried = _trial(plan, plan.data, arguments | _passed(plan))
        if trial:
            arguments["trial"] = trial
        if _reuses_layers(plan, example, tried, more.get("arguments", {})):
            arguments["copies"] = True
    if not all(each.requires_grad for each in example.parameters()):
        arguments |= {"skip_frozen": True, "seed": max(plan.options.seed, 0)}  # equal frozen weights
    raw = {"class": "torch-module", "constructor_args": arguments | _passed(plan)}
    is_converted = is_a(example, "roleml.library.models.torch.wrapped", "Rescaled")  # the result of a run
    scale = _scale(
        plan, lambda: not is_converted and predicts_target(plan, lambda: build_model(raw)), wraps=True
    )
    found: Config = {**raw, "constructor_args": arguments | scale | _passed(plan)}
    changing = _rehearse(plan, found, example)
    changing = decided.get("changing", changing)
    if changing:
        found["constructor_args"]["changing"] = changing
    if plan.options.scale_target and not build_model(found).scales_target:
        raise option_error(
            "scale_target",
            "has no effect on a model that predicts images, or ends with a function of "
            "limited range such as ReLU; remove it",
        )
    is_guess = plan.options.scale_target is None and plan.earlier is None and not is_converted
    is_guess = is_guess and plan.decisions.may_examine_model
    if scale and is_guess and scales_own_outputs(plan, build_model(raw)) and build_model(found).scales_target:
        return raw
    return found


def _reuses_layers(plan: Plan, example: Any, tried: Any, arguments: Config) -> bool:
    """Tell whether the user's class or function returns the same layers in each call, as `lambda: net` does.

    `example` is the result of one call, and `tried` that of another one, or None.
    """
    from roleml.library.models.torch.copies import have_common_state  # needs torch

    make = as_definition(plan.options.model)
    if make is example or plan.options.script:
        return False
    if tried is None:
        with rng_state.preserved():
            tried = make(**with_objects(arguments))
    return have_common_state(example, tried)


def _rehearse(plan: Plan, element: Config, example: Any) -> list[str]:
    """Train a copy of the module for a moment. Return the frozen weights that this changes.

    A function `fit` is not tried, since it may count its calls. The rounds notice what it changes.

    Raises:
        ValueError: the copy differs from the user's module, or noise would keep these weights at the clients.
    """
    from roleml.library.models.torch import rehearsal  # needs torch

    arguments = element["constructor_args"]
    is_copied = example is as_definition(plan.options.model) or "copies" in arguments
    if plan.options.script or not (is_copied or "skip_frozen" in arguments):
        return []
    if is_copied:
        rehearsal.require_equal_copy(example)
    if plan.data is None:
        return []
    without_fit = {**element, "constructor_args": {**arguments, "fit": None}}
    batch = plan.data.sample(min(plan.data.options.batch_size, _FEW))
    if is_copied:
        rehearsal.require_independent_copy(build_model(without_fit), example, batch)
    if "skip_frozen" not in arguments or "failure" in trial_in(element):
        return []
    # a new model, since some weights change only in the first call
    changing = rehearsal.changing_frozen_weights(build_model(without_fit), batch)
    if changing and plan.options.epsilon:
        raise changed_frozen_error(changing, "a run with noise")
    return changing


def _trial(plan: Plan, data: Data, arguments: Config) -> tuple[Config, Any]:
    """Try a module and its loss with a few real samples, or with a whole batch if they need one.

    Return the findings, and the module if it has passed the trial.
    """
    from roleml.library.models.torch.trial import SwappedDimensionsError  # needs torch

    is_raw, whole = data.source.raw, data.options.batch_size
    if plan.options.script and not is_raw:
        return {}, None
    failure = None
    for size in dict.fromkeys((_distinct_size(data, min(whole, _FEW) if is_raw else _FEW), whole)):
        try:
            model = build_model(
                {"class": "torch-module", "constructor_args": {**arguments, "sample": data.sample(size)}}
            )
        except (TypeError, ValueError) as error:
            failure = failure or error
            if isinstance(error, SwappedDimensionsError):
                break
        else:
            return _for_all_labels(data, dict(model.findings or {})), model.module
    assert failure is not None
    if not (plan.options.fit or plan.options.script):
        raise failure
    reason = str(failure.__cause__ or failure).partition("\n")[0]  # the user's loop calls them in its own way
    return {"raw": is_raw, "match": None, "accuracy": False, "unusual": True, "failure": reason}, None


def _distinct_size(data: Data, least: int) -> int:
    """Return a batch size that differs from the samples' own sizes, so that a trial tells them apart."""
    labels = data.targets.y
    if labels.ndim < 2:
        return least
    taken = {data.schema.outputs, *data.schema.shape, *labels.shape[1:]}
    return next(size for size in itertools.count(least) if size not in taken)


def _for_all_labels(data: Data, findings: Config) -> Config:
    """Withdraw the finding `one_class` if the user has named the task, or other labels contradict it."""
    if "one_class" not in findings:
        return findings
    labels = data.targets.y[data.indices("train")]
    are_soft_masks = labels.ndim > 2 and not data.schema.classes
    if data.options.task or are_soft_masks or not are_distributions(labels):
        del findings["one_class"]
    return findings


def _estimator(plan: Plan, example: Any, more: Config) -> Config:
    passed, make = _passed(plan), as_definition(plan.options.model)
    if "lr" in passed and callable(make) and "lr" in inspect.signature(make).parameters:
        more = {"arguments": {**more.get("arguments", {}), "lr": passed.pop("lr")}}
    unused = (plan.given.keys() & {"loss", "optimizer", "device"}) | (passed.keys() & {"lr"})
    plan.refuse(unused, "on an estimator, which has its own arguments")
    _refuse_texts(plan)
    arguments = {"estimator": plan.options.model, **more, "features": math.prod(plan.schema.shape)}
    if plan.schema.task == "classification":
        arguments["classes"] = list(plan.schema.classes)
    if is_a(example, "sklearn.pipeline", "Pipeline"):
        arguments |= _of_pipeline(plan, example)
    last = example[-1] if hasattr(example, "steps") else example
    if hasattr(last, "n_features_in_") and plan.options.scale_target:
        raise option_error(
            "scale_target", "does not fit an estimator that has learnt the real numbers; remove it"
        )
    scale = _scale(plan, lambda: False, wraps=False)  # a fitted estimator keeps its own outputs
    return {"class": "estimator", "constructor_args": arguments | _task(plan) | scale | passed}


def _of_pipeline(plan: Plan, pipeline: Any) -> Config:
    """Measure the scales of a pipeline's steps, as those of a table are: on the training part of all."""
    from roleml.library.models.pipelines import Steps  # needs scikit-learn

    scales, data = [], plan.data

    def measure(before: Callable[[Any], Any]) -> Any:
        if data is None:
            raise option_error(
                "model",
                "has a step that needs the means of all devices; remove it, and add 'normalize: true'",
            )
        share = data.share("train")
        inputs = (share.finish(share.read(each)[0]) for each in blocks(np.arange(len(share))))
        scales.append(list(moments(map(before, inputs))[1:]))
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
    Steps(pipeline, math.prod(plan.schema.shape), seed, measure)
    return {"standard": scales, "seed": seed}


def _pretrained(plan: Plan, **source: Any) -> Config:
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
    arguments = {**source, **_task(plan), **_passed(plan), **(plan.options.model_args or {})}
    return {"class": "pretrained", "constructor_args": arguments}


def _own(plan: Plan, cls: type) -> Config:
    """Configure a class that has the methods of RoleML's models."""
    name, parameters = plan.options.model, inspect.signature(cls).parameters
    has_tasks = getattr(cls, "takes_task", False) is True and {"task", "scale"} <= parameters.keys()
    unused = {*(_OF_TORCH - parameters.keys()), *([] if has_tasks else ["scale_target"])}
    plan.refuse(unused, f"on {name}, which has no such argument")
    if name in SHORT_NAMES:
        _refuse_texts(plan)
        if name == "lenet5" and len(plan.schema.shape) == 1:
            raise option_error(
                "model", "is lenet5, which needs images, such as 'mnist'; for these data, try 'mlp'"
            )
        if plan.schema.task != "classification" and not has_tasks:
            raise option_error(
                "model", f"is {name}, which predicts one class, and the task is {plan.schema.task}; try 'mlp'"
            )
    arguments = _arguments(plan, cls) | _passed(plan)
    if has_tasks:
        if plan.data is not None and plan.data.targets.y.ndim > 2:
            raise option_error(
                "model", f"is {name}, which cannot predict masks or images; use a torch module"
            )
        own = {} if plan.schema.task == "classification" else {"task": plan.schema.task}
        arguments = own | _scale(plan, lambda: False, wraps=False) | arguments
    element = {"class": name, "constructor_args": arguments}
    return element if with_objects(arguments) is arguments else with_restoring(element, objects=True)


def _arguments(plan: Plan, make: Any) -> Config:
    """Return `model_args`, and the sizes of the data for parameters with the usual names."""
    shape = plan.schema.shape
    sizes = dict.fromkeys(_OUTPUTS, plan.schema.outputs)
    if len(shape) == 3:
        sizes |= dict.fromkeys(("channels", "in_channels", "num_channels"), shape[0])
    sizes |= dict.fromkeys(_INPUTS, math.prod(shape))
    if plan.is_raw:  # a sequence need not have all tags, or the same length as others
        is_known = plan.data is not None and plan.data.targets.y.ndim == 1 and plan.schema.outputs
        sizes = {name: size for name, size in sizes.items() if (is_known if name in _OUTPUTS else shape)}
        sizes |= {name: plan.schema.outputs for name in _OUTPUTS if _is_required(make, name)}
    signature = inspect.signature(make)
    found = {
        name: size
        for name, size in sizes.items()
        if name in signature.parameters and (size or not plan.is_raw)
    }
    if (
        getattr(make, "__module__", "").startswith("torchvision.models")
        and inspect.isfunction(make)
        and (plan.schema.outputs or not plan.is_raw)
    ):
        found["num_classes"] = plan.schema.outputs  # these functions pass it on as one of their **kwargs
    found |= plan.options.model_args or {}
    try:
        signature.bind(**found)
    except TypeError as error:
        raise option_error("model_args", f"do not fit the model: {error}", TypeError) from None
    return found


def _is_required(make: Any, name: str) -> bool:
    parameter = inspect.signature(make).parameters.get(name)
    return parameter is not None and parameter.default is parameter.empty


def _task(plan: Plan) -> Config:
    return {"task": plan.schema.task, "outputs": plan.schema.outputs}


def _scale(plan: Plan, is_trained: Callable[[], bool], *, wraps: bool) -> Config:
    options, decided = plan.options, plan.decisions.model_arguments
    is_guess = plan.schema.task == "regression" and options.scale_target is None and not options.script
    if is_guess and "scale" in decided:
        scale = decided["scale"]
    else:
        scale = scale_of(plan, lambda: plan.decisions.may_examine_model and is_trained(), wraps=wraps)
    return {} if scale is None else {"scale": scale}


def _passed(plan: Plan) -> Config:
    found = {name: plan.given[name] for name in _OF_TORCH if name in plan.given}
    if isinstance(spec := plan.options.optimizer, Mapping):
        if spec.keys() != {"type", "options"}:
            raise option_error("optimizer", "has other keys than in {type: sgd, options: {momentum: 0.9}}")
        found |= {"optimizer": spec["type"], "optimizer_args": spec["options"]}
    return found


def _has_texts(plan: Plan) -> bool:
    return not plan.schema.shape and not plan.is_raw


def _refuse_texts(plan: Plan) -> None:
    if _has_texts(plan):
        raise option_error(
            "model", "needs numbers, and the data are texts; use a pretrained model of Hugging Face"
        )
