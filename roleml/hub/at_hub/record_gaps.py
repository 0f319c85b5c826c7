"""The events that the hub's record lacks, as after a restored backup or a full disk.

The broker's copy of the queue is in no backup, so it knows the later runs. A gap becomes a line of the
record, and so stays known after the queue has forgotten those runs.
"""

from __future__ import annotations

import logging
from collections.abc import Iterator, Sequence

from roleml.hosting.foreground import describe
from roleml.hub.at_hub.store import State
from roleml.hub.common.messages import OPEN
from roleml.hub.common.record import GAP, UNVERIFIED, Line, Record, gap_warnings

logger = logging.getLogger("roleml.hub")


def mark_gaps(record: Record, state: State, *, has_second_copy: bool) -> None:
    """Log and record the runs of which events are missing, or that no second copy of the queue can tell."""
    try:
        # `roleml hub init` may have added lines before the hub's first start
        lines = [line for line in record.lines() if line.number or line.event == UNVERIFIED]
        marks = list(_find_gaps(lines, state))
        for warning in gap_warnings(marks):
            logger.warning("%s", warning)
        if lines and not has_second_copy and lines[-1].event != UNVERIFIED:
            reason = f"if the hub was restored from a backup, events after {lines[-1].time} may be missing"
            logger.warning("the record cannot be compared with a second copy of the queue: %s", reason)
            marks.append(Line(UNVERIFIED, 0, reason=reason))
        for line in marks:
            record.add(line)
    except OSError as error:  # the hub can work without its record, and the next start tries again
        logger.warning("the record cannot be checked for gaps: %s", describe(error))


def _find_gaps(lines: Sequence[Line], state: State) -> Iterator[Line]:
    """Yield a line for each run whose submission or end is not recorded, unless it has such a line."""
    recorded = {(line.number, line.event) for line in lines}
    for ticket in state.tickets:
        if ticket.submitted is None or (ticket.number, GAP) in recorded:  # the first may predate the record
            continue
        events = ["submitted"] if ticket.state in OPEN else ["submitted", ticket.state]
        missing = [event for event in events if (ticket.number, event) not in recorded]
        if missing:
            reason = f"missing: {', '.join(missing)}"
            yield Line(GAP, ticket.number, ticket.owner, ticket.name, ticket.digest, reason=reason)
    if lines:
        queued = {ticket.number for ticket in state.tickets}
        for number in range(max(line.number for line in lines) + 1, max([state.last_deleted, *queued]) + 1):
            if number not in queued:
                yield Line(GAP, number, reason="missing: all events")
