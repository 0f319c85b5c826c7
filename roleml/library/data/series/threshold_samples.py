"""The samples whose scores give an anomaly threshold, and the option `threshold_without_anomalies`."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series.timeline import covered_positions
from roleml.library.data.series.window_source import WindowSource
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors, warn_owner

#: On average, one in N + 1 normal samples exceeds the highest score of N others.
_FEWEST_SAMPLES = 20


class ThresholdSamples(NamedTuple):
    """The samples of one client or series in a split."""

    split: str
    indices: Array


def choose_split(validation: Array, training: Array) -> ThresholdSamples:
    """Return the validation samples, or the training samples if there are none."""
    if len(validation):
        return ThresholdSamples("validation", validation)
    return ThresholdSamples("train", training)


class MarkedRows:
    """The rows that the column of `anomalies` marks, and the samples that contain them."""

    def __init__(self, source: TableSource, marks: Array) -> None:
        """`marks` are the `read_marks` of all samples of the `source`."""
        self._is_marked = marks == 1
        self._window = 1
        has_marked_value = self._is_marked.copy()
        if isinstance(source, WindowSource):
            self._window = source.window
            for donors in source.sorted_rows.donors.values():  # a missing value repeats an earlier one
                has_marked_value |= self._is_marked[donors]
        marked_so_far = np.cumsum(has_marked_value)
        marked_before_window = np.pad(marked_so_far, (self._window, 0))[: len(marks)]
        #: True for each sample that has a marked row, or a value that is carried forward from one
        self.has_marked_row = marked_so_far > marked_before_window

    def choose_normal(self, validation: Array, training: Array, *, leaves_site: bool) -> ThresholdSamples:
        """Return the validation samples without a marked row, or else the training samples without one.

        If each sample has a marked row, all count.

        `leaves_site` is True if the hub gets a result that depends on the threshold. Then all samples count
        if a comparison with a run without the option would reveal fewer rows than a site's `min_count`.
        """
        usual = choose_split(validation, training)
        normal = choose_split(self._without_marked(validation), self._without_marked(training))
        if not len(normal.indices):
            return usual
        filtered = [validation] if normal.split == "validation" else [validation, training]
        if leaves_site and any(map(self._has_small_group, filtered)):
            warn_owner(
                "the marked or the normal samples are too few for the rule 'min_count', so all count for the "
                "test's flagged share, and under 'report_data_problems' for a delivered model's threshold, "
                "which may then miss faults"
            )
            return usual
        return normal

    def _without_marked(self, indices: Array) -> Array:
        return np.asarray(indices[~self.has_marked_row[indices]])

    def _has_small_group(self, indices: Array) -> bool:
        """Return True if samples have marked rows, and these rows or either kind of sample are too few."""
        least = floors().least_rows
        marked_samples = np.count_nonzero(self.has_marked_row[indices])
        if least == 1 or not marked_samples:
            return False
        normal_samples = len(indices) - marked_samples
        marked_rows = np.count_nonzero(self._is_marked[covered_positions(indices, self._window)])
        return bool(min(marked_rows, marked_samples) < least or 0 < normal_samples < least)

    def threshold_warning(self, validation: Array, training: Array) -> str | None:
        """Return a warning if marked rows raise the threshold of these samples, or leave too few for it."""
        usual = choose_split(validation, training)
        chosen = self.choose_normal(validation, training, leaves_site=False)
        rows = "training" if chosen.split == "train" else chosen.split
        if self.has_marked_row[chosen.indices].any():
            remedy = "a client or series has no sample without a marked row, so add normal rows"
            finding = f"the marked anomalies in the {rows} rows raise the threshold"
            return f"{finding}, so later faults may be missed; {remedy}"
        if len(chosen.indices) < min(_FEWEST_SAMPLES, len(usual.indices)):
            return (
                f"without the marked rows, a threshold rests on fewer than {_FEWEST_SAMPLES} {rows} samples, "
                "so it may cause many false alarms; raise 'validation', or add normal rows"
            )
        return None
