"""Check of a role's options against the annotations of its constructor.

Python does not enforce annotations, so a role may work well with a value of another type. A mismatch is
therefore a warning. It is an error only for a role of RoleML that cannot use the value.
"""

from __future__ import annotations

import inspect
import re
from collections.abc import Callable, Mapping
from functools import lru_cache
from types import NoneType
from typing import TYPE_CHECKING, Any, NamedTuple, get_args

from roleml.core.builders.errors import Problems, WrongTypeError
from roleml.core.builders.value_types import Either, Flag, Kind, ListOf, Text, kind_of, shown
from roleml.shared.signatures import evaluate_annotation, signature_of

if TYPE_CHECKING:
    from roleml.shared.yaml_files import KeyPath


#: the types that a file can contain; other objects, such as numbers of NumPy, are not checked
_PLAIN = (NoneType, bool, int, float, str, list, dict)


class _Option(NamedTuple):
    kind: Kind
    may_be_none: bool


def check_option_types(
    cls: type, options: Mapping[str, Any], path: KeyPath, errors: Problems, warnings: Problems
) -> None:
    """Report the options at `path` whose values do not have the declared types."""
    for name, value in options.items():
        option = _option(cls, name)
        if option is None or (value is None and option.may_be_none) or not _is_plain(value):
            continue
        if not _fits(option.kind, value):
            refused = cls.__module__.startswith("roleml.") and not _may_work(option.kind, value)
            text = (
                f"the option {name!r} of role class {cls.__qualname__} expects {option.kind.expected()}, "
                f"not {shown(value)}{_correction(option.kind, value)}"
            )
            (errors if refused else warnings).add((*path, name), text, WrongTypeError, at_value=True)


@lru_cache(maxsize=1024)  # thousands of simulated actors use the same few classes
def _option(cls: type, name: str) -> _Option | None:
    """Return the nearest declaration of an option. A constructor may pass `**kwargs` on to its base class."""
    for constructor in filter(inspect.isfunction, (vars(each).get("__init__") for each in cls.__mro__)):
        parameters = signature_of(constructor, follow_wrapped=False).parameters
        found = parameters.get(name)
        if found is not None and found.kind in (found.POSITIONAL_OR_KEYWORD, found.KEYWORD_ONLY):
            hint = _evaluated(found.annotation, constructor)
            return _Option(kind_of(hint), found.default is None or NoneType in get_args(hint))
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
    if isinstance(value, str):
        number = re.fullmatch(r"[-+]?[\d.]+(e[-+]?\d+)?", value)
        if (number and kind.accepts(1)) or (value.lower() in ("true", "false") and kind.accepts(True)):
            return "; write it without quotes"
    return kind.instead(value) if isinstance(kind, ListOf | Text) else ""
