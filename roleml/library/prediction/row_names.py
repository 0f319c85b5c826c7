"""The numbers and cells by which an output names the rows of a table that get a prediction."""

from __future__ import annotations

from pathlib import Path

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.tables.file_ends import Tail
from roleml.library.data.tables.formats import as_cell, grid_of, is_text_log
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.logs import MIN_LINES_READ, open_grids
from roleml.shared.suggestions import did_you_mean


def numbers_of_good_rows(file: Path, options: ReadOptions) -> list[int] | None:
    """Return the number from 0 of each row that `bad_lines` leaves, or None without that option."""
    if not options.skips_bad_lines:
        return None
    (grid,) = open_grids([Piece(file)], options)
    assert grid.selection is not None
    return list(grid.selection.numbers.tolist())


def cells_by_row(file: Path, options: ReadOptions, column: str, first_row: int = 0) -> dict[int, str]:
    """Return a column as it is written, by the number of each row. It may lack those before `first_row`.

    Raises:
        ValueError: the table lacks the column.
    """
    grid = _grid_from(file, options, first_row)
    places = {key_of(name): at for at, name in enumerate(grid.names)}
    if key_of(column) not in places:
        hint = did_you_mean(column, grid.names) or f"; it has {some(grid.names)}"
        raise ValueError(f"{grid.name} has no column {column!r}{hint}")
    at = grid.names.index(column) if column in grid.names else places[key_of(column)]
    cells = (as_cell(cell) for _, columns in grid.chunks() for cell in columns[at])
    return dict(enumerate(cells, grid.rows_before))


def _grid_from(file: Path, options: ReadOptions, first_row: int) -> Grid:
    """Open a table. Of a long log, read only an end that has the row `first_row`."""
    if first_row < MIN_LINES_READ or not is_text_log(file):
        return grid_of(file, options)
    lines = MIN_LINES_READ
    while (grid := grid_of(file, options, Tail(lines))).rows_before > first_row:
        lines += 2 * (grid.rows_before - first_row)
    return grid
