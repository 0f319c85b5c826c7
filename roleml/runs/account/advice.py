"""The options that would shorten a run which has mostly waited for a line, or for one client's validation."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from typing import Any

from roleml.runs.account.stored import StoredAccount
from roleml.runs.account.stragglers import NOTABLE_S, slow_validator, stragglers_of, validations_of
from roleml.shared.accounting.notes import DOWNLOADING, UPLOADING
from roleml.shared.collections.nested import value_at

#: Smaller updates are suggested if uploads take at least this share of a line's time.
_UPLOAD_SHARE = 0.25
_VALIDATE_EVERY = 5


def speed_advice(
    account: StoredAccount, options: Mapping[str, Any], name_of: Callable[[str], str] = str
) -> str:
    """Return a text such as "the line of north decides the rounds; try 'updates: int8'", or "".

    `options` are the recorded options of `train`. A run with an architecture or roles of its own may refuse
    any further option, so it only gets the finding.
    """
    if not account.rounds or any(period.asynchronous for period in account.rounds):
        return ""
    takes_options = options.get("model", "trees") != "trees" and options.get("architecture") in (
        None,
        "server",
    )
    validations = validations_of(account)
    validator = slow_validator(account)
    decider = next(iter(stragglers_of(account.rounds)), None)
    slowest = validator or decider
    if slowest is None:
        return ""
    name = name_of(slowest.actor)
    # the seconds of a mean round with its validation; only sampled rounds have a recorded validation
    sampled = sum(period.sampled for period in account.rounds)
    round_s = 0.0
    line_s = {DOWNLOADING: 0.0, UPLOADING: 0.0}
    for periods, count in ((account.rounds, len(account.rounds)), (validations, sampled)):
        round_s += sum(period.seconds / count for period in periods)
        for straggler in stragglers_of(periods):
            for phase in line_s:
                line_s[phase] += straggler.by_phase[phase] / count
    own_line_s = slowest.by_phase[DOWNLOADING] + slowest.by_phase[UPLOADING]
    is_line = sum(line_s.values()) >= max(NOTABLE_S, round_s / 2) and own_line_s >= slowest.seconds / 2
    if not is_line and validator is None:
        return ""
    finding = f"the line of {name} decides the rounds" if is_line else f"each validation waits for {name}"
    if not takes_options:
        return finding if is_line else ""
    changes = []
    rounds = len(account.rounds)
    # a client that trains in each round needs each model anyway
    needs_each_model = is_line and decider is not None and decider.actor == slowest.actor
    every = options.get("validate_every") or 1
    if validator is not None and not needs_each_model and every < rounds:
        changes.append(f"'validate_every: {min(every * _VALIDATE_EVERY, rounds)}'")
    if is_line and line_s[UPLOADING] >= _UPLOAD_SHARE * sum(line_s.values()):
        changes += _smaller_updates(options)
    if is_line and rounds > 1 and not options.get("script"):
        changes.append(
            f"fewer 'rounds' with more '{'local_steps' if options.get('local_steps') else 'epochs'}'"
        )
    return f"{finding}; try {', or '.join(changes)}" if changes else finding


def _smaller_updates(options: Mapping[str, Any]) -> Iterator[str]:
    """Yield the change that shrinks a run's updates, unless its user has chosen their size already."""
    steps = options.get("updates") or []
    if not steps:
        yield "'updates: int8'"
    for step in steps if isinstance(steps, list) else [steps]:
        chosen = {} if step == "secure-sum" else value_at(step, "secure-sum")
        if isinstance(chosen, Mapping) and chosen.keys().isdisjoint(("bits", "limit")):
            yield "'{secure-sum: {bits: 32}}' in 'updates'"
