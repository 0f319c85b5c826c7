"""The bounded record of one actor's calls: complete totals, each round, and a sample of single calls."""

from __future__ import annotations

import time
from collections import defaultdict, deque
from itertools import islice
from typing import Any

from roleml.shared.accounting.notes import MEASUREMENT, Steps
from roleml.shared.accounting.scopes import Call

#: The number of channels with totals of their own. Further ones are added up, under an empty name.
MOST_PARTNERS = 50_000
#: The sample has the first callees, and as many again that have decided a round.
SAMPLED_CALLEES = 32
#: the number of single calls and periods that an actor records
MOST_SAMPLES = 5000
#: the number of entries that an actor keeps for a recorder to fetch
_MOST_ENTRIES = 20_000
_OTHERS = ("", "", "")


class _Totals:
    """The sums over the calls or events of one channel of another actor. `seconds` has answered calls."""

    __slots__ = ("calls", "longest_s", "measured", "received", "seconds", "sent", "unanswered")

    def __init__(self) -> None:
        self.calls = self.unanswered = self.sent = self.received = self.measured = 0
        self.longest_s = 0.0
        self.seconds: defaultdict[str, float] = defaultdict(float)


class CallLog:
    """The record of one process of an actor. Its account's lock guards it.

    Args:
        process: a name that no other process has.
        most_outside_rounds: the size of the sample for calls that no coordinator's round has caused.
    """

    def __init__(self, process: str, most_outside_rounds: int) -> None:
        self.process = f"{process}-{time.time():.0f}"
        self.measuring_s = 0.0
        self._most_outside_rounds = most_outside_rounds
        self._epoch_s = time.time() - time.monotonic()
        self._totals: dict[tuple[str, str, str], _Totals] = {}
        self._entries: deque[dict[str, Any]] = deque(maxlen=_MOST_ENTRIES)
        self._count = self._samples = self._outages = 0
        #: the actors whose calls are in the sample
        self.callees: set[str] = set()
        self._cuts: set[bool] = set()

    def admit(self, callee: str, *, in_round: bool, has_decided: bool = False) -> bool:
        """Give a call of this actor a place in the sample, or return False if it gets no place."""
        if self._samples >= (MOST_SAMPLES if in_round else self._most_outside_rounds):
            if in_round not in self._cuts:
                self._cuts.add(in_round)
                self.add_entry("cut", time.monotonic(), 0.0, sampled=in_round)
            return False
        if callee not in self.callees:
            if len(self.callees) < SAMPLED_CALLEES * (1 + has_decided):
                self.callees.add(callee)
            elif not has_decided:
                return False
        self._samples += 1
        return True

    def totals_of(self, partner: tuple[str, str, str]) -> _Totals:
        """Return the totals for a channel, given as its actor, role and name."""
        totals = self._totals.get(partner)
        if totals is None:
            if len(self._totals) >= MOST_PARTNERS:
                partner = _OTHERS
            totals = self._totals.setdefault(partner, _Totals())
        return totals

    def add_bytes(self, partner: tuple[str, str, str], purpose: int, sent: int, received: int) -> None:
        """Count the payloads that this actor has sent to a channel, and received from it."""
        if purpose:
            self.totals_of(_OTHERS).measured += sent + received
        else:
            totals = self.totals_of(partner)
            totals.sent += sent
            totals.received += received

    def add_ended(self, call: Call) -> None:
        """Add the times of a call to its callee's totals, and the call to the sample if it belongs there."""
        if call.request.sampled:
            self.add_sample(call)
        if call.request.purpose == MEASUREMENT or call.is_control:
            return
        totals = self.totals_of((*call.target, call.channel))
        totals.calls += 1
        totals.longest_s = max(totals.longest_s, call.ended_s - call.began_s)
        if call.reply is None:
            totals.unanswered += 1
        else:
            call.add_seconds_to(totals.seconds)

    def add_sample(self, call: Call) -> None:
        """Record a single call that has ended."""
        self.add_entry(
            "call",
            call.began_s,
            call.ended_s - call.began_s,
            call.steps(nested=not call.request.sampled),  # else the callee records its own calls
            source="/".join(call.source),
            target="/".join(call.target),
            channel=call.channel,
            purpose=call.request.purpose,
            sent=call.request.nbytes,
            received=call.reply_bytes,
            answered=call.reply is not None,
            delegates=call.request.sampled and bool(call.reply and call.reply.chain),
        )

    def add_outage(self, actor: str, began_s: float, ended_s: float) -> None:
        """Record that an actor was offline, unless there are too many such entries."""
        if self._outages < self._most_outside_rounds and ended_s > began_s:
            self._outages += 1
            self.add_entry("outage", began_s, ended_s - began_s, target=actor)

    def add_entry(self, kind: str, began_s: float, seconds: float, steps: Steps = (), **details: Any) -> None:
        """Record a period that began at a value of `time.monotonic`. `Period` describes the fields."""
        rows = [
            [actor, phase, round(spent, 6), channel] for actor, phase, spent, channel in steps if spent > 0
        ]
        began = round(self._epoch_s + began_s, 6)
        self._count += 1
        self._entries.append(
            {"kind": kind, "began": began, "seconds": round(seconds, 6), "steps": rows, **details}
        )

    def export(self, known: int, *, with_times: bool) -> dict[str, Any]:
        """Return all totals, and the entries after the first `known` ones, in the types of JSON."""
        partners = {}
        for partner, totals in self._totals.items():
            row: dict[str, Any] = {
                "sent": totals.sent,
                "received": totals.received,
                "measured": max(totals.measured, 0),
            }
            if totals.measured < 0:  # it has used payloads that another actor counts as measured
                row["reused"] = -totals.measured
            if with_times:
                row |= {"calls": totals.calls, "longest_s": totals.longest_s, "seconds": dict(totals.seconds)}
                row["unanswered"] = totals.unanswered
            partners["/".join(partner)] = row
        found = {"process": self.process, "partners": partners, "count": 0, "entries": [], "measuring_s": 0.0}
        if with_times:
            newest_first = list(islice(reversed(self._entries), max(self._count - known, 0)))
            found |= {"count": self._count, "entries": newest_first[::-1], "measuring_s": self.measuring_s}
        return found
