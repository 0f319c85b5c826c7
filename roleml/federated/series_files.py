"""The files that a simulation adds to its folder for series: calibrations, and examples of forecasts."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series.window_source import WindowSource
from roleml.library.data.series_data import SeriesData
from roleml.library.models.arrays import as_array
from roleml.library.models.files import load_params, model_file, set_saved_params
from roleml.library.models.turns import on_device
from roleml.library.prediction.calibration import OWN, Calibration, has_scores, write_calibrations
from roleml.library.prediction.client_weights import read_client_weights, stored_clients
from roleml.library.prediction.flag_counts import flag_terms
from roleml.runs.notes import Line, RunNotes
from roleml.runs.report.forecasts import ForecastExample, write_forecast_examples
from roleml.runs.result_lines import format_number

#: the most series and targets that the report plots, and the rows that a plot should have
_MOST_SERIES = 4
_MOST_TARGETS = 2
_PLOTTED_ROWS = 200


class SeriesFiles:
    """The writer of these files. It loads the weights of a finished run into `model`."""

    def __init__(self, model: Any, data: SeriesData, folder: Path, *, is_partial: bool) -> None:
        """With `is_partial`, only the models of single clients are complete."""
        self._model = model
        self._data = data
        self._folder = folder
        self._is_partial = is_partial
        self._notes = RunNotes.read(folder)
        self._personal_clients = stored_clients(folder, self._notes.clients)
        #: the `flag_terms` of each calibration that decides on test samples; `write` counts them
        self.flag_terms: list[dict[str, Array]] = []

    def write(self) -> list[Line]:
        """Write the files, and return the lines that they add to the run's summary."""
        with rng_state.seeded("test"):
            self._load(None)
            if self._data.schema.reconstructs:
                calibrations = self._calibrate()
                write_calibrations(self._folder, calibrations)
                return _threshold_lines(calibrations, self._data.options)
            if self._data.schema.horizon and has_scores(self._model):
                with OptionalSearch("the forecasts of the test set", "the report does not plot them"):
                    write_forecast_examples(self._folder, self._forecast_examples())
        return []

    def _load(self, client: str | None) -> None:
        """Give the model the run's weights, and then a client's."""
        load_params(self._model, model_file(self._folder))
        if client is not None:
            weights = read_client_weights(self._folder, client, self._notes.clients, self._notes.numbers)
            set_saved_params(self._model, weights, "the client's file")

    def _calibrate(self) -> dict[str, Calibration]:
        """Return each client's calibration. Data that RoleML has divided also get one for all their rows.

        Count the flags as `predict` gives them: by default, or for each client if it has a personal model.
        """
        data = self._data
        found = {}
        if not data.parts.natural and not self._is_partial:
            found[OWN] = Calibration.measure(self._model, data)
            if not self._personal_clients:
                self._count_flags(found[OWN], None)
        for number, name in enumerate(data.parts.names):
            if name in self._personal_clients:
                self._load(name)
                found[name] = replace(Calibration.measure(self._model, data, number), is_personal=True)
                self._count_flags(found[name], number)
            elif not self._personal_clients and not self._is_partial:
                found[name] = Calibration.measure(self._model, data, number)
                if OWN not in found:
                    self._count_flags(found[name], number)
        return found

    def _count_flags(self, calibration: Calibration, client: int | None) -> None:
        if self._data.size("test", client) and has_scores(self._model):
            self.flag_terms.append(flag_terms(self._model, self._data, calibration, client))

    def _forecast_examples(self) -> list[ForecastExample]:
        """Return the latest forecasts for the test set, for the first series of some clients."""
        data = self._data
        source = data.source
        assert isinstance(source, WindowSource)
        examples = []
        shown: set[int] = set()
        for number, client in reversed(list(enumerate(data.parts.names))):  # the last has the latest stretch
            if self._is_partial and client not in self._personal_clients:
                continue
            tested = data.indices("test", number)
            for series in sorted(set(source.series[tested].tolist())):
                if series in shown or len(shown) == _MOST_SERIES:
                    continue
                shown.add(series)
                if self._is_partial:
                    self._load(client)
                everything = data.indices("test")
                ends = _latest_without_overlap(
                    everything[source.series[everything] == series], data.schema.horizon
                )
                examples += self._examples_of(source.series_names(ends[:1])[0] or "", ends)
        return sorted(examples, key=lambda example: example.series)

    def _examples_of(self, series: str, ends: Array) -> list[ForecastExample]:
        """Return an example for each target, with the forecasts of the windows that have these `ends`."""
        data = self._data
        schema = data.schema
        x = data.source.encoder(schema, data.options)(ends)
        with on_device(self._model):
            forecasts = as_array(self._model.scores(x)).reshape(-1, len(schema.target))
        truths = data.labels(ends).reshape(forecasts.shape)
        rows = [end + step for end in (ends - ends[0]).tolist() for step in range(1, schema.horizon + 1)]
        return [
            ForecastExample(
                series, name, schema.horizon, rows, truths[:, at].tolist(), forecasts[:, at].tolist()
            )
            for at, name in enumerate(schema.target[:_MOST_TARGETS])
        ]


def _latest_without_overlap(ends: Array, horizon: int) -> Array:
    """Return the latest of these windows whose forecasts do not overlap, in the order of time."""
    chosen = [len(ends) - 1]
    while len(chosen) < max(2, _PLOTTED_ROWS // horizon) and ends[chosen[-1]] - horizon >= ends[0]:
        chosen.append(int(ends.searchsorted(ends[chosen[-1]] - horizon, side="right")) - 1)
    return ends[chosen[::-1]]


def _threshold_lines(calibrations: dict[str, Calibration], options: DataOptions) -> list[Line]:
    """Return a note that states the clients' thresholds, if they have any."""
    stated = [calibrations[OWN]] if OWN in calibrations else list(calibrations.values())
    has_series = any(each.series for each in stated)
    if has_series:
        stated = [each for client in stated for each in client.series.values()]
    thresholds = sorted(each.threshold for each in stated if each.threshold is not None)
    if not thresholds:
        return []
    amount = " to ".join(dict.fromkeys(map(format_number, (thresholds[0], thresholds[-1]))))
    owner = "the" if OWN in calibrations else "each client's own"
    if has_series:
        owner = "each series' own"
    splits = " or ".join(sorted({"training" if each.split == "train" else each.split for each in stated}))
    origin = f"the {stated[0].quantile:g} quantile of {owner} {splits} scores"
    if options.threshold_without_anomalies:
        origin += " without marked rows"
    text = f"a sample is an anomaly if its score (the mean squared reconstruction error) exceeds {amount}"
    if " to " in amount:
        text += f", depending on the {'series' if has_series else 'client'}"
    remedy = "to change it, set 'anomaly_quantile' for training, or 'threshold' for predictions"
    return [("note", f"{text}. This threshold is {origin}; {remedy}")]
