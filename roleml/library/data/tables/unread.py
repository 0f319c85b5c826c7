"""The columns of a table of which a model cannot use a large share."""

from __future__ import annotations

import numpy as np

from roleml.library.caveats import CaveatKind
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.tables.table import Column
from roleml.library.floors import floors

#: The texts of the caveats call this share "a quarter".
_LARGE_SHARE = 0.25


def is_large_share(count: int, total: int) -> bool:
    """Return True if so many of a site's rows change its scores, and are enough to tell others about them."""
    return bool(count >= max(floors().min_count, _LARGE_SHARE * total))


def category_caveat_kind(column: Column, codes: Array, is_known: Array) -> CaveatKind | None:
    """Return the kind of caveat for a column of categories, or None if the model can use most of its rows.

    `codes` has the code of each row's category, or NaN. `is_known` says for each code whether the model has
    it. A category with fewer rows than `min_count` counts as missing, whether it is known or not. So the
    result does not depend on a submitter's guess of its name.
    """
    rows = np.bincount(codes[~np.isnan(codes)].astype(int), minlength=len(column.categories))
    _, category_of_code = np.unique(np.array(column.categories, object), return_inverse=True)
    is_frequent = np.bincount(category_of_code, rows)[category_of_code] >= floors().min_count
    unknown = int(rows[is_frequent & ~is_known].sum())
    missing = len(codes) - int(rows[is_frequent].sum())
    if is_large_share(unknown, len(codes)):
        return CaveatKind.UNKNOWN_CATEGORIES
    if is_large_share(unknown + missing, len(codes)):
        return CaveatKind.VALUES_MISSING
    return None
