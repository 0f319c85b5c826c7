"""Tune each method on the same rates, repeat it with several seeds, and write a table and a plot.

The guide is docs/methods/compare-a-method.md.
"""

from __future__ import annotations

import argparse
import csv
import glob
import hashlib
import importlib
import json
import math
import os
import pkgutil
import re
import statistics
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import redirect_stdout
from dataclasses import dataclass, field
from functools import cache, cached_property
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import yaml
from matplotlib.figure import Figure

import roleml.essentials as rml
from roleml import federated
from roleml.library.architectures import Architecture

HERE = Path(__file__).resolve().parent
#: the title of each column, its metric, and the factor for its unit
COLUMNS = {
    "shared accuracy (%)": ("test_accuracy", 100),
    "personal accuracy (%)": ("clients.test_accuracy", 100),
    "worst client (%)": ("clients.test_accuracy.worst", 100),
    "total MB": ("total_bytes", 1e-6),
    "clients' work (GFLOP)": ("operations", 1e-9),
}
#: options that only make a run faster. They hide its work from this process.
FOR_SPEED = ("workers", "stack")
#: options that may name files which a run reads
INPUTS = ("data", "test", "validation", "schema", "division", "start_from")
#: the files with the options of all runs, and with the scores of one finished run
SETTINGS, SCORES = "settings.json", "scores.json"
AT_END = "†"

Scores = dict[str, float]


