"""Tune each method with the same budget, repeat it with several seeds, and write a table and a plot.

The guide is docs/methods/compare-a-method.md.
"""

from __future__ import annotations

import argparse
import csv
import math
import pkgutil
import re
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

import numpy as np
import yaml
from matplotlib.figure import Figure

import roleml.essentials as rml
from roleml import federated, runs
from roleml.library.architectures import Architecture

HERE = Path(__file__).resolve().parent
TRIALS = 4
#: the title of each column, its metric, and the factor for its unit
COLUMNS = {
    "shared accuracy (%)": ("test_accuracy", 100),
    "personal accuracy (%)": ("clients.test_accuracy", 100),
    "worst client (%)": ("clients.test_accuracy.worst", 100),
    "total MB": ("total_bytes", 1e-6),
}


@dataclass(frozen=True)
class Method:
    """An algorithm or an architecture, and the two values of one option between which the tuning chooses."""

    name: str
    type: str
    tuned: tuple[str, Sequence[Any]] | None = None
    kind: str = "algorithm"
    has_shared_model: bool = True
    #: further options of `federated.train`
    changes: Mapping[str, Any] = field(default_factory=dict)

    def trials(self, low_lr: float, high_lr: float) -> list[dict[str, Any]]:
        """Return the settings to try: two rates for each value of the option, or else only rates."""
        if self.tuned is None:
            return [{"lr": float(f"{lr:.2g}")} for lr in np.geomspace(low_lr, high_lr, TRIALS)]
        option, values = self.tuned
        return [{"lr": lr, option: value} for lr in (low_lr, high_lr) for value in values]

    def options(self, trial: Mapping[str, Any]) -> dict[str, Any]:
        """Return the options of `federated.train` for one trial."""
        own = {name: value for name, value in trial.items() if name != "lr"}
        spec = {"type": self.type, "options": own} if own else self.type
        return {self.kind: spec, "lr": trial["lr"], **self.changes}


