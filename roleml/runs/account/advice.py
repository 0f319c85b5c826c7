"""The options that would shorten a run which has mostly waited for connections, or for a validation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, NamedTuple

from roleml.runs.account.stored import StoredAccount, actor_of
from roleml.runs.account.stragglers import (
    NOTABLE_S,
    Straggler,
    callers_of,
    equally_slow,
    slow_validator,
    stragglers_of,
    trains_slowest,
    turn_seconds,
    validation_seconds,
    validations_of,
)
from roleml.runs.config_reader import element_of, find_step, roles_in, steps_in
from roleml.runs.natural_order import in_order
from roleml.runs.place import FLEET_COUNTS
from roleml.runs.run import Run
from roleml.shared.accounting.notes import ANSWERING, DOWNLOADING, IN_TRANSIT, UNANSWERED, UPLOADING
from roleml.shared.collections.nested import value_at
from roleml.shared.units import some_of

#: A link is the bottleneck from this share of the time on. Cancelled calls' transfers are not measured.
_LINK_SHARE = 0.4
#: Compression is suggested for each direction that takes at least this share of a link's time.
_DIRECTION_SHARE = 0.25
#: Four changes in int8 are as large as the model, so a client that trains less often saves little.
_MIN_COHORT_SHARE = 0.25
_VALIDATE_EVERY = 5
#: A real transfer needs about this many round trips to reach its speed, whatever the bandwidth.
_ROUND_TRIPS = 4
#: No real link has a longer round trip. A geostationary satellite needs 0.6 s.
_LONGEST_ROUND_TRIP_S = 1.0


class _MeanRound(NamedTuple):
    """The seconds of a mean round with its validation, and its waits for the network by their cause."""

    total_s: float
    #: the waits that are proportional to the bytes, and that compression shortens
    download_s: float
    upload_s: float
    latency_s: float

    @property
    def link_s(self) -> float:
        return self.download_s + self.upload_s + self.latency_s


def speed_advice(
    account: StoredAccount,
    options: Mapping[str, Any],
    name_of: Callable[[str], str] = str,
    run: Run | None = None,
) -> str:
    """Return a text such as "north's connection is the bottleneck; try 'updates: int8'", or "".

    `options` are the recorded options of `train`. Trees, handwritten configurations, and architectures
    other than `server` and `hierarchy` may refuse these remedies, so they only get the finding.
    `run` gives the kind of model, and says whether the run is open.
    """
    if not account.rounds or any(period.asynchronous for period in account.rounds):
        return ""
    validator = slow_validator(account)
    slowest = validator or next(iter(stragglers_of(account.rounds)), None)
    if slowest is None:
        return ""
    decides_rounds = trains_slowest(account, slowest.actor)
    if validator is not None and validator.rounds == 1 and not decides_rounds:
        return ""  # each run has at least one validation
    is_simulated = bool(run and value_at(run.settings, "experiment", "devices"))
    # at a real broker, the time in transit also includes the broker's own work
    phases = (DOWNLOADING, UPLOADING, IN_TRANSIT) if is_simulated else (DOWNLOADING, UPLOADING)
    mean = _mean_round(account, is_simulated)
    own_link_s = sum(slowest.by_phase[phase] for phase in phases)
    is_link = (
        mean.link_s >= max(NOTABLE_S, _LINK_SHARE * mean.total_s)
        and own_link_s >= _LINK_SHARE * slowest.seconds
    )

    changes = []
    is_server = options.get("architecture") == "server"
    if options.get("model") != "trees" and (
        is_server or _is_client_in_hierarchy(account, options, slowest.actor)
    ):
        rounds = len(account.rounds)
        every = options.get("validate_every") or 1
        # without a validation, the next round would wait for the same download or late upload
        wait_would_move = decides_rounds and (is_link or _rounds_end_by_deadline(account))
        if is_server and validator is not None and not wait_would_move and every < rounds:
            changes.append(f"'validate_every: {min(every * _VALIDATE_EVERY, rounds)}'")
        if is_link and mean.upload_s >= _DIRECTION_SHARE * mean.link_s:
            changes += _smaller_updates(options)
        if is_link and mean.download_s >= _DIRECTION_SHARE * mean.link_s and rounds > 1:
            changes += _smaller_downloads(account, options, run)
        if is_link and rounds > 1 and not options.get("script") and not _is_linear_fit(run):
            length = "local_steps" if options.get("local_steps") else "epochs"
            changes.append(f"fewer 'rounds' with more '{length}'")

    remedy = f"; try {', or '.join(changes)}" if changes else ""
    if is_link:
        cause = " (mostly latency, not bandwidth)" if mean.latency_s > mean.link_s / 2 else ""
        return f"{_describe_bottleneck(account, slowest, phases, name_of)}{cause}{remedy}"
    actors = [slowest.actor, *equally_slow(account, slowest.actor, validation_seconds(account))]
    return remedy and f"validation waits for {some_of([name_of(actor) for actor in actors])}{remedy}"


def _describe_bottleneck(
    account: StoredAccount, slowest: Straggler, phases: Sequence[str], name_of: Callable[[str], str]
) -> str:
    """Name the slowest connection with all that are about as slow, unless others have cost more time."""
    link_s = turn_seconds(account, phases)
    for actor, seconds in validation_seconds(account, phases).items():
        link_s[actor] = link_s.get(actor, 0.0) + seconds
    actors = {slowest.actor, *equally_slow(account, slowest.actor, link_s)}
    named_s = others_s = 0.0
    for straggler in stragglers_of([*account.rounds, *validations_of(account)]):
        waited_s = sum(straggler.by_phase[phase] for phase in phases)
        if straggler.actor in actors:
            named_s += waited_s
        else:
            others_s += waited_s
    if others_s >= named_s:
        return "the clients' connections are the bottleneck"
    names = in_order(map(name_of, actors))
    if len(names) == 1:
        return f"{names[0]}'s connection is the bottleneck"
    return f"the connections of {some_of(names)} are the bottleneck"


def _is_client_in_hierarchy(account: StoredAccount, options: Mapping[str, Any], actor: str) -> bool:
    """Return True if the run is a hierarchy, and the actor calls nobody, unlike an aggregator."""
    architecture = options.get("architecture")
    names = list(architecture) if isinstance(architecture, Mapping) else [architecture]
    return "hierarchy" in names and actor not in callers_of(account)


def _rounds_end_by_deadline(account: StoredAccount) -> bool:
    """Return True if most of the wait for the slowest actor of the rounds has ended without its answer."""
    slowest = stragglers_of(account.rounds)[0]
    return slowest.by_phase[UNANSWERED] > slowest.seconds / 2


def _mean_round(account: StoredAccount, is_simulated: bool) -> _MeanRound:
    """Return the times of a mean round with its validation.

    Simulated devices record their latency as the time in transit. A real transfer includes its latency.
    """
    round_trips = {} if is_simulated else _round_trips(account)
    transfers = {DOWNLOADING: 0.0, UPLOADING: 0.0}
    total_s = latency_s = 0.0
    sampled = sum(period.sampled for period in account.rounds)  # only these have a recorded validation
    for periods, count in ((account.rounds, len(account.rounds)), (validations_of(account), sampled)):
        for period in periods:
            total_s += period.seconds / count
            for straggler in stragglers_of([period]):
                start_s = _ROUND_TRIPS * round_trips.get(straggler.actor, 0.0)
                for phase in transfers:
                    seconds = straggler.by_phase[phase]
                    transfers[phase] += max(seconds - start_s, 0.0) / count
                    latency_s += min(seconds, start_s) / count
                if is_simulated:
                    latency_s += straggler.by_phase[IN_TRANSIT] / count
    return _MeanRound(total_s, transfers[DOWNLOADING], transfers[UPLOADING], latency_s)


def _round_trips(account: StoredAccount) -> dict[str, float]:
    """Return an upper bound on each real actor's round trip: its shortest call without the transfers."""
    shortest: dict[str, float] = {}
    for call in account.samples:
        if call.kind == "call" and call.answered:
            actor = actor_of(call.target)
            seconds = sum(step.seconds for step in call.steps if step.phase in (IN_TRANSIT, ANSWERING))
            if seconds > 0:
                shortest[actor] = min(seconds, shortest.get(actor, _LONGEST_ROUND_TRIP_S))
    return shortest


