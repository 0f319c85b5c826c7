"""`federated.train`: a simulation of the short form, called from Python."""

from __future__ import annotations

import inspect
import os
import sys
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.core.builders.value_types import Record
from roleml.experiments.lifecycle import begin_run
from roleml.experiments.notebook import in_notebook, run_as_html
from roleml.experiments.short_form.options import STUDY, TRAINING
from roleml.experiments.validation import validate
from roleml.federated.keyword_arguments import StatisticsKeywords, TrainKeywords
from roleml.federated.overview import Overview, rounds_of
from roleml.federated.trees_and_statistics import overview_of
from roleml.library.prediction.predictor import Predictor
from roleml.library.recorder.progress import PlainDisplay
from roleml.runs.report.page import write
from roleml.runs.statistics.result import Statistics
from roleml.shared.named import as_named, as_plain
from roleml.shared.output import fitted, showing_progress
from roleml.simulation import Experiment, Outcome, run
from roleml.simulation.virtual.caller import require_clock, suggestion

if TYPE_CHECKING:
    from typing_extensions import Unpack  # type checkers bring it along; `typing` has it from Python 3.11 on

__all__ = ["Trained", "experiment_of", "statistics", "train"]

#: the options whose values may be samples
_SOURCES = ("data", "test", "validation")


class Trained(Predictor):
    """A complete training. `runs.compare` and `start_from` accept it like the path of its folder."""

    def __init__(self, overview: Overview, outcome: Outcome) -> None:
        assert outcome.run is not None
        self.folder: Path = outcome.run.folder
        """The folder with the settings, the metrics, the report and the model."""
        self.metrics = rounds_of(outcome)
        """A row for each round that this call has trained, as for `pandas.DataFrame`."""
        self.result: dict[str, Any] = dict(outcome.result or {})
        """The metrics of the chosen model, such as `test_accuracy`."""
        self.before = overview.before
        """The metrics of a language model on the test part, before the training."""
        self.data = overview.plan.data
        """The data, with their `schema`. `data.encode` converts new samples for the model."""
        self._summary, model = overview.summary(outcome), overview.trained(self.folder)
        preparation = None if self.data is None else self.data.preparation
        super().__init__(model, preparation, partial=overview.partial)

    def __fspath__(self) -> str:
        return str(self.folder)

    def __str__(self) -> str:
        return self._summary

    def __repr__(self) -> str:
        return f"<Trained in {self.folder}>"

    def _repr_html_(self) -> str:
        return run_as_html(self._summary, self.folder)


def train(
    model: Any = None,
    data: Any = None,
    *,
    output: str | os.PathLike[str] | None = None,
    quiet: bool = False,
    **options: Unpack[TrainKeywords],
) -> Trained:
    """Train a model with simulated clients, and return the run. The given model is not changed.

    Raises:
        ConfigError: an option is invalid, or does not fit the others, the data or the model. Nothing has run.
        HandlerError: the training failed. The error has the lines of your code, and the run has a report.

    Args:
        output: the folder of the run; by default a new one in `runs/`.
        quiet: print only warnings.
    """
    return Trained(*_carry_out(experiment_of(model=model, data=data, **options), output, quiet))


def statistics(
    data: Any,
    *,
    output: str | os.PathLike[str] | None = None,
    quiet: bool = False,
    **options: Unpack[StatisticsKeywords],
) -> Statistics:
    """Describe each column of the tables of simulated clients, and find the clients that differ.

    Raises:
        ConfigError: an option is invalid, or the data are not a table. Nothing has run.

    Args:
        output: the folder of the run; by default a new one in `runs/`.
        quiet: print only warnings.
    """
    _, outcome = _carry_out(experiment_of(STUDY, data=data, **options), output, quiet)
    assert outcome.run is not None
    return Statistics(outcome.result["statistics"], outcome.run.folder)


def _carry_out(
    experiment: Experiment, output: str | os.PathLike[str] | None, quiet: bool
) -> tuple[Overview, Outcome]:
    folder = None if output is None else Path(output)
    with showing_progress(not quiet):
        valid = validate(experiment, folder)
    experiment, overview = valid.experiment, overview_of(valid, folder)

    def say(text: object) -> None:
        if not quiet:
            print(fitted(str(text), sys.stdout), flush=True)  # noqa: T201  # for people, unlike the log

    require_clock(experiment)
    say(overview.understood)
    if faster := suggestion(experiment):
        say(f"note: {faster}")
    if quiet:
        overview.warn()
    display = (lambda _: None) if quiet else None if in_notebook() else PlainDisplay(sys.stdout)
    record = begin_run(experiment, folder)
    if record.earlier is not None:
        say(f"the earlier run in {output} has moved to {record.earlier}")
    try:
        with nullcontext() if quiet else overview.told():
            outcome = run(experiment.quieter() if display else experiment, record=record, on_progress=display)
    finally:
        write(record.folder)
    say(overview.summary(outcome))
    return overview, outcome


def experiment_of(form: Record = TRAINING, /, **options: Any) -> Experiment:
    """Return the experiment for some options, as if a file in the current folder had them."""
    section = {
        name: as_named(value) if name in _SOURCES and not _is_plain(value) else as_plain(value)
        for name, value in options.items()
        if value is not None
    }
    names = (Path(each).stem for each in (section.get("data"), section.get("script")) if type(each) is str)
    name = STUDY.name if form is STUDY else next(names, "") or "train"
    return Experiment(Path(f"{name}.yaml").absolute(), {form.name: section})


def _is_plain(source: Any) -> bool:
    """Tell whether a source is a share or has only paths. Samples must not get into the settings of a run."""
    if type(source) in (list, dict):
        parts = source.values() if type(source) is dict else source
        return all(isinstance(each, str | os.PathLike) and os.path.exists(each) for each in parts)
    return isinstance(source, str | os.PathLike | int | float)


def _document_options(function: Callable[..., Any], form: Record) -> None:
    """Show the options in `help(function)`, and to the completion of notebooks."""
    signature = inspect.signature(function)
    parameters = list(signature.parameters.values())[:-1]
    for name, field in form.fields.items():
        if name not in signature.parameters:
            parameters.append(inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=field.default))
    vars(function)["__signature__"] = signature.replace(parameters=parameters)
    function.__annotations__["options"] = "Any"  # `get_type_hints` could not evaluate `Unpack`
    lines = (f"    {name}: {field.description}." for name, field in form.fields.items())
    function.__doc__ = "\n".join([inspect.getdoc(function) or "", *lines])


_document_options(train, TRAINING)
_document_options(statistics, STUDY)
