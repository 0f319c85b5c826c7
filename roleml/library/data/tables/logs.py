"""The rows of logs that are read: without bad lines, and only the end of each log for the option `latest`.

A *log* is the text files of one series. Its written order decides which rows are the latest, since clocks
fail. Other tables are read whole, and `series/latest.py` chooses their rows by time.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.strings import key_of
from roleml.library.data.tables.bad_lines import (
    MIN_LINES_READ,
    ScannedRows,
    good_rows,
    scan_rows,
    select_rows,
)
from roleml.library.data.tables.file_ends import Tail
from roleml.library.data.tables.formats import is_text_log
from roleml.library.data.tables.grid import Grid, Selection
from roleml.library.data.tables.log_times import LogTimes
from roleml.library.data.tables.named_columns import SPLIT_NAMES
from roleml.library.data.tables.permitted_columns import permitted_grid
from roleml.library.data.tables.text_file import BAD_LINE_SHARE

#: the first and the last rows of a file whose times place it in its log
_ROWS_AT_EACH_END = 21
#: If a larger share of a log's times fall, it is written backwards or in no order.
_MOST_FALLING_SHARE = 0.4


def open_grids(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid]:
    """Return a grid for each piece, with the columns that a site permits and the rows that are needed."""
    are_logs = options.latest or options.skips_bad_lines
    is_empty = [bool(are_logs) and _is_just_opened(piece) for piece in pieces]
    if all(is_empty):
        raise ValueError(f"{pieces[0].content} is empty")
    grids = _open_written(
        [piece for piece, empty in zip(pieces, is_empty, strict=True) if not empty], options
    )
    for at in np.flatnonzero(is_empty):
        grids.insert(at, _without_rows(pieces[at], grids[-1]))
    return grids


def _is_just_opened(piece: Piece) -> bool:
    """Return True for a text file without a byte, as a rotation leaves it."""
    return is_text_log(piece.content) and not piece.content.stat().st_size


def _open_written(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid]:
    grids = _ends_of_logs(pieces, options) if options.latest else None
    if grids is not None:
        return grids
    grids = [permitted_grid(piece, options) for piece in pieces]
    if not options.skips_bad_lines:
        return grids
    scans = [scan_rows(grid, options) for grid in grids]
    return list(map(select_rows, scans, good_rows(scans)))


def _ends_of_logs(pieces: Sequence[Piece], options: ReadOptions) -> list[Grid] | None:
    """Return the latest rows of each log, or None if the tables have to be read whole and sorted."""
    clients_are_files = options.by in ("file", "folder") and pieces[0].client
    has_grouping_column = options.series not in (None, "file") or (
        options.group is not None and not (clients_are_files and options.group == options.by)
    )
    if has_grouping_column or (options.by and not clients_are_files):
        return None
    if not all(is_text_log(piece.content) for piece in pieces):
        return None
    ends = Tail(_ROWS_AT_EACH_END, with_head=True)
    previews = [scan_rows(permitted_grid(piece, options, ends), options) for piece in pieces]
    keys = {key_of(name) for preview in previews for name in preview.grid.names}
    if not keys.isdisjoint([*SPLIT_NAMES, options.series]):
        return None
    grids: dict[int, Grid] = {}
    for log in _group_into_logs(pieces, previews, options):
        oldest_first = _sort_files(log, previews, options)
        found = oldest_first and _end_of_log([pieces[at] for at in oldest_first], options)
        if not found:
            return None
        grids |= zip(oldest_first, found, strict=True)
    return [grids[at] for at in range(len(pieces))]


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


def _sort_files(log: list[int], previews: Sequence[ScannedRows], options: ReadOptions) -> list[int]:
    """Return the numbers of a log's files from the oldest, or none if their dates are ambiguous."""
    if len(log) == 1:
        return log
    times = [previews[at].times or LogTimes.joined([]) for at in log]
    together = LogTimes.joined(times)
    date_order = options.dates or together.date_order
    if date_order is None and together.is_ambiguous:
        return []
    typical = [_typical_time(each.values(date_order)) for each in times]
    return [log[at] for at in np.argsort(typical, kind="stable")]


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
        good_count = sum(map(np.count_nonzero, masks))
        knows_dates = options.dates or not times.is_ambiguous
        if is_whole or (good_count >= options.latest and knows_dates):
            break
        lines *= 2
    date_order = options.dates or times.date_order
    if _is_out_of_order(times.values(date_order)):
        return None

    surplus = good_count - options.latest
    has_earlier_rows = surplus > 0 or not is_whole
    grids = []
    for scan, is_kept in zip(scans, masks, strict=True):
        too_old = np.flatnonzero(is_kept)[: max(surplus, 0)]
        surplus -= len(too_old)
        is_kept[too_old] = False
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
