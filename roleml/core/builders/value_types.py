"""The types of configuration values. Each can check a value, and describe itself as JSON Schema.

`Record.of` reads the definition of a set of options, and `kind_of` the annotation of one.
"""

from __future__ import annotations

import datetime
import enum
import math
import os
import re
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, is_dataclass, replace
from types import NoneType, UnionType
from typing import (
    TYPE_CHECKING,
    Annotated,
    Any,
    Literal,
    Protocol,
    Union,
    get_args,
    get_origin,
    get_type_hints,  # noqa: TID251  # only for our own classes
    runtime_checkable,
)

from roleml.core.builders.errors import (
    ConfigError,
    MissingKeyError,
    Problems,
    UnknownChoiceError,
    UnknownKeyError,
    WrongTypeError,
    may_be_passwords,
)
from roleml.names import SHORT_NAMES
from roleml.shared.limits import beyond
from roleml.shared.options import Option, with_range
from roleml.shared.printable import without_passwords
from roleml.shared.suggestions import did_you_mean

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


JSON = dict[str, Any]

_DOTTED = re.compile(r"[^.\s]+(\.[^.\s]+)+")
_UNDECLARED = Option("")


@runtime_checkable
class Kind(Protocol):
    """A type of configuration values."""

    def accepts(self, value: Any) -> bool:
        """Return True if `value` looks like this type, even if parts of it are wrong."""

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        """Add all errors in `value`, which is located at `path`."""

    def expected(self) -> str:
        """Describe a value of this type for an error message: "an integer"."""

    def schema(self) -> JSON:
        """Return the JSON Schema for values of this type that can be written in a file."""


class _Simple:
    """A type without nested values."""

    def accepts(self, value: Any) -> bool:
        raise NotImplementedError

    def expected(self) -> str:
        raise NotImplementedError

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            found = "plain text" if not path and may_be_passwords(value) else shown(value)
            text = f"expected {self.expected()}, not {found}{self.instead(value)}"
            problems.add(path, text, WrongTypeError, at_value=True)

    def instead(self, value: Any) -> str:
        """Return a correction for a wrong value, as the end of an error message."""
        if isinstance(value, str) and value.startswith("!include "):
            return "; write it without quotes"
        return ""


class _Textual(_Simple):
    """A type of strings, which YAML may have read as another type."""

    def instead(self, value: Any) -> str:
        if isinstance(value, bool):
            return "; YAML reads yes, no, on and off like true and false: put it in quotes"
        if isinstance(value, int | float | datetime.date):
            return "; put it in quotes"
        return super().instead(value)


class Anything(_Simple):
    def accepts(self, value: Any) -> bool:
        return True

    def expected(self) -> str:
        return "any value"

    def schema(self) -> JSON:
        return {}


@dataclass(frozen=True, eq=False, repr=False)
class Text(_Textual):
    what: str = "a text"

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str)

    def expected(self) -> str:
        return self.what

    def schema(self) -> JSON:
        return {"type": "string"}


class Path(_Textual):
    def accepts(self, value: Any) -> bool:
        return isinstance(value, str | os.PathLike)

    def expected(self) -> str:
        return "a path"

    def schema(self) -> JSON:
        return {"type": "string"}


class Flag(_Simple):
    def accepts(self, value: Any) -> bool:
        return isinstance(value, bool)

    def expected(self) -> str:
        return "true or false"

    def schema(self) -> JSON:
        return {"type": "boolean"}


@dataclass(frozen=True, eq=False, repr=False)
class Integer(_Simple):
    """A whole number, at least ``minimum`` if that is given. ``limit`` is a name in `LIMITS`."""

    minimum: int | None = None
    limit: str | None = None

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            super().check(value, path, problems)
        elif self.limit and (text := beyond(self.limit, value, f"the value is {value:,}", "lower it")):
            problems.add(path, text, at_value=True)

    def accepts(self, value: Any) -> bool:
        is_integer = isinstance(value, int) and not isinstance(value, bool)
        return is_integer and (self.minimum is None or value >= self.minimum)

    def expected(self) -> str:
        return "an integer" if self.minimum is None else f"an integer of at least {self.minimum}"

    def schema(self) -> JSON:
        return {"type": "integer"} if self.minimum is None else {"type": "integer", "minimum": self.minimum}


