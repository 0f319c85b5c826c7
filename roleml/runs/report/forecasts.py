"""The plots of forecasts against the truth. Only a simulation stores their values; no site sends a series."""

from __future__ import annotations

import json
import math
from collections.abc import Sequence
from pathlib import Path
from typing import NamedTuple

from roleml.runs.pages.charts import Curve, curve
from roleml.shared.replacing import replace_text
from roleml.shared.units import counted

FORECASTS = "forecasts.json"
_FORMAT = 1


class ForecastExample(NamedTuple):
    """Consecutive forecasts of one target in one series."""

    series: str
    target: str
    horizon: int
    #: the number of each value's row, from 1
    rows: Sequence[int]
    truth: Sequence[float]
    forecast: Sequence[float]


def write_forecast_examples(folder: Path, examples: Sequence[ForecastExample]) -> None:
    """Store the values of the plots in a run's folder."""
    stored = {"format": _FORMAT, "examples": [example._asdict() for example in examples]}
    replace_text(folder / FORECASTS, json.dumps(stored) + "\n")


def forecasts_html(folder: Path) -> str:
    """Render the plots of a run's folder, or "" if it has none."""
    try:
        stored = json.loads((folder / FORECASTS).read_bytes())
        examples = [ForecastExample(**example) for example in stored["examples"]]
        charts = "".join(map(_chart, examples))
    except FileNotFoundError:
        return ""
    except KeyError, TypeError, ValueError:
        return f'<p class="faint">{FORECASTS} is damaged, or is from a later version of RoleML.</p>'
    if not examples:
        return ""
    note = (
        "The latest rows of the test set, counted along the horizontal axis. A new forecast begins after "
        f"every {counted(examples[0].horizon, 'row')}, from the true values before it."
    )
    return f'<div class="curves">{charts}</div><p class="faint">{note}</p>'


def _chart(example: ForecastExample) -> str:
    lines = {}
    for name, values in (("truth", example.truth), ("forecast", example.forecast)):
        points = [
            (row, value) for row, value in zip(example.rows, values, strict=True) if math.isfinite(value)
        ]
        if points:
            lines[name] = points
    return curve(Curve(example.series, example.target, lines))
