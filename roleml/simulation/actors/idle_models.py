"""Memory for the models of idle clients.

Each simulated client has its own model, but only a few clients work at a time. If the models of idle clients
take more memory than the limit, the oldest are freed: their state is saved in a file, and loaded when the
role's element is used again.

Files take time. Parameters that the next task replaces are dropped instead, which takes no time. So fewer of
these models stay in memory.
"""

from __future__ import annotations

import ctypes
import hashlib
import logging
import os
import sys
import threading
from collections import Counter, OrderedDict
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, NamedTuple
from weakref import WeakKeyDictionary

from roleml.core.actor.actor import Actor
from roleml.core.actor.elements import ElementInstance, Get
from roleml.library.data.reading import SHARED_DATA
from roleml.library.models.bases import Freeable, can_be_put_away
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.interfaces import Runnable
from roleml.shared.types import is_instance

logger = logging.getLogger("roleml.simulation")

#: Arrays below this size stay in memory.
SMALL_BYTES = 4096
#: The maximum number of models to free after a handler. Others follow after the next handlers.
AT_ONCE = 8
#: The part of the limit that is for models whose parameters the next task replaces.
REPLACED = 1 / 16
#: The number of freed bytes after which the C library returns unused memory to the system.
TRIM_BYTES = 32e6


class _Idle(NamedTuple):
    #: a role, or the training of a client in a group
    role: object
    nbytes: int
    #: true if the next task replaces parameters
    replaced: bool


class _Recent:
    """Elements with models in memory, from the one that has been idle for longest."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._nbytes = 0
        self._elements: OrderedDict[ElementInstance[Any], _Idle] = OrderedDict()

    def add(self, element: ElementInstance[Any], idle: _Idle) -> None:
        self._elements[element] = idle
        self._nbytes += idle.nbytes

    def remove(self, element: ElementInstance[Any]) -> None:
        if element in self._elements:
            self._nbytes -= self._elements.pop(element).nbytes

    def excess(self) -> tuple[ElementInstance[Any], _Idle] | None:
        """Remove and return the first element if all together exceed the limit."""
        if self._nbytes <= self._limit or not self._elements:
            return None
        element, idle = self._elements.popitem(last=False)
        self._nbytes -= idle.nbytes
        return element, idle


class IdleModels:
    """The models of all idle roles of this process. Call `close` at the end, to delete the files.

    Args:
        limit_mb: the memory for models of idle roles.
    """

    def __init__(self, limit_mb: float) -> None:
        self._states = _States()
        self.close = self._states.close
        self._lock = threading.Lock()
        #: the number of running handlers of each role
        self._running: Counter[object] = Counter()
        self._kept, self._replaced = _Recent(limit_mb * 1e6), _Recent(limit_mb * 1e6 * REPLACED)
        self._freed = 0
        self._classes: dict[type, bool] = {}
        self._sizes: WeakKeyDictionary[ElementInstance[Any], int] = WeakKeyDictionary()

    def pace(self, actor: Actor, request: Request, work: Callable[[], Any]) -> Any:
        """Run a handler of an actor. Its role counts as idle when none of its handlers runs.

        A `Runnable` role is never idle: its `run()` may use the model at any time, without a handler.
        """
        role = None if request.kind is Kind.CONTROL else actor.roles.get(request.target[1])
        if role is None or isinstance(role, Runnable):
            return work()
        self.begin_use(role)
        try:
            return work()
        finally:
            self.end_use(role, {name: getattr(role, name) for name in type(role).elements.values()})

    def begin_use(self, role: object) -> None:
        """Keep the models of a role, or of a client's training in a group, in memory until `end_use`."""
        with self._lock:
            self._running[role] += 1

    def end_use(self, role: object, elements: Mapping[str, object]) -> None:
        """End one use. After the last one, the models in these elements, given by name, may be freed."""
        with self._lock:
            self._running[role] -= 1
            if self._running[role]:
                return
            del self._running[role]
        for attribute, element in elements.items():
            if isinstance(element, ElementInstance) and (nbytes := self._size(element)):
                # no task follows the last one, so a model that is saved at the end needs its parameters
                replaced = (
                    attribute == "model" and bool(_replaced_params(role)) and not element.is_read_at_end
                )
                self._add(element, _Idle(role, nbytes, replaced))
        self._shrink()

    def _size(self, element: ElementInstance[Any]) -> int:
        """Return the size of a model, or 0 if it cannot be freed."""
        model: Any = element.resident
        cls = type(model)
        if cls not in self._classes:
            self._classes[cls] = can_be_put_away(cls)
        if not self._classes[cls]:
            return 0
        if is_instance(model, Freeable):
            nbytes: int = model.nbytes()
            return nbytes
        if sys.modules.get("numpy") is None:  # it is optional, and the state has no arrays without it
            return 0
        if element not in self._sizes:
            from roleml.library.models.parameters import size_of

            try:
                self._sizes[element] = size_of(model.state_dict())
            except Exception:  # the handler that has just ended is not to blame
                logger.warning("%r stays in memory, as it has no state yet", element, exc_info=True)
                return 0
        return self._sizes[element]

    def _add(self, element: ElementInstance[Any], idle: _Idle) -> None:
        with self._lock:
            for recent in (self._kept, self._replaced):
                recent.remove(element)
            (self._replaced if idle.replaced else self._kept).add(element, idle)

    def _shrink(self) -> None:
        """Free models until the others fit into the limits."""
        for _ in range(AT_ONCE):
            with self._lock:
                found = self._replaced.excess() or self._kept.excess()
                if found is None:
                    return
                element, idle = found
                if idle.role in self._running:
                    continue  # it is added again after the handler
            try:
                if element.put_away(partial(self._put, idle)):
                    self._trim(idle.nbytes)
                elif element.resident is not None:
                    self._add(element, idle)  # something refers to it, such as the error of a handler
            except Exception:  # the handler that has just ended is not to blame
                logger.warning("%r stays in memory, as its state cannot be saved", element, exc_info=True)

    def _put(self, idle: _Idle, model: Any, again: Get | None) -> Get | None:
        if isinstance(model, Freeable):
            # a handler may have run since the role became idle
            values, fill = model.free(replaced=_replaced_params(idle.role) if idle.replaced else ())
            try:
                read = self._states.save(values)
            except BaseException:
                fill(values)
                raise
            return partial(_filled, model, fill, read)
        return None if again is None else partial(_constructed, again, self._states.save(model.state_dict()))

    def _trim(self, nbytes: int) -> None:
        """Return freed memory to the system. Small objects split the gaps that large arrays leave."""
        with self._lock:
            self._freed += nbytes
            if self._freed < TRIM_BYTES:
                return
            self._freed = 0
        if _malloc_trim is not None:
            _malloc_trim(0)


