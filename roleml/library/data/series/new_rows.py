"""The windows of new rows for `predict`, and the warnings about the latest answer of each series.

An application calls `predict` for months, so these warnings come on each call.
"""

from __future__ import annotations

import logging
from collections import defaultdict
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from numbers import Integral
from typing import Any

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.common.strings import some
from roleml.library.data.series import latest
from roleml.library.data.series.breaks import explain_continuing_file, explain_last_break, is_in_written_order
from roleml.library.data.series.cutting import find_breaks, require_windows
from roleml.library.data.series.resampling import step_length
from roleml.library.data.series.timeline import Steps, spans
from roleml.library.data.series.usual_steps import UsualSteps, format_step, steps_between
from roleml.library.data.series.window_source import WindowSource
from roleml.shared.errors import option_error
from roleml.shared.units import counted

logger = logging.getLogger("roleml.data")

#: The last step of `resample` is compared with up to so many earlier steps that have readings.
_COMPARED_STEPS = 10
#: The comparison needs a step between the last one and the first one, whose beginning may not have been read.
_LEAST_STEPS_READ = 3


@dataclass(frozen=True)
class LatestRows:
    """New samples, of which only the latest `count` rows or steps of each series need an answer."""

    samples: Any
    count: int


def with_latest(samples: Any, count: object, *, has_windows: bool) -> Any:
    """Return the samples for the argument `latest` of `predict`. Raise ValueError if that is invalid."""
    if count is None:
        return samples
    if isinstance(count, bool) or not isinstance(count, Integral) or int(count) < 0:
        raise option_error("latest", f"is {count!r}; write the number of latest rows that need an answer")
    if count and not has_windows:
        raise option_error("latest", "is for a model that was trained with 'window'; remove it")
    return LatestRows(samples, int(count)) if count else samples


def read_new_windows(
    read: Callable[[DataOptions], WindowSource],
    options: DataOptions,
    count: int,
    trained: UsualSteps | None,
    *,
    needs_whole_steps: bool,
    skips_unfinished: bool,
) -> WindowSource:
    """Return the windows that get an answer, and log why the latest answer of a series may be wrong.

    Args:
        read: reads the new rows with some options.
        count: the number of latest rows or steps that need an answer, or 0 for all.
        trained: the steps of the training's series, if they are known.
        needs_whole_steps: True for an anomaly model with `resample`: the mean of a few readings is noisy.
        skips_unfinished: True if the `count` answers of such a model end before an unfinished step.

    Raises:
        ValueError: the rows have no whole window.
    """
    step_of = partial(_grid_step, options=options)
    may_skip = needs_whole_steps and skips_unfinished
    if count:
        windows = latest.read_far_enough(
            lambda rows: read(replace(options, latest=rows)),
            count + 1 if may_skip else count,
            step_of,
            _LEAST_STEPS_READ if needs_whole_steps else 0,
        )
    else:
        windows = read(options)
    steps = find_breaks(windows, options)
    series = list(spans(windows.series))
    if not any(latest.has_earlier_rows(windows, span) for span in series):
        require_windows(windows, options, steps)
    asked = []
    skips_last_step = []
    for span in series:
        positions = latest.asked_positions(windows, span, count, step_of(windows)) if count else span
        is_skipped = may_skip and _ends_in_unfinished_step(windows, span, positions)
        if is_skipped:
            windows.parts[positions.stop - 1] = LEFT_OUT
            positions = latest.asked_positions(windows, span, count + 1, step_of(windows))
        asked.append(positions)
        skips_last_step.append(is_skipped)
    latest.keep_asked_windows(windows, asked)

    for warning in _file_warnings(windows, options):
        logger.warning("%s", warning)
    names_by_warning = defaultdict(list)
    names = windows.series_names(np.flatnonzero(windows.is_first))
    for name, span, positions, is_skipped in zip(names, series, asked, skips_last_step, strict=True):
        check = _SeriesCheck(windows, steps, span, positions, count, needs_whole_steps, is_skipped)
        for warning in check.warnings(trained):
            names_by_warning[warning].append(name)
    for warning, affected in names_by_warning.items():
        where = some(filter(None, affected))
        logger.warning("%s", f"{where}: {warning}" if where else warning)
    return windows


