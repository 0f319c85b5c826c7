"""The options of `federated.train`, of the section `federated`, and of `roleml train`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from roleml.core.builders.errors import Problems, UnknownKeyError
from roleml.core.builders.keys import ACTOR
from roleml.core.builders.value_types import (
    Integer,
    Number,
    Record,
    without_empty,
)
from roleml.experiments.device_profiles import ClockKey, SeededNoiseKey
from roleml.experiments.keys import SECTION, WorkersKey
from roleml.experiments.short_form.choices.devices import ClientDevices, devices_section
from roleml.experiments.short_form.choices.starting_model import StartingModel
from roleml.library.data.common.options import DataOptions
from roleml.library.rounds.schedules import NumberOrSchedule
from roleml.library.statistics.options import StatisticsOptions
from roleml.shared.options import HelpGroup, Option
from roleml.shared.suggestions import nearest, row_filter_advice

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks


#: the name of the section
FEDERATED = "federated"
_CLASS_WEIGHT_ADVICE = (
    "for Keras, pass a function 'fit' that calls model.train_on_batch(x, y, class_weight=...) for each "
    "batch. For torch, pass nn.CrossEntropyLoss(weight=...) as 'loss'. An estimator has its own class_weight"
)
_SCHEDULE_TYPES = "str | Sequence[float] | Mapping[Any, Any] | Callable[[int], float]"


@dataclass(frozen=True, kw_only=True)
class Training(DataOptions):
    """The declarations of the options of `federated.train`. It inherits those for reading the data."""

    model: Annotated[
        Any,
        Option(
            "a torch, Lightning, Keras or scikit-learn model, its class or dotted name; a pretrained "
            "model, as its name at Hugging Face or its folder; 'trees' for boosted trees; or 'mlp'",
            group=HelpGroup.USUAL,
            in_tests="used",
        ),
    ] = None
    data: Annotated[
        Any,
        Option(
            "a folder or file, 'digits', 'mnist', an object, or a list or function with each client's data",
            group=HelpGroup.USUAL,
            for_statistics=True,
        ),
    ] = None
    model_args: Annotated[
        Mapping[str, Any] | None,
        Option(
            "arguments of the model's class; for a pretrained model: rank, layers, max_tokens, dtype; for"
            " trees: max_depth and others",
            group=HelpGroup.MODEL,
            in_tests="used",
        ),
    ] = None
    start_from: Annotated[
        str | None,
        Option(
            "warm start: continue training the model in an earlier run's folder; at a hub, {delivered: NAME} "
            "is the model in use",
            group=HelpGroup.MODEL,
            in_tests="used",
            config_type=StartingModel(),
            python_type="FilePath | Mapping[str, str]",
        ),
    ] = None

    rounds: Annotated[
        int,
        Option(
            "the number of rounds; by default, trees get 100, and linear models up to 500",
            group=HelpGroup.USUAL,
            minimum=1,
        ),
    ] = 10
    per_round: Annotated[
        int | float | None,
        Option(
            "the cohort: clients per round, or a fraction such as 0.1; by default all",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    enough: Annotated[
        int | float | None,
        Option(
            "the quorum: the number or fraction of updates that ends a round; by default all",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    at_least: Annotated[
        int | float | None,
        Option(
            "the minimum number or fraction of updates in a round; by default half",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    deadline_s: Annotated[
        float | None,
        Option(
            "the seconds after which a round continues without its stragglers",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    wait_for_lost: Annotated[
        bool | None,
        Option(
            "wait for clients that are offline; by default only with 'checkpoint'",
            group=HelpGroup.ROUNDS,
        ),
    ] = None
    max_seconds: Annotated[
        float | None,
        Option(
            "stop after the round in which the run reaches this duration",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    epochs: Annotated[
        Any,
        Option(
            "the number of local epochs per round, or a schedule as for 'lr'",
            group=HelpGroup.ROUNDS,
            config_type=NumberOrSchedule(Integer(1)),
            python_type=f"Integer | {_SCHEDULE_TYPES}",
        ),
    ] = 1
    local_steps: Annotated[
        int | None,
        Option(
            "the optimiser's steps in a round, instead of 'epochs'; a client resumes where it stopped",
            group=HelpGroup.ROUNDS,
            minimum=1,
        ),
    ] = None
    loss: Annotated[
        Any,
        Option(
            "cross-entropy, nll, binary, mse, mae, huber, or your own; the default depends on the task",
            group=HelpGroup.MODEL,
            in_tests="used",
        ),
    ] = None
    optimizer: Annotated[
        Any,
        Option(
            "sgd, adam, adamw, a class, or {type: sgd, options: {momentum: 0.9}}; by default sgd, and "
            "adamw for a pretrained model",
            group=HelpGroup.ROUNDS,
        ),
    ] = None
    reset_optimizer: Annotated[
        bool | None,
        Option(
            "begin each round with a new optimiser, without momentum; by default, only 'mlp' does that",
            group=HelpGroup.ROUNDS,
        ),
    ] = None
    lr: Annotated[
        Any,
        Option(
            "the learning rate, or a schedule such as {0: 0.1, 20: 0.01} or {type: cosine, options: {start: "
            "0.1, warmup: 5}}; by default the model's own rate, such as 0.2 for mlp; for a model without "
            "one, 0.05 with sgd, and else the optimiser's default",
            group=HelpGroup.ROUNDS,
            config_type=NumberOrSchedule(Number(minimum=0, above=True)),
            python_type=f"Number | {_SCHEDULE_TYPES}",
        ),
    ] = None
    precision: Annotated[
        Literal["bf16", "fp16"] | None,
        Option("train with mixed precision; the weights stay in float32", group=HelpGroup.ROUNDS),
    ] = None
    accumulate: Annotated[
        int | None,
        Option("gradient accumulation: batches per optimiser step", group=HelpGroup.ROUNDS, minimum=1),
    ] = None
    max_grad_norm: Annotated[
        float | None,
        Option(
            "clip the gradients to this norm before each step; for privacy, see 'clip'",
            group=HelpGroup.ROUNDS,
            above=0,
        ),
    ] = None
    fit: Annotated[
        Any,
        Option(
            "your function for one epoch: fit(model, batches), or with a third 'optimizer'",
            group=HelpGroup.MODEL,
            python_type="str | Callable[..., Any]",
        ),
    ] = None
    evaluate: Annotated[
        Any,
        Option(
            "your function for a test: evaluate(model, batches) returns metrics by name, or (loss, accuracy)",
            group=HelpGroup.MODEL,
            in_tests="used",
            python_type="str | Callable[..., Any]",
        ),
    ] = None
    script: Annotated[
        str | None,
        Option(
            "a Python file with a loop over federated.rounds; each client runs it",
            group=HelpGroup.MODEL,
            in_tests="refused",
            python_type="FilePath",
        ),
    ] = None
    script_args: Annotated[
        Sequence[Any] | None, Option("the command line of the script", group=HelpGroup.MODEL)
    ] = None
    launcher: Annotated[
        str | None,
        Option(
            "the command that runs each simulated client's script, such as 'torchrun --nproc-per-node 2'",
            group=HelpGroup.MODEL,
            on_sites=False,
        ),
    ] = None

    algorithm: Annotated[
        Any,
        Option(
            "fedavg, fedprox, scaffold, fednova, fedbn, ditto, fedadam, fedyogi, fedadagrad, fedavgm, "
            "a subclass of Algorithm, or {type: fedprox, options: {mu: 0.1}}; for "
            "trees: histograms or bagging",
            group=HelpGroup.USUAL,
            python_type="str | Mapping[str, Any] | type | Algorithm",
        ),
    ] = "fedavg"
    merger: Annotated[
        Any,
        Option(
            "Byzantine-robust aggregation: median, trimmed-mean, krum, a subclass of "
            "RobustMerger, or {type: krum, options: {f: 2}}",
            group=HelpGroup.ROUNDS,
            python_type="str | Mapping[str, Any] | type",
        ),
    ] = None
    updates: Annotated[
        Any,
        Option(
            "compress or protect updates: small, tiny, a step such as int8 or secure-sum, or a list of them",
            group=HelpGroup.ROUNDS,
            for_statistics=True,
        ),
    ] = None
    downloads: Annotated[
        Any,
        Option(
            "compress the model's change on its way to the clients: small, tiny, a step such as int8, or a "
            "list of them",
            group=HelpGroup.ROUNDS,
        ),
    ] = None
    epsilon: Annotated[
        float | None,
        Option(
            "the run's differential privacy budget",
            group=HelpGroup.PRIVACY,
            in_tests="refused",
            above=0,
        ),
    ] = None
    of: Annotated[
        Literal["clients", "records"],
        Option(
            "what 'epsilon' protects: clients (client-level DP) or records (record-level DP, DP-SGD)",
            group=HelpGroup.PRIVACY,
        ),
    ] = "clients"
    delta: Annotated[
        float, Option("the probability that 'epsilon' does not hold", group=HelpGroup.PRIVACY, above=0)
    ] = 1e-5
    clip: Annotated[
        float | None,
        Option(
            "the largest norm of an update, or of a record's gradient; with 'epsilon', 1 by default",
            group=HelpGroup.PRIVACY,
            above=0,
        ),
    ] = None

    metric: Annotated[
        str | None,
        Option(
            "the metric that chooses the model, such as f1; by default accuracy or loss",
            group=HelpGroup.TESTING,
        ),
    ] = None
    metric_mode: Annotated[
        Literal["min", "max"] | None,
        Option(
            "min if low values of your own 'metric' are better, and max if high ones are",
            group=HelpGroup.TESTING,
        ),
    ] = None
    scores: Annotated[
        Sequence[str] | None,
        Option("additional metrics to report, such as f1 and auc", group=HelpGroup.TESTING, in_tests="used"),
    ] = None
    patience: Annotated[
        int | None,
        Option(
            "stop early after this many validations without improvement", group=HelpGroup.TESTING, minimum=1
        ),
    ] = None
    validate_every: Annotated[
        int,
        Option(
            "the number of rounds between validations; the last round is always validated",
            group=HelpGroup.TESTING,
            minimum=1,
            absent_in_old_runs=True,
        ),
    ] = 1

    device: Annotated[
        str | None,
        Option(
            "the torch device, such as cuda or auto; by default, a simulation uses your module's device",
            python_type="str | TorchDevice",
            group=HelpGroup.RUNNING,
            in_tests="used",
            changes_results=False,
        ),
    ] = None
    workers: WorkersKey = 1
    stack: Annotated[
        int,
        Option(
            "the number of clients whose small torch models train as one computation; the result differs "
            "by rounding",
            group=HelpGroup.RUNNING,
            on_sites=False,
            minimum=1,
            changes_results=False,
        ),
    ] = 1
    separate_actors: Annotated[
        bool,
        Option(
            "make each simulated client an actor, which is slower",
            group=HelpGroup.RUNNING,
            on_sites=False,
            changes_results=False,
        ),
    ] = False
    track: Annotated[
        str | None,
        Option(
            "a tracker for the run: mlflow, tensorboard or wandb",
            group=HelpGroup.OUTPUT,
            in_tests="used",
            on_sites=False,
            changes_results=False,
        ),
    ] = None
    checkpoint: Annotated[
        str | None,
        Option(
            "a folder for the state after each round, to resume the run",
            group=HelpGroup.RUNNING,
            in_tests="refused",
            on_sites=False,
            changes_results=False,
            python_type="FilePath",
        ),
    ] = None
    resume: Annotated[
        bool,
        Option(
            "continue from 'checkpoint'",
            group=HelpGroup.RUNNING,
            on_sites=False,
            changes_results=False,
            copied_to_sweeps=False,
        ),
    ] = False

    scale_target: Annotated[
        bool | None,
        Option(
            "standardise the target of a regression; default: unless the model is trained or scales itself",
            group=HelpGroup.MODEL,
        ),
    ] = None

    architecture: Annotated[
        Any,
        Option(
            "server, hierarchy, async, gossip, local, pooled, a subclass of Architecture, or {type: "
            "gossip, options: {graph: torus}}",
            group=HelpGroup.USUAL,
            absent_in_old_runs=True,
            python_type="str | Mapping[str, Any] | type[Architecture] | Architecture",
        ),
    ] = "server"
    baselines: Annotated[
        bool,
        Option(
            "also test, at each client, a model that it has trained alone, and one trained on all data",
            group=HelpGroup.TESTING,
            in_tests="refused",
            absent_in_old_runs=True,
        ),
    ] = False

    devices: Annotated[
        Any,
        Option(
            "the simulated device of all clients, such as phone or {up_mbps: 5}; patterns of actors with "
            "their devices; or a YAML file with such patterns",
            group=HelpGroup.DEVICES,
            in_tests="used",
            on_sites=False,
            copied_to_sweeps=False,
            config_type=ClientDevices(),
            python_type="FilePath | Mapping[str, Any]",
        ),
    ] = None
    clock: ClockKey = "real"
    seeded_noise: SeededNoiseKey = False
    max_busy_s: Annotated[
        float | None,
        Option(
            "with the virtual clock: the CPU time limit of one training task; by default 600 s",
            group=HelpGroup.DEVICES,
            in_tests="used",
            on_sites=False,
            above=0,
            changes_results=False,
            copied_to_sweeps=False,
        ),
    ] = None
    test_only: Annotated[
        bool | None,
        Option(
            "test the model of 'start_from' on all rows of the data, without training it",
            group=HelpGroup.TESTING,
            in_tests="used",
        ),
    ] = None


#: the options that are passed to the data; the simulation gives them the seed
DATA_KEYS = tuple(each.name for each in fields(DataOptions) if each.name != "seed")


def _training_record() -> Record:
    """Collect the options of `federated.train`: those that `Training` adds, the seed, and the data's."""
    record = Record.of(Training, FEDERATED, "a federated training")
    data_fields = dict(Record.of(DataOptions, "data", "data", checks_ranges=False).fields)
    own_fields = {name: field for name, field in record.fields.items() if name not in data_fields}
    seed = replace(data_fields.pop("seed"), description="the random seed of the run")
    return replace(record, fields={**own_fields, "seed": seed, **data_fields})


