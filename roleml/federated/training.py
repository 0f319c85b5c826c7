"""`federated.train` and `federated.statistics`, which turn their options into a simulation and run it."""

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


#: the options whose values may be samples
_DATA_OPTIONS = ("data", "test", "validation")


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
        self.before = overview.before
        """The metrics of a language model on the test part, before the training."""
        self.data = overview.plan.data
        """The data, with their `schema`. `data.encode` converts new samples for the model."""
        self._summary = overview.summary(outcome)
        model = overview.trained(self.folder)
        preparation = None if self.data is None else self.data.preparation
        super().__init__(model, preparation, partial=overview.partial)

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
    experiment = experiment_of(model=model, data=data, **options)
    overview, outcome = _run_experiment(experiment, output, quiet)
    return Trained(overview, outcome)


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
    _, outcome = _run_experiment(experiment_of(STUDY, data=data, **options), output, quiet)
    assert outcome.run is not None
    return Statistics(outcome.result["statistics"], outcome.run.folder)


def _run_experiment(
    experiment: Experiment, output: str | os.PathLike[str] | None, quiet: bool
) -> tuple[Overview, Outcome]:
    """Validate and simulate an experiment, and print a summary before and after it.

    The HTML report is written even if the run fails.

    Args:
        output: the run folder, or None for a new one in `runs/`.
        quiet: print only warnings.
    """
    folder = None if output is None else Path(output)
    with showing_progress(not quiet):
        validated = validate(experiment, folder)
    experiment = validated.experiment
    overview = overview_of(validated, folder)

    def say(text: object) -> None:
        """Print a message for the user, unless the run is quiet."""
        if not quiet:
            print(fitted(str(text), sys.stdout), flush=True)  # noqa: T201  # for people, unlike the log

    require_clock(experiment)
    say(overview.understood)
    speed_hint = suggestion(experiment)
    if speed_hint:
        say(f"note: {speed_hint}")
    if quiet:
        overview.warn()
    display = _choose_display(quiet)
    record = begin_run(experiment, folder)
    if record.earlier is not None:
        say(f"the earlier run in {output} has moved to {record.earlier}")
    try:
        if display is not None:
            experiment = experiment.quieter()
        with nullcontext() if quiet else overview.told():
            outcome = run(experiment, record=record, on_progress=display)
    finally:
        write(record.folder)
    say(overview.summary(outcome))
    return overview, outcome


def _choose_display(quiet: bool) -> Callable[[Any], None] | None:
    """Return the callback that shows the progress of rounds, or None in a notebook, which has its own."""
    if quiet:
        return lambda _: None
    if in_notebook():
        return None
    return PlainDisplay(sys.stdout)


def experiment_of(form: Record = TRAINING, /, **options: Any) -> Experiment:
    """Build an `Experiment` from keyword options, as if a YAML file in the current folder had them.

    Options that are None are left out. `form` is `TRAINING` for the options of `train`, or `STUDY` for those
    of `statistics`.
    """
    section: dict[str, Any] = {}
    for name, value in options.items():
        if value is None:
            continue
        if name in _DATA_OPTIONS and not _is_path_or_fraction(value):
            section[name] = as_named(value)
        else:
            section[name] = as_plain(value)
    run_name = STUDY.name if form is STUDY else _default_run_name(section)
    return Experiment(Path(f"{run_name}.yaml").absolute(), {form.name: section})


def _default_run_name(options: dict[str, Any]) -> str:
    """Name a training after its data file or folder, or else its script. Without either, return "train"."""
    for option in ("data", "script"):
        if type(options.get(option)) is str:
            return Path(options[option]).stem or "train"
    return "train"


def _is_path_or_fraction(value: Any) -> bool:
    """Return True if the value of `data`, `test` or `validation` is a number, a path, or several paths.

    Any other value may contain samples, which must not be written into the settings of a run.
    """
    if type(value) in (list, dict):
        items = value.values() if type(value) is dict else value
        return all(isinstance(item, str | os.PathLike) and os.path.exists(item) for item in items)
    return isinstance(value, str | os.PathLike | int | float)


def _document_options(function: Callable[..., Any], form: Record) -> None:
    """Add each option of `form` to a function's signature and docstring, for `help()` and notebooks."""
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
