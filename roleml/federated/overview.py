"""The lines before a training, which say what was understood, and those after it, with the result."""

from __future__ import annotations

import math
import os
import shlex
from collections.abc import Iterable, Iterator, Mapping
from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.experiments.experiment import Experiment
from roleml.experiments.outcome import Outcome
from roleml.experiments.short_form.description import ModelDescription
from roleml.experiments.short_form.methods import takes_optimizer
from roleml.experiments.short_form.models import trial_findings
from roleml.experiments.short_form.stack import suggested_stack
from roleml.experiments.short_form.target_scaling import custom_training_option
from roleml.experiments.validation import Validated, validate
from roleml.federated.loading import description_in
from roleml.library.conductor.clients import ClientNames
from roleml.library.data.baseline import baseline_of, rare_classes
from roleml.library.data.data import Data, not_warning
from roleml.library.models.arrays import are_distributions, leaves
from roleml.library.models.entries import Entries
from roleml.library.models.files import load_params, model_file
from roleml.library.models.parameters import size_of
from roleml.library.prediction.saved import needs_model
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, plain_name
from roleml.library.rounds.scores import Tally
from roleml.library.updates.pipeline import read_steps
from roleml.runs.baselines import baselines_in
from roleml.runs.compare.differences import shown as shown_setting
from roleml.runs.folder import PAGE, PREDICTOR, RUNS
from roleml.runs.privacy import MODEL_EPSILON, guarantee_in
from roleml.shared.collections.nested import value_at
from roleml.shared.importing import importing_from
from roleml.shared.named import UNSAVED, Named
from roleml.shared.printable import printable
from roleml.shared.units import counted, size

__all__ = ["Line", "Overview", "as_table", "rounds_of"]


Line = tuple[str, str]

#: The summary suggests a faster way after a run of at least this time.
SLOW_S = 5.0


