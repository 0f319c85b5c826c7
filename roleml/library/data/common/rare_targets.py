"""A site's rule `min_count` for a target of numbers or of several labels.

If only a few rows have another outcome than all others, the weights of a regression are the inputs of these
rows. So each column of the target counts as a flag: see `rare_values.py`.
"""

from __future__ import annotations

from functools import partial

import numpy as np

from roleml.library.data.common.rare_values import ChangedRows, Take, number_replacements
from roleml.library.data.common.reader_tools import Array
from roleml.library.floors import warn_owner


class RareTargets:
    """The frequent values that replace the rare ones in the targets of some samples."""

    def __init__(self, take: Take, indices: Array) -> None:
        """Count the targets of the samples `indices`. `take` reads targets, which have any one shape."""
        rows = partial(_take_as_rows, take)
        columns = np.arange(rows(indices[:1]).shape[1])
        replacements = number_replacements(rows, indices, columns, np.full(len(columns), np.nan))
        self._changes = ChangedRows(rows, indices, replacements, columns)

    @property
    def indices(self) -> Array:
        """The indices of the samples whose targets change."""
        return self._changes.indices

    def replace(self, indices: Array, targets: Array) -> Array:
        """Return the `targets` of the samples `indices` without rare values, and tell the owner of any."""
        if not np.isin(indices, self.indices).any():
            return targets
        warn_owner("the rule 'min_count' replaces rare values in the target")
        return self._changes.apply(indices, targets.reshape(len(targets), -1)).reshape(targets.shape)


def samples_without_rare_targets(take: Take, indices: Array) -> Array:
    """Leave out the samples with rare targets, for batches that cannot be changed.

    That may make a value of another column rare, so this repeats until none is.
    """
    while len(indices):
        rare = RareTargets(take, indices).indices
        if not len(rare):
            break
        warn_owner("the rule 'min_count' leaves out the samples with rare values in the target")
        indices = indices[~np.isin(indices, rare)]
    return indices


def _take_as_rows(take: Take, indices: Array) -> Array:
    return take(indices).reshape(len(indices), -1)
