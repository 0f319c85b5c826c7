"""Check of a role's options against the annotations of its constructor.

Python does not enforce annotations, so a role may work well with a value of another type. A mismatch is
therefore a warning. It is an error for a role of RoleML that cannot use the value. A number or "false" in
quotes is always an error, also for an element's constructor, since Python would compute with the string.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import NoneType
from typing import TYPE_CHECKING, Any, NamedTuple, get_args

from roleml.core.builders.errors import Problems, WrongTypeError
from roleml.core.builders.value_types import Either, Flag, Kind, ListOf, MappingOf, Text, kind_of, shown
from roleml.shared.signatures import evaluate_annotation, signature_of

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


#: the types that a file can contain; other objects, such as numbers of NumPy, are not checked
_PLAIN = (NoneType, bool, int, float, str, list, dict)
_FALSE_WORDS = ("false", "no", "off", "0")
_NUMBER = re.compile(r"[-+]?(\d+\.?\d*|\.\d+)(e[-+]?\d+)?", re.IGNORECASE)


class _Option(NamedTuple):
    kind: Kind
    may_be_none: bool
    #: True if the parameter has no annotation, and its default is True or False
    looks_like_flag: bool


def check_option_types(
    cls: type, options: Mapping[str, Any], path: KeyPath, errors: Problems, warnings: Problems
) -> None:
    """Report the options at `path` whose values do not have the declared types."""
    for name, value in options.items():
        option = _option(cls, name)
        if option is None or (value is None and option.may_be_none) or not _is_plain(value):
            continue
        if advice := _describe_quoted(option, value):
            text = f"the option {name!r} of role class {cls.__qualname__} {advice}"
            errors.add((*path, name), text, WrongTypeError, at_value=True)
        elif not _fits(option.kind, value):
            refused = cls.__module__.startswith("roleml.") and not _may_work(option.kind, value)
            text = (
                f"the option {name!r} of role class {cls.__qualname__} expects {option.kind.expected()}, "
                f"not {shown(value)}{_correction(option.kind, value)}"
            )
            (errors if refused else warnings).add((*path, name), text, WrongTypeError, at_value=True)


def reject_quoted_arguments(
    constructor: Any, arguments: Mapping[str, Any], path: KeyPath, errors: Problems
) -> None:
    """Report the arguments at `path` that have a number or "false" in quotes, where no string belongs."""
    has_annotations = inspect.isclass(constructor) or inspect.isfunction(constructor)
    if not has_annotations:
        return
    for name, value in arguments.items():
        option = _option(constructor, name) if isinstance(value, str | list | dict) else None
        if option is not None and (advice := _describe_quoted(option, value)):
            text = f"the argument {name!r} of {constructor.__qualname__} {advice}"
            errors.add((*path, name), text, WrongTypeError, at_value=True)


def _describe_quoted(option: _Option, value: Any) -> str:
    """Return the end of the error for a value that is wrong only by its quotes, or "" for any other."""
    kind = option.kind
    if option.looks_like_flag and isinstance(value, str) and value.lower() == "false":
        kind = Flag()
    if not _has_wrong_quotes(kind, value):
        return ""
    if not isinstance(value, str):
        return f"expects {kind.expected()}, but one item is a string; write it without quotes"
    remedy = "write it without quotes" if kind.accepts(1) else "write false, without quotes"
    return f"expects {kind.expected()}, not {shown(value)}; {remedy}"


def _has_wrong_quotes(kind: Kind, value: Any) -> bool:
    """Return True if a value, or an item of it, is a string that stands for a number or for false."""
    if _fits(kind, value):
        return False
    if isinstance(kind, Either):
        return any(_has_wrong_quotes(each, value) for each in kind.kinds)
    if isinstance(kind, ListOf) and isinstance(value, list):
        return any(_has_wrong_quotes(kind.item, item) for item in value)
    if isinstance(kind, MappingOf) and isinstance(value, dict):
        return any(_has_wrong_quotes(kind.value, item) for item in value.values())
    if not isinstance(value, str):
        return False
    if isinstance(kind, Flag):
        return value.lower() in _FALSE_WORDS
    return kind.accepts(1) and _NUMBER.fullmatch(value) is not None


@lru_cache(maxsize=1024)  # thousands of simulated actors use the same few classes
def _option(target: Callable[..., Any], name: str) -> _Option | None:
    """Return the nearest declaration of an option. A constructor may pass `**kwargs` on to its base class."""
    constructors: list[Any] = [target]
    if inspect.isclass(target):
        constructors = [vars(each).get("__init__") for each in target.__mro__]
    for constructor in filter(inspect.isfunction, constructors):
        parameters = signature_of(constructor, follow_wrapped=False).parameters
        found = parameters.get(name)
        if found is not None and found.kind in (found.POSITIONAL_OR_KEYWORD, found.KEYWORD_ONLY):
            hint = _evaluated(found.annotation, constructor)
            looks_like_flag = found.annotation is found.empty and isinstance(found.default, bool)
            return _Option(
                kind_of(hint), found.default is None or NoneType in get_args(hint), looks_like_flag
            )
        if all(each.kind is not each.VAR_KEYWORD for each in parameters.values()):
            break
    return None


def _evaluated(annotation: Any, function: Callable[..., Any]) -> Any:
    """Evaluate one annotation of a function, regardless of errors in the others."""
    try:
        return evaluate_annotation(annotation, function.__globals__)
    except Exception:  # noqa: BLE001  # any text may be an annotation, and Python itself never runs it
        return Any


def _is_plain(value: Any) -> bool:
    items = value.values() if type(value) is dict else value if type(value) is list else [value]
    return all(type(item) in _PLAIN for item in items)


def _fits(kind: Kind, value: Any) -> bool:
    if isinstance(kind, Either):
        return any(_fits(each, value) for each in kind.kinds)
    problems = Problems()
    kind.check(value, (), problems)
    return not problems


def _may_work(kind: Kind, value: Any) -> bool:
    """Tell whether Python can use a value in the place of another type."""
    return (
        not value  # often means "off"
        or isinstance(kind, Flag | Text)  # any value is true or false, and can be printed
        or (isinstance(value, int | float) and kind.accepts(1))  # `rounds: 1e3` is a float
        or (isinstance(value, dict) and isinstance(kind, ListOf))  # `{csv, jsonl}` has the items as keys
    )


def _correction(kind: Kind, value: Any) -> str:
    """Return what to write instead, as the end of a message."""
    if isinstance(value, str) and value.lower() == "true" and kind.accepts(True):
        return "; write it without quotes"
    return kind.instead(value) if isinstance(kind, ListOf | Text) else ""
