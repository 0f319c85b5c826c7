"""Proxies: calls that look like method calls, for completion in editors and for type checkers.

They are optional. A proxy only wraps `Role.call` and `Role.call_task`.
"""

from __future__ import annotations

import typing
from collections.abc import Callable, Mapping
from typing import Annotated, Any, Final, Protocol, TypeVar

from roleml.core.context import RoleInstanceID
from roleml.core.role.types import Args, Payloads, TaskInvocation
from roleml.shared.signatures import functions_of, signature_of
from roleml.shared.suggestions import did_you_mean

T = TypeVar("T")
_PAYLOAD: Final = object()

#: ``weights: Payload[dict[str, Any]]`` in an interface marks a large parameter, which is sent as a payload.
Payload = Annotated[T, _PAYLOAD]


class _Caller(Protocol):
    """The part of a role that a proxy uses."""

    def call(
        self, target: str | RoleInstanceID, channel_name: str, args: Args, payloads: Payloads
    ) -> Any: ...
    def call_task(
        self, target: str | RoleInstanceID, channel_name: str, args: Args, payloads: Payloads
    ) -> TaskInvocation: ...


class Proxy:
    """An object with the methods of an interface. Each method calls the channel of its name at the target.

    An interface is a class, preferably a ``typing.Protocol``. Its methods have the parameters of the
    handlers, without the caller. A method that returns a `TaskInvocation` is a task, any other is a service.
    Arguments that are not given are not sent.

    Raises:
        TypeError: the interface has no methods, or its annotations use a name that is not defined.
    """

    def __init__(self, role: _Caller, interface: Callable[..., Any], target: str | RoleInstanceID) -> None:
        self._name = f"{getattr(interface, '__qualname__', interface)} at {target}"
        methods = functions_of(interface).items()
        self._calls: Mapping[str, Callable[..., Any]] = {
            name: _call(role, target, name, method) for name, method in methods if not name.startswith("_")
        }
        if not self._calls:
            raise TypeError(f"{self._name}: an interface needs a method for each channel")

    def __getattr__(self, name: str) -> Callable[..., Any]:
        if name not in self._calls:
            raise AttributeError(f"{self._name} has no method {name!r}{did_you_mean(name, self._calls)}")
        return self._calls[name]

    def __dir__(self) -> list[str]:
        return sorted(self._calls)


def _call(
    role: _Caller, target: str | RoleInstanceID, name: str, method: Callable[..., Any]
) -> Callable[..., Any]:
    """Return a function that calls the channel and has the parameters of the method."""
    signature = signature_of(method)
    signature = signature.replace(parameters=list(signature.parameters.values())[1:])  # without self
    try:
        hints = typing.get_type_hints(method, include_extras=True)  # noqa: TID251  # a proxy needs them all
    except NameError as e:
        raise TypeError(
            f"{method.__qualname__}: {e}; import the names in its annotations also at run time"
        ) from e
    payloads = {
        parameter for parameter, hint in hints.items() if _PAYLOAD in getattr(hint, "__metadata__", ())
    }
    further = next(
        (each.name for each in signature.parameters.values() if each.kind is each.VAR_KEYWORD), None
    )
    act = role.call_task if hints.get("return") is TaskInvocation else role.call

    def call(*args: Any, **kwargs: Any) -> Any:
        given = signature.bind(*args, **kwargs).arguments
        if further is not None:
            given.update(given.pop(further, {}))
        return act(
            target,
            name,
            {key: value for key, value in given.items() if key not in payloads},
            {key: value for key, value in given.items() if key in payloads},
        )

    call.__name__, call.__doc__ = name, method.__doc__
    call.__signature__ = signature  # type: ignore[attr-defined]  # what help() and notebooks show
    return call
