"""The file in which a `LatestValue` outlasts its process, once its role's `run()` has returned."""

from __future__ import annotations

import logging
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from roleml.core.actor.senders.value_sender import ValueSender
from roleml.core.role.types import Message, as_message
from roleml.messaging.codec import Body, Codec
from roleml.shared.clock import shared_clock
from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists
from roleml.shared.replacing import replacing, sync_folder

logger = logging.getLogger("roleml.hub")

#: A handler's value is saved once it has been the latest for this time. So a fast publisher writes nothing.
QUIET_S = 1.0


class SavedValue:
    """A file that has the sender's latest value, or is missing. It never has an older one. Thread-safe."""

    def __init__(self, sender: ValueSender, file: Path) -> None:
        self._sender = sender
        self._file = file
        #: is held while the value or the file changes
        self._lock = threading.RLock()
        self._is_saved = exists(file)
        #: true from the return of `run()` until `close`
        self._saves_new_values = False
        self._cancel_timer: Callable[[], None] = lambda: None
        sender.replacing = self._replacing

    def restore(self) -> None:
        """Publish the value of an earlier process, unless a handler has a newer one. Save all later ones."""
        with self._lock:
            if self._is_saved:
                body = Body.from_frame(self._file.read_bytes())
                self._sender.restore(as_message(Codec(usual=Message).decode(body)))
            self.keep_saving()

    def keep_saving(self) -> None:
        """Save the latest value now, and all later ones."""
        with self._lock:
            self._saves_new_values = True
            self._save()

    def close(self) -> None:
        """Save a value that is waiting for that, and no later one."""
        with self._lock:
            self._cancel_timer()
            self._save()
            self._saves_new_values = False

    @contextmanager
    def _replacing(self) -> Iterator[None]:
        with self._lock:
            self._cancel_timer()
            if self._is_saved:
                self._delete()
            try:
                yield
            finally:
                if self._saves_new_values:
                    self._cancel_timer = shared_clock().after(QUIET_S, self._save)

    def _delete(self) -> None:
        self._is_saved = False
        try:
            delete_file(self._file)
        except OSError as error:
            logger.warning("an outdated value of %s cannot be deleted: %s", self._sender.title, error)
        else:
            sync_folder(self._file.parent)

    def _save(self) -> None:
        with self._lock:
            if self._is_saved or not (self._saves_new_values and self._sender.has_value):
                return
            try:
                with replacing(self._file, only_writer=True) as draft, draft.open("wb") as file:
                    self._sender.write_value(file)
            except OSError as error:
                logger.warning("the latest value of %s is not saved: %s", self._sender.title, error)
            else:
                self._is_saved = True
