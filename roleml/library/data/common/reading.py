"""Data that is read once, however many clients use it."""

from __future__ import annotations

import functools
import hashlib
import mmap
import os
import pickle
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

from roleml.shared.file_locks import lock_file
from roleml.shared.forks import close_in_forks
from roleml.shared.paths import exists

SHARED_DATA = "ROLEML_SHARED_DATA"
"""The environment variable with the folder through which the processes of a simulation share data."""
#: The last results of a function that are kept.
MOST_KEPT = 4
_ALIGNMENT = 64


def read_once[**P, T](read: Callable[P, T]) -> Callable[P, T]:
    """Decorate a function that reads data, so that all clients of a simulation use the same data.

    It runs once for the same arguments, which must be hashable. The workers of a simulation share the memory
    of NumPy arrays in the result, unless the function is local or a lambda. Nobody may change the result.
    """
    lock = threading.Lock()

    def read_or_share(*args: P.args, **kwargs: P.kwargs) -> T:
        """Call the decorated function, or memory-map the result that another worker process has stored."""
        folder = os.environ.get(SHARED_DATA)
        if folder is None or "<" in read.__qualname__:  # lambdas and local functions have no unique name
            return read(*args, **kwargs)
        name = pickle.dumps((read.__module__, read.__qualname__, args, sorted(kwargs.items())))
        file = Path(folder) / hashlib.sha256(name).hexdigest()
        shared: T = _load_or_create_shared(file, lambda: read(*args, **kwargs))
        return shared

    cached = functools.lru_cache(MOST_KEPT)(read_or_share)

    @functools.wraps(read)
    def wrapper(*args: P.args, **kwargs: P.kwargs) -> T:
        """Return the decorated function's cached result. One thread computes it, while the others wait."""
        with lock:  # so that the clients of a process do not all read at the same time
            return cached(*args, **kwargs)  # type: ignore[arg-type]  # they must be hashable, says the docstring

    return wrapper


def _load_or_create_shared(file: Path, read: Callable[[], Any]) -> Any:
    """Return the result of `read`, shared between processes through the memory-mapped `file`.

    The first process calls `read` and writes the file, while the others wait for its lock.
    """
    with file.with_suffix(".lock").open("wb") as lock:
        close_in_forks(lock)
        try:
            lock_file(lock.fileno())
        except OSError:  # some file systems of clusters have no locks, and sharing only saves memory
            return read()
        if not exists(file):
            new = file.with_suffix(".new")
            _write_mappable(new, read())
            new.rename(file)
    return _load_mapped(file)


def _write_mappable(file: Path, value: Any) -> None:
    """Pickle `value` into a file so that its arrays can be memory-mapped later.

    The file has the aligned array buffers, then the pickle without them, and then that pickle's size.
    """
    buffers: list[pickle.PickleBuffer] = []
    pickled = pickle.dumps(value, protocol=5, buffer_callback=buffers.append)
    spans = []
    with file.open("wb") as out:
        for buffer in buffers:
            out.write(bytes(-out.tell() % _ALIGNMENT))
            spans.append((out.tell(), buffer.raw().nbytes))
            out.write(buffer.raw())
        size = out.write(pickle.dumps((pickled, spans)))
        out.write(size.to_bytes(8, "little"))


def _load_mapped(file: Path) -> Any:
    """Unpickle a file of `_write_mappable`. The arrays are memory-mapped, so all processes share them."""
    with file.open("rb") as stream:
        memory = memoryview(mmap.mmap(stream.fileno(), 0, access=mmap.ACCESS_COPY))
    size = int.from_bytes(memory[-8:], "little")
    pickled, spans = pickle.loads(memory[-8 - size : -8])
    return pickle.loads(pickled, buffers=[memory[begin : begin + length] for begin, length in spans])
