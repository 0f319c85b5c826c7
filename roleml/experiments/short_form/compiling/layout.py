"""The actors that an architecture lays out, their check, and the further trainers for baselines.

A *layout* is the result of `Architecture.build`: a dict with `profiles`, `roles` and relationships, as in a
run configuration.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from roleml.experiments.short_form.choices.architecture import architecture_name
from roleml.experiments.short_form.compiling.description import coordinating_actor
from roleml.library.architectures import Architecture, ClientNames, Coordinator, Setup
from roleml.library.architectures.registry import ARCHITECTURES
from roleml.library.conductor.helpers import match_actors
from roleml.library.frameworks.table import ModelChoice
from roleml.library.models.optimizers import LOCAL_STEPS
from roleml.library.rounds.applied_options import withheld
from roleml.library.rounds.results.baselines import ALONE, POOLED
from roleml.library.trainers.alone import LoneTrainer
from roleml.runs.settings import settings
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.signatures import signature_of

Config = dict[str, Any]

_LAYOUT_KEYS = ("profiles", "roles", "relationship_rules", "relationships", "fleet")


def layout_of(architecture: Architecture, setup: Setup) -> Config:
    """Call `architecture.build(setup)`, and return its actors, roles and relationships after checking them.

    Raises:
        ValueError: `build` fails or returns unknown keys, or its result lacks a coordinator with clients.
    """
    name = architecture_name(architecture)
    try:
        layout: object = architecture.build(setup)
    except ValueError as error:
        raise option_error("architecture", f"is {name}: {error}") from error
    if not isinstance(layout, Mapping) or layout.keys() - set(_LAYOUT_KEYS) or "roles" not in layout:
        raise option_error(
            "architecture", f"is {name}, whose 'build' must return a dict of {', '.join(_LAYOUT_KEYS)}"
        )
    actor = coordinating_actor(layout["roles"])
    if not actor:
        raise option_error(
            "architecture", f"is {name}, whose 'build' must give one actor the role 'coordinator'"
        )
    if _coordinator_lacks_clients(layout, actor):
        rule = {actor: {"client": f"{ClientNames.ALL}/trainer"}}
        raise option_error(
            "architecture", f"is {name}, whose coordinator has no clients; add 'relationship_rules': {rule}"
        )
    if type(architecture) not in ARCHITECTURES.values():
        rates = value_at(setup.options, "schedules", "lr")
        if rates and not any(type(it.value) is type(rates) and it.value == rates for it in settings(layout)):
            raise option_error(
                "architecture", f"is {name}, whose 'build' gives the schedule of 'lr' to no role"
            )
        for option in ("validate_every", "downloads"):
            if option in setup.options and option not in _words_in(layout):
                raise option_error("architecture", f"is {name}, whose 'build' gives {option!r} to no role")
        has_steps = value_at(setup.options, "schedules", LOCAL_STEPS)
        if has_steps and not any(it.names[-1] == LOCAL_STEPS for it in settings(layout)):
            raise option_error("architecture", f"is {name}, whose 'build' gives 'local_steps' to no role")
        resets = value_at(setup.client_role, "options", "reset_optimizer")
        if resets and "reset_optimizer" not in _words_in(layout):
            raise option_error("architecture", f"is {name}, whose 'build' gives 'reset_optimizer' to no role")
        layout = _with_check_of_options(layout, actor, setup, architecture)
    # `fleet` sets a minimum number of real sites, so a simulation does not need it
    return {
        key: value
        for key, value in layout.items()
        if value and (key != "fleet" or setup.clients.names is None)
    }


def _with_check_of_options(
    layout: Mapping[str, Any], actor: str, setup: Setup, architecture: Architecture
) -> Mapping[str, Any]:
    """Return a user's layout, whose coordinator on `actor` notices if it ignores an option only it has.

    Raises:
        ValueError: the architecture gives the run's merger or update steps to no role at all.
    """
    name = architecture_name(architecture)
    roles = layout["roles"]
    coordinator = roles[actor]["coordinator"]
    cls = value_at(coordinator, "class")
    if isinstance(cls, str) and "." in cls:
        cls = as_definition(cls)
    if not (isinstance(cls, type) and issubclass(cls, Coordinator)):
        return layout
    own = coordinator.get("options") or {}
    others = {
        f"{host}/{role}": value_at(config, "options")
        for host, hosted in roles.items()
        for role, config in hosted.items()
        if config is not coordinator
    }
    others["coordinator"] = {key: value for key, value in own.items() if key not in setup.options}
    elsewhere = _words_in(others)
    must_apply = []
    for option in ("updates", "merger", "per_round", "enough", "at_least", "deadline_s"):
        if option not in setup.options:
            continue
        words = _words_in({option: setup.options[option]}) - {"type", "options"}
        if not words.isdisjoint(elsewhere):
            continue
        if option in own:
            must_apply.append(option)
        elif option in ("updates", "merger") and words.isdisjoint(_words_in(roles)):
            raise option_error(
                "architecture", f"is {name}, whose 'build' gives the run's {option!r} to no role"
            )
        elif option not in ("updates", "merger") and not _has_value(others, setup.options[option]):
            must_apply.append(withheld(option, setup.options[option]))
    selects_itself = setup.per_round is not None and "per_round" not in setup.options
    if selects_itself and architecture.round_shape() not in ("turns", "groups"):  # these may ask all clients
        must_apply.append(withheld("per_round", setup.per_round))
    epochs = setup.options["epochs"]
    if epochs != 1 and elsewhere.isdisjoint(("epochs", "num_epochs")) and not _has_value(others, epochs):
        must_apply.append("epochs" if "epochs" in own else withheld("epochs", None))
    parameters = signature_of(cls).parameters.values()
    if not must_apply or not any(
        each.name == "must_apply" or each.kind is each.VAR_KEYWORD for each in parameters
    ):
        return layout
    checking = {**coordinator, "options": {**own, "must_apply": must_apply}}
    return {**layout, "roles": {**roles, actor: {**roles[actor], "coordinator": checking}}}


def _has_value(options: Any, wanted: Any) -> bool:
    """Return True if nested mappings have a value under any key. The count 1 is not the share 1.0."""
    if type(options) is type(wanted) and options == wanted:
        return True
    return isinstance(options, Mapping) and any(_has_value(each, wanted) for each in options.values())


def _words_in(value: Any) -> set[str]:
    """Return all keys and strings within nested mappings and lists."""
    if isinstance(value, str):
        return {value}
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple):
        return {word for each in value for word in _words_in(each)}
    return set()


def _coordinator_lacks_clients(layout: Mapping[str, Any], actor: str) -> bool:
    """Return True if the `Coordinator` on `actor` has no relationship `client`, and so would wait forever.

    `layout` has the `roles` and relationships that an architecture has built.
    """
    rules = layout.get("relationship_rules") or {}
    if value_at(layout, "relationships", actor, "client") or any(
        rule.get("client") and match_actors([actor], pattern) for pattern, rule in rules.items()
    ):
        return False
    name = value_at(layout["roles"], actor, "coordinator", "class")
    if "." in str(name):
        cls = as_definition(name)
    else:
        cls = name
    return isinstance(cls, type) and issubclass(cls, Coordinator)


def with_baselines(layout: Config, setup: Setup, choice: ModelChoice) -> Config:
    """Return an architecture's actors and roles (`layout`), plus the trainers for the option `baselines`.

    Each client gets a second trainer that trains only locally. If the pooled data of all clients are
    available, a further actor trains on them centrally.
    """
    actor = coordinating_actor(layout["roles"])
    roles = {**layout["roles"]}

    def baseline_role(trainer: Mapping[str, Any]) -> Config:
        """Configure a `LoneTrainer` with the datasets of `trainer`, and a model of its own."""
        model = {
            key: value for key, value in setup.elements["model"].items() if not key.startswith("serializer")
        }
        model["constructor_args"] = choice.framework.alone(choice.arguments)
        role = {
            "class": Setup.role(LoneTrainer)["class"],
            "callers": actor,
            "impl": {**trainer["impl"], "model": model},
        }
        if value_at(trainer, "options", "reset_optimizer"):
            role["options"] = {"reset_optimizer": True}
        return role

    roles[ClientNames.ALL] = {**roles[ClientNames.ALL], ALONE: baseline_role(setup.client_role)}
    if setup.pooled_role is None:
        return {**layout, "roles": roles}
    rules = layout.get("relationship_rules", {})
    return {
        **layout,
        "profiles": [*layout["profiles"], {"name": POOLED}],
        "roles": {**roles, POOLED: {ALONE: baseline_role(setup.pooled_role)}},
        "relationship_rules": {**rules, actor: {**rules.get(actor, {}), POOLED: f"{POOLED}/{ALONE}"}},
    }


def refuse_unequal_baselines(layout: Config, changes: Any) -> None:
    """Raise ValueError if the user overrides the clients' trainer, but not the trainers of the baselines.

    The comparison with the baselines would be unfair then.

    Args:
        layout: the generated actors and roles.
        changes: the key `roles` that the user has written beside the `federated` section, or None.
    """
    if not isinstance(changes, Mapping):
        return
    unchanged = []
    for actor, roles in layout["roles"].items():
        for role in (ALONE, "trainer"):
            is_baseline = role in roles and (actor, role) != (ClientNames.ALL, "trainer")
            if is_baseline and value_at(changes, actor, role) is None:
                unchanged.append(f"{actor}/{role}")
    changes_trainer = any(value_at(change, "trainer") is not None for change in changes.values())
    if unchanged and changes_trainer:
        names = " and ".join(unchanged)
        raise ValueError(
            f"the key 'roles' changes a trainer, so a baseline would train otherwise; change {names} too"
        )