FEDAVG = Method("FedAvg", "fedavg")
METHODS = [
    FEDAVG,
    Method("local", "local", kind="architecture", has_shared_model=False, changes={"per_round": None}),
    Method("MOON", "moon.MOON", ("mu", [0.1, 1.0])),
    Method("FedDyn", "feddyn.FedDyn", ("alpha", [0.01, 0.1])),
    Method("FedLC", "fedlc.FedLC", ("tau", [0.1, 1.0])),
    Method("FedRep", "fedrep.FedRep", ("head_passes", [1, 3]), has_shared_model=False),
    Method("FedBABU", "fedbabu.FedBABU", ("tuning_passes", [1, 3])),
    Method("pFedMe", "pfedme.PFedMe", ("lam", [2.0, 5.0])),
    Method("Per-FedAvg", "per_fedavg.PerFedAvg", ("alpha", [0.01, 0.1])),
    Method("APFL", "apfl.APFL", ("alpha", [0.25, 0.75])),
    Method("FedProto", "fedproto.FedProto", ("lam", [0.1, 1.0]), has_shared_model=False),
    Method("q-FedAvg", "qfedavg.QFedAvg", ("q", [0.1, 1.0])),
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


@dataclass(frozen=True)
class Study:
    """The options that all runs have in common, the seeds, the range of rates, and the folder of the runs."""

    options: Mapping[str, Any]
    seeds: int
    rates: Sequence[float]
    folder: Path

    def tune(self, method: Method) -> Row:
        """Choose the trial with the best validation accuracy for the first seed, and repeat it."""
        trials = method.trials(*self.rates)
        first_runs = [self.train(method, trial, seed=0) for trial in trials]
        best = max(range(len(trials)), key=lambda number: validation_score(first_runs[number]))
        return self.repeat(method, trials[best], first_runs[best])

    def repeat(self, method: Method, trial: Mapping[str, Any], first_run: Any) -> Row:
        """Run a trial with the other seeds. If any run fails, the row has no values."""
        if first_run is None:
            return Row(method.name, trial, {})
        done = [first_run, *(self.train(method, trial, seed) for seed in range(1, self.seeds))]
        if None in done:
            return Row(method.name, trial, {})
        # a run can lack a score: secure aggregation hides the worst client, for example
        measured = {*first_run.result, "total_bytes"}
        if not method.has_shared_model:
            measured.discard("test_accuracy")
        columns = {title: (metric, unit) for title, (metric, unit) in COLUMNS.items() if metric in measured}
        (found,) = runs.compare(done, metrics=[metric for metric, _ in columns.values()]).rows()
        values = {
            title: (factor * found[metric], factor * (found.get(f"{metric} deviation") or 0))
            for title, (metric, factor) in columns.items()
        }
        return Row(method.name, trial, values)

    def train(self, method: Method, trial: Mapping[str, Any], seed: int) -> Any:
        """Return a finished run, whose last round is tested. Return None if it fails or is rejected.

        Raises:
            ConfigError: the study's first run is rejected, so stopping loses nothing.
        """
        name = f"{method.name}, {describe(trial)}, seed {seed}"
        options = {**self.options, **method.options(trial), "seed": seed, "metric": "clients.accuracy"}
        options["validate_every"] = options["rounds"]
        output = self.folder / "runs" / name.replace(", ", "_").replace(" ", "-")
        try:
            run = federated.train(**options, output=output, quiet=True)
        except (rml.HandlerError, rml.ConfigError) as error:
            if isinstance(error, rml.ConfigError) and not self.folder.exists():
                raise
            print(f"{name}: failed: {error}", file=sys.stderr)
            return None
        print(f"{name}: validation accuracy {run.result['clients.val_accuracy']:.3f}", file=sys.stderr)
        return run

    def attack(self, trial: Mapping[str, Any]) -> list[Row]:
        """Return a row for each attack on federated averaging, with the mean and with the median."""
        rows = []
        for name, algorithm in ATTACKS.items():
            for merger in ("average", "median"):
                method = Method(f"{name}, {merger}", algorithm, changes={"merger": merger})
                if (algorithm, merger) != ("fedavg", "average"):  # that is the row of FedAvg
                    rows.append(self.repeat(method, trial, self.train(method, trial, seed=0)))
        return rows


def validation_score(run: Any) -> tuple[float, float]:
    """Return the clients' validation accuracy, and their negated loss to break ties."""
    if run is None:
        return -math.inf, -math.inf
    return run.result["clients.val_accuracy"], -run.result["clients.val_loss"]


def describe(settings: Mapping[str, Any]) -> str:
    return ", ".join(f"{name} {value}" for name, value in settings.items())


def to_markdown(rows: Sequence[Row]) -> str:
    lines = [["method", "chosen settings", *COLUMNS], ["---", "---", *["--:"] * len(COLUMNS)]]
    lines += [[row.name, describe(row.settings), *(cell(row, title) for title in COLUMNS)] for row in rows]
    return "".join(f"| {' | '.join(line)} |\n" for line in lines)


def cell(row: Row, title: str) -> str:
    if title not in row.values:
        return "" if row.values else "failed"
    mean, deviation = row.values[title]
    return f"{mean:.1f} ± {deviation:.1f}" if deviation and "%" in title else f"{mean:.1f}"


def write_csv(rows: Sequence[Row], file: Path) -> None:
    with file.open("w", encoding="utf-8", newline="") as opened:
        writer = csv.writer(opened)
        writer.writerow(["method", "settings", "column", "mean", "standard deviation"])
        for row in rows:
            for title, (mean, deviation) in row.values.items():
                writer.writerow([row.name, describe(row.settings), title, mean, deviation])


def plot(rows: Sequence[Row], file: Path) -> None:
    """Draw a panel for each column, with a point for each method, and a line at FedAvg's value."""
    figure = Figure(figsize=(11, 1.1 + 0.28 * len(rows)), layout="constrained")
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
    panels[-1].axvline(0, color="0.92")  # so the axis of the bytes includes 0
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
        found = pkgutil.resolve_name(":".join(name.rsplit(".", 1)))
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
    """Read `module.Class`, or `module.Class:option=first,second`."""
    dotted_name, _, tuned = text.partition(":")
    option, _, listed = tuned.partition("=")
    values = read_value(f"[{listed}]")
    if tuned and len(values) != TRIALS // 2:
        raise argparse.ArgumentTypeError(f"each method tries two values of its option; write {option}=A,B")
    name = dotted_name.rpartition(".")[2]
    if any(name == rival.name for rival in METHODS):
        name = dotted_name
    return Method(name, dotted_name, (option, values) if tuned else None, kind_of(dotted_name))


def parse(arguments: Sequence[str] | None) -> argparse.Namespace:
    names = [*(method.name for method in METHODS), "attacks"]
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add(
        "--add",
        type=own_method,
        action="append",
        default=[],
        help="your algorithm or architecture, as module.Class:option=A,B",
    )
    add("--only", nargs="+", choices=names, default=names, metavar="NAME", help=f"of {', '.join(names)}")
    add("--set", type=setting, action="append", default=[], help="an option for all runs, such as rounds=100")
    add("--lr", type=float, nargs=2, default=[0.15, 0.4], metavar=("LOW", "HIGH"), help="the range of rates")
    add("--seeds", type=int, default=3, help="the number of seeds")
    add("--output", type=Path, default=Path("comparison"), help="a new folder for the results")
    parsed = parser.parse_args(arguments)
    chosen_here = {"lr", "seed", "algorithm", "architecture", "metric", "validate_every", "output", "quiet"}
    for name in sorted(chosen_here & dict(parsed.set).keys()):
        parser.error(f"this command chooses {name!r} for each run; remove it from --set")
    for name in sorted({"checkpoint", "resume"} & dict(parsed.set).keys()):
        parser.error(f"the runs cannot share one checkpoint; remove {name!r} from --set")
    if dict(parsed.set).get("epsilon") is not None:
        parser.error(
            "this command compares the clients' scores, which differential privacy does not cover; "
            "remove 'epsilon' from --set"
        )
    if parsed.seeds < 1 or min(parsed.lr) <= 0:
        parser.error("--seeds and --lr must be above 0")
    if "attacks" in parsed.only and FEDAVG.name not in parsed.only:
        parser.error("the attacks use the rate that FedAvg has chosen; add FedAvg to --only")
    if parsed.output.exists():
        parser.error(f"{parsed.output} exists; name a new folder with --output")
    return parsed


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the comparison. Return 1 if a row has failed, 2 for wrong options, and 0 otherwise."""
    sys.path += [str(HERE), str(Path.cwd())]  # for these methods, and for the reader's
    parsed = parse(arguments)
    common = yaml.safe_load((HERE / "training.yaml").read_text(encoding="utf-8"))["federated"]
    study = Study({**common, **dict(parsed.set)}, parsed.seeds, parsed.lr, parsed.output)
    methods = [*parsed.add, *(method for method in METHODS if method.name in parsed.only)]
    try:
        rows = [study.tune(method) for method in methods]
    except rml.ConfigError as error:
        print(f"error: {error}", file=sys.stderr)
        return 2
    parsed.output.mkdir(parents=True, exist_ok=True)
    plot(rows, parsed.output / "comparison.png")
    if "attacks" in parsed.only:
        rows += study.attack(rows[methods.index(FEDAVG)].settings)
    write_csv(rows, parsed.output / "comparison.csv")
    (parsed.output / "comparison.md").write_text(to_markdown(rows), encoding="utf-8")
    print(to_markdown(rows), end="")
    return 0 if all(row.values for row in rows) else 1


if __name__ == "__main__":
    sys.exit(main())
