"""The rows of logs that are read: without bad lines, and only the end of each log for the option `latest`.

A *log* is the text files of one series. Its written order decides which rows are the latest, since clocks
fail. Other tables are read whole, and `series/latest.py` chooses their rows by time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from itertools import islice

import numpy as np

from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.strings import key_of
from roleml.library.data.tables.bad_lines import ScannedRows, good_rows, scan_rows, select_rows
from roleml.library.data.tables.file_ends import Tail
from roleml.library.data.tables.formats import as_cell, is_text_file, is_text_log
from roleml.library.data.tables.grid import Grid, Selection
from roleml.library.data.tables.log_times import LogTimes, renamed_keys
from roleml.library.data.tables.named_columns import SPLIT_NAMES
from roleml.library.data.tables.permitted_columns import permitted_grid
from roleml.library.data.tables.sparse_columns import skip_enough_values
from roleml.library.data.tables.text_file import BAD_LINE_SHARE, open_bytes

#: At least so many lines of a log are read, so that they show its format and its usual step.
MIN_LINES_READ = 1000
#: the first and the last rows of a file whose times place it in its log
_ROWS_AT_EACH_END = 21
#: the rows at the start of a log that show which labels it has always had
_FIRST_ROWS = 100
#: A file that has no line end within so many bytes is more than an unfinished header.
_MOST_HEADER_BYTES = 4096
#: A clock that was never set shows a day before this one, in 1980.
_FIRST_REAL_DAY = 3652
#: If a larger share of a log's times fall, it is written backwards or in no order.
_MOST_FALLING_SHARE = 0.4


def open_grids(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid]:
    """Return a grid for each piece, with the columns that a site permits and the rows that are needed."""
    are_logs = options.latest or options.skips_bad_lines
    is_empty = [bool(are_logs) and is_just_opened(piece, options) for piece in pieces]
    if all(is_empty):
        raise ValueError(f"{pieces[0].content} is empty")
    grids = _open_written(
        [piece for piece, empty in zip(pieces, is_empty, strict=True) if not empty], options
    )
    for at in np.flatnonzero(is_empty).tolist():
        grids.insert(at, _without_rows(pieces[at], grids[-1]))
    return grids


def is_just_opened(piece: Piece, options: ReadOptions) -> bool:
    """Return True for a text file as a rotation leaves it: empty, or with only a line that is skipped."""
    if not is_text_log(piece.content):
        return False
    lone_line = _unfinished_first_line(piece)
    return lone_line == b"" or (lone_line is not None and options.skips_bad_lines)


def _unfinished_first_line(piece: Piece) -> bytes | None:
    """Return the content of a file that has no line end yet, or None for any other file."""
    with open_bytes(piece.content) as file:
        start = file.read(_MOST_HEADER_BYTES)
    is_unfinished = len(start) < _MOST_HEADER_BYTES and b"\n" not in start and b"\r" not in start
    return start if is_unfinished else None


def _open_written(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid]:
    grids = _ends_of_logs(pieces, options) if options.latest else None
    if grids is not None:
        return grids
    grids = [permitted_grid(piece, options) for piece in pieces]
    are_texts = [is_text_file(piece.content) for piece in pieces]
    if not (options.skips_bad_lines and any(are_texts)):
        return grids
    strict = replace(options, bad_lines=None)
    scans = [
        scan_rows(grid, options if is_text else strict)
        for grid, is_text in zip(grids, are_texts, strict=True)
    ]
    masks = good_rows(scans)
    if not options.window:  # windows give no exact sums
        masks = skip_enough_values(pieces, scans, masks, options)
    return list(map(select_rows, scans, masks, strict=True))


def _ends_of_logs(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid] | None:
    """Return the latest rows of each log, or None if the tables have to be read whole and sorted."""
    if not all(is_text_log(piece.content) for piece in pieces):
        return None
    previews = [scan_rows(_open_both_ends(piece, options), options) for piece in pieces]
    by = None if options.by in ("file", "folder") and pieces[0].client else options.by
    group = None if options.group == options.by else options.group
    dividing = set(map(key_of, [*SPLIT_NAMES, *listed(by), *listed(group), *listed(options.series)]))
    if any(dividing.intersection(renamed_keys(each.grid, options)) for each in previews):
        return None
    grids: dict[int, Grid] = {}
    for log in _group_into_logs(pieces, previews, options):
        oldest_first = _sort_files(log, pieces, previews, options)
        found = oldest_first and _end_of_log([pieces[at] for at in oldest_first], options)
        if not found:
            return None
        grids |= zip(oldest_first, found, strict=True)
        with OptionalSearch("the files of a log"):
            unplaced = [grids[at] for at in log if _was_written_without_clock(pieces[at], previews[at])]
            if len(unplaced) < len(log):
                for grid in unplaced:
                    grid.selection = grid.selection and replace(grid.selection, is_unplaced=True)
    return [grids[at] for at in range(len(pieces))]


def _open_both_ends(piece: Piece, options: ReadOptions) -> Grid:
    """Open the first and the last rows of a file. They may not be needed, so a torn line is not an error."""
    if _unfinished_first_line(piece) is None:
        options = replace(options, bad_lines="skip")
    return permitted_grid(piece, options, Tail(_ROWS_AT_EACH_END, with_head=True))


def _group_into_logs(
    pieces: Sequence[Piece], previews: Sequence[ScannedRows], options: ReadOptions
) -> list[list[int]]:
    """Return the numbers of the files in each log. Without times, no file continues another."""
    if options.series == "file" or any(len(each) and each.times is None for each in previews):
        return [[at] for at in range(len(pieces))]
    logs = defaultdict(list)
    for at, piece in enumerate(pieces):
        logs[None if options.by is False else piece.client, piece.part or "train"].append(at)
    return list(logs.values())


def _sort_files(
    log: list[int], pieces: Sequence[Piece], previews: Sequence[ScannedRows], options: ReadOptions
) -> list[int]:
    """Return the numbers of a log's files from the oldest, or none if their dates are ambiguous."""
    if len(log) == 1:
        return log
    times = [previews[at].times or LogTimes.joined([]) for at in log]
    together = LogTimes.joined(times)
    date_order = options.dates or together.date_order
    if date_order is None and together.is_ambiguous:
        return []
    typical = np.array([_typical_time(each.values(date_order)) for each in times])
    is_unset = np.isfinite(typical) & (typical < _FIRST_REAL_DAY) & together.are_dates
    modified = np.array([pieces[at].content.stat().st_mtime_ns for at in log])
    if is_unset.all():
        return [log[at] for at in np.argsort(typical, kind="stable")]
    for at in np.flatnonzero(is_unset):  # such a file follows those that were written before it
        typical[at] = typical[~is_unset & (modified < modified[at])].max(initial=-np.inf)
    return [log[at] for at in np.lexsort((modified * is_unset, typical))]


