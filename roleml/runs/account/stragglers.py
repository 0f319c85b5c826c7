"""The actors that have decided the length of a run's rounds, and the causes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from roleml.library.recorder.accounts import Period
from roleml.runs.account.stored import StoredAccount, actor_of
from roleml.shared.accounting.notes import DOWNLOADING, MEASUREMENT, MEASURING, QUEUED, WAITING, Step
from roleml.shared.units import counted, precise_duration

_MOST_CAUSES = 2
#: A cause is named if it has at least this share of the actor's time.
_SMALLEST_SHARE = 0.001
#: With less than this share of the time of all rounds, the slowest actor does not explain a run's length.
_TELLING_SHARE = 0.25
#: A shorter wait for a line or a validation is not worth a remark.
NOTABLE_S = 1.0
#: Stored times are rounded, so periods that follow each other may overlap by this much.
_ROUNDING_S = 1e-5
#: the channels that test a model at a client, and the one that marks a measurement as that of baselines
_TESTS = {"evaluate", "evaluate-for-sum"}
_BASELINE = "train-alone"


@dataclass
class Straggler:
    """An actor with the rounds that it has decided, and its seconds in their chains by phase."""

    actor: str
    rounds: int = 0
    by_phase: dict[str, float] = field(default_factory=lambda: defaultdict(float))
    #: the number of its rounds with a download. In the others, it may have kept the model from a validation.
    downloads: int = 0

    @property
    def seconds(self) -> float:
        return sum(self.by_phase.values())

    @property
    def causes(self) -> str:
        """Its longest phases, with their mean seconds in the rounds that it has decided.

        If only some of these rounds have a download, it is given with its own mean, and their number.
        """
        means = {phase: seconds / self.rounds for phase, seconds in self.by_phase.items()}
        texts = {}
        if 0 < self.downloads < self.rounds:
            duration = precise_duration(self.by_phase[DOWNLOADING] / self.downloads)
            texts[DOWNLOADING] = f"{duration} {DOWNLOADING} in {self.downloads} of them"
        return _main_causes(means, texts)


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
            straggler.downloads += any(
                step.actor == actor and step.phase == DOWNLOADING for step in period.steps
            )
            for step in period.steps:
                if step.actor == actor and step.phase != QUEUED:
                    straggler.by_phase[step.phase] += step.seconds
    return sorted(found.values(), key=lambda straggler: -straggler.seconds)


def validations_of(account: StoredAccount) -> list[Period]:
    """Return the measurement at the clients after each sampled round, with the steps of its calls."""
    blocks = [each for each in account.samples if each.kind == "work" and each.steps]
    blocks = [each for each in blocks if each.steps[0].phase == MEASURING]
    calls = [each for each in account.samples if each.kind == "call" and each.purpose == MEASUREMENT]
    validations = {}
    for period in (each for each in account.rounds if each.sampled):
        later = (each for each in blocks if each.began >= period.ended - _ROUNDING_S)
        block = next((each for each in later if each.source == period.source), None)
        if block is None:
            continue
        within = [
            each for each in calls if each.source == block.source and block.began <= each.began < block.ended
        ]
        channels = {call.channel for call in within}
        if channels & _TESTS and _BASELINE not in channels:
            validations[block] = block._replace(steps=tuple(_awaited_steps(within, account)))
    return list(validations.values())


def _awaited_steps(calls: Sequence[Period], account: StoredAccount) -> Iterator[Step]:
    """Yield the steps of these calls. Of a client's overlapping calls, only the last to end counts."""
    next_began: dict[str, float] = {}
    for call in sorted(calls, key=lambda each: -each.ended):
        actor = actor_of(call.target)
        if call.ended <= next_began.get(actor, call.ended) + _ROUNDING_S:
            next_began[actor] = call.began
            for step in call.steps:
                is_behind_own_work = step.phase == QUEUED and misses_rounds(account, actor)
                yield step._replace(phase=WAITING) if is_behind_own_work else step


def misses_rounds(account: StoredAccount, actor: str) -> bool:
    """Return True if the rounds have given up most of their calls of an actor, as with `enough`."""
    times = account.callees.get(actor)
    return times is not None and times.unanswered > times.calls / 2


