"""The floors of a site, applied to its data: rare classes, small parts, and data without columns."""

from __future__ import annotations

import logging
from pathlib import Path
from typing import Any

import numpy as np

from roleml.core.logs import warn_once
from roleml.library.data.parts import Parts
from roleml.library.data.sources import Array
from roleml.library.floors import floors

__all__ = ["enough_rows", "require_client", "require_no_columns"]

logger = logging.getLogger("roleml.data")


def require_no_columns(content: Any) -> None:
    """Raise ValueError if the site has a rule for the columns of data that are not read as a table."""
    if isinstance(content, Path) and floors().columns_of(content):
        raise ValueError("its rule 'columns' needs data that are read as a table")


def require_client(parts: Parts, client: int | str) -> None:
    """Raise the same ValueError for a rare client as for an unknown one, so that nobody can test a guess."""
    if floors().min_count == 1 or not parts.natural:
        return
    if isinstance(client, str):
        is_known = client in parts.clients
    else:
        is_known = client in range(len(parts.clients))
    rows = len(parts.indices("all", client)) if is_known else 0
    floors().require_client_rows(rows)


def enough_rows(indices: Array, part: str, classes: Array | None, train: Array) -> Array:
    """Return those samples of a part that the site's `min_count` lets a run use.

    A class with too few rows in `train` is left out, since its gradient is the mean of these rows. A part
    for measuring that is too small becomes empty.

    Raises:
        ValueError: too few rows are left for training.
    """
    site = floors()
    if classes is not None:
        known, counts = np.unique(classes[train], return_counts=True)
        kept = indices[np.isin(classes[indices], known[counts >= site.least_rows])]
        if len(kept) < len(indices):
            warn_once(logger, "its rule 'min_count' leaves out the rows of rare classes")
        indices = kept
    if part in ("train", "all"):
        site.require_rows(len(indices))
    elif 0 < len(indices) < site.least_rows:
        warn_once(logger, f"its rule 'min_count' leaves out the part {part!r}, which has too few rows")
        return indices[:0]
    return indices