def _was_written_without_clock(piece: Piece, preview: ScannedRows) -> bool:
    """Return True if both the dates in a file and its modification time are before 1980."""
    times = preview.times
    if times is None or not times.are_dates:
        return False
    modified_day = piece.content.stat().st_mtime / 86400
    return bool(max(modified_day, _typical_time(times.values(times.date_order))) < _FIRST_REAL_DAY)


def _typical_time(times: Array) -> float:
    """Return the time of a file. A clock may have been wrong at either end, so the later one counts."""
    times = times[np.isfinite(times)]
    if not len(times):
        return -np.inf
    return float(max(np.median(times[:_ROWS_AT_EACH_END]), np.median(times[-_ROWS_AT_EACH_END:])))


def _end_of_log(oldest_first: Sequence[Piece], options: ReadOptions) -> list[Grid] | None:
    """Return a grid for each file with its share of the latest rows, or None if the times do not rise."""
    assert options.latest is not None
    lines = max(MIN_LINES_READ, round(options.latest * (1 + 2 * BAD_LINE_SHARE)))
    while True:
        scans = _scan_last_lines(oldest_first, lines, options)
        masks = good_rows(scans)
        times = LogTimes.joined([scan.times for scan in scans if scan.times is not None])
        is_whole = len(scans) == len(oldest_first) and not scans[0].grid.rows_before
        is_reading = np.concatenate([mask & scan.has_time for scan, mask in zip(scans, masks, strict=True)])
        readings = np.flatnonzero(is_reading)
        knows_dates = options.dates or not times.is_ambiguous
        if is_whole or (len(readings) >= options.latest and knows_dates):
            break
        lines *= 2
    date_order = options.dates or times.date_order
    if _is_out_of_order(times.values(date_order)):
        return None

    has_earlier_rows = len(readings) > options.latest or not is_whole
    too_old = readings[-options.latest] if has_earlier_rows else 0
    grids = []
    for scan, is_kept in zip(scans, masks, strict=True):
        is_kept[: max(too_old, 0)] = False
        too_old -= len(scan)
        grids.append(select_rows(scan, is_kept))
    unread = [_without_rows(piece, grids[-1]) for piece in oldest_first[: -len(scans)]]
    for rank, grid in enumerate(unread + grids):
        assert grid.selection is not None
        grid.selection = replace(
            grid.selection, rank=rank, has_earlier_rows=has_earlier_rows, date_order=date_order
        )
    return unread + grids


def _scan_last_lines(oldest_first: Sequence[Piece], lines: int, options: ReadOptions) -> list[ScannedRows]:
    """Scan at least the last `lines` of a log, and return the files that have them, from the oldest."""
    scans: list[ScannedRows] = []
    for piece in reversed(oldest_first):
        scans.insert(0, scan_rows(permitted_grid(piece, options, Tail(lines)), options))
        lines -= len(scans[0])
        if lines <= 0 or scans[0].grid.rows_before:
            break
    return scans


def _is_out_of_order(times: Array) -> bool:
    steps = np.diff(times[np.isfinite(times)])
    return bool(np.count_nonzero(steps < 0) > _MOST_FALLING_SHARE * np.count_nonzero(steps))


def _without_rows(piece: Piece, newest: Grid) -> Grid:
    """Return the grid of a file that is not needed. It gets the columns of the newest one."""
    selection = newest.selection and Selection(np.empty(0, int))
    return Grid(
        str(piece.content), newest.names, lambda: iter(()), withheld=newest.withheld, selection=selection
    )


def cells_at_start(
    pieces: Sequence[Piece], grids: Sequence[Grid], heading: str, options: ReadOptions
) -> set[str]:
    """Return a column's cells in the first rows of each log, unless `grids` have these rows too."""
    cells: set[str] = set()
    for piece, grid in zip(pieces, grids, strict=True):
        selection = grid.selection
        if selection is None or selection.rank != 0 or (selection.numbers < _FIRST_ROWS).any():
            continue
        start = _open_both_ends(piece, options)
        if heading in start.names:
            at = start.names.index(heading)
            column = (cell for _, columns in start.chunks() for cell in columns[at])
            cells.update(map(as_cell, islice(column, _FIRST_ROWS)))
    return cells