@dataclass(frozen=True, eq=False, repr=False)
class Number(_Simple):
    """A number, possibly an integer, that is at least ``minimum`` or, with ``above``, greater than it."""

    what: str = "a number"
    minimum: float = -math.inf
    above: bool = False

    def accepts(self, value: Any) -> bool:
        return isinstance(value, int | float) and not isinstance(value, bool)

    def expected(self) -> str:
        if self.minimum == -math.inf:
            return self.what
        return f"{self.what} {'above' if self.above else 'of at least'} {self.minimum:g}"

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        super().check(value, path, problems)
        if self.accepts(value) and not (value > self.minimum if self.above else value >= self.minimum):
            problems.add(path, f"expected {self.expected()}, not {shown(value)}", at_value=True)

    def schema(self) -> JSON:
        if self.minimum == -math.inf:
            return {"type": "number"}
        return {"type": "number", "exclusiveMinimum" if self.above else "minimum": self.minimum}


@dataclass(frozen=True, eq=False, repr=False)
class Name(_Textual):
    """A string that `verify` accepts. It raises ValueError for any other."""

    what: str
    verify: Callable[[str], object]
    pattern: str = ""

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str)

    def expected(self) -> str:
        return self.what

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            super().check(value, path, problems)
            return
        try:
            self.verify(value)
        except ValueError as error:
            problems.add(path, str(error), at_value=True)

    def schema(self) -> JSON:
        return {"type": "string", **({"pattern": self.pattern} if self.pattern else {})}


@dataclass(frozen=True, eq=False, repr=False)
class DottedName(_Simple):
    """The dotted name of an object, an alias or, in Python code, the object itself."""

    what: str = "a class"
    aliases: tuple[str, ...] = ()
    is_object: Callable[[Any], bool] = lambda value: True

    def accepts(self, value: Any) -> bool:
        return isinstance(value, str) or self._is_other_object(value)

    def expected(self) -> str:
        aliases = f", one of {', '.join(map(repr, self.aliases))}" if self.aliases else ""
        return f"{self.what} or its dotted name{aliases}"

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not isinstance(value, str):
            super().check(value, path, problems)
        elif not _DOTTED.fullmatch(value) and not self.aliases and value not in SHORT_NAMES:
            hint = did_you_mean(value, SHORT_NAMES, list_all_up_to=0)
            text = f"expected a dotted name such as 'package.module.Name', not {value!r}{hint}"
            problems.add(path, text, at_value=True)

    def schema(self) -> JSON:
        dotted: JSON = {"type": "string", "pattern": f"^{_DOTTED.pattern}$"}
        name: JSON = {"anyOf": [{"enum": list(SHORT_NAMES)}, dotted]}
        # applications can register more aliases, so the schema suggests the known ones and accepts others
        return {"anyOf": [{"enum": list(self.aliases)}, {"type": "string"}]} if self.aliases else name

    def _is_other_object(self, value: Any) -> bool:
        return not isinstance(value, Mapping | list | int | float | bool | None) and self.is_object(value)


