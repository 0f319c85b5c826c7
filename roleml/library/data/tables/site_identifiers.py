"""A site's protection of identifiers that repeat, such as that of a patient with several visits.

The rule `min_count` counts rows, so it would take such an identifier for a frequent category.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice
from pathlib import Path

import numpy as np

from roleml.core.logs import warn_once
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.strings import key_of
from roleml.library.data.splits.holdout import NO_GROUP
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.group_columns import (
    MIN_DISTINCT,
    MIN_DISTINCT_IF_NAMED,
    groups_in,
    is_constant_per_identifier,
    is_identifier_name,
)
from roleml.library.data.tables.table import Table
from roleml.library.floors import floors, warn_owner

logger = logging.getLogger("roleml.data")

#: the rows and the other columns with which a column is compared
_COMPARED_ROWS = 10_000
_COMPARED_COLUMNS = 60


def withheld_identifiers(
    table: Table, pieces: Sequence[Piece], headings: Mapping[str, str], required: Collection[str]
) -> list[str]:
    """Return the columns that the site keeps from a run as identifiers, and warn its owner of each one.

    Args:
        pieces: the files of the table.
        headings: for each column that the run could read, its name before the option `rename`.
        required: the columns that the run cannot do without.

    Raises:
        ValueError: the site withholds a required column.
    """
    site = floors()
    if not site.active:
        return []
    allowed = set(map(key_of, _allowed_columns(pieces)))
    withheld = []
    for name, heading in headings.items():
        if key_of(heading) in allowed or not _is_repeated_identifier(table, name, heading):
            continue
        finding = f"the column {heading!r} looks like an identifier"
        to_allow = f"if it is harmless, add 'allow_identifiers: [{heading}]' to the site's file"
        if not site.withholds_identifiers:
            warn_owner(
                f"{finding}, and runs can read it; list it under 'never' or 'group_only', or {to_allow}"
            )
            continue
        warn_owner(f"{finding}, so runs can only use it as their 'group'; {to_allow}")
        if name in required:
            raise ValueError(
                f"it withholds the column {name!r}, which looks like an identifier; name it only in 'group' "
                "or 'ignore', or ask the site's owner to allow it"
            )
        warn_once(logger, f"a site withholds the column {name!r}, which looks like an identifier")
        withheld.append(name)
    return withheld


def suspects_in_earlier_rows(
    table: Table, pieces: Sequence[Piece], headings: Mapping[str, str], is_old_label: Callable[[str], bool]
) -> dict[str, str]:
    """Return the columns, with types, that a site must judge in whole files, if `table` has their ends.

    An identifier looks like a category in a few rows. So the files are read again, unless no column is named
    like one, and `is_old_label` is True for each column of words.
    """
    is_partial = any(grid.selection and grid.selection.has_earlier_rows for grid in table.grids)
    if not (is_partial and floors().withholds_identifiers):
        return {}
    allowed = set(map(key_of, _allowed_columns(pieces)))
    kinds = {name: table.columns[name].kind for name in headings if key_of(headings[name]) not in allowed}
    named = {name for name, kind in kinds.items() if kind != "vector" and is_identifier_name(headings[name])}
    words = {name for name, kind in kinds.items() if kind in ("category", "text")}
    if not named and all(map(is_old_label, words)):
        return {}
    return {name: "text" if kinds[name] == "text" else "category" for name in kinds if name in named | words}


def _allowed_columns(pieces: Sequence[Piece]) -> Iterator[str]:
    """Yield the columns that the owner has allowed by name, under `allow_identifiers` or `only`."""
    yield from floors().allowed_identifiers
    for piece in pieces:
        if isinstance(piece.content, Path):
            for rule in floors().columns_of(piece.content):
                yield from rule["only"] or ()


def _is_repeated_identifier(table: Table, name: str, heading: str) -> bool:
    """Guess from its `heading` or from its values whether the column `name` groups the rows by person."""
    kind = table.columns[name].kind
    is_named = is_identifier_name(heading)
    if kind == "vector" or not (is_named or kind in ("category", "text")):
        return False
    keys = groups_in(table, [name])
    assert keys is not None
    keys = keys[keys != NO_GROUP]
    distinct = len(np.unique(keys))
    if is_named:
        return MIN_DISTINCT_IF_NAMED <= distinct < len(keys)
    return MIN_DISTINCT <= distinct <= len(keys) / 2 and _determines_other_column(table, name)


def _determines_other_column(table: Table, name: str) -> bool:
    """Return True if rows with the same value in `name` agree in another column, even in an ignored one."""
    others = [other for other in table.grids[0].names if other != name][:_COMPARED_COLUMNS]
    rows = sorted(islice(_filled_rows(table, [name, *others]), _COMPARED_ROWS), key=lambda row: row[0])
    own, *columns = map(_numbered, zip(*rows, strict=True))
    same = np.diff(own) == 0
    return any(is_constant_per_identifier(column, same, reject_trends=False) for column in columns)


def _filled_rows(table: Table, names: Sequence[str]) -> Iterator[list[str]]:
    """Yield these columns' cells as the files have them, for each row with a value in the first column."""
    for grid in table.grids:
        for lines, columns in grid.chunks():
            by_name = dict(zip(grid.names, columns, strict=True))
            chosen = [by_name.get(name, [""] * len(lines)) for name in names]
            for row in zip(*chosen, strict=True):
                cells = [str(as_cell(value)) for value in row]
                if cells[0]:
                    yield cells


def _numbered(cells: Sequence[str]) -> Array:
    """Return a number for each cell, which is the same for equal cells."""
    numbers: dict[str, int] = {}
    return np.array([numbers.setdefault(cell, len(numbers)) for cell in cells], float)
