"""Checks for the configuration of one actor, or for a list of them."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.actor.starting import LISTENERS_KEY, WAIT_KEY
from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.components import COMPONENT_KEYS, find_component
from roleml.core.builders.errors import Problems
from roleml.core.builders.keys import ACTOR
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import Relationships
from roleml.experiments.checks.consistency import ActorView, Check, Member, items, one_or_many
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.keys import LIST
from roleml.library.conductor.deployment import shared_wait_s
from roleml.messaging.transport import check_url

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


class ActorsCheck(Check):
    """A check of one actor's configuration, or of a list of them."""

    def check(self) -> Findings:
        """Check each actor's configuration and the references between them. Return errors and warnings."""
        is_list = "profiles" in self.config
        self.has_all_actors = is_list
        configs: list[tuple[Any, KeyPath]] = [(self.config, ())]
        if is_list:
            if not isinstance(self.config["profiles"], list) or not self.config["profiles"]:
                self.error(("profiles",), "'profiles' is a list of actor configurations", Code.PROFILES)
                return self.findings
            problems = Problems(self.marks)
            for key in (WAIT_KEY, "fleet"):
                if self.config.get(key) is not None:
                    LIST.fields[key].kind.check(self.config[key], (key,), problems)
            self.findings.errors.extend(problems)
            configs = [(profile, ("profiles", i)) for i, profile in enumerate(self.config["profiles"])]
        for config, path in configs:
            self._check_actor(config, path)
        self.check_consistency()
        for config, path in () if self.findings.errors else configs:
            self._check_further_members(config, path)
        return self.findings

    def _check_actor(self, config: Any, path: KeyPath) -> None:
        """Check one actor's configuration, which is at the key path `path`, and add it to `self.actors`."""
        problems = Problems(self.marks)
        ACTOR.check(config, path, problems)
        self.check_old_keys(config, path)
        role_builder = RoleBuilder.apart()  # presets belong to the actor's own process
        if isinstance(config, Mapping):
            self._check_external_references(config, path, problems)
            for role_cls, preset in items(config.get("element_preset")):
                role_builder.add_preset(role_cls, preset, (*path, "element_preset", role_cls), problems)
        self.findings.errors.extend(problems)
        if not isinstance(config, Mapping) or not isinstance(config.get("name"), str):
            return
        name = config["name"]
        if name in self.actors:
            text = f"there are two actors named {name!r}; rename one of them"
            self.error((*path, "name"), text, Code.NAME, at_value=True)
            return
        actor = self.actors[name] = ActorView(name, path, waits=config.get(WAIT_KEY) is not None)
        if config.get(LISTENERS_KEY) and not actor.waits and shared_wait_s(self.config) is None:
            self.error(
                (*path, LISTENERS_KEY), f"this key needs a time to wait; add {WAIT_KEY!r}", Code.NO_EFFECT
            )
        for role_name, spec in items(config.get("roles")):
            role = self.role(role_name, spec, (*path, "roles", role_name), role_builder)
            if isinstance(role_name, str):
                actor.roles[role_name] = role
        self._read_relationships(actor, config)
        self._read_aliases(actor, config)

    def _check_further_members(self, config: Mapping[str, Any], actor_path: KeyPath) -> None:
        """Check that the roles under `also_wait_for` exist."""
        for index, text in enumerate(config.get(LISTENERS_KEY) or ()):
            path = (*actor_path, LISTENERS_KEY, index)
            try:
                instance = ActorBuilder()._parse_instance_name(str(text), config["name"])
            except ValueError as error:
                self.error(path, str(error), Code.FORM, at_value=True)
            else:
                self._check_member(LISTENERS_KEY, Member(instance, path))

    def _read_relationships(self, actor: ActorView, config: Mapping[str, Any]) -> None:
        """Parse the key `relationships` of an actor's configuration into `actor`, and report mistakes."""
        for relationship, members in items(config.get("relationships")):
            builder = ActorBuilder()
            for index, text in enumerate(one_or_many(members)):
                if not isinstance(text, str):
                    continue  # reported by the schema check
                path = (*actor.path, "relationships", relationship)
                if not isinstance(members, str):
                    path = (*path, index)
                try:
                    instance = builder._parse_instance_name(text, actor.name)
                except ValueError as error:
                    self.error(path, str(error), Code.FORM, at_value=True)
                else:
                    actor.relationships.setdefault(relationship, []).append(Member(instance, path))

    def _read_aliases(self, actor: ActorView, config: Mapping[str, Any]) -> None:
        """Parse the key `relationship_links` of a configuration into `actor`, and report mistakes."""
        relationships = Relationships(
            {name: [member.instance for member in members] for name, members in actor.relationships.items()}
        )
        for alias, original in items(config.get("relationship_links")):
            path = (*actor.path, "relationship_links", alias)
            try:
                relationships.link_relationship(alias, str(original))
            except ValueError as error:
                self.error(path, str(error), Code.LINK)
            else:
                actor.links[alias] = (str(original), path)

    def _check_external_references(
        self, config: Mapping[str, Any], path: KeyPath, problems: Problems
    ) -> None:
        """Check that an actor's folders exist, its broker URL is valid, and its components can be found.

        Errors go to `problems`. Values of the wrong type are skipped, since the schema check reports them.
        """
        for key in ("workdir", "src"):
            folder = config.get(key)
            if isinstance(folder, str) and not os.path.isdir(folder):
                text = (
                    f"the folder {folder!r} does not exist on this machine; the actor needs it where it runs"
                )
                self.warn((*path, key), text, Code.NO_EFFECT, at_value=True)
        broker = config.get("broker")
        if isinstance(broker, str):
            try:
                check_url(broker)
            except ValueError as error:
                problems.add((*path, "broker"), str(error), at_value=True)
        for key in COMPONENT_KEYS:
            value = config.get(key)
            if isinstance(value, Mapping):
                name = value.get("type")
            else:
                name = value
            if isinstance(name, str) and "." in name:
                component = find_component(value, key, problems, within=path)
                if component is not None and component.mode is None:
                    text = f"{key!r} has no effect, since the broker does this work; remove it"
                    self.warn((*path, key), text, Code.NO_EFFECT)
