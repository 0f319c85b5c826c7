"""The lines of a run's process: their assembly from the pipe, and their limits."""

from __future__ import annotations

import math
import os
import subprocess
import sys

import pytest

from roleml.hub.common.returned import MOST_PRINTED_BYTES
from roleml.hub.execution.output_pipe import LONGEST_LINE_BYTES, UNFINISHED_S, OutputLine, OutputReader
from roleml.hub.execution.part_output import BURST_BYTES, BYTES_PER_S, LAST_LINES, LINE_BYTES, PrintLimit
from tests.programs import ROOT

PROGRAM = """
import io, logging, os, sys, threading
from roleml.core.logs import configure_logging
from roleml.hub.execution.output_pipe import send_output_to_supervisor
from roleml.shared.output import tell_owner

send_output_to_supervisor()
configure_logging("a")
print("begun", end=" ")
tell_owner("a cell\\nand another")
logging.getLogger("roleml.x").warning("logged")
os.write(1, b"compiled \\xff\\n")
thread = threading.Thread(target=print, args=("other", "thread"))
thread.start()
thread.join()
print("and ended")
print("10%\\r50%\\r100%", file=sys.stderr)
sys.stdout.buffer.write(b"windows\\r\\n")
print("x" * 9000)
print("a" + "\\u5b57" * 1400)
sys.stderr = io.TextIOWrapper(sys.stderr.buffer, "utf-8", line_buffering=True)
print("wrapped anew", file=sys.stderr)
print("last \\udcff", end="")
os._exit(1)
"""


@pytest.fixture(scope="module")
def written():
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    command = [sys.executable, "-c", PROGRAM]
    return subprocess.run(command, capture_output=True, cwd=ROOT, env=environment, check=False).stderr


@pytest.mark.parametrize("step", [1, 7, 1 << 16])
def test_each_writer_has_its_own_lines_however_the_pipe_is_read(written, step):
    reader = OutputReader()
    lines = []
    for start in range(0, len(written), step):
        lines += reader.read(written[start : start + step], 0)
    lines += reader.take_unfinished(math.inf)
    for_owner = [line.text.rpartition("] ")[2] for line in lines if line.is_for_owner]
    assert for_owner == ["a cell", "and another", "logged"]
    assert [line.text for line in lines if not line.is_for_owner] == [
        "compiled \\xff",
        "other thread",
        "begun and ended",
        "100%",
        "windows",
        *("x" * 4000, "x" * 4000, "x" * 1000),
        *("a" + "\u5b57" * 1333, "\u5b57" * 67),
        "wrapped anew",
        "last \\udcff",
    ]


def test_an_unfinished_line_appears_after_a_pause_but_half_a_frame_does_not(written):
    reader = OutputReader()
    frame = written.splitlines(keepends=True)[0]
    assert reader.read(b"loading" + frame[:-3], 0) == []
    assert reader.take_unfinished(UNFINISHED_S / 2) == []
    assert reader.take_unfinished(UNFINISHED_S) == [OutputLine("loading")]
    reader.read(frame[-3:], 5)
    assert reader.take_unfinished(math.inf) == [OutputLine("begun")]


def test_bytes_without_a_line_break_are_not_kept_without_limit():
    lines = OutputReader().read(b"y" * 100_000, 0)
    assert {len(line.text) for line in lines} == {LONGEST_LINE_BYTES}
    assert len(lines) > 100_000 / LONGEST_LINE_BYTES - 3


def numbered(number):
    return OutputLine(f"{number:0{1000 - LINE_BYTES}}")  # it costs 1000 bytes


def test_a_flood_keeps_its_beginning_and_its_end_and_counts_the_rest():
    limit = PrintLimit()
    passed = [line for number in range(5000) for line in limit.admit(numbered(number), 0)]
    assert passed == list(map(numbered, range(BURST_BYTES // 1000)))
    assert limit.release(0) == []
    note, *last = limit.release(LAST_LINES * 1000 / BYTES_PER_S)
    assert last == list(map(numbered, range(5000 - LAST_LINES, 5000)))
    assert note.text.startswith(f"[{5000 - len(passed) - LAST_LINES} lines left out")


def test_slow_prints_without_end_stop_at_the_total_and_the_last_ones_still_arrive():
    limit = PrintLimit()
    fitting = MOST_PRINTED_BYTES // 1000
    passed = []
    for second in range(fitting + 500):
        passed += limit.admit(numbered(second), second) + limit.release(second)
    assert len(passed) == fitting + 1
    assert "only its last lines will follow" in passed[-1].text
    assert limit.release_all()[-1] == numbered(fitting + 499)
