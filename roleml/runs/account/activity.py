"""The activity of each actor over time, as equal cells with one phase each."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import NamedTuple

from roleml.library.recorder.accounts import Period
from roleml.runs.account.stored import StoredAccount, actor_of, placed_steps
from roleml.runs.account.stragglers import stragglers_of
from roleml.shared.accounting import notes

#: Where periods of an actor overlap, the one in the higher layer shows. Within a layer, the later one does.
_ROUND, _BACKGROUND, _WORK, _TRANSFER, _OUTAGE = range(5)
_LAYERS = {
    notes.QUEUED: _BACKGROUND,
    notes.MEASURING: _BACKGROUND,
    notes.UNANSWERED: _BACKGROUND,
    notes.DOWNLOADING: _TRANSFER,
    notes.UPLOADING: _TRANSFER,
    notes.OFFLINE: _OUTAGE,
}
#: A pause between two rounds ends the timeline if it is longer than this, and than all work of the run.
_LONG_PAUSE_S = 60.0


class _Stroke(NamedTuple):
    """A period in which an actor was in one phase."""

    layer: int
    began: float
    ended: float
    actor: str
    phase: str


def sampled_window(account: StoredAccount) -> tuple[float, float]:
    """Return the start and the end of the time for which the sample has no gap. Both are 0 without one."""
    periods = account.rounds or [each for each in account.samples if each.kind in ("call", "work")]
    if not periods:
        return 0.0, 0.0
    began = periods[0].began
    ends = [max(period.ended for period in periods)]
    ends += [period.began for period in account.rounds if not period.sampled]
    cuts = [period for period in account.samples if period.kind == "cut" and period.began > began]
    ends += [cut.began for cut in cuts if cut.sampled or not account.rounds]
    work_s = sum(period.seconds for period in account.rounds) + account.measuring_s
    for earlier, later in pairwise(account.rounds):
        if later.began - earlier.ended > max(work_s, _LONG_PAUSE_S):  # the run was resumed, maybe days later
            ends.append(earlier.ended)
    return began, min(ends)


def main_actors(account: StoredAccount, most: int) -> list[str]:
    """Return at most so many actors: coordinators, stragglers, and then those with most sampled calls."""
    calls: Counter[str] = Counter()
    for period in account.samples:
        if period.kind in ("call", "work") and period.purpose != notes.MEASUREMENT:
            calls.update([actor_of(period.source), actor_of(period.target)])
    actors = [actor_of(period.source) for period in account.rounds]
    actors += [each.actor for each in stragglers_of(account.rounds) if each.actor in calls][: most // 4]
    actors += [actor for actor, _ in calls.most_common()]
    return list(dict.fromkeys(actors))[:most]


def activity_of(account: StoredAccount, actors: Sequence[str], cells: int) -> dict[str, list[str]]:
    """Divide the `sampled_window` into cells, and return each actor's phase in the middle of each cell."""
    began, ended = sampled_window(account)
    cell_s = (ended - began) / cells
    rows = {actor: [notes.WAITING] * cells for actor in actors}
    strokes = [stroke for period in (*account.rounds, *account.samples) for stroke in _strokes_of(period)]
    strokes.sort(key=lambda stroke: (stroke.layer, round(stroke.began, 5), stroke.phase == notes.WAITING))
    for stroke in strokes:
        first = max(0, round((stroke.began - began) / cell_s))
        end = min(cells, round((stroke.ended - began) / cell_s))
        if first == end < cells and stroke.phase == notes.TRAINING and stroke.began >= began:
            end += 1  # even a brief training must show
        if stroke.actor in rows and first < end:
            rows[stroke.actor][first:end] = [stroke.phase] * (end - first)
    return rows


def _strokes_of(period: Period) -> Iterator[_Stroke]:
    """Yield all that a period tells about the activity of actors."""
    source = actor_of(period.source)
    if period.kind == "outage":
        yield _Stroke(_OUTAGE, period.began, period.ended, period.target, notes.OFFLINE)
    elif period.kind == "round":
        between_calls = [step for step in period.steps if not step.channel]
        if between_calls and max(between_calls, key=lambda step: step.seconds).actor == source:
            yield _Stroke(_ROUND, period.began, period.ended, source, notes.COMPUTING)
    elif period.purpose == notes.MEASUREMENT:
        yield _Stroke(_BACKGROUND, period.began, period.ended, actor_of(period.target), notes.MEASURING)
    else:
        if period.kind == "call":
            yield _Stroke(_WORK, period.began, period.ended, source, notes.WAITING)
        for began, step in placed_steps(period):
            phase = notes.WAITING if step.phase == notes.QUEUED else step.phase
            yield _Stroke(_LAYERS.get(step.phase, _WORK), began, began + step.seconds, step.actor, phase)
