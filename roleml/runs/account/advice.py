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
from roleml.runs.settings import settings
from roleml.shared.accounting.notes import DOWNLOADING, UNANSWERED, UPLOADING
from roleml.shared.collections.nested import value_at

#: A line decides from this share of the time on. Transfers for cancelled calls are not even measured.
_LINE_SHARE = 0.4
#: Compression is suggested for each direction that takes at least this share of a link's time.
_DIRECTION_SHARE = 0.25
#: With a smaller share of the clients in each round, many miss so many changes that they get whole models.
_COHORT_SHARE = 0.5
_VALIDATE_EVERY = 5


def speed_advice(
    account: StoredAccount,
    options: Mapping[str, Any],
    name_of: Callable[[str], str] = str,
    config: Any = None,
) -> str:
    """Return a text such as "the line of north decides the rounds; try 'updates: int8'", or "".

    `options` are the recorded options of `train`. Trees, handwritten configurations, and architectures
    other than `server` and `hierarchy` may refuse these remedies, so they only get the finding.
    `config` is the complete configuration, which names the class of the model.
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
            changes += _smaller_downloads(account, options, config)
        if is_line and rounds > 1 and not options.get("script"):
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
    callers = {actor_of(period.source) for period in account.samples if period.kind == "call"}
    return "hierarchy" in names and actor not in callers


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
    steps = options.get("updates") or []
    if not steps:
        yield "'updates: int8'"
    for step in steps if isinstance(steps, list) else [steps]:
        chosen = {} if step == "secure-sum" else value_at(step, "secure-sum")
        if isinstance(chosen, Mapping) and chosen.keys().isdisjoint(("bits", "limit")):
            yield "'{secure-sum: {bits: 32}}' in 'updates' if its lower 'limit' suffices"


def _smaller_downloads(account: StoredAccount, options: Mapping[str, Any], config: Any) -> Iterator[str]:
    """Yield the change that shrinks a run's downloads, unless they are compressed or it would save little."""
    if options.get("downloads") or _has_small_cohorts(account, options):
        return
    model_classes = [each.value for each in settings(config) if each.names[-2:] == ("model", "class")]
    if "estimator" in model_classes:
        yield "'downloads: int8' if the estimator has 'partial_fit'"
    else:
        yield "'downloads: int8'"


def _has_small_cohorts(account: StoredAccount, options: Mapping[str, Any]) -> bool:
    """Return True if `per_round`, a share or a number, leaves most of the clients out of each round."""
    per_round = options.get("per_round")
    if isinstance(per_round, int):
        clients: int = options.get("clients") or len(account.callees)
        return per_round < _COHORT_SHARE * clients
    return isinstance(per_round, float) and per_round < _COHORT_SHARE