TRAINING = _training_record()
"""The options of `federated.train`, of the section `federated`, and of `roleml train`."""


@dataclass(frozen=True, kw_only=True)
class SimulatedConsent:
    """The statistics that simulated clients reveal about themselves. On real sites, the owners decide."""

    each: Annotated[
        bool | None,
        Option(
            "show each simulated client's figures; the default, except in secure sums",
            group=HelpGroup.PRIVACY,
        ),
    ] = None
    extremes: Annotated[
        bool | None,
        Option("show the minimum and maximum of each simulated client", group=HelpGroup.PRIVACY),
    ] = None


def _statistics_record() -> Record:
    """Collect the options of `federated.statistics`: its own, and those that it shares with `train`."""
    record = Record.of(StatisticsOptions, "statistics", "a study", checks_ranges=False)
    consent = Record.of(SimulatedConsent, "consent", "consent").fields
    shared = {name: field for name, field in TRAINING.fields.items() if field.option.for_statistics}
    descriptions = {
        "data": "a table, a folder or list with one for each client, or an object",
        "updates": "secure-sum, which hides each client's contribution to the sums",
        "columns": "the columns to describe; by default all but texts and identifiers",
        "target": "the column by which 'alpha' divides the rows",
    }
    for name, description in descriptions.items():
        shared[name] = replace(shared[name], description=description)
    return replace(record, fields={"data": shared["data"], **record.fields, **consent, **shared})


