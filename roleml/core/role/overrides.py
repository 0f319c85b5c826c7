"""Overrides of expanded handlers that do not repeat the decorator, but have their parent's parameters."""

from __future__ import annotations

import functools
import inspect
from collections.abc import Callable, Collection, Mapping, Sequence, Set
from contextvars import ContextVar
from types import FunctionType
from typing import Any, NamedTuple

from roleml.core.role.channels import ROUND_HINT, accepted_names, expanding
from roleml.core.role.types import Message
from roleml.shared.signatures import signature_of

Method = Callable[..., Any]

#: the attribute by which a result of `make_expandable` refers to itself; `functools.wraps` may copy it
_EXPANDABLE = "__roleml_expandable__"
#: the attribute of an expanded override with a function that tests whether two dicts may be its message
_COULD_BE_MESSAGE = "__roleml_could_be_message__"
#: stands for a parameter such as `**options`, whatever its name
_OPTIONS = "**"


class _RunningOverride(NamedTuple):
    role: object
    #: the functions that it overrides, without their wrappers
    parents: Collection[Method]
    #: the arguments that it has got
    values: Sequence[object]


_running: ContextVar[_RunningOverride | None] = ContextVar("running_override", default=None)
#: the handler that the actor has called, with the message that it has passed; empty outside of a handler
delivered: ContextVar[Sequence[tuple[Method, Message]]] = ContextVar("delivered_message", default=())


def takes_entries(override: Method, parents: Sequence[Method]) -> bool:
    """Return True if an override takes the entries of a message, and False if it takes the two dicts.

    An override is expanded like its parent, unless it takes the message's two dicts: in `*args`, or in its
    first two parameters after the caller, if one has a new name and no others are required. A new name other
    than `payloads` is just an added parameter if the override keeps all of its parent's parameters, and these
    outnumber its new required ones.

    `parents` are the methods that it overrides, beginning with the declared one, which is expanded.
    """
    signature = _fixed_signature(override, parents)
    if signature is None:
        return False
    if not _accepts_two_values(signature):
        return True
    own = _parameters(signature)
    inherited = _parameters(signature_of(parents[0])).keys()
    new_names = set(list(own)[:2]) - inherited
    if not new_names:
        return True
    return "payloads" not in new_names and _only_adds_parameters(own, inherited)


def _only_adds_parameters(own: Mapping[str, inspect.Parameter], inherited: Set[str]) -> bool:
    """Return True if an override keeps all inherited parameters, and these outnumber its new required ones.

    With fewer, as in `(weights, extra)` over `(weights)`, it may be meant to take the two dicts.
    """
    keeps_all = _OPTIONS in own or inherited <= own.keys()
    kept = own.keys() & inherited
    new_required = _required_names(own) - inherited
    return keeps_all and len(kept) > len(new_required)


def misleading_parameters(override: Any, parent: Method) -> list[str]:
    """Return the parameters in which an override gets the two dicts, although they seem to be for entries.

    Such a parameter has a name of the expanded `parent`, or a default that cannot stand for a dict.
    """
    function = getattr(override, "__func__", override)
    if not isinstance(function, FunctionType):
        return []
    first = 1 if isinstance(override, staticmethod) else 2
    inherited = _parameters(signature_of(parent)).keys() - {"args", "payloads"}
    return [
        each.name
        for each in list(signature_of(function).parameters.values())[first : first + 2]
        if each.kind is each.POSITIONAL_OR_KEYWORD
        and (each.name in inherited or isinstance(each.default, str | int | float))
    ]


def _fixed_signature(method: Any, parents: Sequence[Method]) -> inspect.Signature | None:
    """Return the signature behind a method's decorators, or None if the method itself takes `*args`.

    It is also None behind a wrapper that takes no keywords, and so cannot pass on a message's entries.
    """
    while isinstance(method, FunctionType) and method not in parents:
        signature = signature_of(method, follow_wrapped=False)
        kinds = {each.kind for each in signature.parameters.values()}
        if inspect.Parameter.VAR_POSITIONAL not in kinds:
            return signature
        if inspect.Parameter.VAR_KEYWORD not in kinds:
            return None
        method = getattr(method, "__wrapped__", None)
    return None


def _accepts_two_values(signature: inspect.Signature) -> bool:
    """Return True if a handler can be called with just two values after the caller."""
    try:
        signature.bind(*[None] * 4)
    except TypeError:
        return False
    return True


def _parameters(signature: inspect.Signature) -> dict[str, inspect.Parameter]:
    """Return a handler's parameters after the caller, without `*args`. `_OPTIONS` names its `**options`."""
    return {
        _OPTIONS if each.kind is each.VAR_KEYWORD else each.name: each
        for each in list(signature.parameters.values())[2:]
        if each.kind is not each.VAR_POSITIONAL
    }


def _required_names(parameters: Mapping[str, inspect.Parameter]) -> set[str]:
    return {name for name, each in parameters.items() if each.default is each.empty} - {_OPTIONS}


