"""The lines before and after a study, and a training of boosted trees."""

from __future__ import annotations

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.options import STUDY, form_of
from roleml.experiments.short_form.trees_and_statistics import uses_columns
from roleml.experiments.validation import Validated
from roleml.federated.overview import Line, Overview, as_table
from roleml.library.analytics.table import ClientTable
from roleml.library.data.data import Data
from roleml.library.prediction.saved import MODEL_FILE, forest_in
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.scoring import score_sums, scores_of
from roleml.runs.statistics.result import Statistics

__all__ = ["overview_of"]


def overview_of(experiment: Validated | Experiment, output: Path | None = None) -> Overview:
    """Return the overview that fits an experiment in the short form."""
    short = (experiment.experiment if isinstance(experiment, Validated) else experiment).short
    assert short is not None
    if form_of(short) is STUDY:
        return _OfStudy(experiment, output)
    return (_OfTrees if uses_columns(short) else Overview)(experiment, output)


class _OfTables(Overview):
    def _of_scaling(self) -> Iterator[Line]:
        return iter(())

    def _of_data(self) -> Iterator[Line]:
        lacking = self.plan.data and self.plan.data.lacking_columns  # only networks need all columns
        return (line for line in super()._of_data() if line != ("warning", lacking))


class _OfStudy(_OfTables):
    def _of_data(self) -> Iterator[Line]:
        (name, _), *others = super()._of_data()
        assert self.plan.data is not None
        yield name, f"{self.plan.data.size('all'):,} rows"
        yield from others

    def _of_method(self) -> Iterator[Line]:
        if self._method.updates:
            yield "updates", "secure-sum"

    def summary(self, outcome: Outcome, command: str | None = None) -> str:
        assert outcome.run is not None
        if (found := Statistics.of(outcome.result, outcome.run.folder)) is None:  # after other commands
            return outcome.summary()
        page = Path(min(os.path.relpath(found.page), str(found.page), key=len))
        files = [("page", str(page)), ("figures", f"{page.with_suffix('.json')}, and .csv")]
        return f"\n{found}\n\n{as_table([*self._cost(outcome), *files])}"


class _OfTrees(_OfTables):
    def _of_method(self) -> Iterator[Line]:
        method, usual = self._method, vars(TreeOptions()) | {"max_depth": None, "learning_rate": None}
        trees = (method.trees or {}).items()
        yield (
            "trees",
            ", ".join(f"{name} {each}" for name, each in trees if each != usual.get(name)),
        )
        way = "the clients' own trees" if method.algorithm == "bagging" else "summed histograms"
        choice = f"; {method.metric or 'loss'} chooses the model" if self.plan.has("validation") else ""
        yield "rounds", f"{'up to ' if method.patience else ''}{method.rounds}, with {way}{choice}"
        if method.updates:
            yield "updates", "secure-sum"

    def trained(self, folder: Path) -> Any:
        data = self.plan.data
        return forest_in(folder / MODEL_FILE, self.plan.given, data.preparation.styles if data else None)

    def _classes(self, data: Data, folder: Path) -> list[str]:
        return list(self.trained(folder).problem.classes)

    def _per_class(self, data: Data, part: str, folder: Path) -> Any:
        forest, columns = self.trained(folder), ClientTable(data).columns(part)
        problem, names = forest.problem, ["per_class"]
        margins = forest.margins(problem.x(columns), len(forest.trees))
        return scores_of(problem, score_sums(problem, margins, problem.y(columns), names), names)["per_class"]

    def _next_steps(self, outcome: Outcome, command: str | None) -> Iterator[Line]:
        assert outcome.run is not None
        shares = list(self.trained(outcome.run.folder).importances().items())[:5]
        yield "columns", "shares of the gain: " + ", ".join(f"{name} {share:.0%}" for name, share in shares)
        for label, text in super()._next_steps(outcome, command):
            if label != "continue" or self._resumable:
                yield label, text
