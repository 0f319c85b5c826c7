"""Time a short run on three sites with TLS, beside NVFlare's POC mode and Flower's SuperLink (Linux).

    NVFLARE_PYTHON=... FLOWER_PYTHON=... python -m benchmarks.hub.deployed [--link slow] [--quick]

Each variable names the Python of an environment with that peer, which is left out otherwise. `make bench`
sets both. RabbitMQ and openssl must be installed. All programs listen only on loopback.

The model is one array, and training adds 1 to it, so all measured time is overhead. The time runs from the
start of the submitting program until it has ended, with the model on disk.

RoleML also validates and writes checkpoints in each round. Flower has no download, since its server writes
the file.

With `--link`, one site connects through a TCP relay, and all three systems do the same work: each site
downloads and uploads the model once in each round, and nobody validates or tests.

    distant    a round trip of 600 ms; a tiny model, three rounds
    breaking   8 Mbit/s, with a reset after every 1.5 MB of download; 2 MB, two rounds
    slow       256 kbit/s; 2 MB, two rounds

A run is stopped after four minutes, or eight on the slow link. On the last two links, each peer also runs
*tuned*, with the option that `deployments.py` names. One turn on all links takes about an hour, mostly idle.
"""

from __future__ import annotations

import argparse
import contextlib
import math
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import numpy as np

from benchmarks.hub.deployments import MOST_NOISE, SITES, Deployment, Flower, NVFlare, RoleML, SecureRoleML
from benchmarks.hub.descendants import ending_descendants, require_loopback
from benchmarks.hub.links import LINKS, Link, Relay
from benchmarks.rows import Row, at_most, report, write

ROUNDS = 3
#: the number of float32 weights of each model, and the target against NVFlare
MODELS = {"a tiny model": (10, 0.3), "25 MB": (6_250_000, 0.65)}
#: the time for a deployment to end the processes of the last run
REST_S = 3.0


class IncompleteRunError(RuntimeError):
    """A run has failed, has timed out, or has left out a site."""


def time_run(deployment: Deployment, size: int, rounds: int = ROUNDS) -> float:
    """Return the seconds of one run. Raises IncompleteRunError unless all sites count in all rounds."""
    time.sleep(REST_S)
    Path("marks").write_text("")
    Path("result.npy").unlink(missing_ok=True)
    began_s = time.monotonic()
    try:
        deployment.submit(size, rounds)
    except subprocess.TimeoutExpired as error:
        raise IncompleteRunError(f"stopped after {error.timeout:.0f} s") from error
    except RuntimeError as error:
        raise IncompleteRunError(f"failed after {time.monotonic() - began_s:.0f} s: {error}") from error
    seconds = time.monotonic() - began_s
    if not Path("result.npy").exists():
        raise IncompleteRunError(f"ended after {seconds:.0f} s without a model")
    trainings = len(Path("marks").read_text().splitlines())
    weights = np.load("result.npy")
    has_all_steps = np.allclose(weights, rounds, atol=MOST_NOISE)
    if trainings != rounds * len(SITES) or weights.size != size or not has_all_steps:
        raise IncompleteRunError(f"after {seconds:.0f} s, {trainings} trainings gave the weights {weights}")
    return seconds


@contextlib.contextmanager
def in_new_folder(title: str) -> Iterator[None]:
    """Work in a new folder, and end all programs afterwards. After an error, the folder remains."""
    home = os.getcwd()
    folder = tempfile.mkdtemp(prefix="deployed-")
    print(f"{title}, in {folder}", flush=True)
    os.chdir(folder)
    try:
        with ending_descendants():
            yield
    finally:
        os.chdir(home)
    shutil.rmtree(folder)


def median_seconds(system: type[Deployment], python: str, models: list[str], turns: int) -> dict[str, float]:
    """Deploy a system, and time each model."""
    medians = {}
    with in_new_folder(system.__name__):
        deployment = system(python)
        deployment.set_up()
        require_loopback()
        for model in models:
            times = [time_run(deployment, MODELS[model][0]) for _ in range(turns)]
            print(f"  {model}: {', '.join(f'{each:.1f}' for each in times)} s", flush=True)
            medians[model] = statistics.median(times)
    return medians


