"""The states that a remote worker sends with its replies, so that its clients can continue elsewhere.

With checkpoints, a state is the client's file. Otherwise, it is the same without the model. That suffices for
a client that has only borrowed models.
"""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.actor.checkpoints import SUFFIX
from roleml.core.actor.elements import ElementInstance
from roleml.core.role.base import Role
from roleml.core.role.types import Stateful
from roleml.library.rounds.planner import FixedTrainingPlanner
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import EncodeError
from roleml.simulation.groups.client import Client

#: The limit for a state without checkpoints. That of a generator which shuffles has about 3,000 bytes.
MOST_BYTES = 32_000


class State(NamedTuple):
    """The state of a client after a task."""

    #: None if it has not changed, or is not known
    content: bytes | None
    #: why the client cannot continue elsewhere, as the rest of a sentence that begins with its name
    objection: str = ""


def checkpoint_of(folder: Path, client: str) -> Path:
    return folder / f"{client}{SUFFIX}"


class States:
    """The source of the states of one group's clients. `folder` has their checkpoints, if they keep any."""

    def __init__(self, folder: Path | None) -> None:
        self.folder = folder
        self._codec = Codec()
        #: the version of each file that was sent
        self._sent: dict[str, tuple[int, ...]] = {}
        self._can_move = True

    def nbytes(self, name: str) -> int:
        """Return the size of a client's checkpoint, if that has to be sent."""
        version = self._new_version(name)
        return version[0] if version else 0

    def of(self, client: Client) -> State:
        """Return the state of a client whose task has ended."""
        name, roles = client.profile.name, client.roles
        is_masked = any(getattr(getattr(each, "updates", None), "summed", False) for each in roles.values())
        objection = "takes part in secure sums, whose masks are never stored" if is_masked else ""
        if self.folder is not None:
            if (version := self._new_version(name)) is None:
                return State(None, objection)
            self._sent[name] = version
            return State(checkpoint_of(self.folder, name).read_bytes(), objection)
        if not self._can_move:  # one objection holds for the whole group
            return State(None)
        state = State(None, objection) if objection else self._without_model(client)
        if state.objection:
            self._can_move = False
        return state

    def _new_version(self, name: str) -> tuple[int, ...] | None:
        if self.folder is None or not (path := checkpoint_of(self.folder, name)).exists():
            return None
        found = path.stat()
        version = found.st_size, found.st_ino, found.st_mtime_ns
        return None if version == self._sent.get(name) else version

    def _without_model(self, client: Client) -> State:
        parts = {}
        for name, role in client.roles.items():
            with role.quiescent():
                borrowed = client.borrowers[name].state() if name in client.borrowers else None
                if what := next(_unsaved(role), "a model of its own" if borrowed is None else ""):
                    return State(None, f"has {what}, and the run has no checkpoints")
                elements = _elements(role)
                model = elements.pop("model")
                model.swap(_NoModel())
                try:
                    own = role.state_dict() if isinstance(role, Stateful) else None
                finally:
                    model.swap(None)
                parts[name] = borrowed, own, {key: each.state_dict() for key, each in elements.items()}
        try:
            frame = self._codec.encode(parts).to_frame()
        except EncodeError as error:
            return State(None, f"has a state that cannot be sent: {error}")
        if len(frame) > MOST_BYTES:
            text = f"has more than {MOST_BYTES:,} bytes of state, and the run has no checkpoints"
            return State(None, text)
        return State(frame)


def restore(client: Client, content: bytes) -> None:
    """Give a new client without checkpoints the content of a `State`."""
    with client.ctx.activate():
        for name, (borrowed, own, states) in Codec().decode(Body.from_frame(content)).items():
            role = client.roles[name]
            client.borrowers[name].restore(borrowed)
            for key, element in _elements(role).items():
                element.load_state_dict(states.get(key, {}))
            if isinstance(role, Stateful):
                role.load_state_dict(own)


class _NoModel:
    """A stand-in that saves itself, so that a role neither makes a model nor saves its parameters."""

    def state_dict(self) -> dict[str, Any]:
        return {}

    def load_state_dict(self, state_dict: Mapping[str, Any]) -> None:
        """Do nothing."""


def _elements(role: Role) -> dict[str, ElementInstance[Any]]:
    found = {name: getattr(role, attribute) for name, attribute in type(role).elements.items()}
    return {name: each for name, each in found.items() if isinstance(each, ElementInstance)}


def _unsaved(role: Role) -> Iterator[str]:
    """Yield the parts of a role that may have a state, and do not tell it."""
    from roleml.library.algorithms.registry import unsaved_attributes  # needs NumPy
    from roleml.library.rounds.memory import Memory

    loader = getattr(sys.modules.get("torch.utils.data"), "DataLoader", list)  # a trainer saves its order
    known = Stateful, list, tuple, loader, FixedTrainingPlanner, type(None)
    if not isinstance(role, Stateful):
        yield f"the role {role.name!r} without 'state_dict'"
    for name, element in _elements(role).items():
        if isinstance(value := element.resident, Memory):
            if unsaved_attributes(value.algorithm):
                yield "an algorithm with a state"
        elif name != "model" and not isinstance(value, known):
            yield f"the element {name!r} without 'state_dict'"
