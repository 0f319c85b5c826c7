"""The states that a remote worker sends with its replies, so that its clients can continue elsewhere.

With checkpoints, a state is the client's file. Otherwise, it has the same content without the model. That
suffices for a client that has only borrowed models.
"""

from __future__ import annotations

import sys
from collections.abc import Mapping
from pathlib import Path
from typing import Any, NamedTuple

from roleml.core.actor.checkpoints import SUFFIX
from roleml.core.actor.elements import ElementInstance
from roleml.core.role.types import Stateful
from roleml.library.trainers.planner import FixedTrainingPlanner
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import EncodeError
from roleml.shared.paths import exists
from roleml.simulation.groups.roster import ClientRecord

#: The limit for a state without checkpoints. The state of a generator that shuffles has about 3,000 bytes.
MOST_BYTES = 32_000
#: The reason why a client with the step `secure-sum` cannot continue on another worker.
HAS_MASKS = "takes part in secure sums, whose masks are never stored"
HAS_OWN_MODEL = "keeps a model or an optimiser state of its own, and the run has no checkpoints"


class State(NamedTuple):
    """The state of a client after a task."""

    #: None if the state has not changed, or cannot be exported
    content: bytes | None
    #: why the client cannot continue elsewhere, as the rest of a sentence that begins with its name
    objection: str = ""


class _FileVersion(NamedTuple):
    nbytes: int
    inode: int
    modified_ns: int


def checkpoint_of(folder: Path, client: str) -> Path:
    """Return the path of a client's checkpoint file in a folder."""
    return folder / f"{client}{SUFFIX}"


class StateExporter:
    """The source of the states of one group's clients. `folder` has their checkpoints, if they keep any."""

    def __init__(self, folder: Path | None) -> None:
        self.folder = folder
        self._sent_versions: dict[str, _FileVersion] = {}
        self._can_group_move = True

    def unsent_checkpoint_bytes(self, name: str) -> int:
        """Return the size of a client's checkpoint if it has changed since its last export, and else 0."""
        version = self._unsent_version(name)
        if version is None:
            return 0
        return version.nbytes

    def export(self, client: ClientRecord) -> State:
        """Return the state of a client whose task has ended."""
        objection = ""
        if any(workload.role.updates.summed for workload in client.workloads.values()):
            objection = HAS_MASKS
        if self.folder is not None:
            return State(self.read_unsent_checkpoint(client.ctx.profile.name), objection)
        if not self._can_group_move:  # one objection holds for the whole group
            return State(None)
        if objection:
            state = State(None, objection)
        else:
            state = self._export_without_model(client)
        if state.objection:
            self._can_group_move = False
        return state

    def read_unsent_checkpoint(self, name: str) -> bytes | None:
        """Return the content of a client's checkpoint, or None if it has not changed since the last call."""
        version = self._unsent_version(name)
        if self.folder is None or version is None:
            return None
        self._sent_versions[name] = version
        return checkpoint_of(self.folder, name).read_bytes()

    def _unsent_version(self, name: str) -> _FileVersion | None:
        """Return the version of a client's checkpoint, or None if that file is missing or has been sent."""
        if self.folder is None:
            return None
        path = checkpoint_of(self.folder, name)
        if not exists(path):
            return None
        status = path.stat()
        version = _FileVersion(status.st_size, status.st_ino, status.st_mtime_ns)
        if version == self._sent_versions.get(name):
            return None
        return version

    def _export_without_model(self, client: ClientRecord) -> State:
        parts = {}
        for role_name, workload in client.workloads.items():
            with workload.role.lock:
                elements = dict(workload.elements)
                objection = objection_to_elements(elements)
                if objection:
                    return State(None, objection)
                borrower = client.borrowers.get(role_name)
                if borrower is None or borrower.owns_model:
                    return State(None, HAS_OWN_MODEL)
                del elements["model"]
                element_states = {name: element.state_dict() for name, element in elements.items()}
                role_state = workload.role._state_without_model()
                parts[role_name] = (borrower.state_dict(), role_state, element_states)
        return encode_state(parts)


def encode_state(parts: object) -> State:
    """Encode a client's state without its model, or say why it cannot be sent."""
    try:
        content = Codec().encode(parts).to_frame()
    except EncodeError as error:
        return State(None, f"has a state that cannot be sent: {error}")
    if len(content) > MOST_BYTES:
        return State(None, f"has more than {MOST_BYTES:,} bytes of state, and the run has no checkpoints")
    return State(content)


def restore_state(client: ClientRecord, content: bytes) -> None:
    """Give a new client without checkpoints the content of a `State` from another process."""
    parts = Codec().decode(Body.from_frame(content))
    with client.ctx.activate():
        for role_name, (borrower_state, role_state, element_states) in parts.items():
            workload = client.workloads[role_name]
            client.borrowers[role_name].load_state_dict(borrower_state)
            for name, element in workload.elements.items():
                element.load_state_dict(element_states.get(name, {}))
            workload.role.load_state_dict(role_state)


def objection_to_elements(elements: Mapping[str, ElementInstance[Any]]) -> str:
    """Return a `State.objection` if an element or algorithm may have a state that it cannot export, or ""."""
    from roleml.library.algorithms.registry import unsaved_attributes  # needs NumPy
    from roleml.library.trainers.memory import Memory

    loader_class = getattr(sys.modules.get("torch.utils.data"), "DataLoader", list)  # see `shuffling_states`
    exportable = (Stateful, list, tuple, loader_class, FixedTrainingPlanner, type(None))
    for name, element in elements.items():
        value = element.resident
        if isinstance(value, Memory):
            if unsaved_attributes(value.algorithm):
                return "has an algorithm with a state, and the run has no checkpoints"
        elif name != "model" and not isinstance(value, exportable):
            return f"has the element {name!r} without 'state_dict', and the run has no checkpoints"
    return ""
