"""A site's rule `min_count` for the single steps of windows.

A value of many rows may still be in only a few windows at one step: with a `stride`, or at the ends of a
series. The weight for that step would describe these windows. So all windows get the same value there.
"""

from __future__ import annotations

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.floors import floors, warn_owner


def rare_steps(values: Array, ends: Array, offsets: Array) -> dict[int, float]:
    """Return the most frequent value of each step at which a few windows stand out.

    At step `i`, the windows have `values[ends + offsets[i]]`.
    """
    least = floors().least_rows
    found = {}
    for step, offset in enumerate(offsets.tolist()):
        if len(np.unique(values[ends[: 4 * least] + offset])) > least + 1:  # no flag has so many values
            continue
        distinct, counts = np.unique(values[ends + offset], return_counts=True)
        if _has_few_exceptions(sorted(counts.tolist(), reverse=True), least):
            found[step] = float(distinct[counts.argmax()])
    if found:
        warn_owner("the rule 'min_count' replaces values that only a few windows have at the same step")
    return found


def _has_few_exceptions(counts: list[int], least: int) -> bool:
    """Tell from descending counts whether fewer than `least` differ from one or two frequent values."""
    frequent = [count for count in counts[:2] if count >= least]
    if not frequent:
        return len(counts) == 2
    return 0 < sum(counts) - sum(frequent) < least
