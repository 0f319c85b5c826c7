"""Immutable collections: `frozendict`, and a set with an order, which can be sampled like a list."""

from __future__ import annotations

import builtins
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, overload

#: The `frozendict` of Python 3.15 (PEP 814), which is not a subclass of `dict`. On Python 3.14, it is `dict`.
FROZEN_DICT: type[dict[Any, Any]] = getattr(builtins, "frozendict", dict)
DICT_TYPES = (dict, FROZEN_DICT)


class OrderedFrozenSet[T](frozenset[T]):
    """A `frozenset` that keeps the order in which its members were given.

    It behaves like the plain frozenset of the same members: order does not matter for equality and hash, and
    the results of `|`, `&`, ... are plain frozensets. It is also a `collections.abc.Sequence`:
    `random.sample` and `random.choice` accept it. With the same seed and order they choose the same members
    in every process.
    """

    __slots__ = ("_order",)

    _order: tuple[T, ...]

    def __new__(cls, members: Iterable[T] = ()) -> OrderedFrozenSet[T]:
        order = tuple(members)
        self = super().__new__(cls, order)
        if len(self) < len(order):
            order = tuple(dict.fromkeys(order))
        self._order = order
        return self

    def __iter__(self) -> Iterator[T]:
        return iter(self._order)

    def __reversed__(self) -> Iterator[T]:
        return reversed(self._order)

    @overload
    def __getitem__(self, index: int) -> T: ...
    @overload
    def __getitem__(self, index: slice) -> tuple[T, ...]: ...
    def __getitem__(self, index: int | slice) -> T | tuple[T, ...]:
        return self._order[index]

    def index(self, value: Any, start: int = 0, stop: int | None = None) -> int:
        return self._order.index(value, start, len(self._order) if stop is None else stop)

    def count(self, value: Any) -> int:
        return int(value in self)

    def __repr__(self) -> str:
        return f"{type(self).__name__}({list(self._order)!r})"

    def __reduce__(self) -> tuple[Any, ...]:
        return type(self), (self._order,)


Sequence.register(OrderedFrozenSet)
