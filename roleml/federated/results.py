"""The results of `train` and `evaluate`, which are the same for a simulation and for real sites."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.experiments.notebook import run_as_html
from roleml.experiments.outcome import Outcome
from roleml.federated.loading import calibrations_in, load, origin_of
from roleml.federated.overview import Overview, rounds_in, rounds_of
from roleml.library.caveats import Caveat
from roleml.library.prediction.predictor import Predictor
from roleml.library.rounds.metrics import CLIENTS
from roleml.runs.reading.reader import Run
from roleml.shared.intervals import ENDS, FLAGGED, SEASONAL
from roleml.shared.named import with_objects

#: the options of a training with which a later test builds and scores the same model
_MODEL_OPTIONS = ("model", "model_args", "loss", "evaluate", "transforms")


class Trained(Predictor):
    """The result of `train`: the trained model, its metrics and its run folder.

    It predicts like any `Predictor`. `runs.compare` and `start_from` accept it in place of the folder's path.
    """

    def __init__(self, overview: Overview, outcome: Outcome) -> None:
        """Collect the metrics of a finished simulation, and load the model that it saved."""
        assert outcome.run is not None
        self.folder: Path = outcome.run.folder
        """The folder with the settings, the metrics, the report and the model."""
        self.metrics = rounds_of(outcome)
        """A row for each round that this call has trained, as for `pandas.DataFrame`."""
        self.result: dict[str, Any] = dict(outcome.result or {})
        """The metrics of the chosen model, such as `test_accuracy`."""
        self.contributions = outcome.contributions
        """The number of each client's updates that the rounds of this call have merged, by its actor."""
        self.caveats = list(outcome.stored.caveats)
        """The limits of the scores, such as a class that was not tested. `str` gives their sentences."""
        self.before = overview.before
        """The metrics of a language model on the test set, before a simulated training."""
        self.data = overview.plan.data
        """The data, with their `schema`, or None on real sites. `data.encode` converts new samples."""
        self._summary = overview.summary(outcome)
        self._model_options = _model_options_in(overview.plan.given)
        model = overview.trained(self.folder)
        preparation = None if self.data is None else self.data.preparation
        super().__init__(model, preparation, partial=overview.partial)
        self._origin = origin_of(self, self.folder, self.folder)
        if preparation is not None and preparation.schema.reconstructs:
            self.calibrations = calibrations_in(self.folder)

    @classmethod
    def _of_sites(
        cls, predictor: Predictor, stored: Run, summary: str, options: Mapping[str, Any]
    ) -> Trained:
        """Wrap the model of a downloaded run. `options` are those that the caller has passed."""
        trained = cls.__new__(cls)
        vars(trained).update(vars(predictor))
        trained.folder = stored.folder.absolute()
        rows = (entry.to_row() for entry in stored.entries)
        trained.metrics = [_with_simulated_names(row) for row in rounds_in(rows)]
        trained.result = _with_simulated_names(stored.returned or {})
        trained.contributions = dict(stored.digest.contributions)
        trained.caveats = list(stored.caveats)
        trained.before = {}
        trained.data = None
        trained._summary = summary
        trained._model_options = _model_options_in(options)
        return trained

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        """Restore a pickled result. Those up to 8cd27e4 lack some attributes."""
        vars(self).update({"caveats": [], "contributions": {}, "_model_options": {}, **state})

    def for_client(self, client: str) -> Predictor:
        """Return the model of one client, such as "north" or "client1": see `client` in `federated.load`.

        Raises:
            ValueError: the run has no model of this client. A real site keeps its personal model.
        """
        options = with_objects(self._model_options)
        code = {name: options[name] for name in ("model", "model_args", "transforms") if name in options}
        predictor = load(self.folder, client=client, **code)
        predictor.preparation = self.preparation  # with the user's reader
        predictor.threshold = self.threshold
        return predictor

    def __fspath__(self) -> str:
        """Return the path of the run folder, so that this object can be used as a path."""
        return str(self.folder)

    def __str__(self) -> str:
        """Return the summary that `train` prints at its end: scores, cost and next steps."""
        return self._summary

    def __repr__(self) -> str:
        return f"<Trained in {self.folder}>"

    def _repr_html_(self) -> str:
        """Return the run as HTML, for display in a Jupyter notebook."""
        return run_as_html(self._summary, self.folder)


class Evaluated:
    """The result of `evaluate`: the scores of a finished model on other data."""

    def __init__(
        self, folder: Path, result: Mapping[str, Any], summary: str, caveats: Sequence[Caveat] = ()
    ) -> None:
        self.folder = folder
        """The folder with the settings and the report of the test."""
        self.result = dict(result)
        """The scores on all rows, such as `test_accuracy`, with the ends of their 95% intervals, such as
        `test_accuracy.ci_low`. `by_client` has each client's scores, or None if a secure sum hides them.
        """
        self.caveats = list(caveats)
        """The limits of the scores, such as a class that was not tested. `str` gives their sentences."""
        self._summary = summary

    def __setstate__(self, state: Mapping[str, Any]) -> None:
        vars(self).update({"caveats": [], **state})  # the pickles of 8cd27e4 lack that attribute

    def __fspath__(self) -> str:
        """Return the path of the run folder, so that this object can be used as a path."""
        return os.fspath(self.folder)

    def __str__(self) -> str:
        """Return the summary that `evaluate` prints at its end."""
        return self._summary

    def __repr__(self) -> str:
        return f"<Evaluated in {self.folder}>"


def _model_options_in(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return those options of a training that name the user's code for the model and its test."""
    return {name: options[name] for name in _MODEL_OPTIONS if options.get(name) is not None}


def _with_simulated_names(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Add each score over all sites, such as `clients.test_loss`, under a simulation's name, `test_loss`."""
    added = {}
    for name, value in metrics.items():
        short_name = name.removeprefix(CLIENTS)
        if "." not in short_name or short_name.endswith((*ENDS, SEASONAL)) or FLAGGED in short_name:
            added[short_name] = value
    return added | dict(metrics)
