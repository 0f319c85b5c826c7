"""The guesses that keep a test score true, such as the `group` of a table with several rows per patient.

`read` takes their names as the argument `GUESSES`, which users never write. A submitted run has it written
out, so a run that was submitted without it keeps its splits and inputs. A stored model has it in
`predictor.json`, and passes it on through `start_from`. So a name keeps its meaning: a guess that splits the
rows in another way needs a new name.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

GUESSES = "guesses"
#: An identifier that repeats is the `group`.
GROUP = "group"
#: The last windows are held out if neighbours overlap.
LATER_WINDOWS = "later-windows"
#: A column that numbers the rows, or dates them in numbers, is not an input.
ROW_NUMBERS = "row-numbers"
#: A column of numbers that has the time of a log is not an input.
LOG_TIME = "log-time"
#: the guesses of release 2.0, whose `predictor.json` does not name them
GUESSES_OF_2_0 = (GROUP, LATER_WINDOWS, ROW_NUMBERS, LOG_TIME)


class Guessed(str):
    """A note on one of these guesses. It quotes no cell, so a site logs it for the run's user."""


def draws_rows(options: Mapping[str, Any]) -> bool:
    """Return True if these options hold out a share of the samples for validation or test."""
    shares = (options.get("test", 0.2), options.get("validation", 0.1))
    return any(isinstance(share, int | float) and share > 0 for share in shares)


def guesses_for(options: Mapping[str, Any]) -> list[str]:
    """Return the guesses of a new run with these options for its data."""
    has_labels = options.get("target") is not False
    is_detector = options.get("reconstruct") or options.get("anomalies")
    is_log = bool(options.get("window") or is_detector)
    has_rule = any(options.get(name) is not None for name in ("group", "time_column", "window"))
    is_random = draws_rows(options) and not has_rule
    applies = {
        GROUP: is_random and has_labels,
        LATER_WINDOWS: is_random,
        ROW_NUMBERS: has_labels or is_log,
        LOG_TIME: is_log,
    }
    return [name for name in applies if applies[name]]
