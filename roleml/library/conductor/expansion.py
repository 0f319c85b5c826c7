"""Expansion of a template to a configuration that lists the settings of each actor by name."""

from __future__ import annotations

import copy
import logging
from collections.abc import Callable, Hashable, Iterable, Iterator, Mapping, Sequence
from functools import cache, partial
from typing import Any, cast

from roleml.library.conductor.helpers import (
    apply_templates,
    detect_templates,
    match_actors,
    one_by_one,
)
from roleml.library.conductor.types import RunSpec, RunSpecTemplate
from roleml.shared.suggestions import nearest

__all__ = ["RolesByActor", "expand", "outline"]

logger = logging.getLogger("roleml.conductor")


def expand(
    template: RunSpecTemplate | Mapping[str, Any],
    conductor: str,
    *,
    warn: Callable[[str], object] = logger.warning,
) -> RunSpec:
    """Expand a valid template to a configuration for each actor. ``conductor`` is the deploying actor.

    Patterns select from different sets of actors:

    - Patterns of roles select from ``profiles`` and the conductor.
    - Patterns of connections and relationships also select from ``profiles_separate``.
    - The patterns of their targets select from all actors.

    Actors are in the order of the profiles. The template itself is not modified. ``warn`` is called with a
    message for each pattern that matches no actor; by default, it writes to the log.
    """
    spec = outline(template, conductor, warn)
    return cast("RunSpec", {**spec, "roles": dict(spec["roles"])})


def outline(template: Mapping[str, Any], conductor: str, warn: Callable[[str], object]) -> dict[str, Any]:
    """Work like `expand`, but return the roles as `RolesByActor`, which need little memory."""
    actors = _Actors(template, conductor, warn)
    spec: dict[str, Any] = {
        "profiles": actors.profiles,
        "roles": RolesByActor(template.get("roles") or {}, actors),
        "connections": _connections(template, actors),
        "relationships": _relationships(template, actors),
        "relationship_links": _links(template.get("relationship_links") or {}, actors),
        "deployment_order": _order(template.get("deployment_order") or (), actors, conductor),
        "fixed": True,
    }
    if template.get("experiment") is not None:
        spec["experiment"] = copy.deepcopy(template["experiment"])
    return spec


class _Actors:
    """The actors of a template, grouped by the patterns that apply to them."""

    def __init__(self, template: Mapping[str, Any], conductor: str, warn: Callable[[str], object]) -> None:
        self._warn = warn
        groups = [
            [profile for profile in one_by_one(template.get(key)) if profile["name"] != conductor]
            for key in ("profiles", "profiles_separate", "profiles_individual")
        ]
        batch, separate, individual = ([profile["name"] for profile in group] for group in groups)
        self.batch = [*batch, conductor]
        self.served = [*batch, *separate, conductor]
        self.all = [*batch, *separate, *individual, conductor]
        self.profiles = [
            {key: profile[key] for key in ("name", "address") if profile.get(key) is not None}
            for group in groups
            for profile in group
        ]

    def match(self, among: Sequence[str], pattern: str, where: str) -> list[str]:
        found = match_actors(among, pattern)
        if not found:
            near = nearest(pattern, among)
            hint = f"; the nearest is {near}" if near else ""
            self._warn(f"{where}: {pattern!r} matches none of the {len(among)} actors{hint}")
        return found


class RolesByActor(Mapping[str, dict[str, Any]]):
    """The roles of each actor. Only the values of the templates are kept, and each look-up makes a copy."""

    def __init__(self, rules: Mapping[str, Mapping[str, Any]], actors: _Actors) -> None:
        #: the roles of each rule, with the paths of their templates
        self._rules: list[tuple[Mapping[str, Any], list[tuple[Any, ...]]]] = []
        #: for each rule of an actor: its number, followed by the values of its templates
        self._values: dict[str, tuple[tuple[Any, ...], ...]] = {}
        for number, (pattern, specs) in enumerate(rules.items()):
            producers = detect_templates(specs)
            self._rules.append((specs, list(producers)))
            for actor in actors.match(actors.batch, pattern, "roles"):
                values = number, *(produce() for produce in producers.values())
                self._values[actor] = *self._values.get(actor, ()), values

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __getitem__(self, actor: str) -> dict[str, Any]:
        roles: dict[str, Any] = {}
        for number, *values in self._values[actor]:
            specs, paths = self._rules[number]
            producers = {path: partial(copy.copy, value) for path, value in zip(paths, values, strict=True)}
            roles.update(apply_templates(specs, producers))
        return roles

    def kind_of(self, actor: str) -> Hashable:
        """Return equal values for actors whose roles differ only in the arguments of their elements."""
        kind: list[Hashable] = []
        for number, *values in self._values.get(actor, ()):
            kind.append(number)
            for path, value in zip(self._rules[number][1], values, strict=True):
                if path[1:4:2] != ("impl", "constructor_args"):
                    kind.append(repr(value))
        return tuple(kind)


def _connections(template: Mapping[str, Any], actors: _Actors) -> dict[str, list[str]]:
    given = template.get("connections") or {}
    connections = {actor: list(others) for actor, others in given.items()}
    for rule in template.get("connection_rules") or ():
        sources, targets = rule.split(" ")
        matched = actors.match(actors.served, sources, "connection_rules")
        others = actors.match(actors.all, targets, "connection_rules") if matched else []
        for actor in matched:
            _extend(connections.setdefault(actor, []), (each for each in others if each != actor))
    return connections


def _relationships(template: Mapping[str, Any], actors: _Actors) -> dict[str, dict[str, list[str]]]:
    given = template.get("relationships") or {}
    relationships = {
        actor: {name: _listed(members) for name, members in each.items()} for actor, each in given.items()
    }
    for pattern, rules in (template.get("relationship_rules") or {}).items():
        match = cache(partial(actors.match, actors.all, where=f"relationship_rules.{pattern}"))
        for actor in actors.match(actors.served, pattern, "relationship_rules"):
            for name, targets in rules.items():
                members = relationships.setdefault(actor, {}).setdefault(name, [])
                for target in _listed(targets):
                    other, slash, role = target.rpartition("/")
                    found = match(other if slash else target)
                    _extend(members, (f"{each}/{role if slash else name}" for each in found))
    return relationships


def _links(rules: Mapping[str, Mapping[str, str]], actors: _Actors) -> dict[str, dict[str, str]]:
    links: dict[str, dict[str, str]] = {}
    for pattern, aliases in rules.items():
        for actor in actors.match(actors.served, pattern, "relationship_links"):
            links.setdefault(actor, {}).update(aliases)
    return links


def _order(patterns: Iterable[str], actors: _Actors, conductor: str) -> list[str]:
    order: list[str] = []
    for pattern in patterns:
        found = actors.match(actors.all, pattern, "deployment_order")
        _extend(order, (each for each in found if each != conductor))
    return order


def _listed(value: str | Sequence[str]) -> list[str]:
    return [value] if isinstance(value, str) else list(value)


def _extend(items: list[str], more: Iterable[str]) -> None:
    """Append the items that are not in the list yet."""
    known = set(items)
    items.extend(each for each in dict.fromkeys(more) if each not in known)
