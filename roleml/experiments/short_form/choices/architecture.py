"""The option `architecture` of a training, and the features that the other options need from it."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.library.algorithms import Algorithm
from roleml.library.architectures import (
    ARCHITECTURES,
    Architecture,
    make_architecture,
)
from roleml.library.architectures.base import PARTICIPATION_FEATURES, is_supported
from roleml.library.declarations import declared
from roleml.library.updates.pipeline import read_steps
from roleml.library.updates.step import Stage
from roleml.shared.errors import option_error

_FEATURE_BY_STAGE = {
    Stage.CLIP: "clip",
    Stage.NOISE: "noise",
    Stage.SELECT: "selection",
    Stage.SUM: "secure-sum",
}


def architecture_of(plan: PlanOptions, features: Iterable[tuple[str, str]]) -> Architecture:
    """Create the `Architecture` that the training's option `architecture` names, such as "gossip".

    `features` are the `used_features` of the training.

    Raises:
        ValueError, TypeError: the option is invalid, or the architecture does not support another option.
    """
    try:
        architecture = make_architecture(plan.options.architecture)
    except (ValueError, TypeError) as error:
        raise option_error("architecture", f"is wrong: {error}", type(error)) from error
    for feature, option in features:
        if not is_supported(architecture, feature):
            raise _unsupported_feature_error(architecture, feature, option, plan.given[option])
    return architecture


def _unsupported_feature_error(
    architecture: Architecture, feature: str, option: str, value: Any
) -> Exception:
    """Build the error for an option that needs a feature which the architecture does not support."""
    if not isinstance(value, str):
        value = json.dumps(value)
    reason = architecture.reasons.get(
        feature, f"its class does not support that ({feature!r} is not in 'supports')"
    )
    remedy = "Remove it"
    if (feature, option) == ("noise", "epsilon") and "records" in architecture.supports:
        remedy = "Add 'of: records' to protect single records"
    supporting = [name for name, cls in ARCHITECTURES.items() if is_supported(cls, feature)]
    alternatives = " or ".join(filter(None, [", ".join(supporting[:-1]), supporting[-1]]))
    name = architecture_name(architecture)
    return option_error(
        option, f"is {value}, which does not work in {name}: {reason}. {remedy}, or use {alternatives}"
    )


def used_features(
    plan: PlanOptions, algorithm: Algorithm, merging: Mapping[str, Any], steps: list[Any]
) -> Iterator[tuple[str, str]]:
    """Yield `(feature, option)` for each feature that the architecture must support for this training.

    For example, the option `epsilon` yields `("noise", "epsilon")`. The features are those of `FEATURES`. The
    most restrictive ones come first, since only the first unsupported one is reported.
    """
    options = plan.options
    if options.script:
        yield "script", "script"
    if options.epsilon:
        yield "records" if options.of == "records" else "noise", "epsilon"
    if options.clip and options.of == "clients":
        yield "clip", "clip"
    for spec in read_steps(steps)[::-1]:
        if "updates" not in plan.given:
            continue
        if spec.cls.private:
            yield "noise", "updates"
        else:
            yield _FEATURE_BY_STAGE.get(spec.cls.stage, "rounding"), "updates"
    if options.downloads:
        yield "downloads", "downloads"
    if declared(algorithm, "acts_at_server") or algorithm.reports is True or algorithm.partial is True:
        yield "server-algorithm", "algorithm"
    elif algorithm.options():
        yield "client-algorithm", "algorithm"
    for name in merging:
        if name == "merger" and options.merger is not None:
            yield "merger", "merger"
        else:
            yield name, "algorithm"
    for option, feature in PARTICIPATION_FEATURES.items():
        if getattr(options, option):
            yield feature, option


def architecture_name(architecture: Architecture) -> str:
    """Return the registered name of an architecture, such as "gossip", or else the name of its class."""
    cls = type(architecture)
    return next((name for name, registered in ARCHITECTURES.items() if registered is cls), cls.__name__)
