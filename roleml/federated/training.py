"""`federated.train`, `evaluate` and `statistics`, which run their options in a simulation or on sites."""

from __future__ import annotations

import inspect
import logging
import os
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any, Unpack, cast

from roleml.core.builders.value_types import Field, Record, without_empty
from roleml.experiments.lifecycle import begin_run
from roleml.experiments.short_form.choices.option_errors import blaming_options
from roleml.experiments.short_form.choices.options import STUDY, TRAINING
from roleml.experiments.validation import validate
from roleml.federated.keyword_arguments import FilePath, StatisticsKeywords, TrainKeywords
from roleml.federated.overview import Overview
from roleml.federated.results import Evaluated, Trained
from roleml.federated.trees_and_statistics import overview_of
from roleml.library.data.common.options import PER_SAMPLE, has_sample_values
from roleml.library.data.common.sample_values import SampleValues
from roleml.library.models.elements import is_instance_by_name
from roleml.library.recorder.progress import PlainDisplay
from roleml.runs.finding import find_folder
from roleml.runs.report.page import write
from roleml.runs.run import Run
from roleml.runs.statistics.result import Statistics
from roleml.shared.cli import in_notebook
from roleml.shared.collections.frozen import DICT_TYPES
from roleml.shared.importing import importing_from
from roleml.shared.named import Named, as_named, as_plain
from roleml.shared.output import fitted, showing_progress
from roleml.shared.signatures import signature_of
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment, Outcome, run
from roleml.simulation.front_end import FrontEnd

if TYPE_CHECKING:
    from roleml.federated.on_sites import HubCall


logger = logging.getLogger("roleml.federated")

#: the options whose values may be samples
_DATA_OPTIONS = ("data", "test", "validation")
#: the documentation of the arguments that `train`, `evaluate` and `statistics` have in common
_COMMON_ARGUMENTS = """\
    output: the folder of the run; by default a new one in `runs/`.
    quiet: print only warnings.
    hub: your invitation to a hub, or its broker's URL. The run then takes place on the hub's sites, and
        `data` is their name for a data set. Ctrl-C ends only the watching: see `attach`.
    sign: with `hub`, your private key, which signs your own code; by default `ROLEML_SIGN`.
    fleet: with `hub`, the keys of the section `fleet`, such as `{"at_least": 3}`.
    purpose: with `hub`, what the run is for. The sites' owners read it before they approve."""


def train(
    model: Any = None,
    data: Any = None,
    *,
    output: FilePath | None = None,
    quiet: bool = False,
    hub: FilePath | None = None,
    sign: FilePath | None = None,
    fleet: Mapping[str, Any] | None = None,
    purpose: str | None = None,
    strict: bool = True,
    **options: Unpack[TrainKeywords],
) -> Trained:
    """Train a model with simulated clients or on real sites, and return the run. The model is not changed.

    Raises:
        ConfigError: an option is invalid, or does not fit the others, the data or the model. Nothing has run.
        HandlerError: the training failed. The error has the lines of your code, and the run has a report.
        CommandError: the run cannot travel to the sites, or they have refused it, or it was stopped.

    Args:
        strict: False to let the run succeed despite a failed handler or unread task of your own roles.
    """
    if options.get("test_only"):
        raise CommandError("'test_only' is for files and the command line; call federated.evaluate instead")
    experiment = experiment_of(model=model, data=data, **options)
    if hub is not None:
        return cast(
            Trained, _hub_call(hub, output, quiet).submit(experiment, sign, fleet, purpose, strict=strict)
        )
    _refuse_without_hub(sign=sign, fleet=fleet, purpose=purpose)
    overview, outcome = _run_experiment(experiment, output, quiet, strict=strict)
    return Trained(overview, outcome)


