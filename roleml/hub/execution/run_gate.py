"""The gate before the `run()` methods of one actor in a live run."""

from __future__ import annotations

import logging
import secrets
import threading
from collections.abc import Callable, Collection
from pathlib import Path

from roleml.core.actor.actor import Actor, guard_runs
from roleml.core.actor.checkpoints import CheckpointError, read_saved_roles
from roleml.core.actor.senders.latest_value import value_senders
from roleml.core.actor.unsaved import has_nothing_to_save
from roleml.core.context import RoleInstanceID
from roleml.core.logs import warn_once
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.types import Message, Stateful, as_message
from roleml.hub.execution.run_book import RemoteBook, RunBook
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import MessagingError
from roleml.shared.interfaces import Runnable
from roleml.shared.replacing import replacing
from roleml.shared.system_errors import explain

logger = logging.getLogger("roleml.hub")

#: The pause before a question to the book is repeated. It doubles each time.
FIRST_PAUSE_S, LONGEST_PAUSE_S = 0.05, 1.0
#: The longest text of an error in the book.
MOST_CHARACTERS = 2000


class RunGate:
    """Holds each `run()` of an actor until the server's book admits it, and tells the book of its end.

    A `run()` that has returned leaves a mark in the folder, so it is not repeated even if the book has not
    heard of its end. It also leaves its role's state and latest values, which the next process takes up.

    Args:
        actor: it must not have started.
        roles: the names of the roles that the run's configuration gives it.
        folder: the folder of this machine's part of the run.
        before_failure: is called before a failure is told, and may end the process instead.
    """

    def __init__(
        self,
        actor: Actor,
        roles: Collection[str],
        folder: Path,
        book: RunBook | RemoteBook,
        before_failure: Callable[[BaseException], object],
    ) -> None:
        self._actor = actor
        self._name = actor.profile.name
        self._folder = folder
        self._book = book
        self._before_failure = before_failure
        self._roles = {name: actor.roles[name] for name in roles if isinstance(actor.roles[name], Runnable)}
        self._unsaved = self._roles_without_checkpoint()
        self._is_decided = threading.Event()
        self._is_closed = threading.Event()
        #: for each role that the book has admitted: is set once the end of its `run()` is on disk
        self._admitted: dict[str, threading.Event] = {}
        #: the admitted roles of whose end the book has not heard
        self._untold: set[str] = set()
        guard_runs(actor, self._may_begin)
        actor.when_returned(self._record_end)

    def _roles_without_checkpoint(self) -> list[str]:
        """Return the roles whose `run()` has progress to lose, and would start from scratch."""
        names = [name for name, role in self._roles.items() if not has_nothing_to_save(type(role))]
        saved = read_saved_roles(self._folder, self._name) if names else {}
        restored = {name for name, part in saved.items() if "state" in part or part["elements"]}
        return [name for name in names if name not in restored]

    def open(self) -> None:
        """Ask the book in the background, once the actor has started."""
        threading.Thread(target=self._ask_for_admission, name="roleml-admission", daemon=True).start()

    def close(self) -> None:
        """Begin no further `run()`, and count none as ended. Call this before the actor is stopped."""
        self._is_closed.set()
        self._is_decided.set()

    def counts_end_of(self, role: RoleInstanceID) -> bool:
        """Return True if this gate has let the `run()` of a role begin, and is not closed."""
        is_admitted = role.actor_name == self._name and role.instance_name in self._admitted
        return is_admitted and not self._is_closed.is_set()

    def has_untold_ends(self) -> bool:
        """Wait for each `run()` of an actor that has stopped itself, and tell whether the book misses any."""
        for has_ended in self._admitted.values():
            has_ended.wait()
        return bool(self._untold)

    def _ask_for_admission(self) -> None:
        process = secrets.token_hex(8)
        runs = {name: self._mark_of(name).exists() for name in self._roles}

        def ask() -> bool:
            due = self._book.admit(self._name, process, runs, self._unsaved)
            self._admitted = {name: threading.Event() for name in due or ()}
            return due is not None

        self._repeat(ask)
        self._untold.update(self._admitted)
        self._is_decided.set()

    def _may_begin(self, name: str) -> bool:
        self._is_decided.wait()
        if self._is_closed.is_set():
            return False
        if name in self._admitted or name not in self._roles:
            return True
        for attribute, sender in value_senders(self._roles[name]).items():
            file = self._file_of_value(name, attribute)
            if file.exists() and not sender.has_value:
                sender.publish(as_message(Codec(usual=Message).decode(Body.from_frame(file.read_bytes()))))
        return False

    def _record_end(self, name: str, error: BaseException | None) -> None:
        self._is_decided.wait()
        if not self.counts_end_of(RoleInstanceID(self._name, name)):
            return
        text = ""
        try:
            if error is None:
                self._save_end(name)
            else:
                self._before_failure(error)
                text = f"{type(error).__name__}: {error}"[:MOST_CHARACTERS]
        finally:  # the run must end even if a role's `state_dict` fails
            self._admitted[name].set()

            def tell() -> bool:
                self._book.record_end(self._name, name, text)
                self._untold.discard(name)
                return True

            self._repeat(tell)

    def _save_end(self, name: str) -> None:
        """Save what the handlers and the members of a role may need after its `run()` has returned."""
        role = self._roles[name]
        try:
            if isinstance(role, Stateful):
                with self._actor.ctx.activate():
                    self._actor.save_checkpoint(name)
            for attribute, sender in value_senders(role).items():
                if sender.has_value:
                    target = self._file_of_value(name, attribute)
                    with replacing(target, only_writer=True) as draft, draft.open("wb") as file:
                        sender.write_value(file)
            self._mark_of(name).touch()
        except (CheckpointError, OSError) as error:
            logger.warning("the last state of %s/%s is not saved: %s", self._name, name, error)

    def _mark_of(self, role: str) -> Path:
        return self._folder / f"{self._name}.{role}.returned"

    def _file_of_value(self, role: str, attribute: str) -> Path:
        return self._folder / f"{self._name}.{role}.{attribute}.value"

    def _repeat(self, attempt: Callable[[], bool]) -> None:
        """Call a function until it returns True, or the gate is closed. The server may be away meanwhile."""
        pause_s = FIRST_PAUSE_S
        while True:
            try:
                if attempt():
                    return
            except (RoleInteractionError, MessagingError) as error:
                logger.debug("the server's book cannot be reached yet: %s", error)
            except OSError as error:
                warn_once(logger, f"the run waits, since its book cannot be written: {explain(error)}")
            if self._is_closed.wait(pause_s):
                return
            pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