STUDY = _statistics_record()
"""The options of `federated.statistics`, of the section `statistics`, and of `roleml stats`."""


#: the options that may be written as `{type: ..., options: ...}`, with their default type
_WITH_OPTIONS = {
    "algorithm": "fedavg",
    "architecture": "server",
    "optimizer": None,
    "merger": None,
    "lr": None,
    "epochs": None,
}


def form_of(config: Mapping[str, Any]) -> Record:
    """Return the option definitions for a configuration: `TRAINING` if it has `federated`, else `STUDY`.

    Their `name` is the key of the section: "federated" or "statistics".
    """
    if FEDERATED in config:
        return TRAINING
    return STUDY


def check_options(config: Mapping[str, Any], marks: Marks | None = None) -> None:
    """Raise ConfigError for unknown or invalid options in the section `federated` or `statistics`.

    No data are read. `marks` has the YAML positions for the messages.
    """
    problems = Problems(marks)
    form = form_of(config)
    if isinstance(config[form.name], Mapping):
        for key in config[form.name]:
            advice = row_filter_advice(str(key))
            if form is TRAINING and key in ("class_weight", "class_weights"):
                advice = f"; {_CLASS_WEIGHT_ADVICE}"
            if advice:
                problems.add((form.name, key), f"unknown key {key!r}{advice}", UnknownKeyError)
        problems.raise_if_any()
    form.check(config[form.name], (form.name,), problems)
    problems.raise_if_any()
    if config[form.name].get("resume") and config[form.name].get("checkpoint") is None:
        text = "'resume' needs the 'checkpoint' of the run; without one, use 'start_from'"
        problems.add((form.name, "resume"), text)
    problems.raise_if_any()


