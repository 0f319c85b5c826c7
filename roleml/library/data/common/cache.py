"""Results that all clients of a process share, as long as their files do not change."""

from __future__ import annotations

import os
import threading
import time
from collections.abc import Callable, Hashable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

from roleml.library.data.common.folder_layout import folders_in

_MAX_RESULTS = 4
#: the types that a key has by value
_SCALARS = (type(None), str, bytes, int, float)
#: the number of paths that are checked for changes on each use of a result
_PATHS_CHECKED_ON_EACH_USE = 100
#: the minimum time between two checks of all paths
_FULL_CHECK_INTERVAL_S = 5.0


@dataclass
class _Entry[T]:
    """A cached result, with the modification time and size of each file that it was read from."""

    value: T
    #: kept, so that no other object gets the identity of one of them
    arguments: Any
    stamps: dict[str, object]
    checked_s: float

    def is_current(self) -> bool:
        """Return True if the files behind this cached result are unchanged.

        Each call checks the first 100 paths. All paths are checked at most once in five seconds.
        """
        is_full_check_due = time.monotonic() > self.checked_s + _FULL_CHECK_INTERVAL_S
        count = len(self.stamps) if is_full_check_due else _PATHS_CHECKED_ON_EACH_USE
        current = all(
            _modification_stamp(path) == stamp for path, stamp in islice(self.stamps.items(), count)
        )
        if is_full_check_due:
            self.checked_s = time.monotonic()
        return current


class Cache[T]:
    """A thread-safe cache of the four most recently used results of a slow function.

    In its keys, arrays, tables and long lists are compared by identity, and not by content.
    """

    def __init__(self) -> None:
        self._lock = threading.RLock()
        self._entries: dict[Hashable, _Entry[T]] = {}

    def get(
        self, sources: Any, options: Any, make: Callable[[], T], *, anew: bool = False, known_as: Any = None
    ) -> T:
        """Return the result cached for `sources` and `options`, or call `make` and cache its result.

        `sources` are the paths or objects that `make` reads. The result is computed again if their files
        have changed, or if `anew` is true. Other threads wait meanwhile. `known_as` replaces `sources` in
        the cache key, for sources that are slow to compare.
        """
        arguments = (os.getcwd(), sources, options)
        if known_as is None:
            key = _cache_key(arguments)
        else:
            key = _cache_key((os.getcwd(), known_as, options))
        with self._lock:
            entry = self._entries.pop(key, None)
            if anew or entry is None or not entry.is_current():
                stamps = {path: _modification_stamp(path) for path in _paths_to_watch(sources)}
                entry = _Entry(make(), arguments, stamps, time.monotonic())
            self._entries[key] = entry
            if len(self._entries) > _MAX_RESULTS:
                del self._entries[next(iter(self._entries))]
            return entry.value


def _cache_key(value: Any) -> Hashable:
    """Convert a value to a hashable cache key.

    Scalars, paths, dicts and lists of up to 10,000 items count by content, and all else by identity.
    """
    kind: type = type(value)
    if isinstance(value, os.PathLike):  # it need not be hashable
        return kind, os.fspath(value)
    if isinstance(value, _SCALARS):
        return kind, value
    if isinstance(value, dict):
        return tuple(zip(value, map(_cache_key, value.values()), strict=True))
    if isinstance(value, list | tuple) and len(value) <= 10_000:
        return tuple(map(_cache_key, value))
    return id(value)


def _paths_to_watch(source: Any) -> Iterator[str]:
    """Yield the existing paths in `source`, and everything below them.

    `source` is a path, or a list or mapping of paths. Folders come before their files, since a folder's
    modification time shows that files were added or removed.
    """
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
        yield from _paths_to_watch(list(source.values()))
    elif isinstance(source, list):
        for inner_source in source:
            yield from _paths_to_watch(inner_source)


def _modification_stamp(path: str) -> object:
    """Return the modification time and size of a file or folder, or None if it cannot be accessed."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_mtime_ns, status.st_size
