"""The digest of a record: all that a result needs of it. Each entry is looked at once, and is not kept."""

from __future__ import annotations

import math
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from roleml.core.context import RoleInstanceID
from roleml.library.caveats import Caveat, read_caveats
from roleml.library.recorder.entries import (
    CAVEATS,
    CHOSEN_STEP,
    PARTICIPANTS,
    PERSONAL_MODELS,
    SOLVER_END,
    STEPS,
    TOTAL_BYTES,
    TOTAL_SECONDS,
    UNTESTED,
    WORST_CLIENTS,
    Entry,
)
from roleml.library.recorder.progress import Progress, Tracker
from roleml.library.rounds.metrics import CLIENTS
from roleml.runs.natural_order import natural
from roleml.runs.pages.charts import Curve
from roleml.runs.reading.contributions import ContributionCounter
from roleml.runs.reading.curves import Curves
from roleml.shared.collections.nested import mapping_at

#: The maximum number of bars in a timeline.
MOST_BARS = 3000
#: A round lasts from one entry with participants to the next, and this time longer.
LATE_S = 0.25
#: The number of rounds by which the entries of a participant may be behind in the file.
_MOST_BEHIND = 100
#: An entry with one of these values tells of the run as a whole.
_OF_COORDINATORS = frozenset(
    (PARTICIPANTS, STEPS, CHOSEN_STEP, TOTAL_BYTES, UNTESTED, CAVEATS, SOLVER_END, PERSONAL_MODELS)
)


class Span(NamedTuple):
    """A piece of work that took `seconds`, and began at the time `begin`."""

    source: RoleInstanceID
    begin: float
    seconds: float


@dataclass(frozen=True)
class Share:
    """The participation of one role instance in a run: how often and how long it has worked."""

    source: RoleInstanceID
    times: int
    total_s: float
    longest_s: float
    #: the number of rounds for which it was selected, but logged nothing
    missing: int
    #: the number of rounds for which it was selected
    asked: int

    @property
    def mean_s(self) -> float:
        """The mean duration of one piece of this role's work in seconds, or 0 if it has logged none."""
        if self.times:
            return self.total_s / self.times
        return 0.0


class Testers(NamedTuple):
    """The actors behind the clients' scores of one round's model."""

    #: the actor with the worst value, by metric
    worst: Mapping[str, str]
    #: the actors that have not answered the last test
    missing: Sequence[str]


@dataclass(frozen=True)
class Digest:
    """The digest of the entries up to one moment."""

    curves: Sequence[Curve]
    #: the last ones
    spans: Sequence[Span]
    #: the slowest first
    shares: Sequence[Share]
    actors: frozenset[str]
    progress: Progress
    #: the role whose steps are those of the run, and the names of the numbers that it has logged
    role: str
    names: frozenset[str]
    #: the values of the chosen model's test, if that was logged
    tested: Mapping[str, Any]
    #: the first and the last moment of any work; empty without entries
    times: Sequence[float]
    #: the last logged value of this metric
    total_bytes: int | None = None
    total_seconds: float | None = None
    #: by round, which counts from 1
    testers: Mapping[int, Testers] = field(default_factory=dict)
    #: the merged updates by actor
    contributions: Mapping[str, int] = field(default_factory=dict)
    #: the curves with all steps, if the digester keeps them
    exact_curves: Curves | None = None
    #: the caveats that the coordinator has logged at the end of the run
    caveats: Sequence[Caveat] = ()
    #: True if a solver has ended because its weights have converged
    has_converged: bool = False
    #: the round of the clients' personal models, if the coordinator has logged it, as it does from 1.2.0 on
    personal_round: int | None = None

    @property
    def is_federated(self) -> bool:
        """True if the steps of the run are the rounds of one of the library's coordinators."""
        return self.progress.unit == "round" and "bytes" in self.names

    def testers_at(self, step: int | None) -> Testers:
        """Return the testers of a round's model, or those of the last measured one."""
        if step is None:
            step = max(self.testers, default=0)
        return self.testers.get(step, Testers({}, ()))


@dataclass
class _Participation:
    """The running counters of one role's working time, and of the rounds that it has missed."""

    times: int = 0
    total_s: float = 0.0
    longest_s: float = 0.0
    missing: int = 0
    asked: int = 0
    last_time: float = 0.0
    last_round_time: float = 0.0
    #: true after an entry, until it is asked. With a virtual clock, several rounds may have the same time.
    has_logged: bool = False
    #: begin and end of the rounds that count as missing, but whose entries may still follow
    awaited: list[tuple[float, float]] = field(default_factory=list)

    def add(self, time: float, seconds: float) -> None:
        """Count an entry that the role has logged at `time`, after working for `seconds`.

        A round that was counted as missed no longer is, if the entry falls into it.
        """
        self.last_time = time
        self.has_logged = True
        if seconds > 0:
            self.times += 1
            self.total_s += seconds
            self.longest_s = max(self.longest_s, seconds)
        if self.awaited:
            self.missing -= sum(begin < time <= end for begin, end in self.awaited)
            self.awaited = [(begin, end) for begin, end in self.awaited if time <= begin]

    def count_selection(self, begin: float, end: float) -> None:
        """Count a round from `begin` to `end` that selected the role: as missed, if it has logged nothing."""
        self.asked += 1
        if self.last_time < begin or (self.last_time == begin and not self.has_logged):
            self.missing += 1
            self.awaited = [*self.awaited[-_MOST_BEHIND:], (begin, end)]
        self.has_logged = False


