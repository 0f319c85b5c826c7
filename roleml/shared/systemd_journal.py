"""The priorities of lines that go to systemd's journal, by which `journalctl -p warning` selects them."""

from __future__ import annotations

import logging
import os
from typing import TextIO

#: syslog's priority for each lowest level of `logging`, as in sd-daemon(3)
_PRIORITIES = ((logging.CRITICAL, 2), (logging.ERROR, 3), (logging.WARNING, 4), (logging.INFO, 6))
_DEBUG_PRIORITY = 7


def with_priority(text: str, level: int, stream: TextIO) -> str:
    """Put the priority of a `logging` level before each line of a text, if the stream goes to the journal."""
    if not _is_journal(stream):
        return text
    priority = next((number for lowest, number in _PRIORITIES if level >= lowest), _DEBUG_PRIORITY)
    return "\n".join(f"<{priority}>{line}" for line in text.split("\n"))


def _is_journal(stream: TextIO) -> bool:
    """Compare a stream with the one that systemd names. A child with other streams inherits the variable."""
    journal = os.environ.get("JOURNAL_STREAM")
    if not journal:
        return False
    try:
        status = os.fstat(stream.fileno())
    except AttributeError, OSError, ValueError:  # it is not a file
        return False
    return journal == f"{status.st_dev}:{status.st_ino}"