class Overview:
    """The summary of an experiment in the short form. A plain `Experiment` is passed to `validate` first."""

    def __init__(self, experiment: Validated | Experiment, output: Path | None = None) -> None:
        valid = experiment if isinstance(experiment, Validated) else validate(experiment, output)
        self.experiment, self.plan, self.model = valid.experiment, valid.plan, valid.model
        described = self.experiment.description
        self._method, self._model = described.method, described.model or ModelDescription({}, None)
        self._valid, self._output, self._resumable = valid, output, "checkpoint" in self.experiment.actor
        self.partial = valid.partial
        """True if the clients keep a part of the model."""
        with importing_from([self.plan.folder]):
            self.before = self._test_pretrained()
            """The metrics of a pretrained model on the test part, before the training."""
            self._lines = list(self._understood())
        self.understood = as_table(self._lines)
        """The data, the clients, the model and the rounds, as a text."""
        self._told: list[str] = []
        self.__per_class: dict[Path, Any] = {}

    def told(self) -> AbstractContextManager[None]:
        """Return a context for the run, in which the printed warnings of `understood` are not repeated."""
        self._told = [text for label, text in self._lines if label == "warning"]
        return not_warning(self._told)

    def trained(self, folder: Path) -> Any:
        """Return the model that a run has saved in its folder."""
        load_params(self.model, model_file(folder))
        return self.model

    def _test_pretrained(self) -> dict[str, Any]:
        data = self.plan.data
        if data is None or self.model is None or not self.plan.options.model or data.schema.task != "text":
            return {}
        with not_warning(data.warnings):
            return self.model.test(data.batches("test")) if data.size("test") else {}

    def _understood(self) -> Iterator[Line]:
        yield from self._of_data()
        yield from self._of_method()
        yield from self._of_devices()
        yield from self._of_scaling()
        if changed := value_at(self.experiment.short, "roles"):
            yield "note", f"'roles' changes {' and '.join(changed)}; 'roleml show' prints the result"
        yield from (("warning", text) for text in (*self._valid.check_warnings, *self._valid.warnings))

    def _of_devices(self) -> Iterator[Line]:
        devices, clock = self.experiment.devices, f"on the {self.experiment.clock} clock"
        parts = [
            f"{'clients' if pattern == ClientNames.ALL else pattern}: {shown_setting(entry)}"
            for pattern, entry in devices.items()
        ]
        if len(parts) > 3:
            parts[2:] = [f"{len(parts) - 2} more patterns"]
        if devices or self.experiment.clock != "real":
            yield "devices", "; ".join([*(parts or ["without delays"]), clock])

    def _of_scaling(self) -> Iterator[Line]:
        """Say whether a regression learns standardised numbers, if RoleML has decided that."""
        options, scales = self.plan.options, getattr(self.model, "scales_target", None)
        if scales is None or self.plan.schema.task != "regression" or options.scale_target is not None:
            return
        if self.plan.is_raw:
            return
        arguments = self._model.element.get("constructor_args", {})
        if scales and self.plan.earlier is None:
            yield (
                "note",
                "the model learns standardised numbers, and its outputs are converted back; if it is trained "
                "already, or scales its own outputs, write 'scale_target: false'",
            )
        elif "scale" not in arguments and self.plan.earlier is None and not custom_training_option(self.plan):
            yield (
                "note",
                "the model predicts the target already, or scales its own outputs, so RoleML does not scale "
                "them; otherwise write 'scale_target: true'",
            )

    def warn(self) -> None:
        """Log the warnings that only `understood` has, for a run that does not print it."""
        self._valid.log_warnings()

    def _of_data(self) -> Iterator[Line]:
        plan, options = self.plan, self.plan.options
        (_, first), *others = (
            plan.data.describe() if plan.data else [("", f"{plan.clients}, with their own data")]
        )
        yield (
            ("clients" if plan.data is None else options.data if type(options.data) is str else "data"),
            first,
        )
        yield from others

    def _of_method(self) -> Iterator[Line]:
        plan, options = self.plan, self.plan.options
        if options.script:
            yield options.script, "runs in a process for each client"
        if options.model:
            yield _name(options.model), ", ".join(self._of_model())
            yield from self._of_sizes()
            yield from self._of_outputs()
        if line := self.experiment.description.architecture:
            yield _name(options.architecture), line
        selected, metric = self._method.clients, self._method.metric
        share = "all clients" if selected == 1 else f"{100 * (selected or 0):g}% of the clients"
        who = counted(selected, "client") if isinstance(selected, int) else share
        is_named = "algorithm" in plan.given or not self.experiment.description.architecture
        limit = "up to " if options.patience else ""
        parts = [
            f"{limit}{self._method.rounds}" + (f" of {_name(options.algorithm)}" if is_named else ""),
            f"each with {who}" + ("" if options.script else f" for {counted(options.epochs, 'epoch')}"),
        ]
        yield "rounds", ", ".join(parts) + (f"; {metric} chooses the model" if metric else "")
        if steps := self._method.updates:
            yield "updates", ", ".join(map(str, read_steps(steps)))
        if options.of == "records":
            yield "privacy", f"epsilon {options.epsilon:g} for each record of the training part, by DP-SGD"
            yield (
                "note",
                "without noise: the validation and test parts, and the scales and categories of the data",
            )
        elif options.epsilon:
            if plan.data is not None:
                yield "note", "without noise: the server's tests, and the scales and categories of the data"
            if plan.clients < 100:
                yield (
                    "note",
                    "the noise hides a whole client; with fewer than 100 of them, models learn little",
                )

    def _of_sizes(self) -> Iterator[Line]:
        """Yield the arguments that a user's module gets because of their names."""
        arguments = value_at(self._model.element, "constructor_args", "arguments") or {}
        given = {*(self.plan.options.model_args or ()), "lr"}
        if sizes := [f"{name}={size}" for name, size in arguments.items() if name not in given]:
            yield "note", f"the model is made with {', '.join(sizes)}; else set 'model_args'"

    def _of_outputs(self) -> Iterator[Line]:
        """Yield the guesses about the outputs of a torch module, unless they are the usual ones."""
        trial, options = trial_findings(self._model.element), self.plan.options
        if trial.get("one_class"):
            yield "note", "the labels are one-hot or soft, so the model predicts one class; else set 'task'"
            return
        if self._has_one_hot_labels():
            yield (
                "note",
                "each sample has one label, and the model may predict several or none; to predict one "
                "class, write 'loss: cross-entropy' for a torch module, or 'task: classification'",
            )
        if not trial or options.evaluate or "failure" in trial:
            return
        if trial["match"] is None:
            yield (
                "note",
                "the outputs are not one prediction for each label, so they have no scores; see 'evaluate'",
            )
        elif trial["match"] == "classes-last":
            yield (
                "note",
                "the scores take the last dimension of the outputs for the classes; else use 'evaluate'",
            )
        elif trial.get("link") == "softmax" and self.plan.schema.task == "multilabel":
            yield "note", "the scores take each class with a softmax above 0.5; else use 'evaluate'"
        elif trial["match"] == "each" and self.plan.schema.task != "regression":
            kind = "probability" if trial["last"] == "Sigmoid" else "logit"
            if options.loss is not None and type(self.model.criterion).__name__ != "BCELoss":
                yield "note", f"the scores take each output for a {kind}; else use 'evaluate'"

    def _has_one_hot_labels(self) -> bool:
        """Tell whether RoleML has guessed the task `multilabel` for samples that have one label each."""
        data = self.plan.data
        if data is None or data.options.task or data.schema.task != "multilabel":
            return False
        return are_distributions(data.targets.y[data.indices("train")])

    def _of_model(self) -> Iterator[str]:
        options, params = self.plan.options, self.model.get_params()
        trained = Entries.of(self.model).trained(params) if isinstance(params, Mapping) else params
        number = sum(math.prod(getattr(each, "shape", ())) for each in leaves(trained))
        if getattr(self.model, "skip_frozen", False):
            total = sum(each.numel() for each in self.model.module.parameters())
            yield f"{number:,} of {total:,} parameters are trained and sent ({size(size_of(params))})"
        else:
            yield f"{number:,} parameters"
        if options.script:
            return
        if options.fit:
            yield f"trained by {_name(options.fit)}"
        if options.evaluate:
            yield f"tested by {_name(options.evaluate)}"
        optimizer: Any = getattr(self.model, "optimizer", None)
        if hasattr(optimizer, "defaults") and (not options.fit or takes_optimizer(self.plan)):
            yield f"{type(optimizer).__name__} with lr {optimizer.defaults.get('lr')}"
        yield f"batches of {self.plan.assumed.get('batch_size', options.batch_size)}"
        loss = getattr(self.model, "criterion", None)
        if loss is not None and "failure" not in trial_findings(self._model.element):
            yield getattr(loss, "__name__", type(loss).__name__)

    def summary(self, outcome: Outcome, command: str | None = None) -> str:
        """Return the result, its cost, and the next steps. `command` repeats the run; Python has none."""
        return as_table([*self._results(outcome), *self._next_steps(outcome, command)])

    def _results(self, outcome: Outcome) -> Iterator[Line]:
        result = outcome.result if isinstance(outcome.result, Mapping) else {}
        chosen = f"the model of round {result['round'] + 1}" if "round" in result else "the last model"
        if self.before:
            yield "before", f"{_numbers(self.before, '')} on the test part"
        parts = {
            "test_": "on the test part",
            f"{CLIENTS}test_": "on the clients' test parts",
            "val_": "on the validation part",
            f"{CLIENTS}val_": "on the clients' validation parts",
            "": "on the test part",  # without a validation part, names have no prefix
            CLIENTS: "as the scripts have reported"
            if self.plan.options.script
            else "on the clients' test parts",
        }
        found = ((_numbers(result, prefix), where, prefix) for prefix, where in parts.items())
        numbers, where, prefix = next((each for each in found if each[0]), ("not", "tested", None))
        yield "result", f"{numbers} {where}, with {chosen}"
        yield from _without_server(result)
        data = None if value_at(self.experiment.short, "roles") else self.plan.data  # they may have others
        if data is not None and prefix is not None and not (prefix == CLIENTS and self.plan.options.script):
            part = "validation" if prefix.endswith("val_") else "test"
            if baseline := baseline_of(data, part):
                yield "baseline", f"{_numbers(baseline.scores, '')} by always predicting {baseline.answer}"
            yield from self._of_rare_classes(data, part, outcome, result.get(f"{prefix}per_class"))
        spread = [
            name.removesuffix(".best")
            for name in result
            if name.endswith(".best") and name.startswith(CLIENTS)
        ]
        main = plain_name(self._method.metric or "accuracy")
        spread.sort(key=lambda name: ("test_" not in name, plain_name(name) != main, name))
        for name in spread[:1]:
            where = "in their last answers" if self.plan.options.script else "on their own data"
            if data is not None and data.parts.held_out:
                if result[f"{name}.best"] == result[f"{name}.worst"]:  # one client has tested all samples
                    break
                where = "on the samples that each has tested, with those of the held-out clients"
            yield "clients", f"{plain_name(name)} {where}: {_spread(result, name)}"
        if baselines := baselines_in(result):
            yield "or alone?", baselines.verdict
            yield from (("", line) for line in baselines.lines())
        if "epsilon" in result:
            whole = MODEL_EPSILON in result and outcome.run and guarantee_in(outcome.run)
            rest = f" in this run; {whole}" if whole else ""
            yield "privacy", f"epsilon {result['epsilon']:.3g} is spent{rest}"
        yield from self._cost(outcome)

    def _of_rare_classes(self, data: Data, part: str, outcome: Outcome, measured: Any) -> Iterator[Line]:
        """Yield the scores of the rarest classes. Test the model unless the run has `measured` them."""
        assert outcome.run is not None
        rare, folder = list(rare_classes(data).items())[:3], outcome.run.folder
        if rare and measured is None and folder not in self.__per_class:
            self.__per_class[folder] = self._per_class(data, part, folder)
        scores, classes = (
            measured or self.__per_class.get(folder),
            self._classes(data, folder) if rare else [],
        )
        for name, share in rare:
            text = f"{name!r} is {100 * share:.2g}% of the {data.source.noun} for training"
            if not scores or name not in classes:
                yield "rare class", f"{text}; for its recall, add 'scores: [per_class]'"
            elif count := scores["samples"][at := classes.index(name)]:
                own = {score: float(scores[score][at]) for score in ("recall", "precision", "f1")}
                yield "rare class", f"{text}: {_numbers(own, '')}, with {count:,} of them in the {part} part"
            else:
                yield "rare class", f"{text}, and the {part} part has none of them"

    def _classes(self, data: Data, folder: Path) -> list[str]:
        """Return the classes in the order of the model's outputs."""
        return data.schema.classes

    def _per_class(self, data: Data, part: str, folder: Path) -> Any:
        """Return the score `per_class` of the saved model, or None if its predictions do not give it."""
        if self.partial or str(self._method.metric).startswith(CLIENTS) or self.plan.options.model is None:
            return None  # the result is that of the clients' own models
        if not getattr(self.model, "has_scores", True):
            return None
        with importing_from([self.plan.folder]), not_warning(data.warnings), rng_state.seeded("test"):
            try:
                return (
                    Tally(["per_class"]).count(self.trained(folder), data.batches(part)).scores()["per_class"]
                )
            except ValueError:  # such as a model of the user's without probabilities
                return None

    def _cost(self, outcome: Outcome) -> Iterator[Line]:
        nbytes = outcome.total_bytes
        yield (
            "cost",
            f"{size(outcome.bytes_sent if nbytes is None else nbytes)} sent, {outcome.took}",
        )
        if outcome.why_separate:
            yield "actors", f"one for each client, which is slower, since {outcome.why_separate}"
        new = [text for text in outcome.warnings if text not in self._told]
        yield from (("warning", text) for text in new[:5])

    def _next_steps(self, outcome: Outcome, command: str | None) -> Iterator[Line]:
        assert outcome.run is not None
        folder, options = os.path.relpath(outcome.run.folder), self.plan.options
        folder = str(outcome.run.folder) if folder.startswith(os.pardir) else folder
        yield "report", os.path.join(folder, PAGE)
        saved = str(self._model.file)
        yield "model", (saved := saved.replace("$run", folder))
        if self.partial:
            yield "note", "this model cannot predict, since the clients keep a part of it"
        elif (line := self._prediction(outcome.run.folder, folder, command is None)) is not None:
            yield "predict", line
        more: dict[str, Any] = {
            "resume": True,
            "rounds": 2 * (self._method.rounds or self.plan.options.rounds),
        }
        if not self._resumable:
            more = {"start_from": saved, **({"output": f"{folder}-more"} if self._output else {})}
        if not options.epsilon:  # more rounds would exceed the budget
            yield "continue", _with_options(command, more)
        if (outcome.real_seconds or outcome.seconds) >= SLOW_S and (stack := self._suggested_stack()):
            yield "faster", f"{_with_options(command, {'stack': stack})}; the result differs by rounding"
        others = RUNS if Path(folder).parent == RUNS else f"{shlex.quote(folder)} OTHER_RUN"
        yield "compare", f"roleml compare {others}"

    def _suggested_stack(self) -> int | None:
        experiment, selected = self.experiment, self._method.clients or 1.0
        has_actors = experiment.devices or experiment.separate_actors
        if experiment.stack > 1 or has_actors or value_at(experiment.short, "roles"):
            return None
        per_round = selected if isinstance(selected, int) else round(selected * self.plan.clients)
        with importing_from([self.plan.folder]):
            return suggested_stack(self.plan, self.model, min(per_round, self.plan.clients))

    def _prediction(self, folder: Path, shown: str, in_python: bool) -> str | None:
        """Return the call or the command with which the saved model predicts."""
        if not (folder / PREDICTOR).exists():
            return None
        description = description_in(folder)
        if description.get("schema", {}).get("task") == "text":
            return None
        model = needs_model(description)
        if in_python:
            return f"later, federated.load({shown!r}{', model' if model else ''}).predict(samples)"
        line = shlex.join(["roleml", "predict", shown, "NEW_DATA", *(["--model", model] if model else [])])
        home = os.path.relpath(self.plan.folder)
        return f"PYTHONPATH={shlex.quote(home)} {line}" if model and home != os.curdir else line


