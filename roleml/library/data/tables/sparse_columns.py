"""A site's rule `min_count` for the single columns of the rows that `bad_lines` skips.

Two studies, with and without that option, differ by the skipped rows. If only one of these has a laboratory
value, the difference of the sums is that value. So the site skips further blocks of rows, until each column
has lost no value or enough of them. No option decides what counts as a value, or a run could move the blocks.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import replace

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.rare_values import number_blocks
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.strings import key_of
from roleml.library.data.tables.bad_lines import ScannedRows
from roleml.library.data.tables.cells import FEW_DISTINCT
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Grid
from roleml.library.data.tables.permitted_columns import permitted_grid
from roleml.library.data.tables.values import UNKNOWN
from roleml.library.floors import floors, warn_owner
from roleml.shared.units import counted

#: Besides the most frequent cell of a column, each cell with this share of the rows may be a placeholder.
_USUAL_SHARE = 0.1


def skip_enough_values(
    pieces: Sequence[Piece], scans: Sequence[ScannedRows], masks: list[Array], options: ReadOptions
) -> list[Array]:
    """Return the `masks` of `good_rows`, without the further blocks that the sparse columns need.

    A column may have too few values in all, or lose some to a run's options. `read_columns` then refuses it.
    """
    least = floors().min_count
    is_readable = np.concatenate([scan.is_readable for scan in scans])
    is_kept = np.concatenate(masks)
    if least == 1 or is_kept[is_readable].all():
        return masks
    keys = list(dict.fromkeys(key_of(name) for scan in scans for name in scan.grid.names))
    has_value = [_find_values(piece, scan, keys, options) for piece, scan in zip(pieces, scans, strict=True)]
    blocks = number_blocks(int(is_readable.sum()), least)
    first_rows = np.flatnonzero(np.diff(blocks, prepend=-1))
    counts = np.add.reduceat(np.concatenate(has_value)[is_readable], first_rows, dtype=np.int32)
    is_skipped = _add_blocks(~is_kept[is_readable][first_rows], counts, least)

    further_rows = np.count_nonzero(is_kept[is_readable] & is_skipped[blocks])
    if further_rows:
        rows = counted(int(further_rows), "further row")
        warn_owner(f"the rule 'min_count' skips {rows}, since those beside a bad line have too few values")
    is_kept[is_readable] = ~is_skipped[blocks]
    return np.split(is_kept, np.cumsum(list(map(len, scans)))[:-1])


def _add_blocks(is_skipped: Array, counts: Array, least: int) -> Array:
    """Skip the nearest blocks with values, given the number of values in each block and column."""
    first_skipped = np.argmax(is_skipped)
    has_enough = counts.sum(axis=0) >= least
    while True:
        lost = counts[is_skipped].sum(axis=0)
        needs_more = has_enough & (lost > 0) & (lost < least)
        if not needs_more.any():
            return is_skipped
        candidates = np.flatnonzero(~is_skipped & counts[:, needs_more].any(axis=1))
        is_skipped[candidates[np.abs(candidates - first_skipped).argmin()]] = True


def _find_values(piece: Piece, scan: ScannedRows, keys: list[str], options: ReadOptions) -> Array:
    """Return a mask with a row for each scanned row, and both masks of `_are_values` for each of `keys`."""
    try:
        return _mask_of_values(permitted_grid(piece, replace(options, bad_lines=None)), scan.lines, keys)
    except ValueError:  # Without the option, no study can read this file, and none sees a torn line's cells.
        return _mask_of_values(scan.grid, scan.lines, keys)


def _mask_of_values(grid: Grid, lines: Array, keys: list[str]) -> Array:
    has_value = np.zeros((len(lines), len(keys), 2), bool)
    place_of_key = {key: at for at, key in enumerate(keys)}
    for chunk_lines, columns in grid.chunks():
        is_scanned = np.isin(chunk_lines, lines)  # the file may have grown since
        rows = np.searchsorted(lines, np.asarray(chunk_lines)[is_scanned])
        for key, cells in zip(map(key_of, grid.names), columns, strict=True):
            if key in place_of_key:
                has_value[rows, place_of_key[key]] = _are_values(list(map(as_cell, cells)))[is_scanned]
    return has_value.reshape(len(lines), 2 * len(keys))


def _are_values(cells: list[str]) -> Array:
    """Tell for each cell whether it is filled, and whether it is also no placeholder, such as -999 or 0."""
    counts = Counter(cell for cell in cells if cell.lower() not in UNKNOWN)
    values = counts.keys() - _find_placeholders(counts, len(cells))
    return np.array([(cell in counts, cell in values) for cell in cells], bool).reshape(-1, 2)


def _find_placeholders(counts: Counter[str], rows: int) -> set[str]:
    """Return the usual cells of a column whose other cells are varied."""
    least = floors().min_count
    rare_cells = sum(count for count in counts.values() if count < least)
    if len(counts) <= FEW_DISTINCT and rare_cells < least:
        return set()
    usual_count = min(max(counts.values()), _USUAL_SHARE * rows)
    return {cell for cell, count in counts.items() if count >= max(usual_count, least)}
