"""Flags of a command that are made from the definition of its options."""

from __future__ import annotations

import argparse
import re
from collections.abc import Callable, Iterable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any

from roleml.cli.parsing import Parser  # released under this path

if TYPE_CHECKING:
    from roleml.core.builders.value_types import Field

__all__ = ["Parser", "add_flags", "given_flags"]


def add_flags(parser: Any, fields: Mapping[str, Field], **types: Callable[[str], Any]) -> None:
    """Add a flag for each option. A list is `a,b`, and nested values are YAML. `types` replace this."""
    from roleml.core.builders.value_types import Flag, Integer, ListOf, Number, Text

    for name, field in fields.items():
        flag, kind = f"--{name.replace('_', '-')}", field.kind
        text = field.description.replace("%", "%%") + (
            f" (default: {field.default})" if field.default else ""
        )
        if isinstance(kind, Flag):
            parser.add_argument(flag, action=argparse.BooleanOptionalAction, help=text)
            continue
        read: Callable[[str], Any] = str if isinstance(kind, Text) else _value
        metavar = "N" if isinstance(kind, Integer | Number) else "VALUE"
        if isinstance(kind, ListOf) and name not in types:
            read, metavar = partial(_list, str if isinstance(kind.item, Text) else _value), "A,B"
        parser.add_argument(flag, type=types.get(name, read), metavar=metavar, help=text)


def given_flags(arguments: argparse.Namespace, names: Iterable[str]) -> dict[str, Any]:
    """Return the values of those flags that the command line has."""
    return {name: value for name in names if (value := getattr(arguments, name, None)) is not None}


def _list(item: Callable[[str], Any], text: str) -> Any:
    return _value(text) if text.startswith("[") else [item(each.strip()) for each in text.split(",")]


def _value(text: str) -> Any:
    """Read numbers, true, false, lists and mappings as YAML. Anything else is a name, even `no`."""
    import yaml

    from roleml.shared.yaml_files import Loader

    if not re.fullmatch(r"[\[{].*|true|false|-?[\d.]+(e[-+]?\d+)?", text, re.DOTALL):
        return text
    try:
        return yaml.load(text, Loader)
    except yaml.YAMLError as error:
        raise argparse.ArgumentTypeError(f"{text} is not YAML; write [a, b], or {{name: value}}") from error