@dataclass(frozen=True, eq=False, repr=False)
class Choice(_Simple):
    """One of several names in any letter case or, in Python code, a member of `members`."""

    names: tuple[str, ...]
    members: type[enum.Enum] | None = None
    kind_of_error: type[Any] = UnknownChoiceError
    numbers: bool = False

    def accepts(self, value: Any) -> bool:
        if self.members is not None and isinstance(value, self.members):
            return True
        return isinstance(value, str) or (
            self.numbers and isinstance(value, int) and not isinstance(value, bool)
        )

    def expected(self) -> str:
        return self.names[0] if len(self.names) == 1 else "one of " + ", ".join(self.names)

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            super().check(value, path, problems)
        elif isinstance(value, str) and value.lower() not in {name.lower() for name in self.names}:
            hint = did_you_mean(value, self.names, list_all_up_to=0)
            problems.add(
                path, f"expected {self.expected()}, not {value!r}{hint}", self.kind_of_error, at_value=True
            )

    def schema(self) -> JSON:
        def any_case(name: str) -> str:
            return "".join(f"[{c.upper()}{c.lower()}]" if c.isalpha() else re.escape(c) for c in name)

        options: list[JSON] = [{"enum": list(self.names)}]
        options.append({"type": "string", "pattern": f"^({'|'.join(map(any_case, self.names))})$"})
        if self.numbers:
            options.append({"type": "integer"})
        return {"anyOf": options}


@dataclass(frozen=True, eq=False, repr=False)
class ListOf(_Simple):
    item: Kind
    what: str
    or_single: bool = False

    def accepts(self, value: Any) -> bool:
        return isinstance(value, Sequence) and not isinstance(value, str | bytes)

    def expected(self) -> str:
        return f"a list of {self.what}"

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if self.or_single and self.item.accepts(value):
            self.item.check(value, path, problems)
        elif self.accepts(value) or (
            self.or_single and isinstance(value, Iterable) and not isinstance(value, Mapping)
        ):
            for position, item in enumerate(value):
                self.item.check(item, (*path, position), problems)
        else:
            super().check(value, path, problems)

    def instead(self, value: Any) -> str:
        return super().instead(value) or (f"; write [{value}]" if isinstance(value, str) else "")

    def schema(self) -> JSON:
        several: JSON = {"type": "array", "items": self.item.schema()}
        return {"anyOf": [several, self.item.schema()]} if self.or_single else several


@dataclass(frozen=True, eq=False, repr=False)
class MappingOf(_Simple):
    key: Kind
    value: Kind
    what: str

    def accepts(self, value: Any) -> bool:
        return isinstance(value, Mapping)

    def expected(self) -> str:
        return f"a mapping of {self.what}"

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            super().check(value, path, problems)
            return
        for key, item in value.items():
            self.key.check(key, (*path, key), problems.at_keys())
            self.value.check(item, (*path, key), problems)

    def instead(self, value: Any) -> str:
        return super().instead(value) or _as_mapping(value)

    def schema(self) -> JSON:
        return {
            "type": "object",
            "propertyNames": self.key.schema(),
            "additionalProperties": self.value.schema(),
        }


@dataclass(frozen=True, eq=False, repr=False)
class Either:
    """One of several types. The first one that the value looks like checks it."""

    kinds: tuple[Kind, ...]

    def accepts(self, value: Any) -> bool:
        return any(kind.accepts(value) for kind in self.kinds)

    def expected(self) -> str:
        return " or ".join(kind.expected() for kind in self.kinds)

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        for kind in self.kinds:
            if kind.accepts(value):
                kind.check(value, path, problems)
                return
        problems.add(path, f"expected {self.expected()}, not {shown(value)}", WrongTypeError, at_value=True)

    def schema(self) -> JSON:
        return {"anyOf": [kind.schema() for kind in self.kinds]}


@dataclass(frozen=True, eq=False, repr=False)
class Field:
    """One key of a `Record`."""

    kind: Kind
    description: str
    default: Any = None
    required: bool = False
    #: accepted for older configurations, but without effect
    ignored: bool = False
    #: the declaration, with the help group and other facts; a key without one has the default facts
    option: Option = _UNDECLARED
    #: the error for this key without a value; by default, an empty key means its default
    if_empty: str | None = None

    def initial(self) -> Any:
        """Return the value for a configuration without this key: the default, or a new empty collection."""
        if isinstance(self.kind, ListOf):
            return []
        return {} if isinstance(self.kind, MappingOf) else self.default

    def schema(self) -> JSON:
        value = self.kind.schema()
        # an optional key may be empty, which means its default
        needs_value = self.required or self.if_empty is not None
        described: JSON = value if needs_value or not value else {"anyOf": [value, {"type": "null"}]}
        described = {**described, "description": self.description}
        if self.default is not None:
            described["default"] = self.default
        if self.ignored:
            described["deprecated"] = True
        return described


