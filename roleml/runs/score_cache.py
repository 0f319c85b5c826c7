"""The cache of an ended run's scores, with which lists and comparisons need not parse its record.

Its lines are JSON: a stamp of all that the scores came from, and then one line for each `Part`. The cache
counts only while the stamp fits, so it has no format to keep, and deleting it loses nothing.
"""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from enum import IntEnum
from itertools import islice
from typing import Any

import roleml
from roleml.library.recorder.entries import RECORD
from roleml.library.recorder.logs import LOGS
from roleml.library.recorder.record import ACTORS, GAPS
from roleml.runs.folder import NOTES, OUTCOME, SCORE_CACHE
from roleml.runs.run import Run
from roleml.shared.replacing import replace_text

_SOURCES = (RECORD, LOGS, ACTORS, GAPS, NOTES, OUTCOME)


class Part(IntEnum):
    """The parts of the cache, by their line. A list of runs stops reading before the long one."""

    LIST_CELLS = 1
    CURVES = 2


def stamp_of(run: Run) -> str:
    """Return a hash that changes with the release, the run's description, and the files with its scores."""
    files = {}
    for name in _SOURCES:
        with suppress(FileNotFoundError):
            status = (run.folder / name).stat()
            files[name] = status.st_size, status.st_mtime_ns
    description = {key: value for key, value in run.to_json().items() if key != "id"}  # no score has the id
    return hashlib.sha256(json.dumps([roleml.__version__, description, files]).encode()).hexdigest()


def write_cache(run: Run, stamp: str, parts: dict[Part, Any]) -> None:
    """Replace a run's cache. `stamp` must be older than the `parts`. Raises OSError."""
    lines = [stamp, *(parts[part] for part in Part)]
    text = "".join(json.dumps(line, separators=(",", ":")) + "\n" for line in lines)
    replace_text(run.folder / SCORE_CACHE, text, durable=False)


def read_cache(run: Run, part: Part) -> Any:
    """Return a part of a run's cache, or None if the cache is missing, outdated or damaged."""
    with suppress(OSError, ValueError), (run.folder / SCORE_CACHE).open("rb") as file:
        if json.loads(file.readline()) == stamp_of(run):
            return json.loads(next(islice(file, part - 1, None), b""))
    return None
