"""The hub's handlers for the prints, versions and files that machines return from a run.

They are stored in a folder that no run can write, so it has no links. `RunFiles` shows it to users as a part
of the run's folder. A machine names only its run's token: the hub decides the actor and the folder.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from roleml.core.role.exceptions import CallerError
from roleml.hub.at_hub.hub_state import HubState, require
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.messages import HUB, LONGEST_NOTE
from roleml.hub.common.returned import (
    MOST_FILES,
    MOST_PRINTED_BYTES,
    SITE_FILES,
    VERSIONS,
    FilePiece,
    PrintedLine,
    is_portable_path,
)
from roleml.library.recorder.entries import LAST_TIME
from roleml.library.recorder.logs import PRINT_LOGGER, PRINTS, LogLine
from roleml.library.recorder.writers import open_to_append
from roleml.shared.file_names import check_new_files
from roleml.shared.files_in_use import delete_file, rename
from roleml.shared.paths import exists, is_file
from roleml.shared.printable import LONGEST_NAME, shortened
from roleml.shared.system_errors import explain

#: A file of lines may have this size for each machine of its run. JSON needs several bytes for some letters.
_MOST_LINE_BYTES = 3 * MOST_PRINTED_BYTES
_MOST_PACKAGES = 1000


class ReturnedOutput:
    """The handlers. Each gets the name of the calling machine, and may raise CallerError. Thread-safe."""

    def __init__(self, hub: HubState) -> None:
        self._hub = hub
        #: the times of the last lines, by machine and token. A machine repeats them if it misses the answer
        self._last_times: dict[tuple[str, str], set[float]] = {}

    def add_prints(self, machine: str, token: str, lines: list[PrintedLine]) -> bool:
        """Store printed lines. Return True if they are the first of their run."""
        require(all(0 <= line.time < LAST_TIME for line in lines), "a line has an invalid time")
        with self._storing(machine, token) as (ticket, actor):
            last_times = self._last_times.get((machine, token), set())
            new = [line for line in lines if line.time not in last_times]
            rows = [
                LogLine(line.time, actor or line.actor or HUB, "INFO", PRINT_LOGGER, line.text).to_json()
                for line in new
            ]
            self._append(ticket, PRINTS, rows)
            self._last_times[machine, token] = {line.time for line in lines}
            is_first = not ticket.printed_lines
            ticket.printed_lines += len(new)
        return is_first

    def end_output(self, machine: str, token: str, versions: dict[str, str], remark: str) -> bool:
        """Store a machine's versions, and its remark on the files that it keeps. Return True for a remark."""
        packages = {
            shortened(name, LONGEST_NAME): shortened(version, LONGEST_NAME)
            for name, version in list(versions.items())[:_MOST_PACKAGES]
        }
        with self._storing(machine, token) as (ticket, _):
            self._last_times.pop((machine, token), None)
            if remark:
                self._add_remark(ticket, machine, remark)
            if packages:
                self._append(ticket, VERSIONS, [json.dumps({"machine": machine, "versions": packages})])
        return bool(remark)

    def add_files(self, machine: str, token: str, pieces: list[FilePiece]) -> None:
        """Store pieces of a site's files, which come in order. A file appears only when it is complete."""
        with self._storing(machine, token) as (ticket, actor):
            require(is_portable_path(actor), "only the actors on sites return files")
            folder = self._hub.returned_folder_of(ticket.number) / SITE_FILES / actor
            drafts = self._hub.drafts_folder_of(ticket.number) / actor
            sizes = {file: file.stat().st_size for file in folder.rglob("*") if is_file(file)}
            total = sum(sizes.values())
            for piece in pieces:
                require(is_portable_path(piece.name), f"{piece.name[:LONGEST_NAME]!r} cannot name a file")
                require(0 <= piece.offset <= piece.size - len(piece.data), "a piece is outside of its file")
                file = folder / piece.name
                total += piece.size - sizes.get(file, 0)
                sizes[file] = piece.size
                is_within_limits = total <= ticket.fleet.most_file_bytes and len(sizes) <= MOST_FILES
                require(is_within_limits, "its files exceed the limit of the run")
                try:
                    check_new_files([piece.name])
                except ValueError as error:
                    self._add_remark(ticket, machine, f"a file is not fetched: {error}")
                else:
                    _store_piece(piece, file, drafts)

    @contextmanager
    def _storing(self, machine: str, token: str) -> Iterator[tuple[Ticket, str]]:
        """Yield the run with a token, and the machine's actor in it, which is empty for the hub.

        If the block fails, the machine does not repeat the message, so the run gets a warning.
        """
        with self._hub.returning:
            ticket, actor = self._find_place(machine, token)
            try:
                yield ticket, actor
            except (OSError, CallerError) as error:
                reason = (error.strerror or explain(error)) if isinstance(error, OSError) else str(error)
                self._add_remark(ticket, machine, f"the hub cannot store all of its output: {reason}")
                raise CallerError(f"the hub cannot store it: {reason}") from error

    def _find_place(self, machine: str, token: str) -> tuple[Ticket, str]:
        is_admitted = machine == HUB or self._hub.settings().is_device(machine)
        with self._hub.lock:
            for ticket in reversed(self._hub.schedule.tickets.values()):
                if ticket.token == token and ticket.may_be_signed and is_admitted:
                    actor = "" if machine == HUB else ticket.actor_on(machine)
                    if actor is not None:
                        return ticket, actor
        raise CallerError(f"the hub knows no such signed run of {machine}")

    def _append(self, ticket: Ticket, name: str, rows: Iterable[str]) -> None:
        file = self._hub.returned_folder_of(ticket.number) / name
        file.parent.mkdir(parents=True, exist_ok=True)
        text = "".join(f"{row}\n" for row in rows)
        with open_to_append(file) as opened:
            most_bytes = _MOST_LINE_BYTES * (len(ticket.hosts) + 1)
            require(opened.tell() + len(text) <= most_bytes, f"{name} has reached its limit")
            opened.write(text)

    def _add_remark(self, ticket: Ticket, machine: str, remark: str) -> None:
        """Add a remark to the earlier ones on a machine's output, unless they have it already."""
        remark = shortened(remark, LONGEST_NOTE)
        with self._hub.lock:
            earlier = ticket.output_remarks.get(machine, "")
            if remark not in earlier:
                text = shortened(f"{remark}; {earlier}" if earlier else remark, 2 * LONGEST_NOTE)
                ticket.output_remarks = {**ticket.output_remarks, machine: text}  # its stored copy shares it


def _store_piece(piece: FilePiece, file: Path, drafts: Path) -> None:
    """Write a piece into the draft of its file, and move a complete draft into place. Raises OSError."""
    draft = drafts / hashlib.sha256(piece.name.encode()).hexdigest()
    if piece.offset == 0:
        drafts.mkdir(parents=True, exist_ok=True)
        for abandoned in drafts.iterdir():
            delete_file(abandoned)
        draft.touch()
    elif not exists(draft) and is_file(file):  # the site has missed the answer to the last piece
        return
    with draft.open("r+b") as opened:
        require(piece.offset <= opened.seek(0, 2), f"a piece of {piece.name!r} is missing")
        opened.seek(piece.offset)
        opened.write(piece.data)
    if piece.offset + len(piece.data) == piece.size:
        file.parent.mkdir(parents=True, exist_ok=True)
        rename(draft, file)
        with suppress(OSError):
            drafts.rmdir()
            drafts.parent.rmdir()
