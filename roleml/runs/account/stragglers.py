"""The actors that have decided the length of a run's rounds, and the causes."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from statistics import median_low

from roleml.library.recorder.accounts import Period
from roleml.runs.account.stored import CalleeTimes, StoredAccount, actor_of
from roleml.runs.natural_order import in_order
from roleml.shared.accounting.notes import (
    ANSWERING,
    DOWNLOADING,
    IN_TRANSIT,
    MEASUREMENT,
    MEASURING,
    OFFLINE,
    PHASES,
    QUEUED,
    UNANSWERED,
    WAITING,
    Step,
)
from roleml.shared.units import counted, precise_duration, some_of

_MOST_CAUSES = 2
#: A cause is named if it has at least this share of the actor's time.
_SMALLEST_SHARE = 0.001
#: With less than this share of the time of all rounds, the slowest actor does not explain a run's length.
_TELLING_SHARE = 0.25
#: A shorter wait for a client, a connection or a validation is not worth a remark.
NOTABLE_S = 1.0
#: An actor is about as slow as another if it needs at least this share of the other's time.
_SIMILAR_SHARE = 0.85
#: A straggler needs at least this multiple of the median client's time.
_STRAGGLER_FACTOR = 1.25
#: Stored times are rounded, so periods that follow each other may overlap by this much.
_ROUNDING_S = 1e-5
#: the channels that test a model at a client, and the one that marks a measurement as that of baselines
_TESTS = {"evaluate", "evaluate-for-sum"}
_BASELINE = "train-alone"
#: the words after a duration, for the phases whose stored names are unclear in a sentence
_PHASE_WORDS = {IN_TRANSIT: "message latency", ANSWERING: "response time"}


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
    def is_mostly_absent(self) -> bool:
        """True if it was offline or silent for most of the time that the rounds waited for it."""
        return self.by_phase.get(OFFLINE, 0.0) + self.by_phase.get(UNANSWERED, 0.0) > self.seconds / 2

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


def callers_of(account: StoredAccount) -> set[str]:
    """Return the actors that have made calls: the server, and any aggregators or peers."""
    return {actor_of(period.source) for period in account.samples if period.kind == "call"}


def turn_seconds(account: StoredAccount, phases: Collection[str] = PHASES) -> dict[str, float]:
    """Return each actor's mean seconds in these phases, for one training call of each channel."""
    return {
        actor: sum(seconds for phase, seconds in times.own_means().items() if phase in phases)
        for actor, times in account.callees.items()
    }


def validation_seconds(account: StoredAccount, phases: Collection[str] = PHASES) -> dict[str, float]:
    """Return each actor's mean seconds in these phases, for one measurement of each channel."""
    by_channel = defaultdict(list)
    for call in account.samples:
        if call.kind == "call" and call.purpose == MEASUREMENT:
            own_s = sum(step.seconds for step in call.steps if step.phase in phases)
            by_channel[actor_of(call.target), call.channel].append(own_s)
    seconds: dict[str, float] = defaultdict(float)
    for (actor, _), each in by_channel.items():
        seconds[actor] += sum(each) / len(each)
    return dict(seconds)


def equally_slow(account: StoredAccount, actor: str, seconds: Mapping[str, float]) -> list[str]:
    """Return the other actors that need about as many of these seconds as `actor`, or more.

    The time of an actor that misses its rounds is cut short, so it is only compared with others that do.
    Likewise, a client is not compared with an aggregator.
    """
    least_s = _SIMILAR_SHARE * seconds.get(actor, 0.0)
    callers = callers_of(account)

    def kind_of(name: str) -> tuple[bool, bool]:
        return misses_rounds(account, name), name in callers

    return in_order(
        other
        for other, own_s in seconds.items()
        if other != actor and own_s >= least_s > 0 and kind_of(other) == kind_of(actor)
    )


