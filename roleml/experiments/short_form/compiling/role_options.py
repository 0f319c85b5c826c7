"""The options of the generated roles for participation, secure sums and the noise for records."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.choices.plan_options import PlanOptions
from roleml.experiments.short_form.choices.resolved import Choices
from roleml.experiments.short_form.compiling.data_facts import DataFacts
from roleml.library.algorithms.registry import has_personal_models
from roleml.library.frameworks.table import framework_of
from roleml.library.mergers.robust import least_models, merger_factory
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.sums.merger_rules import conflict_with_steps
from roleml.library.updates.pipeline import Pipeline, read_steps
from roleml.shared.errors import option_error


def participation_options(
    plan: PlanOptions, choices: Choices, data: DataFacts, steps: list[Any]
) -> dict[str, Any]:
    """Return the coordinator's options for its cohort, quorum and time limits; None for those not set.

    Raises:
        ValueError: they do not fit the number of clients, or the merger does not fit the update `steps`.
    """
    options = plan.options
    participation = Participation.from_options(vars(options))
    if not data.on_sites:  # the number of real sites is not known yet
        shape = choices.architecture.round_shape()
        minimum = least_models(choices.merging.get("merger")) if shape == "own" else 1
        if shape not in ("groups", "neighbours"):  # else the shares are not of all clients
            participation.require_possible(data.clients, minimum)
    make_merger = merger_factory(choices.merging.get("merger"))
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
    if "per-round" in choices.architecture.supports:  # its own roles select the clients
        found["per_round"] = None
    return found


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


def dp_sgd_options(plan: PlanOptions, choices: Choices, model: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the trainers' options for record-level differential privacy (DP-SGD), as in `of: records`.

    Raises:
        ValueError: `epsilon` is missing, or the model, the algorithm or another option rules out DP-SGD.
    """
    options = plan.options
    algorithm = choices.algorithm
    if options.epsilon is None:
        raise option_error("of", "needs a budget; add 'epsilon: 8'")
    if options.script or options.fit or model is None or not framework_of(model["class"]).protects_records:
        raise option_error(
            "of", "is records, which needs a torch module as 'model', and neither 'fit' nor 'script'"
        )
    if has_personal_models(algorithm) or choices.own_algorithm:
        raise option_error(
            "algorithm", "may use records outside of the protected training; try fedavg or fedprox"
        )
    plan.refuse({"shuffle", "drop_last", "prefetch"}, "with 'of: records', which draws each batch at random")
    epochs = plan.total_epochs
    return {"epsilon": options.epsilon, "delta": options.delta, "epochs": epochs, "norm": options.clip or 1.0}
