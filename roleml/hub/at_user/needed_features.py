"""The features of a run that a hub or site of a1609ed9 lacks. Such a machine then refuses the run."""

from __future__ import annotations

import math
import re
import sys
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.experiments.in_steps import has_local_steps
from roleml.experiments.short_form.choices.options import FEDERATED
from roleml.experiments.short_form.compiling.description import Description
from roleml.hub.at_user.object_source import OBJECTS_MODULE
from roleml.hub.site_rules.proposal import PEER, readings_in, reconstructs
from roleml.library.data.common.options import LOG_OPTIONS, REBATCHED_PARTS
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.optimizers import BASE_LR, takes_named_parameters
from roleml.library.rounds.schedules import is_on_demand
from roleml.names import SHORT_NAMES
from roleml.runs.config_reader import (
    class_of,
    element_of,
    find_step,
    is_class,
    options_of,
    roles_in,
    steps_of,
    type_of,
)
from roleml.runs.settings import settings as values_in
from roleml.shared.collections.nested import mapping_at, value_at


def needed_features(
    config: Mapping[str, Any], short: Any, *, has_weights: bool, sampled: Description | None = None
) -> list[str]:
    """Return the value of `Study.needs` for a complete configuration, and its short form if it has one.

    `sampled` has the facts that the submitter's sample has shown.
    """
    draws = sampled is not None and sampled.draws_without_workers
    roles = roles_in(config)
    models = [element_of(role, "model") for role in roles]
    choices = [ModelChoice.of_handwritten(model) for model in models if isinstance(model, Mapping)]
    algorithms = [options_of(role).get("algorithm") for role in roles]
    if sampled is not None:
        algorithms.append(sampled.method.algorithm)
    is_needed = {
        "reader": any(options.get("reader") for options in readings_in(roles)),
        "loader_workers": any(options.get("loader_workers") is not None for options in readings_in(roles)),
        "reread_streams": any(options.get("reread_streams") is not None for options in readings_in(roles)),
        "scale_pixels": any(options.get("scale_pixels") is not None for options in readings_in(roles)),
        "valid": any(options.get("valid") is not None for options in readings_in(roles)),
        "channel_axis": any(map(_has_channel_axis, readings_in(roles))),
        "groups in npz files": any(map(_groups_arrays, readings_in(roles))),
        "batch sizes of tests": any(options.get(REBATCHED_PARTS) for options in readings_in(roles)),
        "secret augmentation": any(_augments_records_without_workers(role, draws=draws) for role in roles),
        "stored streams": sampled is not None and sampled.needs_stored_streams,
        "test_only": any(is_class(role, "tester") for role in roles),
        "schedules": any(_has_schedules(options_of(role)) for role in roles),
        "schedules on demand": any(is_on_demand(each.value) for each in values_in(config)),
        "named parameters": any(map(_has_optimizer_with_names, models)),
        "validate_every": any("validate_every" in options_of(role) for role in roles),
        "scores of images": _sums_scores_of_images(roles),
        "open runs": bool(value_at(config, "fleet", "open")),
        "by_age": any(class_of(role) == PEER and options_of(role).get("by_age") for role in roles),
        "local layers": any(
            _keeps_whole_layers(options_of(role).get("algorithm"), sampled) for role in roles
        ),
        "has_personal_model": sampled is not None and _declares_personal_model(sampled.method.algorithm),
        "personalize_copy": any(map(_personalizes, algorithms)),
        "reset_optimizer": any(map(_resets_optimizer, roles)),
        "answers and messages": any(map(_reads_conversations, readings_in(roles))),
        "windows": any(options.get("window") for options in readings_in(roles)),
        **{name: any(name in options for options in readings_in(roles)) for name in LOG_OPTIONS},
        "calibrate": any(options.get("calibrate") for options in readings_in(roles)),
        "threshold_without_anomalies": any(
            options.get("threshold_without_anomalies") is not None for options in readings_in(roles)
        ),
        "learning without labels": any(map(_learns_without_labels, roles)),
        "nesterov": _sets_nesterov_of_fedavgm(config),
        "weights": has_weights,
        "deliver_as": value_at(config, "fleet", "deliver_as") is not None,
        "objects": any(str(each.value).startswith(f"{OBJECTS_MODULE}.") for each in values_in(config)),
        **{name: True for model in choices for name in model.framework.needed_features(model.arguments)},
        "local_steps": has_local_steps(config),
    }
    features = [feature for feature, needed in is_needed.items() if needed]
    if sampled is not None:
        features += sampled.sample_features
    features += _later_round_options(value_at(short, FEDERATED) or {})
    if PEER in map(class_of, roles):  # the observer passes these on, also in a handwritten configuration
        for name in ("at_least", "deadline_s"):
            if any(options_of(role).get(name) for role in roles):
                features.append(name)
    return list(dict.fromkeys(features))


