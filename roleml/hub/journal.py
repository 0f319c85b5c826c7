"""The last metrics of a device in a run. The broker stores no events, so a new server asks for them."""

from __future__ import annotations

import logging
from collections import deque
from typing import Any

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from roleml.core.role.channels import Service
from roleml.core.role.exceptions import RoleInteractionError
from roleml.core.role.metrics import METRICS
from roleml.library.recorder.entries import Entry
from roleml.messaging.codec import Body, Codec
from roleml.messaging.envelope import Envelope

__all__ = ["JOURNAL", "Journal", "last_entries"]

logger = logging.getLogger("roleml.hub")

JOURNAL = "hub-journal"
MOST_ENTRIES = 1000


class Journal(Role):
    """The role that remembers the last metrics of the other roles of its actor."""

    def __init__(self) -> None:
        super().__init__()
        self._events: deque[tuple[Envelope, Body]] = deque(maxlen=MOST_ENTRIES)

    def add(self, envelope: Envelope, body: Body) -> None:
        """Take an event that the actor publishes."""
        if envelope.channel == METRICS:
            self._events.append((envelope, body.snapshot()))

    def state_dict(self) -> None:
        """Save nothing: the numbers of events begin again in each process."""

    def load_state_dict(self, state_dict: None) -> None: ...

    @Service(expand=True)
    def last(self, _: RoleInstanceID, role: str, count: int) -> list[Any]:
        """Return the arguments of the remembered events among the first ``count`` of a role."""
        return [
            Codec().decode(body)[0]
            for envelope, body in self._events.copy()
            if envelope.source[1] == role and envelope.sequence <= count
        ]


def last_entries(asker: Role, source: RoleInstanceID, count: int) -> list[Entry]:
    """Ask the journal of a source, for `Recording.catch_up`. Without an answer, return no entries."""
    journal = RoleInstanceID(source.actor_name, JOURNAL)
    try:
        events = asker.call(journal, "last", {"role": source.instance_name, "count": count})
        return [Entry.of_event(source, args) for args in events]
    except (RoleInteractionError, TypeError, ValueError, KeyError) as error:
        logger.warning("cannot get the last metrics of %s: %s", source, error)
        return []
