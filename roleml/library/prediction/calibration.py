"""A client's own scales and threshold, with which a model of reconstruction flags anomalies.

They describe that client's data, so no message has them. A simulation stores its clients' calibrations in the
run's folder, and a site stores its own beside the model.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import blocks
from roleml.library.data.common.schema import Schema
from roleml.library.data.series.reconstruction import anomaly_scores
from roleml.library.data.series_data import SeriesData
from roleml.library.models.arrays import as_array
from roleml.library.models.turns import on_device
from roleml.shared.replacing import replace_text

#: the file beside a model; `runs/folder.py` lists it too
CALIBRATION = "calibration.json"
DEFAULT_QUANTILE = 0.99
#: the name in place of a client's if the data have a single owner, as at a site
OWN = ""
_FORMAT = 1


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

    @staticmethod
    def measure(model: Any, data: SeriesData, client: int | None = None) -> Calibration:
        """Measure a client's samples, or all with None. Without a validation set, use the training set."""
        split = "validation" if data.size("validation", client) else "train"
        indices = data.indices(split, client)
        quantile = data.options.anomaly_quantile or DEFAULT_QUANTILE
        threshold = None
        if has_scores(model):
            batches = map(data.own_reader(split, client), blocks(indices, data.options.batch_size))
            with on_device(model):
                scores = [anomaly_scores(as_array(model.scores(x)), x) for x in batches]
            threshold = float(np.quantile(np.concatenate(scores), quantile))
        measured = (column for column in data.own_inputs(client) if column.kind in ("number", "date"))
        scales = {column.name: [column.mean, column.std] for column in measured}
        return Calibration(scales, threshold, quantile, len(indices), split)

    def applied_to(self, schema: Schema) -> Schema:
        """Return the schema of a reconstruction with these scales."""
        inputs = list(schema.inputs)
        for at, column in enumerate(inputs):
            if column.name in self.scales:
                mean, std = self.scales[column.name]
                inputs[at] = replace(column, mean=mean, std=std)
        return replace(schema, inputs=inputs)


def has_scores(model: Any) -> bool:
    """Return True if a model's outputs are one array, which has a number for each target."""
    return hasattr(model, "scores") and bool(getattr(model, "has_scores", True))


def write_calibrations(folder: Path, by_client: Mapping[str, Calibration]) -> None:
    """Store calibrations beside a model, by the names of their clients."""
    clients = {name: asdict(each) for name, each in by_client.items()}
    replace_text(folder / CALIBRATION, json.dumps({"format": _FORMAT, "clients": clients}, indent=1) + "\n")


def read_calibrations(folder: Path) -> dict[str, Calibration]:
    """Return the calibrations beside a model, or `{}` without any. Raise ValueError for a damaged file."""
    file = folder / CALIBRATION
    if not file.exists():
        return {}
    try:
        stored = json.loads(file.read_bytes())
        if stored["format"] <= _FORMAT:
            return {name: Calibration(**each) for name, each in stored["clients"].items()}
    except (AttributeError, KeyError, TypeError, ValueError) as error:
        raise ValueError(f"{file} is damaged; delete it, and pass your own data as 'reference'") from error
    raise ValueError(f"{file} is from a later version of RoleML; upgrade this one")