def sets_downloads(config: Mapping[str, Any]) -> bool:
    """Return True if a role of the library gets `downloads`. Other classes may have such an option too.

    This is not among the `needed_features`, since only the hub needs it: earlier sites get whole models.
    """
    names = [class_of(role) for role in roles_in(config) if "downloads" in options_of(role)]
    return any(name in SHORT_NAMES or name.startswith("roleml.") for name in names)


def _sets_nesterov_of_fedavgm(config: Mapping[str, Any]) -> bool:
    """Return True if the library's FedAvgM gets `nesterov`. Other classes may have such an option too."""
    values = {each.path: each.value for each in values_in(config)}
    names = [values.get((*path[:-2], "type")) for path in values if path[-2:] == ("options", "nesterov")]
    return any(re.fullmatch(r"(roleml\..+\.)?fedavgm", str(name).lower()) for name in names)


def _has_channel_axis(reading: Mapping[str, Any]) -> bool:
    """Return True if data have the option `channel_axis`, or a schema with scales for another axis."""
    return reading.get("channel_axis") is not None or "channel_axis" in mapping_at(reading, "schema")


def _groups_arrays(reading: Mapping[str, Any]) -> bool:
    """Return True if `group` is the key of an `.npz` file. Other images may come with columns."""
    if not reading.get("group"):
        return False
    shape = value_at(reading, "schema", "shape") or ()
    are_arrays = len(shape) not in (0, 3) and not value_at(reading, "schema", "inputs")
    return are_arrays or str(reading.get("source")).lower().endswith(".npz")


def _learns_without_labels(role: Any) -> bool:
    """Return True if a role reconstructs its data, or leads the study before such a training."""
    is_study = class_of(role) == "statistics-server" and "measures_numbers" in options_of(role)
    return is_study or any(map(reconstructs, readings_in(role)))


def _reads_conversations(reading: Mapping[str, Any]) -> bool:
    """Return True if data have answers or messages. A handwritten configuration may have no schema."""
    if reading.get("schema"):
        return bool(value_at(reading, "schema", "conversations"))
    return reading.get("task") == "text" and bool(reading.get("target"))


def _keeps_whole_layers(algorithm: Any, sampled: Description | None) -> bool:
    """Return True if an algorithm's option `local` names a layer that earlier releases would send."""
    local = options_of(algorithm).get("local")
    if not isinstance(local, str | list | tuple):
        return False
    from roleml.library.algorithms.fedbn import FedBN  # needs NumPy

    return FedBN(local).names_whole_layers(None if sampled is None else sampled.parameter_names)


def _declares_personal_model(spec: Any) -> bool:
    """Return True for a user's algorithm with `has_personal_model`, which earlier releases would ignore."""
    if "." not in type_of(spec):
        return False
    from roleml.library.algorithms import registry  # needs NumPy

    algorithm = registry.make_algorithm(spec)
    is_declared = algorithm.has_personal_model is True and registry.is_validated_by_clients(algorithm)
    return is_declared and algorithm.spec["type"] not in registry.ALGORITHMS


def _personalizes(spec: Any) -> bool:
    """Return True for a user's algorithm that trains before tests, which earlier releases would not do."""
    dotted_name = value_at(spec, "type") or spec
    module, _, name = str(dotted_name).rpartition(".")  # the check of the run has imported the module
    cls = getattr(dotted_name, "value", getattr(sys.modules.get(module), name, None))
    if not isinstance(cls, type):
        return False
    from roleml.library.algorithms import Algorithm, registry  # needs NumPy

    has_method = issubclass(cls, Algorithm) and cls.personalize_copy is not Algorithm.personalize_copy
    return has_method and registry.personalizes(registry.make_algorithm(spec))


def _resets_optimizer(role: Any) -> bool:
    """Return True if a trainer of the library has this option. Other classes may have such an option too."""
    is_trainer = is_class(role, "epoch") or is_class(role, "record-trainer")
    return is_trainer and "reset_optimizer" in options_of(role)


def _sums_scores_of_images(roles: list[Any]) -> bool:
    """Return True if a sum has the errors of target images, which earlier sites keep by pixel."""
    is_summed = any(
        {"mae", "rmse", "r2"} & set(options_of(role).get("scores") or ())
        and (is_class(role, "tester") or find_step("secure-sum", steps_of([role])) is not None)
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


def _augments_records_without_workers(role: Any, *, draws: bool) -> bool:
    """Return True if an earlier site would augment protected records with the run's public seed."""
    return is_class(role, "record-trainer") and any(
        (draws or options.get("augment")) and not options.get("loader_workers")
        for options in readings_in(role)
    )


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
    if options.get("merger") is not None or type_of(options.get("algorithm")) == "krum":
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
