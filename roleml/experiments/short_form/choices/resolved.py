"""The choices of a training: the objects that its options name, which are made once for a run."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.experiments.short_form.choices.architecture import architecture_of, used_features
from roleml.experiments.short_form.choices.methods import (
    algorithm_spec_of,
    downloads_of,
    merging_of,
    steps_of,
    takes_optimizer,
    with_delta,
)
from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.library.algorithms import ALGORITHMS, Algorithm
from roleml.library.algorithms.registry import make_algorithm, personalizes
from roleml.library.architectures import Architecture
from roleml.library.models.optimizers import STEP_OPTIONS
from roleml.shared.errors import option_error


@dataclass(frozen=True, kw_only=True)
class Choices:
    """The method and the architecture of a training. They follow from its options, without data or model."""

    #: the coordinator's option `algorithm`
    algorithm_spec: Any
    #: only for questions. An algorithm has state, so each role makes its own from `algorithm_spec`.
    algorithm: Algorithm
    #: the name that the clients have to allow, if the algorithm is the user's own
    own_algorithm: str | None
    #: the aggregator's `optimizer` and `merger`, as far as the options name them
    merging: Mapping[str, Any]
    #: the steps that process each update, such as clipping and compression, in their order
    steps: list[Any]
    #: the steps that compress the change of the server's model
    downloads: list[Any]
    architecture: Architecture
    #: those of the architectures' `FEATURES` that the training uses
    features: frozenset[str]
    #: True if the user has a function `fit` with the parameter `optimizer`
    fit_takes_optimizer: bool


def resolve_choices(plan: PlanOptions) -> Choices:
    """Make the objects that the options of a training name. This may import the user's code.

    Raises:
        ValueError, TypeError: a name is unknown, or the options do not fit each other.
    """
    merging = merging_of(plan)
    spec = algorithm_spec_of(plan)
    name = spec["type"] if isinstance(spec, Mapping) else spec
    algorithm = make_algorithm(spec)
    fit_takes_optimizer = bool(plan.options.fit) and takes_optimizer(plan)
    if algorithm.needs_hooks:
        changes = f"'algorithm' is {name}, which changes each step of the optimiser"
        if plan.options.script:
            raise ValueError(f"{changes}, and a script makes these itself; use fedavg or fedadam")
        if plan.options.fit and not fit_takes_optimizer:
            raise ValueError(f"{changes}; give 'fit' the parameter 'optimizer', and train with it")
    if personalizes(algorithm) and plan.options.script:
        raise option_error("algorithm", f"is {name}, which trains before each test; remove 'script'")
    steps = steps_of(plan, of_changes=False)
    features = list(used_features(plan, algorithm, merging, steps))
    architecture = architecture_of(plan, features)
    return Choices(
        algorithm_spec=spec,
        algorithm=algorithm,
        own_algorithm=None if name in ALGORITHMS else name,
        merging=merging,
        steps=with_delta(steps) if architecture.sends_changes else steps,
        downloads=downloads_of(plan, steps),
        architecture=architecture,
        features=frozenset(feature for feature, _ in features),
        fit_takes_optimizer=fit_takes_optimizer,
    )


def refuse_unused_training_options(plan: PlanOptions, choices: Choices) -> None:
    """Raise ValueError for an option that the training loop would ignore, such as `lr` with a `script`."""
    of_optimizer = {"lr", "optimizer", "reset_optimizer"}
    if plan.options.script:
        plan.refuse(
            {"epochs", "local_steps", "fit", *of_optimizer, *STEP_OPTIONS},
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
    if plan.options.fit and not choices.fit_takes_optimizer:
        plan.refuse(of_optimizer, "unless 'fit' has the parameter 'optimizer'")
