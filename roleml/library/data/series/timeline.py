"""The arithmetic of series: their order, gaps, splits and windows. It knows only arrays.

A *position* counts the rows after they are sorted by series and time. A *stretch* is a run of positions
without a gap. A window is known by the position of its last input row.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from roleml.library.data.common.reader_tools import LEFT_OUT, Array

#: A step that is longer than this many median steps of its series is a gap.
GAP_STEPS = 5
#: A step that differs from the median by more than this share is uneven. Months differ by less.
EVEN_SHARE = 0.15
#: the number of contiguous blocks of a split that count as independent in a confidence interval
_BLOCKS = 20


class Steps(NamedTuple):
    """Masks over the positions, each of which describes the step from the previous row of the series."""

    is_gap: Array
    is_repeat: Array
    is_uneven: Array


def number_series(keys: Sequence[Array]) -> Array:
    """Give rows the same number if they agree in all `keys`. The numbers count from 0, as they appear."""
    series = np.zeros(len(keys[0]), np.int64)
    for key in keys:
        if (key != key[0]).any():
            _, codes = np.unique(key, return_inverse=True)
            combined = series * (codes.max() + 1) + codes
            _, first_rows, series = np.unique(combined, return_index=True, return_inverse=True)
            series = np.argsort(np.argsort(first_rows))[series]
    return series.astype(np.int32)


def spans(numbers: Array) -> Iterator[slice]:
    """Yield a slice for each run of equal numbers."""
    changes = np.flatnonzero(numbers[1:] != numbers[:-1]) + 1
    for begin, end in pairwise([0, *changes.tolist(), len(numbers)]):
        yield slice(begin, end)


def find_steps(series: Array, times: Array | None) -> Steps:
    """Compare each step in time with the median step of its series. Without times, all are regular."""
    found = Steps(*np.zeros((3, len(series)), bool))
    if times is None:
        return found
    for span in spans(series):
        later = slice(span.start + 1, span.stop)
        steps = np.diff(times[span])
        found.is_repeat[later] = steps == 0
        if not steps.any():
            continue
        median = np.median(steps[steps > 0])
        rounding = 16 * np.spacing(np.abs(times[span]).max())  # dates are fractions of days
        found.is_gap[later] = steps > GAP_STEPS * median + rounding
        found.is_uneven[later] = np.abs(steps - median) > EVEN_SHARE * median
    found.is_uneven[found.is_gap | found.is_repeat] = False
    return found


def find_grid_steps(series: Array, times: Array, step: float) -> Steps:
    """Describe the steps of series on a regular grid, whose only irregularities are gaps."""
    found = Steps(*np.zeros((3, len(series)), bool))
    found.is_gap[1:] = (np.diff(times) > 1.5 * step) & (np.diff(series) == 0)
    return found


def ends_of_holes(is_empty: Array) -> tuple[Array, Array, Array]:
    """Return the empty positions, and the nearest other ones before and after each. Both must exist."""
    holes = np.flatnonzero(is_empty)
    filled = np.flatnonzero(~is_empty)
    following = np.searchsorted(filled, holes)
    return holes, filled[following - 1], filled[following]


def split_in_time(series: Array, parts: Array, shares: Mapping[int, float]) -> None:
    """Move the latest training rows of each series to other splits. This changes `parts` in place.

    `shares` is like `{2: 0.2, 1: 0.1}` for test (2) and validation (1), with the latest split first. A cut
    never moves back when a series grows.
    """
    for span in spans(series):
        rows = span.start + np.flatnonzero(parts[span] == 0)
        end = len(rows)
        kept_share = 1.0
        for part, share in shares.items():
            kept_share = round(kept_share - share, 12)
            begin = round(kept_share * len(rows))
            parts[rows[begin:end]] = part
            end = begin


def window_parts(is_first: Array, parts: Array, *, window: int, horizon: int, stride: int) -> Array:
    """Return the split of the window that ends at each position, or `LEFT_OUT` if none does.

    `is_first` marks the beginning of each stretch, within which `parts` must not decrease. A window belongs
    to the split that has all its targets: the `horizon` rows after it, or else its last row.
    """
    found = np.full(len(parts), LEFT_OUT, np.int8)
    for stretch in spans(np.cumsum(is_first, dtype=np.int32)):
        ends = np.arange(stretch.start + window - 1, stretch.stop - horizon, stride)
        first_target = parts[ends + min(horizon, 1)]
        found[ends] = np.where(first_target == parts[ends + horizon], first_target, LEFT_OUT)
    return found


def has_any_ahead(is_marked: Array, horizon: int) -> Array:
    """Tell for each position whether one of the next `horizon` positions is marked."""
    marked_so_far = np.cumsum(is_marked, dtype=np.int32)
    last_ahead = np.minimum(np.arange(len(is_marked)) + horizon, len(is_marked) - 1)
    return np.asarray(marked_so_far[last_ahead] > marked_so_far)


def covered_positions(ends: Array, length: int) -> Array:
    """Return each position once that is among the `length` positions up to one of the `ends`."""
    if not len(ends):
        return ends
    first = ends.min() + 1 - length
    changes = np.zeros(ends.max() + 2 - first, np.int32)
    changes[ends + 1 - length - first] += 1
    changes[ends + 1 - first] -= 1
    return np.asarray(first + np.flatnonzero(np.cumsum(changes, dtype=np.int32)))


def count_disjoint_windows(ends: Array, length: int, most: int) -> int:
    """Count the windows with these `ends` that share no position, up to `most`. Each covers `length`."""
    ends = np.sort(ends)
    count = earliest = 0
    while count < most and earliest < len(ends):
        count += 1
        earliest = int(np.searchsorted(ends, ends[earliest] + length))
    return count


def last_known(is_known: Array, is_first: Array) -> Array:
    """Return the latest position up to each one that has a value. The search stops at an `is_first`."""
    positions = np.arange(len(is_known), dtype=np.int32)
    latest = np.maximum.accumulate(np.where(is_known | is_first, positions, 0))
    return np.where(is_known[latest], latest, positions)


def independent_blocks(series: Array, parts: Array, length: int) -> Array:
    """Number the contiguous blocks of each split from 1, given the split of each position's window.

    Neighbouring windows are alike, so a confidence interval counts blocks. On average, a block covers at
    least as many rows as one window with its targets (`length`). With many series, each series is a block.
    """
    blocks = np.zeros(len(parts), np.int32)
    for part in np.unique(parts[parts != LEFT_OUT]):
        ends = np.flatnonzero(parts == part)
        names, numbers = np.unique(series[ends], return_inverse=True)
        if len(names) < _BLOCKS:
            disjoint_windows = len(covered_positions(ends, length)) // length
            count = min(_BLOCKS, max(disjoint_windows, len(names)), len(ends))
            numbers = np.arange(len(ends)) * count // len(ends)
        blocks[ends] = blocks.max() + 1 + numbers
    return blocks
