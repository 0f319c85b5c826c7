"""The meaning of abbreviated flags, which a new flag must not change.

argparse accepts any unique beginning of a flag, so each new flag would break some command lines. Here, an
abbreviation means what it meant in the first release that accepted it.
"""

from __future__ import annotations

from functools import cache
from pathlib import Path

RECORD = Path(__file__).with_name("released_flags.txt")


@cache
def releases() -> list[dict[str, list[str]]]:
    """Return the flags that each release has added, by command, such as `roleml broker up`."""
    _, *sections = RECORD.read_text(encoding="utf-8").strip().split("\n\n")
    rows = ([line.partition(": ") for line in section.splitlines()] for section in sections)
    return [{command: flags.split() for command, _, flags in each} for each in rows]


def meaning(command: str, word: str) -> str | None:
    """Return the flag that a release has taken `word` for, or None if no release has accepted it."""
    for release in releases():
        if found := [flag for flag in release.get(command, ()) if flag.startswith(word)]:
            return found[0] if len(found) == 1 else None
    return None


def is_released(word: str) -> bool:
    """Tell whether any command of any release has this flag."""
    return any(word in flags for release in releases() for flags in release.values())
