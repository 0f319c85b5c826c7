"""The experiment of an earlier run, as the base of a sweep."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.choices.options import TRAINING
from roleml.runs.folder import CONFIG, holds_run
from roleml.runs.json_values import plain
from roleml.runs.options import OPTIONS
from roleml.runs.run import Run
from roleml.shared.named import UNSAVED
from roleml.shared.paths import exists
from roleml.shared.usage import CommandError
from roleml.simulation.command_line import read_experiment


def experiment_of_run(path: str, **changes: Any) -> Experiment:
    """Rebuild the experiment of the run in the folder `path`, and apply `Experiment.changed` to it.

    The experiment has a section `federated` if the run had one. Raises CommandError if the folder has no run
    that can be repeated.
    """
    folder = Path(path)
    if not holds_run(folder):
        raise CommandError(f"{folder} is a folder without a run; name a configuration file, or one run")
    run = Run.read(folder)
    options = run.details.get(OPTIONS) or {}
    if not exists(folder / CONFIG) or UNSAVED in str(options):
        raise CommandError(
            f"the run in {folder} had Python objects, which it has not saved; write its options in a YAML "
            "file, with the dotted names of your classes, and sweep that file"
        )
    complete = read_experiment(folder / CONFIG)
    try:
        if "model" not in options and "script" not in options:
            return complete.changed(**changes)
        section = {  # a default that is written out may be refused, like `size` for a table
            name: options[name]
            for name, field in TRAINING.fields.items()
            if name in options and options[name] != plain(field.default) and field.option.copied_to_sweeps
        }
        # the run's section `experiment` has the devices and the clock that were really used
        config = {
            TRAINING.name: {**section, "seed": run.seed or 0},
            "experiment": {key: each for key, each in complete.config["experiment"].items() if key != "seed"},
            **{key: each for key, each in options.items() if key not in TRAINING.fields},
        }
        config["experiment"].get("actor", {}).pop("resume", None)
        home = Path(complete.actor.get("src") or folder).absolute()  # relative paths begin there
        return Experiment(home / f"{run.name}.yaml", config).changed(**changes)
    except (ValueError, TypeError) as error:
        raise CommandError(str(error), of=error) from error
