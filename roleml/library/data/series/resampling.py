"""The option `resample`: one row for each step of a regular grid, made from the readings in that step."""

from __future__ import annotations

from fractions import Fraction
from typing import NamedTuple

import numpy as np

from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.rare_values import ChangedRows, Replacement, number_replacements
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import some
from roleml.library.data.common.time_steps import milliseconds_of
from roleml.library.data.series.breaks import find_overlaps
from roleml.library.data.series.division import split_rows
from roleml.library.data.series.reconstruction import read_marks
from roleml.library.data.series.timeline import GAP_STEPS
from roleml.library.data.series.window_source import WindowSource
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.splits.targets import Targets
from roleml.library.floors import floors, warn_owner
from roleml.shared.errors import option_error

#: A date is a float of days, which is exact to a tick of 10 microseconds.
_TICKS_PER_DAY = 8_640_000_000
_TICKS_PER_MILLISECOND = 100


class _Layout(NamedTuple):
    """The places of sorted readings on a grid. A *filled* step has readings."""

    #: the first and the last reading of each filled step
    first: Array
    last: Array
    #: the position of each filled step on the grid
    filled: Array
    #: for each position on the grid, the latest filled step up to it
    previous: Array

    def of_readings(self, by_step: Array) -> Array:
        """Repeat a value of each filled step for its readings."""
        return np.repeat(by_step, self.last + 1 - self.first)


def step_length(windows: WindowSource, resample: str | float) -> float:
    """Return the value of `resample` in the unit of the source's `times`.

    Raises:
        ValueError: the source has no times, or has dates and the value is a number, or the reverse.
    """
    name = windows.time_column
    if name is None:
        raise option_error("resample", "needs the time of each row; name its column as 'time_column'")
    if isinstance(resample, str) and not windows.has_dates:
        raise option_error(
            "resample", f"is a duration, and the column {name!r} has numbers; write the step in their unit"
        )
    if isinstance(resample, str):
        return milliseconds_of(resample) * _TICKS_PER_MILLISECOND / _TICKS_PER_DAY
    if windows.has_dates:
        raise option_error(
            "resample", f"is a number, and the column {name!r} has dates; add a unit, as in {resample}min"
        )
    return resample


def resample(readings: WindowSource, options: DataOptions, *, for_prediction: bool) -> WindowSource:
    """Return sorted readings as one row for each step. A hole of up to `GAP_STEPS` steps gets empty rows."""
    assert options.resample is not None
    step = step_length(readings, options.resample)
    numbers = _step_numbers(readings, step)
    layout = _lay_out(readings.series, numbers)
    has_classes = _has_classes(readings, options)
    grid = np.arange(len(layout.previous))
    steps_since_reading = grid - layout.filled[layout.previous]
    is_empty = steps_since_reading > 0
    origins = layout.last[layout.previous]
    # A step with a held-out reading is held out, and so is the hole before it.
    parts = np.maximum.reduceat(readings.row_parts, layout.first)[layout.previous + is_empty]

    rows = readings.table.rows[readings.order]
    if floors().least_rows > 1:
        later_parts = parts.copy()
        split_rows(readings.series[origins], later_parts, options)
        is_training = layout.of_readings(later_parts[layout.filled] == 0)
        _replace_rare_readings(rows, readings, is_training, with_target=not has_classes)
    values = np.full((len(grid), rows.shape[1]), np.nan)
    values[layout.filled] = _summarise_steps(rows, readings, layout, options, has_classes=has_classes)
    times = _times_of_steps(numbers[origins] + steps_since_reading, step, are_dates=readings.has_dates)
    values[:, readings.table.columns[str(readings.time_column)].at] = times

    steps = readings.with_rows(origins, values)
    steps.times = times
    steps.row_parts = parts
    steps.is_empty = is_empty
    if for_prediction:
        has_value = ~np.isnan(rows[:, readings.places_of_inputs]).all(axis=1)
        step_of_reading = layout.of_readings(layout.filled)
        steps.reading_counts = np.bincount(step_of_reading[has_value], minlength=len(grid))
        steps.overlaps = np.zeros(len(grid), int)
        with OptionalSearch("the clocks"):
            steps.overlaps[layout.filled] = np.add.reduceat(find_overlaps(readings), layout.first, dtype=int)
    return steps


