"""The limits of input. They are above real use, and stop a mistake before it fills the memory.

`docs/reference/limits.md` has the same table.
"""

from __future__ import annotations

from typing import NamedTuple


class Limit(NamedTuple):
    """The largest amount that is accepted, and the things that it counts."""

    most: int
    counts: str


LIMITS = {
    "clients": Limit(2_000_000, "clients of a run, actors of a profile, and values of a template"),
    "pixels": Limit(8_192, "pixels of the width and height to which images are scaled"),
    "cells": Limit(2_000_000_000, "cells of a table: its rows times its columns"),
    "columns": Limit(1_000_000, "columns of a table"),
    "categories": Limit(100_000, "categories of an input column, and classes of a target"),
    "line length": Limit(50_000_000, "characters in one line of a CSV, text or JSON lines file"),
    "sweep runs": Limit(10_000, "runs of a sweep: its points times its seeds"),
    "submitted actors": Limit(10_000, "actors in the profiles of a run that is submitted to a hub"),
    "result size": Limit(65_536, "bytes of JSON in the dict that `run()` returns as a run's result"),
    "YAML size": Limit(100_000_000, "bytes of a YAML file"),
    "YAML nesting": Limit(100, "levels of lists and mappings, also through aliases and includes"),
    "YAML aliases": Limit(200_000, "values that aliases add, beyond 100 for each value that is written"),
    "YAML includes": Limit(500, "files that an included file includes, directly or through others"),
}


def beyond(name: str, amount: float, found: str, advice: str) -> str | None:
    """Return the error message if an amount exceeds a limit. `found` says what was found, and where."""
    most = LIMITS[name].most
    return f"{found}, and the limit {name!r} is {most:,}; {advice}" if amount > most else None


def check_limit(name: str, amount: float, found: str, advice: str) -> None:
    """Raise ValueError if an amount exceeds a limit."""
    if text := beyond(name, amount, found, advice):
        raise ValueError(text)
