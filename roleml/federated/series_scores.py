"""The seasonal baseline and the flagged shares of a simulation, which measures them on its data."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any

from roleml.library.analytics.terms import add_terms
from roleml.library.caveats import Caveat
from roleml.library.data.baseline import baseline_of
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series_data import SeriesData
from roleml.library.rounds.metrics import of_part
from roleml.library.scoring.series_terms import flagged_shares, seasonal_scores, seasonal_terms_and_lags
from roleml.runs.notes import Line
from roleml.runs.series_result import SeriesResult


@dataclass(frozen=True)
class SeriesFindings:
    """The additions to a run's result, to its summary, and to its caveats."""

    scores: Mapping[str, float]
    lines: Sequence[Line]
    caveats: Sequence[Caveat]

    @staticmethod
    def of_forecast(data: SeriesData, split: str, result: Mapping[str, Any]) -> SeriesFindings:
        """Compare the forecast that has this `result` on a split with the seasonal baseline."""
        terms, lags = seasonal_terms_and_lags(data, split)
        scores = of_part(split, seasonal_scores(terms))
        baseline = baseline_of(data, split)
        last_value = None if baseline is None else baseline.scores
        series = SeriesResult.of({**result, **scores})
        is_cut = not data.parts.natural and len(data.clients) > 1
        caveats = series.caveats(last_value, is_cut_into_clients=is_cut)
        return SeriesFindings(scores, list(series.lines(last_value, lags)), list(caveats))

    @staticmethod
    def of_flags(terms: Sequence[Mapping[str, Array]], result: Mapping[str, Any]) -> SeriesFindings:
        """Add up the clients' `flag_terms`."""
        scores = of_part("test", flagged_shares(add_terms(terms))) if terms else {}
        series = SeriesResult.of({**result, **scores})
        return SeriesFindings(scores, list(series.lines()), list(series.caveats()))
