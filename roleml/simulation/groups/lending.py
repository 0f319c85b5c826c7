"""Models that clients use in turn, as long as that cannot change a result.

A client borrows a model for one task, which replaces the weights. If the task changes anything else, such as
an optimiser's momentum or a counter, the client keeps that model. It also does if anything still refers to
the model, such as its answer or a global dict of optimisers. The next client then makes a new one.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.actor.elements import ElementInstance
from roleml.core.role.base import Role
from roleml.core.role.elements import ConstructStrategy, ElementImplementation
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message
from roleml.library.compat import declared

if TYPE_CHECKING:
    from roleml.library.models.sharing import Shared


#: So many clients make their own model first, to find out whether new models differ in more than weights.
COMPARED = 8


class Lender:
    """The free models for one role of the clients. There are as many as clients compute at a time."""

    def __init__(self, impl: ElementImplementation) -> None:
        self._impl = impl
        self._lock = threading.Lock()
        self._free: list[Shared] = []
        #: the names of the weights that tasks replace, and the fingerprint of a new model without them
        self._first: tuple[frozenset[str], bytes | None] | None = None
        self._compared = 0
        self._is_open = True

    def serves(self, impl: ElementImplementation) -> bool:
        """Tell whether an element is known to make the same models as that of the first client.

        `impl` includes the defaults of the element's declaration.
        """
        users = (impl.impl, impl.initializer, impl.serializer, impl.deserializer, impl.destructor)
        is_plain = all(each is None for each in users) and impl.construct_strategy is ConstructStrategy.ONCE
        made_by = (impl.cls, impl.constructor) == (self._impl.cls, self._impl.constructor)
        return is_plain and made_by and _are_same(impl.constructor_args, self._impl.constructor_args)

    def lend(self, element: ElementInstance[Any], names: frozenset[str], *, is_new: bool) -> Shared | None:
        """Put a model into an element, for a task that replaces these weights. None if it needs its own."""
        with self._lock:
            if not self._is_open or (self._first is not None and self._first[0] != names):
                return None
            shared = self._free.pop() if self._free else None
            if is_new and self._compared < COMPARED:
                self._compared, shared = self._compared + 1, None
        if shared is not None:
            element.swap(shared.model)
            return shared
        from roleml.library.models.sharing import wrap_for_sharing  # needs NumPy

        shared = wrap_for_sharing(element(), names)
        if shared is not None and shared.is_known_outside():
            shared = None
        with self._lock:
            own = names, None if shared is None else shared.fingerprint
            self._first = self._first or own
            self._is_open &= shared is not None and own == self._first
            if not self._is_open:
                self._free.clear()
            return shared if self._is_open else None

    def will_lend(self, names: frozenset[str], *, is_new: bool) -> bool:
        """Tell whether `lend` would provide a model that is known to be like the others."""
        with self._lock:
            fits = self._is_open and self._first is not None and self._first[0] == names
            return fits and not (is_new and self._compared < COMPARED)

    def take_back(self, shared: Shared) -> None:
        shared.release_weights()
        with self._lock:
            if self._is_open:
                self._free.append(shared)


class Borrower:
    """One client's use of a `Lender`."""

    __slots__ = ("_element", "_lender", "_modes", "_names", "_owns", "_role")

    def __init__(self, lender: Lender, role: Role, element: ElementInstance[Any]) -> None:
        self._lender, self._role, self._element = lender, role, element
        self._owns = False
        #: the weights that went back with the last model, and the modes of its layers
        self._names: frozenset[str] = frozenset()
        self._modes: bytes | None = None

    def run(self, message: Message, task: Callable[[bool], Any]) -> Any:
        """Run a task with a borrowed model, if that is possible. The task gets True in that case."""
        update = message.payloads.get("update")
        names = frozenset(update if isinstance(update, Mapping) else ())
        with self._role.quiescent():
            if self._owns:
                return task(False)
            shared = self._lender.lend(self._element, names, is_new=not self._names) if names else None
            if shared is None:
                return self._run_alone(names, task)
            shared.enter(self._modes)
            answer = None
            try:
                return (answer := task(True))
            finally:
                self._modes, self._owns = shared.leave()
                if not self._owns and (algorithm := _algorithm_to_inspect(self._role)) is not None:
                    self._owns = shared.is_part_of((answer, vars(algorithm))) or _uses_identities(algorithm)
                if not self._owns:
                    self._element.swap(None)
                    self._names = names
                    self._lender.take_back(shared)

    def lender_for(self, message: Message) -> Lender | None:
        """Return the lender if a task with this message will get one of its models."""
        update = message.payloads.get("update")
        names = frozenset(update if isinstance(update, Mapping) else ())
        lends = not self._owns and self._lender.will_lend(names, is_new=not self._names)
        return self._lender if lends else None

    def state(self) -> tuple[list[str], bytes | None] | None:
        """Return all that the client has kept of its models, or None if it has its own."""
        return None if self._owns else (list(self._names), self._modes)

    def restore(self, state: tuple[list[str], bytes | None]) -> None:
        """Continue from the `state` of the same client in another process."""
        self._names, self._modes = frozenset(state[0]), state[1]

    def _run_alone(self, names: frozenset[str], task: Callable[[bool], Any]) -> Any:
        """Run a task that uses no model, or that makes the client's own."""
        if names and self._modes:
            from roleml.library.models.torch.sharing import set_modes

            set_modes(self._element(), self._modes)
        try:
            return task(False)
        finally:
            self._owns = self._element.resident is not None
            if self._owns and not self._names <= names:
                self._element.swap(None)
                self._owns = False
                raise CallerError(
                    f"{self._role.id} has not kept its weights, since each task had brought new ones; send "
                    "all of them in the payload 'update', or write 'separate_actors: true' in 'experiment'"
                )


def _algorithm_to_inspect(role: Role) -> object:
    """Return the algorithm of a trainer, or None if it has none, or declares that it keeps only copies."""
    memory = getattr(getattr(role, "round_memory", None), "resident", None)
    algorithm = getattr(memory, "algorithm", None)
    if declared(algorithm, "keeps_only_copies"):
        return None
    return algorithm


def _uses_identities(algorithm: object) -> bool:
    from roleml.library.models.own_code import OwnCode  # needs NumPy

    return OwnCode(type(algorithm)).uses_identities()


def _are_same(first: Any, second: Any) -> bool:
    """Compare plain values. Any other object equals only itself."""
    if type(first) is not type(second):
        return False
    if isinstance(first, Mapping):
        return list(first) == list(second) and all(_are_same(first[key], second[key]) for key in first)
    if isinstance(first, list | tuple):
        return len(first) == len(second) and all(map(_are_same, first, second))
    return first is second or (type(first) in (str, int, float) and first == second)