def evaluate(
    run: FilePath,
    data: Any,
    model: Any = None,
    *,
    output: FilePath | None = None,
    quiet: bool = False,
    hub: FilePath | None = None,
    sign: FilePath | None = None,
    fleet: Mapping[str, Any] | None = None,
    purpose: str | None = None,
    **options: Unpack[TrainKeywords],
) -> Evaluated:
    """Test a finished model on all rows of other data, here or on real sites, without training it.

    The data are preprocessed with the model's stored schema. The errors are those of `train`.

    Args:
        run: the result of `train`, or the folder of a run, its id, or `last`. RoleML runs no code that
            only a folder names, so a folder needs your own `model`, `loss` and `evaluate` again.
    """
    if not isinstance(run, str | os.PathLike):
        raise TypeError(
            f"'run' is a {type(run).__name__}; pass the result of 'train', or the folder of a run. To test "
            "a personal model, score the results of its method 'predict'"
        )
    if options.get("start_from") is not None:
        raise CommandError(
            "'start_from' has no effect on an evaluation, which uses the model of 'run'; remove it"
        )
    arguments = without_empty({**options, "model": model})
    if isinstance(run, Trained):
        arguments = run._model_options | arguments
    experiment = experiment_of(
        **arguments | {"data": data, "start_from": find_folder(run), "test_only": True}
    )
    if hub is not None:
        return cast(Evaluated, _hub_call(hub, output, quiet).submit(experiment, sign, fleet, purpose))
    _refuse_without_hub(sign=sign, fleet=fleet, purpose=purpose)
    overview, outcome = _run_experiment(experiment, output, quiet)
    assert outcome.run is not None
    return Evaluated(outcome.run.folder, outcome.result, overview.summary(outcome), outcome.stored.caveats)


def statistics(
    data: Any,
    *,
    output: FilePath | None = None,
    quiet: bool = False,
    hub: FilePath | None = None,
    sign: FilePath | None = None,
    fleet: Mapping[str, Any] | None = None,
    purpose: str | None = None,
    **options: Unpack[StatisticsKeywords],
) -> Statistics:
    """Describe each column of the tables of simulated clients or real sites, and find those that differ.

    Raises:
        ConfigError: an option is invalid, or the data are not a table. Nothing has run.
        CommandError: the sites have refused the run, or it was stopped.

    Args:
    """
    experiment = experiment_of(STUDY, data=data, **options)
    if hub is not None:
        return cast(Statistics, _hub_call(hub, output, quiet).submit(experiment, sign, fleet, purpose))
    _refuse_without_hub(sign=sign, fleet=fleet, purpose=purpose)
    _, outcome = _run_experiment(experiment, output, quiet)
    assert outcome.run is not None
    return Statistics(outcome.result["statistics"], outcome.run.folder)


def attach(
    number: int,
    model: Any = None,
    *,
    hub: FilePath,
    reader: Any = None,
    loss: Any = None,
    evaluate: Any = None,
    transforms: Any = None,
    output: FilePath | None = None,
    quiet: bool = False,
) -> Trained | Evaluated | Statistics:
    """Watch a submitted run until it ends, download it, and return what its own call would have returned.

    Args:
        number: the number of the run at the hub.
        model: your own model, as you passed it to `train`. See `load` for the models that need none.
        hub: your invitation to the hub, or its broker's URL.
        reader: your own reader, with which the result predicts for a path.
        loss: your own loss, if the training had one. A later test of the result uses it.
        evaluate: your own function for testing, likewise.
        transforms: your own transforms, if the training had any.
        output: the folder for the run; by default `runs/hub-NUMBER-NAME`.
        quiet: print only warnings.

    Raises:
        CommandError: the hub has no such run of yours, or it was refused or stopped.
        HandlerError: the run has failed.
        MissingCodeError: the run needs `model` or `transforms`. It is downloaded all the same.
    """
    code = without_empty(
        {"model": model, "reader": reader, "loss": loss, "evaluate": evaluate, "transforms": transforms}
    )
    return _hub_call(hub, output, quiet).attach(number, code)


def _hub_call(hub: object, output: FilePath | None, quiet: bool) -> HubCall:
    """Return the object that submits or watches a run, after checking the argument `hub`."""
    from roleml.federated.on_sites import HubCall  # a simulation starts faster without it

    if not hub or not isinstance(hub, str | os.PathLike):
        raise CommandError(f"'hub' is {hub!r}; write the path of your invitation, or the broker's URL")
    return HubCall(os.fspath(hub), None if output is None else Path(output), quiet)


def _refuse_without_hub(**arguments: Any) -> None:
    """Raise CommandError if a simulation has got one of these arguments, which are for real sites."""
    for name in without_empty(arguments):
        raise CommandError(f"{name!r} has no effect on a simulation; add 'hub', or remove it")


