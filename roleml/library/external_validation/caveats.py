"""The caveats of an external validation about the rows and columns that it could not use."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import replace

import numpy as np

from roleml.library.analytics.search import LARGEST
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data.data import Data
from roleml.library.data.series.window_source import WindowSource, input_rows
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.table_source import TableSource
from roleml.library.data.tables.unread import category_caveat_kind, is_large_share
from roleml.library.trees.problem import Problem


def left_out_caveats(data: Data) -> list[Caveat]:
    """Return a caveat if a large share of the samples is not tested, for example for lack of a label."""
    total = len(data.source.parts)
    if isinstance(data.source, WindowSource):  # not each row ends a window
        total = int(np.count_nonzero(data.source.parts >= 0))
    return [Caveat(CaveatKind.SAMPLES_LEFT_OUT)] if is_large_share(total - data.size("all"), total) else []


def column_caveats(data: Data, client: int | str | None, trees: Problem | None) -> list[Caveat]:
    """Return caveats that name the input columns which count as missing in a large share of a client's rows.

    `trees` describes the model if it consists of trees. Other models have the schema of the data.
    """
    if not isinstance(data.source, TableSource):
        return []
    table = data.source.table
    rows = input_rows(data.source, data.indices("all", client))
    columns = defaultdict[CaveatKind, list[str]](list)
    for feature in data.schema.inputs:
        column = table.columns[feature.name]
        cells = table.rows[rows, column.at]
        if column.kind != "category":
            is_usable = np.abs(cells) < (np.inf if trees is None else LARGEST)
            unusable = int((~is_usable).sum())
            kind = CaveatKind.VALUES_MISSING if is_large_share(unusable, len(rows)) else None
        elif trees is None:
            kind = category_caveat_kind(column, cells, positions(column.categories, feature.categories) >= 0)
        else:
            is_known = np.isin(column.categories, trees.categories.get(feature.name, []))
            kind = category_caveat_kind(column, cells, is_known)
        if trees is not None and feature.name not in trees.inputs:  # trees need the exact heading
            kind = CaveatKind.VALUES_MISSING
        if kind is not None:
            columns[kind].append(feature.name)
    return [Caveat(kind, tuple(names)) for kind, names in columns.items()]


def caveats_of_clients(data: Data, trees: Problem | None) -> list[Caveat]:
    """Return the caveats of a simulated test. They name the clients if the data do."""
    if not data.parts.natural:
        return [*column_caveats(data, None, trees), *left_out_caveats(data)]
    sites = data.clients
    if data.parts.numbers:  # a name such as client3 may be that of another client's actor
        sites = [f"client{number + 1}" for number in range(len(sites))]
    of_columns = [
        replace(caveat, sites=(site,))
        for client, site in zip(data.clients, sites, strict=True)
        for caveat in column_caveats(data, client, trees)
    ]
    return [*of_columns, *left_out_caveats(data)]
