"""A run in the Trace Event Format, which Perfetto opens: a process for each actor, and arrows for calls."""

from __future__ import annotations

import itertools
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from roleml.library.recorder.accounts import Period
from roleml.runs.account.stored import StoredAccount, actor_of, placed_steps
from roleml.runs.account.stragglers import decider_of
from roleml.shared.accounting.notes import COMPUTING, MEASUREMENT, OFFLINE, TRAINING, WAITING
from roleml.shared.units import precise_duration

Event = dict[str, Any]


def trace_of(account: StoredAccount, name_of: Callable[[str], str] = str) -> dict[str, Any]:
    """Return all rounds and the sampled calls as the content of a JSON file. `name_of` labels an actor."""
    periods = sorted([*account.rounds, *account.samples], key=lambda period: period.began)
    trace = _Trace(min((period.began for period in periods), default=0.0), name_of)
    for period in periods:
        if period.kind == "round":
            trace.add_round(period)
        elif period.kind == "call":
            trace.add_call(period)
        elif period.kind == "work":
            trace.add_handler(period)
        elif period.kind == "outage":
            trace.add_slice(period.target, "outages", OFFLINE, period, {})
    return {"traceEvents": trace.events, "displayTimeUnit": "ms"}


@dataclass
class _Track:
    """A row in Perfetto, which the format calls a thread. Its outermost slices must not overlap."""

    number: int
    free_us: int = 0


class _Trace:
    """The events of a trace. Add periods in the order of their starts."""

    def __init__(self, began: float, name_of: Callable[[str], str]) -> None:
        self.events: list[Event] = []
        self._began = began
        self._name_of = name_of
        self._numbers = itertools.count(1)
        self._processes: dict[str, int] = {}
        self._tracks: dict[tuple[str, str], list[_Track]] = {}

    def add_round(self, period: Period) -> None:
        """Add the slice of a round, with its deciding chain as an argument."""
        chain = [
            f"{self._name_of(step.actor) or 'others'}: {precise_duration(step.seconds)} {step.phase}"
            for step in period.steps
        ]
        args = {"bytes": period.sent, "decided by": self._name_of(decider_of(period)), "chain": chain}
        self.add_slice(actor_of(period.source), "rounds", f"round {period.number}", period, args)

    def add_call(self, period: Period) -> None:
        """Add a slice at the caller and one at the callee, with arrows for the request and the reply."""
        caller, _, role = period.source.partition("/")
        name = f"{period.channel} at {self._name_of(actor_of(period.target))}"
        args = {"request bytes": period.sent, "reply bytes": period.received, "counted": not period.purpose}
        asking = self.add_slice(caller, f"{role} calls", name, period, args)
        first, last = self.add_handler(period)
        # Perfetto draws an arrow from the end of one slice to the start of another.
        request = {**asking, "name": "request", "dur": 0, "args": {}}
        reply = {**request, "name": "reply", "ts": asking["ts"] + asking["dur"] - 1}
        self.events.append(request)
        self._add_arrow(request, first, request["ts"])
        if period.answered and asking["dur"] > 1:
            self.events.append(reply)
            self._add_arrow(last, reply, reply["ts"])

    def add_handler(self, period: Period) -> tuple[Event, Event]:
        """Add the callee's slice, with one for each phase inside it. Return the first and the last phase."""
        callee, _, role = period.target.partition("/")
        args = {"caller": period.source}
        whole = self.add_slice(callee, role or "events", period.channel or "measuring", period, args)
        phases = []
        for began, step in placed_steps(period):
            begin_us = self._microseconds(began)
            end_us = min(self._microseconds(began + step.seconds), whole["ts"] + whole["dur"])
            name = step.phase
            if step.actor != callee:
                name = f"{WAITING}: {self._name_of(step.actor) or 'others'} {step.phase}"
            elif period.delegates and name in (COMPUTING, TRAINING):
                name += f", or {WAITING} for its calls"
            if end_us > begin_us:
                phases.append({**whole, "name": name, "ts": begin_us, "dur": end_us - begin_us, "args": {}})
        self.events += phases
        phases = phases or [whole]
        return phases[0], phases[-1]

    def add_slice(self, actor: str, title: str, name: str, period: Period, args: dict[str, Any]) -> Event:
        """Add a period to the first free track of an actor that has this `title`, and return its event."""
        if actor not in self._processes:
            self._processes[actor] = next(self._numbers)
            self._add_name("process_name", self._name_of(actor), pid=self._processes[actor])
        process = self._processes[actor]
        begin_us = self._microseconds(period.began)
        tracks = self._tracks.setdefault((actor, title), [])
        track = next((track for track in tracks if track.free_us <= begin_us), None)
        if track is None:
            track = _Track(next(self._numbers))
            tracks.append(track)
            self._add_name("thread_name", title, pid=process, tid=track.number)
        track.free_us = max(self._microseconds(period.ended), begin_us + 1)
        category = "measurement" if period.purpose == MEASUREMENT else period.kind
        place = {"pid": process, "tid": track.number, "ts": begin_us, "dur": track.free_us - begin_us}
        self.events.append({"ph": "X", "name": name, "cat": category, **place, "args": args})
        return self.events[-1]

    def _add_arrow(self, source: Event, target: Event, time_us: int) -> None:
        """Add a flow between two slices that both include this time."""
        flow = {"name": "call", "cat": "flow", "id": next(self._numbers), "ts": time_us}
        self.events.append({**flow, "ph": "s", "pid": source["pid"], "tid": source["tid"]})
        self.events.append({**flow, "ph": "f", "bp": "e", "pid": target["pid"], "tid": target["tid"]})

    def _add_name(self, kind: str, name: str, **place: int) -> None:
        self.events.append({"ph": "M", "name": kind, "args": {"name": name}, **place})

    def _microseconds(self, time: float) -> int:
        return round((time - self._began) * 1e6)