def _without_server(result: Mapping[str, Any]) -> Iterator[Line]:
    """Yield the spread of the clients' own models, and the scores of their mean if the result has others."""
    if DISTANCE not in result:
        return
    names = [
        name.removesuffix(".best") for name in result if name.startswith("test_") and name.endswith(".best")
    ]
    apart = f"their weights are {_number(result[DISTANCE])} from the mean"
    for name in sorted(names, key=lambda name: not name.endswith("accuracy"))[:1]:
        apart = f"{plain_name(name).removeprefix(OWN)}: {_spread(result, name)}; {apart}"
    yield "own models", apart
    if mean := _numbers(result, f"test_{MEAN_MODEL}"):
        yield "mean model", f"{mean} on the test part; this is the model that predicts"


def _spread(result: Mapping[str, Any], name: str) -> str:
    return ", ".join(f"{end} {_number(result[f'{name}.{end}'])}" for end in ("best", "median", "worst"))


def rounds_of(outcome: Outcome) -> list[dict[str, Any]]:
    """Return a row for each round, with its number from 1 and the coordinator's numbers."""
    rows = (row for row in outcome.metrics if row["role"] == "coordinator" and "seconds" in row)
    return [
        {"round": row["step"]}
        | {
            name: each
            for name, each in row.items()
            if isinstance(each, int | float) and name not in ("time", "step")
        }
        for row in rows
    ]


