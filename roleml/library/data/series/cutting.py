"""The way from a table's rows to its windows: sort each series, split it, and find the whole windows."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import fields

import numpy as np

from roleml.core.advisories import OptionalSearch, advisory
from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Quoting
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import some
from roleml.library.data.series import timeline
from roleml.library.data.series.breaks import are_copies, explain_shared_times, explain_short_stretches
from roleml.library.data.series.division import split_rows
from roleml.library.data.series.forecasts import interpolated_steps
from roleml.library.data.series.latest import keep_latest, warnings_on_reset_clocks
from roleml.library.data.series.resampling import require_mostly_filled, resample, step_length
from roleml.library.data.series.time_zones import add_note_on_utc_steps
from roleml.library.data.series.usual_steps import notes_on_different_steps
from roleml.library.data.series.window_source import WindowSource, places_in_files
from roleml.library.data.splits.holdout import NO_GROUP, group_keys
from roleml.library.data.tables.group_columns import groups_in, is_group_name, is_time_name, only_date_column
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors, warn_owner
from roleml.shared.errors import option_error
from roleml.shared.units import counted


def require_table(source: Source, option: str) -> TableSource:
    """Return a source that has the rows of a table. Raise ValueError, which names `option`, for others."""
    if not isinstance(source, TableSource) or source.noun != "rows":
        raise option_error(
            option,
            f"needs a table of numbers and categories, and the data are {source.noun}; pass a file or a "
            "DataFrame with named columns, or remove it",
        )
    return source


def cut_windows(source: Source, options: DataOptions, *, for_prediction: bool = False) -> WindowSource:
    """Return the windows of a table, each with its split. Whole groups are held out later.

    `for_prediction` keeps all rows that were read, and leaves `require_windows` to the caller.

    Raises:
        ValueError: the source is not a table, its times do not order it, or it has no whole window.
    """
    assert options.window is not None
    horizon = options.horizon or 0
    windows = _sort(require_table(source, "window"), options)
    if options.latest and not for_prediction:
        windows = keep_latest(windows, options.latest)
        windows.warnings += warnings_on_reset_clocks(windows)
    _check_repeated_times(windows, options)
    if options.resample:
        if not for_prediction:
            add_note_on_utc_steps(windows, options.resample)
        windows = resample(windows, options, for_prediction=for_prediction)
    steps = find_breaks(windows, options)
    if options.resample and not for_prediction:
        require_mostly_filled(windows, steps.is_gap, options.resample)

    split_rows(windows.series, windows.row_parts, options)
    # a training window must not reach back into a test set that the data define
    windows.is_first[1:] |= windows.row_parts[1:] < windows.row_parts[:-1]
    windows.parts = timeline.window_parts(
        _begins_stretch(windows, steps),
        windows.row_parts,
        window=options.window,
        horizon=horizon,
        stride=options.stride or 1,
    )
    # An empty step has no label, and gets no answer. For `min_count`, each window needs a reading of its own.
    may_end_empty = (horizon or options.reconstructs) and not for_prediction and floors().least_rows == 1
    if windows.is_empty is not None and not may_end_empty:
        windows.parts[windows.is_empty] = LEFT_OUT
    if horizon:
        _drop_incomplete_forecasts(windows, horizon)
    if not for_prediction:
        require_windows(windows, options, steps)
    _warn_of_short_series(windows, options)
    if options.group is None:
        windows.groups = timeline.independent_blocks(windows.series, windows.parts, options.window + horizon)
    windows.summary = _summarise(windows, options, steps)
    if not for_prediction:
        unnamed = [] if options.schema else _notes_on_unnamed_columns(windows)
        windows.notes = [*unnamed, *notes_on_different_steps(windows), *windows.notes]
    return windows


def find_breaks(windows: WindowSource, options: DataOptions) -> timeline.Steps:
    """Find the gaps, repeats and uneven steps of sorted rows, which `resample` has put on its grid."""
    if options.resample is None or windows.times is None:
        return timeline.find_steps(windows.series, windows.times)
    return timeline.find_grid_steps(windows.series, windows.times, step_length(windows, options.resample))


def _begins_stretch(windows: WindowSource, steps: timeline.Steps) -> Array:
    return np.asarray(windows.is_first | steps.is_gap | steps.is_repeat)


def _sort(rows: TableSource, options: DataOptions) -> WindowSource:
    """Return the usable rows by series and time, as a source whose windows are not chosen yet."""
    assert options.window is not None
    table = rows.table
    time_column = rows.column_named(options.time_column) or only_date_column(table, rows.target)
    series_column = rows.column_named(options.series)
    group_column = rows.column_named(options.group)
    owners = np.full(len(rows.parts), None) if options.by is False else rows.owners
    files = np.arange(len(table.sizes), dtype=np.int32).repeat(table.sizes)

    keys = [group_keys(owners)]
    usable = rows.parts != LEFT_OUT
    if rows.groups is not None:
        keys.append(rows.groups)
    if series_column is not None:
        names = groups_in(table, [series_column])
        assert names is not None
        keys.append(names)
        _leave_out(rows, usable, names == NO_GROUP, series_column)
    if time_column is None or (options.series == "file" and series_column is None):
        keys.append(files)
    times = None if time_column is None else table.values(time_column)
    if times is not None:
        _leave_out(rows, usable, ~np.isfinite(times), str(time_column))

    order = np.flatnonzero(usable)
    series = timeline.number_series([key[order] for key in keys])
    if times is not None:
        series = _separate_overlapping_files(rows, series, rows.parts[order], times[order], files[order])
    places = np.argsort(series, kind="stable") if times is None else np.lexsort((times[order], series))
    order = order[places]
    series = series[places]

    of_table = {each.name: getattr(rows, each.name) for each in fields(rows)}
    by_position = {"parts": rows.parts, "labels": rows.labels, "groups": rows.groups}
    by_position |= {"owners": owners, "times": times}
    of_table |= {name: None if each is None else each[order] for name, each in by_position.items()}
    return WindowSource(
        **{**of_table, "noun": "windows"},
        window=options.window,
        order=order,
        series=series,
        row_parts=rows.parts[order],
        is_first=np.diff(series, prepend=-1) != 0,
        time_column=time_column,
        untimed_ends=None if times is None else _count_untimed_ends(times, table.sizes),
        naming_columns=[name for name in (group_column, series_column) if name is not None],
    )


def _count_untimed_ends(times: Array, sizes: list[int]) -> dict[int, int]:
    """Return the value of `WindowSource.untimed_ends`, given the number of rows in each file."""
    counts = {}
    for file, of_file in enumerate(np.split(times, np.cumsum(sizes)[:-1])):
        if len(of_file) and np.isnan(of_file[-1]):
            counts[file] = len(of_file) - 1 - int(np.flatnonzero(np.isfinite(of_file)).max(initial=-1))
    return counts


def _leave_out(rows: TableSource, usable: Array, is_empty: Array, column: str) -> None:
    """Take the rows without a value in a column out of the mask `usable`, and add a warning."""
    count = np.count_nonzero(usable & is_empty)
    usable &= ~is_empty
    if not usable.any():
        raise ValueError(f"the column {column!r} is empty, so it cannot order a series; choose another")
    if count:
        rows.warnings.append(f"rows with no {column!r} were dropped ({count:,} in total)")


def _separate_overlapping_files(
    rows: TableSource, series: Array, parts: Array, times: Array, files: Array
) -> Array:
    """Return new numbers of series, in which a held-out file only continues a series if it is later.

    A test file may count its engines and their cycles from 1 again.
    """
    has_split_column = ((files[1:] == files[:-1]) & (parts[1:] != parts[:-1])).any()
    if has_split_column or not parts.any():
        return series
    earliest = np.full((series.max() + 1, len(PARTS)), np.inf)
    latest = np.full_like(earliest, -np.inf)
    np.minimum.at(earliest, (series, parts), times)
    np.maximum.at(latest, (series, parts), times)
    latest_before = np.maximum.accumulate(latest, axis=1)[:, :-1]
    overlaps = np.asarray((earliest[:, 1:] <= latest_before).any(axis=1))
    if overlaps.any():
        rows.warnings.append(
            "the held-out files do not begin after the training rows of their series, so they count as "
            "other series; if they have the same readings, the scores are too optimistic"
        )
    return timeline.number_series([series, np.where(overlaps[series], parts, 0)])


def _check_repeated_times(windows: WindowSource, options: DataOptions) -> None:
    """Raise ValueError if most rows share their time, and else warn of any that do. `resample` joins them."""
    if windows.times is None:
        return
    is_repeat = (np.diff(windows.times, prepend=np.nan) == 0) & ~windows.is_first
    shares_time = is_repeat | np.roll(is_repeat, -1)
    most_repeat = 2 * np.count_nonzero(shares_time) > len(is_repeat)
    name = windows.time_column
    if options.resample:
        if most_repeat and not are_copies(windows, np.flatnonzero(is_repeat)).all():
            windows.warnings.append(
                f"most times in the column {name!r} occur more than once, and 'resample' averages them; "
                "if they belong to several series or sensors, name that column as 'series'"
            )
    elif most_repeat:
        cause = explain_shared_times(windows, is_repeat, has_schema=bool(options.schema))
        raise ValueError(f"most times in the column {name!r} occur more than once, {cause}")
    elif is_repeat.any():
        windows.warnings.append(
            f"some times in the column {name!r} repeat, as at the end of daylight saving time; each repeat "
            "counts as a gap, which no window spans"
        )


def _drop_incomplete_forecasts(windows: WindowSource, horizon: int) -> None:
    """Make the source a regression without `labels`, and leave out the windows that lack a target."""
    if not windows.target:
        raise option_error("horizon", "needs a column to forecast; name it as 'target'")
    is_missing = np.zeros(len(windows.order), bool)
    for name in windows.target:
        if windows.table.columns[name].kind != "number":
            raise option_error("horizon", f"needs numbers to forecast, and the column {name!r} has others")
        is_missing |= ~np.isfinite(windows.table.values(name))[windows.order]
    windows.labels = None
    is_invented = np.zeros_like(is_missing)
    is_invented[interpolated_steps(windows)[0]] = True
    if is_invented.any():
        is_missing &= ~is_invented
        windows.has_invented_target = timeline.has_any_ahead(is_invented, horizon)
    is_whole = windows.parts != LEFT_OUT
    is_incomplete = is_whole & timeline.has_any_ahead(is_missing, horizon)
    windows.parts[is_incomplete] = LEFT_OUT
    if is_whole.any() and np.array_equal(is_incomplete, is_whole):
        raise option_error("horizon", "includes a missing target in each window; lower it, or fill the gaps")
    if is_incomplete.any():
        share = is_incomplete.sum() / is_whole.sum()
        amount = f"{share:.0%}" if share >= 0.01 else "less than 1%"
        windows.warnings.append(
            f"{amount} of the windows were dropped because a value to forecast is missing"
        )


def require_windows(windows: WindowSource, options: DataOptions, steps: timeline.Steps) -> None:
    """Raise ValueError if no window can train, and warn of another split that has none."""
    needed = windows.window + (options.horizon or 0)
    sizes = "'window' and 'horizon'" if options.horizon else "'window'"
    is_split = bool(windows.row_parts.any())
    if not (windows.parts == 0).any() and (0 in windows.row_parts or windows.parts.max() == LEFT_OUT):
        found = ""
        if not floors().active:  # a site does not tell the number of its rows
            stretches = np.cumsum(_begins_stretch(windows, steps))[
                windows.row_parts == windows.row_parts.min()
            ]
            found = f", and the longest stretch has {np.bincount(stretches).max():,}"
        kind = "training rows" if is_split else "rows"
        advice = "pass more rows" if options.schema else f"pass more rows, or lower {sizes}"
        if options.latest:
            advice = f"raise 'latest', or {advice}"
        if not options.latest or options.latest > 2 * needed:
            advice = explain_short_stretches(windows, steps, options, needed) or advice
        raise ValueError(f"a window needs {needed:,} {kind} of one series without a gap{found}; {advice}")
    for part in ("validation", "test") if options.group is None else ():
        is_wanted = options.share(part) or PARTS.index(part) in windows.row_parts
        if is_wanted and PARTS.index(part) not in windows.parts:
            windows.warnings.append(
                f"the {part} set is empty, since its rows have no whole window; raise {part!r}, or lower "
                f"{sizes}"
            )


@OptionalSearch("the lengths of the series")
def _warn_of_short_series(windows: WindowSource, options: DataOptions) -> None:
    """Name the series without any window. A site tells only its owner."""
    first_positions = np.flatnonzero(np.diff(windows.series, prepend=-1))
    has_window = np.isin(windows.series[first_positions], windows.series[windows.parts != LEFT_OUT])
    short = first_positions[~has_window]
    if not len(short):
        return
    files, _ = places_in_files(windows, short)
    grids = windows.table.grids
    names = [name or grids[file].name for name, file in zip(windows.series_names(short), files, strict=True)]
    needed = windows.window + (options.horizon or 0)
    warning = Quoting.of(
        f"some series were dropped because a window needs {needed:,} consecutive rows", some(names)
    )
    if floors().active:
        warn_owner(warning)
    else:
        windows.warnings.append(warning)


@advisory("the columns for times and series")
def _notes_on_unnamed_columns(windows: WindowSource) -> Iterator[str]:
    """Yield a note for each input that seems to be the rows' time or series, although no option says so."""
    for name in windows.inputs:
        column = windows.table.columns[name]
        if name in (*windows.target, *windows.naming_columns) or column.kind == "vector":
            continue
        if windows.time_column is None and column.kind == "number" and is_time_name(name):
            yield (
                f"the column {name!r} is an input, and the rows keep their order in the file; if it is "
                f"their time, write 'time_column: {name}' to sort them and to find gaps"
            )
        elif is_group_name(name) and _changes_within_series(windows, column.at):
            yield (
                f"windows span rows with different values of {name!r}; if each value is a series, write "
                f"'series: {name}', or 'group: {name}' to test on unseen ones"
            )


