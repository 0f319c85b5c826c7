"""The identifier that is the `group` of a table if no option says how its rows are split."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace

import numpy as np

from roleml.library.data.common.guesses import Guessed, draws_rows
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Piece
from roleml.library.data.common.strings import key_of, without
from roleml.library.data.splits.holdout import NO_GROUP
from roleml.library.data.tables.group_columns import (
    MIN_DISTINCT,
    groups_in,
    is_constant_per_identifier,
    is_group_name,
    is_person_name,
    looks_like_quantity,
)
from roleml.library.data.tables.logs import open_grids
from roleml.library.data.tables.named_columns import Header
from roleml.library.data.tables.table import Table
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors


def guess_group(
    source: TableSource, used: Collection[str], pieces: Sequence[Piece], options: ReadOptions
) -> None:
    """Set the groups of `source` from an identifier that repeats, unless it is among the `used` columns.

    Of several such columns, one that names persons wins, and then the one with the most values.

    Raises:
        ValueError: a column may be an identifier as well as a quantity.
    """
    names = without(filter(is_group_name, source.table.columns), used)
    candidates = {name: _identifiers_in(source.table, name) for name in names}
    for name in _columns_only_for_groups(source.table):
        candidates[name] = _read_as_group(name, pieces, options)
    fitting = {name: keys for name, keys in candidates.items() if keys is not None and _fits(source, keys)}
    fitting = {name: keys for name, keys in fitting.items() if not _is_quantity(source, name)}
    if not fitting:
        return
    name = max(fitting, key=lambda each: (is_person_name(each), len(np.unique(fitting[each]))))
    source.structure.append(name)
    if draws_rows(vars(options)):  # else a study only chooses the inputs of a training
        _set_groups(source, name, fitting[name])
    column = source.table.columns.get(name)
    kind = "number" if column and column.kind == "number" else "category"
    note = (
        f"{name!r} is the 'group', so rows with the same value stay in one split. To make it an input "
        f"instead, write 'types: {{{name}: {kind}}}'"
    )
    source.notes.insert(0, Guessed(note))


def _set_groups(source: TableSource, name: str, keys: Array) -> None:
    """Group the rows by the `keys` of the column `name`. A row without one is its own group.

    If each identifier has one target, such rows are dropped, since they may reveal a tested target.
    """
    source.groups = np.where(keys == NO_GROUP, -1 - np.arange(len(keys)), keys)
    lacking = (keys == NO_GROUP) & (source.parts == 0)
    if not lacking.any():
        return
    is_known = keys != NO_GROUP
    if any(_is_constant_per_key(target[is_known], keys[is_known]) for target in _targets(source)):
        source.parts[lacking] = LEFT_OUT
        fate = "were dropped, since they may belong to a tested group"
    else:
        fate = "are split at random"
    source.warnings.append(f"rows with no {name!r} {fate} ({lacking.sum():,} in total)")


def _targets(source: TableSource) -> list[Array]:
    """Return each column of the target as numbers, except for texts."""
    columns = (source.table.columns[name] for name in source.target)
    return [source.table.rows[:, column.at] for column in columns if column.kind != "text"]


def _is_constant_per_key(target: Array, keys: Array) -> bool:
    order = np.argsort(keys)
    return is_constant_per_identifier(target[order], np.diff(keys[order]) == 0, reject_trends=False)


def _is_quantity(source: TableSource, name: str) -> bool:
    """Return True if a column that is named like an identifier has measurements that the target follows.

    It also follows identifiers that were given out class by class. Each of those has one target, and its rows
    lie together. Raise ValueError if a column has only one of these two signs.
    """
    table = source.table
    if name not in table.columns or table.columns[name].kind != "number":
        return False
    values = table.values(name)
    target = next((each for each in _targets(source) if looks_like_quantity(name, values, each)), None)
    if target is None:
        return False
    known = values[~np.isnan(values)]
    lie_together = np.count_nonzero(np.diff(known)) < len(np.unique(known))
    has_one_target = _is_constant_per_key(target, values)
    if lie_together != has_one_target:
        raise ValueError(
            f"the column {name!r} may be an identifier or a quantity; write 'group: {name}' to test on "
            f"unseen ones, or 'types: {{{name}: number}}' to make it an input"
        )
    return not has_one_target


def _identifiers_in(table: Table, name: str) -> Array | None:
    """Return the group key of each row, or None if the column has dates, lists or fractions."""
    kind = table.columns[name].kind
    if kind in ("date", "vector") or (kind == "number" and (table.values(name) % 1 > 0).any()):
        return None
    return groups_in(table, [name])


def _columns_only_for_groups(table: Table) -> list[str]:
    """Return the identifiers that a site has kept from the table, and lists under `group_only`."""
    listed = {key_of(name) for rule in floors().columns for name in rule.get("group_only", ())}
    return [name for name in table.grids[0].withheld if key_of(name) in listed and is_group_name(name)]


def _read_as_group(name: str, pieces: Sequence[Piece], options: ReadOptions) -> Array | None:
    """Return the group keys of a withheld column, or None if the site's rules forbid it as a `group`."""
    grouping = replace(options, group=name, rename=None)
    header = Header(open_grids(pieces, grouping), grouping)
    if name not in header:
        return None
    names = header.resolve("group", name)
    return groups_in(Table(header.grids, names, dict.fromkeys(names, "category"), grouping), names)


def _fits(source: TableSource, keys: Array) -> bool:
    """Return True if enough identifiers repeat within the clients, and the data's own splits share none."""
    if len(keys) != len(source.parts):  # `bad_lines` may skip other rows with that column
        return False
    is_known = keys != NO_GROUP
    is_drawn = is_known & (source.parts == 0)
    count = len(np.unique(keys[is_drawn]))
    if count < MIN_DISTINCT:
        return False
    in_splits = [np.unique(keys[is_known & (source.parts == part)]) for part in range(3)]
    if len(np.unique(np.concatenate(in_splits))) < sum(map(len, in_splits)):
        return False
    owners = source.owners[is_drawn].tolist()
    pairs = set(zip(owners, keys[is_drawn].tolist(), strict=True))
    names_clients = len(pairs) == len(set(owners))
    return len(pairs) < len(owners) and not names_clients
