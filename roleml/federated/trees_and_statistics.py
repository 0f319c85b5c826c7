"""The console summaries for federated statistics and for boosted trees."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.choices.options import FEDERATED, STUDY, form_of
from roleml.experiments.short_form.choices.tree_options import uses_columns
from roleml.experiments.validation import Validated
from roleml.federated.evaluation_overview import EvaluationOverview
from roleml.federated.overview import Overview
from roleml.library.analytics.table import ClientTable
from roleml.library.data.data import Data
from roleml.library.data.tables.far_values import column_scales
from roleml.library.prediction.saved import MODEL_FILE, forest_in
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.scoring import score_sums, scores_of
from roleml.runs.folder import PAGE
from roleml.runs.notes import Line
from roleml.runs.result_lines import as_table
from roleml.runs.statistics.result import Statistics
from roleml.shared.paths import relative_path
from roleml.shared.units import counted


def overview_of(experiment: Validated | Experiment, output: Path | None = None) -> Overview:
    """Create the object that writes a run's console summaries: for statistics, a test, or a training.

    The experiment must come from the options of `train` or `statistics`. `output` is the run folder, if the
    user has chosen one.
    """
    if isinstance(experiment, Validated):
        short = experiment.experiment.short
    else:
        short = experiment.short
    assert short is not None
    if form_of(short) is STUDY:
        return _StatisticsOverview(experiment, output)
    if short[FEDERATED].get("test_only"):
        return EvaluationOverview(experiment, output)
    if uses_columns(short):
        return _TreesOverview(experiment, output)
    return Overview(experiment, output)


class _TabularOverview(Overview):
    """The base of the summaries for runs that use the raw columns of tables."""

    def _target_scaling_notes(self) -> Iterator[Line]:
        """Yield nothing, since trees and statistics never standardise the target."""
        return iter(())

    def _data_lines(self) -> Iterator[Line]:
        """Yield the summary lines about the dataset, without the warning that some clients lack columns."""
        missing_columns_warning = (
            self.plan.data and self.plan.data.lacking_columns
        )  # only networks need all columns
        return (line for line in super()._data_lines() if line != ("warning", missing_columns_warning))


class _StatisticsOverview(_TabularOverview):
    """The console summaries for `federated.statistics`."""

    def _data_lines(self) -> Iterator[Line]:
        """Yield the summary lines about the dataset, with the total number of rows as the first one."""
        (name, _), *others = super()._data_lines()
        assert self.plan.data is not None
        yield name, f"{self.plan.data.size('all'):,} rows"
        yield from others

    def _training_lines(self) -> Iterator[Line]:
        """Yield a summary line if the statistics use secure aggregation."""
        if self._method.updates:
            yield "updates", "secure aggregation"

    def _result_lines(self, outcome: Outcome) -> Iterator[Line]:
        """Yield the summary lines with the cost, since statistics have no scores."""
        return self._cost_lines(outcome)

    def summary(self, outcome: Outcome, command: str | None = None) -> str:
        """Return the text to print after the run: the statistics, the cost, and the paths of the results."""
        assert outcome.run is not None
        statistics = Statistics.of(outcome.result, outcome.run.folder)
        if statistics is None:  # after other commands
            return outcome.summary()
        page = Path(min(relative_path(statistics.page), str(statistics.page), key=len))
        files = [
            ("report", str(page.with_name(PAGE))),
            ("charts", str(page)),
            ("numbers", f"{page.with_suffix('.json')} and {page.with_suffix('.csv').name}"),
        ]
        return f"\n{statistics}\n\n{as_table([*self._result_lines(outcome), *files])}"


class _TreesOverview(_TabularOverview):
    """The console summaries for a training of boosted trees."""

    def _training_lines(self) -> Iterator[Line]:
        """Yield the summary lines with the trees' hyperparameters, the rounds and secure aggregation."""
        method = self._method
        # the depth and the learning rate are shown even if they have their defaults
        defaults = vars(TreeOptions()) | {"max_depth": None, "learning_rate": None}
        parameters = method.trees or {}
        changed = [f"{name} {value}" for name, value in parameters.items() if value != defaults.get(name)]
        yield "trees", ", ".join(changed)
        if method.algorithm == "bagging":
            exchanged = "the clients' local trees"
        else:
            exchanged = "summed histograms"
        rounds = f"{counted(method.rounds or 0, 'round')} of boosting, with {exchanged}"
        if method.patience:
            rounds = f"up to {rounds}"
        if self.plan.has("validation"):
            rounds += f"; {self._describe_selection(method.metric or 'loss')}"
        yield "method", rounds
        if method.updates:
            yield "updates", "secure aggregation"

    def trained(self, folder: Path) -> Any:
        """Load the boosted trees that a run has saved in its folder."""
        data = self.plan.data
        if data is None:
            return forest_in(folder / MODEL_FILE, self.plan.given)
        forest = forest_in(folder / MODEL_FILE, self.plan.given, data.preparation.styles)
        forest.column_scales = column_scales(data.schema.inputs)
        return forest

    def _class_names(self, data: Data, folder: Path) -> list[str]:
        """Return the class names of the trees saved in a run folder, in the order of their outputs."""
        return list(self.trained(folder).problem.classes)

    def _measure_per_class(self, data: Data, split: str, folder: Path) -> Any:
        """Evaluate the saved trees on the validation or test split, and return the scores of each class."""
        forest = self.trained(folder)
        columns = ClientTable(data).columns(split)
        problem = forest.problem
        names = ["per_class"]
        margins = forest.margins(problem.x(columns), len(forest.trees))
        return scores_of(problem, score_sums(problem, margins, problem.y(columns), names), names)["per_class"]

    def _next_step_lines(self, outcome: Outcome, command: str | None) -> Iterator[Line]:
        """Yield the five most important columns, and then the run's files and follow-up commands.

        Trees can only be trained further from a checkpoint, so other runs get no line `continue`.
        """
        assert outcome.run is not None
        importances = list(self.trained(outcome.run.folder).importances().items())[:5]
        yield (
            "columns",
            "importance by gain: " + ", ".join(f"{name} {share:.0%}" for name, share in importances),
        )
        for label, text in super()._next_step_lines(outcome, command):
            if label != "continue" or self._resumable:
                yield label, text