def with_part(key: str, value: Any, dotted_path: str, new: Any) -> dict[str, Any] | None:
    """Return the `value` of the option `key`, with the nested entry at `dotted_path` set to `new`.

    This serves `--set architecture.options.graph=torus`. Return None if the option has no such entries; the
    generated configuration of the actors may still have them.
    """
    path = tuple(dotted_path.split("."))
    value = value or _WITH_OPTIONS.get(key)
    if key in _WITH_OPTIONS and value and (path[0] in ("type", "options") or key == "architecture"):
        if not isinstance(value, Mapping):
            value = {"type": value}
        if path[0] not in ("type", "options"):
            path = ("options", *path)
    elif key != "model_args":
        return None
    return _set_nested(value, path, new)


def _set_nested(value: Any, path: tuple[str, ...], new: Any) -> dict[str, Any]:
    """Return a copy of nested mappings with `new` at a key path. Missing levels are created."""
    mapping = value if isinstance(value, Mapping) else {}
    key = path[0]
    if len(path) > 1:
        new = _set_nested(mapping.get(key), path[1:], new)
    return {**mapping, key: new}


def run_section(options: Mapping[str, Any], folder: Path = Path()) -> dict[str, Any]:
    """Build a run configuration's section `experiment` from options of `train`, such as `seed` and `workers`.

    The relative path of a file of devices starts at `folder`.

    Raises:
        ConfigError: the file of the devices cannot be read, or has errors.
    """
    written = without_empty(options)
    section: dict[str, Any] = {"commands": ["call coordinator run"]}
    # an option with the name of a key of the section sets that key
    section |= {key: written[key] for key in SECTION.fields if key in written and key in TRAINING.fields}
    if "devices" in written:
        section["devices"] = devices_section(written["devices"], folder, (FEDERATED, "devices"))
    if "checkpoint" not in written:
        return section
    actor = {"checkpoint": os.path.abspath(written["checkpoint"]), "resume": written.get("resume") or None}
    return {**section, "actor": without_empty(actor)}


