"""The option `latest`: the latest readings of each series, and in `predict` the latest answers.

`tables/logs.py` reads only the end of a log. Here, the rows are sorted, whichever way they were read.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.series.breaks import is_in_written_order
from roleml.library.data.series.timeline import spans
from roleml.library.data.series.window_source import WindowSource, places_in_files
from roleml.library.data.tables.grid import Selection
from roleml.library.data.tables.logs import MIN_LINES_READ

#: `predict` looks back so many windows for the last value of a column.
LOOK_BACK_WINDOWS = 10
#: Among so many rows, a few may have a wrong time.
_FIRST_ROWS = 9


def keep_latest(windows: WindowSource, count: int) -> WindowSource:
    """Return a source with the last `count` rows of each series. Splits that the data define count apart."""
    is_kept = np.zeros(len(windows.series), bool)
    for span in spans(windows.series):
        parts = windows.row_parts[span]
        for part in np.unique(parts):
            is_kept[span.start + np.flatnonzero(parts == part)[-count:]] = True
    positions = np.flatnonzero(is_kept)
    if is_kept.all():
        return windows
    return windows.with_rows(positions, windows.table.rows[windows.order[positions]])


def selection_at(windows: WindowSource, position: int) -> Selection | None:
    """Return the choice of rows in the file that has a position, or None if all its rows were read."""
    files, _ = places_in_files(windows, np.array([position]))
    return windows.table.grids[int(files[0])].selection


def written_order(windows: WindowSource, span: slice) -> Array:
    """Return the positions of a series' readings in the order in which they were written.

    If its files were read whole, their order is unknown, and only the latest one counts.
    """
    positions = np.arange(span.start, span.stop)
    if windows.is_empty is not None:
        positions = positions[~windows.is_empty[span]]
    files, rows = places_in_files(windows, positions)
    if not follows_written_order(windows, span):
        in_latest = files == files[-1]
        return np.asarray(positions[in_latest][np.argsort(rows[in_latest])])
    ranks = np.array([(grid.selection and grid.selection.rank) or 0 for grid in windows.table.grids])
    return np.asarray(positions[np.lexsort((rows, ranks[files]))])


def follows_written_order(windows: WindowSource, span: slice) -> bool:
    """Return True if the written order has chosen the rows of a series."""
    selection = selection_at(windows, span.start)
    return selection is not None and selection.rank is not None


def last_written_row(windows: WindowSource, span: slice) -> int | None:
    """Return the position of a series' last written reading, or None if the series is not a log."""
    written = written_order(windows, span)
    if follows_written_order(windows, span):
        return int(written[-1])
    files, _ = places_in_files(windows, np.arange(span.start, span.stop))
    is_one_file = files.min() == files.max()
    return int(written[-1]) if is_one_file and is_in_written_order(written) else None


@advisory("the clocks")
def warnings_on_reset_clocks(windows: WindowSource) -> Iterator[str]:
    """Yield a warning if the last rows of a log have earlier times than others, as after a reboot."""
    for span in spans(windows.series):
        if follows_written_order(windows, span):
            last_written = np.median(written_order(windows, span)[-_FIRST_ROWS:])
            if last_written < span.stop - 2 * _FIRST_ROWS:
                yield (
                    "the last written rows of a log are not the latest in time, so the test set has older "
                    "rows; check the clock"
                )
                return


def untimed_rows_after(windows: WindowSource, position: int) -> int:
    """Return the number of rows without a time at the end of the file that has a position."""
    files, _ = places_in_files(windows, np.array([position]))
    return (windows.untimed_ends or {}).get(int(files[0]), 0)


def asked_positions(windows: WindowSource, span: slice, count: int, step: float | None) -> slice:
    """Return the latest `count` rows of a series, or its latest steps of this length."""
    last = last_written_row(windows, span)
    if last is None:
        last = span.stop - 1
    if follows_written_order(windows, span):
        count = max(count - untimed_rows_after(windows, last), 0)
    if step is None or windows.times is None:
        return slice(max(span.start, last + 1 - count), last + 1)
    earliest = windows.times[last] - (count - 0.5) * step
    return slice(min(span.start + int(np.searchsorted(windows.times[span], earliest)), last + 1), last + 1)


def read_far_enough(
    read: Callable[[int], WindowSource],
    count: int,
    step_of: Callable[[WindowSource], float | None],
    least_steps: int,
) -> WindowSource:
    """Read as many of the latest rows as the windows of `count` answers need.

    Args:
        read: reads so many of the latest rows of each log.
        step_of: returns the length of a source's steps, or None without `resample`.
        least_steps: with `resample`, read at least so many steps with readings, even for a short window.
    """
    readings = count + MIN_LINES_READ
    while True:
        windows = read(readings)
        asked = [
            (span, asked_positions(windows, span, count, step_of(windows))) for span in spans(windows.series)
        ]
        lacks_steps = any(_lacks_steps(windows, span, least_steps) for span, _ in asked)
        if not lacks_steps and not any(_needs_earlier_rows(windows, span, each) for span, each in asked):
            return windows
        readings *= 4


def _lacks_steps(windows: WindowSource, span: slice, least_steps: int) -> bool:
    """Return True if fewer steps with readings were read, although the log has earlier rows."""
    if windows.is_empty is None or not has_earlier_rows(windows, span):
        return False
    return int(np.count_nonzero(~windows.is_empty[span])) < least_steps


def _needs_earlier_rows(windows: WindowSource, span: slice, asked: slice) -> bool:
    rows_before = _rows_before_window(windows, span, asked)
    if rows_before is None or rows_before >= LOOK_BACK_WINDOWS * windows.window:
        return False
    return rows_before < 0 or bool(columns_beyond_reach(windows, span, asked))


def has_earlier_rows(windows: WindowSource, span: slice) -> bool:
    """Return True if only the end of the log of a series was read."""
    selection = selection_at(windows, span.start)
    return selection is not None and selection.has_earlier_rows


def _rows_before_window(windows: WindowSource, span: slice, asked: slice) -> int | None:
    """Count the rows that were read before the first asked window. Return None if no others could matter."""
    if asked.start == asked.stop or not has_earlier_rows(windows, span):
        return None
    first_written = int(np.median(written_order(windows, span)[:_FIRST_ROWS]))
    is_reset = asked.stop <= first_written and span.stop - span.start > _FIRST_ROWS
    if is_reset:  # the rows since a reset of the clock come first, and all of them were read
        return None
    return int(asked.start - windows.window - first_written)  # the first step may lack earlier readings


def columns_beyond_reach(windows: WindowSource, span: slice, asked: slice) -> list[str]:
    """Return the inputs whose value at the start of the first asked window is in rows that were not read."""
    rows_before = _rows_before_window(windows, span, asked)
    if rows_before is None or rows_before < 0:
        return []
    start = asked.start + 1 - windows.window
    rows = windows.table.rows[windows.order[start - rows_before : start + 1]]
    return [name for name in windows.inputs if np.isnan(rows[:, windows.table.columns[name].at]).all()]


def keep_asked_windows(windows: WindowSource, asked: list[slice]) -> None:
    """Leave out all windows that do not end at one of these positions."""
    is_asked = np.zeros(len(windows.parts), bool)
    for positions in asked:
        is_asked[positions] = True
    windows.parts[~is_asked] = LEFT_OUT