def has_notable_straggler(account: StoredAccount, without_update: Collection[str] = ()) -> bool:
    """Return True if the `slowest_line` is worth a line of the summary. The report always has it.

    It is if a client is absent, or is consistently slower than most and has cost much of the run's time.
    """
    turn_s = turn_seconds(account)
    if any(period.asynchronous for period in account.rounds):
        actor = max(turn_s, key=turn_s.__getitem__, default="")
        return turn_s.get(actor, 0.0) >= NOTABLE_S and _stands_out(actor, turn_s)
    validator = slow_validator(account)
    if validator is not None and _stands_out(validator.actor, validation_seconds(account)):
        return True
    stragglers = stragglers_of(account.rounds)
    if not stragglers:
        return False
    slowest = stragglers[0]
    if slowest.actor in without_update or any(misses_rounds(account, actor) for actor in account.callees):
        return True
    names = {slowest.actor, *equally_slow(account, slowest.actor, turn_s)}
    group = [each for each in stragglers if each.actor in names]
    total_s = sum(period.seconds for period in account.rounds)
    if sum(each.seconds for each in group) < max(NOTABLE_S, _TELLING_SHARE * total_s):
        return False
    if slowest.is_mostly_absent:
        return True
    channels = account.callees.get(slowest.actor, CalleeTimes()).channels.values()
    turns = min((times.calls for times in channels), default=0)
    return sum(each.rounds for each in group) > turns / 2 and _stands_out(slowest.actor, turn_s)


def _stands_out(actor: str, seconds: Mapping[str, float]) -> bool:
    """Return True if an actor needs clearly more time than most others. One that nobody calls always does."""
    others = [own_s for other, own_s in seconds.items() if other != actor]
    return actor not in seconds or seconds[actor] >= _STRAGGLER_FACTOR * median_low(others or [0.0])


def slowest_line(
    account: StoredAccount, name_of: Callable[[str], str] = str, without_update: Collection[str] = ()
) -> str:
    """Return a text such as "client3 was the slowest client in 4 of 4 rounds: 77 s uploading", or "".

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
        line = f"{name_of(validator.actor)} held up {validator.rounds} of {validations}: {validator.causes}"
        return line + _others_remark(account, validator.actor, validation_seconds(account), name_of)
    if not stragglers:
        return ""
    slowest = stragglers[0]
    noun = "round"
    if len(rounds) < max(period.number for period in rounds):  # an interruption has cut a measurement short
        noun = "measured round"
    callees = account.callees
    late = max(sorted(callees), key=lambda actor: callees[actor].unanswered, default=slowest.actor)
    is_another_late = late != slowest.actor and misses_rounds(account, late)
    title = "slowest" if slowest.actor in callers_of(account) else "slowest client"
    if is_another_late and not slowest.is_mostly_absent:
        title += " to answer"
    line = (
        f"{name_of(slowest.actor)} was the {title} in "
        f"{slowest.rounds} of {counted(len(rounds), noun)}: {slowest.causes}"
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
    turn_s = turn_seconds(account)
    if slowest.is_mostly_absent:  # the speed of clients that always answer is beside the point
        turn_s = {actor: seconds for actor, seconds in turn_s.items() if callees[actor].unanswered}
    line += _others_remark(account, slowest.actor, turn_s, name_of)
    if is_another_late:
        calls = counted(callees[late].calls, "request")
        line += (
            f"; {name_of(late)} did not answer {callees[late].unanswered} of {calls} before the round ended"
        )
    return line


def _others_remark(
    account: StoredAccount, actor: str, seconds: Mapping[str, float], name_of: Callable[[str], str]
) -> str:
    """Return a text such as "; similarly slow: south, west", or "" if the actor is slow alone."""
    others = equally_slow(account, actor, seconds)
    return f"; similarly slow: {some_of([name_of(other) for other in others])}" if others else ""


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
    others = _others_remark(account, actor, turn_seconds(account), name_of)
    return f"{name_of(actor)} took longest per update: {causes}{others}; rounds wait for no particular client"


def _main_causes(by_phase: Mapping[str, float], texts: Mapping[str, str]) -> str:
    """Format the longest of some phases as in "77 s uploading, 0.3 s training", or with their `texts`."""
    least_s = _SMALLEST_SHARE * sum(by_phase.values())
    longest = sorted(by_phase.items(), key=lambda item: -item[1])[:_MOST_CAUSES]
    return ", ".join(
        texts.get(phase, f"{precise_duration(seconds)} {_PHASE_WORDS.get(phase, phase)}")
        for phase, seconds in longest
        if seconds >= least_s
    )
