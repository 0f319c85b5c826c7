"""The translation of the options `algorithm`, `updates`, `clip` and `epsilon` to options of roles."""

from __future__ import annotations

import inspect
from collections.abc import Mapping
from typing import Any, NamedTuple

from roleml.experiments.short_form.data_facts import DataFacts
from roleml.experiments.short_form.plan_options import PlanOptions
from roleml.library.algorithms import ALGORITHMS, make_algorithm
from roleml.library.algorithms.fedbn import FEDPER_ADVICE
from roleml.library.architectures.base import Architecture
from roleml.library.architectures.registry import ARCHITECTURES, OTHER_NAMES
from roleml.library.architectures.server import aggregator_role
from roleml.library.frameworks.table import framework_of
from roleml.library.mergers.robust import RobustMerger, least_models, merger_factory
from roleml.library.mergers.server import OPTIMIZERS, make_optimizer
from roleml.library.models.optimizers import STEP_OPTIONS
from roleml.library.rounds.merger_rules import conflict_with_steps
from roleml.library.rounds.participation import Participation
from roleml.library.updates.pipeline import STEPS, Pipeline, read_steps
from roleml.library.updates.step import Stage
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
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


class Method(NamedTuple):
    """The parts of a configuration that an algorithm decides."""

    aggregator: dict[str, Any]
    #: the coordinator's option
    algorithm: Any = "fedavg"
    #: the algorithm that the clients have to allow, if it is the user's own
    own: str | None = None


def method_of(plan: PlanOptions) -> Method:
    """Translate the training option `algorithm`, such as "fedprox", to the settings of the roles.

    Raises:
        ValueError, TypeError: the algorithm is unknown, or does not work with the user's `script` or `fit`.
    """
    name, spec = _parse_typed_option(plan, "algorithm")
    merging = merging_of(plan)
    if name in (*OPTIMIZERS, *ROBUST):
        return Method(aggregator_role(**merging))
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
    if make_algorithm(spec).needs_hooks:
        changes = f"'algorithm' is {name}, which changes each step of the optimiser"
        if plan.options.script:
            raise ValueError(f"{changes}, and a script makes these itself; use fedavg or fedadam")
        if plan.options.fit and not takes_optimizer(plan):
            raise ValueError(f"{changes}; give 'fit' the parameter 'optimizer', and train with it")
    return Method(aggregator_role(**merging), spec, None if name in ALGORITHMS else name)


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
    if plan.options.merger not in (None, AVERAGE):
        merging["merger"] = _parse_merger(plan)
    return merging


def _parse_merger(plan: PlanOptions) -> Any:
    """Return the normalised training option `merger`. Raises ValueError unless it makes a robust merger."""
    name, spec = _parse_typed_option(plan, "merger")
    if name not in ROBUST and "." not in name:
        hint = did_you_mean(name, [AVERAGE, *ROBUST], list_all_up_to=5)
        if name in ("mean", "weighted-average", AVERAGE):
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


