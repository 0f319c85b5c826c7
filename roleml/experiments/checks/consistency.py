"""The checks that roles and relationships are consistent, shared by actor and run configurations."""

from __future__ import annotations

import os
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from roleml.core.actor.conditions import parse_conditions
from roleml.core.actor.native import NATIVE_ROLE_NAME, NativeRole
from roleml.core.actor.senders.declaration import declared_senders
from roleml.core.actor.senders.latest_value import LatestValue
from roleml.core.builders.arguments import check_arguments
from roleml.core.builders.components import refuse_container, unused_keys
from roleml.core.builders.errors import ConfigError, Problem, Problems
from roleml.core.builders.resolve import resolve
from roleml.core.builders.role import RoleBuilder
from roleml.core.context import RoleInstanceID, similar_relationship
from roleml.core.role.base import Role
from roleml.core.role.channels import attribute
from roleml.core.role.declarations import declarations_of
from roleml.core.role.elements import Element, ElementImplementation
from roleml.core.role.mistakes import warnings_about
from roleml.experiments.checks.calls import own_calls_of
from roleml.experiments.checks.contradictions import find_contradiction
from roleml.experiments.checks.findings import Code, Findings
from roleml.experiments.configs import CONDUCTOR
from roleml.library.conductor.helpers import match_actors
from roleml.shared.collections.nested import value_at
from roleml.shared.interfaces import Runnable
from roleml.shared.suggestions import did_you_mean, nearest

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks


@dataclass
class Member:
    """A role that a relationship names, and the keys that lead to this entry in the configuration."""

    instance: RoleInstanceID
    path: KeyPath


@dataclass
class RoleView:
    """A configured role, without building it. Its class is None if that cannot be imported."""

    cls: type[Role] | None
    path: KeyPath
    #: the patterns of actors that may call the role; `None` means all actors
    callers: Sequence[str] | None = None
    options: Mapping[str, Any] = field(default_factory=dict)
    impls: Mapping[str, ElementImplementation] = field(default_factory=dict)


@dataclass
class ActorView:
    """A configured actor, without building it. `links` maps aliases to the names of relationships."""

    name: str
    path: KeyPath
    roles: dict[str, RoleView] = field(default_factory=dict)
    relationships: dict[str, list[Member]] = field(default_factory=dict)
    links: dict[str, tuple[str, KeyPath]] = field(default_factory=dict)
    #: True if the file lists all roles of this actor; otherwise, its own configuration adds others
    complete: bool = True
    #: True if its own configuration has the key `wait_for_members_s`
    waits: bool = False

    def members(self, name: str) -> list[Member]:
        """Return the members of this actor's relationship `name`, which may be an alias."""
        if name in self.links:
            original = self.links[name][0]
        else:
            original = name
        return self.relationships.get(original, [])


