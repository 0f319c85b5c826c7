"""New rows for a model of windows or of reconstruction, and the row to which each answer belongs."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from datetime import datetime, timedelta
from typing import Any

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, blocks
from roleml.library.data.common.strings import some
from roleml.library.data.preparation import Preparation
from roleml.library.data.series.reconstruction import ScaledByOwner
from roleml.library.data.series.window_source import WindowSource, file_stems, places_in_files
from roleml.library.prediction.calibration import MEASURE_OWN, OWN, Calibration

_EPOCH = datetime.fromisoformat("1970-01-01")
_NAME_CLIENT = "run.for_client(NAME), federated.load(..., client=NAME) or --client NAME"


class NewSeries:
    """The samples in some new rows: one for each row that ends a whole window, by series and time.

    `only_calibrated` leaves out each series that was never calibrated, instead of raising an error.

    Raises:
        ValueError: the rows do not fit the model or are too few, or no calibration belongs to them.
    """

    def __init__(
        self,
        preparation: Preparation,
        samples: Any,
        calibrations: Mapping[str, Calibration],
        *,
        only_calibrated: bool = False,
    ) -> None:
        self._preparation = preparation
        self._source = preparation.read_series(samples)
        self._indices = np.flatnonzero(self._source.parts != LEFT_OUT)
        self._calibrations = list(calibrations.values())
        self._take: Take
        if preparation.schema.reconstructs:
            self._owners = self._choose_clients(list(calibrations))
            if any(each.series for each in self._calibrations):
                self._calibrations, self._owners = self._choose_series(only_calibrated=only_calibrated)
            self._take = ScaledByOwner(self._owners, self._calibrated_reader, preparation.schema.shape)
        else:
            self._take = preparation.checked_encoder(self._source)

    def blocks(self, size: int) -> Iterator[tuple[Array, Array]]:
        """Yield the indices of up to `size` samples at a time, with the model's inputs for them."""
        return ((indices, self._take(indices)) for indices in blocks(self._indices, size))

    def thresholds(self, indices: Array) -> list[float | None]:
        """Return the threshold of each sample's client or series."""
        return [self._calibrations[owner].threshold for owner in self._owners[indices].tolist()]

    def places(self, indices: Array) -> list[dict[str, Any]]:
        """Return each sample's `row` from 0, `series` and `time`. With several files, also its `file`."""
        source = self._source
        files, rows = places_in_files(source, indices)
        columns: dict[str, list[Any]] = {}
        if len(source.table.grids) > 1:
            columns["file"] = [source.table.grids[file].name for file in files.tolist()]
        columns["row"] = rows.tolist()
        if isinstance(source, WindowSource):
            columns |= {"series": source.series_names(indices), "time": _times(source, indices)}
        return [dict(zip(columns, values, strict=True)) for values in zip(*columns.values(), strict=True)]

    def _calibrated_reader(self, owner: int) -> Take:
        schema = self._calibrations[owner].applied_to(self._preparation.schema)
        return self._preparation.checked_encoder(self._source, schema)

    def _choose_clients(self, clients: list[str]) -> Array:
        """Return each sample's place among the `clients`. The rows name their client, or their file does."""
        source = self._source
        if not clients:
            raise _unnamed_client_error(clients)
        if len(clients) == 1 or OWN in clients:
            return np.full(len(source.parts), clients.index(OWN) if OWN in clients else 0)
        numbers = {name: number for number, name in enumerate(clients)}
        stems = file_stems(source)
        files, _ = places_in_files(source, np.arange(len(source.parts)))
        names = (owner or stems[file] for owner, file in zip(source.owners, files, strict=True))
        owners = np.array([numbers.get(name, -1) for name in names])
        if (owners[self._indices] < 0).any():
            raise _unnamed_client_error(clients)
        return owners

    def _choose_series(self, *, only_calibrated: bool) -> tuple[list[Calibration], Array]:
        """Return the calibrations of the series in these rows, and each sample's place among them."""
        source = self._source
        assert isinstance(source, WindowSource)
        names, numbers = source.named_series
        is_named = bool(source.naming_columns) or self._preparation.options.series == "file"
        if only_calibrated and is_named:
            is_lacking = np.array([list(map(each.lacks_series, names)) for each in self._calibrations])
            owners, series = self._owners[self._indices], numbers[self._indices]
            is_calibrated = ~is_lacking[owners, series]
            self._indices = self._indices[is_calibrated]
        pairs = np.column_stack([self._owners[self._indices], numbers[self._indices]])
        distinct, places = np.unique(pairs, axis=0, return_inverse=True)
        calibrations = [
            self._calibrations[client].for_series(names[number] if is_named else None)
            for client, number in distinct.tolist()
        ]
        owners = np.zeros(len(source.parts), int)
        owners[self._indices] = places.ravel()
        return calibrations, owners


def choose_calibration(calibrations: Mapping[str, Calibration], series: str | None) -> Calibration:
    """Return the one calibration of a device, or of its named series. Raise ValueError without such a one."""
    if OWN not in calibrations and len(calibrations) != 1:
        owners = [each for each in calibrations.values() if series in each.series]
        if len(owners) != 1:
            raise _unnamed_client_error(list(calibrations))
        return owners[0].for_series(series)
    client = calibrations.get(OWN) or next(iter(calibrations.values()))
    if series is None and len(client.series) > 1:
        raise ValueError(
            f"each series has its own scaling and threshold; name one of {some(client.series)}, as in "
            "export(..., series=NAME) or --series NAME"
        )
    return client.for_series(series)


def _unnamed_client_error(clients: list[str]) -> ValueError:
    if not clients:
        return ValueError(
            f"the model needs a device's own scaling and threshold; {MEASURE_OWN}. For a simulated "
            f"client, name it, as in {_NAME_CLIENT}"
        )
    return ValueError(
        f"each client has its own scaling and threshold; name one of {some(clients)}, as in "
        f"{_NAME_CLIENT}. For another device, {MEASURE_OWN}"
    )


def _times(source: WindowSource, indices: Array) -> list[Any]:
    """Return the time of each window's last row: a `datetime`, a number, or None without a time column."""
    if source.times is None:
        return [None] * len(indices)
    times = source.times[indices].tolist()
    if source.has_dates:  # a float of days is exact to 10 microseconds
        return [_EPOCH + timedelta(seconds=round(days * 86400, 5)) for days in times]
    return [int(time) if time.is_integer() else time for time in times]
