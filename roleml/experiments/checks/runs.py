"""Checks for run configurations of the Conductor."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any

from roleml.core.builders.errors import ConfigError
from roleml.core.context import RoleInstanceID
from roleml.experiments.checks.consistency import (
    ActorView,
    Check,
    Member,
    RoleView,
    items,
    listed,
    mappings,
    one_or_many,
)
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.configs import CONDUCTOR
from roleml.experiments.keys import check_section, configures_actors
from roleml.library.conductor.expansion import expand
from roleml.library.conductor.helpers import detect_templates, match_actors, one_by_one
from roleml.library.conductor.types import validate_run_spec, validate_run_spec_template
from roleml.shared.suggestions import did_you_mean, nearest

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


_PROFILES = ("profiles", "profiles_separate", "profiles_individual")


class RunCheck(Check):
    """A check of a run configuration."""

    _conductor = RoleView(None, ("experiment",))

    def check(self) -> Findings:
        """Check a run configuration's keys, roles and relationships. Return the errors and warnings."""
        is_expanded = self.config.get("fixed") is True
        try:
            if is_expanded:
                validate_run_spec(self.config, self.marks, conductor=CONDUCTOR)
            else:
                validate_run_spec_template(self.config, self.marks)
        except ConfigError as error:
            self.findings.errors.extend(error.problems)
        self._check_experiment()
        for key in _PROFILES:
            for number, profile in enumerate(listed(self.config.get(key))):
                self.check_old_keys(profile, (key, number))
        if self.findings.errors and not self._has_checkable_structure():
            return self.findings
        patterns = {pattern for pattern, _ in items(self.config.get("roles"))}
        self._check_patterns(is_expanded)
        checked: dict[tuple[str, str], RoleView] = {}
        for pattern in patterns:
            for role_name, spec in items(self.config["roles"][pattern]):
                path = ("roles", pattern, role_name)
                checked[pattern, role_name] = self.role(role_name, spec, path)
        names = [profile["name"] for key in _PROFILES for profile in _named_profiles(self.config.get(key))]
        complete = self._complete_actors(is_expanded)
        self.actors = {
            name: ActorView(name, ("profiles",), complete=name in complete) for name in [*names, CONDUCTOR]
        }
        self._assign_roles(checked, is_expanded)
        self._assign_relationships(is_expanded)
        self.check_consistency()
        if configures_actors(self.config) and CONDUCTOR not in names:  # a list of actors runs without one
            del self.actors[CONDUCTOR]
        return self.findings

    def _templated_options(self, options: Mapping[str, Any]) -> set[str]:
        """Return the names of a role's options that contain templates such as "$c[0-9]"."""
        try:
            return {path[0] for path in detect_templates(options)}
        except ValueError:  # reported by the schema check
            return set(options)

    def _complete_actors(self, is_expanded: bool) -> set[str]:
        """Return the names of the actors that get all their roles from this run configuration.

        An expanded configuration has only one list of profiles. There, these are the actors with at least one
        role.
        """
        if is_expanded:
            return {CONDUCTOR, *(str(name) for name, _ in items(self.config.get("roles")))}
        return {CONDUCTOR, *(profile["name"] for profile in _named_profiles(self.config.get("profiles")))}

    def _has_checkable_structure(self) -> bool:
        """Return True if profiles are lists, and roles and relationships mappings, so checks can go on."""
        for key in ("roles", "relationships", "relationship_rules", "relationship_links"):
            section = self.config.get(key) or {}
            if not isinstance(section, Mapping):
                return False
            if not all(isinstance(entry or {}, Mapping) for entry in section.values()):
                return False
        return all(isinstance(self.config.get(key) or [], list) for key in _PROFILES)

    def _check_experiment(self) -> None:
        """Check the configuration's section `experiment`, including the Conductor role that it may name."""
        section = self.config.get("experiment")
        if section is not None:
            try:
                check_section(section, self.marks)
            except ConfigError as error:
                self.findings.errors.extend(error.problems)
        if isinstance(section, Mapping):
            self.check_old_keys(section.get("actor"), ("experiment", "actor"))
        conductor = None
        if isinstance(section, Mapping):
            conductor = section.get("conductor")
        if conductor is not None:
            self._conductor = self.role(CONDUCTOR, conductor, ("experiment", "conductor"))

    def _check_patterns(self, is_expanded: bool) -> None:
        """Warn of each actor pattern, such as "client.*", that matches no actor.

        An expanded configuration has only names, so nothing is checked.
        """
        if is_expanded:
            return
        batch, separate, individual = (
            [profile["name"] for profile in _named_profiles(self.config.get(key))] for key in _PROFILES
        )
        with_roles = [*batch, CONDUCTOR]
        with_relationships = [*batch, *separate, CONDUCTOR]
        everyone = [*with_relationships, *individual]

        def expect_match(
            pattern: Any, among: Sequence[str], path: KeyPath, *, at_value: bool = False
        ) -> None:
            """Warn at the key `path` if `pattern` matches none of the actor names in `among`."""
            try:
                matches = match_actors(among, str(pattern))
            except ValueError:
                return  # reported by the schema check
            if not matches:
                near = nearest(str(pattern), among)
                hint = ""
                if near:
                    hint = f"; the nearest is {near}"
                self.warn(path, f"{pattern!r} matches no actor{hint}", Code.PATTERN, at_value=at_value)

        for pattern, _ in items(self.config.get("roles")):
            expect_match(pattern, with_roles, ("roles", pattern))
        for key in ("relationship_rules", "relationship_links"):
            for pattern, _ in items(self.config.get(key)):
                expect_match(pattern, with_relationships, (key, pattern))
        for pattern, rules in items(self.config.get("relationship_rules")):
            for name, targets in items(rules):
                for target in one_or_many(targets):
                    other = str(target).rpartition("/")[0] or str(target)
                    expect_match(other, everyone, ("relationship_rules", pattern, name), at_value=True)
        for i, rule in enumerate(listed(self.config.get("connection_rules"))):
            for pattern, among in zip(str(rule).split(" "), (with_relationships, everyone), strict=False):
                expect_match(pattern, among, ("connection_rules", i), at_value=True)
        for i, pattern in enumerate(listed(self.config.get("deployment_order"))):
            expect_match(pattern, everyone, ("deployment_order", i), at_value=True)

    def _assign_roles(self, checked: Mapping[tuple[str, str], RoleView], is_expanded: bool) -> None:
        """Add the `checked` roles, keyed by actor pattern and role name, to the matching `self.actors`."""
        self.actors[CONDUCTOR].roles[CONDUCTOR] = self._conductor
        batch = [profile["name"] for profile in _named_profiles(self.config.get("profiles"))]
        for (pattern, role_name), role in checked.items():
            try:
                if is_expanded:
                    names = [pattern]
                else:
                    names = match_actors([*batch, CONDUCTOR], pattern)
            except ValueError:
                continue
            for name in names:
                if name in self.actors and isinstance(role_name, str):
                    self.actors[name].roles[role_name] = role

    def _assign_relationships(self, is_expanded: bool) -> None:
        """Add the configured relationships and their aliases to `self.actors`, expanding any rules."""
        for actor_name, relationships in items(self.config.get("relationships")):
            if actor_name not in self.actors:
                hint = did_you_mean(str(actor_name), self.actors)
                text = f"there is no actor {actor_name!r}{hint}"
                self.error(("relationships", actor_name), text, Code.MEMBER)
                continue
            for name, members in items(relationships):
                for i, text in enumerate(one_or_many(members)):
                    path: KeyPath = ("relationships", actor_name, name, i)
                    self._add_member(actor_name, name, str(text), path)
        if is_expanded:
            links = dict(items(self.config.get("relationship_links")))
        else:
            rules: dict[str, Any] = {key: _named_profiles(self.config.get(key)) for key in _PROFILES}
            rules |= {key: self.config.get(key) for key in ("relationship_rules", "relationship_links")}
            try:
                # `_check_patterns` gives these warnings, with their positions
                spec = expand(rules, CONDUCTOR, warn=lambda _: None)
            except ValueError, TypeError, KeyError, AttributeError:  # a wrong form, reported elsewhere
                return
            for actor_name, relationships in (spec.get("relationships") or {}).items():
                for name, members in relationships.items():
                    path = self._path_of_rule(actor_name, name)
                    for text in members:
                        self._add_member(actor_name, name, text, path)
            links = dict(spec.get("relationship_links") or {})
        for actor_name, aliases in links.items():
            for alias, original in items(aliases):
                if actor_name in self.actors:
                    path = self._path_of_alias(actor_name, alias, is_expanded)
                    self.actors[actor_name].links[alias] = (str(original), path)

    def _path_of_rule(self, actor_name: str, name: str) -> KeyPath:
        """Return the key path of the rule in `relationship_rules` that gives an actor relationship `name`."""
        for pattern, rules in items(self.config.get("relationship_rules")):
            if match_actors([actor_name], pattern) and name in rules:
                return ("relationship_rules", pattern, name)
        return ("relationship_rules",)

    def _path_of_alias(self, actor_name: str, alias: str, is_expanded: bool) -> KeyPath:
        """Return the key path of the entry in `relationship_links` that gives an actor this alias."""
        for pattern, aliases in items(self.config.get("relationship_links")):
            if is_expanded:
                applies = pattern == actor_name
            else:
                applies = bool(match_actors([actor_name], pattern))
            if applies and alias in aliases:
                return ("relationship_links", pattern, alias)
        return ("relationship_links",)

    def _add_member(self, actor_name: str, name: str, text: str, path: KeyPath) -> None:
        """Parse `text`, such as "server/coordinator", and add it to the actor's relationship `name`."""
        other, _, role = text.partition("/")
        if "/" in role:
            return  # reported by the schema check
        member = Member(RoleInstanceID(other or actor_name, role or name), path)
        self.actors[actor_name].relationships.setdefault(name, []).append(member)


def _named_profiles(profiles: Any) -> list[dict[str, Any]]:
    """Return one profile for each actor in a list of profiles, expanding `count`.

    Nameless ones are skipped.
    """
    return one_by_one(profile for profile in mappings(profiles) if isinstance(profile.get("name"), str))
