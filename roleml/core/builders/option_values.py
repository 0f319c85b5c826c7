"""The check of options that Python code passes to a constructor, with the types that also check files."""

from __future__ import annotations

import operator
from collections.abc import Iterable
from dataclasses import replace
from types import NoneType
from typing import Any, Literal, SupportsFloat, SupportsIndex, get_args, get_origin

from roleml.core.builders.value_types import (
    BoundedNumber,
    Flag,
    Integer,
    ListOf,
    MappingOf,
    Number,
    Text,
    kind_of,
)
from roleml.shared.options import DeclaredOption, union_members


def check_option(declared: DeclaredOption, value: Any) -> None:
    """Raise ValueError if a value has the wrong type or is out of range. It names a list's wrong item."""
    members = union_members(declared.annotation)
    for member in members:
        if isinstance(kind_of(member), ListOf) and get_args(member) and isinstance(value, list | tuple):
            for item in value:
                check_option(replace(declared, annotation=get_args(member)[0]), item)
            return
    if not any(_accepts(member, declared, value) for member in members):
        raise declared.error(value)


def check_range(declared: DeclaredOption, value: Any) -> None:
    """Check an option if it has a range or choices. The numbers and arrays of NumPy pass as Python's."""
    if declared.option.describe_range() or declared.option.choices:
        try:
            check_option(declared, _with_plain_numbers(value))
        except ValueError:
            raise declared.error(value) from None


def _accepts(annotation: Any, declared: DeclaredOption, value: Any) -> bool:
    """Return True if a value fits one member of an option's union. Only the types of YAML are checked."""
    option = declared.option
    if annotation is NoneType:
        return value is None
    if get_origin(annotation) is Literal:  # unlike a file's key, nothing converts its letter case
        return value in get_args(annotation)
    if option.choices:
        return value in option.choices
    kind = kind_of(list if tuple in (annotation, get_origin(annotation)) else annotation)
    if isinstance(kind, Integer | Number):
        return BoundedNumber(kind, option).accepts(value)
    if isinstance(kind, Flag | Text | ListOf | MappingOf):
        return kind.accepts(value)
    return not Number().accepts(value) or option.is_in_range(value)


def _with_plain_numbers(value: Any) -> Any:
    if type(value) in (int, float, str):  # the checks of protocols below are slow
        return value
    if hasattr(value, "tolist"):
        value = value.tolist()
    if isinstance(value, Iterable) and not isinstance(value, str):
        return list(map(_with_plain_numbers, value))
    if isinstance(value, SupportsIndex):
        return int(operator.index(value))
    return float(value) if isinstance(value, SupportsFloat) else value
