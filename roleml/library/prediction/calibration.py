"""The own scales and threshold of a client or a series, with which a reconstruction flags anomalies.

They describe that client's data, so no message has them. A simulation stores its clients' calibrations in the
run's folder, and a site stores its own beside the model.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import some
from roleml.library.data.series.reconstruction import anomaly_scores
from roleml.library.data.series_data import SeriesData
from roleml.library.data.tables.group_columns import group_name
from roleml.library.models.arrays import as_array
from roleml.library.models.turns import on_device
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text

#: the file beside a model; `runs/folder.py` lists it too
CALIBRATION = "calibration.json"
DEFAULT_QUANTILE = 0.99
#: the name in place of a client's if the data have a single owner, as at a site
OWN = ""
MEASURE_OWN = "pass rows of its normal operation as federated.load(..., reference=...) or --reference"
_FORMAT = 1
#: the format with `Calibration.series`
_FORMAT_WITH_SERIES = 2


@dataclass(frozen=True)
class Calibration:
    """The scales of a client's training rows, and the score above which it flags a sample."""

    #: the mean and the standard deviation of each column of numbers
    scales: Mapping[str, list[float]]
    #: None for a model whose outputs are not a plain reconstruction
    threshold: float | None
    #: The threshold is this quantile of the scores of so many samples in this split.
    quantile: float
    samples: int
    split: str
    #: True if the threshold belongs to the client's personal model
    is_personal: bool = False
    #: With `calibrate: series`, the calibration of each series by its name. The client then has no scales
    #: and no threshold of its own.
    series: Mapping[str, Calibration] = field(default_factory=dict)

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        vars(self).update({"series": {}, **state})  # the pickles of 1.2.0 lack that field

    @staticmethod
    def measure(
        model: Any, data: SeriesData, client: int | None = None, *, leaves_site: bool = False
    ) -> Calibration:
        """Measure a client's samples, or all with None. Without a validation set, use the training set.

        `leaves_site` is True if the hub gets a result that depends on the threshold, such as counts of flags.
        """
        data.warn_site_of_marked_rows()
        measure_one = partial(Calibration._measure_one, model, data, client, leaves_site=leaves_site)
        if data.calibrated_series is None:
            return measure_one(None)
        return Calibration.of_several({name: measure_one(name) for name in data.trained_series(client)})

    @staticmethod
    def of_several(by_series: Mapping[str, Calibration]) -> Calibration:
        """Return the calibration of a client that has these series, of which there is at least one."""
        first = next(iter(by_series.values()))
        samples = sum(each.samples for each in by_series.values())
        return Calibration({}, None, first.quantile, samples, first.split, series=by_series)

    @staticmethod
    def _measure_one(
        model: Any, data: SeriesData, client: int | None, series: str | None, *, leaves_site: bool
    ) -> Calibration:
        split, indices = data.threshold_samples(client, series, leaves_site=leaves_site)
        quantile = data.options.anomaly_quantile or DEFAULT_QUANTILE
        threshold = None
        if has_scores(model):
            threshold = float(np.quantile(_scores_of(model, data, split, client, indices), quantile))
        inputs = data.own_inputs(client, series)
        measured = (column for column in inputs if column.kind in ("number", "date"))
        scales = {column.name: [column.mean, column.std] for column in measured}
        return Calibration(scales, threshold, quantile, len(indices), split)

    def flag(self, model: Any, data: SeriesData, split: str, client: int | None) -> tuple[Array, Array]:
        """Return those samples of a client's split that have a threshold, and True for each one above it.

        This calibration must have been measured on the same `data` and `client`.
        """
        indices = data.own_indices(split, client)
        thresholds = np.full(len(indices), np.nan if self.threshold is None else self.threshold)
        if data.calibrated_series is not None:
            names, numbers = data.calibrated_series
            by_series = [self.series[name].threshold if name in self.series else None for name in names]
            thresholds = np.array(by_series, float)[numbers[indices]]
        has_threshold = ~np.isnan(thresholds)
        indices = indices[has_threshold]
        return indices, _scores_of(model, data, split, client, indices) > thresholds[has_threshold]

    def lacks_series(self, name: str) -> bool:
        """Return True if each series has its own calibration, and this one has none."""
        return bool(self.series) and self.series.keys().isdisjoint((name, group_name(name)))

    def for_series(self, name: str | None) -> Calibration:
        """Return the calibration for the rows of a series. Without a name, there must be only one.

        Raises:
            ValueError: each series has its own calibration, and this one has none.
        """
        if not self.series:
            return self
        if name is None and len(self.series) == 1:
            return next(iter(self.series.values()))
        if name is None:
            raise ValueError(
                f"each series has its own scaling and threshold; name one of {some(self.series)}"
            )
        if self.lacks_series(name):
            raise ValueError(
                f"the series {name!r} was never calibrated; {MEASURE_OWN}. The model has scales and "
                f"thresholds for {some(self.series)}"
            )
        return self.series.get(name) or self.series[group_name(name)]

    def applied_to(self, schema: Schema) -> Schema:
        """Return the schema of a reconstruction with these scales."""
        inputs = list(schema.inputs)
        for at, column in enumerate(inputs):
            if column.name in self.scales:
                mean, std = self.scales[column.name]
                inputs[at] = replace(column, mean=mean, std=std)
        return replace(schema, inputs=inputs)


