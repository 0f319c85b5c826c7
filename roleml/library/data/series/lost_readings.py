"""The inputs whose latest rows have mostly no valid reading, as after a sensor has changed its unit."""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import some
from roleml.library.data.series.timeline import spans
from roleml.library.data.series.window_source import WindowSource
from roleml.library.data.tables.table_source import TableSource
from roleml.library.data.tables.valid_ranges import Ranges, range_of

#: the latest rows of each series that are looked at
LATEST_ROWS = 200
#: A column that would have fewer readings in these rows is too sparse to tell.
_FEWEST_READINGS = 10


@advisory("the latest readings")
def columns_without_latest_readings(source: TableSource, ranges: Ranges | None) -> Iterator[str]:
    """Yield the inputs of numbers that lack most of their usual readings at the end of any series.

    A slow sensor leaves most of its cells empty anyway, so each column is compared with its own share.
    """
    table = source.table
    stretches = list(_readings_by_series(source))
    has_order = isinstance(source, WindowSource) or source.times is not None
    for name in source.inputs:
        column = table.columns[name]
        if column.kind != "number" or not (has_order or range_of(name, ranges)):
            continue
        is_valid = ~np.isnan(table.rows[:, column.at])
        for rows in stretches:
            latest = is_valid[rows[-LATEST_ROWS:]]
            earlier = is_valid[rows[:-LATEST_ROWS]]
            filled_share = min(is_valid[rows].mean() + column.invalid_share, 1)
            usual = max(filled_share, earlier.mean() if len(earlier) > LATEST_ROWS / 4 else 0) * len(latest)
            if usual >= _FEWEST_READINGS and 2 * np.count_nonzero(latest) < usual:
                yield name
                break


def _readings_by_series(source: TableSource) -> Iterator[Array]:
    """Yield the table's rows of each series in the order of time, without the empty steps of `resample`."""
    if isinstance(source, WindowSource):
        for span in spans(source.series):
            rows = source.order[span]
            yield rows if source.is_empty is None else rows[~source.is_empty[span]]
    elif source.times is None:
        yield np.arange(len(source.table.rows))
    else:
        timed = np.flatnonzero(np.isfinite(source.times))
        yield timed[np.argsort(source.times[timed], kind="stable")]


def lost_readings_warning(names: list[str]) -> str:
    """Return the warning for the result of `columns_without_latest_readings`."""
    return (
        f"most of the latest rows have no valid reading of {some(map(repr, names))}, so the model gets an "
        "earlier value or the mean; check the sensor, and that its unit fits the run's 'valid'"
    )
