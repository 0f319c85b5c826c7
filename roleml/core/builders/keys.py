"""The keys of an actor's configuration, each declared once, with its type, meaning and default.

The declarations feed type checkers, validation, editors, the manual (`make schema`) and the builder.
To add a key, declare it in `ActorBootstrapSpec`. The builder then has an attribute of the same name.
The keys of an element are the fields of `roleml.core.role.elements.ElementImplementation`.

`python -m roleml.core.builders.keys > schema.json` writes the JSON Schema.
"""

from __future__ import annotations

import json
import os
import sys
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Any, TypedDict

from roleml.core.actor.callers import Callers
from roleml.core.builders.element import (
    ELEMENT_IMPLEMENTATION,
    OBJECT,
    ElementImplementationSpec,
    ObjectSpec,
    ParsedElementImplementationSpec,
)
from roleml.core.builders.errors import ConfigError, Problems
from roleml.core.builders.value_types import (
    Anything,
    Choice,
    DottedName,
    Either,
    Field,
    Flag,
    Integer,
    ListOf,
    MappingOf,
    Name,
    Number,
    Path,
    Record,
    Text,
)
from roleml.core.context import RoleInstanceID, check_name
from roleml.core.logs import FILE_LIMIT_MB, LogConsoleType, LogFormat

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks

__all__ = [
    "ACTOR",
    "COMPONENT",
    "ELEMENT_IMPLEMENTATION",
    "PRESET",
    "ROLE",
    "ROLE_OR_CLASS",
    "ActorBootstrapSpec",
    "ComponentSpec",
    "ElementImplementationSpec",
    "ElementPresetSpec",
    "LogConsoleType",
    "ObjectSpec",
    "ParsedElementImplementationSpec",
    "RoleDescriptor",
    "RoleSpec",
    "check_actor_spec",
    "json_schema",
    "snapshot",
]


class _InstanceName(Text):
    """`actor/role`, `/role` or `actor`. The builder checks the exact form."""

    def __init__(self) -> None:
        super().__init__("the name of a role instance, such as 'actor/role'")

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str | RoleInstanceID)


def _check_role_name(name: str) -> str:
    if name == "actor":
        raise ValueError("role name 'actor' is taken: it is the actor's own native role")
    return check_name("role", name)


_NAME_PATTERN = "^[A-Za-z0-9_-]{1,64}$"
_ACTOR_NAME = Name("an actor name", lambda name: check_name("actor", name), _NAME_PATTERN)
_ROLE_NAME = Name("a role name", _check_role_name, _NAME_PATTERN)
_CLASS = DottedName("a class")
_OPTIONS = MappingOf(Text("an option's name"), Anything(), "option names to values")
_LEVEL = Choice(
    ("DISABLED", "INTERNAL", "DEBUG", "INFO", "WARNING", "ERROR", "CRITICAL"),
    kind_of_error=ConfigError,
    numbers=True,
)
_ACTOR_NAMES = ListOf(Text("an actor name"), "actor names")


ComponentSpec = type | str | ObjectSpec

COMPONENT = Record(
    "component",
    "a component",
    {
        "type": Field(_CLASS, "the component class", required=True),
        "options": Field(_OPTIONS, "accepted in old configurations; has no effect", ignored=True),
    },
)

_COMPONENT = Either((COMPONENT, _CLASS))

_ELEMENTS = MappingOf(
    Text("an element name"),
    Either((ELEMENT_IMPLEMENTATION, DottedName("a class or function", is_object=callable))),
    "element names to implementations",
)

RoleSpec = TypedDict(
    "RoleSpec",
    {
        "class": Annotated[Any, Field(_CLASS, "the role class", required=True)],
        "options": Annotated[dict[str, Any], Field(_OPTIONS, "keyword arguments of the role class")],
        "impl": Annotated[
            Mapping[str, ElementImplementationSpec | str],
            Field(_ELEMENTS, "implementations of the role's elements"),
        ],
        "callers": Annotated[
            str | Sequence[str],
            Field(
                ListOf(Name("who may call", Callers), "patterns of actor names", or_single=True),
                "who may call the role's services and tasks: patterns of actor names ('client.*') or of "
                "roles ('server/coordinator'); this actor and its managers always may; the default is "
                "everyone",
                if_empty="'callers' is empty; write [] to admit nobody, or remove the key to admit everybody",
            ),
        ],
    },
    total=False,
)
"""A role of an actor; only `class` is required."""

ROLE = Record.of(RoleSpec, "role", "a role")