def _scores_of(model: Any, data: SeriesData, split: str, client: int | None, indices: Array) -> Array:
    """Return the anomaly scores of some samples in a split, with the scales of a client or its series."""
    batches = map(data.own_reader(split, client), blocks(indices, data.options.batch_size))
    with on_device(model):
        scores = [anomaly_scores(as_array(model.scores(x)), x) for x in batches]
    return np.concatenate([np.empty(0), *scores])


def has_scores(model: Any) -> bool:
    """Return True if a model's outputs are one array, which has a number for each target."""
    return hasattr(model, "scores") and bool(getattr(model, "has_scores", True))


def with_reference(by_client: Mapping[str, Calibration], measured: Calibration) -> dict[str, Calibration]:
    """Return the calibrations after a reference was `measured`. The series that it lacks keep theirs."""
    if not measured.series:
        return {OWN: measured}
    clients = {OWN: by_client[OWN]} if OWN in by_client else by_client
    kept: dict[str, Calibration] = {}
    if len(clients) == 1:  # with several, a name may stand for several machines
        kept |= next(iter(clients.values())).series
    return {OWN: Calibration.of_several({**kept, **measured.series})}


def write_calibrations(folder: Path, by_client: Mapping[str, Calibration]) -> None:
    """Store calibrations beside a model, by the names of their clients."""
    has_series = any(each.series for each in by_client.values())
    content = {
        "format": _FORMAT_WITH_SERIES if has_series else _FORMAT,
        "clients": {
            name: asdict(each, dict_factory=_without_empty_series) for name, each in by_client.items()
        },
    }
    replace_text(folder / CALIBRATION, json.dumps(content, indent=1) + "\n")


def _without_empty_series(items: list[tuple[str, Any]]) -> dict[str, Any]:
    return {key: value for key, value in items if key != "series" or value}


def _restore(stored: Mapping[str, Any]) -> Calibration:
    series = {name: _restore(each) for name, each in stored.get("series", {}).items()}
    return Calibration(**{**stored, "series": series})


def read_calibrations(folder: Path) -> dict[str, Calibration]:
    """Return the calibrations beside a model, or `{}` without any. Raise ValueError for a damaged file."""
    file = folder / CALIBRATION
    if not exists(file):
        return {}
    try:
        stored = json.loads(file.read_bytes())
        if stored["format"] <= _FORMAT_WITH_SERIES:
            return {name: _restore(each) for name, each in stored["clients"].items()}
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"{file} is damaged; delete it, and pass your own data as 'reference'") from error
    raise ValueError(f"{file} is from a later version of RoleML; upgrade this one")
