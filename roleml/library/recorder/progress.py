"""The progress of a run, derived from the metrics that roles log and from the reports of actors.

Any application has progress. The more its roles log, the more there is to see: who is busy, steps, metrics,
and with the value `steps` (the planned number of steps) the time left.
"""

from __future__ import annotations

import re
import sys
import threading
import time
from bisect import bisect_left
from collections import defaultdict, deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, NamedTuple, TextIO

from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.context import RoleInstanceID
from roleml.library.recorder.entries import (
    CHOSEN_STEP,
    MOST_STEPS,
    NOT_SCORES,
    OF_THE_WORK,
    PARTICIPANTS,
    STEPS,
    Entry,
    is_client_count,
    leading_role,
)
from roleml.shared.collections.nested import value_at
from roleml.shared.intervals import ENDS
from roleml.shared.printable import LONGEST_TITLE, encodable, printable, shortened
from roleml.shared.running_passes import PassState
from roleml.shared.units import duration, some_of

#: The number of metrics to show. Others are in the record.
MOST_METRICS = 3
#: The number of last steps to remember for each role.
_KEPT_STEPS = 64
_KEPT_WARNINGS = 100
_MOST_NEW = 1000
#: A step that takes longer than this shows its batches. A log gets such a line once in `BATCHES_S` at most.
LONG_STEP_S = 2.0
BATCHES_S = 10.0


class Step(NamedTuple):
    """A step of the whole run. If several actors log it, the metrics are their means."""

    number: float
    metrics: Mapping[str, float]
    seconds: float
    #: the names of the actors that took part, if they were logged
    participants: Sequence[str]

    @property
    def scores(self) -> dict[str, float]:
        """The metrics that a display shows: all except intervals, and the counts of clients and samples."""
        return {
            name: value
            for name, value in self.metrics.items()
            if name not in NOT_SCORES and not name.endswith(ENDS) and not is_client_count(name, self.metrics)
        }


class Member(NamedTuple):
    """An actor that works for the run."""

    name: str
    busy: bool
    #: the first metric that it logged last
    metric: float | None


@dataclass(frozen=True)
class Progress:
    """The state of a run at one moment."""

    elapsed_s: float
    #: `round` if there are participants, and `step` otherwise
    unit: str = "step"
    #: the number of the last step that was completed
    done: float = 0
    total: float | None = None
    left_s: float | None = None
    #: the last steps, the oldest first
    steps: Sequence[Step] = ()
    members: Sequence[Member] = ()
    finished: bool = False
    #: the first different warnings in the logs of a simulation
    warnings: Sequence[str] = ()
    #: some of the steps before `steps`, evenly spread
    earlier: Sequence[Step] = ()
    #: the time of a virtual clock; `elapsed_s` and `left_s` are always real
    simulated_s: float | None = None
    #: during a long step, a text such as `client2 training: batch 12/80, 0:41 left`
    batches: str = ""
    #: lines such as `north: sending, 5 of 12 MB, 0.25 Mbit/s, 4 min left`
    transfers: Sequence[str] = ()

    @property
    def simulated(self) -> str:
        """The time of a virtual clock, such as `3.5 h simulated`, or an empty string."""
        return "" if self.simulated_s is None else f"{duration(self.simulated_s)} simulated"

    def curve(self, metric: str, most: int) -> list[float]:
        """Return up to `most` values of a metric, evenly spread from the run's first step to its last."""
        steps = [step for step in (*self.earlier, *self.steps) if metric in step.metrics]
        if len(steps) > most:
            numbers = [step.number for step in steps]
            wanted = (numbers[0] + (numbers[-1] - numbers[0]) * i / (most - 1) for i in range(most - 1))
            steps = [*(steps[bisect_left(numbers, each)] for each in wanted), steps[-1]]
        return [step.metrics[metric] for step in steps]

    @property
    def metrics(self) -> list[str]:
        """The names of the metrics, in the order in which they are logged."""
        return list(dict.fromkeys(name for step in self.steps for name in step.metrics))

    @property
    def scores(self) -> list[str]:
        """The names of the metrics that a display shows: see `Step.scores`."""
        return list(dict.fromkeys(name for step in self.steps for name in step.scores))

    @property
    def position(self) -> str:
        """How far the run is, such as `round 3/10`. Empty if no role logs steps."""
        if not self.steps and self.total is None:
            return ""
        return f"{self.unit} {self.done:.10g}" + ("" if self.total is None else f"/{self.total:.10g}")

    def some_members(self, number: int) -> list[Member]:
        """Return up to this number of members, in their order. Busy ones are preferred."""
        busy = [i for i, member in enumerate(self.members) if member.busy][:number]
        chosen = list(dict.fromkeys([*busy, *range(len(self.members))[:number]]))[:number]
        return [self.members[i] for i in sorted(chosen)]

    def __str__(self) -> str:
        """Return the progress in one line, as for a log."""
        measured = next((step for step in reversed(self.steps) if step.metrics), None)
        last = measured.scores if measured else {}
        is_starting = self.total and not (self.done or self.steps or self.finished)
        parts = [
            f"first {self.unit} in progress" if is_starting else self.position,
            *(f"{title_of(name)} {value:.4g}" for name, value in list(last.items())[:MOST_METRICS]),
            f"(from {self.unit} {measured.number:.10g})"
            if measured and measured is not self.steps[-1]
            else "",
            self.simulated,
            f"{clock(self.elapsed_s)} elapsed",
            "" if self.left_s is None or self.finished else f"{clock(self.left_s)} left",
            self.batches and f"({self.batches})",
            *(f"({line})" for line in self.transfers),
        ]
        return "  ".join(filter(None, parts))


