"""The plan of an open run, its figures, and the calculations between them. No I/O, and no clock."""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from benchmarks.rows import Row, at_most

#: The number of further sites that are always online, and do not fit the run.
IDLE_SITES = 5
#: The keys of a round's record with the asked clients whose update is not in the model.
_WITHOUT_UPDATE = ("lost", "late", "failed", "empty")


@dataclass(frozen=True)
class Plan:
    sites: int
    per_round: int
    rounds: int
    #: the most sites in the final test
    sample_size: int
    is_secure: bool
    #: the share of the online sites that others replace after each round; the longest online go first
    turnover: float
    #: a site vanishes in one of so many rounds
    vanish_every: int
    #: A site's bytes count after this time without work. With half of the interval of its check-ins, a short
    #: stay has its fair share of them.
    settle_s: float
    cold_starts: bool

    @property
    def names(self) -> list[str]:
        return [f"site{number}" for number in range(self.sites)]

    @property
    def idle_names(self) -> list[str]:
        return [f"idle{number}" for number in range(IDLE_SITES)]

    @property
    def online(self) -> int:
        return self.sites // 3

    def replaced_after(self, number: int) -> int:
        """Return the number of sites that leave after a round. Fractions carry over to the next round."""
        per_round = self.turnover * self.online
        return math.floor(number * per_round) - math.floor((number - 1) * per_round)


class Usage(NamedTuple):
    """The CPU time of a process so far, and its resident memory."""

    pid: int
    cpu_s: float
    memory_bytes: int


class Link(NamedTuple):
    """The open connections of a machine, and their bytes so far in both directions."""

    ports: frozenset[int]
    nbytes: int


def sites_with_update(entry: Mapping[str, Any]) -> set[str]:
    """Return the sites whose updates a round has used, given its line in the run's record."""
    left_out = {client for key in _WITHOUT_UPDATE for client in entry.get(key) or ()}
    return {client.partition("/")[0] for client in entry["participants"] if client not in left_out}


@dataclass
class QuietTraffic:
    """The bytes of sites that have had the same connections, and no process, for `settle_s` or longer."""

    settle_s: float
    nbytes: Counter[str] = field(default_factory=Counter)
    seconds: Counter[str] = field(default_factory=Counter)
    _links: Mapping[str, Link] = field(default_factory=dict)
    _at_s: float = 0.0
    _quiet_since_s: dict[str, float] = field(default_factory=dict)

    def add(self, at_s: float, links: Mapping[str, Link], active: Collection[str]) -> None:
        """Take a sample. The `active` sites have had a process at any time since the last one."""
        for name, link in links.items():
            before = self._links.get(name)
            if name in active or before is None or before.ports != link.ports:
                self._quiet_since_s[name] = at_s
            elif self._at_s - self._quiet_since_s[name] >= self.settle_s:
                self.nbytes[name] += link.nbytes - before.nbytes
                self.seconds[name] += at_s - self._at_s
        self._links = links
        self._at_s = at_s

    def total(self, names: Collection[str]) -> tuple[int, float]:
        """Return the bytes and the seconds of these sites together."""
        return sum(self.nbytes[name] for name in names), sum(self.seconds[name] for name in names)


@dataclass
class Figures:
    """All that was measured in one run. A value *per round* omits the first and the last round."""

    plan: Plan
    trained: int
    trained_latecomers: int
    vanished: int
    #: the sites that have been online at any time, and the processes that the run has started at sites
    joined: int
    started_processes: int
    accuracy: float
    simulated_accuracy: float
    model_bytes: int
    download_bytes_per_round: float
    server_cpu_s_per_round: float
    seconds_per_round: float
    most_run_queues: int
    #: for "idle" and "resting": the result of `QuietTraffic.total`
    quiet_traffic: dict[str, tuple[int, float]]
    #: the needs of the hub, the broker and the sites, by names that have the unit
    needs: dict[str, float]

    @property
    def title(self) -> str:
        return f"{'secure' if self.plan.is_secure else 'plain'}, {self.plan.sites:,} sites"


def _at_least(name: str, value: float, target: float, absolute: str) -> Row:
    return Row(name, value, f"at least {target:g}", value >= target, absolute, more_is_better=True)


def target_rows(run: Figures) -> Iterator[Row]:
    """Yield the measures of one run. The targets for the numbers of sites are those for the default sizes."""
    plan = run.plan
    yield _at_least(
        f"{run.title}: sites that have trained",
        run.trained,
        250,
        f"{plan.rounds} rounds of {plan.per_round}; {run.joined} sites were online at some time",
    )
    yield _at_least(
        f"{run.title}: of them, offline at the start",
        run.trained_latecomers,
        100,
        f"{run.vanished} sites vanished in mid-round; {run.started_processes} processes were started",
    )
    yield at_most(
        f"{run.title}: accuracy, distance from a simulation",
        round(abs(run.accuracy - run.simulated_accuracy), 6),
        0.02,
        f"{run.accuracy:.3f} and {run.simulated_accuracy:.3f}",
        comparable=False,
    )
    need = plan.per_round * run.model_bytes
    yield at_most(
        f"{run.title}: downloads in a round / the cohort's need",
        run.download_bytes_per_round / need,
        3,
        f"{run.download_bytes_per_round:,.0f} and {need:,} bytes, in {run.seconds_per_round:.1f} s",
    )
    for state, (nbytes, seconds) in run.quiet_traffic.items():
        name = f"{run.title}: bytes a second of a site that is {state}"
        if seconds:
            yield at_most(
                name, nbytes / seconds, 40, f"{nbytes:,} bytes in {seconds:,.0f} s of all such sites"
            )
        else:
            yield at_most(name, math.nan, 40, f"no site was {state} for more than {plan.settle_s:g} s")


def growth_rows(large: Figures, small: Figures) -> Iterator[Row]:
    """Yield the costs of a run that must not grow with its fleet."""
    yield at_most(
        f"{large.title} / {small.plan.sites}: CPU time of the server in a round",
        large.server_cpu_s_per_round / small.server_cpu_s_per_round,
        1.5,
        f"{large.server_cpu_s_per_round:.2f} s and {small.server_cpu_s_per_round:.2f} s",
    )
    yield at_most(
        f"{large.title} / {small.plan.sites}: the most queues of the run",
        large.most_run_queues / small.most_run_queues,
        1.5,
        f"{large.most_run_queues} and {small.most_run_queues}",
    )


def need_rows(run: Figures) -> Iterator[Row]:
    for name, value in run.needs.items():
        yield Row(f"{run.title}: {name}", value, comparable=False)
