"""The option `bad_lines: skip`: the search for torn lines, and a grid without them."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace
from itertools import compress

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.rare_values import number_blocks
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.tables.grid import Chunk, Grid, Selection
from roleml.library.data.tables.log_times import LogTimes, TimeParser, find_time_column
from roleml.library.data.tables.text_file import BAD_LINE_SHARE, FEW_BAD_LINES, are_few_lines
from roleml.library.floors import floors, is_at_site, warn_owner
from roleml.shared.units import counted


@dataclass(frozen=True)
class ScannedRows:
    """The rows of a grid, before any is left out. Each array has an entry for each row."""

    grid: Grid
    #: the number of the line on which a row begins
    lines: Array
    #: None for a table without a time column
    times: LogTimes | None
    is_bad: Array
    #: True for a row that a run without `bad_lines` could read, even if it is bad
    is_readable: Array

    def __len__(self) -> int:
        return len(self.lines)

    @property
    def has_time(self) -> Array:
        """False for each row whose time is missing, if the table has a time column."""
        if self.times is None:
            return np.ones(len(self), bool)
        return np.asarray(self.times.is_unreadable | np.isfinite(self.times.by_order).any(axis=0))


def scan_rows(grid: Grid, options: ReadOptions) -> ScannedRows:
    """Read the times of a grid, and find its bad lines if the options skip them."""
    place = find_time_column(grid, options)
    parse_times = TimeParser(options)
    line_chunks = [np.empty(0, int)]
    time_chunks = []
    for chunk_lines, columns in grid.chunks():
        line_chunks.append(np.asarray(chunk_lines))
        if place is not None:
            time_chunks.append(parse_times(columns[place]))
    lines = np.concatenate(line_chunks)
    times = None if place is None else LogTimes.joined(time_chunks)
    is_bad = np.isin(lines, list(grid.torn_lines))
    if options.skips_bad_lines and times is not None:
        is_bad |= times.is_torn
    unreadable = [line for line, is_readable in grid.torn_lines.items() if not is_readable]
    return ScannedRows(grid, lines, times, is_bad, ~np.isin(lines, unreadable))


def good_rows(scans: Sequence[ScannedRows]) -> list[Array]:
    """Return a mask of the rows to keep for each file. Raise ValueError if a file has too many bad lines.

    A site with `min_count` divides its readable rows into blocks of at least that size, and skips each block
    that has a bad one. The blocks do not depend on the options, so no two runs differ by a few rows.
    """
    for scan in scans:
        _require_few_bad_lines(scan)
    is_bad = np.concatenate([scan.is_bad for scan in scans])
    least = floors().min_count
    if least > 1:
        readable = np.flatnonzero(np.concatenate([scan.is_readable for scan in scans]))
        blocks = number_blocks(len(readable), least)
        is_bad[readable] = np.isin(blocks, blocks[is_bad[readable]])
    return np.split(~is_bad, np.cumsum(list(map(len, scans)))[:-1])


def _require_few_bad_lines(scan: ScannedRows) -> None:
    """Raise ValueError if too many lines are bad. If the last ones are, unread lines do not count."""
    count = int(np.count_nonzero(scan.is_bad))
    has_changed = scan.is_bad[-FEW_BAD_LINES - 1 :].all()
    if are_few_lines(count, len(scan) if has_changed else len(scan) + scan.grid.rows_before):
        return
    found = f"more than {BAD_LINE_SHARE:.0%} of the lines of {scan.grid.name}"
    if not is_at_site():
        first = scan.lines[scan.is_bad][0]
        found = f"{count:,} of the {len(scan):,} lines read from {scan.grid.name}, from line {first} on,"
    raise ValueError(
        f"{found} have the wrong number of cells or an unreadable time, and 'bad_lines' skips at most "
        f"{BAD_LINE_SHARE:.0%}; if the format has changed, convert or remove these lines"
    )


def select_rows(scan: ScannedRows, is_kept: Array) -> Grid:
    """Return the scanned grid with only some rows, and report the bad lines. Later rows are not read."""
    grid = scan.grid

    def chunks() -> Iterator[Chunk]:
        done = 0
        for lines, columns in grid.chunks():
            mask = is_kept[done : done + len(lines)]
            done += len(lines)
            if len(mask) == len(lines) and mask.all():
                yield lines, columns
            elif mask.any():
                places = np.flatnonzero(mask)
                kept = [
                    cells[places] if isinstance(cells, np.ndarray) else list(compress(cells, mask))
                    for cells in columns
                ]
                yield list(compress(lines, mask)), kept

    if scan.is_bad.any():
        _report_bad_lines(scan)
    last_good = np.flatnonzero(~scan.is_bad).max(initial=-1)
    numbers = grid.rows_before + np.flatnonzero(is_kept)
    selection = Selection(
        numbers, int(len(scan) - 1 - last_good), lacks_readable_rows=bool((scan.is_readable & ~is_kept).any())
    )
    return replace(grid, chunks=chunks, selection=selection)


def _report_bad_lines(scan: ScannedRows) -> None:
    """Add a note to the grid. A site tells only its owner."""
    lines = scan.lines[scan.is_bad]
    text = f"skipped {counted(len(lines), 'bad line')} ({'the first is ' * (len(lines) > 1)}line {lines[0]})"
    if floors().min_count > 1 and (scan.is_bad & scan.is_readable).any():
        text += ", and some neighbouring rows for the rule 'min_count'"
    if is_at_site():
        warn_owner(f"{scan.grid.name}: {text}")
    else:
        scan.grid.note(text)
