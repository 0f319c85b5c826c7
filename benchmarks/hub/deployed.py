"""Time a short run on three sites with TLS, beside NVFlare's POC mode and Flower's SuperLink (Linux).

    NVFLARE_PYTHON=... FLOWER_PYTHON=... python -m benchmarks.hub.deployed [--quick]

Each variable names the Python of an environment with that peer, which is left out otherwise. `make bench`
sets both. RabbitMQ and openssl must be installed. All programs listen only on loopback.

The model is one array, and training adds 1 to it, so all measured time is overhead. The time runs from the
start of the submitting program until it has ended, with the model on disk.

RoleML also validates and writes checkpoints in each round. Flower has no download, since its server writes
the file.
"""

from __future__ import annotations

import argparse
import os
import shutil
import statistics
import sys
import tempfile
import time
from pathlib import Path

import numpy as np

from benchmarks.hub.deployments import SITES, Deployment, Flower, NVFlare, RoleML, SecureRoleML
from benchmarks.hub.descendants import ending_descendants, require_loopback
from benchmarks.rows import Row, at_most, report, write

ROUNDS = 3
#: the number of float32 weights of each model, and the target against NVFlare
MODELS = {"a tiny model": (10, 0.3), "25 MB": (6_250_000, 0.65)}
#: the time for a deployment to end the processes of the last run
REST_S = 3.0


def time_run(deployment: Deployment, size: int) -> float:
    """Return the seconds of one run. Raises RuntimeError unless all sites have trained in all rounds."""
    time.sleep(REST_S)
    Path("marks").write_text("")
    Path("result.npy").unlink(missing_ok=True)
    began_s = time.monotonic()
    deployment.submit(size, ROUNDS)
    seconds = time.monotonic() - began_s
    trainings = len(Path("marks").read_text().splitlines())
    weights = np.load("result.npy")
    if trainings != ROUNDS * len(SITES) or weights.size != size or not np.allclose(weights, ROUNDS):
        raise RuntimeError(f"{trainings} trainings gave the weights {weights}")
    return seconds


def median_seconds(system: type[Deployment], python: str, models: list[str], turns: int) -> dict[str, float]:
    """Deploy a system, and time each model. After an error, the folder with its logs remains."""
    python = os.path.abspath(python)
    home = os.getcwd()
    folder = tempfile.mkdtemp(prefix="deployed-")
    print(f"{system.__name__}, in {folder}", flush=True)
    os.chdir(folder)
    medians = {}
    with ending_descendants():
        deployment = system(python)
        deployment.set_up()
        require_loopback()
        for model in models:
            times = [time_run(deployment, MODELS[model][0]) for _ in range(turns)]
            print(f"  {model}: {', '.join(f'{each:.1f}' for each in times)} s", flush=True)
            medians[model] = statistics.median(times)
    os.chdir(home)
    shutil.rmtree(folder)
    return medians


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="only one run of the tiny model")
    parser.add_argument("--turns", type=int, default=3, help="runs of each model (default: %(default)s)")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    options = parser.parse_args()
    models = list(MODELS)[:1] if options.quick else list(MODELS)
    turns = 1 if options.quick else options.turns
    own = median_seconds(RoleML, sys.executable, models, turns)
    rows = [Row(f"{model}: seconds", seconds, comparable=False) for model, seconds in own.items()]
    for model, seconds in median_seconds(SecureRoleML, sys.executable, models, turns).items():
        absolute = f"{seconds:.1f} s / {own[model]:.1f} s"
        rows.append(Row(f"{model}: secure aggregation / plain mean", seconds / own[model], absolute=absolute))
    for peer in (NVFlare, Flower):
        variable = f"{peer.__name__.upper()}_PYTHON"
        if not os.environ.get(variable):
            print(f"{peer.__name__} is left out: set {variable}")
            continue
        for model, seconds in median_seconds(peer, os.environ[variable], models, turns).items():
            target = MODELS[model][1] if peer is NVFlare else None
            absolute = f"{own[model]:.1f} s / {seconds:.1f} s"
            rows.append(at_most(f"{model}: RoleML / {peer.__name__}", own[model] / seconds, target, absolute))
    report(rows, "three rounds on three sites")
    write(rows, options.json)


if __name__ == "__main__":
    main()