def median_seconds_on_link(
    system: type[Deployment], python: str, link: Link, turns: int, *, is_tuned: bool = False
) -> float | None:
    """Deploy a system with one site behind a link, and time it. Return None if a run does not finish."""
    times = []
    title = f"{system.__name__}, tuned" if is_tuned else system.__name__
    with contextlib.suppress(IncompleteRunError), Relay(link) as relay, in_new_folder(title):
        deployment = system(python, relay.open)
        if is_tuned:
            deployment.environment |= system.tuning
        deployment.set_up()
        require_loopback()
        deployment.timeout_s = link.timeout_s
        for _ in range(turns):
            relay.reset_counts()
            try:
                times.append(time_run(deployment, link.size, link.rounds))
            except IncompleteRunError as error:
                print(f"  did not finish; {relay.describe_traffic()}; {error}", flush=True)
                raise
            print(
                f"  {times[-1]:.1f} s; {relay.describe_traffic()}; load {os.getloadavg()[0]:.1f}", flush=True
            )
            relay.require_whole_models()
    return statistics.median(times) if len(times) == turns else None


def installed_peers() -> Iterator[tuple[type[Deployment], str]]:
    """Yield each peer that has a variable, with its interpreter."""
    for peer in (NVFlare, Flower):
        variable = f"{peer.__name__.upper()}_PYTHON"
        if python := os.environ.get(variable):
            yield peer, os.path.abspath(python)
        else:
            print(f"{peer.__name__} is left out: set {variable}")


def compare_on_loopback(models: list[str], turns: int) -> Iterator[Row]:
    own = median_seconds(RoleML, sys.executable, models, turns)
    yield from (Row(f"{model}: seconds", seconds, comparable=False) for model, seconds in own.items())
    for model, seconds in median_seconds(SecureRoleML, sys.executable, models, turns).items():
        absolute = f"{seconds:.1f} s / {own[model]:.1f} s"
        yield Row(f"{model}: secure aggregation / plain mean", seconds / own[model], absolute=absolute)
    for peer, python in installed_peers():
        for model, seconds in median_seconds(peer, python, models, turns).items():
            target = MODELS[model][1] if peer is NVFlare else None
            absolute = f"{own[model]:.1f} s / {seconds:.1f} s"
            yield at_most(f"{model}: RoleML / {peer.__name__}", own[model] / seconds, target, absolute)


def compare_on_link(name: str, turns: int) -> Iterator[Row]:
    """Yield RoleML's time, and its ratios. The ratio to a peer that does not finish is NaN."""
    link = LINKS[name]
    own_s = median_seconds_on_link(RoleML, sys.executable, link, turns)
    if own_s is None:
        raise RuntimeError(f"RoleML did not finish on the link {name}")
    yield Row(f"{name}: seconds", own_s, comparable=False)
    for peer, python in installed_peers():
        for is_tuned in (False, True) if link.kbit_s else (False,):
            title = f"{name}: RoleML / {peer.__name__}{', tuned' if is_tuned else ''}"
            peer_s = median_seconds_on_link(peer, python, link, turns, is_tuned=is_tuned)
            if peer_s is None:
                yield Row(title, math.nan, absolute=f"{own_s:.1f} s / did not finish")
            else:
                yield Row(title, own_s / peer_s, absolute=f"{own_s:.1f} s / {peer_s:.1f} s")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--link", choices=LINKS, action="append", help="put one site behind this link")
    parser.add_argument(
        "--quick", action="store_true", help="only one run; without a link, of the tiny model"
    )
    parser.add_argument("--turns", type=int, default=3, help="runs of each model (default: %(default)s)")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    options = parser.parse_args()
    turns = 1 if options.quick else options.turns
    if options.link:
        rows = [row for name in options.link for row in compare_on_link(name, turns)]
        report(rows, "three sites, one of them behind a link")
    else:
        models = list(MODELS)[:1] if options.quick else list(MODELS)
        rows = list(compare_on_loopback(models, turns))
        report(rows, "three rounds on three sites")
    write(rows, options.json)


if __name__ == "__main__":
    main()