def refuse_misplaced(config: Any, marks: Marks | None = None) -> None:
    """Raise ConfigError if options such as `rounds` are at a file's top level, instead of under `federated`.

    A misspelt section `federated` or `statistics` is refused too. `marks` has the YAML positions.
    """
    if not isinstance(config, Mapping) or any(str(key).startswith(("name", "profiles")) for key in config):
        return
    problems = Problems(marks)
    short = is_short(config)
    form = form_of(config) if short else TRAINING
    stray = [key for key in config if key in form.fields and (short or key not in ACTOR.fields)]
    if stray:
        if not short and stray == ["data"]:  # the file of a site or a hub
            return
        text = (
            f"{', '.join(map(repr, stray))} {'belong' if stray[1:] else 'belongs'} in the section "
            f"{form.name!r}; indent the options below a line '{form.name}:'"
        )
        problems.add((stray[0],), text, UnknownKeyError)
    if not short:
        for key in config:
            near = nearest(str(key), (FEDERATED, STUDY.name), likeness=0.7)
            if near:
                problems.add((key,), f"unknown section {key!r}; did you mean {near!r}?", UnknownKeyError)
    problems.raise_if_any()


def is_short(config: Any) -> bool:
    """Return True if a configuration has a section `federated` or `statistics`, which generates its roles."""
    return isinstance(config, Mapping) and form_of(config).name in config
