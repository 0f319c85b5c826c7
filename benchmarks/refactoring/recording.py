"""Carry out the runs of `recorded_runs.py`, and collect their repeatable values.

This file also runs with the last release, so it can only use the names that both versions have.
"""

from __future__ import annotations

import fnmatch
import hashlib
import json
import os
import random
import tempfile
import traceback
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import numpy as np
import torch
import yaml
from recorded_data import write_data_files
from recorded_models import PRETRAINED, write_pretrained_model
from recorded_runs import REFUSALS, Options, list_runs
from records import ERROR, REFUSAL, Record, Values, flatten
from safetensors.numpy import load_file

from roleml import federated, simulation


def record_runs(patterns: Sequence[str], hosting: Options) -> Record:
    """Carry out the runs whose names match any pattern, such as `trees/*`, in a temporary folder.

    Args:
        hosting: further options for the trainings. Stacks and the virtual clock do not get them.
    """
    runs = select_runs(patterns)
    record: Record = {}
    first_folder = Path.cwd()
    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            write_data_files()
            if any(options.get("model") == PRETRAINED for options in runs.values()):
                write_pretrained_model(PRETRAINED)
            for number, (name, options) in enumerate(runs.items(), start=1):
                print(f"{number}/{len(runs)} {name}", flush=True)
                record[name] = record_run_or_error(name, options, hosting)
        finally:
            os.chdir(first_folder)
    return record


def select_runs(patterns: Sequence[str]) -> dict[str, Options]:
    """Return the runs whose names match any pattern. End the program if a pattern matches none."""
    all_runs = list_runs()
    selected = {}
    for pattern in patterns:
        names = fnmatch.filter(all_runs, pattern)
        if not names:
            raise SystemExit(f"no run matches {pattern!r}; the runs are {', '.join(all_runs)}")
        selected |= {name: all_runs[name] for name in names}
    return selected


def record_run_or_error(name: str, options: Options, hosting: Options) -> Values:
    # A run must not depend on the numbers that the runs before it have drawn.
    random.seed(0)
    np.random.seed(0)
    torch.manual_seed(0)
    try:
        return record_run(name, options, hosting)
    except Exception as error:  # noqa: BLE001  # the comparison reports it, and the other runs go on
        message = " ".join(f"{type(error).__name__}: {error}".split())
        if name in REFUSALS and REFUSALS[name] in message:
            return {REFUSAL: REFUSALS[name]}
        traceback.print_exc()
        return {ERROR: message}


def record_run(name: str, options: Options, hosting: Options) -> Values:
    """Carry out a run in the way of its group. Most groups are simulated trainings."""
    group = name.partition("/")[0]
    if group == "application":
        return record_application(options)
    if group == "statistics":
        return record_statistics(options)
    if group == "submission":
        return record_submission(options)
    if "stack" not in options and "clock" not in options:
        options = options | hosting
    if group == "resumed":
        return record_resumed_training(options | {"checkpoint": name})
    if group == "predictions":
        return record_predictions(options)
    return record_training(options)


def record_training(options: Options) -> Values:
    run = federated.train(**options, quiet=True)
    values = flatten(run.metrics, "rounds") | flatten(run.result, "result")
    values |= flatten(run.contributions, "contributions")
    for caveat in run.caveats:
        values[f"caveats/{caveat.kind.value}"] = f"for the names {caveat.names} and the sites {caveat.sites}"
    if options.get("clock") != "virtual":
        values = {path: value for path, value in values.items() if not path.endswith("seconds")}
    config = read_config(run.folder)
    return read_stored_models(run.folder) | values | describe_roles(config)


def record_predictions(options: Options) -> Values:
    """Return the predictions for a run's own inputs, of the returned model and of the stored one."""
    run = federated.train(**options, quiet=True)
    data = options["data"]
    inputs = data[0] if isinstance(data, tuple) else data
    own_code = options["model"] if callable(options["model"]) else None
    loaded = federated.load(run.folder, model=own_code)
    values: Values = {}
    for name, predictor in {"returned": run, "loaded": loaded}.items():
        values |= flatten(np.asarray(predictor.predict(inputs)).tolist(), name)
    if hasattr(options["model"], "fit") and hasattr(options["model"], "get_params"):
        values |= flatten(loaded.model.get_params(), "loaded options")
    return values


def record_resumed_training(options: Options) -> Values:
    """Train one round, and record the run that continues from its checkpoint."""
    federated.train(**options | {"rounds": 1}, quiet=True)
    return record_training(options | {"resume": True})


def record_statistics(options: Options) -> Values:
    statistics = federated.statistics(**options, quiet=True)
    return flatten(statistics.study, "statistics")


def record_application(config: Options) -> Values:
    outcome = simulation.run(simulation.Experiment(Path("application.yaml").absolute(), config))
    metrics = [{key: value for key, value in row.items() if key != "time"} for row in outcome.metrics]
    return flatten(outcome.result, "result") | flatten(metrics, "metrics")


def record_submission(options: Options) -> Values:
    """Pack a run as `federated.train` does for a hub, and return its roles."""
    # These names are internal. In a version that lacks one, only the runs that use it fail.
    from roleml.federated.training import experiment_of
    from roleml.hub.at_user.packing import Draft
    from roleml.hub.common.signatures import public_key

    public_key(Path("keys"), "alice")  # creates the private key
    experiment = experiment_of(**options)
    draft = Draft(experiment.path, experiment.short, key_file=Path("keys/alice.key"), from_python=True)
    study = draft.with_fleet({}).submission().study
    return describe_roles(study.config)


def read_config(folder: Path) -> Options:
    """Return a run's complete configuration, without the name of the current folder."""
    return yaml.safe_load((folder / "config.yaml").read_text(encoding="utf-8").replace(str(Path.cwd()), "."))


def describe_roles(config: Mapping[str, Any]) -> Values:
    roles = config["roles"]
    checksum = hashlib.sha256(repr(roles).encode()).hexdigest()[:16]  # it covers the order of the keys
    return flatten(roles, "roles") | {"roles": checksum}


def read_stored_models(folder: Path) -> Values:
    """Return the contents of the model files in a run's folder, with a checksum in place of each array."""
    files = sorted(folder.glob("*model*"))
    if not files:
        raise FileNotFoundError(f"the run in {folder} has stored no model")

    values: Values = {}
    for file in files:
        if file.suffix == ".json":  # boosted trees
            values |= flatten(json.loads(file.read_text(encoding="utf-8")), file.name)
            continue
        if file.suffix == ".safetensors":
            arrays = load_file(file)
        else:
            with np.load(file) as archive:
                arrays = dict(archive)
        for name, array in arrays.items():
            checksum = hashlib.sha256(array.tobytes()).hexdigest()[:16]
            values[f"{file.name}/{name}"] = f"{array.dtype}{list(array.shape)} {checksum}"
    return values
