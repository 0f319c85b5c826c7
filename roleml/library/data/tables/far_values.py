"""The warning about a column whose values lie far outside the scale on which a model was trained."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Input
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.tables.table import Table

#: the mean and the standard deviation of each column of numbers in the training data, by its name
ColumnScales = Mapping[str, Sequence[float]]

#: Fewer values than this may all be ordinary outliers, so they must lie further out.
_FEW_VALUES = 5
#: A value in a larger unit is near zero, which is often only a few deviations below the mean.
_SHRUNK_SHARE = 0.2


def column_scales(inputs: Iterable[Input]) -> dict[str, list[float]]:
    """Return the scales of those inputs that are numbers, and that were measured."""
    return {each.name: [each.mean, each.std] for each in inputs if each.kind == "number" and each.count}


@advisory("the ranges of the columns")
def far_value_warnings(table: Table, scales: ColumnScales) -> list[str]:
    """Return a warning for each column in which most values of a file are far from the training data.

    Each file counts alone, since one of several may have another unit. The warnings describe the values, so
    they must not leave a site.
    """
    scale_by_key = {key_of(name): scale for name, scale in scales.items()}
    warnings = []
    for name, column in table.columns.items():
        if column.kind != "number" or key_of(name) not in scale_by_key:
            continue
        mean, deviation = scale_by_key[key_of(name)]
        by_file = np.split(table.rows[:, column.at], np.cumsum(table.sizes)[:-1])
        far = [
            (grid.name, values)
            for grid, values in zip(table.grids, by_file, strict=True)
            if _is_mostly_far(values, mean, deviation)
        ]
        if not far:
            continue
        files = some(dict.fromkeys(file for file, _ in far))
        median = np.nanmedian(np.concatenate([values for _, values in far]))
        warnings.append(
            f"most values in the column {name!r} of {files} lie far outside the training data: their median "
            f"is {median:.4g}, but the model was trained on {mean:.4g} ± {deviation:.4g}; check their unit"
        )
    return warnings


def _is_mostly_far(values: Array, mean: float, deviation: float) -> bool:
    """Return True if more than half of the values that are not missing are far from the mean."""
    values = values[~np.isnan(values)]
    distances = np.abs(values - mean) / (deviation or max(abs(mean), 1))
    limit, limit_near_zero = (10, 3) if len(values) < _FEW_VALUES else (3, 2)
    is_shrunk = np.abs(values) < _SHRUNK_SHARE * abs(mean)
    is_far = distances > np.where(is_shrunk, limit_near_zero, limit)
    if _is_flag(mean, deviation):
        is_far &= (values != 0) & (values != 1)
    return bool(2 * np.count_nonzero(is_far) > len(values))


def _is_flag(mean: float, deviation: float) -> bool:
    """Return True for the scale of a column of zeros and ones, whose rare value is far from the mean."""
    return bool(np.isclose(deviation**2, mean * (1 - mean), rtol=0.05))