def title_of(metric: str) -> str:
    """Return a metric's name for a display: `val_own_loss` becomes "val_loss (local models)"."""
    return re.sub(r"^(val_|test_|)own_(.+)", r"\1\2 (local models)", shortened(metric, LONGEST_TITLE))


def clock(seconds: float) -> str:
    """Return a duration as minutes and seconds, with hours if there are any."""
    minutes, rest = divmod(round(seconds), 60)
    hours, minutes = divmod(minutes, 60)
    return f"{hours}:{minutes:02}:{rest:02}" if hours else f"{minutes}:{rest:02}"


OnProgress = Callable[[Progress], object]


@dataclass
class _Logged:
    """The entries of all roles with one name."""

    sources: set[str] = field(default_factory=set)
    #: the entries of each step, by actor
    steps: dict[float, dict[str, Entry]] = field(default_factory=dict)
    #: the last step of each actor
    last: dict[str, float] = field(default_factory=dict)
    total: float | None = None
    in_rounds: bool = False
    #: the steps that have not changed since they were summed up
    summed: dict[float, Step] = field(default_factory=dict)
    #: every `stride`-th of the steps that were dropped, and the number of all of them
    earlier: list[Step] = field(default_factory=list)
    stride: int = 1
    dropped: int = 0

    def add(self, entry: Entry) -> None:
        actor = entry.source.actor_name
        before = self.last.get(actor, 0)
        step = before + 1 if entry.step_number is None else entry.step_number
        if step < before:  # a new run
            self.steps.clear()
            self.earlier = [each for each in self.earlier if each.number < step]
        self.last[actor] = step
        self.sources.add(actor)
        entries = self.steps.setdefault(step, {})
        earlier = entries.get(actor)  # a role may log the values of a step in several calls
        entries[actor] = entry._replace(values={**earlier.values, **entry.values}) if earlier else entry
        self.summed.pop(step, None)
        if len(self.steps) > 2 * _KEPT_STEPS:
            self._drop_old_steps()
        if STEPS in entry.values:
            self.total = dict(entry.numbers()).get(STEPS, self.total)
        self.in_rounds = self.in_rounds or PARTICIPANTS in entry.values or entry.begins_rounds

    def _drop_old_steps(self) -> None:
        for number in sorted(self.steps)[:-_KEPT_STEPS]:
            entries = self.steps.pop(number)
            if self.dropped % self.stride == 0 and (not self.earlier or self.earlier[-1].number < number):
                self.earlier.append(self.summed.get(number) or _step(number, entries))
            self.dropped += 1
            if len(self.earlier) > _KEPT_STEPS:
                self.earlier, self.stride = self.earlier[::2], 2 * self.stride

    def last_steps(self) -> list[Step]:
        numbers = sorted(self.steps)
        self.summed = {each: self.summed.get(each) or _step(each, self.steps[each]) for each in numbers}
        return list(self.summed.values())


