"""Checks that roles and relationships fit together, for all kinds of configuration files."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from roleml.core.actor.conditions import parse_conditions
from roleml.core.actor.native import NATIVE_ROLE_NAME, NativeRole
from roleml.core.builders.arguments import check_arguments
from roleml.core.builders.components import refuse_container, unused_keys
from roleml.core.builders.errors import ConfigError, Problem, Problems
from roleml.core.builders.resolve import resolve
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import attribute
from roleml.core.role.elements import Element, ElementImplementation
from roleml.experiments.checks.contradictions import never
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.configs import CONDUCTOR
from roleml.library.conductor.helpers import match_actors
from roleml.shared.interfaces import Runnable
from roleml.shared.suggestions import did_you_mean, nearest

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks

__all__ = ["ActorView", "Check", "Hosted", "Member", "items", "listed", "mappings"]


@dataclass
class Member:
    instance: RoleInstanceID
    path: KeyPath


@dataclass
class Hosted:
    cls: type[Role] | None
    path: KeyPath
    #: the patterns of actors that may call the role; `None` means all actors
    callers: Sequence[str] | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    impls: Mapping[str, ElementImplementation] = field(default_factory=dict)


@dataclass
class ActorView:
    name: str
    path: KeyPath
    roles: dict[str, Hosted] = field(default_factory=dict)
    relationships: dict[str, list[Member]] = field(default_factory=dict)
    links: dict[str, tuple[str, KeyPath]] = field(default_factory=dict)
    #: True if the file lists all roles of this actor; otherwise, its own configuration adds others
    complete: bool = True

    def members(self, name: str) -> list[Member]:
        original = self.links[name][0] if name in self.links else name
        return self.relationships.get(original, [])


class Check:
    """The base class of the checks for both kinds of files."""

    def __init__(self, config: Mapping[str, Any], marks: Marks | None) -> None:
        self.config = config
        self.marks = marks
        self.findings = Findings()
        self.actors: dict[str, ActorView] = {}
        #: True if the file contains all actors of the application
        self.whole = True
        #: True if the user has written the short form of this configuration
        self.is_short = False

    def check(self) -> Findings:
        """Check the whole file, and return the findings."""
        raise NotImplementedError

    def error(self, path: KeyPath, text: str, code: Code, *, at_value: bool = False) -> None:
        self.findings.errors.append(self._problem(path, text, code, at_value=at_value))

    def warn(self, path: KeyPath, text: str, code: Code, *, at_value: bool = False) -> None:
        self.findings.warnings.append(self._problem(path, text, code, at_value=at_value))

    def check_old_keys(self, actor: Any, path: KeyPath) -> None:
        """Name the keys of RoleML 0.3 in the configuration of an actor."""
        if isinstance(actor, Mapping):
            for key, text in unused_keys(actor).items():
                self.warn((*path, key), text, Code.NO_EFFECT)
            problems = Problems(self.marks)
            refuse_container(actor.get("containerize"), problems, within=path)
            self.findings.errors.extend(problems)

    def _problem(self, path: KeyPath, text: str, code: Code, *, at_value: bool) -> Problem:
        mark = None
        if self.marks is not None:
            mark = self.marks.value(path) if at_value else self.marks.key(path)
        return Problem(path, text, ConfigError, mark, code=code.value)

    def role(
        self, name: str, spec: Any, path: KeyPath, builder_cls: type[RoleBuilder] = RoleBuilder
    ) -> Hosted:
        """Import the class of a role, and check its configuration."""
        problems = Problems(self.marks)
        for element, given in items(spec.get("impl") if isinstance(spec, Mapping) else None):
            arguments = given.get("constructor_args") if isinstance(given, Mapping) else None
            self._check_objects(arguments, (*path, "impl", element, "constructor_args"), problems)
        self.findings.errors.extend(problems)
        problems = Problems(self.marks)
        try:
            builder = builder_cls(name, spec, marks=self.marks, path=path)
            builder.resolve(problems, templates=self._templates(builder.config.options))
            self.findings.warnings.extend(builder.warnings)
            problems.raise_if_any()
        except ConfigError as e:
            self.findings.errors.extend(e.problems)
            return Hosted(_class_of(spec), path)
        cls = builder.role_class
        assert cls is not None
        for element, attr in cls.elements.items():
            declaration, impl = getattr(cls, attr), builder.impls.get(element)
            if impl is not None:
                self._check_impl(declaration, impl, builder.impl_paths[element])
            elif (
                not declaration.optional
                and not ElementImplementation().with_defaults(declaration).provides_object
            ):
                text = f"the element {element!r} of role class {cls.__qualname__} has no implementation"
                self.error(path, text, Code.ELEMENT)
        callers = [builder.callers] if isinstance(builder.callers, str) else builder.callers
        return Hosted(cls, path, callers, builder.config.options, builder.impls)

    def _templates(self, options: Mapping[str, Any]) -> set[str]:
        """Return the names of the options that get their values when the role is deployed."""
        return set()

    def _check_impl(self, declaration: Element[Any], impl: ElementImplementation, path: KeyPath) -> None:
        impl = impl.with_defaults(declaration)
        if not impl.provides_object:
            text = "the object is missing: add a 'class', a 'constructor', or the object itself as 'impl'"
            self.error(path, text, Code.ELEMENT)
        for key, file, function in (
            ("serializer", impl.serializer_destination, impl.serializer),
            ("deserializer", impl.deserializer_source, impl.deserializer),
        ):
            if file is not None and function is None:
                where = (*path, f"{key}_{'destination' if key == 'serializer' else 'source'}")
                text = f"{os.fspath(file)!r} is not used: there is no {key!r}, such as 'pickle'"
                self.warn(where, text, Code.NO_EFFECT)

    def _check_objects(self, value: Any, path: KeyPath, problems: Problems) -> None:
        """Look up objects that an argument describes by `type` and `options`, at any depth."""
        if isinstance(value, Mapping):
            name = value.get("type")
            if isinstance(name, str) and "." in name and set(value) <= {"type", "options"}:
                function, options = resolve(name, (*path, "type"), problems), value.get("options") or {}
                if callable(function) and isinstance(options, Mapping):
                    called = getattr(function, "__qualname__", None) or name
                    check_arguments(
                        function, options, (*path, "options"), problems, of=called, needed_at=path
                    )
            for key, item in value.items():
                self._check_objects(item, (*path, key), problems)
        elif isinstance(value, list):
            for index, item in enumerate(value):
                self._check_objects(item, (*path, index), problems)

    def fit_together(self) -> None:
        """Check that all members of relationships, event sources and callers exist."""
        for actor in self.actors.values():
            for name, members in actor.relationships.items():
                for member in members:
                    self._check_member(name, member)
            for alias, (original, path) in actor.links.items():
                known = [*actor.relationships, *actor.roles]
                if original not in known and (near := nearest(original, known)):  # or it is filled later
                    text = (
                        f"{alias!r} is an alias of {original!r}, which has no members; did you mean {near!r}?"
                    )
                    self.warn(path, text, Code.LINK)
            for name, hosted in actor.roles.items():
                if hosted.cls is not None:
                    self._check_handlers(actor, name, hosted)
                if self.whole:
                    self._check_callers(hosted)
        self._check_open()
        if self.whole:
            self._check_reachable()

    def _check_member(self, relationship: str, member: Member) -> None:
        actor_name, role_name = member.instance
        actor = self.actors.get(actor_name)
        if actor is None:
            if self.whole:
                hint = did_you_mean(actor_name, self.actors)
                text = f"{relationship!r} names the actor {actor_name!r}, which does not exist{hint}"
                self.error(member.path, text, Code.MEMBER)
        elif actor.complete and role_name != NATIVE_ROLE_NAME and role_name not in actor.roles:
            hint = did_you_mean(role_name, actor.roles)
            text = f"{relationship!r} names {member.instance}, but {actor_name} has no such role{hint}"
            self.error(member.path, text, Code.MEMBER)

    def _check_handlers(self, actor: ActorView, role_name: str, hosted: Hosted) -> None:
        assert hosted.cls is not None
        relationships = [*actor.relationships, *actor.links]
        for handler, followed in hosted.cls.member_handlers.items():
            name = followed.relationship
            near = None if name in relationships else nearest(name, relationships)
            if near is not None:  # otherwise, it may be filled later
                what = f"{hosted.cls.__qualname__}.{handler} follows the members of {name!r}"
                text = f"{what}, and {actor.name} has no such relationship; did you mean {near!r}?"
                self.warn(hosted.path, text, Code.NOBODY_HEARD)
        for handler, wanted in hosted.cls.event_handlers.items():
            what = f"{hosted.cls.__qualname__}.{handler}"
            instances = [member.instance for member in actor.members(wanted.relationship)]
            if not instances and wanted.relationship in actor.roles:
                instances = [RoleInstanceID(actor.name, wanted.relationship)]
            if not instances and self.whole:
                hint = did_you_mean(wanted.relationship, [*actor.relationships, *actor.links, *actor.roles])
                self.warn(
                    hosted.path,
                    f"{what} subscribes to {wanted.relationship!r}, which is neither a relationship with "
                    f"members nor a role of {actor.name}{hint}",
                    Code.NOBODY_HEARD,
                )
            for cls, instance in self._classes(instances):
                if wanted.channel_name not in cls.events:
                    hint = did_you_mean(wanted.channel_name, cls.events)
                    self.error(
                        hosted.path,
                        f"{what} subscribes to the event {wanted.channel_name!r}, which {instance} "
                        f"({cls.__qualname__}) does not have{hint}",
                        Code.EVENT,
                    )
            plain = {k: v for k, v in wanted.conditions.items() if not isinstance(v, attribute)}
            if reason := never(parse_conditions(plain)):
                text = f"the conditions of {what} can never be met: {reason}"
                self.error(hosted.path, text, Code.CONDITIONS)

    def _classes(self, instances: Iterable[RoleInstanceID]) -> Iterator[tuple[type[Role], RoleInstanceID]]:
        seen: set[type[Role]] = set()
        for instance in instances:
            actor = self.actors.get(instance.actor_name)
            hosted = actor.roles.get(instance.instance_name) if actor is not None else None
            cls = hosted.cls if hosted is not None else None
            if instance.instance_name == NATIVE_ROLE_NAME:
                cls = NativeRole
            if cls is not None and cls not in seen:
                seen.add(cls)
                yield cls, instance

    def _check_callers(self, hosted: Hosted) -> None:
        for pattern in hosted.callers or ():
            wanted = pattern.partition("/")[0]
            if not match_actors(self.actors, wanted):
                near = nearest(wanted, self.actors)
                hint = f"; the nearest is {near}" if near else ""
                text = f"{pattern!r} matches no actor{hint}"
                self.warn((*hosted.path, "callers"), text, Code.PATTERN, at_value=True)

    def _check_open(self) -> None:
        """Warn of roles with a model that accept calls from all actors, once for each role name.

        An experiment without a broker runs in one process, where there are no others.
        """
        experiment = self.config.get("experiment")
        if isinstance(experiment, Mapping) and not os.environ.get("ROLEML_BROKER"):
            actor = experiment.get("actor")
            if not isinstance(actor, Mapping) or "broker" not in actor:
                return
        found: dict[str, list[tuple[str, Hosted]]] = {}
        for actor in self.actors.values():
            for name, hosted in actor.roles.items():
                if hosted.cls is not None and hosted.callers is None and "model" in hosted.cls.elements:
                    found.setdefault(name, []).append((actor.name, hosted))
        for name, several in found.items():
            named_by = {
                other.name
                for other in self.actors.values()
                for members in other.relationships.values()
                for member in members
                if other.name not in (member.instance.actor_name, CONDUCTOR)
                and member.instance.instance_name == name
            }
            right = ", ".join(sorted(named_by)[:3]) or ("" if self.whole else "server")
            self.warn(
                several[0][1].path,
                f"every user of the broker can call role {name!r}, and read or replace its model; "
                f"restrict access, as in 'callers: [{right}]'",
                Code.OPEN,
            )

    def _check_reachable(self) -> None:
        named = {
            member.instance
            for actor in self.actors.values()
            for members in actor.relationships.values()
            for member in members
        }
        for actor in self.actors.values():
            for name, hosted in actor.roles.items():
                alone = len(actor.roles) == 1
                offers = hosted.cls is not None and (hosted.cls.services or hosted.cls.tasks)
                acts = hosted.cls is not None and issubclass(hosted.cls, Runnable)
                if alone and offers and not acts and RoleInstanceID(actor.name, name) not in named:
                    text = f"no role can reach {actor.name}/{name}: no relationship names it"
                    self.warn(hosted.path, text, Code.UNREACHABLE)


def _class_of(spec: Any) -> type[Role] | None:
    """Return the class of a role that has errors elsewhere, if it can be found."""
    problems = Problems()
    found = resolve(spec.get("class") if isinstance(spec, Mapping) else spec, (), problems)
    return found if isinstance(found, type) and issubclass(found, Role) else None


def mappings(value: Any) -> list[Mapping[str, Any]]:
    return [each for each in value if isinstance(each, Mapping)] if isinstance(value, list) else []


def listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else []


def items(value: Any) -> list[tuple[Any, Any]]:
    return list(value.items()) if isinstance(value, Mapping) else []
