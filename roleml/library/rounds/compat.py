"""Support for released servers that use a `PartialSum` without a coordinator, and read `Round.nbytes`."""

from __future__ import annotations

from typing import Any

from roleml.core.actor.meter import is_metered
from roleml.library.rounds.round import Round
from roleml.shared.accounting.payloads import payload_bytes


def count_without_meter(this: Round, value: Any, *, receivers: int = 0, more_bytes: int = 0) -> None:
    """Add the size of a value to a round, unless a coordinator's meter counts for that round.

    The value is a request to so many `receivers`, or else a client's answer with `more_bytes` beside it.
    """
    if is_metered():
        return
    nbytes = payload_bytes(value) + more_bytes
    if receivers:
        this.nbytes += receivers * nbytes
    else:
        this.nbytes += nbytes
        this.update_nbytes += nbytes
