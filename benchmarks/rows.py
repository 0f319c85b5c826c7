"""The report of a benchmark: rows with ratios and absolute figures, as text and as JSON."""

from __future__ import annotations

import json
import os
import platform
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from pathlib import Path

__all__ = ["Row", "at_most", "machine", "report", "write", "write_between"]


@dataclass(frozen=True)
class Row:
    """One line of a report. ``value`` is compared with the target. It is a ratio if the name has no unit."""

    name: str
    value: float
    target: str = ""
    holds: bool | None = None
    absolute: str = ""
    #: whether a larger value is better
    more_is_better: bool = False
    #: whether runs at different times can be compared: true for counts, and for ratios within a run
    comparable: bool = True


def at_most(name: str, value: float, target: float | None, absolute: str = "", **more: bool) -> Row:
    """Return a row whose value should not exceed `target`, if there is one."""
    if target is None:
        return Row(name, value, absolute=absolute, **more)
    return Row(name, value, f"at most {target:g}", value <= target, absolute, **more)


def machine() -> str:
    """Describe the machine. Only runs with the same description are compared."""
    model = platform.processor() or platform.machine()
    try:
        for line in Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines():
            if line.startswith("model name"):
                model = line.partition(":")[2].strip()
                break
    except OSError:
        pass
    return f"{model}, {os.cpu_count()} cores, Python {platform.python_version()}"


def report(rows: Sequence[Row], title: str) -> None:
    """Print the ratios with their targets, then the absolute figures."""
    width = max([52, *(len(row.name) for row in rows)])
    print(f"\n{title:<{width}}{'':>10}   target")
    for row in rows:
        mark = {None: "", True: "", False: "   MISSED"}[row.holds]
        print(f"{row.name:<{width}}{row.value:>10.2f}   {row.target}{mark}")
    if any(row.absolute for row in rows):
        print("\nabsolute, of this machine at this time")
    for row in rows:
        if row.absolute:
            print(f"{row.name:<{width}}   {row.absolute}")


def write(rows: Sequence[Row], path: Path | None) -> None:
    """Write the rows as JSON, if there is a path."""
    if path is not None:
        path.write_text(json.dumps([asdict(row) for row in rows], indent=1) + "\n", encoding="utf-8")


def write_between(path: Path, begin: str, end: str, text: str) -> None:
    """Replace the text between two marks of a page."""
    page = path.read_text(encoding="utf-8")
    before, after = page[: page.index(begin)], page[page.index(end) :]
    path.write_text(f"{before}{begin}\n{text}\n{after}", encoding="utf-8")
