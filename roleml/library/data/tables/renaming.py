"""Tables that have different words for the same column or value: the option `rename`, and hints at it."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from itertools import combinations, pairwise
from typing import Any

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.strings import key_of, name_of, normalise_whitespace, some
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.grid import Chunk, Grid
from roleml.library.data.tables.table import Table
from roleml.shared.errors import option_error

UNKNOWN_COLUMNS = "'rename' names columns that no table has"


def rename(grids: Sequence[Grid], given: Mapping[Any, Any]) -> list[str]:
    """Apply the option `rename`, such as `{"Gender": "Sex", "Sex": {"female": "F"}}`, to tables in place.

    A string in `given` renames a column, and a mapping its values. Return a note on columns that no table
    has.

    Raises:
        ValueError: a grid would have two columns with one name.
    """
    names = {
        key_of(old): normalise_whitespace(name_of(new))
        for old, new in given.items()
        if not isinstance(new, Mapping)
    }
    values = {key_of(name): words for name, words in given.items() if isinstance(words, Mapping)}
    seen_keys: set[str] = set()
    for grid in grids:
        new = {name: names.get(key_of(name), name) for name in grid.names}
        count = Counter(map(key_of, new.values()))
        for old in (old for old in new if new[old] != old and count[key_of(new[old])] > 1):
            raise option_error(
                "rename", f"gives {grid.name} two columns {new[old]!r}; choose another name for {old!r}"
            )
        seen_keys |= {*map(key_of, new), *count}
        grid.names = list(new.values())
        grid.categories = {new.get(name, name): categories for name, categories in grid.categories.items()}
        if values.keys() & count.keys():
            _rename_values(grid, [values.get(key_of(name)) for name in grid.names])
    unknown = [name for name in given if key_of(name) not in seen_keys]
    if unknown:
        return [f"{UNKNOWN_COLUMNS}: {some(unknown)}"]
    return []


def _rename_values(grid: Grid, replacements: Sequence[Mapping[Any, Any] | None]) -> None:
    """Make a table replace cell values whenever it is read.

    `replacements` has a mapping from old to new values for each column, or None to leave that column
    unchanged.
    """
    original = grid.chunks

    def chunks() -> Iterator[Chunk]:
        """Yield the table's `(line numbers, columns)` chunks, with the cell values replaced as
        `rename` asks.
        """
        for lines, columns in original():
            pairs = zip(columns, replacements, strict=True)
            yield lines, [_replace_values(cells, mapping) if mapping else cells for cells, mapping in pairs]

    grid.chunks = chunks
    for name, mapping in zip(grid.names, replacements, strict=True):
        if mapping and name in grid.categories:
            grid.categories[name] = list(dict.fromkeys(_replace_values(grid.categories[name], mapping)))


def _replace_values(cells: Any, replacements: Mapping[Any, Any]) -> list[str]:
    """Return the cells as strings, with each key of `replacements` replaced by its value.

    Case and spacing need not match.
    """
    cells = list(map(as_cell, cells))
    new = list(map(as_cell, replacements.values()))
    distinct = list(set(cells))
    places = positions(list(map(normalise_whitespace, distinct)), list(map(as_cell, replacements)))
    new_by_old = {cell: new[at] for cell, at in zip(distinct, places, strict=True) if at >= 0}
    return [new_by_old.get(cell, cell) for cell in cells]


@advisory("the spellings in the files")
def rename_hints(table: Table, names: Sequence[str]) -> Iterator[str]:
    """Yield advice to use the option `rename` where a table's files seem to use different words for one
    thing.

    Examples are a column `Sex` or `Gender`, and a category `F` or `female`. Only the columns `names` are
    checked.
    """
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
        words = [set(table.values(name, file_rows)) - {None} for file_rows in rows]
        count = Counter(word for file_words in words for word in file_words)
        deviating_files = [
            grid.name
            for grid, file_words in zip(table.grids, words, strict=True)
            if 1 < len(file_words) < len(count) and all(count[word] == 1 for word in file_words)
        ]
        if deviating_files:
            yield (
                f"the categories of {name!r} in {deviating_files[0]} are in no other file; if they mean the "
                f"same, write 'rename: {{{name}: {{OLD: NEW}}}}'"
            )
