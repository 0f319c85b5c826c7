"""The actors that have decided the length of a run's rounds, and the causes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field

from roleml.library.recorder.accounts import Period
from roleml.runs.account.stored import StoredAccount, actor_of
from roleml.shared.accounting.notes import QUEUED
from roleml.shared.units import counted, precise_duration

_MOST_CAUSES = 2
#: A cause is named if it has at least this share of the actor's time.
_SMALLEST_SHARE = 0.001
#: With less than this share of the time of all rounds, the slowest actor does not explain a run's length.
_TELLING_SHARE = 0.25


@dataclass
class Straggler:
    """An actor with the rounds that it has decided, and its seconds in their chains by phase."""

    actor: str
    rounds: int = 0
    by_phase: dict[str, float] = field(default_factory=lambda: defaultdict(float))

    @property
    def seconds(self) -> float:
        return sum(self.by_phase.values())


def decider_of(period: Period) -> str:
    """Return the actor with the most time in a round's deciding chain, or "" if it has waited for nobody.

    The wait for a processor that simulated clients share is nobody's time. The coordinator's own actor
    decides only if it has taken most of the round.
    """
    if period.asynchronous:
        return ""
    seconds: dict[str, float] = defaultdict(float)
    for step in period.steps:
        if step.actor and step.phase != QUEUED:
            seconds[step.actor] += step.seconds
    coordinator = actor_of(period.source)
    if seconds[coordinator] <= period.seconds / 2:
        del seconds[coordinator]
    return max(seconds, key=seconds.__getitem__, default="")


def stragglers_of(rounds: Sequence[Period]) -> list[Straggler]:
    """Return the actors that have decided rounds, beginning with the one that has cost the most time."""
    found: dict[str, Straggler] = {}
    for period in rounds:
        actor = decider_of(period)
        if actor:
            straggler = found.setdefault(actor, Straggler(actor))
            straggler.rounds += 1
            for step in period.steps:
                if step.actor == actor and step.phase != QUEUED:
                    straggler.by_phase[step.phase] += step.seconds
    return sorted(found.values(), key=lambda straggler: -straggler.seconds)


def slowest_line(account: StoredAccount, name_of: Callable[[str], str] = str) -> str:
    """Return a text such as "client3 decided 4 of 4 rounds: 77 s uploading, 0.3 s training", or "".

    The times are means over the rounds that this actor has decided. `name_of` gives an actor's label.
    """
    rounds = account.rounds
    if any(period.asynchronous for period in rounds):
        return _slowest_callee_line(account, name_of)
    stragglers = stragglers_of(rounds)
    if not stragglers:
        return ""
    slowest = stragglers[0]
    causes = _main_causes({phase: seconds / slowest.rounds for phase, seconds in slowest.by_phase.items()})
    noun = "round"
    if len(rounds) < max(period.number for period in rounds):  # an interruption has cut a measurement short
        noun = "measured round"
    line = f"{name_of(slowest.actor)} decided {slowest.rounds} of {counted(len(rounds), noun)}: {causes}"
    total_s = sum(period.seconds for period in rounds)
    if slowest.seconds < _TELLING_SHARE * total_s:
        line += f"; that is only {slowest.seconds / total_s:.1%} of the rounds' time"
    callees = account.callees
    late = max(sorted(callees), key=lambda actor: callees[actor].unanswered, default=slowest.actor)
    if late != slowest.actor and callees[late].unanswered > callees[late].calls / 2:
        calls = counted(callees[late].calls, "call")
        line += f"; {name_of(late)} missed {callees[late].unanswered} of {calls}"
    return line


def _slowest_callee_line(account: StoredAccount, name_of: Callable[[str], str]) -> str:
    """Describe the actor whose calls take longest, for a run whose rounds no client decides."""
    callees = account.callees
    actor = max(sorted(callees), key=lambda name: callees[name].own_s, default=None)
    if actor is None or not callees[actor].own_s:
        return ""
    causes = _main_causes(callees[actor].own_means())
    return f"{name_of(actor)} takes longest for a turn: {causes}; rounds wait for no particular client"


def _main_causes(by_phase: Mapping[str, float]) -> str:
    """Format the longest of some phases with their seconds, as in "77 s uploading, 0.3 s training"."""
    least_s = _SMALLEST_SHARE * sum(by_phase.values())
    longest = sorted(by_phase.items(), key=lambda item: -item[1])[:_MOST_CAUSES]
    return ", ".join(
        f"{precise_duration(seconds)} {phase}" for phase, seconds in longest if seconds >= least_s
    )