class Tracker:
    """Collects entries and reports, and derives the progress from them. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._began_s = time.monotonic()
        self._arrived_s = self._began_s
        self._roles: defaultdict[str, _Logged] = defaultdict(_Logged)
        self._new: deque[Entry] = deque()
        self._actors: set[str] = set()
        self._busy: set[str] = set()
        self._warnings: dict[str, None] = {}
        #: Thousands of members are shown again and again, so only those that have changed are made anew.
        self._shown: dict[str, Member] = {}
        self._shown_of: object = None
        self._changed: set[str] = set()
        self._latest: dict[str, Entry] = {}
        self._passes: list[PassState] = []
        self._transfers: Sequence[str] = ()
        #: the last completed step, and the elapsed time at which it was first seen
        self._step_seen: tuple[float, float] = (0, 0.0)

    def begin(self) -> None:
        """Count the time from now."""
        self._began_s = time.monotonic()

    def expect(self, source: RoleInstanceID) -> None:
        """Expect metrics of a role instance."""
        with self._lock:
            self._roles[source.instance_name].sources.add(source.actor_name)

    def add(self, entry: Entry) -> None:
        """Add metrics that were logged now."""
        self._new.append(entry)  # many at once take much less time
        self._arrived_s = time.monotonic()
        if len(self._new) > _MOST_NEW:
            with self._lock:
                self._take_new()

    def _take_new(self) -> None:
        for _ in range(len(self._new)):
            entry = self._new.popleft()
            if CHOSEN_STEP not in entry.values:
                actor, role = entry.source
                self._roles[role].add(entry)
                self._latest[actor] = entry
                self._busy.add(actor)
                self._changed.add(actor)

    def update(self, reports: Mapping[str, Mapping[str, Any]]) -> None:
        """Use new reports of all actors. They show who is busy."""
        working = {name: _own_roles(report) for name, report in reports.items()}
        self.set_actors(name for name, roles in working.items() if roles)
        self.set_busy(name for name, roles in working.items() if any(role["executing"] for role in roles))
        self.set_passes(each for name, report in reports.items() for each in _passes_in(name, report))

    def set_passes(self, passes: Iterable[PassState]) -> None:
        """Set the trainings and tests that are reading batches."""
        self._passes = [each for each in passes if each.batch]

    def set_transfers(self, lines: Iterable[str]) -> None:
        """Set the lines that describe slow transfers."""
        self._transfers = tuple(lines)

    def set_actors(self, names: Iterable[str]) -> None:
        """Set the actors that work for the run. They are its members as long as there are no metrics."""
        with self._lock:
            self._actors, self._shown_of = set(names), None

    def set_busy(self, names: Iterable[str]) -> None:
        """Set the actors that are busy."""
        with self._lock:
            self._take_new()
            before, self._busy = self._busy, set(names)
            self._changed |= before ^ self._busy

    def warn(self, text: str) -> None:
        """Add a warning."""
        if len(self._warnings) < _KEPT_WARNINGS:  # without the lock, since a finaliser may log under it
            self._warnings[text] = None

    def now(self, *, finished: bool = False) -> Progress:
        """Return the current progress."""
        with self._lock:
            self._take_new()
            elapsed_s = time.monotonic() - self._began_s
            leading = self._roles.get(self._leading())
            members, warnings = self._members(leading), tuple(self._warnings.copy())
            transfers = () if finished else self._transfers
            if leading is None:
                return Progress(
                    elapsed_s, members=members, finished=finished, warnings=warnings, transfers=transfers
                )
            done = min(leading.last.values())  # all actors have completed this step
            steps = [step for step in leading.last_steps() if step.metrics or step.seconds]
            return Progress(
                elapsed_s,
                unit="round" if leading.in_rounds else "step",
                done=done,
                total=leading.total,
                left_s=self._left_s(leading, done),
                steps=steps[-_KEPT_STEPS:],
                earlier=[*leading.earlier, *steps[:-_KEPT_STEPS]],
                members=members,
                warnings=warnings,
                finished=finished,
                batches="" if finished else self._describe_passes(done, elapsed_s),
                transfers=transfers,
            )

    def _describe_passes(self, done: float, elapsed_s: float) -> str:
        """Describe the pass that will end last, if the step after `done` is a long one."""
        if done != self._step_seen[0]:
            self._step_seen = done, elapsed_s
        passes = self._passes
        if not passes or elapsed_s - self._step_seen[1] < LONG_STEP_S:
            return ""
        last = max(passes, key=attrgetter("left_s", "actor"))
        text = f"{last.actor} {last.activity}: batch {last.batch}"
        if last.batches:
            text += f"/{last.batches}"
        if last.left_s:
            text += f", {clock(last.left_s)} left"
        if len(passes) > 1:
            text += f"; {len(passes) - 1} more still working"
        return text

    @property
    def role(self) -> str:
        """The name of the roles whose steps are those of the run. Empty without entries."""
        with self._lock:
            self._take_new()
            return self._leading()

    def _leading(self) -> str:
        logged = {name: role.sources for name, role in self._roles.items() if role.steps}
        in_rounds = {name for name, role in self._roles.items() if role.in_rounds}
        return leading_role(logged, in_rounds)

    def _left_s(self, role: _Logged, done: float) -> float | None:
        first = min(role.steps)
        if role.total is None or done <= first or done not in role.steps:
            return None
        times = [max(entry.time for entry in role.steps[number].values()) for number in (first, done)]
        pace_s = (times[1] - times[0]) / (done - first)
        return max(0.0, pace_s * (role.total - done) - (time.monotonic() - self._arrived_s))

    def _members(self, leading: _Logged | None) -> list[Member]:
        shown_of = [(role is leading, len(role.sources)) for role in self._roles.values()]
        if shown_of != self._shown_of:
            others = {name for role in self._roles.values() if role is not leading for name in role.sources}
            names = self._actors if leading is None else others or leading.sources
            ordered = sorted(sorted(names), key=len)  # client2 before client10
            self._shown = {name: self._shown.get(name) or Member(name, False, None) for name in ordered}
            self._changed.update(self._latest, self._busy)
            self._shown_of = shown_of
        self._shown.update({name: self._member(name) for name in self._changed if name in self._shown})
        self._changed.clear()
        return list(self._shown.values())

    def _member(self, name: str) -> Member:
        return Member(name, name in self._busy, next(iter(_metrics(self._latest.get(name)).values()), None))


def _passes_in(actor: str, report: Mapping[str, Any]) -> list[PassState]:
    """Return the well-formed passes in an actor's report. Another implementation may report none."""
    passes = []
    reported = report.get("passes")
    for each in reported if isinstance(reported, list) else ():
        activity, *numbers = (value_at(each, name) for name in PassState._fields[1:])
        if activity in ("training", "testing") and all(
            isinstance(number, int | float) and 0 <= number < MOST_STEPS for number in numbers
        ):
            passes.append(PassState(actor, activity, *numbers))
    return passes


