"""The output of a part's processes, on its way to the machine's console and to the run's submitter."""

from __future__ import annotations

import logging
import math
import os
import re
import threading
import time
from collections import deque
from collections.abc import Callable, Iterable
from pathlib import Path

from roleml.core.logs import level_of_line
from roleml.hub.common.returned import MOST_PRINTED_BYTES, PrintedLine
from roleml.hub.execution.output_pipe import OutputLine, OutputReader
from roleml.hub.site_rules.censor import WITHHELD_ERROR
from roleml.library.floors import OWNER_WARNING
from roleml.shared.printable import printable
from roleml.shared.units import counted, size

logger = logging.getLogger("roleml.hub")

#: The limits for printed lines: in a burst after silence, and per second.
BURST_BYTES = 1_000_000
BYTES_PER_S = 20_000
#: Each line counts so many further bytes, for its time and its actor.
LINE_BYTES = 100
#: The number of last lines that are kept beyond the limits, since they may explain a crash.
LAST_LINES = 50
_TRACEBACK = "Traceback "
_FATAL_ERROR = ("Fatal Python error", "Windows fatal exception")
_FRAME = re.compile(r'  File "(.+)", line (\d+) in ')
#: Lines are sorted by time, so no two may have the same.
_LEAST_STEP_S = 1e-6


class PrintLimit:
    """The choice of the printed lines that pass. No I/O, no clock, and no lock."""

    def __init__(self) -> None:
        self._allowed_bytes = float(BURST_BYTES)
        self._left_bytes = MOST_PRINTED_BYTES
        self._last_s = -math.inf
        self._held = deque[OutputLine](maxlen=LAST_LINES)
        self._lost = 0

    def admit(self, line: OutputLine, now_s: float) -> list[OutputLine]:
        """Return the lines that pass now. After one line is held back, all later ones wait behind it."""
        if not self._held and self._take_bytes([line], now_s):
            return [line]
        is_first_beyond_total = 0 <= self._left_bytes < _cost([line])
        self._lost += len(self._held) == LAST_LINES
        self._held.append(line)
        return self._announce_total() if is_first_beyond_total else []

    def release(self, now_s: float) -> list[OutputLine]:
        """Return the held lines if the limits allow it."""
        if not self._held:
            return []
        if 0 <= self._left_bytes < _cost(self._held):
            return self._announce_total()
        return self.release_all() if self._take_bytes(self._held, now_s) else []

    def release_all(self) -> list[OutputLine]:
        """Return the held lines, after a line that counts the lost ones."""
        lines = list(self._held)
        if self._lost:
            lines.insert(0, OutputLine(f"[{counted(self._lost, 'line')} left out: the run prints too much]"))
        self._held.clear()
        self._lost = 0
        return lines

    def _announce_total(self) -> list[OutputLine]:
        self._left_bytes = -1
        text = f"[the run has printed {size(MOST_PRINTED_BYTES)} here; only its last lines will follow]"
        return [OutputLine(text)]

    def _take_bytes(self, lines: Iterable[OutputLine], now_s: float) -> bool:
        """Charge some lines to both limits, and return True, if they fit."""
        self._allowed_bytes = min(BURST_BYTES, self._allowed_bytes + BYTES_PER_S * (now_s - self._last_s))
        self._last_s = now_s
        nbytes = _cost(lines)
        if nbytes > min(self._allowed_bytes, self._left_bytes):
            return False
        self._allowed_bytes -= nbytes
        self._left_bytes -= nbytes
        return True


def _cost(lines: Iterable[OutputLine]) -> int:
    return sum(len(line.text.encode()) + LINE_BYTES for line in lines)


class PartOutput:
    """The receiver of the output of a part's processes, one after the other. Thread-safe."""

    def __init__(self, number: int) -> None:
        self._number = number
        self._lock = threading.Lock()
        self._reader = OutputReader()
        self._limit = PrintLimit()
        self._code_prefix = ""
        self._share: Callable[[list[PrintedLine]], object] | None = None
        self._last_time = 0.0
        self._level = logging.INFO
        #: True from the first line of a printed traceback until the line that names its error
        self._is_in_traceback = False
        self._has_fatal_error = False
        #: the innermost line of the submitted code at the crash of the last process, if its output is shared
        self.crash_place = ""

    def begin(self, code: Path, share: Callable[[list[PrintedLine]], object] | None) -> None:
        """Expect a new process with its `code` in this folder. `share` gets its prints, if they may leave."""
        with self._lock:
            self._code_prefix = f"{code}{os.sep}"
            self._share = share
            self._has_fatal_error = False
            self.crash_place = ""

    def read(self, data: bytes) -> None:
        """Take the next bytes of the process's pipe."""
        with self._lock:
            now_s = time.monotonic()
            self._pass_on(self._admitted(self._reader.read(data, now_s), now_s))

    def flush(self, *, has_ended: bool = False) -> None:
        """Pass on the unfinished and the held lines that are due, or all after the end of the process."""
        with self._lock:
            now_s = time.monotonic()
            lines = self._admitted(self._reader.take_unfinished(math.inf if has_ended else now_s), now_s)
            self._pass_on(lines + (self._limit.release_all() if has_ended else self._limit.release(now_s)))

    def _admitted(self, lines: list[OutputLine], now_s: float) -> list[OutputLine]:
        admitted = []
        for line in lines:
            admitted += [line] if line.is_for_owner else self._limit.admit(line, now_s)
        return admitted

    def _pass_on(self, lines: list[OutputLine]) -> None:
        for line in lines:
            self._log(line.text)
        if self._share is not None:
            printed = [self._for_submitter(line) for line in lines if not line.is_for_owner]
            if printed:
                self._share(printed)

    def _log(self, text: str) -> None:
        """Log a line at the level that it had in the process."""
        if not text.startswith(" "):  # an indented line continues a record
            self._level = logging.ERROR if self._is_in_traceback else _level_of_output(text)
            self._is_in_traceback = text.startswith(_TRACEBACK)
        logger.log(self._level, "run %d | %s", self._number, printable(text.expandtabs()))

    def _for_submitter(self, line: OutputLine) -> PrintedLine:
        """Return a line with its time and the submitter's own file names. Also look for `crash_place`."""
        text = line.text.replace(self._code_prefix, "")
        self._has_fatal_error |= text.startswith(_FATAL_ERROR)
        if self._has_fatal_error and text != line.text and not self.crash_place:
            frame = _FRAME.match(text)
            self.crash_place = f"{frame[1]}:{frame[2]}" if frame else ""
        self._last_time = max(time.time(), self._last_time + _LEAST_STEP_S)
        return PrintedLine(self._last_time, line.actor, text)


def _level_of_output(line: str) -> int:
    """Return the level of a line that a run's process has logged or printed."""
    if line.startswith((_TRACEBACK, WITHHELD_ERROR, *_FATAL_ERROR)):
        return logging.ERROR
    if line.startswith(OWNER_WARNING):
        return logging.WARNING
    return max(level_of_line(line) or logging.INFO, logging.INFO)
