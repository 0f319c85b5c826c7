"""The console summaries of a simulated run with `test_only`."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.compiling.testing import unused_options_note
from roleml.federated.overview import Overview
from roleml.federated.series_scores import SeriesFindings
from roleml.runs.baseline_lines import baseline_of_totals
from roleml.runs.folder import PAGE
from roleml.runs.notes import Line, RunNotes
from roleml.runs.reading.scores import Scores
from roleml.runs.result_lines import as_table
from roleml.runs.series_result import SeriesResult
from roleml.shared.paths import relative_path
from roleml.shared.units import counted


class EvaluationOverview(Overview):
    """The console summaries for `federated.evaluate`, and for `roleml train --test-only`."""

    def _test_pretrained(self) -> dict[str, Any]:
        """Return no metrics, since there is no training to compare with."""
        return {}

    def _setup_lines(self) -> Iterator[Line]:
        """Yield the summary lines before the test: the data, the model's run, notes and warnings."""
        data = self.plan.data
        assert data is not None
        yield "data", f"{data.size('all'):,} {data.source.noun} from {counted(self.plan.clients, 'client')}"
        yield "model", f"from {relative_path(str(self.plan.options.start_from))}, evaluated without training"
        yield from self._accelerator_lines()
        note = unused_options_note(self.plan.given)
        if note:
            yield "note", note
        yield from (("warning", text) for text in (*data.warnings, *self._validated.warnings))

    def _measure_series(self, outcome: Outcome, split: str | None) -> None:
        """Keep the line of a forecast's seasonal baseline, which the clients have measured."""
        self._series_findings = SeriesFindings({}, list(SeriesResult.of(outcome.result).lines()), ())

    def _baseline_lines(self, scores: Scores, folder: Path) -> Iterator[Line]:
        """Yield the baseline and the rare classes of the tested samples, since there is no training part."""
        return baseline_of_totals(scores.headline, RunNotes.read(folder).classes)

    def summary(self, outcome: Outcome, command: str | None = None) -> str:
        """Return the text to print after the test: its scores with their intervals, and its report."""
        assert outcome.run is not None
        report = ("report", relative_path(outcome.run.folder / PAGE))
        return as_table([*self._result_lines(outcome), report])
