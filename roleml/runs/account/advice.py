"""The options that would shorten a run which has mostly waited for a line, or for one client's validation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from roleml.runs.account.stored import StoredAccount, actor_of
from roleml.runs.account.stragglers import (
    NOTABLE_S,
    slow_validator,
    stragglers_of,
    trains_slowest,
    validations_of,
)
from roleml.runs.config_reader import element_of, find_step, roles_in, steps_in
from roleml.runs.place import FLEET_COUNTS
from roleml.runs.run import Run
from roleml.shared.accounting.notes import DOWNLOADING, UNANSWERED, UPLOADING
from roleml.shared.collections.nested import value_at

#: A line decides from this share of the time on. Transfers for cancelled calls are not even measured.
_LINE_SHARE = 0.4
#: Compression is suggested for each direction that takes at least this share of a link's time.
_DIRECTION_SHARE = 0.25
#: Four changes in int8 are as large as the model, so a client that trains less often saves little.
_MIN_COHORT_SHARE = 0.25
_VALIDATE_EVERY = 5


def speed_advice(
    account: StoredAccount,
    options: Mapping[str, Any],
    name_of: Callable[[str], str] = str,
    run: Run | None = None,
) -> str:
    """Return a text such as "the line of north decides the rounds; try 'updates: int8'", or "".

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
    download_s, upload_s, round_s = _mean_round(account)
    line_s = download_s + upload_s
    own_line_s = slowest.by_phase[DOWNLOADING] + slowest.by_phase[UPLOADING]
    is_line = line_s >= max(NOTABLE_S, _LINE_SHARE * round_s) and own_line_s >= _LINE_SHARE * slowest.seconds

    changes = []
    is_server = options.get("architecture") == "server"
    if options.get("model") != "trees" and (
        is_server or _is_client_in_hierarchy(account, options, slowest.actor)
    ):
        rounds = len(account.rounds)
        every = options.get("validate_every") or 1
        # without a validation, the next round would wait for the same download or late upload
        wait_would_move = decides_rounds and (is_line or _rounds_end_by_deadline(account))
        if is_server and validator is not None and not wait_would_move and every < rounds:
            changes.append(f"'validate_every: {min(every * _VALIDATE_EVERY, rounds)}'")
        if is_line and upload_s >= _DIRECTION_SHARE * line_s:
            changes += _smaller_updates(options)
        if is_line and download_s >= _DIRECTION_SHARE * line_s and rounds > 1:
            changes += _smaller_downloads(account, options, run)
        if is_line and rounds > 1 and not options.get("script") and not _is_linear_fit(run):
            length = "local_steps" if options.get("local_steps") else "epochs"
            changes.append(f"fewer 'rounds' with more '{length}'")

    remedy = f"; try {', or '.join(changes)}" if changes else ""
    if is_line:
        return f"the line of {name_of(slowest.actor)} decides the rounds{remedy}"
    return remedy and f"the validation waits for {name_of(slowest.actor)}{remedy}"


def _is_client_in_hierarchy(account: StoredAccount, options: Mapping[str, Any], actor: str) -> bool:
    """Return True if the run is a hierarchy, and the actor calls nobody, unlike an aggregator."""
    architecture = options.get("architecture")
    names = list(architecture) if isinstance(architecture, Mapping) else [architecture]
    return "hierarchy" in names and actor not in _callers(account)


def _callers(account: StoredAccount) -> set[str]:
    """Return the actors that have made calls: the server, and any aggregators."""
    return {actor_of(period.source) for period in account.samples if period.kind == "call"}


def _rounds_end_by_deadline(account: StoredAccount) -> bool:
    """Return True if most of the wait for the slowest actor of the rounds has ended without its answer."""
    slowest = stragglers_of(account.rounds)[0]
    return slowest.by_phase[UNANSWERED] > slowest.seconds / 2


def _mean_round(account: StoredAccount) -> tuple[float, float, float]:
    """Return the seconds of a mean round with its validation: awaited downloads, awaited uploads, and all."""
    download_s = upload_s = total_s = 0.0
    sampled = sum(period.sampled for period in account.rounds)  # only these have a recorded validation
    for periods, count in ((account.rounds, len(account.rounds)), (validations_of(account), sampled)):
        total_s += sum(period.seconds / count for period in periods)
        for straggler in stragglers_of(periods):
            download_s += straggler.by_phase[DOWNLOADING] / count
            upload_s += straggler.by_phase[UPLOADING] / count
    return download_s, upload_s, total_s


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
    callers = _callers(account)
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
