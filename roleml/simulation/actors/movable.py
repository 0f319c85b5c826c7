"""The states with which separate actors move to another worker, in a run without checkpoints.

A state lacks the model. That suffices while each task brings all weights, and changes nothing else in the
model. So each task is checked, as for the clients of a group that share a model.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any

from roleml.core.actor.actor import Actor
from roleml.core.actor.elements import ElementInstance
from roleml.core.role.base import Role
from roleml.core.role.exceptions import CallerError
from roleml.core.role.types import Stateful, as_message
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Kind
from roleml.messaging.server import Request
from roleml.simulation.groups.lending import sent_weight_names
from roleml.simulation.groups.states import (
    HAS_MASKS,
    HAS_OWN_MODEL,
    State,
    encode_state,
    objection_to_elements,
)

if TYPE_CHECKING:
    from roleml.library.models.sharing import Shared


def has_masks(role: Role) -> bool:
    """Return True if a trainer takes part in secure sums."""
    return bool(getattr(getattr(role, "updates", None), "summed", False))


class ActorStates:
    """The states of the separate actors of one process.

    `store` gets an actor's name and state before each of its answers. Without it, this process only takes
    over actors from others.
    """

    def __init__(self, store: Callable[[str, State], object] | None = None) -> None:
        self._store = store
        #: by actor and role: the id of the last `task`, and the role's encoded state `before` and `after` it
        self._last_tasks: dict[str, dict[str, dict[str, Any]]] = {}
        #: the actors and roles that have moved here, and have had no task since
        self._arrived: set[tuple[str, str]] = set()
        #: by role: the weights that tasks bring, and all else in a new model
        self._first_models: dict[str, tuple[frozenset[str], bytes | None]] = {}
        self._sending = threading.Lock()

    def adopt(self, name: str, content: bytes) -> None:
        """Keep the state of an actor that moves here. Each of its roles loads it with its first task."""
        self._last_tasks[name] = _decode(content)
        self._arrived.update((name, role) for role in self._last_tasks[name])

    def run_handler(self, actor: Actor, request: Request, work: Callable[[], Any]) -> Any:
        """Run a task or service of a client, and store the state that a task leaves."""
        role = actor.roles.get(request.target[1])
        if role is None or not hasattr(role, "trains_in_groups"):
            return work()
        names = sent_weight_names(as_message(request.content))
        if request.kind is Kind.SERVICE and not names:
            return self._run_without_weights(role, work)
        with actor.ctx.activate(), role.quiescent():
            if role.id in self._arrived:
                self._restore(role, request.id, names)
            if self._store is None:
                return work()
            return self._run_and_store(role, request.id, names, work)

    def _run_without_weights(self, role: Role, work: Callable[[], Any]) -> Any:
        """Run a service. Raises CallerError if it uses a model whose weights were lost with a worker."""
        if role.id not in self._arrived:
            return work()
        model = _elements_of(role)["model"]
        with role.quiescent():
            if role.id not in self._arrived:  # a task has come first
                return work()
            model.swap(None)
            result = work()
            if model.resident is not None:
                raise _lost_weights_error(role)
        return result

    def _restore(self, role: Role, task: str, names: frozenset[str]) -> None:
        """Load the state from which a role that has moved continues with this task."""
        last = self._last_tasks[role.id.actor_name][role.name]
        if not names.issuperset(last["weights"]):
            raise _lost_weights_error(role)
        is_redelivered = task == last["task"]  # the worker was lost between the state and the answer
        modes, own_state, element_states = _decode(last["before" if is_redelivered else "after"])
        elements = _elements_of(role)
        for name, state in element_states.items():
            elements[name].load_state_dict(state)
        assert isinstance(role, Stateful)
        role.load_state_dict(own_state)
        if modes:
            from roleml.library.models.torch.sharing import set_modes  # needs torch

            set_modes(elements["model"](), modes)
        self._arrived.discard(role.id)

    def _run_and_store(self, role: Role, task: str, names: frozenset[str], work: Callable[[], Any]) -> Any:
        """Run a task, and store the states before and after it, or the reason why the client cannot move."""
        watched = self._watch_model(role, names)
        before = _export(role, watched)
        try:
            return work()
        finally:
            after = _export(role, watched)
            last = {"task": task, "weights": list(names), "before": before.content, "after": after.content}
            self._send(role, last, after.objection or before.objection)

    def _watch_model(self, role: Role, names: frozenset[str]) -> Shared | None:
        """Return a snapshot of a role's model, or None unless it equals any new one apart from `names`."""
        from roleml.library.models.sharing import wrap_for_sharing  # needs NumPy

        element = _elements_of(role).get("model")
        if element is None or not names:
            return None
        watched = wrap_for_sharing(element(), names)
        if watched is None:
            return None
        model = (names, watched.fingerprint)
        if self._first_models.setdefault(role.name, model) != model:
            return None
        is_new = role.name not in self._last_tasks.get(role.id.actor_name, ())
        if is_new and watched.is_known_outside():
            return None
        watched.enter(None)
        return watched

    def _send(self, role: Role, last_task: dict[str, Any], objection: str) -> None:
        """Let the main process store the last task of a role, with those of its actor's other roles."""
        name = role.id.actor_name
        with self._sending:  # an older state must not overtake a newer one
            if self._store is None:
                return
            if objection:
                self._store(name, State(None, objection))
                self._store = None  # one objection holds for the whole worker
                return
            self._last_tasks.setdefault(name, {})[role.name] = last_task
            self._store(name, State(Codec().encode(self._last_tasks[name]).to_frame()))


def _export(role: Role, watched: Shared | None) -> State:
    """Return the state of a role without its model, of which `watched` is a snapshot."""
    from roleml.library.trainers.base import BaseModelMaintainer  # needs NumPy

    saves_params = isinstance(role, BaseModelMaintainer)
    if has_masks(role):
        return State(None, HAS_MASKS)
    if not isinstance(role, Stateful):
        return State(None, "has a role without 'state_dict'")
    if watched is None:
        return State(None, HAS_OWN_MODEL)
    modes, has_other_changes = watched.leave()
    elements = _elements_of(role)
    objection = HAS_OWN_MODEL if has_other_changes else objection_to_elements(elements)
    if objection:
        return State(None, objection)
    try:
        own_state = role.state_dict()
        element_states = {name: each.state_dict() for name, each in elements.items() if name != "model"}
    except Exception as error:  # noqa: BLE001  # the user's code, which a run needs only if it loses a worker
        return State(None, f"has a state that cannot be read: {type(error).__name__}: {error}")
    if saves_params:
        own_state = {key: value for key, value in own_state.items() if key != "model"}
    return encode_state((modes, own_state, element_states))


def _elements_of(role: Role) -> Mapping[str, ElementInstance[Any]]:
    found = {name: getattr(role, attribute) for name, attribute in type(role).elements.items()}
    return {name: element for name, element in found.items() if isinstance(element, ElementInstance)}


def _decode(content: bytes) -> Any:
    return Codec().decode(Body.from_frame(content))


def _lost_weights_error(role: Role) -> CallerError:
    return CallerError(
        f"{role.id} has lost its weights with its worker; send all of them in the payload 'update', or "
        "run with 'checkpoint'"
    )