def _step_numbers(readings: WindowSource, step: float) -> Array:
    """Return the number of the step that contains each reading. Step 0 begins in 1970, or at the time 0."""
    assert readings.times is not None
    if readings.has_dates:
        ticks = np.rint(readings.times * _TICKS_PER_DAY).astype(np.int64)
        return np.asarray(ticks // round(step * _TICKS_PER_DAY))
    quotients = readings.times / step
    if np.abs(quotients).max() > 2**50:
        raise option_error(
            "resample",
            f"is too small for the largest time in {readings.time_column!r}; raise it, or write 'bad_lines: "
            "skip' if a line is torn",
        )
    rounding = 2 * np.spacing(np.abs(quotients))  # 0.3 / 0.1 is less than 3
    return np.asarray(np.floor(quotients + rounding).astype(np.int64))


def _times_of_steps(numbers: Array, step: float, *, are_dates: bool) -> Array:
    if are_dates:
        return np.asarray(numbers * round(step * _TICKS_PER_DAY) / _TICKS_PER_DAY)
    numerator, denominator = Fraction(str(step)).as_integer_ratio()  # 3 * 0.1 is more than 0.3
    return np.asarray(numbers.astype(float) * numerator / denominator)


def _lay_out(series: Array, numbers: Array) -> _Layout:
    """Place readings on the grid, given the number of each one's series and step."""
    begins_step = np.ones(len(series), bool)
    begins_step[1:] = (np.diff(series) != 0) | (np.diff(numbers) != 0)
    first = np.flatnonzero(begins_step)
    holes = np.diff(numbers[first]) - 1
    holes[(holes > GAP_STEPS) | (np.diff(series[first]) != 0)] = 0
    lengths = np.append(holes, 0) + 1
    last = np.append(first[1:], len(series)) - 1
    return _Layout(first, last, np.cumsum(lengths) - lengths, np.arange(len(first)).repeat(lengths))


def _has_classes(readings: WindowSource, options: DataOptions) -> bool:
    """Return True if the target has labels, which cannot be averaged. This fixes a task that is a guess."""
    if options.horizon or not readings.target:
        return False
    task = (options.schema or {}).get("task") or options.task
    if task is None:
        guessed = Targets("the table", readings, options)
        readings.notes += [note for note in guessed.notes if "task" in note]
        task = readings.task = guessed.task
    return task != "regression"


def _replace_rare_readings(
    rows: Array, readings: WindowSource, is_training: Array, *, with_target: bool
) -> None:
    """Apply a site's rule `min_count` to the numbers in `rows`, since their means would hide rare values.

    As elsewhere, the values of training rows count among these, and those of other rows among all.
    """
    names = dict.fromkeys(readings.inputs + readings.target if with_target else readings.inputs)
    columns = [readings.table.columns[name] for name in names]
    places = np.array([each.at for each in columns if each.kind == "number"], int)
    original = rows.copy()
    for is_counted, is_changed in ((is_training, is_training), (np.ones_like(is_training), ~is_training)):
        counted = np.flatnonzero(is_counted)
        if not (len(places) and is_changed.any()):
            continue
        found = number_replacements(original.__getitem__, counted, places, np.full(len(places), np.nan))
        # a missing reading stays so: it gets the last known value later
        replacements = {place: Replacement(each.values) for place, each in found.items() if each.values}
        changes = ChangedRows(original.__getitem__, counted, replacements, places)
        changed = changes.indices[is_changed[changes.indices]]
        if len(changed):
            warn_owner("the rule 'min_count' replaces rare readings before they are averaged")
            rows[changed] = changes(changed)


def _summarise_steps(
    rows: Array, readings: WindowSource, layout: _Layout, options: DataOptions, *, has_classes: bool
) -> Array:
    """Return a row for each filled step: the mean of numbers, the last category or label, and any mark."""
    values = np.empty((len(layout.first), rows.shape[1]))
    marks_column = readings.column_named(options.anomalies)
    for name, column in readings.table.columns.items():
        cells = rows[:, column.place]
        is_known = ~np.isnan(cells[:, 0])
        if name == marks_column:
            is_marked = read_marks(readings, name) == 1
            has_mark = layout.of_readings(np.logical_or.reduceat(is_marked, layout.first))
            values[:, column.place] = _last_of_step(cells, np.where(has_mark, is_marked, is_known), layout)
        elif column.kind in ("category", "text") or (has_classes and name in readings.target):
            values[:, column.place] = _last_of_step(cells, is_known, layout)
        else:
            values[:, column.place] = _mean_of_step(cells, layout)
    return values


def _last_of_step(cells: Array, is_known: Array, layout: _Layout) -> Array:
    """Return the last of the cells that are known in each filled step, or NaN."""
    latest = np.maximum.reduceat(np.where(is_known, np.arange(len(cells)), -1), layout.first)
    return np.where(latest[:, None] < 0, np.nan, cells[latest])


def _mean_of_step(cells: Array, layout: _Layout) -> Array:
    """Return the mean of the known cells in each filled step, or NaN. Equal cells keep their value."""
    lowest = np.fmin.reduceat(cells, layout.first)
    excess = cells - np.repeat(lowest, layout.last + 1 - layout.first, axis=0)
    counts = np.add.reduceat(~np.isnan(cells), layout.first, dtype=np.int64)
    return np.asarray(lowest + np.add.reduceat(np.nan_to_num(excess), layout.first) / np.maximum(counts, 1))


def require_mostly_filled(steps: WindowSource, is_gap: Array, resample: str | float) -> None:
    """Raise ValueError if most steps of a client are empty, so that its windows repeat a few readings."""
    assert steps.is_empty is not None
    clients = group_keys(steps.owners[steps.is_first])[steps.series]
    _, first, places = np.unique(clients, return_index=True, return_inverse=True)
    readings = np.bincount(places, ~steps.is_empty)
    empty = np.bincount(places, steps.is_empty)
    is_sparse = (empty > readings) | (2 * np.bincount(places, is_gap) > readings)
    if len(first) > 1:  # a client that is too short for a window does not stop the others
        is_sparse &= readings + empty >= steps.window
    if not is_sparse.any():
        return
    names = [] if floors().active else list(filter(None, steps.owners[first[is_sparse]]))
    whose = f" of {some(names)}" if names else ""
    raise option_error(
        "resample", f"is {resample}, which leaves most steps{whose} without a reading; choose a longer step"
    )
