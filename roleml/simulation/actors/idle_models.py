"""Memory for the models of idle clients.

Each simulated client has its own model, but only a few clients work at a time. If the models of idle clients
take more memory than the limit, the oldest are freed: their state is saved in a file, and loaded when the
role's element is used again.

Files take time. A `Freeable` model drops the parameters that the next task replaces instead, which takes no
time. So fewer of these models stay in memory.
"""

from __future__ import annotations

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
from roleml.library.data.common.reading import SHARED_DATA
from roleml.library.models.bases import Freeable, can_be_put_away
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.shared.allocator import return_freed_memory
from roleml.shared.files_in_use import delete_file
from roleml.shared.interfaces import Runnable
from roleml.shared.types import is_instance

logger = logging.getLogger("roleml.simulation")

#: Arrays below this size stay in memory.
SMALL_BYTES = 4096
#: The maximum number of models to free after a handler. Others follow after the next handlers.
AT_ONCE = 8
#: The part of the limit that is for models whose parameters the next task replaces.
DROPPABLE_SHARE = 1 / 16
#: The number of freed bytes after which the C library returns unused memory to the system.
TRIM_BYTES = 32e6


class _IdleModel(NamedTuple):
    """The owner and size of a model that no handler uses at the moment."""

    #: a role, or the training of a client in a group
    role: object
    nbytes: int
    #: true if the model can drop parameters, since the next task replaces them
    replaced: bool


class _ModelsInMemory:
    """Elements whose idle models are in memory, oldest first, with a limit for their bytes."""

    def __init__(self, limit: float) -> None:
        self._limit = limit
        self._nbytes = 0
        self._elements: OrderedDict[ElementInstance[Any], _IdleModel] = OrderedDict()

    def add(self, element: ElementInstance[Any], idle: _IdleModel) -> None:
        """Add an element as the most recently used one."""
        self._elements[element] = idle
        self._nbytes += idle.nbytes

    def remove(self, element: ElementInstance[Any]) -> None:
        """Remove an element, if it is listed."""
        if element in self._elements:
            self._nbytes -= self._elements.pop(element).nbytes

    def pop_oldest_over_limit(self) -> tuple[ElementInstance[Any], _IdleModel] | None:
        """Remove and return the oldest element if all together exceed the limit, or else return None."""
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
        self._states = _StateFiles()
        self.close = self._states.close
        self._lock = threading.Lock()
        #: the number of running handlers of each role
        self._running: Counter[object] = Counter()
        self._models_to_save = _ModelsInMemory(limit_mb * 1e6)
        self._models_to_drop = _ModelsInMemory(limit_mb * 1e6 * DROPPABLE_SHARE)
        self._bytes_freed_since_trim = 0
        self._can_free_class: dict[type, bool] = {}
        self._sizes: WeakKeyDictionary[ElementInstance[Any], int] = WeakKeyDictionary()

    def pace(self, actor: Actor, request: Request, work: Callable[[], Any]) -> Any:
        """Run a handler of an actor. Its role counts as idle when none of its handlers runs.

        A `Runnable` role is never idle: its `run()` may use the model at any time, without a handler.
        """
        if request.kind is Kind.CONTROL:
            return work()
        role = actor.roles.get(request.target[1])
        if role is None or isinstance(role, Runnable):
            return work()
        self.begin_use(role)
        try:
            return work()
        finally:
            self.end_use(role, {name: getattr(role, name) for name in type(role).elements.values()})

    def begin_use(self, role: object) -> None:
        """Keep the models of a role in memory until `end_use`."""
        with self._lock:
            self._running[role] += 1

    def end_use(self, role: object, elements: Mapping[str, object]) -> None:
        """Record that a handler of `role` has ended. After its last one, its models count as idle.

        `elements` are the role's elements by name. Over the memory limit, the oldest idle models are freed.
        """
        with self._lock:
            self._running[role] -= 1
            if self._running[role]:
                return
            del self._running[role]
        for attribute, element in elements.items():
            if not isinstance(element, ElementInstance):
                continue
            nbytes = self._freeable_bytes(element)
            if nbytes:
                # no task follows the last one, so a model that is saved at the end needs its parameters
                may_drop = is_instance(element.resident, Freeable) and not element.is_read_at_end
                replaced = may_drop and attribute == "model" and bool(_replaced_params(role))
                self._mark_idle(element, _IdleModel(role, nbytes, replaced))
        self._free_oldest()

    def _freeable_bytes(self, element: ElementInstance[Any]) -> int:
        """Return the size of an element's model, or 0 if it cannot be freed."""
        model: Any = element.resident
        cls = type(model)
        if cls not in self._can_free_class:
            self._can_free_class[cls] = can_be_put_away(cls)
        if not self._can_free_class[cls]:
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

    def _mark_idle(self, element: ElementInstance[Any], idle: _IdleModel) -> None:
        """Put an element at the end of the queue of models that may be freed."""
        with self._lock:
            for recent in (self._models_to_save, self._models_to_drop):
                recent.remove(element)
            if idle.replaced:
                self._models_to_drop.add(element, idle)
            else:
                self._models_to_save.add(element, idle)

    def _free_oldest(self) -> None:
        """Free the models that have been idle for longest, until the others fit into the limits."""
        for _ in range(AT_ONCE):
            with self._lock:
                found = (
                    self._models_to_drop.pop_oldest_over_limit()
                    or self._models_to_save.pop_oldest_over_limit()
                )
                if found is None:
                    return
                element, idle = found
                if idle.role in self._running:
                    continue  # it is added again after the handler
            try:
                if element.put_away(partial(self._save_and_free, idle)):
                    self._release_to_system(idle.nbytes)
                elif element.resident is not None:
                    self._mark_idle(element, idle)  # something refers to it, such as the error of a handler
            except Exception:  # the handler that has just ended is not to blame
                logger.warning("%r stays in memory, as its state cannot be saved", element, exc_info=True)

    def _save_and_free(self, idle: _IdleModel, model: Any, construct: Get | None) -> Get | None:
        """Move a model's state to files. Return a function that restores the model, or None to keep it.

        `construct` makes a new model, if the element can do that.
        """
        if isinstance(model, Freeable):
            # a handler may have run since the role became idle
            values, fill = model.free(replaced=_replaced_params(idle.role) if idle.replaced else ())
            try:
                read = self._states.save(values)
            except BaseException:
                fill(values)
                raise
            return partial(_refill_model, model, fill, read)
        if construct is None:
            return None
        return partial(_rebuild_model, construct, self._states.save(model.state_dict()))

    def _release_to_system(self, nbytes: int) -> None:
        """Count freed bytes, and regularly make the C library return its unused memory to the system.

        It would not do so by itself, because small objects split the gaps that large arrays leave.
        """
        with self._lock:
            self._bytes_freed_since_trim += nbytes
            if self._bytes_freed_since_trim < TRIM_BYTES:
                return
            self._bytes_freed_since_trim = 0
        return_freed_memory()


