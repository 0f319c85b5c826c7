"""The account of a run, as read from its folder."""

from __future__ import annotations

import json
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from roleml.library.recorder.accounts import PERIODS, TOTALS, Period, read_totals
from roleml.shared.accounting.notes import QUEUED, WAITING, Step


def actor_of(address: str) -> str:
    """Return the actor in an address such as "client1/trainer"."""
    return address.partition("/")[0]


def placed_steps(period: Period) -> Iterator[tuple[float, Step]]:
    """Yield each step of a call with the time at which it began."""
    began = period.began
    for step in period.steps:
        yield began, step
        began += step.seconds


@dataclass
class CalleeTimes:
    """The sums over all calls that one actor has got for the learning."""

    calls: int = 0
    longest_s: float = 0.0
    by_phase: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    @property
    def own_s(self) -> float:
        """The mean time of a call, without the waits for other actors or for a shared processor."""
        own = (seconds for phase, seconds in self.by_phase.items() if phase not in (QUEUED, WAITING))
        return sum(own) / self.calls


@dataclass(frozen=True)
class StoredAccount:
    """The accounts of all actors of a run. It is empty for a run of an earlier release."""

    #: all rounds, each with its deciding chain. Of a round that was repeated after a crash, the last attempt.
    rounds: Sequence[Period] = ()
    #: the sample of calls, work and outages, by their start
    samples: Sequence[Period] = ()
    #: the bytes for the learning by sender and receiver. The name "" stands for many further actors.
    links: Mapping[tuple[str, str], int] = field(default_factory=dict)
    callees: Mapping[str, CalleeTimes] = field(default_factory=dict)
    measured_bytes: int = 0
    measuring_s: float = 0.0

    @staticmethod
    def read(folder: Path) -> StoredAccount:
        """Read the account in a run's folder. Raises OSError, or ValueError if a file is damaged."""
        rounds = {}
        samples = []
        for period in sorted(_read_periods(folder / PERIODS), key=lambda period: period.began):
            if period.kind == "round":
                rounds[period.source, period.number] = period
            else:
                samples.append(period)
        links: Counter[tuple[str, str]] = Counter()
        callees: dict[str, CalleeTimes] = defaultdict(CalleeTimes)
        measured_bytes = 0
        measuring_s = 0.0
        try:
            for process in read_totals(folder)["processes"].values():
                measuring_s += process["measuring_s"]
                for address, row in process["partners"].items():
                    partner = actor_of(address)
                    links[process["actor"], partner] += row["sent"]
                    links[partner, process["actor"]] += row["received"]
                    measured_bytes += row["measured"]
                    times = callees[partner]
                    times.calls += row.get("calls", 0)
                    times.longest_s = max(times.longest_s, row.get("longest_s", 0.0))
                    for phase, seconds in row.get("seconds", {}).items():
                        times.by_phase[phase] += seconds
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"{folder / TOTALS} is damaged: {error!r}") from error
        called = {actor: times for actor, times in callees.items() if actor and times.calls}
        in_order = sorted(rounds.values(), key=lambda period: period.began)
        return StoredAccount(in_order, samples, +links, called, measured_bytes, measuring_s)


def _read_periods(file: Path) -> Iterator[Period]:
    """Yield the periods in a file, without a last line that is still being written."""
    if not file.exists():
        return
    with file.open(encoding="utf-8") as lines:
        for number, line in enumerate(lines, 1):
            try:
                if line.endswith("\n"):
                    yield Period.parse(json.loads(line))
            except (TypeError, ValueError) as error:
                raise ValueError(f"{file}:{number}: {error}") from error
