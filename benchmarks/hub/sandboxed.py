"""Compare runs with and without the rule `sandbox` at the hub and all sites (Linux).

    python -m benchmarks.hub.sandboxed [--turns 5]

First, the PyTorch study of the tutorial must give the same weights both ways. Then the short run of
`deployed.py` is timed, with 25 MB and TLS, in alternating turns. RabbitMQ, openssl and bubblewrap must be
installed. All programs listen only on loopback.

The rule must work without root, so root has to put this in front of the command:

    setpriv --reuid=nobody --regid=nogroup --clear-groups --no-new-privs
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
import shutil
import statistics
import sys
import tempfile
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

import numpy as np
from safetensors.numpy import load_file

from benchmarks.hub.deployed import MODELS, REST_S, ROUNDS
from benchmarks.hub.deployments import FIRST_WEIGHTS, ROLEML_MODEL, SITES, RoleML
from benchmarks.hub.descendants import descendants, ending_descendants, require_loopback
from benchmarks.rows import Row, at_most, report, write

ROOT = Path(__file__).parents[2]
TUTORIAL = ROOT / "docs/get-started/tutorial.md"
TUTORIAL_SITES = ("north", "south", "west")
TARGET = 1.15
#: A run in a sandbox cannot leave marks. So each local step adds 1 to the weights, or 2 in a sandbox.
STEP = """
import os
import numpy as np

def step(weights):
    is_sandboxed = os.getpid() == 2
    return weights + (2 if is_sandboxed else 1)
"""


@contextlib.contextmanager
def with_rule(files: Iterable[Path], *, is_on: bool) -> Iterator[None]:
    """Write the rule into the files of running machines, which follow it without a restart."""
    texts = {file: file.read_text() for file in files}
    for file, text in texts.items():
        file.write_text(f"{text}sandbox: {is_on}\n")
    time.sleep(2 * REST_S)  # an idle machine looks at its file every five seconds
    yield
    for file, text in texts.items():
        file.write_text(text)


def start_tutorial(deployment: RoleML) -> list[Path]:
    """Write the files of the tutorial, and start its hub and sites. Return the files of these machines."""
    roleml = (deployment.python, "-m", "roleml")
    for name, text in re.findall(r"```\w+\n# (\S+)\n(.*?)```", TUTORIAL.read_text(), re.DOTALL):
        Path(name).write_text(text)
    deployment.invite("tutorial", TUTORIAL_SITES)
    deployment.start("tutorial", *roleml, "hub", "tutorial/hub.yaml")
    for name in TUTORIAL_SITES:
        table = ROOT / f"examples/standing/{name}/patients.csv"
        deployment.start(name, *roleml, "join", f"tutorial/{name}.invitation", "--data", table)
    for name in ("tutorial", *TUTORIAL_SITES):
        deployment.wait_for(name, "stands by")
    return [Path("tutorial/hub.yaml"), *(Path(f"tutorial/{name}.invitation") for name in TUTORIAL_SITES)]


def tutorial_difference(deployment: RoleML) -> float:
    """Return the largest difference between the tutorial's weights with and without the rule."""
    files = start_tutorial(deployment)
    roleml = (deployment.python, "-m", "roleml")
    login = ("--broker", "tutorial/alice.invitation")
    network = ("--set", "model=network.Net", "--set", "lr=0.3", "--sign", "keys/alice.key")
    weights = []
    for number, is_on in ((2, False), (3, True)):  # run 1 collects the statistics, which run 3 reuses
        study = ("--study", 1) if is_on else ()
        with with_rule(files, is_on=is_on):
            deployment.run(*roleml, "submit", "diagnosis.yaml", *network, *study, *login)
            for name in ("tutorial", *TUTORIAL_SITES):
                deployment.wait_for(name, f"run {number} of alice has the process")
            if count_sandboxes() != (len(files) if is_on else 0):
                raise RuntimeError(f"run {number} has {count_sandboxes()} sandboxes")
            deployment.run(*roleml, "watch", number, *login)
            deployment.run(*roleml, "fetch", number, "--output", f"fetched-{number}", *login)
        arrays = load_file(f"fetched-{number}/model.safetensors")
        weights.append(np.concatenate([arrays[name].ravel() for name in sorted(arrays)]))
    for name in ("tutorial", *TUTORIAL_SITES):
        deployment.started[name].terminate()
    return float(np.abs(weights[0] - weights[1]).max())


def count_sandboxes() -> int:
    """Return the number of runs' folders that a living bubblewrap has in its command line."""
    folders = set()
    for pid in descendants():
        with contextlib.suppress(OSError):
            program, *arguments = Path(f"/proc/{pid}/cmdline").read_text().rstrip("\0").split("\0")
            if program.endswith("/bwrap") and "/parts/" in arguments[-1]:
                folders.add(arguments[-1])
    return len(folders)


def time_run(deployment: RoleML, size: int, *, is_on: bool) -> float:
    """Return the seconds of one run. Raises RuntimeError unless all sites have followed the rule."""
    files = [Path("study/hub.yaml"), *(Path(f"study/{name}.invitation") for name in SITES)]
    with with_rule(files, is_on=is_on):
        began_s = time.monotonic()
        deployment.submit(size, ROUNDS)
        seconds = time.monotonic() - began_s
    weights = np.load("result.npy")
    if weights.size != size or not np.allclose(weights, ROUNDS * (2 if is_on else 1)):
        raise RuntimeError(f"the run gave the weights {weights}")
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--turns", type=int, default=5, help="timed runs each way (default: %(default)s)")
    parser.add_argument("--json", type=Path, help="write the rows to this file")
    options = parser.parse_args()
    if os.getuid() == 0:
        parser.error("run this as another user than root: see --help")
    home = os.getcwd()
    folder = tempfile.mkdtemp(prefix="sandboxed-")
    print(f"as the user {os.getuid()}, in {folder}", flush=True)
    os.chdir(folder)
    times: dict[bool, list[float]] = {False: [], True: []}
    with ending_descendants():
        deployment = RoleML(sys.executable)
        deployment.set_up()
        Path("counting.py").write_text(STEP + FIRST_WEIGHTS + ROLEML_MODEL)
        require_loopback()
        difference = tutorial_difference(deployment)
        for turn in range(options.turns):
            for is_on in (False, True) if turn % 2 else (True, False):
                times[is_on].append(time_run(deployment, MODELS["25 MB"][0], is_on=is_on))
                print(f"  sandbox {is_on}: {times[is_on][-1]:.1f} s", flush=True)
    os.chdir(home)
    shutil.rmtree(folder)
    inside, outside = (statistics.median(times[is_on]) for is_on in (True, False))
    rows: list[Row] = [
        at_most("the tutorial: largest difference of a weight", difference, 0, f"{difference:g}"),
        at_most(
            "25 MB: with / without the sandbox", inside / outside, TARGET, f"{inside:.1f} s / {outside:.1f} s"
        ),
    ]
    report(rows, "the rule sandbox at the hub and all sites")
    write(rows, options.json)


if __name__ == "__main__":
    main()