def _with_options(command: str | None, options: Mapping[str, Any]) -> str:
    if command is None:
        return "the same call with " + ", ".join(f"{name}={value!r}" for name, value in options.items())
    words = shlex.split(command)
    for name, value in options.items():
        flag = f"--{name.replace('_', '-')}"
        if value is True:
            words += [] if flag in words else [flag]
        elif name == "output" or command.startswith("roleml train"):
            spellings = (flag, "-o") if name == "output" else (flag,)
            words = [*_without(words, spellings), flag, str(value)]
        else:
            words = [*_without(words, ("--set",), f"{name}="), "--set", f"{name}={value}"]
    return shlex.join(words)


def _without(words: list[str], flags: tuple[str, ...], start: str = "") -> list[str]:
    """Return a command line without these flags and their values, where the value begins with `start`."""
    pairs = [at for at, word in enumerate(words[:-1]) if word in flags and words[at + 1].startswith(start)]
    joined = tuple(f"{flag}={start}" for flag in flags)
    return [
        word
        for at, word in enumerate(words)
        if at not in pairs and at - 1 not in pairs and not word.startswith(joined)
    ]


def _name(value: Any) -> str:
    given = value["type"] if isinstance(value, Mapping) else value
    if isinstance(given, Named) and isinstance(given.value, partial):
        return str(getattr(given.value.func, "__name__", "partial"))
    name = str(given).removeprefix(UNSAVED).partition("#")[0]
    return name.rpartition(".")[2] if isinstance(given, Named) and len(name) > 20 else name


def _numbers(metrics: Mapping[str, Any], prefix: str) -> str:
    own = {name.removeprefix(prefix): value for name, value in metrics.items() if name.startswith(prefix)}
    shown = (name for name, value in own.items() if isinstance(value, float) and "." not in name)
    return ", ".join(
        f"{name} {_number(own[name])}"
        for name in shown
        if name not in ("epsilon", MODEL_EPSILON, DISTANCE) and not name.startswith((OWN, MEAN_MODEL))
    )


def _number(value: float) -> str:
    return f"{value:,.0f}" if abs(value) >= 1000 else f"{value:.3f}" if abs(value) >= 0.01 else f"{value:.3g}"


def as_table(lines: Iterable[Line]) -> str:
    """Return lines with their labels in a column."""
    rows = [
        (os.path.basename(label.rstrip("/")) if len(label) > 20 else label, text) for label, text in lines
    ]
    width = max(len(label) for label, _ in rows)
    return "\n".join(printable(f"{label:{width}}  {text}") for label, text in rows)
