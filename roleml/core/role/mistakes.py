"""Mistakes in a role class that would otherwise be silent.

A name that can never work is an error when its class is defined. A method whose body would never run, or a
decorator without an effect, is an error when the role is added to an actor, and in `roleml check`. Anything
else may be part of a program that works. It is a warning when the role is added, and a note of
`roleml check`.
"""

from __future__ import annotations

import dataclasses
import inspect
import logging
from collections.abc import Iterator
from itertools import chain
from types import FunctionType
from typing import Any
from weakref import WeakKeyDictionary

from roleml.core.advisories import advisory
from roleml.core.logs import warn_once
from roleml.core.role.channels import (
    MARK,
    REPLACED_MARKS,
    EventHandlerProperties,
    HandlerProperties,
    expanding,
    reject_async,
    reject_deferred,
)
from roleml.core.role.declarations import REGISTRIES, Declarations, declarations_of
from roleml.core.role.overrides import as_written, misleading_parameters
from roleml.shared.interfaces import Runnable

logger = logging.getLogger("roleml.actor")

#: identifies the wrappers of `expanding`, which a mark cannot do, since `functools.wraps` copies it
_CODE_OF_EXPANSIONS = expanding(lambda: None).__code__
#: the attributes that `Role.attach` sets on an instance
_ATTACHED = ("_name", "_base", "_logger")
#: the attributes of `Role` through which the runtime and the role's other methods reach it or its actor
_USED_BY_ROLEML = (
    "name",
    "base",
    "ctx",
    "profile",
    "id",
    "logger",
    "attach",
    "quiescent",
    "call",
    "call_task",
)
#: the attribute of a role class with the names in its body that its registries have replaced
_REPLACED = "__roleml_replaced_names__"

_warnings_by_class: WeakKeyDictionary[type, list[str]] = WeakKeyDictionary()


def check_class(cls: type, table: Declarations) -> None:
    """Raise TypeError for a name that can never work. Call this before the class has its registries."""
    body = vars(cls)
    channels = {*table.methods, *table.events.values()}
    others = {*table.elements.values(), *chain.from_iterable(table.plugin_attributes.values())}
    others |= {name for name, value in body.items() if isinstance(value, dataclasses.Field)}
    for name in (*REGISTRIES, *_ATTACHED):
        if name in channels or (name in others and name in REGISTRIES):
            raise TypeError(_describe_unusable_name(cls, name, is_channel=name in channels))
    if replaced := _own_uses(cls, REGISTRIES):
        setattr(cls, _REPLACED, replaced)


def _describe_unusable_name(cls: type, name: str, *, is_channel: bool) -> str:
    text = f"{cls.__qualname__}.{name} cannot work: the name {name!r} is taken by Role; rename the attribute"
    if is_channel:
        text += f". A channel can keep its name, as in @rml.Service({name!r}) or rml.Event({name!r})"
    return text


def _own_uses(cls: type, taken: tuple[str, ...]) -> tuple[str, ...]:
    """Return those of the `taken` names that a class's body uses for something else.

    A body with all of them has RoleML's own. So has the copy of a role that `dataclass(slots=True)` makes.
    """
    names = tuple(name for name in taken if name in vars(cls))
    return () if names == taken else names


def reject_unusable_methods(cls: type) -> None:
    """Raise TypeError if the body of a role's method would never run, or one of its decorators not count.

    Such a class may still be a base, whose subclass calls ``asyncio.run(super().run())``.
    """
    table = declarations_of(cls)
    for name, methods in table.methods.items():
        reject = reject_async if _is_channel(table, name) else reject_deferred
        reject(_without_expansion(as_written(methods[-1])))
        if ignored := _ignored_marks(cls, methods[0]):
            owner = table.of(name).owner or cls
            raise TypeError(
                f"{owner.__qualname__}.{name} has several decorators, but only the top one counts, so "
                f"{' and '.join(map(_describe_mark, ignored))} would be ignored; write one method for each "
                "decorator"
            )
    if Runnable in cls.__mro__:
        reject_deferred(getattr(cls, "run", None))


