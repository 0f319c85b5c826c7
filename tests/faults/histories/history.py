"""The merged logs of one history. All its processes share the machine's clock."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from types import SimpleNamespace

from tests.faults.histories.schedule import BROKER, ENDING_FAULTS

#: A line of a log. It has a `time`, a `what`, mostly a `process`, and the facts of its kind.
Entry = SimpleNamespace


def actor_of(name: str) -> str:
    """Return the actor of a process such as `a2`, or of a call or event such as `a2-17`."""
    return name[0]


@dataclass
class Call:
    """Everything that has happened to a call, for one of its callees."""

    request: Entry
    is_accepted: bool = False
    is_cancelled: bool = False
    starts: list[Entry] = field(default_factory=list)
    ends: list[Entry] = field(default_factory=list)

    @property
    def is_task(self) -> bool:
        return "task" in self.request.kind

    @property
    def actors(self) -> str:
        return actor_of(self.request.process) + self.request.callee

    def __str__(self) -> str:
        return f"{self.request.kind} {self.request.id} to {self.request.callee}"


class History:
    """Log entries in the order of time. `history["emit"]` lists those of one kind."""

    def __init__(self, entries: Iterable[dict]) -> None:
        self._entries = defaultdict(list)
        for entry in sorted(entries, key=lambda entry: entry["time"]):
            self._entries[entry["what"]].append(Entry(**entry))

    @staticmethod
    def read(folder: Path) -> History:
        lines = [line for file in folder.glob("*.jsonl") for line in file.read_text().splitlines(True)]
        return History(json.loads(line) for line in lines if line.endswith("\n"))

    def __getitem__(self, what: str) -> list[Entry]:
        return self._entries[what]

    @cached_property
    def calls(self) -> list[Call]:
        """The calls in the order of sending."""
        calls = {(entry.id, entry.callee): Call(entry) for entry in self["call"]}

        def entries_with_calls(what: str) -> list[tuple[Entry, Call]]:
            known = (
                entry for entry in self[what] if (entry.id, entry.callee) in calls
            )  # logs may be growing
            return [(entry, calls[entry.id, entry.callee]) for entry in known]

        for _, call in entries_with_calls("accepted"):
            call.is_accepted = True
        for _, call in entries_with_calls("cancel"):
            call.is_cancelled = True
        for entry, call in entries_with_calls("start"):
            call.starts.append(entry)
        for entry, call in entries_with_calls("end"):
            call.ends.append(entry)
        return list(calls.values())

    def start_time(self, process: str) -> float:
        """Return when a process began to run its role, or infinity if it never did."""
        return next((entry.time for entry in self["up"] if entry.process == process), math.inf)

    def end_time(self, process: str) -> float:
        """Return when a process was told to end or has exited, or infinity if it has lived to the end."""
        ends = [fault for fault in self["fault"] if fault.kind in ENDING_FAULTS] + self["exit"]
        return min((entry.time for entry in ends if entry.process == process), default=math.inf)

    def is_alive(self, process: str) -> bool:
        return self.end_time(process) == math.inf

    def processes_of(self, actor: str) -> list[str]:
        return [entry.process for entry in self["up"] if actor_of(entry.process) == actor]

    def faults_of(self, victim: str) -> list[Entry]:
        """Return the faults of an actor, or of the broker."""
        return [fault for fault in self["fault"] if fault.victim == victim]

    def has_disturbed_link(self, actor: str) -> bool:
        """Return True if anything but the end of its process has held up an actor's connections."""
        faults = self.faults_of(actor) + self.faults_of(BROKER)
        return any(fault.kind not in ENDING_FAULTS for fault in faults)
