"""The console summaries of a training: its setup before the run, and its result afterwards.

A summary is a table of lines, each with a label and a text, such as `("clients", "10, with their own data")`.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence, Sized
from contextlib import AbstractContextManager
from dataclasses import replace
from functools import cached_property, partial
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.core.advisories import advisory
from roleml.core.ending import first_failures
from roleml.experiments.device_profiles import describe_device, has_visible_outages
from roleml.experiments.experiment import Experiment
from roleml.experiments.lifecycle import add_to_result
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.choices.schedules import describe_schedule
from roleml.experiments.short_form.compiling.description import ModelDescription
from roleml.experiments.short_form.looking.models import trial_of
from roleml.experiments.short_form.looking.stack import suggested_stack
from roleml.experiments.short_form.looking.task_choice import task_notes
from roleml.experiments.short_form.looking.tested_model import tested_model
from roleml.experiments.validation import Validated, validate
from roleml.federated.loading import description_in
from roleml.federated.series_files import SeriesFiles
from roleml.federated.series_scores import SeriesFindings
from roleml.library.architectures.serverless import Serverless
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.conductor.clients import ClientNames
from roleml.library.data.baseline import absent_classes, baseline_of, rare_classes
from roleml.library.data.common.positive_class import positive_class_note
from roleml.library.data.common.shown_warnings import not_warning
from roleml.library.data.common.strings import some
from roleml.library.data.data import Data
from roleml.library.data.series_data import SeriesData
from roleml.library.external_validation.caveats import caveats_of_clients
from roleml.library.frameworks.input_scaling import STANDARDISED, standardised_columns
from roleml.library.frameworks.remarks import guess_notes, target_scaling_notes
from roleml.library.frameworks.scikit_learn.options import UNTIL_CONVERGED
from roleml.library.frameworks.trial import Trial
from roleml.library.models.arrays import leaves
from roleml.library.models.device_facts import device_lines
from roleml.library.models.entries import Entries
from roleml.library.models.files import load_params, model_file
from roleml.library.models.parameters import size_of
from roleml.library.prediction.client_weights import clients_file, stored_clients
from roleml.library.prediction.saved import needs_model
from roleml.library.rounds.clients.participation import Participation
from roleml.library.rounds.metrics import CLIENTS
from roleml.library.scoring.tally import Tally
from roleml.library.trees.forest import Forest
from roleml.library.updates.noise import Noise
from roleml.library.updates.pipeline import read_steps
from roleml.runs.baseline_guard import caveats_against_baseline
from roleml.runs.baseline_lines import baseline_of_data
from roleml.runs.compare.differences import format_setting
from roleml.runs.compare.quorums import can_be_absent, describe_quorum
from roleml.runs.folder import PAGE, PREDICTOR, RUNS
from roleml.runs.notes import Line, RunNotes
from roleml.runs.reading.scores import Basis, Scores
from roleml.runs.result_lines import as_table, cost_lines, format_scores, score_lines
from roleml.shared.importing import importing_from
from roleml.shared.named import UNSAVED, Named
from roleml.shared.paths import exists, relative_path
from roleml.shared.running_passes import WaitingMeter
from roleml.shared.shell import join_words, quote_word, split_command, with_variable
from roleml.shared.units import counted, size
from roleml.simulation.worker_processes.auto import (
    useful_workers,
    would_workers_pay,
    would_workers_speed_up_fit,
)

#: The summary suggests a faster way after a run of at least this time.
SLOW_S = 5.0
#: For a shorter time of reading, the start of workers would not pay.
LONG_READING_S = 1.0
_REAL_ACTORS_WAIT = (
    "rounds continue without offline devices; real actors with checkpoints would wait for them, unless "
    "'wait_for_lost' is false"
)
_PUBLISHED_NAMES = {
    name.lower(): name
    for name in "FedAvg FedAvgM FedProx SCAFFOLD FedNova FedBN Ditto FedAdam FedYogi FedAdagrad".split()
}
#: the options that the line `method` mentions if they are set, each in words with a place for its value
_OPTION_WORDS = {
    "precision": "{} precision",
    "accumulate": "gradients accumulated over {} batches",
    "max_grad_norm": "gradients clipped to norm {}",
    "merger": "aggregation by {}",
    "enough": "a round ends after {}",
    "at_least": "a round needs at least {}",
    "deadline_s": "a deadline of {} s per round",
    "max_seconds": "a time limit of {} s",
}
_NOT_COVERED_FOR_CLIENTS = (
    "not covered by DP: the scores that the server computes on its held-out data, and the preprocessing "
    "statistics"
)
_CANNOT_PREDICT = "the shared model alone cannot predict, since the clients keep part of it"


class Overview:
    """The writer of the summaries that `federated.train` and `roleml train` print before and after a run."""

    def __init__(self, experiment: Validated | Experiment, output: Path | None = None) -> None:
        """Validate the experiment if necessary, and prepare the summary of its setup in `understood`.

        `output` is the run folder, if the user has chosen one.
        """
        if isinstance(experiment, Validated):
            validated = experiment
        else:
            validated = validate(experiment, output)
        self.experiment = validated.experiment
        self.plan = validated.plan
        self.model = validated.model
        description = self.experiment.description
        self._method = description.method
        self._model = description.model or ModelDescription({}, None)
        self._validated = validated
        self._output = output
        self._resumable = "checkpoint" in self.experiment.actor
        self.partial = validated.partial
        """True if the clients keep a part of the model."""
        with importing_from([self.plan.folder]):
            self.before = self._test_pretrained()
            """The metrics of a pretrained model on the test set, before training."""
            self._lines = list(self._setup_lines())
        self.experiment = self.experiment.with_notes(self._lines)
        self.understood = as_table(self._lines)
        """The data, the clients, the model and the rounds, as a text."""
        self._printed_warnings: list[str] = []
        self._series_lines: list[Line] = []
        self._series_findings = SeriesFindings({}, (), ())
        self.verbose = False
        """True if the final summary has all hints, such as how to compare the run with others."""
        self.warnings_on_screen: Collection[str] = ()
        """The warnings that were logged where the final summary appears. Only a slow run repeats them."""
        self._processor_s_before = time.process_time()
        self.__waiting = WaitingMeter()
        self.__per_class_by_folder: dict[Path, Any] = {}

    def told(self) -> AbstractContextManager[None]:
        """Return a context manager that silences the data warnings which the setup summary contains.

        Use it around the run after printing `understood`. The final summary then omits these warnings too.
        """
        self._printed_warnings = [text for label, text in self._lines if label == "warning"]
        return not_warning(self._printed_warnings)

    def interruption_hint(self) -> str:
        """Return a line that tells a caller in Python how to continue after Ctrl-C."""
        if self._resumable:
            return "interrupted; the same call with resume=True continues from the last checkpoint"
        return "interrupted; only a run with the option 'checkpoint' can be resumed"

    def trained(self, folder: Path) -> Any:
        """Load the weights that a run has saved in its folder into `self.model`, and return that model."""
        load_params(self.model, model_file(folder))
        return self.model

    def _test_pretrained(self) -> dict[str, Any]:
        """Return a language model's test metrics before fine-tuning, or {} without text to test on."""
        data = self.plan.data
        if data is None or self.model is None or not self.plan.options.model or data.schema.task != "text":
            return {}
        if data.size("test"):
            metrics: dict[str, Any] = self.model.test(data.silenced().batches("test"))
            return metrics
        return {}

    def _setup_lines(self) -> Iterator[Line]:
        """Yield all lines of the summary before a run: data, model, rounds, devices, notes and warnings."""
        yield from (line for line in self._data_lines() if line[1] not in self._validated.warnings)
        yield from self._training_lines()
        yield from self._accelerator_lines()
        yield from self._device_lines()
        yield from self._target_scaling_notes()
        overridden = self.experiment.overridden_roles
        if overridden:
            yield "note", f"'roles' changes {' and '.join(overridden)}; 'roleml show' prints the result"
        yield from (
            ("warning", text) for text in (*self._validated.check_warnings, *self._validated.warnings)
        )

    def _accelerator_lines(self) -> Iterator[Line]:
        """Yield the device on which the model computes, unless sites or a script choose their own."""
        options = self.plan.options
        if self.plan.data is not None and not options.script:
            yield from device_lines(self.model, options.device, options.workers)

    def _device_lines(self) -> Iterator[Line]:
        """Yield a summary line about simulated devices and the virtual clock, if the run uses either."""
        devices = self.experiment.devices
        clock = f"on the {self.experiment.clock} clock"
        if self.experiment.clock == "virtual":
            clock += ", so delays take no real time"
        name_of = self.experiment.notes.name_of
        parts: list[str] = []
        for pattern, entry in devices.items():
            names = "|".join(map(name_of, pattern.split("|")))
            if pattern == ClientNames.ALL:
                names = "other clients" if parts else "clients"
            parts.append(f"{names}: {describe_device(entry)}")
        if len(parts) > 3:
            parts[2:] = [f"{len(parts) - 2} more patterns"]
        if devices or self.experiment.clock != "real":
            yield "devices", "; ".join([*(parts or ["without delays"]), clock])

    def _target_scaling_notes(self) -> Iterator[Line]:
        """Yield a note on whether a regression's target is standardised, if the user left that to RoleML."""
        if self.plan.options.model is not None:
            choice = self._model.choice
            notes = target_scaling_notes(trial_of(self.plan), choice.framework, choice.arguments, self.model)
            yield from (("note", text) for text in notes)

    def warn(self) -> None:
        """Log the validation's warnings. A quiet run calls this instead of printing the setup summary."""
        self._validated.log_warnings()

    def new_caveats(self, outcome: Outcome) -> list[Caveat]:
        """Return the caveats of a finished run, except those that were warnings before it."""
        return [caveat for caveat in outcome.stored.caveats if str(caveat) not in self._validated.warnings]

    def _data_lines(self) -> Iterator[Line]:
        """Yield the summary lines that describe the dataset and its division among the clients."""
        plan = self.plan
        if plan.data is None:
            yield "clients", f"{plan.clients}, with their own data"
            return
        (_, first_text), *other_lines = plan.data.describe()
        label = plan.options.data if type(plan.options.data) is str else "data"
        yield label, first_text
        yield from other_lines
        yield from (("note", note) for note in task_notes(plan))
        has_classes = plan.schema.task == "classification" and not plan.is_study
        if has_classes and (note := positive_class_note(plan.schema.classes)):
            yield "note", note
        if plan.options.of == "records":
            yield from (("note", note) for note in plan.data.source.notes_for_records())

    def _training_lines(self) -> Iterator[Line]:
        """Yield the summary lines about the model, architecture, rounds, update compression and privacy."""
        plan = self.plan
        options = self.plan.options
        if options.script:
            yield options.script, "runs in a process for each client"
        if options.model:
            trial = trial_of(plan)
            choice = self._model.choice
            yield _display_name(options.model), ", ".join(self._model_facts(trial))
            if standardised_columns(trial):
                if trial.schema.reconstructs:
                    yield (
                        "inputs",
                        "each client standardises the numeric columns with its local statistics",
                    )
                elif options.model == "mlp":  # it has no expectations
                    yield "inputs", "the numeric columns are standardised"
                else:
                    yield "note", STANDARDISED
            for text in guess_notes(trial, choice.framework, choice.arguments, self.model):
                yield "note", text
        line = self._describe_architecture()
        if line:
            yield _display_name(options.architecture), line
        yield "method", self._describe_rounds()
        yield from self._quorum_lines()
        if self._method.updates:
            yield "updates", _describe_steps(self._method.updates)
        if self._method.downloads:
            yield "downloads", _describe_steps(self._method.downloads)
        yield from self._privacy_lines()

    def _privacy_lines(self) -> Iterator[Line]:
        """Yield the kind of differential privacy with its budget, and notes on its limits."""
        plan = self.plan
        options = plan.options
        noise = next(
            (step.arguments for step in read_steps(self._method.updates or ()) if step.cls is Noise), None
        )
        if options.of == "records":
            budget = f"epsilon {options.epsilon:g} and delta {options.delta:g}"
            yield "privacy", f"record-level DP (DP-SGD) for the training set, with {budget}"
            yield (
                "note",
                "not covered by DP: the validation and test sets, and the preprocessing statistics",
            )
        elif noise is not None:
            epsilon = f"epsilon {noise['epsilon']:g}" if noise["epsilon"] else "an unlimited epsilon"
            yield "privacy", f"client-level DP, with {epsilon} and delta {noise['delta']:g}"
            if plan.data is not None:
                yield "note", _NOT_COVERED_FOR_CLIENTS
            if options.epsilon and plan.clients < 100:
                yield (
                    "note",
                    "client-level DP adds so much noise that models learn little with fewer than 100 clients",
                )

    def _quorum_lines(self) -> Iterator[Line]:
        """Yield the quorum in force if clients can be absent, and a note if real actors would wait longer."""
        options = self.plan.options
        devices = self.experiment.devices
        participation = Participation.from_options(vars(options))
        shape = self.experiment.description.round_shape
        quorum = describe_quorum(participation, shape, with_enough=False)  # the method's line has it
        if quorum and can_be_absent(participation, devices):
            if {"merger", "secure-sum"} & self.plan.require_choices().features:
                quorum += ", or more if the 'merger' or secure aggregation needs more"
            yield "quorum", f"each round needs updates from {quorum}"
        would_wait = self._resumable and options.wait_for_lost is None and shape != "turns"
        if would_wait and has_visible_outages(devices):
            yield "note", _REAL_ACTORS_WAIT

    def _describe_architecture(self) -> str:
        """Return what the architecture says about itself. A plain server needs no line, so it gets ""."""
        line = self.experiment.description.architecture
        if line or self.plan.require_choices().architecture.round_shape() == "star":
            return line
        return "your custom architecture"

    def _describe_rounds(self) -> str:
        """Return a text such as "10 rounds of FedAvg, all clients, 1 local epoch"."""
        options = self.plan.options
        text = counted(self._method.rounds or options.rounds, "round")
        solves = options.model and self._model.choice.framework.solves(self._model.choice.arguments)
        if options.patience or options.max_seconds or solves == UNTIL_CONVERGED:
            text = f"up to {text}"
        if "algorithm" in self.plan.given or not self._describe_architecture():
            algorithm = _display_name(options.algorithm)
            text += f" of {_PUBLISHED_NAMES.get(algorithm, algorithm)}"
        per_round = self._method.clients
        architecture = self.plan.require_choices().architecture
        takes_turns = architecture.round_shape() == "turns"
        if takes_turns and isinstance(architecture, Serverless):
            text += ", as many updates per round as there are peers"
        elif takes_turns:
            text += ", without waiting for slow clients"
        elif isinstance(per_round, int):
            text += f", {counted(per_round, 'client')} per round"
        elif per_round == 1:
            text += ", all clients"
        else:
            text += f", {100 * (per_round or 0):g}% of the clients per round"
        if isinstance(self.plan.epochs, list):
            text += (
                f", {describe_schedule(self.plan.epochs)} local epochs{self._listed_rounds(self.plan.epochs)}"
            )
        elif options.local_steps:
            text += f", {counted(options.local_steps, 'local step')}"
        elif not options.script:
            text += f", {counted(options.epochs, 'local epoch')}"
        if self.plan.rates:
            text += f"; lr from {describe_schedule(self.plan.rates)}{self._listed_rounds(self.plan.rates)}"
        if options.reset_optimizer:
            text += "; a new optimiser in each round"
        for name, words in _OPTION_WORDS.items():
            value = getattr(options, name)
            if value is not None:
                describe = _describe_updates if name in ("enough", "at_least") else format_setting
                text += f"; {words.format(describe(value))}"
        if solves == UNTIL_CONVERGED:
            text += "; the run ends when the weights have converged"
        elif solves:
            text += "; the last model is the result"
        elif self._method.metric:
            text += f"; {self._describe_selection(self._method.metric)}"
        return text

    def _describe_selection(self, metric: str) -> str:
        """Return a text such as "best model by validation accuracy"."""
        owner = "the clients' " if metric.startswith(CLIENTS) else ""
        return f"best model by {owner}validation {metric.removeprefix(CLIENTS)}"

    def _listed_rounds(self, schedule: Sized) -> str:
        """Return " in the first 1,000 rounds" if the values of a long schedule are only listed for these."""
        if len(schedule) < self.plan.options.rounds:
            return f" in the first {len(schedule):,} rounds"
        return ""

    def _model_facts(self, trial: Trial) -> Iterator[str]:
        """Yield short phrases about the model: its parameter count, optimiser, batch size and loss."""
        options = self.plan.options
        params = self.model.get_params()
        if isinstance(params, Mapping):
            trained = Entries.of(self.model).trained(params)
        else:
            trained = params
        trained_count = sum(math.prod(getattr(tensor, "shape", ())) for tensor in leaves(trained))
        if getattr(self.model, "skip_frozen", False):
            total = sum(tensor.numel() for tensor in self.model.module.parameters())
            yield f"{trained_count:,} of {total:,} parameters are trained and sent ({size(size_of(params))})"
            if options.fit and trained_count < total:
                yield "plus any frozen ones that training changes"
        else:
            yield f"{trained_count:,} parameters"
        if options.script:
            return
        if options.fit:
            yield f"trained by {_display_name(options.fit)}"
        if options.evaluate:
            yield f"evaluated by {_display_name(options.evaluate)}"
        batches = f"batches of {self.plan.assumed.get('batch_size', options.batch_size)}"
        choice = self._model.choice
        yield from choice.framework.describe_training(trial, choice.arguments, self.model, batches)

    def summary(self, outcome: Outcome, command: str | None = None) -> str:
        """Return the text to print after a run: its scores, its cost, and the next steps.

        `command` is the command line that started the run, from which follow-up commands are built. It is
        None for a call from Python.
        """
        return as_table([*self._result_lines(outcome), *self._next_step_lines(outcome, command)])

    def store_notes(self, outcome: Outcome) -> None:
        """Add to the run's folder what only the data tell about its result. Call this before it is read."""
        assert outcome.run is not None
        folder = outcome.run.folder
        scores = Scores.of(outcome.result)
        self._measure_series(outcome, self._tested_split(scores))
        findings = self._series_findings
        if findings.scores:
            add_to_result(outcome, findings.scores)
        lines = [*self._pretrained_lines(), *self._baseline_lines(scores, folder)]
        lines += [*findings.lines, *self._series_lines]
        if self.partial:
            lines.append(("note", _CANNOT_PREDICT))
        notes = RunNotes.read(folder).with_lines(lines)
        notes = notes.with_caveats([*self._data_caveats(scores), *findings.caveats])
        if self.plan.data is not None and self._model.file is not None:
            notes = replace(notes, classes=self._class_names(self.plan.data, folder))
        notes.write(folder)

    def _measure_series(self, outcome: Outcome, split: str | None) -> None:
        """Store the clients' thresholds or some forecasts, and keep what the summary says about them."""
        assert outcome.run is not None
        folder = outcome.run.folder
        data = self.plan.data
        if not isinstance(data, SeriesData) or not data.schema.target_shape or not exists(folder / PREDICTOR):
            return
        with importing_from([self.plan.folder]):
            files = SeriesFiles(self.model, data, folder, is_partial=self.partial)
            self._series_lines = files.write()
        if self._known_data is None or split is None:
            return
        if data.schema.reconstructs:
            self._series_findings = SeriesFindings.of_flags(files.flag_terms, outcome.result)
        else:
            self._series_findings = SeriesFindings.of_forecast(data, split, outcome.result)

    def _result_lines(self, outcome: Outcome) -> Iterator[Line]:
        """Yield the lines of the final summary with the scores, baselines, privacy budget and cost."""
        result = outcome.stored.result
        data = self._known_data
        yield from self._pretrained_lines()
        yield from score_lines(
            result,
            [*self._baseline_lines(result.scores, outcome.stored.folder), *self._series_findings.lines],
            has_held_out_clients=data is not None and bool(data.parts.held_out),
        )
        yield from self._series_lines
        yield from self._cost_lines(outcome)

    @property
    def _known_data(self) -> Data | None:
        """The data of the run, unless roles were overridden, which may have other data."""
        return None if self.experiment.overridden_roles else self.plan.data

    def _tested_split(self, scores: Scores) -> str | None:
        """Return the split behind the headline scores, or None if scripts have chosen their own samples."""
        basis = scores.basis
        if basis is None or (self.plan.options.script and basis == Basis(None, "clients")):
            return None
        return basis.part or "test"

    def _pretrained_lines(self) -> Iterator[Line]:
        """Yield a summary line with the scores before the training, if the model was tested then."""
        if self.before:
            yield "before", f"{format_scores(Scores.of(self.before))} on the test set, before training"

    def _baseline_lines(self, scores: Scores, folder: Path) -> Iterator[Line]:
        """Yield the summary lines with the scores of a constant prediction, and those of rare classes."""
        data = self._known_data
        split = self._tested_split(scores)
        if data is not None and split is not None:
            yield from baseline_of_data(data, split, self.model)
            yield from self._rare_class_lines(data, split, folder, scores.headline.per_class.get("per_class"))

    def _data_caveats(self, scores: Scores) -> Iterator[Caveat]:
        """Yield the caveats that follow from its data, and not from its record."""
        data = self._known_data
        split = self._tested_split(scores)
        if data is None or split is None:
            return
        if self.plan.options.test_only:
            stored = tested_model(self.plan)
            yield from caveats_of_clients(data, Forest.load(stored.file).problem if stored.is_trees else None)
            return
        if self.plan.has("test") and self.plan.changes_test:
            yield Caveat(CaveatKind.MAY_TEST_ON_TRAINED_ROWS)
        absent = absent_classes(data, split)
        if absent and not scores.headline.classes_without_samples():  # else the reader finds them
            yield Caveat(CaveatKind.CLASSES_NOT_TESTED, absent)
        baseline = baseline_of(data, split, self.model)
        if baseline is not None:
            yield from caveats_against_baseline(scores.headline, baseline.scores, data.size(split))

    @advisory("the rare classes")
    def _rare_class_lines(self, data: Data, split: str, folder: Path, per_class: Any) -> Iterator[Line]:
        """Yield a summary line with recall, precision and F1 for each of up to three rare classes.

        Args:
            split: "validation" or "test".
            per_class: the scores of each class from the run's result. If None, the saved model is evaluated.
        """
        rare = list(rare_classes(data).items())[:3]
        if not rare:
            return
        if per_class is None and folder not in self.__per_class_by_folder:
            self.__per_class_by_folder[folder] = self._measure_per_class(data, split, folder)
        scores = per_class or self.__per_class_by_folder.get(folder)
        classes = self._class_names(data, folder)
        for name, share in rare:
            text = f"{name!r} is {100 * share:.2g}% of the training {data.source.noun}"
            if not scores or name not in classes:
                yield "rare class", f"{text}; for its recall, add 'scores: [per_class]'"
                continue
            index = classes.index(name)
            count = scores["samples"][index]
            if count:
                class_scores = {score: float(scores[score][index]) for score in ("recall", "precision", "f1")}
                text += f": {format_scores(Scores.of(class_scores))}"
                yield "rare class", f"{text}, with {count:,} of them in the {split} set"
            else:
                yield "rare class", f"{text}, and the {split} set has none of them"

    def _class_names(self, data: Data, folder: Path) -> list[str]:
        """Return the class names in the order of the model's outputs. Subclasses read the run `folder`."""
        return data.schema.classes

    def _measure_per_class(self, data: Data, split: str, folder: Path) -> Any:
        """Evaluate the model saved in `folder` on the validation or test split, and score each class.

        Return None if the model gives no class scores, or if the run's result is from the clients' own
        models.
        """
        if self.partial or str(self._method.metric).startswith(CLIENTS) or self.plan.options.model is None:
            return None  # the result is that of the clients' own models
        if not getattr(self.model, "has_scores", True):
            return None
        with importing_from([self.plan.folder]), rng_state.seeded("test"):
            try:
                return (
                    Tally(["per_class"])
                    .count(self.trained(folder), data.silenced().batches(split))
                    .scores()["per_class"]
                )
            except ValueError:  # such as a model of the user's without probabilities
                return None

    def _cost_lines(self, outcome: Outcome) -> Iterator[Line]:
        """Yield the summary lines with the bytes sent, the duration, and up to five warnings of the run."""
        yield from cost_lines(outcome.stored.result.cost)
        if outcome.workers_note:
            yield "workers", outcome.workers_note
        if outcome.why_separate and (self.verbose or _is_slow(outcome)):
            yield (
                "actors",
                f"each client was simulated as a separate actor (node), since {outcome.why_separate}; that "
                "takes longer, but does not affect the results",
            )
        yield from (("failure", text) for text in first_failures(outcome.failures))
        shown = {*self._printed_warnings, *(() if _is_slow(outcome) else self.warnings_on_screen)}
        new_warnings = [text for text in outcome.warnings if text not in shown]
        yield from (("warning", text) for text in new_warnings[:5])

    def _next_step_lines(self, outcome: Outcome, command: str | None) -> Iterator[Line]:
        """Yield the summary lines with the report, the model file, and how to predict, continue and compare.

        `command` is the command line that started the run, or None for a call from Python.
        """
        assert outcome.run is not None
        folder = relative_path(outcome.run.folder)
        options = self.plan.options
        if folder.startswith(os.pardir):
            folder = str(outcome.run.folder)
        yield "report", os.path.join(folder, PAGE)
        model_path = str(self._model.file).replace("$run/", f"$run{os.sep}").replace("$run", folder)
        yield "model", model_path
        clients = list(stored_clients(outcome.run.folder, self.experiment.notes.clients))
        is_personal = self._validated.has_personal_models or outcome.stored.digest.personal_round is not None
        if clients:
            yield "per client", f"{clients_file(Path(folder))} (the models of {some(clients, 3)})"
        elif self._validated.has_personal_models and self._has_noise():
            yield "note", "the run stores no personal models, since DP would not cover them"
        if self.partial:
            yield "note", _CANNOT_PREDICT
        if clients or not self.partial:
            client = clients[0] if clients and is_personal else None
            hint = self._prediction_hint(outcome.run.folder, folder, command is None, client)
            if hint is not None:
                yield "predict", hint
        to_continue: dict[str, Any]
        if self._resumable:
            to_continue = {"resume": True, "rounds": 2 * (self._method.rounds or options.rounds)}
        else:
            to_continue = {"start_from": model_path}
            if self._output:
                to_continue["output"] = f"{folder}-more"
        result = outcome.stored.result
        may_improve = result.chosen_round in (None, result.last_step)
        has_budget = bool(options.epsilon)  # more rounds would exceed it
        if not has_budget and (may_improve or self._resumable or self.verbose):
            yield "continue", _command_with_options(command, to_continue)
            if clients and not self._resumable and is_personal:
                yield (
                    "note",
                    "with 'start_from', personal models would restart from scratch; a 'checkpoint' keeps "
                    "them",
                )
        yield from self._speed_lines(outcome, command)
        if self.verbose:
            others = str(RUNS) if Path(folder).parent == RUNS else f"{quote_word(folder)} OTHER_RUN"
            yield "compare", f"roleml compare {others}"

    @advisory("ways to speed up the run")
    def _speed_lines(self, outcome: Outcome, command: str | None) -> Iterator[Line]:
        """Yield the summary lines with options that would make the run faster."""
        if _is_slow(outcome):
            stack = self._suggested_stack
            if stack:
                yield (
                    "faster",
                    f"{_command_with_options(command, {'stack': stack})}; the result differs by rounding",
                )
        processor_s = time.process_time() - self._processor_s_before
        loader_workers = self._suggested_loader_workers(outcome)
        if self._has_mostly_reread_streams():
            suggestion = _command_with_options(command, {"reread_streams": False})
            yield "note", f"most of the training time went into rereading unchanged streams; try {suggestion}"
        elif loader_workers:
            suggestion = _command_with_options(command, {"loader_workers": loader_workers})
            yield "faster", f"{suggestion}; the run mostly waited for its data"
        elif self.plan.options.fit and would_workers_speed_up_fit(
            self.experiment, outcome.seconds, processor_s
        ):
            with_workers = _command_with_options(command, {"workers": useful_workers(self.experiment)})
            yield "faster", f"{with_workers}; a process calls 'fit' for one client at a time"
        elif would_workers_pay(self.experiment, outcome.seconds, processor_s):
            yield "faster", f"{_command_with_options(command, {'workers': 'auto'})}; most cores were idle"

    def _has_mostly_reread_streams(self) -> bool:
        data = self._known_data
        has_stored_streams = data is not None and getattr(data.source, "has_restartable_streams", False)
        return has_stored_streams and self.__waiting.has_mostly_waited(LONG_READING_S)

    def _suggested_loader_workers(self, outcome: Outcome) -> int | None:
        """Return a value for `loader_workers` if the run has read items itself for most of its time."""
        data = self._known_data
        if data is None or not self.__waiting.has_mostly_waited(max(LONG_READING_S, outcome.seconds / 2)):
            return None
        if data.source.is_streamed:
            return None
        return min(max(os.cpu_count() or 1, 2), 4)

    @cached_property
    def _suggested_stack(self) -> int | None:
        """The number of clients' models to train as one computation (the option `stack`) to save time.

        It is None if the run already does that, cannot do it, or would not become faster.
        """
        experiment = self.experiment
        selected = self._method.clients or 1.0
        has_actors = experiment.devices or experiment.separate_actors
        if experiment.stack > 1 or has_actors or experiment.overridden_roles:
            return None
        if isinstance(selected, int):
            per_round = selected
        else:
            per_round = round(selected * self.plan.clients)
        with importing_from([self.plan.folder]):
            workers = experiment.workers
            if experiment.has_auto_workers:
                workers = useful_workers(experiment)
            return suggested_stack(self.plan, self.model, min(per_round, self.plan.clients) // workers)

    def _has_noise(self) -> bool:
        with importing_from([self.plan.folder]):
            return any(step.cls.private for step in read_steps(self._method.updates or ()))

    def _prediction_hint(
        self, folder: Path, shown_folder: str, in_python: bool, client: str | None = None
    ) -> str | None:
        """Return the Python call or shell command that makes predictions with the model in a run folder.

        `shown_folder` is the folder's path as the user should type it. Return None for a model that only
        continues texts, and for a run without `predictor.json`.
        """
        if not exists(folder / PREDICTOR):
            return None
        description = description_in(folder)
        schema = description.get("schema", {})
        if schema.get("task") == "text" and not schema.get("conversations"):
            return None
        model = needs_model(description)
        if in_python:
            arguments = repr(shown_folder) + (", model" if model else "")
            if client:
                arguments += f", client={client!r}"
            return f"later, federated.load({arguments}).predict(samples)"
        words = ["roleml", "predict", shown_folder, "NEW_DATA"]
        if client:
            words += ["--client", client]
        if model:
            words += ["--model", model]
        line = join_words(words)
        import_folder = relative_path(self.plan.folder)
        if model and import_folder != os.curdir:
            return with_variable("PYTHONPATH", import_folder, line)
        return line


def rounds_of(outcome: Outcome) -> list[dict[str, Any]]:
    """Return a dictionary for each round, with `round` (from 1) and the coordinator's numeric metrics."""
    return rounds_in(outcome.metrics)


def rounds_in(rows: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the `rounds_of` a run, given the rows of its record."""
    rounds = []
    for entry in rows:
        if entry["role"] != "coordinator" or "seconds" not in entry:
            continue
        numbers = {name: value for name, value in entry.items() if isinstance(value, int | float)}
        metrics = {name: value for name, value in numbers.items() if name not in ("time", "step")}
        rounds.append({"round": entry["step"], **metrics})
    return rounds


def _describe_updates(amount: float) -> str:
    """Return a value of `enough` or `at_least` in words: "3 updates", or "50% of the updates"."""
    return counted(amount, "update") if isinstance(amount, int) else f"{100 * amount:g}% of the updates"


def _describe_steps(steps: Sequence[Any]) -> str:
    """Return the steps of `updates` or `downloads` in words."""
    return ", then ".join(step.description for step in read_steps(steps))


def _is_slow(outcome: Outcome) -> bool:
    """Return True if a run took so much real time that hints on its speed are worth a line."""
    return (outcome.real_seconds or outcome.seconds) >= SLOW_S


def _command_with_options(command: str | None, options: Mapping[str, Any]) -> str:
    """Return a command line with these options added or replaced, to suggest it to the user.

    If `command` is None, return advice for Python, such as "the same call with rounds=20".
    """
    if command is None:
        return "the same call with " + ", ".join(f"{name}={value!r}" for name, value in options.items())
    words = split_command(command)
    for name, value in options.items():
        flag = f"--{name.replace('_', '-')}"
        if value is True:
            if flag not in words:
                words.append(flag)
        elif name == "output" or command.startswith("roleml train"):
            spellings = (flag, "-o") if name == "output" else (flag,)
            words = [*_remove_flags(words, spellings), flag, str(value)]
        else:
            words = [*_remove_flags(words, ("--set",), f"{name}="), "--set", f"{name}={value}"]
    return join_words(words)


def _remove_flags(words: list[str], flags: tuple[str, ...], value_prefix: str = "") -> list[str]:
    """Return the words of a command line without these flags and their values.

    Only flags whose value begins with `value_prefix` are removed. Both `--flag x` and `--flag=x` count.
    """
    flag_indices = [
        index
        for index, word in enumerate(words[:-1])
        if word in flags and words[index + 1].startswith(value_prefix)
    ]
    with_equals_sign = tuple(f"{flag}={value_prefix}" for flag in flags)
    return [
        word
        for index, word in enumerate(words)
        if index not in flag_indices
        and index - 1 not in flag_indices
        and not word.startswith(with_equals_sign)
    ]


def _display_name(value: Any) -> str:
    """Return a short name for the value of an option such as `model`: "fedprox" for `{type: fedprox}`."""
    definition = value["type"] if isinstance(value, Mapping) else value
    if isinstance(definition, Named) and isinstance(definition.value, partial):
        return str(getattr(definition.value.func, "__name__", "partial"))
    name = str(definition).removeprefix(UNSAVED).partition("#")[0]
    if isinstance(definition, Named) and len(name) > 20:
        return name.rpartition(".")[2]
    return name