#: An entry of an actor's `roles`: the role's keys, or only its class or the name of that class.
RoleDescriptor = RoleSpec | type | str

ROLE_OR_CLASS = Either((ROLE, _CLASS))


class ElementPresetSpec(TypedDict, total=False):
    """Implementations for the elements of a role class, used where a role has none of its own."""

    elements: Annotated[
        Mapping[str, ElementImplementationSpec | str],
        Field(_ELEMENTS, "implementations of the elements of this role class"),
    ]
    on_conflict: Annotated[
        str,
        Field(
            Choice(("override", "preset", "error"), kind_of_error=ConfigError),
            "which one to use if the role implements the element, too: the role's ('override'), the "
            "preset's ('preset'), or neither: that is an error ('error')",
            default="override",
        ),
    ]


PRESET = Record.of(ElementPresetSpec, "elementPreset", "an element preset")


class ActorBootstrapSpec(TypedDict, total=False):
    """The configuration of an actor; only `name` is required."""

    name: Annotated[
        str, Field(_ACTOR_NAME, "the name under which other actors reach this one", required=True)
    ]
    broker: Annotated[
        str,
        Field(
            Text("a broker URL"),
            "the URL of the message broker; the environment variable ROLEML_BROKER overrides it",
            default="embedded://",
        ),
    ]
    allow_pickle: Annotated[
        bool,
        "allow any Python object in messages; by default, only the embedded broker allows them; "
        "other brokers also need 'pickle_key_file', as such messages are signed",
    ]
    pickle_key_file: Annotated[
        str | os.PathLike[str],
        "file with the key that signs Python objects in messages; all actors need the same key; "
        "the environment variable ROLEML_PICKLE_KEY can hold the key itself",
    ]
    roles: Annotated[
        Mapping[str, RoleDescriptor],
        Field(
            MappingOf(_ROLE_NAME, ROLE_OR_CLASS, "role names to roles"),
            "the roles of this actor, in the order in which they start",
        ),
    ]
    relationships: Annotated[
        Mapping[str, str | Sequence[str]],
        Field(
            MappingOf(
                Text("a relationship name"),
                ListOf(_InstanceName(), "role instances", or_single=True),
                "relationship names to role instances",
            ),
            "the members of each relationship: 'actor/role', or '/role' for a role of this actor",
        ),
    ]
    relationship_links: Annotated[
        Mapping[str, str],
        Field(
            MappingOf(Text("an alias"), Text("a relationship name"), "aliases to relationship names"),
            "aliases of relationships, as 'alias: relationship'",
        ),
    ]
    wait_for_members_s: Annotated[
        float,
        Field(
            Number("a time in seconds", 0),
            "the longest time for which the work of starting roles waits until all members of the "
            "relationships are in service; with it, actors can start in any order",
        ),
    ]
    also_wait_for: Annotated[
        Sequence[str],
        Field(
            ListOf(_InstanceName(), "role instances"),
            "further roles for 'wait_for_members_s', such as subscribers; a file that lists all actors adds "
            "those whose relationships name this actor",
        ),
    ]
    element_preset: Annotated[
        Mapping[Any, ElementPresetSpec],
        Field(
            MappingOf(_CLASS, PRESET, "role classes to presets"),
            "element implementations for all roles of a class in this process",
        ),
    ]
    collective_implementor: Annotated[
        ComponentSpec, Field(_COMPONENT, "how to make group calls; the default is in parallel")
    ]
    workdir: Annotated[
        str | os.PathLike[str],
        Field(Path(), "the working directory; other paths are relative to it", default="."),
    ]
    src: Annotated[
        str | os.PathLike[str],
        "the directory to import classes from; the default is the working directory",
    ]
    log_file_path: Annotated[
        str,
        Field(
            Text("a path"),
            "the directory of the log file; may contain names such as $time; empty for no log file",
            default="",
        ),
    ]
    log_file_level: Annotated[str | int, Field(_LEVEL, "the lowest level in the log file", default="INFO")]
    log_file_limit_mb: Annotated[
        int,
        Field(
            Integer(),
            "the maximum size of all log files of the actor, in MB; the oldest files are deleted; 0 "
            "for no limit",
            default=FILE_LIMIT_MB,
        ),
    ]
    log_console_type: Annotated[
        LogConsoleType,
        Field(
            Choice(("single", "shared"), kind_of_error=ConfigError),
            "'shared' adds the process name to each line",
            default="single",
        ),
    ]
    log_console_level: Annotated[str | int, Field(_LEVEL, "the lowest level on the console", default="INFO")]
    log_format: Annotated[
        LogFormat,
        Field(
            Choice(("text", "json"), kind_of_error=ConfigError),
            "the format of the console and the log file; 'json' writes one object per line",
            default="text",
        ),
    ]
    log_remote: Annotated[
        bool,
        Field(Flag(), "allow `roleml logs` to show the log of this actor", default=True),
    ]
    tracing: Annotated[
        bool,
        Field(
            Flag(),
            "record an OpenTelemetry span for each service and task, across actors",
            default=False,
        ),
    ]
    checkpoint: Annotated[
        str | os.PathLike[str],
        "the folder for checkpoints; with 'resume', the actor continues from the last one",
    ]
    resume: Annotated[
        bool, Field(Flag(), "continue from the last checkpoint, if there is one", default=False)
    ]
    debug: Annotated[
        bool, Field(Flag(), "log debug messages, and the args of calls and events", default=False)
    ]
    seed: Annotated[
        int, Field(Integer(), "the seed of all random numbers; -1 chooses one at random", default=-1)
    ]
    handshakes: Annotated[Sequence[str], Field(_ACTOR_NAMES, "actors to notify when this one is built")]
    handwaves: Annotated[Sequence[str], Field(_ACTOR_NAMES, "actors to notify when this one stops")]
    address: Annotated[
        str,
        Field(
            Text("an address"), "the address that other actors see; not needed to communicate", ignored=True
        ),
    ]
    contacts: Annotated[
        dict[str, str],
        Field(
            MappingOf(Text("an actor name"), Text("an address"), "actor names to addresses"),
            "the addresses of other actors; not needed to communicate",
            ignored=True,
        ),
    ]
    procedure_invoker: Annotated[ComponentSpec, Field(_COMPONENT, "replaced by 'broker'", ignored=True)]
    procedure_provider: Annotated[ComponentSpec, Field(_COMPONENT, "replaced by 'broker'", ignored=True)]
    messaging_component: Annotated[ComponentSpec, Field(_COMPONENT, "replaced by 'broker'", ignored=True)]
    containerize: Annotated[bool, Field(Flag(), "for the containerised mode; true is refused", ignored=True)]
    temp_dir: Annotated[str, Field(Path(), "for the containerised mode; has no effect", ignored=True)]
    base_image: Annotated[str, Field(Text(), "for the containerised mode; has no effect", ignored=True)]
    mounts: Annotated[
        Sequence[str],
        Field(ListOf(Text(), "mounts"), "for the containerised mode; has no effect", ignored=True),
    ]