class Check:
    """The base class for checking a configuration of actors, or of a run. It collects errors and warnings."""

    def __init__(self, config: Mapping[str, Any], marks: Marks | None) -> None:
        """Prepare to check `config`. `marks` are the positions of its keys in the YAML file, if any."""
        self.config = config
        self.marks = marks
        self.findings = Findings()
        self.actors: dict[str, ActorView] = {}
        #: see `adopt_roles_of`
        self._adopted_actors: dict[str, ActorView] | None = None
        #: True if the file contains all actors of the application
        self.has_all_actors = True
        #: True if the configuration was generated from a `federated` or `statistics` section
        self.is_short = False

    def check(self) -> Findings:
        """Check the whole configuration, and return its errors and warnings."""
        raise NotImplementedError

    @property
    def actors_with_roles(self) -> dict[str, ActorView]:
        """The actors that `adopt_roles_of` has taken, or else this check's own `actors`."""
        return self._adopted_actors or self.actors

    def adopt_roles_of(self, other: Check) -> None:
        """Take the actors and the findings of a check that knows the actors' roles."""
        self._adopted_actors = other.actors
        self.findings.errors += other.findings.errors
        self.findings.warnings += other.findings.warnings

    def error(self, path: KeyPath, text: str, code: Code, *, at_value: bool = False) -> None:
        """Record an error at the configuration key `path`, or with `at_value` at that key's value."""
        self.findings.errors.append(self._problem(path, text, code, at_value=at_value))

    def warn(self, path: KeyPath, text: str, code: Code, *, at_value: bool = False) -> None:
        """Record a warning at the configuration key `path`, or with `at_value` at that key's value."""
        self.findings.warnings.append(self._problem(path, text, code, at_value=at_value))

    def add_note(self, path: KeyPath, text: str, code: Code) -> None:
        """Record a suggestion at the value of the configuration key `path`."""
        self.findings.notes.append(self._problem(path, text, code, at_value=True))

    def check_old_keys(self, actor: Any, path: KeyPath) -> None:
        """Report keys of RoleML 0.3 in an actor's configuration that have no effect or are not supported."""
        if isinstance(actor, Mapping):
            for key, text in unused_keys(actor).items():
                self.warn((*path, key), text, Code.NO_EFFECT)
            problems = Problems(self.marks)
            refuse_container(actor.get("containerize"), problems, within=path)
            self.findings.errors.extend(problems)

    def _problem(self, path: KeyPath, text: str, code: Code, *, at_value: bool) -> Problem:
        """Build a `Problem` with the file position of the key `path`, or with `at_value` of its value."""
        mark = None
        if self.marks is not None:
            if at_value:
                mark = self.marks.value(path)
            else:
                mark = self.marks.key(path)
        return Problem(path, text, ConfigError, mark, code=code.value)

    def role(
        self, name: str, spec: Any, path: KeyPath, builder_cls: type[RoleBuilder] = RoleBuilder
    ) -> RoleView:
        """Check `spec`, the configuration of one role, and return its imported class and its options.

        Mistakes are added to `findings`, under the key path `path`. The role is not instantiated.
        """
        problems = Problems(self.marks)
        for element, element_spec in items(value_at(spec, "impl")):
            arguments = value_at(element_spec, "constructor_args")
            self._check_nested_objects(arguments, (*path, "impl", element, "constructor_args"), problems)
        self.findings.errors.extend(problems)
        problems = Problems(self.marks)
        try:
            builder = builder_cls(name, spec, marks=self.marks, path=path)
            builder.resolve(problems, templates=self._templated_options(builder.config.options))
            self.findings.warnings.extend(builder.warnings)
            problems.raise_if_any()
        except ConfigError as error:
            self.findings.errors.extend(error.problems)
            return RoleView(_role_class_or_none(spec), path)
        cls = builder.role_class
        assert cls is not None
        for text in warnings_about(cls):  # only notes, since such programs have passed --strict
            self.add_note(path, text, Code.NO_EFFECT)
        for element, attr in cls.elements.items():
            declaration = getattr(cls, attr)
            impl = builder.impls.get(element)
            if impl is not None:
                self._check_impl(declaration, impl, builder.impl_paths[element])
            elif (
                not declaration.optional
                and not ElementImplementation().with_defaults(declaration).provides_object
            ):
                text = f"the element {element!r} of role class {cls.__qualname__} has no implementation"
                self.error(path, text, Code.ELEMENT)
        if isinstance(builder.callers, str):
            callers: Sequence[str] | None = [builder.callers]
        else:
            callers = builder.callers
        return RoleView(cls, path, callers, builder.config.options, builder.impls)

    def _templated_options(self, options: Mapping[str, Any]) -> set[str]:
        """Return the names of a role's options that are templates, and so cannot be checked yet.

        Only run configurations have templates, such as "$c[0-9]".
        """
        return set()

    def _check_impl(self, declaration: Element[Any], impl: ElementImplementation, path: KeyPath) -> None:
        """Check that a role's element, such as its model, gets an object, and its files get serializers."""
        impl = impl.with_defaults(declaration)
        if not impl.provides_object:
            text = "the object is missing: add a 'class', a 'constructor', or the object itself as 'impl'"
            self.error(path, text, Code.ELEMENT)
        for key, file_key, file, function in (
            ("serializer", "serializer_destination", impl.serializer_destination, impl.serializer),
            ("deserializer", "deserializer_source", impl.deserializer_source, impl.deserializer),
        ):
            if file is not None and function is None:
                where = (*path, file_key)
                text = f"{os.fspath(file)!r} is not used: there is no {key!r}, such as 'pickle'"
                self.warn(where, text, Code.NO_EFFECT)

    def _check_nested_objects(self, value: Any, path: KeyPath, problems: Problems) -> None:
        """Check each `{type: ..., options: ...}` in `value`: the type must import, and take the options."""
        if isinstance(value, Mapping):
            name = value.get("type")
            if isinstance(name, str) and "." in name and set(value) <= {"type", "options"}:
                function = resolve(name, (*path, "type"), problems)
                options = value.get("options") or {}
                if callable(function) and isinstance(options, Mapping):
                    called = getattr(function, "__qualname__", None) or name
                    check_arguments(
                        function, options, (*path, "options"), problems, of=called, needed_at=path
                    )
            for key, item in value.items():
                self._check_nested_objects(item, (*path, key), problems)
        elif isinstance(value, list):
            for index, item in enumerate(value):
                self._check_nested_objects(item, (*path, index), problems)

    def check_consistency(self) -> None:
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
            for name, role in actor.roles.items():
                if role.cls is not None:
                    self._check_handlers(actor, name, role)
                    self._check_senders(actor, role)
                if self.has_all_actors:
                    self._check_callers(role)
        self._warn_of_unprotected_models()
        if self.has_all_actors:
            self._check_reachable()

    def note_misspelt_relationships(self) -> None:
        """Add a note for each role class that calls a missing relationship, if a similar one exists."""
        classes = {role.cls for actor in self.actors.values() for role in actor.roles.values()}
        calls_of_class = {cls: own_calls_of(cls) for cls in classes if cls is not None}
        noted = set()
        for actor in self.actors.values():
            known = (*actor.relationships, *actor.links)
            for role in actor.roles.values():
                called = set() if role.cls is None else {name for name, _ in calls_of_class[role.cls]}
                for name in sorted(called.difference(known, actor.roles)):
                    near = similar_relationship(name, known)
                    if near is not None and (role.cls, name) not in noted:
                        noted.add((role.cls, name))
                        text = f"this role calls {name!r}, and {actor.name} has no such relationship"
                        self.add_note(role.path, f"{text}; did you mean {near!r}?", Code.NOBODY_HEARD)

    def _check_member(self, relationship: str, member: Member) -> None:
        """Report an error if a relationship names an actor or a role that does not exist."""
        actor_name, role_name = member.instance
        actor = self.actors.get(actor_name)
        if actor is None:
            if self.has_all_actors:
                hint = did_you_mean(actor_name, self.actors)
                text = f"{relationship!r} names the actor {actor_name!r}, which does not exist{hint}"
                self.error(member.path, text, Code.MEMBER)
        elif actor.complete and role_name != NATIVE_ROLE_NAME and role_name not in actor.roles:
            hint = did_you_mean(role_name, actor.roles)
            text = f"{relationship!r} names {member.instance}, but {actor_name} has no such role{hint}"
            self.error(member.path, text, Code.MEMBER)

    def _check_handlers(self, actor: ActorView, role_name: str, role: RoleView) -> None:
        """Check that the relationships and events which a role's handlers subscribe to exist.

        Also report subscriptions whose conditions contradict each other.
        """
        assert role.cls is not None
        relationships = [*actor.relationships, *actor.links]
        for handler, followed in role.cls.member_handlers.items():
            name = followed.relationship
            near = None
            if name not in relationships:
                near = nearest(name, relationships)
            if near is not None:  # otherwise, it may be filled later
                subject = f"{role.cls.__qualname__}.{handler} follows the members of {name!r}"
                text = f"{subject}, and {actor.name} has no such relationship; did you mean {near!r}?"
                self._report_empty(actor, name, role, text, Code.NOBODY_HEARD)
        for handler, subscription in role.cls.event_handlers.items():
            subject = f"{role.cls.__qualname__}.{handler}"
            instances = [member.instance for member in actor.members(subscription.relationship)]
            if not instances and subscription.relationship in actor.roles:
                instances = [RoleInstanceID(actor.name, subscription.relationship)]
            name = subscription.relationship
            if not instances and (self.has_all_actors or _is_misspelt(actor, name)):
                hint = did_you_mean(name, [*relationships, *actor.roles])
                text = (
                    f"{subject} subscribes to {name!r}, which is neither a relationship with members nor a "
                    f"role of {actor.name}{hint}"
                )
                self._report_empty(actor, name, role, text, Code.NOBODY_HEARD)
            for cls, instance in self._distinct_role_classes(instances):
                if subscription.channel_name not in cls.events:
                    hint = did_you_mean(subscription.channel_name, cls.events)
                    self.error(
                        role.path,
                        f"{subject} subscribes to the event {subscription.channel_name!r}, which {instance} "
                        f"({cls.__qualname__}) does not have{hint}",
                        Code.EVENT,
                    )
            plain = {k: v for k, v in subscription.conditions.items() if not isinstance(v, attribute)}
            reason = find_contradiction(parse_conditions(plain))
            if reason:
                text = f"the conditions of {subject} can never be met: {reason}"
                self.error(role.path, text, Code.CONDITIONS)

    def _report_empty(self, actor: ActorView, name: str, role: RoleView, text: str, code: Code) -> None:
        """Report a role's relationship without members: as an error if it keeps the role from starting."""
        if _is_misspelt(actor, name):
            self.error(role.path, f"{text} If it is empty on purpose, write '{name}: []'", code)
        else:
            self.warn(role.path, text, code)

    def _check_senders(self, actor: ActorView, role: RoleView) -> None:
        """Check that the members of a role's `WorkerPool` and `LatestValue` declarations fit."""
        assert role.cls is not None
        for attribute_name, declaration in declared_senders(role.cls).items():
            subject, name = f"{role.cls.__qualname__}.{attribute_name}", declaration.relationship
            instances = [member.instance for member in actor.members(name)]
            if not instances:
                hint = did_you_mean(name, {*actor.relationships, *actor.links} - {name})
                if hint or self.has_all_actors:  # otherwise, a manager may fill it
                    text = f"{subject} sends tasks to {name!r}, which has no members on {actor.name}{hint}"
                    self._report_empty(actor, name, role, text, Code.SENDER)
            if isinstance(declaration, LatestValue):
                self._check_receivers(role, subject, declaration.channel_name, instances)

    def _check_receivers(
        self, role: RoleView, subject: str, channel: str, instances: Iterable[RoleInstanceID]
    ) -> None:
        """Check that the members of a `LatestValue` have its task, and run one call of it at a time."""
        for cls, instance in self._distinct_role_classes(instances):
            calls = f"{subject} calls the task {channel!r} of {instance} ({cls.__qualname__})"
            if channel in cls.services and channel not in cls.tasks:
                text = f"{calls}, which is a service; declare it with @rml.Task(concurrency=1)"
                self.error(role.path, text, Code.SENDER)
            elif channel not in cls.tasks:
                text = f"{calls}, which does not exist{did_you_mean(channel, cls.tasks)}"
                self.error(role.path, text, Code.SENDER)
            elif declarations_of(cls).of(cls.tasks[channel]).concurrency != 1:
                text = f"{calls}, where an older value may follow a newer one; give it concurrency=1"
                self.warn(role.path, text, Code.SENDER)

    def _distinct_role_classes(
        self, instances: Iterable[RoleInstanceID]
    ) -> Iterator[tuple[type[Role], RoleInstanceID]]:
        """Yield each known class of these roles once, with the first role that has it."""
        seen: set[type[Role]] = set()
        for instance in instances:
            actor = self.actors.get(instance.actor_name)
            role = None
            if actor is not None:
                role = actor.roles.get(instance.instance_name)
            cls = None
            if role is not None:
                cls = role.cls
            if instance.instance_name == NATIVE_ROLE_NAME:
                cls = NativeRole
            if cls is not None and cls not in seen:
                seen.add(cls)
                yield cls, instance

    def _check_callers(self, role: RoleView) -> None:
        """Warn of each pattern in a role's `callers`, its access list, that matches no actor."""
        for pattern in role.callers or ():
            actor_pattern = pattern.partition("/")[0]
            if actor_pattern not in self.actors and not match_actors(self.actors, actor_pattern):
                near = nearest(actor_pattern, self.actors)
                hint = ""
                if near:
                    hint = f"; the nearest is {near}"
                text = f"{pattern!r} matches no actor{hint}"
                self.warn((*role.path, "callers"), text, Code.PATTERN, at_value=True)

    def _warn_of_unprotected_models(self) -> None:
        """Warn of roles with a model that accept calls from all actors, once for each role name.

        An experiment without a broker runs in one process, where there are no others.
        """
        experiment = self.config.get("experiment")
        if isinstance(experiment, Mapping) and not os.environ.get("ROLEML_BROKER"):
            actor = experiment.get("actor")
            if not isinstance(actor, Mapping) or "broker" not in actor:
                return
        unprotected: dict[str, list[tuple[str, RoleView]]] = {}
        for actor in self.actors.values():
            for name, role in actor.roles.items():
                if role.cls is not None and role.callers is None and "model" in role.cls.elements:
                    unprotected.setdefault(name, []).append((actor.name, role))
        for name, instances in unprotected.items():
            named_by = {
                owner
                for owner, member in self._relationship_members()
                if member.instance_name == name and owner not in (member.actor_name, CONDUCTOR)
            }
            suggested_callers = ", ".join(sorted(named_by)[:3]) or ("" if self.has_all_actors else "server")
            self.warn(
                instances[0][1].path,
                f"every user of the broker can call role {name!r}, and read or replace its model; "
                f"restrict access, as in 'callers: [{suggested_callers}]'",
                Code.OPEN,
            )

    def _relationship_members(self) -> Iterator[tuple[str, RoleInstanceID]]:
        """Yield `(actor name, member)` for each member of each relationship of each actor."""
        for actor in self.actors.values():
            for members in actor.relationships.values():
                for member in members:
                    yield actor.name, member.instance

    def _check_reachable(self) -> None:
        """Warn of an actor whose only role waits for calls, although no relationship names that role."""
        named = {member for _, member in self._relationship_members()}
        for actor in self.actors.values():
            for name, role in actor.roles.items():
                is_only_role = len(actor.roles) == 1
                is_callable = role.cls is not None and (role.cls.services or role.cls.tasks)
                runs_itself = role.cls is not None and issubclass(role.cls, Runnable)
                if (
                    is_only_role
                    and is_callable
                    and not runs_itself
                    and RoleInstanceID(actor.name, name) not in named
                ):
                    text = f"no role can reach {actor.name}/{name}: no actor lists it under 'relationships'"
                    self.warn(role.path, text, Code.UNREACHABLE)