def _inherited_defaults(override: Method, parents: Sequence[Method]) -> dict[str, object]:
    """Return the default that the nearest parent has for each required parameter of an override."""
    required = _required_names(_parameters(_fixed_signature(override, parents) or inspect.Signature()))
    return {
        name: each.default
        for parent in parents
        if isinstance(parent, FunctionType)
        for name, each in _parameters(signature_of(parent)).items()
        if name in required and each.default is not each.empty
    }


def make_expandable(method: Method, expansions_of: Callable[[type], Mapping[Method, Method]]) -> Method:
    """Wrap an override, so that each role class can say what runs in its place.

    A mixin's method may override an expanded handler in one class, and an ordinary method in another.
    """
    if as_written(method) is not method:
        return method

    @functools.wraps(method)
    def expandable(self: object, /, *given: Any, **keywords: Any) -> Any:
        return expansions_of(type(self)).get(expandable, method)(self, *given, **keywords)

    setattr(expandable, _EXPANDABLE, expandable)
    return expandable


def as_written(method: Any) -> Any:
    """Return a method without the wrapper of `make_expandable`, if it has one."""
    is_wrapper = isinstance(method, FunctionType) and vars(method).get(_EXPANDABLE) == method
    return vars(method)["__wrapped__"] if is_wrapper else method


def expand_override(
    attribute: str, expandable: Method, parents: Sequence[Method], *, is_event_handler: bool
) -> Method:
    """Return the expanded handler for a result of `make_expandable`, which a role has as `attribute`."""
    method = as_written(expandable)
    originals = [inspect.unwrap(parent) for parent in parents]
    defaults = _inherited_defaults(method, parents)
    accepted = accepted_names(method)
    required = _required_names(_parameters(signature_of(method))) - defaults.keys()

    def could_be_message(role: object, args: Mapping[Any, Any], payloads: Mapping[Any, Any]) -> bool:
        if _is_delivered(getattr(role, attribute), args, payloads):  # a wrong message must fail
            return True
        keys = [key for key in (*args, *payloads) if key != ROUND_HINT]
        if is_event_handler and accepted is not None:  # it ignores other entries
            keys = [key for key in keys if key in accepted]
        are_names = all(isinstance(key, str) and (accepted is None or key in accepted) for key in keys)
        return are_names and len(set(keys)) == len(keys) and required <= set(keys)

    @functools.wraps(method)
    def run_override(self: object, /, *given: Any, **keywords: Any) -> Any:
        if len(given) == 1:  # only the caller, as for a message
            keywords = defaults | keywords
        token = _running.set(_RunningOverride(self, originals, (*given, *keywords.values())))
        try:
            return method(self, *given, **keywords)
        finally:
            _running.reset(token)

    setattr(run_override, _COULD_BE_MESSAGE, could_be_message)
    return expanding(run_override, accepted if is_event_handler else None)


def are_values(role: object, method: Method, first: Mapping[Any, Any], second: Mapping[Any, Any]) -> bool:
    """Return True if two mappings are the values of two parameters of `method`, and not a message.

    That is so if an override passes them to its parent, as in `super().merge(caller, weights, options)`, or
    if a role calls an override with mappings that cannot be its message.
    """
    if _goes_to_parent(role, method, first, second):
        return True
    could_be_message = getattr(method, _COULD_BE_MESSAGE, None)
    if could_be_message is None:
        return False
    return not could_be_message(role, first, second) and _accepts_two_values(signature_of(method))


def _is_delivered(handler: Method, first: Mapping[Any, Any], second: Mapping[Any, Any]) -> bool:
    """Return True if the actor has called this very handler, and the two mappings are its message.

    They may be changed copies, as from a decorator that converts the values.
    """
    return any(
        called == handler and first.keys() == args.keys() and second.keys() == payloads.keys()
        for called, (args, payloads) in delivered.get()
    )


def _goes_to_parent(
    role: object, method: Method, first: Mapping[Any, Any], second: Mapping[Any, Any]
) -> bool:
    """Return True if the running override passes two mappings to its parent `method` as values."""
    override = _running.get()
    if override is None or override.role is not role or inspect.unwrap(method) not in override.parents:
        return False
    signature = signature_of(method)
    if not _accepts_two_values(signature):
        return False
    if any(_is_derived_from(first, value) or _is_derived_from(second, value) for value in override.values):
        return True
    keys, accepted = {*first, *second} - {ROUND_HINT}, accepted_names(method)
    is_message = not keys.isdisjoint(_parameters(signature)) and (accepted is None or keys <= accepted)
    return not is_message


def _is_derived_from(mapping: Mapping[Any, Any], value: object) -> bool:
    """Return True if `mapping` is the value itself, or has the same keys, as a changed copy does."""
    return mapping is value or (isinstance(value, Mapping) and bool(value) and mapping.keys() == value.keys())
