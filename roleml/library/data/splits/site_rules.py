"""A site's privacy rules `min_count` and `columns`, applied to its data."""

from __future__ import annotations

import logging
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import numpy as np

from roleml.core.logs import warn_once
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.splits.parts import Parts
from roleml.library.floors import floors, record_rare_rows

logger = logging.getLogger("roleml.data")


def refuse_column_rule(content: Any) -> None:
    """Raise ValueError if `content` is a path for which the site restricts the readable columns.

    Call this for data that are not read as a table, since the rule cannot be enforced there.
    """
    if isinstance(content, Path) and floors().columns_of(content):
        raise ValueError("its rule 'columns' needs data that are read as a table")


def require_client(parts: Parts, client: int | str) -> None:
    """Raise ValueError if a client that the data name has fewer rows than the site's rule `min_count`.

    An unknown client raises the same error, so that nobody can probe whether a name is in the data.
    """
    if floors().min_count == 1 or not parts.natural:
        return
    if isinstance(client, str):
        is_known = client in parts.clients
    else:
        is_known = client in range(len(parts.clients))
    rows = len(parts.indices("all", client)) if is_known else 0
    floors().require_client_rows(rows)


def counted_indices(parts: Parts, part: str, client: int | str | None, indices: Array) -> Array:
    """Return the samples among which `min_count` looks for the rare values in the `indices` of a split.

    In a small validation or test split, most values would be rare, so all samples count for these, unless
    the run trains on that split.
    """
    return indices if part == "all" or floors().trains_on(part) else parts.indices("all", client)


def apply_min_count(indices: Array, part: str, labels: Array | None, counted: Sequence[Array]) -> Array:
    """Filter the sample `indices` of the split `part` by the site's privacy rule `min_count`.

    `labels` has the class of every sample, or is None if there are no classes. A class stays only if it has
    enough rows among one of the `counted` sets of indices, since a gradient or a score is a mean of its
    rows. A validation or test split that is too small becomes empty.

    Raises:
        ValueError: too few rows are left for training.
    """
    site = floors()
    if labels is not None:
        frequent = np.concatenate([_frequent_classes(labels[each]) for each in counted])
        kept = indices[np.isin(labels[indices], frequent)]
        if len(kept) < len(indices):
            record_rare_rows()
        indices = kept
    if part == "all" or site.trains_on(part):
        site.require_rows(len(indices), part)
        if site.trains_on(part):
            site.require_training_set(len(indices))
    elif 0 < len(indices) < site.least_rows:
        warn_once(logger, f"its rule 'min_count' leaves out the split {part!r}, which has too few rows")
        return indices[:0]
    return indices


def _frequent_classes(labels: Array) -> Array:
    classes, counts = np.unique(labels, return_counts=True)
    return np.asarray(classes[counts >= floors().least_rows])
