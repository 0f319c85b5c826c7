"""Models that clients use in turn, as long as that cannot change a result.

A client borrows a model for one task, which replaces the weights. If the task changes anything else, such as
an optimiser's momentum or a counter, the client keeps that model. It also does if anything still refers to
the model, such as its answer or a global dict of optimisers. The next client then makes a new one.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import TYPE_CHECKING, Any

from roleml.core.actor.elements import ElementInstance
from roleml.core.role.elements import ConstructStrategy, ElementImplementation
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Message
from roleml.library.declarations import declared
from roleml.shared.collections.nested import are_equal_plain_values
from roleml.simulation.groups.workload import Workload

if TYPE_CHECKING:
    from roleml.library.models.sharing import Shared


#: The number of clients that first make a model, which shows whether new models differ in more than weights.
COMPARED = 8


class Lender:
    """The free models for one trainer of the clients. There are as many as clients compute at a time."""

    def __init__(self, implementation: ElementImplementation) -> None:
        self._implementation = implementation
        self._lock = threading.Lock()
        self._free_models: list[Shared] = []
        #: the names of the weights that tasks replace; None before the first task
        self._weight_names: frozenset[str] | None = None
        #: the state of the first new model, without these weights
        self._first_fingerprint: bytes | None = None
        self._compared_count = 0
        #: False once a new model has turned out to be unlike the first, or unsafe to share
        self._is_lending = True

    def has_models_like(self, implementation: ElementImplementation) -> bool:
        """Return True if an element's complete implementation makes the same models as the first client's."""
        first = self._implementation
        own_handling = (
            implementation.impl,
            implementation.initializer,
            implementation.serializer,
            implementation.deserializer,
            implementation.destructor,
        )
        return (
            implementation.provides_object
            and all(option is None for option in own_handling)
            and implementation.construct_strategy is ConstructStrategy.ONCE
            and (implementation.cls, implementation.constructor) == (first.cls, first.constructor)
            and are_equal_plain_values(implementation.constructor_args, first.constructor_args)
        )

    def lend(
        self, element: ElementInstance[Any], names: frozenset[str], *, is_new_client: bool
    ) -> Shared | None:
        """Put a free model into a client's `element`, and return it. Return None if it needs its own model.

        Args:
            names: the weights that the client's task will overwrite.
            is_new_client: True if it has never borrowed. The first such clients construct a model to compare.
        """
        with self._lock:
            if not self._is_lending or self._weight_names not in (None, names):
                return None
            shared = self._free_models.pop() if self._free_models else None
            if is_new_client and self._compared_count < COMPARED:
                self._compared_count += 1
                shared = None  # the client's new model takes the place of the free one
        if shared is None:
            return self._construct_and_compare(element, names)
        element.swap(shared.model)
        return shared

    def _construct_and_compare(self, element: ElementInstance[Any], names: frozenset[str]) -> Shared | None:
        """Let an element construct its model. Return it if it can be shared, and else stop all lending."""
        from roleml.library.models.sharing import wrap_for_sharing  # needs NumPy

        shared = wrap_for_sharing(element(), names)
        if shared is not None and shared.is_known_outside():
            shared = None
        with self._lock:
            if shared is not None and self._is_lending:
                if self._weight_names is None:
                    self._weight_names = names
                    self._first_fingerprint = shared.fingerprint
                if names == self._weight_names and shared.fingerprint == self._first_fingerprint:
                    return shared
            self._is_lending = False
            self._free_models.clear()
            return None

    def will_lend(self, names: frozenset[str], *, is_new_client: bool) -> bool:
        """Return True if `lend` would provide a model that is known to be like the others."""
        with self._lock:
            if is_new_client and self._compared_count < COMPARED:
                return False
            return self._is_lending and self._weight_names == names

    def take_back(self, shared: Shared) -> None:
        """Keep a model for the next client, after a task that has changed only its weights."""
        shared.release_weights()
        with self._lock:
            if self._is_lending:
                self._free_models.append(shared)


class Borrower:
    """One client's use of a `Lender`. Use it while you hold the lock of the client's role."""

    __slots__ = ("_has_kept_borrowed", "_layer_modes", "_returned_names", "_workload", "lender", "owns_model")

    def __init__(self, lender: Lender, workload: Workload) -> None:
        self.lender = lender
        #: True once the client has kept a model, and borrows no more
        self.owns_model = False
        self._has_kept_borrowed = False
        self._workload = workload
        #: the names of the weights that went back with the last model, and the modes of its layers
        self._returned_names: frozenset[str] = frozenset()
        self._layer_modes: bytes | None = None

    def run_with_model(self, message: Message, task: Callable[[bool], Any], *, is_test: bool = False) -> Any:
        """Return the result of a task for this message.

        The task gets True if the message has weights, and the model is the lender's, which only reads them.

        With `is_test`, the task would save the model, test the message's weights, and restore the model. A
        borrowed model needs that only if the client keeps it, so this method restores it where possible.
        """
        names = sent_weight_names(message)
        if self.owns_model:
            return task(self._has_kept_borrowed and bool(names))
        shared = None
        if names:
            shared = self.lender.lend(
                self._workload.elements["model"], names, is_new_client=not self._returned_names
            )
        if shared is None:
            return self._run_without_borrowing(names, task)
        from roleml.library.trainers.local_testing import without_restoring  # needs NumPy

        shared.enter(self._layer_modes)
        answer = None
        is_restored_here = False
        try:
            is_restored_here = is_test and shared.prepare_restoring()
            with without_restoring() if is_restored_here else nullcontext():
                answer = task(True)
        finally:
            self.owns_model = self._end_task(shared, answer)
            if self.owns_model and is_restored_here:
                shared.restore()
                self.owns_model = self._end_task(shared, answer)
            self._has_kept_borrowed = self.owns_model
            if not self.owns_model:
                self._workload.elements["model"].swap(None)
                self._returned_names = names
                self.lender.take_back(shared)
        return answer

    def will_borrow(self, message: Message) -> bool:
        """Return True if it is certain that a task with this message will get one of the lender's models."""
        if self.owns_model:
            return False
        return self.lender.will_lend(sent_weight_names(message), is_new_client=not self._returned_names)

    def state_dict(self) -> dict[str, Any]:
        """Return all that a client without a model of its own has kept of the borrowed ones."""
        return {"names": list(self._returned_names), "modes": self._layer_modes}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        self._returned_names = frozenset(state_dict["names"])
        self._layer_modes = state_dict["modes"]

    def _end_task(self, shared: Shared, answer: Any) -> bool:
        """Record the modes of the layers after a task. Return True if the client must keep the model."""
        self._layer_modes, has_other_changes = shared.leave()
        return has_other_changes or self._may_algorithm_refer_to(shared, answer)

    def _may_algorithm_refer_to(self, shared: Shared, answer: Any) -> bool:
        """Return True if the client's algorithm may have kept a part of a model, or put it into `answer`."""
        memory = self._workload.elements["round-memory"].resident
        if memory is None or declared(memory.algorithm, "keeps_only_copies"):
            return False
        from roleml.library.models.own_code import OwnCode  # needs NumPy

        algorithm = memory.algorithm
        return shared.is_part_of((answer, vars(algorithm))) or OwnCode(type(algorithm)).uses_identities()

    def _run_without_borrowing(self, names: frozenset[str], task: Callable[[bool], Any]) -> Any:
        """Run a task that uses no model, or that makes the client's own.

        Raises:
            CallerError: the task has used weights that went back with a borrowed model.
        """
        element = self._workload.elements["model"]
        if names and self._layer_modes:
            from roleml.library.models.torch.sharing import set_modes  # needs torch

            set_modes(element(), self._layer_modes)
        try:
            return task(False)
        finally:
            self.owns_model = element.resident is not None
            if self.owns_model and not self._returned_names <= names:
                element.swap(None)
                self.owns_model = False
                raise CallerError(
                    f"{self._workload.id} has not kept its weights, since each task had brought new ones; "
                    "send all of them in the payload 'update', or write 'separate_actors: true' in "
                    "'experiment'"
                )


def sent_weight_names(message: Message) -> frozenset[str]:
    """Return the names of the weights in a message's payload `update`, if it has named weights.

    The task `keep-personal-layers` only names the weights that it does not need.
    """
    update = message.payloads.get("update")
    if isinstance(update, Mapping):
        return frozenset(update)
    return frozenset(message.args.get("shared_names", ()) if update is None else ())
