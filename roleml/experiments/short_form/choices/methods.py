"""The translation of `algorithm`, `updates`, `downloads`, `clip` and `epsilon` to options of roles."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.library.algorithms import ALGORITHMS
from roleml.library.algorithms.fedbn import FEDPER_ADVICE
from roleml.library.architectures.registry import ARCHITECTURES, OTHER_NAMES
from roleml.library.mergers.robust import RobustMerger, least_models
from roleml.library.mergers.server import OPTIMIZERS, make_optimizer
from roleml.library.updates.downloads import read_downloads
from roleml.library.updates.model_change import why_not_for_downloads
from roleml.library.updates.pipeline import STEPS, StepSpec, read_steps
from roleml.library.updates.step import Stage
from roleml.shared.errors import option_error, reading_option
from roleml.shared.importing import as_definition
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

UPDATES: dict[str, list[Any]] = {
    "small": [{"top-k": {"share": 0.1}}, "int8"],
    "tiny": [{"top-k": {"share": 0.01}}, "int8"],
}
"""The names that stand for several steps."""
#: mergers that can be named as the algorithm
ROBUST = ("median", "trimmed-mean", "krum")
#: the name of the default merger, the weighted mean
AVERAGE = "average"


def algorithm_spec_of(plan: PlanOptions) -> Any:
    """Translate the training option `algorithm`, such as "fedprox", to the coordinator's option of that name.

    A server optimiser or a merger gives "fedavg", and is a part of `merging_of`.

    Raises:
        ValueError, TypeError: the algorithm is unknown.
    """
    name, spec = _parse_typed_option(plan, "algorithm")
    if name in (*OPTIMIZERS, *ROBUST):
        return "fedavg"
    if name not in ALGORITHMS and "." not in name:
        hint = did_you_mean(name, [*ALGORITHMS, *OPTIMIZERS, *ROBUST], list_all_up_to=20)
        architecture = OTHER_NAMES.get(name, name)
        if architecture in ARCHITECTURES:
            hint = f"; write 'architecture: {architecture}' instead"
        elif name == "fedper":
            hint = f"; {FEDPER_ADVICE}"
        raise option_error("algorithm", f"is {name!r}, which is unknown{hint}")
    if name not in ALGORITHMS and not isinstance(as_definition(name), type):
        raise option_error(
            "algorithm",
            "is one object, and each client needs its own; write {type: Mine, options: ...}",
            TypeError,
        )
    return spec


def merging_of(plan: PlanOptions) -> dict[str, Any]:
    """Return the aggregator's `optimizer` and `merger`, as far as the training's options name them.

    For example, the algorithm "fedadam" gives `{"optimizer": "fedadam"}`. "median" gives
    `{"merger": "median"}`, both as the option `merger` and as `algorithm`.
    """
    name, spec = _parse_typed_option(plan, "algorithm")
    merging = {}
    if name in OPTIMIZERS:
        make_optimizer(spec)  # validates its options
        merging["optimizer"] = spec
    elif name in ROBUST:
        plan.refuse({"merger"}, f"with the algorithm {name}, which is a merger itself")
        merging["merger"] = spec
    if plan.options.merger is not None and _parse_typed_option(plan, "merger")[1] != AVERAGE:
        merging["merger"] = _parse_merger(plan)
    return merging


def _parse_merger(plan: PlanOptions) -> Any:
    """Return the normalised training option `merger`. Raises ValueError unless it makes a robust merger."""
    name, spec = _parse_typed_option(plan, "merger")
    if name == AVERAGE:
        raise option_error("merger", f"is {AVERAGE}, which has no options; remove them")
    if name not in ROBUST and "." not in name:
        hint = did_you_mean(name, [AVERAGE, *ROBUST], list_all_up_to=5)
        if name in ("mean", "weighted-average"):
            hint = f"; write {AVERAGE!r} for the weighted mean"
        raise option_error("merger", f"is {name!r}, which is unknown{hint}")
    cls = as_definition(name)
    if not (isinstance(cls, type) and issubclass(cls, RobustMerger)):
        raise option_error("merger", f"is {name}; write a subclass of RobustMerger, or a name such as median")
    try:
        least_models(spec)
    except (TypeError, ValueError) as error:
        raise option_error("merger", f"has wrong options: {error}") from error
    return spec


def _parse_typed_option(plan: PlanOptions, option: str) -> tuple[str, Any]:
    """Return the name in the training option `algorithm` or `merger`, and the normalised option.

    The latter is `{"type": name, "options": ...}`, or only the name if there are no options.

    Raises:
        TypeError: the option has neither of these forms.
    """
    spec = getattr(plan.options, option)
    if isinstance(spec, Mapping):
        name = spec.get("type")
        options = spec.get("options")
    else:
        name = spec
        options = None
    if not isinstance(name, str) or (isinstance(spec, Mapping) and spec.keys() - {"type", "options"}):
        examples = {"algorithm": "fedprox, options: {mu: 0.1}", "merger": "krum, options: {f: 2}"}
        raise option_error(option, f"is {spec!r}; write a name, or {{type: {examples[option]}}}", TypeError)
    if "." not in name:
        name = name.lower()
    if options:
        return name, {"type": name, "options": options}
    return name, name


def takes_optimizer(plan: PlanOptions) -> bool:
    """Return True if the user's training function, the option `fit`, has a parameter `optimizer`.

    Raises:
        TypeError: the function needs other arguments.
    """
    signature = signature_of(as_definition(plan.options.fit))
    has_optimizer = "optimizer" in signature.parameters
    try:
        if has_optimizer:
            signature.bind(None, None, optimizer=None)
        else:
            signature.bind(None, None)
    except TypeError as error:
        raise option_error(
            "fit",
            f"is called with the model, the batches and an optional 'optimizer': {error}; set other "
            "arguments with functools.partial",
            TypeError,
        ) from None
    return has_optimizer


def steps_of(plan: PlanOptions, *, of_changes: bool = True) -> list[Any]:
    """Return the steps that process a client's update, such as clipping, noise and compression, in order.

    They follow from the training options `updates`, `clip` and `epsilon`. With `of_changes`, the step `delta`
    is added before any others, so that they work on the change of the weights.
    """
    options = plan.options
    steps = _written_steps("updates", options.updates, suggested=list(STEPS))
    if options.of not in ("clients", "records"):
        raise option_error("of", f"is {options.of!r}; write clients or records")
    protects_clients = options.of == "clients"  # else the trainers clip and add the noise
    if protects_clients and (options.clip or (options.epsilon and Stage.CLIP not in map(_stage, steps))):
        steps.append({"clip": {"norm": options.clip or 1.0}})
    if options.epsilon and protects_clients:
        steps.append({"noise": {"epsilon": options.epsilon, "delta": options.delta}})
    elif not options.epsilon and protects_clients:  # else `dp_sgd_options` asks for a budget
        plan.refuse({"delta", "of"}, "without 'epsilon'")
    steps.sort(key=_stage)
    with reading_option("updates"):
        read_steps(steps)
    return with_delta(steps) if of_changes else steps


def downloads_of(plan: PlanOptions, updates: list[Any]) -> list[Any]:
    """Return the steps that compress the change of the server's model, in order, given those for `updates`.

    Raises:
        ValueError, TypeError: a step is unknown, or is not for downloads.
    """
    suitable = [name for name, cls in STEPS.items() if not why_not_for_downloads(StepSpec(name, cls, {}))]
    steps = _written_steps("downloads", plan.options.downloads, suggested=suitable)
    with reading_option("downloads"):
        read_downloads(steps, read_steps(updates))
        read_steps(steps)  # also with `delta`, which `read_downloads` leaves out
    return with_delta(steps)


def _written_steps(option: str, value: Any, suggested: list[str]) -> list[Any]:
    """Return the steps of `updates` or `downloads` in order, also those for names such as "small".

    The error about an unknown name offers the `suggested` steps.
    """
    if value is False or value in ("none", "None"):
        raise option_error(option, f"is {value!r}; for no compression, leave it out, or write []")
    steps = []
    for step in value if isinstance(value, list) else [value]:
        if isinstance(step, str):
            if step not in {*UPDATES, *STEPS} and "." not in step:
                hint = did_you_mean(step, [*UPDATES, *suggested], list_all_up_to=20)
                raise option_error(option, f"has {step!r}, which is unknown{hint}")
            steps += UPDATES.get(step, [step])
        elif step is not None:
            steps.append(step)
    with reading_option(option):
        return sorted(steps, key=_stage)


def with_delta(steps: list[Any]) -> list[Any]:
    """Add the step `delta`, so that the other steps, if there are any, work on the change of the weights."""
    if steps and Stage.CHANGE not in map(_stage, steps):
        return sorted([*steps, "delta"], key=_stage)
    return steps


def _stage(step: Any) -> Stage:
    """Return the stage of the update pipeline to which a configured step, such as "int8", belongs."""
    return read_steps([step])[0].cls.stage
