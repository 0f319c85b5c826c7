"""A site's rule `min_count` for series that have their own scales.

A value that is usual in another series would stand out after this one's scaling, so rare values are counted
within each series. But in a short series no value is frequent, and none would count as rare. So they are
counted among all of the client's rows first.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.series.encoding import WindowEncoder
from roleml.library.data.series.timeline import covered_positions
from roleml.library.data.series.window_source import WindowSource
from roleml.library.floors import floors, warn_owner


@dataclass(frozen=True)
class RareAcrossSeries:
    """The changes that follow from all windows of a client."""

    #: returns the table's rows, without the values that are rare at this client
    read: Take
    #: the `WindowEncoder.constants` that all series share. A scaled 0 is each series' own mean.
    constants: Sequence[tuple[int, slice, float]]

    @staticmethod
    def find(source: WindowSource, encoder: Take, indices: Array) -> RareAcrossSeries:
        """Look at the windows `indices`, which `encoder` reads with one set of scales."""
        assert isinstance(encoder, WindowEncoder)
        of_client = encoder.without_rare_values(indices)
        constants = [(step, features, 0.0) for step, features, _ in of_client.constants]
        for features in _rarely_varying(source, of_client, indices):
            constants += [(step, features, 0.0) for step in range(source.window)]
        return RareAcrossSeries(of_client.rows.read, constants)

    def replace_in_series(self, encoder: Take, indices: Array) -> Take:
        """Return the `encoder` of one series with these changes, and with those among its own windows."""
        assert isinstance(encoder, WindowEncoder)
        encoder = replace(encoder, rows=encoder.rows.reading_with(self.read))
        if len(indices):
            encoder = encoder.without_rare_values(indices)
        return replace(encoder, constants=[*encoder.constants, *self.constants])


def _rarely_varying(source: WindowSource, encoder: WindowEncoder, indices: Array) -> Iterator[slice]:
    """Yield each input of numbers in which only a few rows differ from the usual value of their series.

    After the scaling, all other series would have zeros there, however much their own values differ.
    """
    positions = covered_positions(indices, source.window)
    series = source.named_series.numbers[positions]
    feature = 0
    for column in encoder.inputs:
        if column.kind in ("number", "date"):
            at = source.table.columns[column.name].at
            values = np.concatenate(
                [encoder.rows.read(rows)[:, at] for rows in blocks(source.order[positions])]
            )
            if 0 < _count_exceptions(series, values) < floors().least_rows:
                warn_owner(f"the rule 'min_count' replaces rare values in the columns {column.name}")
                yield slice(feature, feature + 1)
        feature += column.width


def _count_exceptions(series: Array, values: Array) -> int:
    """Count the values that are not the most frequent one of their series. Missing ones do not count."""
    is_known = ~np.isnan(values)
    _, codes = np.unique(values[is_known], return_inverse=True)
    pairs, counts = np.unique(series[is_known].astype(np.int64) * len(values) + codes, return_counts=True)
    most_frequent = np.zeros(series.max() + 1, int)
    np.maximum.at(most_frequent, pairs // len(values), counts)
    return int(counts.sum() - most_frequent.sum())
