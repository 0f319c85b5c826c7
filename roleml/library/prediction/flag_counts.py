"""The numbers of test samples that a reconstruction flags as anomalies, and of those that it does not.

Beside the histogram of the AUC, these counts reveal a client's threshold. So a site adds them only to a
secure sum.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series.reconstruction import UNMARKED
from roleml.library.data.series_data import SeriesData
from roleml.library.floors import floors, warn_owner
from roleml.library.prediction.calibration import Calibration
from roleml.library.scoring.series_terms import FLAGS_TERM, has_small_count
from roleml.shared.intervals import NOMINAL

_GROUP_OF_MARK = {0: "normal", 1: "marked", UNMARKED: "unmarked"}


def flag_terms(
    model: Any, data: SeriesData, calibration: Calibration, client: int | None
) -> dict[str, Array]:
    """Return `[unflagged, flagged]` for each group of a client's test samples, or of all with None.

    The groups are disjoint: `normal`, `marked` and `unmarked`, or only `all` without `anomalies`. A group has
    zeros if one of its counts is too small for a site's rule `min_count`. The term `nominal` has the shares
    that the calibration aims at. Samples without a threshold are in no group.
    """
    indices, is_flagged = calibration.flag(model, data, "test", client)
    if data.marks is None:
        groups = {"all": is_flagged}
    else:
        groups = {name: is_flagged[data.marks[indices] == mark] for mark, name in _GROUP_OF_MARK.items()}
    terms = {FLAGS_TERM + NOMINAL: np.array([calibration.quantile, 1 - calibration.quantile])}
    for name, flags in groups.items():
        counts = np.bincount(flags, minlength=2).astype(float)
        if has_small_count(counts, floors().least_rows):
            warn_owner(f"the rule 'min_count' leaves this site out of the flagged share of {name} samples")
            counts[:] = 0
        terms[FLAGS_TERM + name] = counts
    return terms
