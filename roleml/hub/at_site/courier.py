"""The thread that sends a machine's outboxes to the hub: prints while a run lasts, and files after it."""

from __future__ import annotations

import logging
import os
import stat
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from roleml.core.role.exceptions import CallerError, RoleInteractionError
from roleml.core.status import StatusError
from roleml.hub.common.messages import BUSY_S, HUB, IDLE_S
from roleml.hub.common.returned import MOST_FILES, FilePiece, is_portable_path
from roleml.hub.common.untrusted_files import open_regular_file
from roleml.hub.execution.outbox import Outbox
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.tracebacks import ERROR_LOG
from roleml.shared.system_errors import explain
from roleml.shared.units import counted, size

logger = logging.getLogger("roleml.hub")

#: The most bytes and files in one message. A check-in waits behind it, for 2 s at 2 Mbit/s.
MESSAGE_BYTES = 512 << 10
MESSAGE_FILES = 200
#: The time in which further prints collect after a message.
BATCH_S = 0.3


@dataclass
class _Progress:
    """The state of an outbox in this process. After a restart, all its files are sent again."""

    #: the name and the size of each unsent file, and the bytes of the first one that the hub has
    files: deque[tuple[str, int]] = field(default_factory=deque)
    offset: int = 0
    sent_bytes: int = 0


class Courier:
    """The sender of a supervisor's outboxes. Before each message, it checks the machine's present rules.

    `call_hub` calls a service of the hub with some arguments.
    """

    def __init__(self, parts: Supervisor, call_hub: Callable[[str, dict[str, Any]], object]) -> None:
        self._parts = parts
        self._call_hub = call_hub
        self._progress: dict[Outbox, _Progress] = {}
        self._ended = threading.Event()

    def run(self) -> None:
        """Send until `stop` is called."""
        has_news = self._parts.outboxes.has_news
        retry_s = BUSY_S
        while has_news.wait() and not self._ended.is_set():
            has_news.clear()
            if not self.send_next():
                has_news.set()
                self._ended.wait(retry_s)
                retry_s = min(2 * retry_s, IDLE_S)
                continue
            retry_s = BUSY_S
            self._parts.outboxes.wait_for_complete(BATCH_S)

    def stop(self) -> None:
        self._ended.set()
        self._parts.outboxes.has_news.set()

    def send_next(self) -> bool:
        """Send one message of each outbox. Return False if that is not possible at the moment."""
        for box in self._parts.outboxes.all():
            if self._parts.has_invalid_settings():
                return False
            progress = self._progress.setdefault(box, _Progress())
            try:
                is_open = self._parts.may_send(box.label) and self._send_or_give_up(box, progress)
            except (CallerError, OSError) as error:
                reason = explain(error) if isinstance(error, OSError) else error
                logger.warning("the output of run %d stays here: %s", box.label.run.number, reason)
                is_open = False
            except RoleInteractionError, StatusError:  # the hub is offline, or this program stops
                return False
            if not is_open:
                del self._progress[box]
                self._parts.remove_outbox(box, progress.sent_bytes)
        return True

    def _send_or_give_up(self, box: Outbox, progress: _Progress) -> bool:
        """Work like `_send_message`. Before an OSError is raised, the run learns where its files stay."""
        try:
            return self._send_message(box, progress)
        except OSError as error:
            remark = f"not all is fetched from {box.label.results}: {explain(error)}"
            self._call_hub("end-output", {"token": box.label.run.token, "versions": {}, "remark": remark})
            raise

    def _send_message(self, box: Outbox, progress: _Progress) -> bool:
        """Send the next message of an outbox, if it has one. Return False if none will follow."""
        token = box.label.run.token
        is_complete = box.is_complete  # before the prints are read, so that the last ones are among them
        lines, position = box.unsent_prints(MESSAGE_BYTES)
        if lines:
            with suppress(CallerError):  # the hub warns of the gap, and may have room for the rest
                self._call_hub("add-prints", {"token": token, "lines": [dict(vars(line)) for line in lines]})
            progress.sent_bytes += sum(len(line.text.encode()) for line in lines)
            box.mark_sent(position)
        elif not is_complete:
            return True
        elif not box.sends_files:
            files, remark = ([], "") if self._parts.name == HUB else _choose_files(box)
            self._call_hub("end-output", {"token": token, "versions": box.versions(), "remark": remark})
            if not files:
                return False
            progress.files = deque(files)
            box.sends_files = True
            self._parts.on_change()
        else:
            self._send_pieces(box, progress)
            if not progress.files:
                return False
        self._parts.outboxes.has_news.set()
        return True

    def _send_pieces(self, box: Outbox, progress: _Progress) -> None:
        """Send the next bytes of the files. Raises OSError if a file has changed since it was chosen."""
        pieces: list[FilePiece] = []
        room = MESSAGE_BYTES
        for name, nbytes in progress.files:
            offset = 0 if pieces else progress.offset
            wanted = min(room, nbytes - offset)
            with open_regular_file(Path(box.label.results), name) as file:
                file.seek(offset)
                pieces.append(FilePiece(name, nbytes, offset, file.read(wanted)))
            if len(pieces[-1].data) < wanted:
                raise OSError(f"{name} has become shorter")
            room -= wanted
            if not room or len(pieces) == MESSAGE_FILES:
                break
        self._call_hub("add-files", {"token": box.label.run.token, "pieces": [dict(vars(p)) for p in pieces]})
        for piece in pieces:
            progress.sent_bytes += len(piece.data)
            progress.offset = piece.offset + len(piece.data)
            if progress.offset == piece.size:
                progress.files.popleft()
                progress.offset = 0


def _choose_files(box: Outbox) -> tuple[list[tuple[str, int]], str]:
    """Return the names and sizes of the files to send, smallest first, and a remark on those that stay."""
    folder = Path(box.label.results)
    sizes, unfit = _list_files(folder)
    files = sorted(sizes.items(), key=lambda each: (each[1], each[0]))
    chosen = []
    room = box.label.most_bytes
    for name, nbytes in files[:MOST_FILES]:
        if nbytes > room or not box.label.most_bytes:
            break
        chosen.append((name, nbytes))
        room -= nbytes
    remarks = []
    if rest := files[len(chosen) :]:
        amount = f"{counted(len(rest), 'file')} ({size(sum(nbytes for _, nbytes in rest))})"
        limit = f"{size(box.label.most_bytes)}, which 'max_files_mb' in 'fleet' raises"
        if len(chosen) == MOST_FILES:
            limit = f"{MOST_FILES:,} files"
        remarks.append(f"{amount} above the limit of {limit}")
    if unfit:
        remarks.append(f"links, and files that are special, unreadable or oddly named ({unfit})")
    return chosen, f"not fetched from {folder}: {'; '.join(remarks)}" if remarks else ""


def _list_files(folder: Path) -> tuple[dict[str, int], int]:
    """Return the size of each file that can be sent, and the number of other entries. Follow no links."""
    sizes = {}
    unfit = 0
    for parent, _, names in folder.walk():  # a link to a folder is among the names
        for file in (parent / name for name in names):
            name = file.relative_to(folder).as_posix()
            if name == ERROR_LOG:  # it is for the owner
                continue
            with suppress(OSError):
                status = file.lstat()
                if stat.S_ISREG(status.st_mode) and is_portable_path(name) and os.access(file, os.R_OK):
                    sizes[name] = status.st_size
            unfit += name not in sizes
    return sizes, unfit
