"""The configuration of a whole run: the roles of each actor, and their relationships.

A reproducible configuration (``fixed: true``) lists the settings of each actor by name. A template has
patterns and values, which `expansion` replaces. This module defines both formats, for validation and for
editors.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from roleml.core.builders.errors import Problems
from roleml.core.builders.keys import ACTOR, ROLE, RoleDescriptor
from roleml.core.builders.value_types import (
    Anything,
    DottedName,
    Either,
    Field,
    Flag,
    Integer,
    ListOf,
    MappingOf,
    Name,
    Record,
    Text,
)
from roleml.core.context import check_name
from roleml.library.conductor.fleet import FLEET, PATTERN
from roleml.library.conductor.helpers import detect_templates, repeated
from roleml.shared.suggestions import did_you_mean

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath, Marks


class _Roles(MappingOf):
    """Role names to roles, whose values may contain templates."""

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        super().check(value, path, problems)
        if isinstance(value, Mapping):
            _check_templates(value, path, problems)


def _check_templates(item: Any, path: KeyPath, problems: Problems) -> None:
    if isinstance(item, Mapping):
        for key, value in item.items():
            _check_templates(value, (*path, key), problems)
    elif isinstance(item, Sequence) and not isinstance(item, str | bytes):
        for position, value in enumerate(item):
            _check_templates(value, (*path, position), problems)
    else:
        try:
            detect_templates(item)
        except ValueError as e:
            problems.add(path, str(e), at_value=True)


def _check_rule(text: str) -> None:
    parts = text.split(" ")
    if len(parts) != 2:
        raise ValueError(
            f"expected two patterns separated by a space, such as 'client.* server', not {text!r}"
        )
    for part in parts:
        PATTERN.verify(part)


def _check_member_rule(text: str) -> None:
    PATTERN.verify(text.rpartition("/")[0] or text)


def _check_instance(text: str) -> None:
    parts = text.split("/")
    if len(parts) > 2 or not parts[-1]:
        raise ValueError(
            f"expected 'actor/role', '/role' (a role of the same actor) or 'actor', not {text!r}"
        )
    for kind, part in zip(("actor", "role"), parts, strict=False):
        if part:
            check_name(kind, part)


_ACTOR = ACTOR.fields["name"].kind
_ROLE_NAME = Name("a role name", lambda name: check_name("role", name))
_ROLE = Either((ROLE, DottedName("a class")))
_INSTANCES = ListOf(
    Name("the name of a role instance, such as 'actor/role'", _check_instance),
    "role instances",
    or_single=True,
)
_LINKS = MappingOf(Text("an alias"), Text("a relationship name"), "aliases to relationship names")


class ProfileSpec(TypedDict, total=False):
    """A participating actor, or `count` of them. Only `name` is required."""

    name: Annotated[str, Field(_ACTOR, "the name of an actor in this run", required=True)]
    address: Annotated[str, Field(Text("an address"), "the address of the actor; not needed with a broker")]
    count: Annotated[
        int,
        Field(
            Integer(1, "clients"),
            "the number of actors: 'client' with a count of 2 becomes 'client1' and 'client2'",
        ),
    ]


_PROFILE_KEYS = {
    # other keys of such a file are for the program that starts the actor
    **{name: Field(each.kind, each.description, ignored=True) for name, each in ACTOR.fields.items()},
    **Record.of(ProfileSpec, "profiles", "a profile").fields,
}
PROFILE = Record("profile", "a profile", {key: each for key, each in _PROFILE_KEYS.items() if key != "count"})
COUNTED_PROFILE = Record("profiles", "a profile", _PROFILE_KEYS)
_PROFILES = ListOf(PROFILE, "profiles")
_PROFILES_WITH_COUNTS = ListOf(COUNTED_PROFILE, "profiles")

EXPERIMENT = Field(
    MappingOf(Text("a key"), Anything(), "keys to values"),
    "settings of `roleml simulate`; the Conductor deploys only the seed and `wait_for_members_s`",
)

# the keys that both formats have
_Connections = Annotated[
    Mapping[str, Sequence[str]],
    Field(
        MappingOf(_ACTOR, ListOf(_ACTOR, "actor names"), "actor names to actor names"),
        "the actors whose address each actor gets; not needed with a broker",
    ),
]
_Relationships = Annotated[
    Mapping[str, Mapping[str, Sequence[str]]],
    Field(
        MappingOf(
            _ACTOR,
            MappingOf(Text("a relationship name"), _INSTANCES, "relationship names to role instances"),
            "actor names to relationships",
        ),
        "the members of each actor's relationships; a member without a role has the role that is "
        "named like the relationship",
    ),
]
WAIT_FOR_MEMBERS = Field(
    ACTOR.fields["wait_for_members_s"].kind,
    "this key for all actors: each begins its work when its members are there, and those that name it",
)
_Fleet = Annotated[Mapping[str, Any], Field(FLEET, "the sites that `roleml submit` asks for")]
_Fixed = Annotated[bool, Field(Flag(), "use this configuration without expanding patterns", default=False)]


class RunSpec(TypedDict, total=False):
    """A reproducible configuration: the keys of all mappings are actor names."""

    profiles: Annotated[Sequence[ProfileSpec], Field(_PROFILES, "all actors of this run")]
    roles: Annotated[
        Mapping[str, Mapping[str, RoleDescriptor]],
        Field(
            MappingOf(_ACTOR, _Roles(_ROLE_NAME, _ROLE, "role names to roles"), "actor names to roles"),
            "the roles of each actor, in the order in which they start",
        ),
    ]
    connections: _Connections
    relationships: _Relationships
    relationship_links: Annotated[
        Mapping[str, Mapping[str, str]],
        Field(
            MappingOf(_ACTOR, _LINKS, "actor names to links"),
            "aliases of relationships, as 'alias: relationship'",
        ),
    ]
    deployment_order: Annotated[
        Sequence[str], Field(ListOf(_ACTOR, "actor names"), "the actors to deploy first, one after the other")
    ]
    wait_for_members_s: Annotated[float, WAIT_FOR_MEMBERS]
    fixed: _Fixed
    experiment: Annotated[Mapping[str, Any], EXPERIMENT]
    fleet: _Fleet


RUN = Record.of(RunSpec, "run", "a run configuration")


class RunSpecTemplate(TypedDict, total=False):
    """A template for a reproducible configuration: see `expansion.expand`."""

    profiles: Annotated[
        Sequence[ProfileSpec], Field(_PROFILES_WITH_COUNTS, "the actors that all patterns apply to")
    ]
    profiles_separate: Annotated[
        Sequence[ProfileSpec],
        Field(_PROFILES_WITH_COUNTS, "more actors; patterns in 'roles' do not apply to them"),
    ]
    profiles_individual: Annotated[
        Sequence[ProfileSpec],
        Field(_PROFILES_WITH_COUNTS, "more actors; patterns find them only as members of relationships"),
    ]
    roles: Annotated[
        Mapping[str, Mapping[str, RoleDescriptor]],
        Field(
            MappingOf(PATTERN, _Roles(_ROLE_NAME, _ROLE, "role names to roles"), "patterns to roles"),
            "the roles of all actors whose name matches; a later pattern overrides roles of the same name",
        ),
    ]
    connections: _Connections
    connection_rules: Annotated[
        Sequence[str],
        Field(
            ListOf(Name("a rule", _check_rule), "rules"),
            "'<from> <to>': actors that match <from> get the addresses of those that match <to>; not needed "
            "with a broker",
        ),
    ]
    relationships: _Relationships
    relationship_rules: Annotated[
        Mapping[str, Mapping[str, str | Sequence[str]]],
        Field(
            MappingOf(
                PATTERN,
                MappingOf(
                    Text("a relationship name"),
                    ListOf(Name("a rule", _check_member_rule), "rules", or_single=True),
                    "relationship names to '<to>/<role>'",
                ),
                "patterns to relationships",
            ),
            "relationships of all actors whose name matches; the members are the given roles of all "
            "actors that match their patterns",
        ),
    ]
    relationship_links: Annotated[
        Mapping[str, Mapping[str, str]],
        Field(
            MappingOf(PATTERN, _LINKS, "patterns to links"),
            "aliases of relationships, on all actors whose name matches",
        ),
    ]
    deployment_order: Annotated[
        Sequence[str], Field(ListOf(PATTERN, "patterns"), "the actors to deploy first, one after the other")
    ]
    wait_for_members_s: Annotated[float, WAIT_FOR_MEMBERS]
    fixed: _Fixed
    experiment: Annotated[Mapping[str, Any], EXPERIMENT]
    fleet: _Fleet


TEMPLATE = Record.of(RunSpecTemplate, "runTemplate", "a run configuration")


def validate_run_spec(spec: Any, marks: Marks | None = None, *, conductor: str | None = None) -> None:
    """Check the form of a reproducible configuration, and that the actors it names take part.

    ``conductor`` is the deploying actor, which needs no profile.

    Raises:
        ConfigError: lists all errors, with their positions if `marks` are given.
    """
    problems = Problems(marks)
    RUN.check(spec, (), problems)
    problems.raise_if_any()
    names = [profile["name"] for profile in spec.get("profiles") or ()]
    for position, name in repeated(names):
        text = f"{name!r} is listed twice; remove one of the two"
        problems.add(("profiles", position, "name"), text, at_value=True)
    for position, name in enumerate(spec.get("deployment_order") or ()):
        if name not in names and name != conductor:
            path = ("deployment_order", position)
            problems.add(path, f"{name!r} has no profile{did_you_mean(name, names)}", at_value=True)
    known = {*names} if conductor is None else {*names, conductor}
    for key in ("roles", "relationships", "relationship_links", "connections"):
        for name in spec.get(key) or ():
            if conductor is not None and name not in known:
                problems.add((key, name), f"{name!r} has no profile{did_you_mean(name, known)}")
    problems.raise_if_any()


def validate_run_spec_template(spec: Any, marks: Marks | None = None) -> None:
    """Check the form of a template, including the templates in its values.

    Raises:
        ConfigError: lists all errors, with their positions if `marks` are given.
    """
    problems = Problems(marks)
    TEMPLATE.check(spec, (), problems)
    problems.raise_if_any()
