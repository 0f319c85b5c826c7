"""Tables that have different words for the same column or value: the option `rename`, and hints at it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, pairwise
from typing import Any

import numpy as np

from roleml.library.data.sources import key_of, name_of, some, tidy
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Chunk, Grid
from roleml.library.data.tables.table import Table
from roleml.library.data.targets import positions
from roleml.shared.errors import option_error

__all__ = ["hints", "rename"]


def rename(grids: Sequence[Grid], given: Mapping[Any, Any]) -> list[str]:
    """Rename columns and their values. Return a note about names that no grid has.

    Raises:
        ValueError: a grid would have two columns with one name.
    """
    names = {key_of(old): tidy(name_of(new)) for old, new in given.items() if not isinstance(new, Mapping)}
    values = {key_of(name): words for name, words in given.items() if isinstance(words, Mapping)}
    found: set[str] = set()
    for grid in grids:
        new = {name: names.get(key_of(name), name) for name in grid.names}
        count = Counter(map(key_of, new.values()))
        for old in (old for old in new if new[old] != old and count[key_of(new[old])] > 1):
            raise option_error(
                "rename", f"gives {grid.name} two columns {new[old]!r}; choose another name for {old!r}"
            )
        found |= {*map(key_of, new), *count}
        grid.names = list(new.values())
        grid.categories = {new.get(name, name): each for name, each in grid.categories.items()}
        if values.keys() & count.keys():
            _rename_values(grid, [values.get(key_of(name)) for name in grid.names])
    unknown = [name for name in given if key_of(name) not in found]
    if unknown:
        return [f"'rename' names columns that no table has: {some(unknown)}"]
    return []


def _rename_values(grid: Grid, words: Sequence[Mapping[Any, Any] | None]) -> None:
    original = grid.chunks

    def chunks() -> Iterator[Chunk]:
        for lines, columns in original():
            pairs = zip(columns, words, strict=True)
            yield lines, [_renamed(cells, own) if own else cells for cells, own in pairs]

    grid.chunks = chunks
    for name, own in zip(grid.names, words, strict=True):
        if own and name in grid.categories:
            grid.categories[name] = list(dict.fromkeys(_renamed(grid.categories[name], own)))


def _renamed(cells: Any, words: Mapping[Any, Any]) -> list[str]:
    cells = list(map(as_cell, cells))
    new = list(map(as_cell, words.values()))
    distinct = list(set(cells))
    places = positions(list(map(tidy, distinct)), list(map(as_cell, words)))
    meant = {cell: new[at] for cell, at in zip(distinct, places, strict=True) if at >= 0}
    return [meant.get(cell, cell) for cell in cells]


def hints(table: Table, names: Sequence[str]) -> Iterator[str]:
    """Yield notes about columns that the files seem to name or to fill in different ways."""
    if len(table.grids) < 2:
        return
    headers = [set(grid.names) for grid in table.grids]
    files = {name: {at for at, header in enumerate(headers) if name in header} for name in names}
    partial = sorted(
        (name for name in names if len(files[name]) < len(table.grids)), key=lambda n: -len(files[n])
    )
    for usual, other in combinations(partial, 2):
        if table.columns[usual].kind == table.columns[other].kind and not files[usual] & files[other]:
            yield (
                f"no file has both {usual!r} and {other!r}; if they are one column, write "
                f"'rename: {{{other}: {usual}}}'"
            )
            break
    rows = [slice(*ends) for ends in pairwise(np.cumsum([0, *table.sizes]))]
    for name in (name for name in names if table.columns[name].kind == "category"):
        words = [set(table.values(name, each)) - {None} for each in rows]
        count = Counter(word for own in words for word in own)
        apart = [
            grid.name
            for grid, own in zip(table.grids, words, strict=True)
            if 1 < len(own) < len(count) and all(count[word] == 1 for word in own)
        ]
        if apart:
            yield (
                f"the categories of {name!r} in {apart[0]} are in no other file; if they mean the same, "
                f"write 'rename: {{{name}: {{OLD: NEW}}}}'"
            )