@advisory("the files of a log")
def _file_warnings(windows: WindowSource, options: DataOptions) -> Iterator[str]:
    """Yield a warning if the newest rows may be in a file that does not continue the others."""
    unplaced = [grid.name for grid in windows.table.grids if grid.selection and grid.selection.is_unplaced]
    if unplaced:
        yield (
            f"the clock was not set while {some(unplaced)} was written, so its rows may be newer than the "
            "last answer; check the clock, and move the file away if it is old"
        )
    cause = explain_continuing_file(windows, options)
    if cause:
        yield f"a file is too short for an answer, since {cause}"


def _grid_step(windows: WindowSource, options: DataOptions) -> float | None:
    return None if options.resample is None else step_length(windows, options.resample)


@dataclass(frozen=True)
class _SeriesCheck:
    """The search for reasons not to believe the latest answer of one series."""

    windows: WindowSource
    steps: Steps
    #: the positions of the series, and those among them that should get an answer
    span: slice
    asked: slice
    #: the number of latest rows or steps that need an answer, or 0 for all
    count: int
    needs_whole_steps: bool
    #: True if the last asked step has no answer only because it is unfinished
    skips_last_step: bool

    @advisory("the latest answers")
    def warnings(self, trained: UsualSteps | None) -> Iterator[str]:
        answered = self.asked.start + np.flatnonzero(self.windows.parts[self.asked] != LEFT_OUT)
        if not len(answered) and not self.count:  # another warning names the series
            return
        last_answer = int(answered[-1]) if len(answered) else None
        yield from self._age_warnings(last_answer)
        yield from self._written_order_warnings(last_answer)
        if last_answer is None:
            return
        window = slice(last_answer + 1 - self.windows.window, last_answer + 1)
        yield from self._step_warnings(window, trained)
        yield from self._overlap_warnings(window)
        yield from self._column_warnings(window)
        yield from self._unfinished_step_warnings(last_answer)

    def _age_warnings(self, last_answer: int | None) -> Iterator[str]:
        """Yield a warning if the last row of the series gets no answer."""
        last_row = self.asked.stop - 1
        if last_answer == last_row:
            return
        if self.skips_last_step:
            if last_answer != last_row - 1 or self.steps.is_gap[last_row]:
                yield "the last step is unfinished, and the one before has no answer; wait for a whole step"
            return
        since_break = slice(max(self.span.start, last_row + 1 - self.windows.window), last_row + 1)
        break_kind = "gap" if self.steps.is_gap[since_break].any() else "repeated time"
        text = f"the latest rows of a series follow a {break_kind}, and are too few for a prediction"
        if last_answer is None:
            text = "the latest rows of a series do not complete a window, so they get no answer"
        elif self.windows.times is not None:
            age = steps_between(self.windows, slice(last_answer, last_row + 1)).sum()
            if age:
                text += f", so the last answer is {format_step(self.windows, age)} older than the last row"
        cause = explain_last_break(self.windows, self.steps, since_break)
        yield f"{text}: {cause}" if cause else text

    def _written_order_warnings(self, last_answer: int | None) -> Iterator[str]:
        """Yield a warning if the last lines of a log are not its latest rows."""
        written = latest.written_order(self.windows, self.span)
        is_log = is_in_written_order(written) or latest.follows_written_order(self.windows, self.span)
        if written[-1] != self.span.stop - 1 and is_log:
            ends_with_it = written[-1] in (self.asked.stop - 1, last_answer)
            effect = "the answers end with it" if ends_with_it else "the last answer is not for it"
            yield f"the last written row is not the latest in time, and {effect}; check the clock"
        untimed = latest.untimed_rows_after(self.windows, int(written[-1]))
        if untimed:
            yield f"the file ends with {counted(untimed, 'row')} without a time, which cannot get an answer"
        selection = latest.selection_at(self.windows, int(written[-1]))
        if selection is not None and selection.bad_lines_at_end > 1:  # one may still be being written
            lines = counted(selection.bad_lines_at_end, "line")
            yield f"the last {lines} are bad, so the last answer is older than the last row"

    def _step_warnings(self, window: slice, trained: UsualSteps | None) -> Iterator[str]:
        """Yield a warning if a window has other steps than the training, or else than its series."""
        windows = self.windows
        if windows.times is None or windows.is_empty is not None:
            return
        usual = trained or UsualSteps.of_series(steps_between(windows, self.span))
        step = usual and usual.unusual_step(steps_between(windows, window))
        if usual and step:
            others = "the training had" if trained else "the series usually has"
            yield (
                f"the latest window has a step of {format_step(windows, step)} between its rows, and "
                f"{others} {format_step(windows, usual.median)}, so its answer may be wrong; train with "
                "'resample'"
            )

    def _overlap_warnings(self, window: slice) -> Iterator[str]:
        """Yield a warning if `resample` has averaged readings whose times only seem to be the same."""
        overlaps = self.windows.overlaps
        if overlaps is not None and overlaps[window].sum() > 1:  # late rows that fill a hole alternate once
            yield (
                "the latest window averages rows from before and after the clock went back, so its answer "
                "may be wrong; write the times in UTC or with their zone"
            )

    def _column_warnings(self, window: slice) -> Iterator[str]:
        """Yield warnings about the inputs that lack readings."""
        table = self.windows.table
        missing = np.isnan(table.rows[self.windows.order[window]]).sum(axis=0)
        dead = [
            name for name in self.windows.inputs if 2 * missing[table.columns[name].at] > self.windows.window
        ]
        is_empty = self.windows.is_empty
        is_slow = is_empty is not None and 2 * is_empty[window].sum() > self.windows.window
        advice = "write a row in each step of 'resample'" if is_slow else "check the sensor"
        if dead:
            yield (
                f"most of the latest window has no valid reading of {some(map(repr, dead))}, so its answer "
                f"rests on an earlier value or on the mean; {advice}"
            )
        unknown = latest.columns_beyond_reach(self.windows, self.span, self.asked)
        if unknown:
            yield (
                f"{some(map(repr, unknown))} had no reading for more than {latest.LOOK_BACK_WINDOWS} "
                "windows, so the answers may differ from those for the whole file"
            )

    def _unfinished_step_warnings(self, last_answer: int) -> Iterator[str]:
        """Yield a warning if an anomaly model answers for a last step that has only a few readings."""
        counts = self.windows.reading_counts
        if counts is None or not self.needs_whole_steps or last_answer != self.asked.stop - 1:
            return
        if 0 < 2 * counts[last_answer] < _usual_reading_count(counts[self.span.start : last_answer]):
            yield (
                "the last step has far fewer readings than usual and seems unfinished, so its answer may be "
                "a false alarm; for the last whole step, pass --latest 1 or latest=1"
            )


def _ends_in_unfinished_step(windows: WindowSource, span: slice, asked: slice) -> bool:
    """Return True if the last asked step of a series ends a window, and has fewer readings than usual."""
    last = asked.stop - 1
    if last < asked.start or windows.parts[last] == LEFT_OUT:
        return False
    counts = windows.reading_counts
    assert counts is not None
    return bool(counts[last] < _usual_reading_count(counts[span.start : last]))


def _usual_reading_count(counts: Array) -> int:
    """Return the number of readings that three quarters of the recent steps reach, or 0 without any step.

    Empty steps do not count. Nor does the first step if there are others, since it may lack its beginning.
    """
    filled = counts[counts > 0]
    recent = filled[1:][-_COMPARED_STEPS:] if len(filled) > 1 else filled
    return int(np.quantile(recent, 0.25, method="lower")) if len(recent) else 0