@dataclass(frozen=True, eq=False, repr=False)
class Record(_Simple):
    """A mapping with known keys. Optional keys may be null. Its schema is a definition."""

    name: str
    what: str
    fields: Mapping[str, Field]

    @classmethod
    def of(cls, spec: type, name: str, what: str, *, checks_ranges: bool = True) -> Record:
        """Make a record of a frozen dataclass or, for options that stay a dictionary, of a TypedDict.

        Each option is `Annotated[type, "its meaning"]`. If that does not say enough, an `Option` or a `Field`
        replaces the string. A dataclass gives the defaults, too.

        Args:
            checks_ranges: False for a dataclass whose constructor checks the range of each `Option` itself.
        """
        fields = {}
        for key, hint in get_type_hints(spec, include_extras=True).items():
            annotation, about = get_args(hint)[:2]
            field = _declared_field(annotation, about, checks_ranges)
            fields[key] = replace(field, default=getattr(spec, key, None)) if is_dataclass(spec) else field
        return cls(name, what, fields)

    def accepts(self, value: Any) -> bool:
        return isinstance(value, Mapping)

    def expected(self) -> str:
        some = self.usual if len(self.usual) < 6 else [*self.usual[:4], "..."]
        return f"{self.what} (a mapping with the keys {', '.join(some)})"

    def instead(self, value: Any) -> str:
        if isinstance(value, str) and _DOTTED.fullmatch(value) and "class" in self.fields:
            return f"; write {{class: {value}}}"
        return super().instead(value) or _as_mapping(value)

    @property
    def usual(self) -> list[str]:
        """The keys that have an effect."""
        return [name for name, description in self.fields.items() if not description.ignored]

    def check(self, value: Any, path: KeyPath, problems: Problems) -> None:
        if not self.accepts(value):
            super().check(value, path, problems)
            return
        for name, described in self.fields.items():
            if described.required and name not in value:
                problems.add(
                    path, f"{self.what} needs the key {name!r} ({described.description})", MissingKeyError
                )
        for key, item in value.items():
            if key in self.fields:
                if item is not None or self.fields[key].required:
                    self.fields[key].kind.check(item, (*path, key), problems)
                elif text := self.fields[key].if_empty:
                    problems.add((*path, key), text, WrongTypeError)
            else:
                hint = did_you_mean(str(key), self.fields, list_all_up_to=20)
                problems.add((*path, key), f"unknown key {key!r} of {self.what}{hint}", UnknownKeyError)

    def schema(self) -> JSON:
        return {"$ref": f"#/$defs/{self.name}"}

    def definition(self) -> JSON:
        """Return the full schema, for `$defs`."""
        required = [name for name, described in self.fields.items() if described.required]
        return {
            "type": "object",
            "description": self.what,
            "properties": {name: described.schema() for name, described in self.fields.items()},
            "additionalProperties": False,
            **({"required": required} if required else {}),
        }


def _declared_field(annotation: Any, declaration: Field | Option | str, checks_range: bool) -> Field:
    """Return the field for `Annotated[annotation, declaration]`."""
    if isinstance(declaration, Field):
        return declaration
    if isinstance(declaration, str):
        return Field(kind_of(annotation), declaration)
    kind = declaration.config_type or kind_of(annotation)
    if checks_range:
        kind = _restrict(kind, declaration)
    return Field(kind, declaration.description, option=declaration)


