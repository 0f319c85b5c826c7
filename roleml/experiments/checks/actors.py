"""Checks for the configuration of one actor, or for a list of them."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.builders.actor import ActorBuilder
from roleml.core.builders.components import COMPONENT_KEYS, find_component
from roleml.core.builders.errors import Problems
from roleml.core.builders.keys import ACTOR
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import Relationships
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.checks.fitting import ActorView, Check, Member, items, listed
from roleml.messaging.transport import check_url

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath

__all__ = ["ActorsCheck"]


class ActorsCheck(Check):
    """A check of one actor's configuration, or of a list of them."""

    def check(self) -> Findings:
        several = "profiles" in self.config
        self.whole = several
        configs: list[tuple[Any, KeyPath]] = [(self.config, ())]
        if several:
            if not isinstance(self.config["profiles"], list) or not self.config["profiles"]:
                self.error(("profiles",), "'profiles' is a list of actor configurations", Code.PROFILES)
                return self.findings
            configs = [(each, ("profiles", i)) for i, each in enumerate(self.config["profiles"])]
        for config, path in configs:
            self._add(config, path)
        self.fit_together()
        return self.findings

    def _add(self, config: Any, path: KeyPath) -> None:
        problems = Problems(self.marks)
        ACTOR.check(config, path, problems)
        self.check_old_keys(config, path)
        role_builder = RoleBuilder.apart()  # presets belong to the actor's own process
        if isinstance(config, Mapping):
            self._look_up(config, path, problems)
        for role_cls, preset in items(config.get("element_preset") if isinstance(config, Mapping) else None):
            role_builder.add_preset(role_cls, preset, (*path, "element_preset", role_cls), problems)
        self.findings.errors.extend(problems)
        if not isinstance(config, Mapping) or not isinstance(config.get("name"), str):
            return
        name = config["name"]
        if name in self.actors:
            text = f"there are two actors named {name!r}; rename one of them"
            self.error((*path, "name"), text, Code.NAME, at_value=True)
            return
        actor = self.actors[name] = ActorView(name, path)
        for role_name, spec in items(config.get("roles")):
            hosted = self.role(role_name, spec, (*path, "roles", role_name), role_builder)
            if isinstance(role_name, str):
                actor.roles[role_name] = hosted
        for relationship, members in items(config.get("relationships")):
            at = (*path, "relationships", relationship)
            builder = ActorBuilder()
            several = [members] if isinstance(members, str) else listed(members)
            for i, text in enumerate(several):
                if not isinstance(text, str):
                    continue  # reported by the check of the form
                where = at if isinstance(members, str) else (*at, i)
                try:
                    instance = builder._parse_instance_name(text, name)
                except ValueError as e:
                    self.error(where, str(e), Code.FORM, at_value=True)
                else:
                    actor.relationships.setdefault(relationship, []).append(Member(instance, where))
        relationships = Relationships(
            {name: [member.instance for member in members] for name, members in actor.relationships.items()}
        )
        for alias, original in items(config.get("relationship_links")):
            where = (*path, "relationship_links", alias)
            try:
                relationships.link_relationship(alias, str(original))
            except ValueError as e:
                self.error(where, str(e), Code.LINK)
            else:
                actor.links[alias] = (str(original), where)

    def _look_up(self, config: Mapping[str, Any], path: KeyPath, problems: Problems) -> None:
        """Look up the folders, the broker and the components, if their values have the right form."""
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
            name = value.get("type") if isinstance(value, Mapping) else value
            if isinstance(name, str) and "." in name:
                component = find_component(value, key, problems, within=path)
                if component is not None and component.mode is None:
                    text = f"{key!r} has no effect, since the broker does this work; remove it"
                    self.warn((*path, key), text, Code.NO_EFFECT)
