"""Measure the project's targets for speed, and write the main figures into docs/reference/measurements.md.

    make bench [ARGS="--quick --only NAME --turns N --strict"]

Each run is appended to benchmarks/history.jsonl, and compared with the last one on a similar machine. Only
counts, and ratios to something that was measured in the same run, are compared. With --strict, a result that
is worse by more than 15% leads to exit code 1.
"""

from __future__ import annotations

import argparse
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from benchmarks import ROOT
from benchmarks.peer_plot import write_plot
from benchmarks.rows import machine, write_between

HISTORY = ROOT / "benchmarks/history.jsonl"
PAGE = ROOT / "docs/reference/measurements.md"
PLOT = ROOT / "docs/images/peers.png"
MARK = "<!-- made by make bench, {name}: {place} -->"

#: the benchmarks with targets, each with its module and its arguments
BENCHMARKS: dict[str, list[str]] = {
    "real_models": ["benchmarks.simulations.real_models"],
    "simulation": ["benchmarks.simulations.simulation"],
    "broker": ["benchmarks.messaging.broker", "--targets"],
    "reading": ["benchmarks.data.reading"],
    "disk": ["benchmarks.data.disk"],
    "large_model": ["benchmarks.memory.large_model"],
    "hub_memory": ["benchmarks.memory.hub_memory"],
    "deployed": ["benchmarks.hub.deployed"],
    "week": ["benchmarks.simulations.week"],
}
#: the benchmarks whose number of runs for each program can be set
WITH_TURNS = ("real_models", "simulation", "disk", "deployed")
#: benchmark -> phrases in the names of the rows that only the console and the history show
OMITTED_FROM_MANUAL = {
    "real_models": ("two workers", "share of the cores' time", "estimated speed"),
    "simulation": ("`federated.train` / RoleML", "separate actors", "two layers", "the display", "`async`"),
    "broker": ("25 MB one way", "threads each", "start / plain pika"),
    "disk": ("5 ms for each read", "denoiser"),
    "hub_memory": ("gets in a round", "int8", "2 sites: plain", "2 sites: secure-sum"),
    "deployed": (": seconds",),
    "week": ("idle days",),
}
WORSE = 1.15


def commit() -> str:
    done = subprocess.run(
        ["git", "rev-parse", "--short", "HEAD"], cwd=ROOT, capture_output=True, text=True, check=False
    )
    return done.stdout.strip()


def measure(name: str, *, quick: bool, turns: int | None = None) -> list[dict[str, Any]]:
    """Run a benchmark, which prints its rows. Return the rows."""
    print(f"== {name}", flush=True)
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder) / "rows.json"
        command = [sys.executable, "-m", *BENCHMARKS[name], "--json", str(file)]
        if turns is not None and name in WITH_TURNS:
            command += ["--turns", str(turns)]
        subprocess.run(command + (["--quick"] if quick else []), check=True)
        rows: list[dict[str, Any]] = json.loads(file.read_text(encoding="utf-8"))
        return rows


def read_history(path: Path = HISTORY) -> list[dict[str, Any]]:
    if not path.exists():
        return []
    return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]


def last_like(run: Mapping[str, Any], history: Sequence[Mapping[str, Any]]) -> Mapping[str, Any] | None:
    """Return the last run of the same size on a similar machine."""
    like = [each for each in history if (each["machine"], each["quick"]) == (run["machine"], run["quick"])]
    return like[-1] if like else None


def change(row: Mapping[str, Any], before: Mapping[str, Any] | None) -> float | None:
    """Return the factor by which a row has become worse, or ``None`` if it cannot be compared."""
    if before is None or not row["comparable"] or not row["value"] or not before["value"]:
        return None
    factor: float = row["value"] / before["value"]
    return 1 / factor if row["more_is_better"] else factor


def compared(
    run: Mapping[str, Any], before: Mapping[str, Any] | None
) -> list[tuple[str, Mapping[str, Any], float | None]]:
    """Return each row with the name of its benchmark and its change."""
    found = []
    for name, rows in run["rows"].items():
        earlier = {row["name"]: row for row in (before or {"rows": {}})["rows"].get(name, [])}
        found += [(name, row, change(row, earlier.get(row["name"]))) for row in rows]
    return found


def table(run: Mapping[str, Any]) -> str:
    """Return all rows with their targets, for the console."""
    lines = [f"`make bench` on {run['date']}: {run['machine']}.", ""]
    lines += ["| | measure | value | target | absolute |", "|---|---|---|---|---|"]
    for name, rows in run["rows"].items():
        for row in rows:
            target = row["target"] + (", **missed**" if row["holds"] is False else "")
            cells = [name, row["name"].strip(), f"{row['value']:,.2f}", target, row["absolute"]]
            lines.append("| " + " | ".join(cells) + " |")
    return "\n".join(lines)


def figures(run: Mapping[str, Any], name: str) -> str:
    """Return the main rows of one benchmark for the manual, which shows figures but no targets or dates."""
    lines = [f'`make bench ARGS="--only {name}"` on {run["machine"]}:', ""]
    lines += ["| measure | value | measured |", "|---|---|---|"]
    omitted = OMITTED_FROM_MANUAL.get(name, ())
    for row in run["rows"][name]:
        if not any(phrase in row["name"] for phrase in omitted):
            lines.append(f"| {row['name'].strip()} | {row['value']:,.2f} | {row['absolute']} |")
    return "\n".join(lines)


def write_page(run: Mapping[str, Any], path: Path = PAGE) -> None:
    for name in run["rows"]:
        begin, end = (MARK.format(name=name, place=place) for place in ("begin", "end"))
        write_between(path, begin, end, figures(run, name))


def main() -> int:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="less work in each; the table is not changed")
    parser.add_argument(
        "--only", choices=BENCHMARKS, action="append", metavar="NAME", help=", ".join(BENCHMARKS)
    )
    parser.add_argument(
        "--turns", type=int, help="runs of each simulation with each program (default: 3, or 1 for disk)"
    )
    parser.add_argument("--strict", action="store_true", help="exit code 1 if a result has become worse")
    options = parser.parse_args()
    names = options.only or list(BENCHMARKS)
    begin_s = time.monotonic()
    run = {
        "date": time.strftime("%Y-%m-%d"),
        "commit": commit(),
        "machine": machine(),
        "quick": options.quick,
        "rows": {name: measure(name, quick=options.quick, turns=options.turns) for name in names},
    }
    before = last_like(run, read_history())
    with HISTORY.open("a", encoding="utf-8") as file:
        file.write(json.dumps(run) + "\n")
    print(f"\n{table(run)}\n\nmeasured in {(time.monotonic() - begin_s) / 60:.1f} minutes")
    if not options.quick:
        write_page(run)
        write_plot(read_history(), PLOT)
    worse = [(name, row, factor) for name, row, factor in compared(run, before) if factor and factor > WORSE]
    since = before["date"] if before else ""
    for name, row, factor in worse:
        print(f"WORSE by {100 * (factor - 1):.0f}% since {since}: {name}: {row['name']}")
    return 1 if worse and options.strict else 0


if __name__ == "__main__":
    sys.exit(main())
