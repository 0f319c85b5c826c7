"""The columns of a table that the rules of a site let a run read."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.library.data.common.options import ReadOptions, columns_named, schema_columns
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.strings import key_of
from roleml.library.data.tables.file_ends import Tail
from roleml.library.data.tables.formats import grid_of
from roleml.library.data.tables.grid import Grid
from roleml.library.floors import floors, headings


def permitted_grid(piece: Piece, options: ReadOptions, tail: Tail | None = None) -> Grid:
    """Open the table in `piece`, and return its cells without the columns that the site's privacy rules
    forbid.

    Raises:
        ValueError: an option turns cells into the names of columns, or no column is left.
    """
    grid = grid_of(piece.content, options, tail)
    site = floors()
    if not isinstance(piece.content, Path):
        return grid
    default_options = replace(options, target=None, header=None, delimiter=None, encoding=None)
    if (
        site.active
        and default_options != options
        and grid.names != grid_of(piece.content, default_options, tail).names
    ):
        raise ValueError(
            "its rules let no run choose the names of the columns; remove 'header', 'delimiter' and "
            "'encoding', and name a column in 'target'"
        )
    rules = site.columns_of(piece.content)
    if rules:
        grouping = columns_named(vars(options), "grouping")
        for name in grouping:
            _require_only_grouping(name, options, rules)
        grid = _select_columns(grid, permitted_indices(grid.names, rules, grouping))
    if site.active or (options.header, options.delimiter, options.encoding) == (None, None, None):
        headings.update(grid.names)
    return grid


def _require_only_grouping(group: str, options: ReadOptions, rules: Sequence[Mapping[str, Any]]) -> None:
    """Raise ValueError if the column of `group` or `series` is under `group_only`, and has another use."""
    group_only = {key_of(name) for rule in rules for name in rule.get("group_only", ())}
    if key_of(group) not in group_only:
        return
    named = columns_named(vars(options), "read", "described") + schema_columns(options.schema)
    named += [new for new in (options.rename or {}).values() if not isinstance(new, Mapping)]
    if key_of(group) in map(key_of, named):
        option = "group" if group == options.group else "series"
        raise ValueError(
            f"its rule 'columns' has the column of {option!r} under 'group_only'; remove it from other "
            "options"
        )


def permitted_indices(
    names: Sequence[str], rules: Sequence[Mapping[str, Any]], grouping: Sequence[str]
) -> list[int]:
    """Return the indices of the column `names` that all rules allow.

    Each rule has an allow list `only`, or None, and a deny list `never`. A column in its list `group_only`
    is only kept if it is among `grouping`. Raise ValueError if no column is left, or if a rule without
    `only` restricts an unknown column.
    """
    keys = list(map(key_of, names))
    # a repeated name has got its position: see `unique_names`
    stems = [key.removesuffix(f" {number}") for number, key in enumerate(keys, 1)]
    kept = set(range(len(keys)))
    for rule in rules:
        never = set(map(key_of, rule["never"]))
        group_only = set(map(key_of, rule.get("group_only", ())))
        restricted = never | group_only
        if restricted - {*keys, *stems} and rule["only"] is None:  # a typo would leave it readable
            raise ValueError(
                "its rule 'columns' forbids a column that the table does not have; its owner has to correct "
                "'never' or 'group_only', or list the others under 'only'"
            )
        only = set(keys if rule["only"] is None else map(key_of, rule["only"]))
        allowed = {at for at in kept if keys[at] in only and restricted.isdisjoint((keys[at], stems[at]))}
        for key in group_only.intersection(keys, map(key_of, grouping)):
            at = keys.index(key)  # a second column of that name would become an input
            if never.isdisjoint((keys[at], stems[at])):
                allowed.add(at)
        kept &= allowed
    if not kept:
        raise ValueError("its rule 'columns' allows no column of this table")
    return sorted(kept)


def _select_columns(grid: Grid, indices: list[int]) -> Grid:
    """Return a copy of a table with only the columns at these indices.

    The others are listed as `withheld`.
    """
    names = [grid.names[at] for at in indices]
    return replace(
        grid,
        names=names,
        chunks=lambda: ((lines, [columns[at] for at in indices]) for lines, columns in grid.chunks()),
        categories={name: grid.categories[name] for name in names if name in grid.categories},
        index=[indices.index(at) for at in grid.index if at in indices],
        zones={indices.index(at): zone for at, zone in grid.zones.items() if at in indices},
        withheld=sorted({*grid.names} - {*names}),
    )