class Digester:
    """An incremental summary of a run's logged entries."""

    def __init__(self, *, keeps_steps: bool = False, for_comparison: bool = False) -> None:
        """Start with the empty summary of a run that has logged nothing. See `Reader` for the arguments."""
        self._for_comparison = for_comparison
        self._curves = Curves(exact=keeps_steps or for_comparison, has_charts=not for_comparison)
        self._spans: deque[Span] = deque(maxlen=MOST_BARS)
        self._work: defaultdict[RoleInstanceID, _Participation] = defaultdict(_Participation)
        self._tracker = Tracker()
        self._tested: Entry | None = None
        self._total_bytes: int | None = None
        self._total_seconds: float | None = None
        self._testers: dict[int, Testers] = {}
        self._contributions = ContributionCounter()
        self._caveats: Sequence[Caveat] = ()
        self._has_converged = False
        self._personal_round: int | None = None
        self._began = math.inf
        self._ended = -math.inf
        self._digest: Digest | None = None

    def add(self, entries: Iterable[Entry]) -> Digest:
        """Process newly logged entries of a run, and return the summary of all entries so far."""
        for entry in entries:
            self._digest = None
            self._add(entry)
        self._digest = self._digest or self._build_digest()
        return self._digest

    def _add(self, entry: Entry) -> None:
        """Update the curves, the timeline and the participation counts with one logged entry."""
        seconds = entry.seconds
        self._began = min(self._began, entry.time - seconds)
        self._ended = max(self._ended, entry.time)
        self._curves.add(entry)
        if not _OF_COORDINATORS.isdisjoint(entry.values):
            self._add_findings(entry)
        elif self._for_comparison:
            return  # most entries are the clients', of which a comparison needs only the curves
        self._add_testers(entry)
        if CHOSEN_STEP in entry.values:
            self._tested = entry
            return
        if self._tested is not None and self._tested.source == entry.source:  # the run was continued
            self._tested = None
        self._tracker.add(entry)
        if isinstance(entry.values.get(TOTAL_BYTES), int):
            self._total_bytes = entry.values[TOTAL_BYTES]
        if isinstance(entry.values.get(TOTAL_SECONDS), float):
            self._total_seconds = entry.values[TOTAL_SECONDS]
        self._contributions.add(entry.step_number, entry.values)
        if seconds > 0:
            self._spans.append(Span(entry.source, entry.time - seconds, seconds))
        work = self._work[entry.source]
        work.add(entry.time, seconds)
        participants = entry.participants
        if participants:
            for member in participants:
                self._work[member].count_selection(work.last_round_time, entry.time + LATE_S)
            work.last_round_time = entry.time

    def _add_findings(self, entry: Entry) -> None:
        """Record the caveats, personal models and convergence that a coordinator's entry tells of."""
        if isinstance(entry.values.get(CAVEATS), list):
            found = [{"kind": each} if isinstance(each, str) else each for each in entry.values[CAVEATS]]
            self._caveats = list(dict.fromkeys([*self._caveats, *read_caveats(found)]))
        elif STEPS in entry.values and PARTICIPANTS in entry.values:  # the run begins, or is continued
            self._caveats = ()
            self._has_converged = False
            self._personal_round = None
        elif isinstance(number := mapping_at(entry.values, PERSONAL_MODELS).get("round"), int):
            self._personal_round = number
        elif SOLVER_END in entry.values:
            self._has_converged = True

    def _add_testers(self, entry: Entry) -> None:
        """Record who is behind an entry's scores. The last test counts for the round whose model it has."""
        step = entry.values.get(CHOSEN_STEP, entry.step)
        is_test = CHOSEN_STEP in entry.values or WORST_CLIENTS in entry.values or UNTESTED in entry.values
        if not is_test and PARTICIPANTS in entry.values:  # a secure sum hides the worst client
            is_test = any(name.startswith(CLIENTS) for name in entry.values)
        if not is_test or not isinstance(step, int):
            return
        worst = self._testers[step].worst if step in self._testers else {}
        missing = entry.values.get(UNTESTED)
        self._testers[step] = Testers(
            {**worst, **mapping_at(entry.values, WORST_CLIENTS)},
            list(map(str, missing)) if isinstance(missing, list) else (),
        )

    def _build_digest(self) -> Digest:
        """Return a snapshot of the curves, the timeline and the participation counts so far."""
        tested = self._tested.values if self._tested else {}
        shares = [
            Share(source, work.times, work.total_s, work.longest_s, work.missing, work.asked)
            for source, work in self._work.items()
            if work.times or work.asked
        ]
        role = self._tracker.role
        return Digest(
            self._curves.charts(),
            list(self._spans),
            sorted(shares, key=lambda share: (-share.mean_s, natural(str(share.source)))),
            frozenset(actor for actor, _ in self._work),
            self._tracker.now(),
            role,
            frozenset(self._curves.names_of(role)),
            tested,
            (self._began, self._ended) if self._began <= self._ended else (),
            self._total_bytes,
            self._total_seconds,
            dict(self._testers),
            self._contributions.by_actor(),
            self._curves if self._curves.is_exact else None,
            self._caveats,
            self._has_converged,
            self._personal_round,
        )