def _ignored_marks(cls: type, method: Any) -> list[object]:
    """Return the declarations that the top decorator of a method has replaced, and no other method has."""
    replaced = getattr(method, REPLACED_MARKS, ())
    return [mark for mark in replaced if mark != getattr(method, MARK) and not _is_declared(cls, mark)]


def _without_expansion(method: Any) -> Any:
    """Return the method behind `expand=True`. A decorator's wrapper stays, since it may run that method."""
    is_expansion = isinstance(method, FunctionType) and method.__code__ == _CODE_OF_EXPANSIONS
    return vars(method)["__wrapped__"] if is_expansion else method


def check_instance(role: Any, name: str) -> None:
    """Log the warnings about a role that is about to be added to an actor as `name`.

    Raises:
        RuntimeError: the role uses `_base` for something else.
        TypeError: see `reject_unusable_methods`.
    """
    cls = type(role)
    reject_unusable_methods(cls)
    if role._base is not None:
        if "_name" in vars(role) and "_logger" in vars(role):
            return  # it has been added before
        raise RuntimeError(_describe_unusable_name(cls, "_base", is_channel=False))
    for text in warnings_about(cls):
        warn_once(logger, text)
    for attribute in _ATTACHED:
        value = vars(role).get(attribute, name)
        if not isinstance(value, str) or value != name:
            warn_once(logger, _describe_replacement(cls, attribute))


def warnings_about(cls: type) -> list[str]:
    """Return the mistakes of a role class that do not keep it from running."""
    if cls not in _warnings_by_class:
        _warnings_by_class[cls] = list(_find_mistakes(cls))
    return _warnings_by_class[cls]


@advisory("the declarations of a role")
def _find_mistakes(cls: type) -> Iterator[str]:
    for owner in cls.__mro__:
        replaced = vars(owner).get(_REPLACED, ())
        for name in (*replaced, *_own_uses(owner, REGISTRIES), *_own_uses(owner, _ATTACHED)):
            yield _describe_replacement(owner, name)
    table = declarations_of(cls)
    for attribute in (*table.methods, *table.events.values(), *table.elements.values()):
        if attribute in _USED_BY_ROLEML:
            yield (
                f"{cls.__qualname__}.{attribute} hides Role.{attribute}, which RoleML needs; rename the "
                f"attribute. A channel can keep its name, as in @rml.Service({attribute!r})"
            )
    for attribute, methods in table.methods.items():
        if table.has_lost_expansion(attribute) and (names := misleading_parameters(methods[-1], methods[0])):
            yield (
                f"{cls.__qualname__}.{attribute} is not expanded like its parent, so {names[0]!r} gets a "
                "whole dict; repeat the parent's decorator on an ordinary method, or name the parameters "
                "'args' and 'payloads'"
            )
        if _is_channel(table, attribute) and inspect.isgeneratorfunction(inspect.unwrap(methods[-1])):
            yield (
                f"{cls.__qualname__}.{attribute} is a generator, which cannot be sent to another actor, and "
                "runs only if a caller iterates over it; return a list instead"
            )


def _is_channel(table: Declarations, attribute: str) -> bool:
    return attribute in table.services.values() or attribute in table.tasks.values()


def _is_declared(cls: type, mark: object) -> bool:
    """Return True if a method of the class, or of a parent, has this very declaration.

    A method that is made from another one, as by `functools.wraps`, has not lost that one's declaration.
    """
    values = (value for owner in cls.__mro__ for value in vars(owner).values() if callable(value))
    return any(getattr(value, MARK, None) is mark for value in values)


def _describe_mark(mark: Any) -> str:
    if isinstance(mark, HandlerProperties):
        return f"the {mark.type.value} {mark.channel_name!r}"
    if isinstance(mark, EventHandlerProperties):
        return f"the event {mark.channel_name!r} of {mark.relationship!r}"
    return f"the members of {mark.relationship!r}"


def _describe_replacement(cls: type, name: str) -> str:
    return f"{cls.__qualname__}.{name} is replaced: the name {name!r} is taken by Role; rename the attribute"
