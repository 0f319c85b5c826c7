"""Reports on a table that takes long to read."""

from __future__ import annotations

import logging
import time

logger = logging.getLogger("roleml.data.progress")

#: the time before the first report, and between two reports
_INTERVAL_S = 2.0


class Progress:
    """A count of rows, which is logged while the reading goes on."""

    def __init__(self, name: str) -> None:
        """Start counting the rows read from the table `name`.

        The first log message is due in two seconds.
        """
        self._name = name
        self._rows = 0
        self._total = ""
        self._due_s = time.monotonic() + _INTERVAL_S

    def add(self, rows: int) -> None:
        """Count further processed rows, and log the progress at most once in two seconds."""
        self._rows += rows
        if time.monotonic() >= self._due_s:
            self._due_s = time.monotonic() + _INTERVAL_S
            verb = "converting" if self._total else "reading"
            logger.info("%s %s: %s rows", verb, self._name, f"{self._rows:,}{self._total}")

    def total(self, rows: int) -> None:
        """Restart the row count for the second pass over a table, which logs "converting ...

        N of `rows`".
        """
        self._rows = 0
        self._total = f" of {rows:,}"
