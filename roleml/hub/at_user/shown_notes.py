"""The notes and warnings that a submitter sees before a run, which also belong into its report."""

from __future__ import annotations

from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.watching import Say
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.notes import Line
from roleml.shared.usage import CommandError


class ShownNotes:
    """A collector for the notes and warnings among the messages that `show` prints."""

    def __init__(self, show: Say) -> None:
        self._show = show
        self.lines: list[Line] = []

    def say(self, *lines: str) -> None:
        """Show a message with its details. Keep it if it begins with "note: " or "warning: "."""
        label, _, text = "; ".join(lines).partition(": ")
        if label in ("note", "warning"):
            self.lines.append((label, text))
        self._show(*lines)

    def send_to_hub(self, client: HubClient, number: int) -> None:
        """Store the notes with a queued run. They are not in its submission, which all sites can read."""
        if not self.lines:
            return
        try:
            client.ask("set-notes", number=number, notes=[f"{label}: {text}" for label, text in self.lines])
        except (CommandError, MsgConnectionError):  # the run is queued all the same
            self._show("the hub has not stored the notes above: it is offline, or has an earlier release")
