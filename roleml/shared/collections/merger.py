"""Mergers: objects that take values one by one and return one merged value.

They are not thread-safe. If results arrive from several threads, put the merger inside an
`AsynchronousKeyValueMerger`, which serialises the pushes.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from typing import Any


class ValueMerger[Value, MergedValue](ABC):
    """Base class of mergers for values whose origin does not matter.

    Unless it is `disposable`, `merge` may be called repeatedly, with further pushes in between.
    """

    @abstractmethod
    def push(self, value: Value) -> None:
        """Add a value to those that `merge` combines."""

    @abstractmethod
    def merge(self) -> MergedValue:
        """Combine the pushed values, and return the result."""

    @property
    def disposable(self) -> bool:
        """True if `merge` may be called only once, e.g. because it returns its accumulator."""
        return False


class ListValueMerger[Value](ValueMerger[Value, list[Value]]):
    """A list of the values, in the order pushed. Each `merge` returns a new list."""

    def __init__(self) -> None:
        self._values: list[Value] = []

    def push(self, value: Value) -> None:
        self._values.append(value)

    def merge(self) -> list[Value]:
        return list(self._values)


class CumulativeValueMerger[Value](ValueMerger[Value, "Value | None"]):
    """A running total, without keeping all values. `merge` returns `None` if nothing was pushed.

    The first value becomes the total without a copy. If `cumulate` works in place, it modifies that value. A
    subclass should then override `first` to copy a value that may be used elsewhere.
    """

    def __init__(self) -> None:
        self._empty = True
        self._total: Value | None = None

    def push(self, value: Value) -> None:
        if self._empty:
            self._total = self.first(value)
            self._empty = False
        else:
            self._total = self.cumulate(self._total, value)  # type: ignore[arg-type]  # not empty: a Value

    def first(self, value: Value) -> Value:
        """Return the initial total, given the first value."""
        return value

    @abstractmethod
    def cumulate(self, current: Value, new: Value) -> Value:
        """Return the total after `new`. May modify and return `current`, but must not modify `new`."""

    def merge(self) -> Value | None:
        return self._total


class CumulativeAddingValueMerger(CumulativeValueMerger[Any]):
    """The sum of the values, added with `+` in the order pushed."""

    def cumulate(self, current: Any, new: Any) -> Any:
        return current + new


class KeyValueMerger[Key, Value, MergedValue](ABC):
    """Base class of mergers for values with a key, e.g. the role instance that sent the value."""

    @abstractmethod
    def push(self, key: Key, value: Value) -> None:
        """Add a value to those that `merge` combines."""

    @abstractmethod
    def merge(self) -> MergedValue:
        """Combine the pushed values, and return the result."""

    @property
    def allow_append(self) -> bool:
        """True if a key may be pushed more than once."""
        return True

    @property
    def disposable(self) -> bool:
        """True if `merge` may be called only once."""
        return False


class DictKeyValueMerger[Key, Value](KeyValueMerger[Key, Value, dict[Key, Value]]):
    """A dict of the values by key.

    A later value for the same key replaces the first. `merge` returns a new dict.
    """

    def __init__(self) -> None:
        self._values: dict[Key, Value] = {}

    def push(self, key: Key, value: Value) -> None:
        self._values[key] = value

    def merge(self) -> dict[Key, Value]:
        return dict(self._values)


class KeyAgnosticKeyValueMerger[Value, MergedValue](KeyValueMerger[Any, Value, MergedValue]):
    """Adapter from a `ValueMerger` to a `KeyValueMerger`, which ignores the keys."""

    def __init__(self, value_merger: ValueMerger[Value, MergedValue]) -> None:
        self._merger = value_merger

    def push(self, key: Any, value: Value) -> None:
        self._merger.push(value)

    def merge(self) -> MergedValue:
        return self._merger.merge()

    @property
    def disposable(self) -> bool:
        return self._merger.disposable


def as_kv_merger[Value, MergedValue, Key](
    merger: ValueMerger[Value, MergedValue] | KeyValueMerger[Key, Value, MergedValue],
) -> KeyValueMerger[Key, Value, MergedValue]:
    """Return a merger that takes key-value pairs: the given one, unless it merges values alone."""
    return make_kv_merger(merger) if isinstance(merger, ValueMerger) else merger


def make_kv_merger[Value, MergedValue](
    value_merger: ValueMerger[Value, MergedValue],
) -> KeyValueMerger[Any, Value, MergedValue]:
    """Return a merger that takes key-value pairs, ignores the keys and uses the given merger."""
    return KeyAgnosticKeyValueMerger(value_merger)
