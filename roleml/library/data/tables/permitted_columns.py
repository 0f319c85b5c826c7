"""The columns of a table that the rules of a site let a run read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.library.data.options import ReadOptions
from roleml.library.data.sources import Piece, key_of
from roleml.library.data.tables.formats import grid_of
from roleml.library.data.tables.grid import Grid
from roleml.library.floors import floors, headings

__all__ = ["permitted_grid"]


def permitted_grid(piece: Piece, options: ReadOptions) -> Grid:
    """Return the cells of a table, without the columns that the site forbids.

    Raises:
        ValueError: an option turns cells into the names of columns, or no column is left.
    """
    grid = grid_of(piece.content, options)
    site = floors()
    if not isinstance(piece.content, Path):
        return grid
    plain = replace(options, target=None, header=None, delimiter=None, encoding=None)
    if site.active and plain != options and grid.names != grid_of(piece.content, plain).names:
        raise ValueError(
            "its rules let no run choose the names of the columns; remove 'header', 'delimiter' and "
            "'encoding', and name a column in 'target'"
        )
    rules = site.columns_of(piece.content)
    if rules:
        grid = _with_columns(grid, _permitted(grid.names, rules))
    if site.active or (options.header, options.delimiter, options.encoding) == (None, None, None):
        headings.update(grid.names)
    return grid


def _permitted(names: Sequence[str], rules: Sequence[Mapping[str, Any]]) -> list[int]:
    """Return the positions of the columns that all rules allow."""
    keys = list(map(key_of, names))
    # a repeated name has got its position: see `unique_names`
    stems = [key.removesuffix(f" {number}") for number, key in enumerate(keys, 1)]
    kept = set(range(len(keys)))
    for rule in rules:
        never = set(map(key_of, rule["never"]))
        if never - {*keys, *stems} and rule["only"] is None:  # after a typo, the column would be readable
            raise ValueError(
                "its rule 'columns' forbids a column that the table does not have; its owner has to correct "
                "'never', or list the others under 'only'"
            )
        only = set(keys if rule["only"] is None else map(key_of, rule["only"]))
        kept = {at for at in kept if keys[at] in only and never.isdisjoint((keys[at], stems[at]))}
    if not kept:
        raise ValueError("its rule 'columns' allows no column of this table")
    return sorted(kept)


def _with_columns(grid: Grid, places: list[int]) -> Grid:
    """Return a grid with only the columns at these positions."""
    names = [grid.names[at] for at in places]
    return replace(
        grid,
        names=names,
        chunks=lambda: ((lines, [columns[at] for at in places]) for lines, columns in grid.chunks()),
        categories={name: grid.categories[name] for name in names if name in grid.categories},
        index=[places.index(at) for at in grid.index if at in places],
        withheld=sorted({*grid.names} - {*names}),
    )
