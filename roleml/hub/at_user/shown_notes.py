"""The notes and warnings that a submitter sees before a run, which also belong into its report."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import replace

from roleml.hub.at_user.client import HubClient
from roleml.hub.common.messages import LONGEST_NOTE
from roleml.library.caveats import Caveat, read_caveats
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.notes import Line
from roleml.shared.usage import CommandError

#: the start of a note at the hub that has a caveat as JSON
_CAVEAT = "caveat: "


class ShownNotes:
    """A collector for the notes and warnings among the messages that `show` prints."""

    def __init__(self, show: Callable[..., object]) -> None:
        self._show = show
        self.lines: list[Line] = []
        self.caveats: list[Caveat] = []

    def say(self, *lines: str) -> None:
        """Show a message with its details. Keep it if it begins with "note: " or "warning: "."""
        label, _, text = "; ".join(lines).partition(": ")
        if label in ("note", "warning"):
            self.lines.append((label, text))
        self._show(*lines)

    def add_caveat(self, caveat: Caveat) -> None:
        """Show a caveat as a warning, and keep it for the run's result."""
        self.caveats.append(caveat)
        self._show(f"warning: {caveat}")

    def for_hub(self) -> list[str]:
        """Return the caveats and notes in the form in which the hub stores them."""
        caveats = [note for caveat in self.caveats for note in _as_notes(caveat)]
        return [*caveats, *(f"{label}: {text}" for label, text in self.lines)]

    def send_to_hub(self, client: HubClient, number: int) -> None:
        """Store the notes with a queued run. They are not in its submission, which all sites can read."""
        notes = self.for_hub()
        if not notes:
            return
        try:
            client.ask("set-notes", number=number, notes=notes)
        except (CommandError, MsgConnectionError) as error:  # the run is queued all the same
            self._show(f"the hub has not stored the notes above: {error}")


def _as_notes(caveat: Caveat) -> list[str]:
    """Encode a caveat as notes for the hub. A long one is divided, since the hub would cut it off."""
    note = _CAVEAT + json.dumps(caveat.to_plain(), ensure_ascii=False)
    half = max(len(caveat.names), len(caveat.sites)) // 2
    if len(note) <= LONGEST_NOTE or not half:
        return [note]
    if len(caveat.names) > len(caveat.sites):
        parts = [replace(caveat, names=names) for names in (caveat.names[:half], caveat.names[half:])]
    else:
        parts = [replace(caveat, sites=sites) for sites in (caveat.sites[:half], caveat.sites[half:])]
    return [note for part in parts for note in _as_notes(part)]


def caveats_in_notes(notes: Iterable[str]) -> list[Caveat]:
    """Return the caveats among the notes that a submitter has stored at the hub."""
    stored = []
    for note in notes:
        if note.startswith(_CAVEAT):
            with suppress(ValueError):  # the hub stores any text
                stored.append(json.loads(note.removeprefix(_CAVEAT)))
    return read_caveats(stored)