def _smaller_updates(options: Mapping[str, Any]) -> Iterator[str]:
    """Yield the change that shrinks a run's updates, unless its user has chosen their size already."""
    if not options.get("updates"):
        yield "'updates: int8'"
    secure = find_step("secure-sum", steps_in(options))
    if secure is not None and secure.keys().isdisjoint(("bits", "limit")):
        yield "'{secure-sum: {bits: 32}}' in 'updates' if its lower 'limit' suffices"


def _smaller_downloads(account: StoredAccount, options: Mapping[str, Any], run: Run | None) -> Iterator[str]:
    """Yield the change that shrinks a run's downloads, unless it is rejected or would save little."""
    is_open = run is not None and FLEET_COUNTS in run.details  # after a rest, a site gets the whole model
    if options.get("downloads") or is_open or _is_linear_fit(run):
        return
    if _cohort_share(account, options) < _MIN_COHORT_SHARE:
        return
    if _model_setting(run, "class") == "estimator":
        yield "'downloads: int8' if the estimator has 'partial_fit'"
    else:
        yield "'downloads: int8'"


def _cohort_share(account: StoredAccount, options: Mapping[str, Any]) -> float:
    """Estimate the share of the clients that train in a round."""
    per_round = options.get("per_round")
    if not isinstance(per_round, int):
        return per_round if isinstance(per_round, float) else 1.0
    callers = callers_of(account)
    groups = max(1, len(callers) - 1)  # each caller but the server is an aggregator with its own cohort
    called_clients = len(account.callees.keys() - callers)
    clients: int = max(options.get("clients") or 1, called_clients)  # at a hub, the option is only a minimum
    return per_round * groups / clients


def _is_linear_fit(run: Run | None) -> bool:
    """Return True for a model such as `LogisticRegression`, which a client fits whole in each round."""
    return bool(_model_setting(run, "constructor_args", "consensus"))


def _model_setting(run: Run | None, *keys: str) -> Any:
    """Return a value from the configuration of a run's model, or None."""
    if run is None:
        return None
    for role in roles_in(run.settings):
        if model := element_of(role, "model"):
            return value_at(model, *keys)
    return None
