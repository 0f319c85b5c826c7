"""Checkpoints: the saved state of an actor, from which its next process can continue.

Each actor has one file, which each checkpoint replaces as a whole. It holds the state of the roles and
elements, the last results of the tasks, and the random number generators of the process. It holds data only;
reading it runs no code. `checkpoint_file` describes its bytes.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import logging
import math
import os
import threading
import time
from collections.abc import Callable, Collection, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Protocol

from roleml.core.actor import rng_state
from roleml.core.actor.checkpoint_file import FORMAT, read_frame, write_frame
from roleml.core.actor.elements import ElementInstance
from roleml.core.actor.idempotency import Idempotency, TaskName
from roleml.core.actor.role_settings import PRESET, describe_changes
from roleml.core.actor.unsaved import Unsaved, warn_of_unsaved_handlers
from roleml.core.logs import warn_once
from roleml.core.role.types import Stateful
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import DecodeError, EncodeError
from roleml.messaging.server import Request
from roleml.shared.accounting.scopes import current_scope
from roleml.shared.errors import RoleMLError
from roleml.shared.files_in_use import delete_file
from roleml.shared.forks import renew_locks, warn_once_among_siblings
from roleml.shared.paths import exists
from roleml.shared.replacing import sync_folder
from roleml.shared.stop_limit import stop_limit
from roleml.shared.system_errors import explain, require_writable

logger = logging.getLogger("roleml.actor")

UNCHECKED_FORMAT = 1  # the same content without a checksum
BEGIN_ANEW = "restore the file from a copy, or delete it to start again"
SUFFIX = ".checkpoint"
RESUME_MARK_SUFFIX = ".resumed"


class CheckpointError(RoleMLError):
    """A checkpoint cannot be saved, or an actor cannot continue from it."""

    code = "RML-R015"


class SavedRole(Protocol):
    """The part of a `Role` that checkpoints use. If the object is `Stateful`, its state is saved."""

    configured_rounds: int | None

    def quiescent(self) -> contextlib.AbstractContextManager[Any]: ...


class SavedElements(Protocol):
    """The part of `Elements` that checkpoints use."""

    def find(self, name: str, element_name: str) -> ElementInstance[Any] | None: ...
    def states(self, name: str) -> dict[str, dict[str, Any]]: ...


class Checkpoints:
    """The checkpoints of one actor, in ``folder``. Without a folder there are none, and `save` does nothing.

    With ``resume``, each role that starts gets back the state saved under its name.

    Raises:
        CheckpointError: the folder cannot be written; or a checkpoint exists, but it cannot be used, or
            ``resume`` is not set.
    """

    def __init__(
        self,
        folder: str | os.PathLike[str] | None,
        actor: str,
        roles: Mapping[str, SavedRole],
        elements: SavedElements,
        *,
        resume: bool = False,
    ) -> None:
        if resume and folder is None:
            raise CheckpointError(
                "'resume' needs a folder of checkpoints; set 'checkpoint', or --checkpoint FOLDER"
            )
        self.path = None if folder is None else Path(folder) / f"{actor}{SUFFIX}"
        self.resumes = resume
        #: False if a simulation or a hub's run has compared the settings of all its actors instead
        self.compares_settings = True
        #: the checksum of the Conductor's file, which is saved with each role
        self.deployment: str | None = None
        #: True if `roleml run` has added the run's seed to models and datasets. It is saved with each role.
        self.seeded = False
        #: the settings of each role that was built from a configuration, as JSON
        self._settings: dict[str, str] = {}
        self._actor = actor
        self._roles = roles
        self._elements = elements
        self._codec = Codec()
        self._once = Idempotency(self._codec, keeps_answers=folder is not None)
        self._lock = threading.Lock()
        #: saved states that no role of that name has restored yet
        self._waiting: dict[str, Any] = {}
        #: the roles that the file has data of, with the number of that data: higher is newer
        self._kept: dict[str, int] = {}
        self._numbers = itertools.count(1)
        self._last_numbers: dict[str, int] = {}
        self._random: Mapping[str, Any] = {}
        self._survived: list[tuple[str, str]] = []
        self._closed = False
        self._belongs_to_parent = False
        self._unsaved = Unsaved()
        #: True once a role has saved all roles, and so decides itself when they are saved
        self._saves_all = False
        if self.path is not None:
            try:
                require_writable(self.path.parent)  # now, and not after the first hour of work
            except OSError as e:
                raise self._unwritable(e) from e
        if self.path is not None and exists(self.path):
            self._read(self.path, resume)

    @property
    def enabled(self) -> bool:
        return self.path is not None

    @property
    def waiting(self) -> Mapping[str, Any]:
        """The saved parts of the roles that have not been restored yet."""
        return self._waiting

    @property
    def survived(self) -> list[tuple[str, str]]:
        """Tasks that ran at the last checkpoint, by caller and id; none if a process has resumed since.

        The last process made progress with them, so they are not the reason for its end.
        """
        return list(self._survived)

    def has_saved(self, name: str) -> bool:
        """Return True if the file has data of a role."""
        return name in self._kept

    def last_number(self, name: str) -> int:
        """Return the number of a role's last checkpoint, or 0. Numbers also grow across processes."""
        return self._last_numbers.get(name, 0)

    def start(self) -> None:
        """Take over the checkpoint, once the actor has its name at the broker.

        Until the next checkpoint, no later process finds that a task has `survived`.
        """
        if self.path is None or not self._survived:
            return
        try:
            _resume_mark(self.path).touch()
        except OSError as e:
            raise self._unwritable(e) from e
        sync_folder(self.path.parent)

    def discard_generators(self) -> None:
        """Let `restore` leave the random number generators of this process as they are."""
        self._random = {}

    def run_with_new_numbers(self, request: Request, work: Callable[[], Any]) -> Any:
        """Run a handler. Before the first job of a pool, replace the restored generators by new ones.

        The pool may have kept the results that an earlier process has drawn since its checkpoint.
        """
        if self._random and request.is_pool_job:
            with rng_state.exclusive():
                if self._random:  # another job may have been first
                    rng_state.seed(rng_state.secret_seed())
                    self.discard_generators()
        return work()

    def close(self) -> None:
        """Make no more checkpoints. Handlers that still run were abandoned, and may fail because of it."""
        with self._lock:
            self._closed = True

    def reset_after_fork(self, *, is_copy: bool) -> None:
        """Leave the file to the parent, if its actor is running."""
        renew_locks(self)
        self._once.reset_after_fork()
        self._belongs_to_parent = is_copy

    def changed_settings(self, name: str, settings: Mapping[str, Any], workdir: str) -> list[str]:
        """Describe the settings that keep a role from continuing from its checkpoint: see `describe_changes`.

        If `settings` lack the key `PRESET`, the presets are not compared. A checkpoint of 1.x has no
        settings, and fits any.
        """
        saved = json.loads(self._waiting.get(name, {}).get("settings") or "{}")
        return describe_changes(saved, {PRESET: saved[PRESET], **settings}, workdir) if saved else []

    def set_settings(self, name: str, settings: Mapping[str, Any], workdir: str) -> None:
        """Save these settings with the role that is about to be added.

        Raises:
            CheckpointError: the role would continue from a checkpoint with other settings.
        """
        if changes := self.changed_settings(name, settings, workdir):
            raise CheckpointError(
                f"role {name!r} was saved in {self.path} with other settings: {'; '.join(changes)}. Restore "
                "these settings to resume. To start again, delete the file, or choose another folder"
            )
        self._settings[name] = json.dumps(settings)

    def restore(self, name: str, *, will_run: bool = False) -> bool:
        """Restore the state of a role that is about to start, and of its elements. False if none is saved.

        Raises:
            CheckpointError: the role or an element cannot load its state; or the role `will_run` from the
                beginning, but with saved elements.
        """
        if self.enabled:
            self._unsaved.watch(name, self._roles[name])
        part = self._waiting.get(name)
        if part is None:
            return False
        if will_run and "state" not in part:
            self._refuse_repeated_run(name, part["elements"])
        for element_name, state in part["elements"].items():
            element = self._elements.find(name, element_name)
            if element is None:
                raise CheckpointError(
                    f"{self.path} has a state of element {name}.{element_name}, which is not implemented now"
                )
            self._load(f"element {name}.{element_name}", element, state)
        if "state" in part:
            role = self._roles[name]
            if not isinstance(role, Stateful):
                raise CheckpointError(
                    f"{self.path} has a state of role {name!r} whose class {type(role).__qualname__} has "
                    "no state_dict and load_state_dict"
                )
            self._load(f"role {name}", role, part["state"])
        if (self._roles[name].configured_rounds or 0) > (part.get("rounds") or math.inf):
            self._once.forget(name)  # with more rounds, its finished tasks have more to do
        self._waiting.pop(name, None)  # only now: until its state is loaded, a save must not replace it
        with rng_state.exclusive():  # another actor of this process may be drawing its seeded numbers
            rng_state.restore(self._random)
        logger.info("role %s continues from the checkpoint", name)
        return "state" in part or bool(part["elements"])

    def _refuse_repeated_run(self, name: str, saved_elements: Collection[str]) -> None:
        """Refuse to begin a `run()` again on elements that it has worked on, such as a half-trained model."""
        cls = type(self._roles[name])
        if saved_elements and not getattr(cls, "needs_no_checkpoint", False):
            raise CheckpointError(
                f"role {name!r} cannot resume: {self.path} has its {', '.join(saved_elements)}, but not the "
                "progress of its run(), which would repeat its steps on what it has saved. Give "
                f"{cls.__qualname__} state_dict and load_state_dict, and delete the file to start again. "
                "If run() may begin again with these elements, set needs_no_checkpoint = True in its class"
            )

    def _load(self, what: str, target: Stateful, state: Any) -> None:
        try:
            target.load_state_dict(state)
        except Exception as e:
            raise CheckpointError(
                f"{what} cannot load its state from {self.path}: {type(e).__name__}: {e}; if its class has "
                "changed, let load_state_dict take what the old one saved, or delete the file to start again"
            ) from e

    def save(self, name: str | None = None) -> None:
        """Save a checkpoint of one role or of all; return when it is on disk.

        Raises:
            CheckpointError: a state cannot be saved, or the file cannot be written. The last checkpoint
                remains.
            Exception: any error of a ``state_dict``.
        """
        if self.path is None:
            return
        if self._belongs_to_parent:
            warn_once_among_siblings(logger, "a forked process saves no checkpoint of its parent's actor")
            return
        names = [each for each in list(self._roles) if each not in self._waiting] if name is None else [name]
        self._unsaved.warn(self._roles)
        if name is None:
            self._saves_all = True
        elif self._has_state_of_round(name) and not self._saves_all:
            for each, role in list(self._roles.items()):
                warn_of_unsaved_handlers(each, role, getattr(role, "event_handlers", ()))
        # Without self._lock: a handler that saves its role holds the role's lock while it waits for ours.
        numbered = {each: self._part(each) for each in names}
        with self._lock:
            if self._closed:
                raise CheckpointError(f"cannot save a checkpoint: actor {self._actor} has stopped")
            new = {each: n for each, (n, part) in numbered.items() if part and n > self._kept.get(each, 0)}
            parts = {each: numbered[each][1] for each in new}
            roles = {**self._other_parts(self.path, parts), **parts}
            content = {
                "format": FORMAT,
                "actor": self._actor,
                "saved": time.strftime("%Y-%m-%d %H:%M:%S"),
                "running": self._once.running,
                "roles": roles,
                "random": rng_state.capture(),
            }
            with stop_limit.paused():
                self._write(self.path, content)
            self._kept.update(new)
            with contextlib.suppress(OSError):  # a mark that stays only lets one more crash count
                delete_file(_resume_mark(self.path))

    def forget(self, name: str) -> None:
        """Forget the state and the results of a role that was removed, also in the file."""
        self._once.forget(name)
        self._waiting.pop(name, None)
        self._settings.pop(name, None)
        if self._belongs_to_parent:
            return
        with self._lock:
            if self.path is not None and self._kept.pop(name, None) is not None:
                content = _read_content(self.path, self._actor, self._codec)
                del content["roles"][name]
                self._write(self.path, content)

    def hand_over(self, name: str) -> bool:
        """Leave the checkpoint of a removed role to the next role of its name. False if there is none."""
        self._once.forget(name)
        with self._lock:
            if self.path is None or name not in self._kept:
                return False
            content = _read_content(self.path, self._actor, self._codec)
            self._waiting[name] = content["roles"][name]
            self._random = content["random"]
        self._once.restore(content["roles"][name]["answers"])
        return True

    def has_done(self, task: TaskName) -> bool:
        """Tell whether `serve` would return an earlier value for a task."""
        return self._once.has_done(task)

    def serve(
        self,
        name: str,
        work: Callable[[], Any],
        *,
        save: bool,
        task: TaskName | None = None,
        task_id: str = "",
    ) -> Any:
        """Run ``work`` of a role and return its value. A task that is already done returns its earlier value.

        With ``save``, a checkpoint of the role is saved before this returns. Nothing else changes the role in
        between, if it implements ``quiescent``. A `Stateful` role is also saved after a task of a round,
        which a restart repeats with the same key.
        """
        quiescent = self._roles[name].quiescent() if save else contextlib.nullcontext()
        saving: Callable[[], None] = _nothing
        if save:
            saving = partial(self.save, name)
        elif task is not None and self._has_state_of_round(name):
            saving = partial(self._save_with_round, name)
        if task is not None:
            return self._once.run(task, task_id, work, saving, quiescent)
        with quiescent:
            value = work()
            saving()
            return value

    def note_unsaved_call(self, name: str, channel: str) -> None:
        """Warn if a round has called a handler without a key, and nothing saves the state of its role."""
        if self._has_state_of_round(name) and not self._saves_all:
            warn_of_unsaved_handlers(name, self._roles.get(name), [channel])

    def _has_state_of_round(self, name: str) -> bool:
        """Return True if a `Stateful` role works for a round that another actor coordinates."""
        if self.path is None:
            return False
        scope = current_scope.get()
        is_in_round = scope is not None and scope.meter not in ("", self._actor)
        return is_in_round and isinstance(self._roles.get(name), Stateful)

    def _save_with_round(self, name: str) -> None:
        """Save a role that has not asked for it, so a state that cannot be encoded is only a warning."""
        try:
            self.save(name)
        except CheckpointError as error:
            if not isinstance(error.__cause__, EncodeError):
                raise
            warn_once(logger, f"role {name} starts afresh after a resume, since {error.__cause__}")

    def _part(self, name: str) -> tuple[int, dict[str, Any]]:
        """Return the data to save of a role (empty if none), with a number that is higher the newer it is."""
        role = self._roles.get(name)
        if role is None:  # it has ended in the meantime
            return 0, {}
        with role.quiescent():
            number = self._last_numbers[name] = next(self._numbers)
            part: dict[str, Any] = {
                "elements": self._elements.states(name),
                "answers": self._once.answers(name),
            }
            if isinstance(role, Stateful):
                part["state"] = role.state_dict()
        if not any(part.values()) and "state" not in part:
            return number, {}
        origin = {"settings": self._settings.get(name), "deployment": self.deployment, "seeded": self.seeded}
        return number, {**part, **origin, "number": number, "rounds": role.configured_rounds}

    def _other_parts(self, path: Path, parts: Mapping[str, Any]) -> dict[str, Any]:
        """Return the data of all other roles in the last checkpoint."""
        if self._kept.keys() <= parts.keys():
            return {}
        return {
            name: part
            for name, part in _read_content(path, self._actor, self._codec)["roles"].items()
            if name not in parts
        }

    def _write(self, path: Path, content: dict[str, Any]) -> None:
        try:
            body = self._codec.encode(content)
        except EncodeError as e:
            raise CheckpointError(f"the state of actor {self._actor} cannot be saved: {e}") from e
        try:
            path.parent.mkdir(parents=True, exist_ok=True)
            write_frame(path, body)
        except OSError as e:
            raise self._unwritable(e) from e

    def _unwritable(self, error: OSError) -> CheckpointError:
        return CheckpointError(f"the checkpoint of actor {self._actor} cannot be written: {explain(error)}")

    def _read(self, path: Path, resume: bool) -> None:
        content = _read_content(path, self._actor, self._codec)
        if not resume:
            raise CheckpointError(
                f"there is a checkpoint of actor {self._actor} of {content['saved']} at {path}: continue "
                "from it with --resume or 'resume: true', or delete it to start again"
            )
        logger.info("actor %s continues from the checkpoint of %s", self._actor, content["saved"])
        self._waiting = dict(content["roles"])
        self._kept = {name: part.get("number", 1) for name, part in self._waiting.items()}
        self._last_numbers = dict(self._kept)
        self._numbers = itertools.count(max(self._kept.values(), default=0) + 1)
        self._random = content["random"]
        for part in self._waiting.values():
            self._once.restore(part["answers"])
        was_resumed = exists(_resume_mark(path)) or content.get("starts")  # formats 1 and 2 count the starts
        if not was_resumed:
            self._survived = content["running"]


