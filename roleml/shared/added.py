"""Attributes that a class gained after users had written subclasses of it."""

from __future__ import annotations

from typing import Any, cast, overload


class Added[T]:
    """A public attribute whose name a subclass may already use for something else.

    The library keeps its value apart, with `put` and `of`. Reading the attribute gives that value, unless the
    subclass has defined or assigned its own. So neither overwrites the other.
    """

    def __init__(self, default: T, accepts: type | tuple[type, ...] = ()) -> None:
        """Before the first `put`, the library uses an assigned value if it has a type in `accepts`."""
        self._default, self._accepts = default, accepts

    def __set_name__(self, owner: type, name: str) -> None:
        self._name, self._key = name, f"_{owner.__name__}__{name}"

    @overload
    def __get__(self, instance: None, owner: type) -> Added[T]: ...
    @overload
    def __get__(self, instance: object, owner: type) -> T: ...
    def __get__(self, instance: object, owner: type) -> Any:
        return self if instance is None else vars(instance).get(self._name, self.of(instance))

    def __set__(self, instance: object, value: T) -> None:
        vars(instance)[self._name] = value

    def of(self, instance: object) -> T:
        """Return the library's value."""
        own = vars(instance).get(self._name)
        assigned = cast("T", own) if isinstance(own, self._accepts) else self._default
        value: T = vars(instance).get(self._key, assigned)
        return value

    def put(self, instance: object, value: T) -> None:
        """Set the library's value."""
        vars(instance)[self._key] = value