def _run_experiment(
    experiment: Experiment, output: str | os.PathLike[str] | None, quiet: bool, *, strict: bool = True
) -> tuple[Overview, Outcome]:
    """Validate and simulate an experiment, and print a summary before and after it.

    The HTML report is written even if the run fails.

    Args:
        output: the run folder, or None for a new one in `runs/`.
        quiet: print only warnings.
        strict: see `train`.
    """
    front_end = _PythonFrontEnd(None if output is None else Path(output), quiet=quiet, strict=strict)
    try:
        with importing_from([experiment.path.parent]):  # else each step would search the folder again
            overview, outcome = front_end.simulate(experiment)
    except BaseException as error:
        if front_end.run is None:
            raise
        write(front_end.run.folder)
        if not isinstance(error, KeyboardInterrupt):
            raise
        if front_end.interruption_hint:
            print(front_end.interruption_hint, file=sys.stderr)  # noqa: T201  # for people, unlike the log
        raise error.with_traceback(None) from None  # its frames only show this thread waiting
    if quiet:
        for caveat in overview.new_caveats(outcome):
            logger.warning("%s", caveat)
    else:
        front_end.say(overview.summary(outcome))
    return overview, outcome


class _PythonFrontEnd(FrontEnd[Overview]):
    """A simulation that a program or a notebook has started."""

    def __init__(self, folder: Path | None, *, quiet: bool, strict: bool) -> None:
        super().__init__(quiet=quiet)
        self._is_strict = strict
        self._folder = folder
        #: the advice on how to continue a training after Ctrl-C
        self.interruption_hint = ""

    def validate(self, experiment: Experiment) -> Overview:
        with showing_progress(not self.quiet):
            validated = validate(experiment, self._folder)
        overview = overview_of(validated, self._folder)
        if not (validated.plan.is_study or validated.plan.options.test_only):
            self.interruption_hint = overview.interruption_hint()
        return overview

    def begin(self, experiment: Experiment) -> Run:
        record = begin_run(experiment, self._folder)
        if record.earlier is not None:
            self.say(f"the earlier run in {self._folder} was moved to {record.earlier}")
        return record

    def launch(self, experiment: Experiment) -> Outcome:
        display = _choose_display(self.quiet)
        if display is not None:
            experiment = experiment.quieter()
        return run(experiment, record=self.run, on_progress=display, strict=self._is_strict)

    def say(self, text: str) -> None:
        if not self.quiet:
            print(fitted(text, sys.stdout), flush=True)  # noqa: T201  # for people, unlike the log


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
        elif name in PER_SAMPLE and has_sample_values(value):
            section[name] = _named_sample_values(form, name, value)
        elif name == "device" and is_instance_by_name(value, "torch", "device"):
            section[name] = str(value)
        else:
            section[name] = as_plain(value)
    run_name = STUDY.name if form is STUDY else _default_run_name(section)
    if section.get("test_only"):
        run_name = "test" if run_name == "train" else f"{run_name}-test"
    return Experiment(Path(f"{run_name}.yaml").absolute(), {form.name: section})


def _named_sample_values(form: Record, option: str, array: Any) -> Named:
    """Return the array of `by` or `group` under a name with its checksum, which is all that a run stores."""
    with blaming_options({form.name: {option: array}}, Path(), None):
        values = SampleValues.of(option, array)
    return Named(str(values), values)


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
    if type(value) in (list, *DICT_TYPES):
        items = value.values() if type(value) in DICT_TYPES else value
        return all(isinstance(item, str | os.PathLike) and os.path.exists(item) for item in items)
    return isinstance(value, str | os.PathLike | int | float)


def _document_options(function: Callable[..., Any], fields: Mapping[str, Field]) -> None:
    """Add each option in `fields` to a function's signature and docstring, for `help()` and notebooks."""
    signature = signature_of(function)
    parameters = list(signature.parameters.values())[:-1]
    for name, field in fields.items():
        if name not in signature.parameters:
            parameters.append(inspect.Parameter(name, inspect.Parameter.KEYWORD_ONLY, default=field.default))
    vars(function)["__signature__"] = signature.replace(parameters=parameters)
    function.__annotations__["options"] = "Any"  # `get_type_hints` could not evaluate `Unpack`
    lines = (f"    {name}: {field.description}." for name, field in fields.items())
    function.__doc__ = "\n".join([inspect.getdoc(function) or "", _COMMON_ARGUMENTS, *lines])


def _options_of_tests() -> dict[str, Field]:
    """Return the options of `train` that `evaluate` uses too, without those that it sets itself."""
    return {
        name: field
        for name, field in TRAINING.fields.items()
        if field.option.is_used_in_tests and name not in ("start_from", "test_only")
    }


_document_options(train, TRAINING.fields)
_document_options(evaluate, _options_of_tests())
_document_options(statistics, STUDY.fields)