def _resume_mark(path: Path) -> Path:
    """Return the path of an empty file that shows that a process has resumed from this checkpoint."""
    return path.with_suffix(RESUME_MARK_SUFFIX)


def _nothing() -> None:
    """Do nothing: there is nothing to save."""


def read_saved_roles(folder: Path, actor: str) -> Mapping[str, Any]:
    """Return the saved part of each role in an actor's checkpoint, or none if `folder` has no such file."""
    path = folder / f"{actor}{SUFFIX}"
    return _read_content(path, actor, Codec())["roles"] if exists(path) else {}


def _read_content(path: Path, actor: str, codec: Codec) -> dict[str, Any]:
    try:
        frame, checked = read_frame(path)
    except OSError as e:
        raise CheckpointError(f"the checkpoint {path} cannot be read: {e}") from e
    damaged = CheckpointError(f"{path} is damaged, or not a checkpoint; {BEGIN_ANEW}")
    try:
        body = Body.from_frame(frame)
    except DecodeError as e:
        raise damaged from e
    try:
        content = codec.decode(body)
    except DecodeError as e:
        raise CheckpointError(f"{path} cannot be read: {e}; {BEGIN_ANEW}") from e
    known = content.get("format") if isinstance(content, dict) else None
    if not checked and known != UNCHECKED_FORMAT:
        raise damaged
    if known not in range(UNCHECKED_FORMAT, FORMAT + 1):
        raise CheckpointError(
            f"{path} is not a checkpoint that this version of RoleML reads: use the version that "
            "created it, or delete the file to start again"
        )
    if content["actor"] != actor:
        raise CheckpointError(f"{path} is a checkpoint of actor {content['actor']}, not {actor}")
    return {**content, "format": FORMAT}