def _restrict(kind: Kind, option: Option) -> Kind:
    """Return a type that accepts only the values in an option's range, or among its choices."""
    if isinstance(kind, ListOf):
        return replace(kind, item=_restrict(kind.item, option))
    if isinstance(kind, Either):
        return Either(tuple(_restrict(member, option) for member in kind.kinds))
    if option.choices:
        return Choice(option.choices, kind_of_error=ConfigError)
    if not isinstance(kind, Integer | Number) or not option.describe_range():
        return kind
    if option.maximum is None and option.below is None:
        if isinstance(kind, Number) and option.above is not None:
            return replace(kind, minimum=option.above, above=True)
        if isinstance(kind, Number) and option.minimum is not None:
            return replace(kind, minimum=option.minimum)
        if option.minimum is not None:
            return replace(kind, minimum=math.ceil(option.minimum))
    return BoundedNumber(kind, option)


@dataclass(frozen=True, eq=False, repr=False)
class BoundedNumber(_Simple):
    """A number in a range that `Integer` and `Number` cannot express, such as one with an upper bound."""

    number: Integer | Number
    option: Option

    def accepts(self, value: Any) -> bool:
        return self.number.accepts(value) and self.option.is_in_range(value)

    def expected(self) -> str:
        return with_range(self.number.expected(), self.option)

    def schema(self) -> JSON:
        bounds = {
            "minimum": self.option.minimum,
            "exclusiveMinimum": self.option.above,
            "maximum": self.option.maximum,
            "exclusiveMaximum": self.option.below,
        }
        return self.number.schema() | without_empty(bounds)


FUNCTION = DottedName("a function", is_object=callable)

_PLAIN: dict[type, Kind] = {bool: Flag(), int: Integer(), float: Number(), str: Text()}


def kind_of(annotation: Any) -> Kind:
    """Return the type of the values that stand for a Python type in a configuration.

    `Annotated[type, kind]` names it directly. It is `Anything` for a type that files cannot express. `None`
    in a union is left out, since any option may be empty.
    """
    origin, args = get_origin(annotation) or annotation, get_args(annotation)
    if origin is Annotated:
        return args[1] if isinstance(args[1], Kind) else kind_of(args[0])
    if origin in (Union, UnionType):
        return _either([kind_of(each) for each in args if each is not NoneType])
    if origin is Literal and all(isinstance(each, str) for each in args):
        return Choice(args, kind_of_error=ConfigError)
    if origin in (list, Sequence):
        item = _item(args[0] if args else Any)
        return ListOf(item, _several(item))
    if origin in (dict, Mapping):
        key, value = args if len(args) == 2 else (Any, Any)
        return MappingOf(_item(key), _item(value), f"keys to {_several(_item(value))}")
    if origin is Callable:
        return FUNCTION
    if not isinstance(origin, type):
        return Anything()
    if issubclass(origin, enum.Enum):
        return Choice(tuple(member.name.lower() for member in origin), origin)
    return Path() if issubclass(origin, os.PathLike) else _PLAIN.get(origin, Anything())


def _item(annotation: Any) -> Kind:
    """Return the type of the items of a collection. No other type includes `None`."""
    return Anything() if NoneType in get_args(annotation) else kind_of(annotation)


def _several(kind: Kind) -> str:
    return "values" if isinstance(kind, Anything) else f"values (each {kind.expected()})"


def _either(kinds: list[Kind]) -> Kind:
    """Join types, without those that another one includes."""
    for wide, narrow in ((Anything, object), (Number, Integer), (Path, Text), (Text, Choice)):
        if found := [kind for kind in kinds if isinstance(kind, wide)]:
            kinds = [kind for kind in kinds if kind is found[0] or not isinstance(kind, narrow)]
    return kinds[0] if len(kinds) == 1 else Either(tuple(kinds))


def without_empty(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the keys that have a value. An empty key means its default."""
    return {key: value for key, value in config.items() if value is not None}


def _as_mapping(value: Any) -> str:
    return "; write each entry as 'key: value', without a '-' before it" if isinstance(value, list) else ""


def shown(value: Any) -> str:
    """Format a value for an error message, cut to a readable length."""
    if value is None:
        return "nothing"
    if isinstance(value, Mapping):
        return "a mapping"
    if isinstance(value, datetime.date):
        return value.isoformat()
    text = without_passwords(repr(value))
    return text if len(text) <= 60 else f"{text[:57]}..."
