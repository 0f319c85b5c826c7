"""The features of a run that a hub or site of a1609ed9 lacks. Such a machine then refuses the run."""

from __future__ import annotations

import math
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.experiments.short_form.options import FEDERATED
from roleml.hub.at_user.object_source import OBJECTS_MODULE
from roleml.hub.site_rules.proposal import PEER, class_of, options_of, readings_in, roles_in
from roleml.library.models.frameworks import KERAS, LIGHTNING, TORCH_WRAPPERS
from roleml.library.models.optimizers import BASE_LR, LOCAL_STEPS, STEP_OPTIONS, takes_named_parameters
from roleml.library.rounds.schedules import is_on_demand
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import value_at


def needed_features(config: Mapping[str, Any], short: Any, *, has_weights: bool) -> list[str]:
    """Return the value of `Study.needs` for a complete configuration, and its short form if it has one."""
    roles = roles_in(config)
    models = [value_at(role, "impl", "model") for role in roles]
    modules = [model for model in models if value_at(model, "class") in TORCH_WRAPPERS]
    is_needed = {
        "reader": any(options.get("reader") for options in readings_in(roles)),
        "loader_workers": any(options.get("loader_workers") is not None for options in readings_in(roles)),
        "test_only": "tester" in map(class_of, roles),
        "schedules": any(_has_schedules(options_of(role)) for role in roles),
        "schedules on demand": any(is_on_demand(each.value) for each in values_in(config)),
        "named parameters": any(map(_has_optimizer_with_names, models)),
        "validate_every": any("validate_every" in options_of(role) for role in roles),
        "scores of images": _sums_scores_of_images(roles),
        "weights": has_weights,
        "objects": any(str(each.value).startswith(f"{OBJECTS_MODULE}.") for each in values_in(config)),
        "changing frozen weights": any(value_at(each, "constructor_args", "changing") for each in modules),
        "Lightning": any(value_at(model, "class") == LIGHTNING for model in models),
        "Keras": any(value_at(model, "class") == KERAS for model in models),
        "standardised targets": _has_argument(models, (KERAS, LIGHTNING), "scale"),
        "one-hot scores": _has_argument(models, (KERAS,), "one_class")
        or any(map(_has_softmax_for_labels, modules)),
        "numbered metrics": _has_argument(models, (KERAS,), "metric_names"),
        "adapted layers": _has_argument(models, (KERAS,), "adapted"),
        "dtype policies": _has_argument(models, (KERAS,), "policy"),
        "one fit across rounds": _has_argument(models, (KERAS,), "ema_epoch")
        or _has_argument(models, (LIGHTNING,), "keeps_objects"),
        "linear models": _has_argument(models, ("estimator",), "consensus"),
        "shared layers": any(value_at(each, "constructor_args", "copies") for each in modules),
        "local_steps": any(each.names[-1] == LOCAL_STEPS for each in values_in(config)),
        **{name: _has_argument(models, (*TORCH_WRAPPERS, "pretrained"), name) for name in STEP_OPTIONS},
    }
    features = [feature for feature, needed in is_needed.items() if needed]
    features += _later_round_options(value_at(short, FEDERATED) or {})
    if PEER in map(class_of, roles):  # the observer passes these on, also in a handwritten configuration
        for name in ("at_least", "deadline_s"):
            if any(options_of(role).get(name) for role in roles):
                features.append(name)
    return list(dict.fromkeys(features))


def _sums_scores_of_images(roles: list[Any]) -> bool:
    """Return True if a sum has the errors of target images, which earlier sites keep by pixel."""
    is_summed = any(
        {"mae", "rmse", "r2"} & set(options_of(role).get("scores") or ())
        and (class_of(role) == "tester" or "secure-sum" in str(options_of(role).get("updates")))
        for role in roles
    )
    for reading in readings_in(roles) if is_summed else ():
        shape = value_at(reading, "schema", "shape") or ()
        outputs = value_at(reading, "schema", "target_pixels") or len(
            value_at(reading, "schema", "target_mean") or ()
        )
        if len(shape) > 1 and outputs >= math.prod(sorted(shape)[-2:]):  # a schema lacks the target's shape
            return True
    return False


def _has_argument(models: list[Any], classes: tuple[str, ...], name: str) -> bool:
    """Return True if the configuration of a model of one of these classes sets an argument."""
    chosen = [model for model in models if value_at(model, "class") in classes]
    return any(value_at(model, "constructor_args", name) is not None for model in chosen)


def _has_softmax_for_labels(module: Any) -> bool:
    """Return True for a softmax over several labels of a sample, which earlier sites score as one class."""
    trial = value_at(module, "constructor_args", "trial") or {}
    is_multilabel = value_at(module, "constructor_args", "task") == "multilabel"
    return is_multilabel and trial.get("link") == "softmax" and not trial.get("one_class")


def _has_schedules(options: Mapping[str, Any]) -> bool:
    """Return True if a role's options have schedules beyond those of the configurator of a1609ed9."""
    for training in (options, options.get("baselines")):
        if value_at(training, "schedules", "lr") or isinstance(value_at(training, "epochs"), list):
            return True
    return value_at(options, "hyperparams", BASE_LR) is not None


def _has_optimizer_with_names(model: Any) -> bool:
    """Return True if a model's configuration names an optimiser that takes `named_parameters`."""
    name = value_at(model, "constructor_args", "optimizer")
    if not isinstance(name, str):
        return False
    module, _, function = name.rpartition(".")  # the check of the run has imported the module
    return takes_named_parameters(getattr(sys.modules.get(module), function, None))


def _later_round_options(options: Mapping[str, Any]) -> Iterator[str]:
    """Yield those options of a section `federated` that the rounds of a1609ed9 cannot honour.

    Its coordinator of `server` has all options for participation, and all coordinators have `max_seconds`.
    """
    algorithm = value_at(options, "algorithm", "type") or options.get("algorithm")
    if options.get("merger") is not None or str(algorithm).lower() == "krum":
        yield "merger"
    if options.get("architecture") is None:
        return
    from roleml.library.architectures import Hierarchy, Server, make_architecture  # needs NumPy

    architecture = make_architecture(options["architecture"])
    if type(architecture) is Server:
        return
    later = ["enough", "at_least", "deadline_s", "wait_for_lost"]
    if isinstance(architecture, Hierarchy) or "per-round" not in architecture.supports:
        later.append("per_round")
    yield from (name for name in later if options.get(name) is not None)
