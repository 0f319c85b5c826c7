"""The prints, versions and files of runs that a machine has yet to send to its hub.

Only a run whose output may leave the machine has an outbox: see `sharing_key`. It is a folder, so it outlasts
the run's part, a restart of the machine, and an absence of the hub.
"""

from __future__ import annotations

import json
import logging
import secrets
import threading
from collections.abc import Collection
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path

from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import Assignment, from_mapping
from roleml.hub.common.returned import PrintedLine
from roleml.hub.site_rules.run_files import results_folder
from roleml.library.recorder.writers import open_to_append
from roleml.shared.files_in_use import delete_folder
from roleml.shared.replacing import replace_text

logger = logging.getLogger("roleml.hub")

_LABEL = "label.json"
_PRINTS = "prints.jsonl"
_SENT = "sent-bytes"
_VERSIONS = "versions.json"


@dataclass(frozen=True)
class Label:
    """The run of an outbox."""

    run: Assignment
    #: the public key that has signed the run
    key: str
    #: the folder into which the run writes, and the most bytes that the run wants from it
    results: str
    most_bytes: int


class Outbox:
    """The unsent output of one run. One thread adds to it, and another one reads it."""

    def __init__(self, folder: Path, label: Label, has_news: threading.Event) -> None:
        self.folder = folder
        self.label = label
        self._has_news = has_news
        #: True once the run has no process here, and will get none
        self.is_complete = False
        #: True once only files are left to send
        self.sends_files = False

    def add_prints(self, lines: list[PrintedLine]) -> None:
        """Store printed lines. With a full disk, or after the removal of the outbox, they are lost."""
        with suppress(OSError), open_to_append(self.folder / _PRINTS) as file:
            file.write("".join(f"{json.dumps(vars(line))}\n" for line in lines))
        self._has_news.set()

    def unsent_prints(self, nbytes: int) -> tuple[list[PrintedLine], int]:
        """Return the next lines, up to about `nbytes`, and the position after them for `mark_sent`."""
        position = 0
        with suppress(OSError, ValueError):
            position = int((self.folder / _SENT).read_bytes())
        rows = []
        with suppress(OSError), (self.folder / _PRINTS).open("rb") as file:
            file.seek(position)
            rows = [row for row in file.readlines(nbytes) if row.endswith(b"\n")]
        lines = []
        for row in rows:
            with suppress(TypeError, ValueError):  # a power cut has damaged it
                lines.append(from_mapping(PrintedLine, json.loads(row)))
        return lines, position + sum(map(len, rows))

    def mark_sent(self, position: int) -> None:
        """Record that the hub has the prints before a position. Raises OSError."""
        replace_text(self.folder / _SENT, str(position), durable=False)

    def set_versions(self, text: str) -> None:
        """Store the versions of the run's packages, as its process has written them."""
        with suppress(OSError):
            replace_text(self.folder / _VERSIONS, text, durable=False)

    def versions(self) -> dict[str, str]:
        """Return the version of each package. There are none if the process has died too early."""
        with suppress(OSError, TypeError, ValueError, RecursionError):
            return from_mapping(dict[str, str], json.loads((self.folder / _VERSIONS).read_bytes()))
        return {}


class Outboxes:
    """All outboxes of a machine, in one subfolder of the machine's folder. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Condition()
        self._boxes: list[Outbox] = []
        #: is set when there may be something to send
        self.has_news = threading.Event()

    def restore(self) -> None:
        """Continue with the outboxes of an earlier process. Raises CommandError for a later format."""
        for folder in sorted(self._folder.glob("*")):
            file = folder / _LABEL
            try:
                label = from_mapping(Label, checked_content(json.loads(file.read_bytes()), file))
            except OSError, TypeError, ValueError:  # its creation or its removal was interrupted
                _delete(folder)
            else:
                results = results_folder(self._folder.parent, Path(label.results).name)
                label = replace(label, results=str(results))  # the machine's folder may have moved
                with self._lock:
                    self._boxes.append(Outbox(folder, label, self.has_news))
        self.has_news.set()

    def open(self, label: Label) -> Outbox:
        """Return the outbox for a new process of a run, which may exist already. Raises OSError."""
        for box in self.all():
            if box.label.run.token == label.run.token and not box.is_complete:
                return box
        box = Outbox(self._folder / secrets.token_hex(8), label, self.has_news)
        box.folder.mkdir(parents=True)
        replace_text(box.folder / _LABEL, json.dumps({"format": FORMAT, **asdict(label)}), durable=False)
        with self._lock:
            self._boxes.append(box)
        return box

    def complete_others(self, tokens: Collection[str]) -> None:
        """Mark the outboxes of all runs as complete, except for the runs with these tokens."""
        with self._lock:
            for box in self._boxes:
                if not box.is_complete and box.label.run.token not in tokens:
                    box.is_complete = True
                    self.has_news.set()
                    self._lock.notify_all()

    def wait_for_complete(self, timeout_s: float) -> None:
        """Wait until an outbox is complete, or for the timeout."""
        with self._lock:
            self._lock.wait_for(lambda: any(box.is_complete for box in self._boxes), timeout_s)

    def remove(self, box: Outbox) -> None:
        """Delete an outbox. The files of its run stay in their folder."""
        with self._lock:
            self._boxes.remove(box)
        _delete(box.folder)

    def all(self) -> list[Outbox]:
        with self._lock:
            return list(self._boxes)


def _delete(folder: Path) -> None:
    try:
        delete_folder(folder)
    except OSError as error:
        logger.warning("%s cannot be deleted: %s", folder, error.strerror)