def slow_validator(account: StoredAccount) -> Straggler | None:
    """Return the client whose validations have cost more time than any client's part in the rounds."""
    validator = next(iter(stragglers_of(validations_of(account))), None)
    if validator is None or validator.seconds < NOTABLE_S * validator.rounds:
        return None
    deciders = stragglers_of([period for period in account.rounds if period.sampled])
    return None if deciders and deciders[0].seconds >= validator.seconds else validator


def trains_slowest(account: StoredAccount, actor: str) -> bool:
    """Return True if the rounds wait for an actor's updates, and longer than for those of any other."""
    deciders = stragglers_of(account.rounds)
    return bool(deciders) and deciders[0].actor == actor and not misses_rounds(account, actor)


def slowest_line(
    account: StoredAccount, name_of: Callable[[str], str] = str, without_update: Collection[str] = ()
) -> str:
    """Return a text such as "client3 decided 4 of 4 rounds: 77 s uploading, 0.3 s training", or "".

    The times are means over the rounds that this actor has decided. `name_of` gives an actor's label.
    `without_update` are the actors that were asked to train, and have never contributed.
    """
    rounds = account.rounds
    if any(period.asynchronous for period in rounds):
        return _slowest_callee_line(account, name_of)
    stragglers = stragglers_of(rounds)
    validator = slow_validator(account)
    if validator is not None and not trains_slowest(account, validator.actor):
        validations = counted(len(validations_of(account)), "validation")
        return f"{name_of(validator.actor)} held up {validator.rounds} of {validations}: {validator.causes}"
    if not stragglers:
        return ""
    slowest = stragglers[0]
    noun = "round"
    if len(rounds) < max(period.number for period in rounds):  # an interruption has cut a measurement short
        noun = "measured round"
    line = (
        f"{name_of(slowest.actor)} decided {slowest.rounds} of {counted(len(rounds), noun)}: {slowest.causes}"
    )
    if slowest.actor in without_update:
        line += "; it contributed no update"
    total_s = sum(period.seconds for period in rounds)
    if slowest.seconds < _TELLING_SHARE * total_s:
        line += f"; that is only {slowest.seconds / total_s:.1%} of the rounds' time"
    if validator is None and slowest.downloads < slowest.rounds:
        validator = _downloading_validator(account, slowest.actor)
    if validator is not None:
        line += f"; for a validation, {validator.causes}"
    callees = account.callees
    late = max(sorted(callees), key=lambda actor: callees[actor].unanswered, default=slowest.actor)
    if late != slowest.actor and misses_rounds(account, late):
        calls = counted(callees[late].calls, "call")
        line += f"; {name_of(late)} missed {callees[late].unanswered} of {calls}"
    return line


def _downloading_validator(account: StoredAccount, actor: str) -> Straggler | None:
    """Return an actor's part in the validations, if they have waited notably for its downloads."""
    for validator in stragglers_of(validations_of(account)):
        download_s = validator.by_phase.get(DOWNLOADING, 0.0)
        if validator.actor == actor and download_s >= NOTABLE_S * validator.rounds:
            return validator
    return None


def _slowest_callee_line(account: StoredAccount, name_of: Callable[[str], str]) -> str:
    """Describe the actor whose calls take longest, for a run whose rounds no client decides."""
    callees = account.callees
    actor = max(sorted(callees), key=lambda name: callees[name].own_s, default=None)
    if actor is None or not callees[actor].own_s:
        return ""
    causes = _main_causes(callees[actor].own_means(), {})
    return f"{name_of(actor)} takes longest for a turn: {causes}; rounds wait for no particular client"


def _main_causes(by_phase: Mapping[str, float], texts: Mapping[str, str]) -> str:
    """Format the longest of some phases as in "77 s uploading, 0.3 s training", or with their `texts`."""
    least_s = _SMALLEST_SHARE * sum(by_phase.values())
    longest = sorted(by_phase.items(), key=lambda item: -item[1])[:_MOST_CAUSES]
    return ", ".join(
        texts.get(phase, f"{precise_duration(seconds)} {phase}")
        for phase, seconds in longest
        if seconds >= least_s
    )
