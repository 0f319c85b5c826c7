"""The names of the columns in a file or a folder of tables, without reading their rows."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from roleml.library.data.common.options import DataOptions, ReadOptions
from roleml.library.data.pieces import find_pieces
from roleml.library.data.tables.file_ends import Tail
from roleml.library.data.tables.formats import grid_of, is_text_log
from roleml.library.data.tables.logs import is_just_opened
from roleml.library.data.tables.renaming import rename


def column_names(path: Path, options: ReadOptions, select: Callable[[list[str]], list[str]]) -> list[str]:
    """Return the columns that any of the files has. `select` filters their names before the option `rename`.

    Raises:
        OSError, ValueError: the path does not exist, or has no table.
    """
    path = path.expanduser().resolve(strict=True)  # else it might name an object to import
    options = replace(options, bad_lines="skip")
    pieces = find_pieces(path, DataOptions(), trains_on_held_out=True, stopped=None).pieces
    grids = [
        grid_of(piece.content, options, Tail(1, with_head=True) if is_text_log(piece.content) else None)
        for piece in pieces
        if not is_just_opened(piece, options)
    ]
    if not grids:
        raise ValueError(f"{path} is empty")
    for grid in grids:
        grid.names = select(grid.names)
    rename(grids, options.rename or {})
    return list(dict.fromkeys(name for grid in grids for name in grid.names))