def _replaced_params(role: object) -> Collection[str]:
    """Return the names of the parameters that a trainer no longer needs."""
    replaced: Collection[str] = getattr(role, "replaced_params", ())
    return replaced


def _filled(model: Any, fill: Callable[[Any], None], read: Get) -> Any:
    fill(read())
    return model


def _constructed(again: Get, read: Get) -> Any:
    model = again()
    model.load_state_dict(read())
    return model


class _States:
    """States in files. Equal arrays are stored once."""

    def __init__(self) -> None:
        self._codec = Codec(allow_pickle=True)
        self._lock = threading.Lock()
        self._folder: TemporaryDirectory[str] | None = None
        self._users: Counter[str] = Counter()

    def save(self, state: Any) -> Get:
        """Save a state. Return the function that reads it, which can be called once."""
        body = self._codec.encode(state)
        return partial(self._read, body.header, [self._store(buffer) for buffer in body.buffers])

    def _store(self, buffer: memoryview) -> bytes | str:
        if buffer.nbytes < SMALL_BYTES:
            return bytes(buffer)
        name = hashlib.sha256(buffer, usedforsecurity=False).hexdigest()
        with self._lock:
            if self._folder is None:
                self._folder = TemporaryDirectory(
                    prefix="roleml-idle-",
                    dir=os.environ.get(SHARED_DATA),  # removed even if this worker dies
                )
            if name not in self._users:
                Path(self._folder.name, name).write_bytes(buffer)
            self._users[name] += 1
        return name

    def _read(self, header: bytes, stored: Sequence[bytes | str]) -> Any:
        buffers = [each if isinstance(each, bytes) else self._take(each) for each in stored]
        return self._codec.decode(Body(header, tuple(map(memoryview, buffers))))

    def _take(self, name: str) -> bytes:
        with self._lock:
            assert self._folder is not None
            path = Path(self._folder.name, name)
            content = path.read_bytes()
            self._users[name] -= 1
            if not self._users[name]:
                del self._users[name]
                path.unlink()
        return content

    def close(self) -> None:
        if self._folder is not None:
            self._folder.cleanup()


try:
    _malloc_trim: Callable[[int], object] | None = ctypes.CDLL(None).malloc_trim
except (AttributeError, TypeError, OSError):  # not the C library of GNU
    _malloc_trim = None