def participation_options(
    plan: PlanOptions, data: DataFacts, architecture: Architecture, steps: list[Any]
) -> dict[str, Any]:
    """Return the coordinator's options for its cohort, quorum and time limits; None for those not set.

    Raises:
        ValueError: they do not fit the number of clients, or the merger does not fit the update `steps`.
    """
    options = plan.options
    participation = Participation.from_options(vars(options))
    if not data.on_sites:  # the number of real sites is not known yet
        shape = architecture.round_shape()
        minimum = least_models(merging_of(plan).get("merger")) if shape == "own" else 1
        if shape not in ("groups", "neighbours"):  # else the shares are not of all clients
            participation.require_possible(data.clients, minimum)
    make_merger = merger_factory(merging_of(plan).get("merger"))
    if make_merger is not None:
        conflict = conflict_with_steps(type(make_merger()), Pipeline(steps))
        if conflict:
            reason = conflict.partition(";")[0]
            if options.merger is None:
                raise option_error("algorithm", f"does not fit: {reason}; use the algorithm 'fedavg'")
            raise option_error("merger", f"does not fit: {reason}; remove it")
    found = {
        **vars(participation),
        "wait_for_lost": options.wait_for_lost,
        "max_seconds": options.max_seconds,
    }
    if "per-round" in architecture.supports:  # its own roles select the clients
        found["per_round"] = None
    return found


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
    signature = inspect.signature(as_definition(plan.options.fit))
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
    if isinstance(options.updates, list):
        requested = options.updates
    else:
        requested = [options.updates]
    steps = []
    for step in requested:
        if isinstance(step, str):
            if step not in {*UPDATES, *STEPS} and "." not in step:
                hint = did_you_mean(step, [*UPDATES, *STEPS], list_all_up_to=20)
                raise option_error("updates", f"has {step!r}, which is unknown{hint}")
            steps += UPDATES.get(step, [step])
        elif step is not None:
            steps.append(step)
    if options.of not in ("clients", "records"):
        raise option_error("of", f"is {options.of!r}; write clients or records")
    protects_clients = options.of == "clients"  # else the trainers clip and add the noise
    if protects_clients and (options.clip or (options.epsilon and Stage.CLIP not in map(_stage, steps))):
        steps.append({"clip": {"norm": options.clip or 1.0}})
    if options.epsilon and protects_clients:
        steps.append({"noise": {"epsilon": options.epsilon, "delta": options.delta}})
    elif not options.epsilon and protects_clients:  # else `record_options` asks for a budget
        plan.refuse({"delta", "of"}, "without 'epsilon'")
    if of_changes and steps and Stage.CHANGE not in map(_stage, steps):
        steps.append("delta")
    return sorted(steps, key=_stage)


def with_wide_secure_sum(steps: list[Any]) -> list[Any]:
    """Give a secure sum room for weights in the unit of a target, unless it has `bits` or `limit`.

    The further bits all raise the limit, so the sum rounds as finely as by default.
    """
    widened = []
    for step, spec in zip(steps, read_steps(steps), strict=True):
        if spec.name == "secure-sum" and {"bits", "limit"}.isdisjoint(spec.options):
            widened.append({spec.name: {**spec.options, "bits": 64, "limit": 2**36}})
        else:
            widened.append(step)
    return widened


def record_options(plan: PlanOptions, method: Method, model: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the trainers' options for record-level differential privacy (DP-SGD), as in `of: records`.

    Raises:
        ValueError: `epsilon` is missing, or the model, the algorithm or another option rules out DP-SGD.
    """
    options = plan.options
    algorithm = make_algorithm(method.algorithm)
    if options.epsilon is None:
        raise option_error("of", "needs a budget; add 'epsilon: 8'")
    if options.script or options.fit or model is None or not framework_of(model["class"]).protects_records:
        raise option_error(
            "of", "is records, which needs a torch module as 'model', and neither 'fit' nor 'script'"
        )
    if algorithm.partial is True or algorithm.spec["type"] == "ditto" or method.own:
        raise option_error(
            "algorithm", "may use records outside of the protected training; try fedavg or fedprox"
        )
    plan.refuse({"shuffle", "drop_last", "prefetch"}, "with 'of: records', which draws each batch at random")
    epochs = plan.total_epochs
    return {"epsilon": options.epsilon, "delta": options.delta, "epochs": epochs, "norm": options.clip or 1.0}


def _stage(step: Any) -> Stage:
    """Return the stage of the update pipeline to which a configured step, such as "int8", belongs."""
    return read_steps([step])[0].cls.stage


def refuse_unused_training_options(plan: PlanOptions) -> None:
    """Raise ValueError for an option that the training loop would ignore, such as `lr` with a `script`."""
    if plan.options.script:
        plan.refuse(
            {"epochs", "local_steps", "lr", "optimizer", "fit", *STEP_OPTIONS},
            "with 'script', which trains in its own way",
        )
    else:
        plan.refuse({"script_args", "launcher"}, "without 'script'")
    if plan.options.local_steps is not None:
        plan.refuse({"epochs"}, "with 'local_steps', which sets the length of a round")
    if plan.options.fit:
        plan.refuse(STEP_OPTIONS, "with 'fit', which makes its own steps")
    if plan.options.stack > 1:
        plan.refuse(STEP_OPTIONS, "with 'stack', which makes plain steps")
    if plan.options.fit and not takes_optimizer(plan):
        plan.refuse({"lr", "optimizer"}, "unless 'fit' has the parameter 'optimizer'")
