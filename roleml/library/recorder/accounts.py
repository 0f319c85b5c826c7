"""The accounts of a run's actors, as files in its folder."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any, NamedTuple

from roleml.library.recorder.writers import open_to_append
from roleml.shared.accounting.call_log import MOST_SAMPLES
from roleml.shared.accounting.notes import LEARNING, PHASES, Steps, parse_amount, parse_name, parse_steps
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text

#: the file with the complete totals of each process of each actor
TOTALS = "account.json"
#: the file with a `Period` in each line: all rounds, and a sample of everything else
PERIODS = "calls.jsonl"
FORMAT = 1
#: the number of lines in `PERIODS` that are not rounds
MOST_PERIODS = 8 * MOST_SAMPLES


class Period(NamedTuple):
    """A period that one actor has measured."""

    #: "round"; "call" of another actor; "work" that no other actor awaits; "outage" of `target`; or "cut",
    #: after which the sample lacks calls
    kind: str
    #: in seconds since 1970, by that actor's clock
    began: float
    seconds: float
    #: the phases of a call in order, or the deciding chain of a round
    steps: Steps = ()
    source: str = ""
    target: str = ""
    channel: str = ""
    purpose: int = LEARNING
    #: the bytes of the request, or of the whole round
    sent: int = 0
    received: int = 0
    answered: bool = True
    #: True if the step of the handler includes its waits for calls of its own
    delegates: bool = False
    #: a round's number from 1, and whether its calls are in the sample; for a cut, whether it hits rounds
    number: int = 0
    sampled: bool = False
    #: True for a round that waits for no particular client, as in `async`
    asynchronous: bool = False

    @property
    def ended(self) -> float:
        return self.began + self.seconds

    @staticmethod
    def parse(entry: Any) -> Period:
        """Convert an entry of a `CallLog`. Raises TypeError or ValueError if it is something else."""
        # an actor of a later version may add fields
        period = Period(**{name: value for name, value in dict(entry).items() if name in Period._fields})
        for name in (period.kind, period.source, period.target, period.channel):
            parse_name(name)
        for amount in (
            period.began,
            period.seconds,
            period.purpose,
            period.sent,
            period.received,
            period.number,
        ):
            parse_amount(amount)
        return period._replace(steps=parse_steps(period.steps))


def read_totals(folder: Path) -> dict[str, Any]:
    """Return the content of a run's `TOTALS`, which is empty for earlier releases. Raises ValueError."""
    file = folder / TOTALS
    if not exists(file):
        return {"format": FORMAT, "samples": 0, "processes": {}}
    try:
        totals = json.loads(file.read_bytes())
    except ValueError as error:  # it is not flushed, so a power cut can leave it empty
        raise ValueError(f"{file} is damaged: {error}") from error
    if not isinstance(totals, dict) or totals.get("format") != FORMAT:
        raise ValueError(f"{file} is damaged, or from a newer version of RoleML")
    return totals


def is_valid_export(actor: str, export: Any) -> bool:
    """Return True if an actor's answer is a result of `Account.export`. Another actor may send anything."""
    try:
        parse_name(export["process"])
        amounts = [export["count"], export["measuring_s"]]
        for entry in export["entries"]:
            Period.parse(entry)
        for partner, row in export["partners"].items():
            for name in partner.split("/", 2):
                parse_name(name)
            seconds = row.get("seconds", {})
            if not seconds.keys() <= set(PHASES):
                return False
            amounts += [row["sent"], row["received"], row["measured"], *seconds.values()]
            amounts += [row.get(name, 0) for name in ("calls", "unanswered", "longest_s", "reused")]
        for amount in amounts:
            parse_amount(amount)
        json.dumps(export)
        return bool(export["actor"] == actor and type(export["count"]) is int)
    except AttributeError, KeyError, TypeError, ValueError:
        return False


class AccountFiles:
    """The writer of `TOTALS` and `PERIODS`. It continues the files of an earlier recording. Thread-safe."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._lock = threading.Lock()
        self._totals = read_totals(folder)
        self._sampled_actors: set[str] = set()

    def known(self) -> dict[str, dict[str, int]]:
        """Return the number of entries that were written, by actor and then by process."""
        counts: dict[str, dict[str, int]] = {}
        with self._lock:
            for totals in self._totals["processes"].values():
                counts.setdefault(totals["actor"], {})[totals["process"]] = totals["count"]
        return counts

    def add(self, exports: Iterable[Mapping[str, Any]]) -> None:
        """Write results of `Account.export`, without the entries that are there already. Raises OSError."""
        with self._lock:
            processes = self._totals["processes"]
            entries = []
            has_changed = False
            for export in exports:
                totals = {name: value for name, value in export.items() if name != "entries"}
                key = f"{export['actor']}/{export['process']}"
                new = export["count"] - processes.get(key, {}).get("count", 0)
                if new < 0 or totals == processes.get(key) or not (export["count"] or export["partners"]):
                    continue
                if new:
                    entries += export["entries"][-new:]
                processes[key] = totals
                has_changed = True
            if has_changed:
                self._append(sorted(entries, key=lambda entry: entry["began"]))
                replace_text(self._folder / TOTALS, json.dumps(self._totals) + "\n", durable=False)

    def _append(self, entries: list[dict[str, Any]]) -> None:
        """Write the rounds, and other entries while the sample has room. Outages need a sampled call."""
        for entry in entries:
            if entry["kind"] != "outage":
                self._sampled_actors.update(
                    entry.get(end, "").partition("/")[0] for end in ("source", "target")
                )
        lines = []
        for entry in entries:
            if entry["kind"] == "outage" and entry.get("target") not in self._sampled_actors:
                continue
            if entry["kind"] != "round":
                self._totals["samples"] += 1
            if entry["kind"] == "round" or self._totals["samples"] < MOST_PERIODS:
                lines.append(entry)
            elif self._totals["samples"] == MOST_PERIODS:
                lines.append({"kind": "cut", "began": entry["began"], "seconds": 0, "sampled": True})
        with open_to_append(self._folder / PERIODS) as file:
            file.writelines(json.dumps(line) + "\n" for line in lines)
