"""The causes of the breaks in a series, which no window spans, and their remedies for error messages."""

from __future__ import annotations

import numpy as np

from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series.timeline import GAP_STEPS, Steps, spans
from roleml.library.data.series.window_source import WindowSource, places_in_files

_HOUR = 1 / 24
#: With a larger share of rising times, a table is in the order in which it was written.
_RISING_SHARE = 0.9
#: A clock has gone back if a time falls by more than so many usual steps. Two swapped rows fall by one.
_SETBACK_STEPS = 1.5
_LONG_FORMAT = "as in long format; give each sensor a column of its own, for example with pandas' pivot"
_USE_UTC = "write the times in UTC or with their zone"


def are_copies(windows: WindowSource, positions: Array) -> Array:
    """Tell for each position whether its row equals the previous one, in all columns that were read."""
    rows, previous = (windows.table.rows[windows.order[each]] for each in (positions, positions - 1))
    return np.asarray(((rows == previous) | (np.isnan(rows) & np.isnan(previous))).all(axis=1))


def is_in_written_order(written: Array) -> bool:
    """Return True if the positions of rows, listed as they were written, mostly rise, as in a log."""
    return bool(np.count_nonzero(np.diff(written) > 0) >= _RISING_SHARE * (len(written) - 1))


def find_overlaps(readings: WindowSource) -> Array:
    """Return True at each position where readings from before and after a setback of the clock alternate.

    Rows that were only stored twice do not count.
    """
    assert readings.times is not None
    is_overlap = np.zeros(len(readings.times), bool)
    for span in spans(readings.series):
        written = np.argsort(readings.order[span])
        steps = np.diff(readings.times[span][written])
        if not (steps > 0).any() or not is_in_written_order(written):
            continue
        is_setback = steps < -_SETBACK_STEPS * np.median(steps[steps > 0])
        if not is_setback.any():
            continue
        setbacks_before = np.zeros(len(written), int)
        setbacks_before[written[1:]] = np.cumsum(is_setback)
        positions = np.arange(span.start, span.stop)
        originals = positions[np.append(True, ~are_copies(readings, positions[1:]))]
        is_overlap[originals[1:]] = np.diff(setbacks_before[originals - span.start]) < 0
    return is_overlap


def explain_repeats(windows: WindowSource, repeats: Array) -> str:
    """Return the likely cause and the remedy for rows at these positions that repeat a time."""
    assert windows.times is not None
    if 2 * np.count_nonzero(are_copies(windows, repeats)) > len(repeats):
        return "rows were stored twice; remove the copies, or train with 'resample'"
    if windows.has_dates and np.ptp(windows.times[repeats]) < _HOUR:
        return f"times repeat, as at a clock change; {_USE_UTC}"
    return "several rows have the same time; remove the duplicates, or train with 'resample'"


def explain_gap(windows: WindowSource, position: int) -> str:
    """Return a cause and a remedy for the gap before a position, or "" if rows are simply absent."""
    assert windows.times is not None
    if not windows.has_dates or position < 2:
        return ""
    step, gap = np.diff(windows.times[position - 2 : position + 1])
    is_early_morning = 0.99 * _HOUR < windows.times[position] % 1 < 4.5 * _HOUR
    if is_early_morning and abs(gap - step - _HOUR) < step / 2:
        return f"an hour is absent, as at a clock change; {_USE_UTC}"
    return ""


def explain_last_break(windows: WindowSource, steps: Steps, positions: slice) -> str:
    """Return a cause and a remedy for the last break at these positions, or "" if there is nothing to add."""
    breaks = positions.start + np.flatnonzero(steps.is_gap[positions] | steps.is_repeat[positions])
    if not len(breaks):
        return ""
    if steps.is_gap[breaks[-1]]:
        return explain_gap(windows, int(breaks[-1]))
    return explain_repeats(windows, breaks[steps.is_repeat[breaks]][-3:])


def explain_short_stretches(windows: WindowSource, steps: Steps, options: DataOptions, needed: int) -> str:
    """Return why no stretch has `needed` rows, with a remedy. Return "" if the rows are simply too few."""
    longest = max(spans(windows.series), key=lambda span: span.stop - span.start)
    if longest.stop - longest.start < needed:
        return _explain_short_series(windows, options) if len(windows.series) >= needed else ""
    gaps = longest.start + np.flatnonzero(steps.is_gap[longest])
    repeats = longest.start + np.flatnonzero(steps.is_repeat[longest])
    if len(repeats) and len(repeats) >= len(gaps):
        return explain_repeats(windows, repeats)
    if not len(gaps):
        return ""
    if options.resample is None and _are_bursts_of_sensors(windows, gaps):
        return f"the rows come in short bursts, {_LONG_FORMAT}"
    remedy = "a longer step in 'resample'" if options.resample else "'resample' and a longer step"
    return (
        explain_gap(windows, int(gaps[-1]))
        or f"gaps interrupt the rows; pass more rows, or train with {remedy}"
    )


def explain_shared_times(windows: WindowSource, is_repeat: Array, *, has_schema: bool = False) -> str:
    """Return the cause and the remedy if most rows share their time with another one."""
    repeats = np.flatnonzero(is_repeat)
    if 2 * np.count_nonzero(are_copies(windows, repeats)) > len(repeats):
        return f"since {explain_repeats(windows, repeats)}"
    for_trained_model = ". To use a model that was trained without 'series', pass one series at a time"
    return (
        "so the rows belong to several series; name the column that tells them apart as 'series', or write "
        f"'series: file'. Or each row has one sensor, {_LONG_FORMAT}. If the time of day has a column of its "
        f"own, join it to the date{for_trained_model if has_schema else ''}"
    )


def _are_bursts_of_sensors(windows: WindowSource, gaps: Array) -> bool:
    """Return True if most stretches have one row for each value of a column of categories."""
    if len(gaps) < 3:
        return False
    length = np.median(np.diff(gaps))
    columns = windows.table.columns.values()
    return any(each.kind == "category" and len(set(each.categories)) == length > 1 for each in columns)


def explain_continuing_file(windows: WindowSource, options: DataOptions) -> str:
    """Return a cause and a remedy if a file is too short for a window, but begins where another one ends."""
    if windows.times is None:
        return ""
    series = [windows.times[span] for span in spans(windows.series)]
    short_starts = np.array([times[0] for times in series if len(times) < windows.window])
    for times in series:
        pauses = short_starts - times[-1]
        if (pauses > 0).any() and len(times) > 1:
            step = np.median(np.diff(times))
            if pauses[pauses > 0].min() <= GAP_STEPS * step:
                return _explain_short_series(windows, options)
    return ""


def _explain_short_series(windows: WindowSource, options: DataOptions) -> str:
    """Return a cause and a remedy if each series is one file, although the files may continue each other."""
    files, _ = places_in_files(windows, np.arange(len(windows.series)))
    if windows.naming_columns or len(np.unique(files)) != windows.series.max() + 1:
        return ""
    if windows.time_column is None:
        remedy = "name their 'time_column'"
    elif options.series == "file":
        remedy = "remove 'series: file'"
    else:
        remedy = "train with 'by: false'"
    return f"each file is a series of its own; if they are the daily files of one log, join them, or {remedy}"