def _replaced_params(role: object) -> Collection[str]:
    """Return the names of the parameters that a trainer no longer needs."""
    replaced: Collection[str] = getattr(role, "replaced_params", ())
    return replaced


def _refill_model(model: Any, fill: Callable[[Any], None], read: Get) -> Any:
    """Restore a freed model in place, by giving `fill` the saved values, and return the model."""
    fill(read())
    return model


def _rebuild_model(construct: Get, read: Get) -> Any:
    """Construct a new model, load the saved state into it, and return it."""
    model = construct()
    model.load_state_dict(read())
    return model


class _StateFiles:
    """Temporary files with the states of freed models. Equal arrays are stored once."""

    def __init__(self) -> None:
        self._codec = Codec(allow_pickle=True)
        self._lock = threading.Lock()
        self._folder: TemporaryDirectory[str] | None = None
        self._users: Counter[str] = Counter()

    def save(self, state: Any) -> Get:
        """Save a state. Return the function that reads it, which can be called once."""
        body = self._codec.encode(state)
        return partial(self._load_state, body.header, [self._store_buffer(buffer) for buffer in body.buffers])

    def _store_buffer(self, buffer: memoryview) -> bytes | str:
        """Write a buffer to a file, and return the file's name. Return a small buffer itself."""
        if buffer.nbytes < SMALL_BYTES:
            return bytes(buffer)
        name = hashlib.sha256(buffer, usedforsecurity=False).hexdigest()
        with self._lock:
            if self._folder is None:
                self._folder = TemporaryDirectory(
                    prefix="roleml-idle-",
                    dir=os.environ.get(SHARED_DATA),  # removed even if this worker dies
                    ignore_cleanup_errors=True,
                )
            if name not in self._users:
                Path(self._folder.name, name).write_bytes(buffer)
            self._users[name] += 1
        return name

    def _load_state(self, header: bytes, stored: Sequence[bytes | str]) -> Any:
        """Decode a state from its header and the results of `_store_buffer`."""
        buffers = [each if isinstance(each, bytes) else self._take_file(each) for each in stored]
        return self._codec.decode(Body(header, tuple(map(memoryview, buffers))))

    def _take_file(self, name: str) -> bytes:
        """Return the content of a file, and delete the file if no other state needs it."""
        with self._lock:
            assert self._folder is not None
            path = Path(self._folder.name, name)
            content = path.read_bytes()
            self._users[name] -= 1
            if not self._users[name]:
                del self._users[name]
                delete_file(path)
        return content

    def close(self) -> None:
        """Delete all files."""
        if self._folder is not None:
            self._folder.cleanup()
