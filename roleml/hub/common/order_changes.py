"""The difference between two `Orders` of a site: the hub sends it, and the site restores the whole orders."""

from __future__ import annotations

from dataclasses import replace

from roleml.hub.common.messages import Assignment, OrderChanges, Orders


def is_same_assignment(first: Assignment, second: Assignment) -> bool:
    """Compare all fields, including those that `==` ignores because they restart no process."""
    return vars(first) == vars(second)


def encode_changes(known: Orders, current: Orders) -> Orders:
    """Return the part of the `current` orders that a site with the `known` ones lacks. Both are whole."""
    known_runs = {run.token: run for run in known.runs}
    changes = OrderChanges([run.token for run in current.runs])
    runs = []
    for run in current.runs:
        before = known_runs.get(run.token)
        if before is not None and before.candidates and run.candidates:
            if before.candidates is not run.candidates:
                changes.candidates[run.token] = sorted({*before.candidates} ^ {*run.candidates})
            if not is_same_assignment(replace(before, candidates=run.candidates), run):
                runs.append(replace(run, candidates=None))
                changes.candidates.setdefault(run.token, [])
        elif before is None or not is_same_assignment(before, run):
            runs.append(run)
    if known.offers == current.offers:
        current = replace(current, offers=None)
    if known.keys is None or current.keys is None:
        return replace(current, runs=runs, changes=changes)
    if known.keys is not current.keys:
        changes.keys.update(current.keys.items() - known.keys.items())
        changes.keys.update(dict.fromkeys(known.keys.keys() - current.keys.keys()))
    return replace(current, runs=runs, keys=None, changes=changes)


def apply_changes(known: Orders, answer: Orders) -> Orders:
    """Return the whole orders after an answer of the hub. Unchanged keys remain the same object."""
    keys = known.keys if answer.keys is None else answer.keys
    changes = answer.changes
    if changes is None:
        return replace(answer, keys=keys)
    runs = {run.token: run for run in (*known.runs, *answer.runs)}
    if answer.offers is None:
        answer = replace(answer, offers=known.offers)
    for run in known.runs:
        if run.token in changes.candidates:
            candidates = run.candidates
            if changes.candidates[run.token]:
                candidates = sorted({*(candidates or ())} ^ {*changes.candidates[run.token]})
            runs[run.token] = replace(runs[run.token], candidates=candidates)
    if changes.keys:
        keys = {name: key for name, key in {**(keys or {}), **changes.keys}.items() if key is not None}
    current_runs = [runs[token] for token in changes.tokens if token in runs]
    return replace(answer, runs=current_runs, keys=keys, changes=None)