def _role_class_or_none(spec: Any) -> type[Role] | None:
    """Import the class that a role's configuration names, or return None if it is not a valid role class."""
    problems = Problems()
    cls = resolve(spec.get("class") if isinstance(spec, Mapping) else spec, (), problems)
    if isinstance(cls, type) and issubclass(cls, Role):
        return cls
    return None


def mappings(value: Any) -> list[Mapping[str, Any]]:
    """Return the items of a list that are mappings, or an empty list if `value` is not a list."""
    if not isinstance(value, list):
        return []
    return [item for item in value if isinstance(item, Mapping)]


def listed(value: Any) -> list[Any]:
    """Return `value` if it is a list, or else an empty list."""
    if not isinstance(value, list):
        return []
    return value


def one_or_many(value: Any) -> list[Any]:
    """Return a string as a list of one item, a list as it is, and an empty list for anything else."""
    if isinstance(value, str):
        return [value]
    return listed(value)


def items(value: Any) -> list[tuple[Any, Any]]:
    """Return the keys and values of a mapping, or an empty list if `value` is not a mapping."""
    if not isinstance(value, Mapping):
        return []
    return list(value.items())


def _is_misspelt(actor: ActorView, relationship: str) -> bool:
    """Return True if an actor lacks a relationship, but has one with a similar name."""
    known = (*actor.relationships, *actor.links)
    return relationship not in known and similar_relationship(relationship, known) is not None
