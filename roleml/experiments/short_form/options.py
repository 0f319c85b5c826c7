"""The options of `federated.train`, of the section `federated`, and of `roleml train`."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields, replace
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any, Literal

from roleml.core.builders.errors import Problems, UnknownKeyError
from roleml.core.builders.keys import ACTOR
from roleml.core.builders.value_types import Field, Flag, Integer, Number, Record, without_empty
from roleml.experiments.device_profiles import ClockKey, SeededNoiseKey
from roleml.experiments.short_form.devices import ClientDevices, devices_section
from roleml.library.data.options import BatchOptions, DataOptions
from roleml.library.statistics.options import StatisticsOptions
from roleml.shared.suggestions import nearest

if TYPE_CHECKING:
    from roleml.shared.yaml_files import Marks

__all__ = [
    "DATA_KEYS",
    "FEDERATED",
    "STUDY",
    "TRAINING",
    "Training",
    "check_options",
    "form_of",
    "is_short",
    "refuse_misplaced",
    "run_section",
    "with_part",
]

#: the name of the section
FEDERATED = "federated"
_POSITIVE = Number("a number", 0, above=True)


@dataclass(frozen=True, kw_only=True)
class Training(DataOptions):
    """A federated training. It also has all options of its data."""

    model: Annotated[
        Any,
        "a torch module or scikit-learn estimator, its class or dotted name; a pretrained model, as its name "
        "at Hugging Face or its folder; 'trees' for boosted trees; or 'mlp'",
    ] = None
    data: Annotated[
        Any, "a folder or file, 'digits', 'mnist', an object, or a list or function with each client's data"
    ] = None
    model_args: Annotated[
        Mapping[str, Any] | None,
        "arguments of the model's class; for a pretrained model: rank, layers, max_tokens, dtype; for "
        "trees: max_depth and others",
    ] = None
    start_from: Annotated[str | None, "the folder of an earlier run, whose model is trained further"] = None

    rounds: Annotated[int, Field(Integer(1), "the number of rounds; for trees, 100 by default")] = 10
    per_round: Annotated[
        int | float | None,
        Field(_POSITIVE, "the number of clients in a round, or a share such as 0.1; by default all"),
    ] = None
    epochs: Annotated[int, Field(Integer(1), "the passes of a client over its data in a round")] = 1
    loss: Annotated[
        Any, "cross-entropy, nll, binary, mse, mae, huber, or your own; by default that of the task"
    ] = None
    optimizer: Annotated[
        Any,
        "sgd, adam, adamw, a class, or {type: sgd, options: {momentum: 0.9}}; by default sgd, and adamw for "
        "a pretrained model",
    ] = None
    lr: Annotated[
        float | None, Field(_POSITIVE, "the learning rate; by default 0.05 for sgd, and else the optimiser's")
    ] = None
    fit: Annotated[Any, "your function for one epoch: fit(model, batches), or with a third 'optimizer'"] = (
        None
    )
    evaluate: Annotated[
        Any, "your function for a test: evaluate(model, batches) returns metrics by name, or (loss, accuracy)"
    ] = None
    script: Annotated[str | None, "a Python file with a loop over federated.rounds; each client runs it"] = (
        None
    )
    script_args: Annotated[Sequence[Any] | None, "the command line of the script"] = None

    algorithm: Annotated[
        Any,
        "fedavg, fedprox, scaffold, fednova, fedbn, ditto, fedadam, fedyogi, fedadagrad, fedavgm, median, "
        "trimmed-mean, a subclass of Algorithm, or {type: fedprox, options: {mu: 0.1}}; for trees: "
        "histograms or bagging",
    ] = "fedavg"
    updates: Annotated[Any, "small, tiny, a step for updates such as int8, or a list of them"] = None
    epsilon: Annotated[float | None, Field(_POSITIVE, "the budget of differential privacy for the run")] = (
        None
    )
    of: Annotated[
        Literal["clients", "records"],
        "whom 'epsilon' protects: whole clients, or single records such as patients",
    ] = "clients"
    delta: Annotated[float, Field(_POSITIVE, "the probability that 'epsilon' does not hold")] = 1e-5
    clip: Annotated[
        float | None,
        Field(
            _POSITIVE,
            "the largest norm of an update, or of a record's gradient; with 'epsilon', 1 by default",
        ),
    ] = None

    metric: Annotated[
        str | None, "the metric that chooses the model, such as f1; by default accuracy or loss"
    ] = None
    scores: Annotated[Sequence[str] | None, "further metrics to report, such as f1 and auc"] = None
    patience: Annotated[
        int | None, Field(Integer(1), "stop after this many rounds without a better model")
    ] = None

    device: Annotated[str | None, "the torch device, such as cuda or auto"] = None
    workers: Annotated[int, Field(Integer(1), "the number of processes that share the clients")] = 1
    stack: Annotated[
        int,
        Field(
            Integer(1),
            "the number of clients whose small torch models train as one computation; the result differs by "
            "rounding",
        ),
    ] = 1
    separate_actors: Annotated[bool, "make each simulated client an actor, which is slower"] = False
    track: Annotated[str | None, "a tracker for the run: mlflow, tensorboard or wandb"] = None
    checkpoint: Annotated[str | None, "a folder for the state after each round, to resume the run"] = None
    resume: Annotated[bool, "continue from 'checkpoint'"] = False

    scale_target: Annotated[
        bool | None,
        "let a regression learn standardised numbers; default: unless the model is trained or scales itself",
    ] = None

    architecture: Annotated[
        Any,
        "server, hierarchy, async, gossip, local, pooled, a subclass of Architecture, or {type: gossip, "
        "options: {graph: torus}}",
    ] = "server"
    baselines: Annotated[
        bool, "also test, at each client, a model that it has trained alone, and one trained on all data"
    ] = False

    devices: Annotated[
        Any,
        Field(
            ClientDevices(),
            "the simulated device of all clients, such as phone or {up_mbps: 5}; patterns of actors with "
            "their devices; or a YAML file with such patterns",
        ),
    ] = None
    clock: ClockKey = "real"
    seeded_noise: SeededNoiseKey = False
    max_busy_s: Annotated[
        float | None,
        Field(
            _POSITIVE, "with the virtual clock: the most processor time for one training; by default 600 s"
        ),
    ] = None


#: the options that are passed to the data; the simulation gives them the seed
DATA_KEYS = tuple(each.name for each in fields(DataOptions) if each.name != "seed")


def _record() -> Record:
    record = Record.of(Training, FEDERATED, "a federated training")
    seed = replace(record.fields["seed"], description="the seed of all random numbers of the run")
    own = {name: each for name, each in record.fields.items() if name in Training.__annotations__}
    return replace(record, fields={**own, "seed": seed, **{name: record.fields[name] for name in DATA_KEYS}})


TRAINING = _record()


def _study() -> Record:
    record = Record.of(StatisticsOptions, "statistics", "a study")
    unused = {
        "test",
        "validation",
        "group",
        "time_column",
        "schema",
        "text",
        "files",
        "size",
        "grey",
        "pixel_range",
        "keep",
        "normalize",
        "raw",
        "ignore_index",
    }
    unused |= {each.name for each in fields(BatchOptions)}
    changed = {
        "data": "a table, a folder or list with one for each client, or an object",
        "updates": "secure-sum, which hides each client's part of the sums",
        "columns": "the columns to describe; by default all but texts and identifiers",
        "target": "the column by which 'alpha' divides the rows",
    }
    shared = {
        name: replace(each, description=changed.get(name, each.description))
        for name, each in TRAINING.fields.items()
        if name in {*changed, "seed", "workers", *DATA_KEYS} - unused
    }
    consent = {
        "each": Field(Flag(), "show each simulated client's figures; the default, except in secure sums"),
        "extremes": Field(Flag(), "show the minimum and maximum of each simulated client"),
    }
    return replace(record, fields={"data": shared["data"], **record.fields, **consent, **shared})


STUDY = _study()
"""The options of `federated.statistics`, of the section `statistics`, and of `roleml stats`."""


#: the options that may be written as `{type: ..., options: ...}`, with their default type
_WITH_OPTIONS = {"algorithm": "fedavg", "architecture": "server", "optimizer": None}


def form_of(config: Mapping[str, Any]) -> Record:
    """Return the options of a configuration in the short form. Their `name` is that of its section."""
    return TRAINING if FEDERATED in config else STUDY


def check_options(config: Mapping[str, Any], marks: Marks | None = None) -> None:
    """Raise ConfigError for unknown options of a short form, and for invalid values. No data are read."""
    problems, form = Problems(marks), form_of(config)
    form.check(config[form.name], (form.name,), problems)
    problems.raise_if_any()
    if config[form.name].get("resume") and config[form.name].get("checkpoint") is None:
        text = "'resume' needs the 'checkpoint' of the run; without one, use 'start_from'"
        problems.add((form.name, "resume"), text)
    problems.raise_if_any()


def with_part(key: str, value: Any, part: str, new: Any) -> dict[str, Any] | None:
    """Return an option's value with another `part`, such as `options.graph` for the key `architecture`.

    Return None if the short form has no such part. The complete form may still have it.
    """
    path = tuple(part.split("."))
    value = value or _WITH_OPTIONS.get(key)
    if key in _WITH_OPTIONS and value and (path[0] in ("type", "options") or key == "architecture"):
        value = value if isinstance(value, Mapping) else {"type": value}
        path = path if path[0] in ("type", "options") else ("options", *path)
    elif key != "model_args":
        return None
    return _with_value(value, path, new)


def _with_value(value: Any, path: tuple[str, ...], new: Any) -> dict[str, Any]:
    around = value if isinstance(value, Mapping) else {}
    return {**around, path[0]: _with_value(around.get(path[0]), path[1:], new) if path[1:] else new}


def run_section(options: Mapping[str, Any], folder: Path = Path()) -> dict[str, Any]:
    """Return the section `experiment` that the options of a short form in this folder stand for.

    Raises:
        ConfigError: the file of the devices cannot be read, or has errors.
    """
    given = without_empty(options)
    section: dict[str, Any] = {"commands": ["call coordinator run"]}
    same = ("seed", "workers", "separate_actors", "track", "clock", "seeded_noise", "max_busy_s")
    section |= {key: given[key] for key in same if key in given}
    if "devices" in given:
        section["devices"] = devices_section(given["devices"], folder, (FEDERATED, "devices"))
    section |= {"batch": given["stack"]} if "stack" in given else {}
    if "checkpoint" not in given:
        return section
    actor = {"checkpoint": os.path.abspath(given["checkpoint"]), "resume": given.get("resume") or None}
    return {**section, "actor": without_empty(actor)}


def refuse_misplaced(config: Any, marks: Marks | None = None) -> None:
    """Raise ConfigError if a file has options of the short form, but not within their section."""
    if not isinstance(config, Mapping) or any(str(key).startswith(("name", "profiles")) for key in config):
        return
    problems, short = Problems(marks), is_short(config)
    form = form_of(config) if short else TRAINING
    if stray := [key for key in config if key in form.fields and (short or key not in ACTOR.fields)]:
        if not short and stray == ["data"]:  # the file of a device or a hub
            return
        text = (
            f"{', '.join(map(repr, stray))} {'belong' if stray[1:] else 'belongs'} in the section "
            f"{form.name!r}; indent the options below a line '{form.name}:'"
        )
        problems.add((stray[0],), text, UnknownKeyError)
    for key in () if short else config:
        if near := nearest(str(key), (FEDERATED, STUDY.name), likeness=0.7):
            problems.add((key,), f"unknown section {key!r}; did you mean {near!r}?", UnknownKeyError)
    problems.raise_if_any()


def is_short(config: Any) -> bool:
    """Tell whether a configuration has the short form."""
    return isinstance(config, Mapping) and form_of(config).name in config
