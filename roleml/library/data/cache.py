"""Results that all clients of a process share, as long as their files do not change."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any, Generic, TypeVar

from roleml.library.data.folder_layout import folders_in

__all__ = ["Cache"]

T = TypeVar("T")

_MOST_RESULTS = 4
#: the number of paths that are checked for changes on each use of a result
_FEW = 100
#: the minimum time between two checks of all paths
_CHECK_S = 5.0


@dataclass
class _Entry(Generic[T]):
    value: T
    #: kept, so that no other object gets the identity of one of them
    arguments: Any
    stamps: dict[str, object]
    checked_s: float

    def is_current(self) -> bool:
        due = time.monotonic() > self.checked_s + _CHECK_S
        count = len(self.stamps) if due else _FEW
        current = all(_stamp(path) == stamp for path, stamp in islice(self.stamps.items(), count))
        if due:
            self.checked_s = time.monotonic()
        return current


class Cache(Generic[T]):
    """The last results of a slow function. Arrays, tables and long lists count by their identity."""

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._entries: dict[Hashable, _Entry[T]] = {}

    def get(
        self, sources: Any, options: Any, make: Callable[[], T], *, anew: bool = False, known_as: Any = None
    ) -> T:
        """Return the result for these arguments. The first caller makes it, and the others wait.

        `known_as` identifies the sources, if that is quicker than to compare their parts.
        """
        arguments = (os.getcwd(), sources, options)
        if known_as is None:
            key = _key(arguments)
        else:
            key = _key((os.getcwd(), known_as, options))
        with self._lock:
            entry = self._entries.pop(key, None)
            if anew or entry is None or not entry.is_current():
                stamps = {path: _stamp(path) for path in _paths(sources)}
                entry = _Entry(make(), arguments, stamps, time.monotonic())
            self._entries[key] = entry
            if len(self._entries) > _MOST_RESULTS:
                del self._entries[next(iter(self._entries))]
            return entry.value


def _key(value: Any) -> Hashable:
    if isinstance(value, str | bytes | int | float | os.PathLike | None):
        return type(value), value
    if isinstance(value, dict):
        return tuple((name, _key(each)) for name, each in value.items())
    if isinstance(value, list | tuple) and len(value) <= 10_000:
        return tuple(map(_key, value))
    return id(value)


def _paths(source: Any) -> Iterator[str]:
    """Yield the paths that a source names: folders first, as they show that files came or went."""
    if isinstance(source, str | os.PathLike):
        path = os.path.expanduser(source)
        if not os.path.exists(path):
            return
        folders = []
        if os.path.isdir(path):
            folders = list(folders_in(Path(path)))
        yield path
        yield from (str(folder) for folder, _ in folders)
        yield from (os.path.join(folder, name) for folder, names in folders for name in names)
    elif isinstance(source, Mapping):
        yield from _paths(list(source.values()))
    elif isinstance(source, list):
        for inner_source in source:
            yield from _paths(inner_source)


def _stamp(path: str) -> object:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size
