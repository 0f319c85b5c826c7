"""The account of a run, as read from its folder."""

from __future__ import annotations

import json
from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from roleml.library.recorder.accounts import PERIODS, TOTALS, Period, read_totals
from roleml.runs.place import HUB_ROLES
from roleml.shared.accounting.notes import OFFLINE, QUEUED, UNANSWERED, WAITING, Step
from roleml.shared.paths import exists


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
    """The sums over the calls for the learning that one actor has got, or one of its channels."""

    calls: int = 0
    #: the number of those that their callers have given up
    unanswered: int = 0
    longest_s: float = 0.0
    #: the seconds of the answered calls
    by_phase: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    #: for an actor, the same sums for each of its channels
    channels: dict[str, CalleeTimes] = field(default_factory=dict)

    def add(self, row: Mapping[str, Any]) -> None:
        """Add the totals that one caller has stored for a channel."""
        self.calls += row["calls"]
        self.unanswered += row.get("unanswered", 0)
        self.longest_s = max(self.longest_s, row.get("longest_s", 0.0))
        for phase, seconds in row.get("seconds", {}).items():
            self.by_phase[phase] += seconds

    def means(self) -> dict[str, float]:
        """Return the mean seconds of an answered call by phase. Without any, return the longest wait."""
        answered = self.calls - self.unanswered
        if answered <= 0:
            return {UNANSWERED: self.longest_s}
        return {phase: seconds / answered for phase, seconds in self.by_phase.items()}

    def own_means(self) -> dict[str, float]:
        """Return an actor's seconds by phase for one call of each channel, without its waits for others."""
        own: dict[str, float] = defaultdict(float)
        for channel in self.channels.values():
            for phase, seconds in channel.means().items():
                if phase == UNANSWERED:  # calls wait for a silent actor at the same time
                    own[phase] = max(own[phase], seconds)
                elif phase not in (QUEUED, WAITING):
                    own[phase] += seconds
        return own

    @property
    def own_s(self) -> float:
        """The sum of `own_means`."""
        return sum(self.own_means().values())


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
                    measured_bytes += row["measured"] - row.get("reused", 0)
                    if row.get("calls") and HUB_ROLES.isdisjoint(address.split("/")[1:2]):
                        channel = address.rpartition("/")[2]
                        callees[partner].add(row)
                        callees[partner].channels.setdefault(channel, CalleeTimes()).add(row)
        except (AttributeError, KeyError, TypeError) as error:
            raise ValueError(f"{folder / TOTALS} is damaged: {error!r}") from error
        called = {actor: times for actor, times in callees.items() if actor and times.calls}
        in_order = sorted(rounds.values(), key=lambda period: period.began)
        outages = _outages_by_actor(samples)
        in_order = [_with_outages(period, outages) for period in in_order]
        return StoredAccount(in_order, samples, +links, called, measured_bytes, measuring_s)

    def without_rests(self, absences: Iterable[Sequence[Any]]) -> StoredAccount:
        """Return the account of an open run with only the true outages of its sites.

        A site that rests has no process, which its server has recorded as an outage too. So an outage only
        counts if it has cut a call short. `absences` are those that the hub has seen: see `SITE_ABSENCES`.
        """
        unanswered = defaultdict(list)
        for period in self.samples:
            if period.kind == "call" and not period.answered:
                unanswered[actor_of(period.target)].append(period)
        samples = [
            period
            for period in self.samples
            if period.kind != "outage"
            or any(call.began <= period.began <= call.ended for call in unanswered[period.target])
        ]
        samples += [Period("outage", began, ended - began, target=site) for site, began, ended in absences]
        return replace(self, samples=sorted(samples, key=lambda period: period.began))


def _outages_by_actor(samples: Sequence[Period]) -> dict[str, list[tuple[float, float]]]:
    """Return the start and end of each actor's outages in order. Several actors may have seen the same."""
    outages: dict[str, list[tuple[float, float]]] = {}
    for period in samples:
        if period.kind == "outage":
            own = outages.setdefault(period.target, [])
            if own and period.began <= own[-1][1]:
                own[-1] = (own[-1][0], max(own[-1][1], period.ended))
            else:
                own.append((period.began, period.ended))
    return outages


def _with_outages(period: Period, outages: Mapping[str, Sequence[tuple[float, float]]]) -> Period:
    """Return a round in which a missing answer is explained by an outage that its caller could not see."""
    explained = {step.actor for step in period.steps if step.phase == OFFLINE}
    steps = []
    for began, step in placed_steps(period):
        offline_s = 0.0
        if step.phase == UNANSWERED and step.actor not in explained:
            own = outages.get(step.actor, ())
            ended = began + step.seconds
            first = bisect_right(own, began, key=lambda outage: outage[1])
            last = bisect_right(own, ended, key=lambda outage: outage[0])
            offline_s = sum(min(up, ended) - max(down, began) for down, up in own[first:last])
        if offline_s < step.seconds:
            steps.append(step._replace(seconds=step.seconds - offline_s))
        if offline_s > 0:
            steps.append(step._replace(phase=OFFLINE, seconds=offline_s))
    return period._replace(steps=tuple(steps))


def _read_periods(file: Path) -> Iterator[Period]:
    """Yield the periods in a file, without a last line that is still being written."""
    if not exists(file):
        return
    with file.open(encoding="utf-8") as lines:
        for number, line in enumerate(lines, 1):
            try:
                if line.endswith("\n"):
                    yield Period.parse(json.loads(line))
            except (TypeError, ValueError) as error:
                raise ValueError(f"{file}:{number}: {error}") from error
