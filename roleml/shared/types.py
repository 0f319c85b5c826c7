"""`isinstance` and `issubclass` for all types that a declaration may name.

Besides classes these are unions, `Any`, `typing.Callable`, parametrised generics (their parameters are not
checked) and runtime-checkable protocols.
"""

from __future__ import annotations

import types
from functools import lru_cache
from typing import Any, Union, cast, get_args, get_origin

_UNIONS = (Union, types.UnionType)


def is_type(value: Any) -> bool:
    """Return True if `value` can be the second argument of `is_instance`."""
    if value is Any or isinstance(value, type):
        return True
    if isinstance(value, tuple):
        return all(map(is_type, value))
    return get_origin(value) is not None


def is_instance(value: Any, expected: Any) -> bool:
    """Work like `isinstance`, for everything that `is_type` accepts.

    The result is True for types that cannot be checked at run time (a type variable, a protocol that is not
    runtime-checkable).
    """
    if expected is Any or expected is object:
        return True
    origin = get_origin(expected)
    if isinstance(expected, tuple) or origin in _UNIONS:
        members = expected if isinstance(expected, tuple) else get_args(expected)
        return any(is_instance(value, member) for member in members)
    if expected is None:
        return value is None
    cls, kind = origin or expected, cast(Any, type(value))  # for mypy, some types cannot be hashed
    try:
        return _has_only_instances(kind, cls) or isinstance(value, cls)
    except TypeError:
        return True


# `isinstance` reads all members of a protocol each time, which takes as long as a small task
@lru_cache(1024)
def _has_only_instances(cls: type, expected: Any) -> bool:
    """Return True if all objects of a class are instances of another one. False means unknown."""
    try:
        return issubclass(cls, expected)
    except TypeError:
        return False


def is_subclass(cls: Any, expected: Any) -> bool | None:
    """Work like `issubclass`. Returns None if it cannot tell (protocols with data members, a non-class)."""
    if expected is Any or expected is object:
        return True
    if isinstance(expected, tuple) or get_origin(expected) in _UNIONS:
        members = expected if isinstance(expected, tuple) else get_args(expected)
        answers = [is_subclass(cls, member) for member in members]
        return True if True in answers else (None if None in answers else False)
    if get_origin(cls) in _UNIONS:
        answers = [is_subclass(member, expected) for member in get_args(cls)]
        return False if False in answers else (None if None in answers else True)
    try:
        if issubclass(_runtime_class(cls), _runtime_class(expected)):
            return True
        # `isinstance` may have cached a False for a protocol with data members. A new class has no entry.
        issubclass(type("New", (), {}), _runtime_class(expected))
    except TypeError:
        return None
    return False


def type_name(expected: Any) -> str:
    """Return a name for error messages, even for types without one."""
    if isinstance(expected, tuple):
        return " | ".join(map(type_name, expected))
    if isinstance(expected, type) and get_origin(expected) is None:
        module = expected.__module__
        return expected.__qualname__ if module == "builtins" else f"{module}.{expected.__qualname__}"
    return repr(expected)


def _runtime_class(expected: Any) -> Any:
    return get_origin(expected) or expected