def _changes_within_series(windows: WindowSource, place: int) -> bool:
    """Return True if the table's column at `place` changes within a series, and its values repeat."""
    values = windows.table.rows[windows.order, place]
    is_known = ~np.isnan(values)
    values = values[is_known]
    changes = (np.diff(values) != 0) & (np.diff(windows.series[is_known]) == 0)
    return bool(changes.any()) and 2 * len(np.unique(values)) <= len(values)


def _summarise(windows: WindowSource, options: DataOptions, steps: timeline.Steps) -> str:
    """Return a text such as "2 time series, ordered by 'date', with 1 gap; each window has 96 rows"."""
    order = repr(windows.time_column) if windows.time_column else "position in the file"
    text = f"{windows.series.max() + 1:,} time series, ordered by {order}"
    if options.latest:
        text += f", cut to the latest {counted(options.latest, 'reading')}"
    if windows.is_empty is not None:
        text += f", in steps of {options.resample} ({int(windows.is_empty.sum()):,} empty)"
    if windows.time_column is not None:
        gaps = int(np.count_nonzero(steps.is_gap | steps.is_repeat))
        text += f", with {counted(gaps, 'gap') if gaps else 'no gaps'}"
    if steps.is_uneven.any():
        text += f" and {counted(int(steps.is_uneven.sum()), 'uneven step')}"
    text += f"; each window has {counted(windows.window, 'row')}"
    if options.horizon:
        text += f", from which the model forecasts the next {options.horizon:,}"
    return text