@dataclass(frozen=True)
class Method:
    """An algorithm or an architecture, and the values of one option among which the tuning chooses."""

    name: str
    type: str
    tuned: tuple[str, Sequence[Any]] | None = None
    kind: str = "algorithm"
    has_shared_model: bool = True
    #: further options of `federated.train`
    changes: Mapping[str, Any] = field(default_factory=dict)

    def trials(self, rates: Sequence[float]) -> list[dict[str, Any]]:
        """Return the settings to try: each rate with each value of the option."""
        if self.tuned is None:
            return [{"lr": lr} for lr in rates]
        option, values = self.tuned
        return [{"lr": lr, option: value} for lr in rates for value in values]

    def options(self, trial: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options of `federated.train` for one trial."""
        own = {name: value for name, value in trial.items() if name != "lr"}
        spec = {"type": self.type, "options": own} if own else self.type
        return {self.kind: spec, "lr": trial["lr"], **self.changes}


FEDAVG = Method("FedAvg", "fedavg")
METHODS = [
    FEDAVG,
    Method("local", "local", kind="architecture", has_shared_model=False, changes={"per_round": None}),
    Method("fine-tuned", "fine_tuning.FineTunedFedAvg", ("tuning_passes", [1, 3, 10])),
    Method("MOON", "moon.MOON", ("mu", [0.1, 1.0, 5.0])),
    Method("FedDyn", "feddyn.FedDyn", ("alpha", [0.001, 0.01, 0.1])),
    Method("FedLC", "fedlc.FedLC", ("tau", [0.01, 0.1, 1.0])),
    Method("FedRep", "fedrep.FedRep", ("head_passes", [1, 3, 5]), has_shared_model=False),
    Method("FedBABU", "fedbabu.FedBABU", ("tuning_passes", [1, 3, 10])),
    Method("pFedMe", "pfedme.PFedMe", ("lam", [1.0, 2.0, 5.0])),
    Method("Per-FedAvg", "per_fedavg.PerFedAvg", ("alpha", [0.01, 0.1, 0.3])),
    Method("APFL", "apfl.APFL", ("alpha", [0.25, 0.5, 0.75])),
    Method("FedProto", "fedproto.FedProto", ("lam", [0.01, 0.1, 1.0]), has_shared_model=False),
    Method("q-FedAvg", "qfedavg.QFedAvg", ("q", [0.01, 0.1, 1.0])),
    Method("power-of-choice", "power_of_choice.PowerOfChoice", kind="architecture"),
]
ATTACKS = {
    "no attack": "fedavg",
    "flipped labels": "attacks.FlipLabels",
    "scaled updates": "attacks.ScaleUpdates",
    "reversed updates": "attacks.ReverseUpdates",
}


class Row(NamedTuple):
    """A method's result: the mean and the standard deviation over the seeds, for each column that it has."""

    name: str
    settings: Mapping[str, Any]
    values: Mapping[str, tuple[float, float]]
    #: the settings among which the tuning has chosen
    trials: Sequence[Mapping[str, Any]] = ()

    def settings_at_ends(self) -> list[str]:
        """Return the names of the chosen settings that are the lowest or highest of several numbers."""
        names = []
        for name, value in self.settings.items():
            tried = [trial[name] for trial in self.trials]
            is_range = all(type(each) in (int, float) for each in tried) and len(set(tried)) > 1
            if is_range and value in (min(tried), max(tried)):
                names.append(name)
        return names


@dataclass(frozen=True)
class Study:
    """The options that all runs have in common, the seeds, the rates, and the folder of the runs."""

    options: Mapping[str, Any]
    seeds: int
    rates: Sequence[float]
    folder: Path
    #: the value of `--decay`
    decay: Any = None

    @cached_property
    def digest_of_data(self) -> str:
        """A digest of the names and contents of the files that the options `INPUTS` name."""
        digest = hashlib.sha256()
        for file in files_named([self.options.get(name) for name in INPUTS]):
            if not file.resolve().is_relative_to(self.folder.resolve()):
                digest.update(os.fsencode(file))
                with file.open("rb") as opened:
                    while block := opened.read(1 << 20):
                        digest.update(block)
        return digest.hexdigest()

    def open_folder(self) -> None:
        """Begin a comparison, or continue one. Raises FileExistsError if the folder has anything else."""
        options = {name: value for name, value in self.options.items() if name not in FOR_SPEED}
        settings = json.loads(json.dumps({**options, "--decay": self.decay}, default=str))
        file = self.folder / SETTINGS
        if file.exists():
            earlier = json.loads(file.read_text(encoding="utf-8"))
            changed = [name for name in {**earlier, **settings} if earlier.get(name) != settings.get(name)]
            if changed:
                values = describe({name: earlier.get(name) for name in changed})
                raise FileExistsError(f"the runs in {self.folder} have other settings ({values})")
        elif self.folder.is_file() or any(self.folder.glob("*")):
            raise FileExistsError(f"{self.folder} exists, and is not a comparison that can continue")
        else:
            write_json(settings, file)

    def tune(self, method: Method) -> Row:
        """Choose the trial with the best validation accuracy for the first seed, and repeat it."""
        trials = method.trials(self.rates)
        first_runs = [self.train(method, trial, seed=0) for trial in trials]
        best = max(range(len(trials)), key=lambda number: validation_score(first_runs[number]))
        if first_runs[best] is None:
            return Row(method.name, {}, {}, trials)
        return self.repeat(method, trials[best])._replace(trials=trials)

    def repeat(self, method: Method, trial: Mapping[str, Any]) -> Row:
        """Run a trial with all seeds. If any run fails, the row has no values."""
        done = []
        for seed in range(self.seeds):
            scores = self.train(method, trial, seed)
            if scores is None:
                return Row(method.name, trial, {})
            done.append(scores)
        if not any("operations" in scores for scores in done):
            counted = self.train(method, trial, seed=0, must_count=True) or {}
            done[0]["operations"] = counted.get("operations", 0)
        values = {}
        for title, (metric, factor) in COLUMNS.items():
            # a run can lack a score: secure aggregation hides the worst client, for example
            found = [factor * scores[metric] for scores in done if metric in scores]
            is_uncounted = metric == "operations" and not any(found)  # see `WorkCounter.operations`
            if found and not is_uncounted and (method.has_shared_model or metric != "test_accuracy"):
                values[title] = (statistics.mean(found), statistics.stdev(found) if found[1:] else 0.0)
        return Row(method.name, trial, values)

    def train(
        self, method: Method, trial: Mapping[str, Any], seed: int, *, must_count: bool = False
    ) -> Scores | None:
        """Return the scores of a run's last round, or None if it fails or is rejected. No run is made twice.

        Args:
            must_count: make a further run without the options `FOR_SPEED`.

        Raises:
            ConfigError: the study's first run is rejected, so stopping loses nothing.
        """
        name = f"{method.name}, {describe(trial)}, seed {seed}" + (", counted" if must_count else "")
        output = self.folder / "runs" / re.sub(r"[^\w.+]", "-", name.replace(", ", "_"))
        code = digest_of_code(method.type, self.options.get("model"))
        key = {"method": method.type, "trial": repr(method.options(trial)), "code": code}
        key |= {"data": self.digest_of_data, "RoleML version": roleml_version()}
        if (output / SCORES).exists():
            stored = json.loads((output / SCORES).read_text(encoding="utf-8"))
            changed = [part for part in key if stored["key"].get(part) != key[part]]
            if not changed:
                return stored["scores"]
            print(f"{name}: runs again, with other {' and '.join(changed)}", file=sys.stderr)
        options = {**self.options, **method.options(trial), "seed": seed, "metric": "clients.accuracy"}
        options["validate_every"] = options["rounds"]
        options["lr"] = with_decay(trial["lr"], self.decay)
        if must_count:
            options = {name: value for name, value in options.items() if name not in FOR_SPEED}
        try:
            with redirect_stdout(sys.stderr):  # RoleML logs to stdout, which is for the table
                scores = run_and_count(method, {**options, "output": output})
        except (rml.HandlerError, rml.ConfigError) as error:
            if isinstance(error, rml.ConfigError) and not output.parent.exists():
                raise
            print(f"{name}: failed: {error}", file=sys.stderr)
            return None
        write_json({"key": key, "scores": scores}, output / SCORES)
        print(f"{name}: validation accuracy {scores['clients.val_accuracy']:.3f}", file=sys.stderr)
        return scores

    def attack(self, trial: Mapping[str, Any]) -> list[Row]:
        """Return a row for each attack on federated averaging, with the mean and with the median."""
        rows = []
        for name, algorithm in ATTACKS.items():
            for merger in ("average", "median"):
                method = Method(f"{name}, {merger}", algorithm, changes={"merger": merger})
                if (algorithm, merger) != ("fedavg", "average"):  # that is the row of FedAvg
                    rows.append(self.repeat(method, trial))
        return rows


def run_and_count(method: Method, options: Mapping[str, Any]) -> Scores:
    """Train. Return the result's numbers, the bytes, and the operations if this process can count them."""
    counter = importlib.import_module("work").WorkCounter()  # `main` has added its folder to the path
    with counter.counting(class_named(method.type) if "." in method.type else None):
        run = federated.train(**options, quiet=True)
    scores = {name: value for name, value in run.result.items() if isinstance(value, int | float)}
    scores["total_bytes"] = max(each.get("total_bytes", 0) for each in run.metrics)
    if all(options.get(name) is None for name in FOR_SPEED):
        scores["operations"] = counter.operations
    return scores


def rates_between(low: float, high: float, count: int) -> list[float]:
    """Return rates with equal ratios. The inner ones are rounded to two digits, and so may coincide."""
    rounded = {float(f"{lr:.2g}") for lr in np.geomspace(low, high, count)[1:-1]}
    return sorted({low, high, *(lr for lr in rounded if low < lr < high)})


def with_decay(lr: float, decay: Any) -> Any:
    """Return the option `lr` for a rate that begins at `lr`."""
    if decay is None:
        return lr
    if isinstance(decay, str):
        return {"type": decay, "options": {"start": lr}}
    if isinstance(decay, dict):
        return {0: lr, **{number: lr * factor for number, factor in decay.items()}}
    return {"type": "exponential", "options": {"start": lr, "factor": decay}}


def digest_of_code(*names: Any) -> str:
    """Return a digest of the files that define some classes, and of your own files that these import."""
    modules = set()
    for name in names:
        if re.fullmatch(r"\w+(\.\w+)+", str(name)):
            try:
                found = class_named(name)
            except ImportError, AttributeError:  # the run reports it
                continue
            modules |= {getattr(each, "__module__", "") for each in getattr(found, "__mro__", [found])}
    digest = hashlib.sha256()
    for file in importlib.import_module("source_files").source_files(modules):
        digest.update(file.read_bytes())
    return digest.hexdigest()


@cache
def roleml_version() -> str:
    """Return the version without its commit, which also changes when you commit your own method."""
    printed = subprocess.check_output([sys.executable, "-m", "roleml", "--version"], encoding="utf-8")
    return printed.strip().partition("+")[0]


def files_named(value: Any) -> Iterator[Path]:
    """Yield the files of all paths and patterns in an option's value, except a folder's hidden ones."""
    if isinstance(value, dict | list):
        for each in value.values() if isinstance(value, dict) else value:
            yield from files_named(each)
    elif isinstance(value, str):
        pattern = os.path.expanduser(value)
        for path in [pattern] if os.path.exists(pattern) else sorted(glob.glob(pattern, recursive=True)):
            inside = sorted(glob.glob(os.path.join(glob.escape(path), "**"), recursive=True))
            yield from filter(Path.is_file, map(Path, [path, *inside]))


def class_named(dotted_name: str) -> Any:
    return pkgutil.resolve_name(":".join(dotted_name.rsplit(".", 1)))


def write_json(value: Any, file: Path) -> None:
    """Write a file completely or not at all, since the comparison may be killed at any time."""
    file.parent.mkdir(parents=True, exist_ok=True)
    partial = file.with_suffix(".partial")
    partial.write_text(json.dumps(value, indent=2), encoding="utf-8")
    partial.replace(file)


def validation_score(scores: Scores | None) -> tuple[float, float]:
    """Return the clients' validation accuracy, and their negated loss to break ties."""
    if scores is None:
        return -math.inf, -math.inf
    return scores["clients.val_accuracy"], -scores["clients.val_loss"]


def describe(settings: Mapping[str, Any], marked: Sequence[str] = ()) -> str:
    return ", ".join(f"{name} {value}{AT_END * (name in marked)}" for name, value in settings.items())


def to_markdown(rows: Sequence[Row]) -> str:
    lines = [["method", "chosen settings", "trials", *COLUMNS], ["---", "---", *["--:"] * (1 + len(COLUMNS))]]
    for row in rows:
        tuning = [describe(row.settings, row.settings_at_ends()), str(len(row.trials) or "")]
        lines.append([row.name, *tuning, *(cell(row, title) for title in COLUMNS)])
    text = "".join(f"| {' | '.join(line)} |\n" for line in lines)
    if any(row.settings_at_ends() for row in rows):
        text += f"\n{AT_END} at an end of the tried range, so a value beyond it may be better\n"
    return text


def cell(row: Row, title: str) -> str:
    if title not in row.values:
        return "" if row.values else "failed"
    mean, deviation = row.values[title]
    if "GFLOP" in title and mean < 1:
        return f"{mean:.2g}"
    return f"{mean:.1f} ± {deviation:.1f}" if deviation and "%" in title else f"{mean:.1f}"


def write_csv(rows: Sequence[Row], file: Path) -> None:
    with file.open("w", encoding="utf-8", newline="") as opened:
        writer = csv.writer(opened)
        writer.writerow(["method", "settings", "column", "mean", "standard deviation", "trials", "at an end"])
        for row in rows:
            tuning = [len(row.trials) or "", " ".join(row.settings_at_ends())]
            for title, (mean, deviation) in row.values.items():
                writer.writerow([row.name, describe(row.settings), title, mean, deviation, *tuning])


def plot(rows: Sequence[Row], file: Path) -> None:
    """Draw a panel for each column, with a point for each method, and a line at FedAvg's value."""
    figure = Figure(figsize=(12, 1.1 + 0.28 * len(rows)), layout="constrained")
    panels = figure.subplots(1, len(COLUMNS), sharey=True)
    for panel, title in zip(panels, COLUMNS, strict=True):
        for place, row in enumerate(rows):
            if title not in row.values:
                continue
            mean, deviation = row.values[title]
            panel.errorbar(mean, place, xerr=deviation, fmt="o", color="tab:blue")
            if row.name == FEDAVG.name:
                panel.axvline(mean, color="grey", linestyle="--", linewidth=1)
        panel.set_xlabel(title)
        panel.grid(axis="y", color="0.92")
        if "%" not in title:
            panel.axvline(0, color="0.92")  # so the axis of a cost includes 0
    panels[0].set_yticks(range(len(rows)), [row.name for row in rows])
    panels[0].set_ylim(len(rows) - 0.5, -0.5)
    figure.savefig(file, dpi=110)


def read_value(text: str) -> Any:
    """Read a value as YAML, and a number such as 1e-3 as a float, which PyYAML takes for a string."""
    try:
        return with_floats(yaml.safe_load(text))
    except yaml.YAMLError as error:
        raise argparse.ArgumentTypeError(f"{text!r} is not valid YAML") from error


def with_floats(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: with_floats(each) for key, each in value.items()}
    if isinstance(value, list):
        return [with_floats(each) for each in value]
    if isinstance(value, str) and re.fullmatch(r"[-+]?(\d+\.?\d*|\.\d+)[eE][-+]?\d+", value):
        return float(value)
    return value


def reject_hidden_module(dotted_name: str) -> None:
    """Reject a name whose file is in the current folder, if Python would import an example instead."""
    file = Path(f"{dotted_name.partition('.')[0]}.py")
    if file.exists() and (HERE / file).exists() and not file.samefile(HERE / file):
        raise argparse.ArgumentTypeError(f"your {file} has the same name as {HERE / file}; rename yours")


def kind_of(name: str) -> str:
    """Return the option of `federated.train` that takes this class or built-in algorithm."""
    if "." not in name:
        return "algorithm"
    reject_hidden_module(name)
    try:
        found = class_named(name)
    except (ImportError, AttributeError) as error:
        raise argparse.ArgumentTypeError(f"cannot import {name}: {error}") from error
    return "architecture" if isinstance(found, type) and issubclass(found, Architecture) else "algorithm"


def setting(text: str) -> tuple[str, Any]:
    """Read `name=value`, where the value is YAML."""
    name, equals, value = text.partition("=")
    if not equals:
        raise argparse.ArgumentTypeError(f"{text!r} has no value; write NAME=VALUE")
    if name == "model":
        reject_hidden_module(value)
    return name, read_value(value)


def own_method(text: str) -> Method:
    """Read `module.Class`, or `module.Class:option=first,second` with any number of values."""
    dotted_name, _, tuned = text.partition(":")
    option, _, listed = tuned.partition("=")
    values = read_value(f"[{listed}]")
    if tuned and not values:
        raise argparse.ArgumentTypeError(f"{option!r} has no values; write {option}=A,B,C")
    if option == "lr":
        raise argparse.ArgumentTypeError("'lr' is the clients' rate, which --lr sets; tune another option")
    name = dotted_name.rpartition(".")[2]
    if any(name == rival.name for rival in METHODS):
        name = dotted_name
    return Method(name, dotted_name, (option, values) if tuned else None, kind_of(dotted_name))


def decay(text: str) -> Any:
    """Read a factor for each round, `cosine`, `linear`, or a mapping from rounds to factors."""
    value = read_value(text)
    steps = value if isinstance(value, dict) else {1: value}
    are_factors = all(type(factor) in (int, float) and 0 < factor <= 1 for factor in steps.values())
    are_rounds = all(type(number) is int and number > 0 for number in steps)
    if not (value in ("cosine", "linear") or (are_factors and are_rounds)):
        raise argparse.ArgumentTypeError(
            f"{text!r} is not a decay; write a factor like 0.99, cosine, linear, or '{{50: 0.1, 75: 0.01}}'"
        )
    return value


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    names = [*(method.name for method in METHODS), "attacks"]
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add(
        "--add",
        type=own_method,
        action="append",
        default=[],
        help="your algorithm or architecture, as module.Class:option=A,B,C",
    )
    add("--only", nargs="+", choices=names, default=names, metavar="NAME", help=f"of {', '.join(names)}")
    add("--set", type=setting, action="append", default=[], help="an option for all runs, such as rounds=100")
    add("--lr", type=float, nargs=2, default=[0.05, 1.6], metavar=("LOW", "HIGH"), help="the range of rates")
    add("--rates", type=int, default=6, help="the number of rates in that range, which all methods try")
    add("--decay", type=decay, help="a factor for each round, cosine, linear, or '{ROUND: FACTOR}'")
    add("--seeds", type=int, default=3, help="the number of seeds")
    add("--output", type=Path, default=Path("comparison"), help="a new folder, or one to continue")
    parsed = parser.parse_args(arguments)
    chosen_here = {"seed", "algorithm", "architecture", "metric", "validate_every", "output", "quiet"}
    if "lr" in dict(parsed.set):
        parser.error("this command chooses 'lr' for each run; use --lr, and --decay for a schedule")
    for name in sorted(chosen_here & dict(parsed.set).keys()):
        parser.error(f"this command chooses {name!r} for each run; remove it from --set")
    for name in sorted({"checkpoint", "resume"} & dict(parsed.set).keys()):
        parser.error(f"the runs cannot share one checkpoint; remove {name!r} from --set")
    if dict(parsed.set).get("epsilon") is not None:
        parser.error(
            "this command compares the clients' scores, which differential privacy does not cover; "
            "remove 'epsilon' from --set"
        )
    if not all(0 < number < math.inf for number in (parsed.seeds, parsed.rates, *parsed.lr)):
        parser.error("--seeds, --rates and --lr must be above 0")
    if parsed.rates == 1 and len(set(parsed.lr)) > 1:
        parser.error("one rate cannot cover a range; give --lr the same rate twice")
    types = {method.name: method.type for method in parsed.add}
    for method in parsed.add:
        if types[method.name] != method.type:
            parser.error(f"{method.type} and {types[method.name]} would have the same row; rename one class")
    if "attacks" in parsed.only and FEDAVG.name not in parsed.only:
        parser.error("the attacks use the rate that FedAvg has chosen; add FedAvg to --only")
    return parsed


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the comparison. Return 1 if a row has failed, 2 for wrong options, and 0 otherwise."""
    sys.path += [str(HERE), str(Path.cwd())]  # for these methods, and for the reader's
    parsed = parse(arguments)
    common = yaml.safe_load((HERE / "training.yaml").read_text(encoding="utf-8"))["federated"]
    rates = rates_between(*sorted(parsed.lr), parsed.rates)
    study = Study({**common, **dict(parsed.set)}, parsed.seeds, rates, parsed.output, parsed.decay)
    try:
        study.open_folder()
    except FileExistsError as error:
        print(f"error: {error}; name a new folder with --output", file=sys.stderr)
        return 2
    methods = [*parsed.add, *(method for method in METHODS if method.name in parsed.only)]
    try:
        rows = [study.tune(method) for method in methods]
    except rml.ConfigError as error:
        (parsed.output / SETTINGS).unlink()  # so that the corrected command can use the folder
        if not any(parsed.output.iterdir()) and parsed.output.resolve() != Path.cwd():
            parsed.output.rmdir()
        print(f"error: {error}", file=sys.stderr)
        return 2
    plot(rows, parsed.output / "comparison.png")
    if "attacks" in parsed.only and rows[methods.index(FEDAVG)].settings:
        rows += study.attack(rows[methods.index(FEDAVG)].settings)
    write_csv(rows, parsed.output / "comparison.csv")
    (parsed.output / "comparison.md").write_text(to_markdown(rows), encoding="utf-8")
    print(to_markdown(rows), end="")
    return 0 if all(row.values for row in rows) else 1


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        print("\ninterrupted; repeat the command to continue", file=sys.stderr)
        sys.exit(130)
