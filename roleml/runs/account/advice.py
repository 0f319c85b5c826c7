"""The options that would shorten a run which has mostly waited for a line, or for one client's validation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from roleml.runs.account.stored import StoredAccount
from roleml.runs.account.stragglers import (
    NOTABLE_S,
    slow_validator,
    stragglers_of,
    trains_slowest,
    validations_of,
)
from roleml.shared.accounting.notes import DOWNLOADING, UPLOADING
from roleml.shared.collections.nested import value_at

#: A line decides from this share of the time on. Transfers for cancelled calls are not even measured.
_LINE_SHARE = 0.4
#: Smaller updates are suggested if uploads take at least this share of a line's time.
_UPLOAD_SHARE = 0.25
_VALIDATE_EVERY = 5


def speed_advice(
    account: StoredAccount, options: Mapping[str, Any], name_of: Callable[[str], str] = str
) -> str:
    """Return a text such as "the line of north decides the rounds; try 'updates: int8'", or "".

    `options` are the recorded options of `train`. Trees, other architectures and handwritten configurations
    may refuse these remedies, so they only get the finding.
    """
    if not account.rounds or any(period.asynchronous for period in account.rounds):
        return ""
    validator = slow_validator(account)
    slowest = validator or next(iter(stragglers_of(account.rounds)), None)
    if slowest is None:
        return ""
    download_s, upload_s, round_s = _mean_round(account)
    line_s = download_s + upload_s
    own_line_s = slowest.by_phase[DOWNLOADING] + slowest.by_phase[UPLOADING]
    is_line = line_s >= max(NOTABLE_S, _LINE_SHARE * round_s) and own_line_s >= _LINE_SHARE * slowest.seconds

    changes = []
    if options.get("model") != "trees" and options.get("architecture") == "server":
        rounds = len(account.rounds)
        every = options.get("validate_every") or 1
        needs_each_model = is_line and trains_slowest(account, slowest.actor)
        if validator is not None and not needs_each_model and every < rounds:
            changes.append(f"'validate_every: {min(every * _VALIDATE_EVERY, rounds)}'")
        if is_line and upload_s >= _UPLOAD_SHARE * line_s:
            changes += _smaller_updates(options)
        if is_line and rounds > 1 and not options.get("script"):
            length = "local_steps" if options.get("local_steps") else "epochs"
            changes.append(f"fewer 'rounds' with more '{length}'")

    remedy = f"; try {', or '.join(changes)}" if changes else ""
    if is_line:
        return f"the line of {name_of(slowest.actor)} decides the rounds{remedy}"
    return remedy and f"the validation waits for {name_of(slowest.actor)}{remedy}"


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
