"""A forecast's seasonal baseline and a reconstruction's flagged shares, as a run's result has stored them."""

from __future__ import annotations

import math
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.rounds.metrics import CLIENTS, PREFIXES
from roleml.runs.baseline_guard import caveats_against_baseline
from roleml.runs.notes import Line
from roleml.runs.reading.scores import Scores
from roleml.runs.result_lines import format_scores
from roleml.shared.collections.nested import mapping_at
from roleml.shared.intervals import FLAGGED, NOMINAL, SEASONAL

#: the groups of samples that may have a flagged share. The first that has one stands for normal operation.
_USUAL_GROUPS = ("normal", "all", "unmarked")
_SAMPLES_OF_GROUP = {
    "all": "the test samples",
    "normal": "the normal test samples",
    "marked": "the marked test samples",
    "unmarked": "the test samples without a mark",
}
#: A flagged share is far above the nominal one if it is so many times as large, or larger by so much.
_ALARM_FACTOR = 5
_ALARM_MARGIN = 0.2
#: Errors and shares that differ by less differ only by rounding.
_ROUNDING = 1e-6


@dataclass(frozen=True)
class SeriesResult:
    """The entries such as `test_mae.seasonal` and `test_flagged.normal` in a result. Most runs have none."""

    #: the model's own scores
    tested: Scores
    #: `mae` and `rmse` of the seasonal baseline
    seasonal: Mapping[str, float]
    #: the flagged share of each group of test samples, and the `nominal` one
    flagged: Mapping[str, float]

    @staticmethod
    def of(result: object) -> SeriesResult:
        """Read the result of a simulation, or of sites. The scores belong to the split of its headline."""
        scores = Scores.of(result)
        part = scores.basis.part if scores.basis else None
        split = PREFIXES[part or "test"]
        values = {}
        for prefix in (CLIENTS + split, split):
            for name, value in mapping_at(result).items():
                if str(name).startswith(prefix) and isinstance(value, float) and math.isfinite(value):
                    values[name.removeprefix(prefix)] = value
        return SeriesResult(
            scores.headline,
            {name.removesuffix(SEASONAL): each for name, each in values.items() if name.endswith(SEASONAL)},
            {name.removeprefix(FLAGGED): each for name, each in values.items() if name.startswith(FLAGGED)},
        )

    def lines(
        self, last_value: Mapping[str, float] | None = None, lags: Sequence[int] = ()
    ) -> Iterator[Line]:
        """Yield the seasonal baseline if it beats the last value, and the flagged shares.

        Only a simulation knows the clients' `lags`. It also passes the scores of the `last_value`, which
        sites have in their result.
        """
        if self._beats(last_value or self.tested.last_value_scores()):
            values = "the last season (each client has chosen its length)"
            if lags:
                lengths = " to ".join(f"{lag:,}" for lag in sorted({min(lags), max(lags)}))
                values = f"the last season of {lengths} values"
            yield "baseline", f"{format_scores(Scores.of(self.seasonal))} by repeating {values}"
        shares = [
            f"{_format_share(self.flagged[group])} of {samples}"
            for group, samples in _SAMPLES_OF_GROUP.items()
            if group in self.flagged
        ]
        if shares and NOMINAL in self.flagged:
            aim = _format_share(self.flagged[NOMINAL])
            yield "flagged", f"{', '.join(shares)}; the threshold aims at {aim} in normal operation"
        elif NOMINAL in self.flagged:
            yield "flagged", "unknown, since privacy rules hide the share, or no test sample has a threshold"

    def caveats(
        self, last_value: Mapping[str, float] | None = None, *, is_cut_into_clients: bool = False
    ) -> Iterator[Caveat]:
        """Yield a caveat if a forecast is clearly worse than the seasonal baseline, or flags far too much."""
        if self._is_clearly_worse(last_value or self.tested.last_value_scores()):
            if is_cut_into_clients:
                yield Caveat(CaveatKind.WORSE_THAN_SEASONAL_DIVIDED)
            else:
                yield Caveat(CaveatKind.WORSE_THAN_SEASONAL)
        nominal = self.flagged.get(NOMINAL)
        share = next((self.flagged[group] for group in _USUAL_GROUPS if group in self.flagged), None)
        if nominal is None or share is None:
            return
        if share > min(_ALARM_FACTOR * nominal, nominal + _ALARM_MARGIN) + _ROUNDING:
            yield Caveat(CaveatKind.MANY_FALSE_ALARMS)

    def _beats(self, last_value: Mapping[str, float]) -> bool:
        """Return True if the seasonal baseline has a lower error than repeating the last value."""
        if "mae" not in last_value or not self.seasonal.keys() >= {"mae", "rmse"}:
            return False
        return self.seasonal["mae"] < (1 - _ROUNDING) * last_value["mae"]

    def _is_clearly_worse(self, last_value: Mapping[str, float]) -> bool:
        """Return True if the seasonal baseline beats the last value, and clearly beats the model."""
        name = "mae" if "mae" in self.tested.numbers else "rmse"
        if name not in last_value or not self._beats(last_value):
            return False
        error = max(self.seasonal[name], _ROUNDING * last_value[name])  # a baseline of 0 would get no caveat
        return bool(caveats_against_baseline(self.tested, {name: error}, 0))


def _format_share(share: float) -> str:
    """Format a share as "65%" or "0.42%". One just below 1 does not become "100%"."""
    if 0.99 < share < 1:
        return f"{math.floor(1000 * share) / 10:g}%"
    return f"{float(f'{100 * share:.2g}'):g}%"