def _own_roles(report: Mapping[str, Any]) -> list[Mapping[str, Any]]:
    return [role for name, role in report["roles"].items() if name != NATIVE_ROLE_NAME]


def _metrics(entry: Entry | None) -> dict[str, float]:
    return {} if entry is None else {k: value for k, value in entry.numbers() if k not in OF_THE_WORK}


def _step(number: float, entries: Mapping[str, Entry]) -> Step:
    found: dict[str, list[float]] = {}
    for entry in entries.values():
        for name, value in _metrics(entry).items():
            found.setdefault(name, []).append(value)
    means = {name: sum(values) / len(values) for name, values in found.items()}
    seconds = max(entry.seconds for entry in entries.values())
    actors = {member.actor_name for entry in entries.values() for member in entry.participants}
    return Step(number, means, seconds, sorted(actors, key=lambda name: (len(name), name)))


#: The shortest time between two lines, and after a line, the time until a line without any news. Both are
#: also a share of the time that the run has taken, so that a long run has a readable log.
LEAST_S, LEAST_SHARE = 1.0, 0.02
SILENCE_S, SILENCE_SHARE = 60.0, 0.1


class PlainDisplay:
    """A display that prints a line for each step, but not more than one per second."""

    def __init__(self, stream: TextIO | None = None) -> None:
        self._stream = stream
        self._shown = ""
        self._shown_s = 0.0

    def __call__(self, progress: Progress) -> None:
        since_s, news = progress.elapsed_s - self._shown_s, progress.position != self._shown
        due = news and since_s >= max(LEAST_S, LEAST_SHARE * progress.elapsed_s)
        has_details = progress.batches or progress.transfers
        if has_details and since_s >= max(BATCHES_S, LEAST_SHARE * progress.elapsed_s):
            due = True
        silent = since_s >= max(SILENCE_S, SILENCE_SHARE * progress.elapsed_s)
        if due or (news and progress.finished) or (silent and not progress.finished):
            self._shown, self._shown_s = progress.position, progress.elapsed_s
            line = str(progress)
            if silent and not (news or has_details):
                line += f"  ({_describe_activity(progress.members)})"
            stream = self._stream or sys.stderr
            print(encodable(printable(line), stream), file=stream, flush=True)


def _describe_activity(members: Sequence[Member]) -> str:
    """Return who is busy during a long step."""
    busy = [member.name for member in members if member.busy]
    return f"still working: {some_of(busy)}" if busy else "waiting"