ACTOR = Record.of(ActorBootstrapSpec, "actor", "an actor configuration")

_DEFINITIONS = (ROLE, ELEMENT_IMPLEMENTATION, PRESET, OBJECT, COMPONENT)


def check_actor_spec(config: Any, marks: Marks | None = None) -> None:
    """Check the form of an actor's configuration, without importing what it names.

    Raises:
        ConfigError: the form is wrong. The error lists all problems, with locations if `marks` are given. Its
            class is that of the first problem: see `roleml.core.builders.errors`.
    """
    problems = Problems(marks)
    ACTOR.check(config, (), problems)
    problems.raise_if_any()


def json_schema() -> dict[str, Any]:
    """Return the JSON Schema (draft 2020-12) of an actor's configuration file, for editors."""
    return {
        "$schema": "https://json-schema.org/draft/2020-12/schema",
        "title": "RoleML actor configuration",
        **ACTOR.definition(),
        "$defs": {record.name: record.definition() for record in _DEFINITIONS},
    }


def snapshot(value: Any) -> Any:
    """Copy nested dicts, lists, tuples and sets. All other objects are shared with the original.

    A configuration is copied before it is used. So changing it later, for the next actor, does not affect
    anything that was built from it.
    """
    return _snapshot(value, {})


def _snapshot(value: Any, done: dict[int, Any]) -> Any:
    kind = type(value)
    if kind not in (dict, list, tuple, set):
        return value
    if id(value) in done:
        return done[id(value)]
    if kind is dict:
        copy: Any = {}
        done[id(value)] = copy
        copy.update({key: _snapshot(item, done) for key, item in value.items()})
    elif kind is list:
        copy = []
        done[id(value)] = copy
        copy.extend([_snapshot(item, done) for item in value])
    else:
        copy = done[id(value)] = kind(_snapshot(item, done) for item in value)
    return copy


if __name__ == "__main__":
    json.dump(json_schema(), sys.stdout, indent=2)
    sys.stdout.write("\n")
