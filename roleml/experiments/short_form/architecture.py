"""The option `architecture`: what it is given, what it refuses, and the actors that it returns."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any

from roleml.experiments.short_form.description import coordinating_actor
from roleml.experiments.short_form.methods import merging_of, method_of, steps_of
from roleml.experiments.short_form.plan import Plan
from roleml.library.algorithms import make_algorithm
from roleml.library.architectures import (
    ARCHITECTURES,
    Architecture,
    ClientNames,
    Coordinator,
    Setup,
    make_architecture,
)
from roleml.library.compat import declared
from roleml.library.conductor.helpers import match_actors
from roleml.library.rounds.baselines import ALONE, POOLED
from roleml.library.trainers.alone import LoneTrainer
from roleml.library.updates.pipeline import read_steps
from roleml.library.updates.step import Stage
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition

__all__ = [
    "architecture_of",
    "clients_of",
    "layout_of",
    "refuse_other_trainers",
    "used_features",
    "with_baselines",
]

Config = dict[str, Any]

_OF_STAGES = {
    Stage.CLIP: "clip",
    Stage.NOISE: "noise",
    Stage.SELECT: "selection",
    Stage.SUM: "secure-sum",
}
_KEYS = ("profiles", "roles", "relationship_rules", "relationships", "fleet")


def architecture_of(plan: Plan) -> Architecture:
    """Return the architecture. Raises ValueError or TypeError if it is invalid, or refuses an option."""
    try:
        found = make_architecture(plan.options.architecture)
    except (ValueError, TypeError) as error:
        raise option_error("architecture", f"is wrong: {error}", type(error)) from error
    for feature, option in used_features(plan):
        if feature not in found.supports:
            value = plan.given[option]
            shown = value if isinstance(value, str) else json.dumps(value)
            reason = found.reasons.get(feature, f"its class does not list {feature!r} in 'supports'")
            others = [name for name, each in ARCHITECTURES.items() if feature in each.supports]
            instead = "Remove it"
            if (feature, option) == ("noise", "epsilon") and "records" in found.supports:
                instead = "Add 'of: records' to protect single records"
            raise option_error(
                option,
                f"is {shown}, which does not work in {_name(found)}: {reason}. {instead}, or use "
                + " or ".join(filter(None, [", ".join(others[:-1]), others[-1]])),
            )
    return found


def used_features(plan: Plan) -> Iterator[tuple[str, str]]:
    """Yield the `FEATURES` of a training, each with the option that asks for it. The gravest come first."""
    options, method = plan.options, method_of(plan)
    if options.script:
        yield "script", "script"
    if options.epsilon:
        yield "records" if options.of == "records" else "noise", "epsilon"
    if options.clip and options.of == "clients":
        yield "clip", "clip"
    for spec in read_steps(steps_of(plan, of_changes=False))[::-1]:
        if "updates" in plan.given:
            yield "noise" if spec.cls.private else _OF_STAGES.get(spec.cls.stage, "rounding"), "updates"
    algorithm = make_algorithm(method.algorithm)
    if declared(algorithm, "acts_at_server") or algorithm.reports is True or algorithm.partial is True:
        yield "server-algorithm", "algorithm"
    elif algorithm.options():
        yield "client-algorithm", "algorithm"
    yield from ((name, "algorithm") for name in merging_of(plan))
    if options.per_round is not None:
        yield "per-round", "per_round"


def clients_of(plan: Plan) -> ClientNames:
    if not plan.share:
        return ClientNames(None)
    if plan.data is not None and plan.data.parts.natural and plan.data.clients[0] != "0":
        return ClientNames(list(plan.data.clients))
    return ClientNames([f"client{i + 1}" for i in range(plan.clients)])


def layout_of(architecture: Architecture, setup: Setup) -> Config:
    """Return the actors, roles and relationships of an architecture. Raises ValueError if it has none."""
    name = _name(architecture)
    try:
        layout: object = architecture.build(setup)
    except ValueError as error:
        raise option_error("architecture", f"is {name}: {error}") from error
    if not isinstance(layout, Mapping) or layout.keys() - set(_KEYS) or "roles" not in layout:
        raise option_error(
            "architecture", f"is {name}, whose 'build' must return a dict of {', '.join(_KEYS)}"
        )
    if not (actor := coordinating_actor(layout["roles"])):
        raise option_error(
            "architecture", f"is {name}, whose 'build' must give one actor the role 'coordinator'"
        )
    if _lacks_clients(layout, actor):
        rule = {actor: {"client": f"{ClientNames.ALL}/trainer"}}
        raise option_error(
            "architecture", f"is {name}, whose coordinator has no clients; add 'relationship_rules': {rule}"
        )
    # only standing devices may be too few
    return {
        key: each for key, each in layout.items() if each and (key != "fleet" or setup.clients.names is None)
    }


def _lacks_clients(layout: Mapping[str, Any], actor: str) -> bool:
    """Tell whether a `Coordinator` would wait forever, since it lacks the relationship `client`."""
    rules = layout.get("relationship_rules") or {}
    if value_at(layout, "relationships", actor, "client") or any(
        each.get("client") and match_actors([actor], pattern) for pattern, each in rules.items()
    ):
        return False
    name = value_at(layout["roles"], actor, "coordinator", "class")
    cls = as_definition(name) if "." in str(name) else name
    return isinstance(cls, type) and issubclass(cls, Coordinator)


def with_baselines(layout: Config, setup: Setup) -> Config:
    """Return a layout with the trainers of the baselines: one beside each client's, and one with all data."""
    actor = coordinating_actor(layout["roles"])
    roles = {**layout["roles"]}

    def alone(trainer: Mapping[str, Any]) -> Config:
        model = {
            key: each for key, each in setup.elements["model"].items() if not key.startswith("serializer")
        }
        return {
            "class": Setup.role(LoneTrainer)["class"],
            "callers": actor,
            "impl": {**trainer["impl"], "model": model},
        }

    roles[ClientNames.ALL] = {**roles[ClientNames.ALL], ALONE: alone(setup.client_role)}
    if setup.pooled_role is None:
        return {**layout, "roles": roles}
    rules = layout.get("relationship_rules", {})
    return {
        **layout,
        "profiles": [*layout["profiles"], {"name": POOLED}],
        "roles": {**roles, POOLED: {ALONE: alone(setup.pooled_role)}},
        "relationship_rules": {**rules, actor: {**rules.get(actor, {}), POOLED: f"{POOLED}/{ALONE}"}},
    }


def refuse_other_trainers(layout: Config, changes: Any) -> None:
    """Raise ValueError if the key `roles` changes the clients' trainers, and not those of the baselines."""
    roles, changes = layout["roles"], changes if isinstance(changes, Mapping) else {}
    copies = [(actor, role) for actor in roles for role in (ALONE, "trainer") if role in roles[actor]]
    left = [
        each for each in copies if each != (ClientNames.ALL, "trainer") and value_at(changes, *each) is None
    ]
    if left and any(value_at(each, "trainer") is not None for each in changes.values()):
        names = " and ".join("/".join(each) for each in left)
        raise ValueError(
            f"the key 'roles' changes a trainer, so a baseline would train otherwise; change {names} too"
        )


def _name(architecture: Architecture) -> str:
    cls = type(architecture)
    return next((name for name, each in ARCHITECTURES.items() if each is cls), cls.__name__)
