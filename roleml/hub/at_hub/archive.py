"""The ended runs that are too old for the hub's queue. Their owners can still fetch them."""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import asdict
from pathlib import Path

from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import from_mapping
from roleml.hub.common.record import Line, Record
from roleml.library.conductor.fleet import FleetOptions
from roleml.shared.replacing import replace_text

_FINAL_STATES = ("finished", "failed", "stopped", "refused")


class Archive:
    """A folder with a file for each ticket. Its methods raise OSError, or CommandError for a later format."""

    def __init__(self, folder: Path, record: Record) -> None:
        self._folder = folder
        self._record = record

    def add(self, ticket: Ticket) -> None:
        self._folder.mkdir(exist_ok=True)
        replace_text(self._file(ticket.number), json.dumps({"format": FORMAT, **asdict(ticket)}))

    def find(self, number: int) -> Ticket | None:
        """Return the ticket of an old run, or None if there is no such run.

        If the ticket's file is missing, the record still tells the run's owner and its state.
        """
        file = self._file(number)
        try:
            return from_mapping(Ticket, checked_content(json.loads(file.read_bytes()), file))
        except FileNotFoundError, ValueError, TypeError:
            return _ticket_from_lines([line for line in self._record.lines() if line.number == number])

    def delete(self, number: int) -> None:
        self._file(number).unlink(missing_ok=True)

    def _file(self, number: int) -> Path:
        return self._folder / f"{int(number)}.json"


def _ticket_from_lines(lines: Sequence[Line]) -> Ticket | None:
    """Rebuild a ticket from the record's lines about one run, if that has ended and is not deleted."""
    end = next((line for line in reversed(lines) if line.event in (*_FINAL_STATES, "deleted")), None)
    if end is None or end.event == "deleted":
        return None
    return Ticket(
        end.number, end.owner, end.name, end.digest, FleetOptions(), [], state=end.event, reason=end.reason
    )
