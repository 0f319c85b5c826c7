"""The seconds of a round on a GPU: in a plain loop, in RoleML, and in pfl-research with 1 and 5 processes.

    make bench-gpu [ARGS="--workloads resnet lstm --rounds 20"]

Each program trains the workloads of `gpu_workloads.py` in a new process. A time is the median of the rounds
after a warm-up. The accuracies tell whether each program has learnt. They differ, because each one draws
its own cohorts and batches.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import subprocess
import sys
from collections.abc import Mapping, Sequence

import torch

from benchmarks import ROOT
from benchmarks.rows import machine
from benchmarks.simulations.gpu_workloads import WORKLOADS

MODULE = "benchmarks.simulations.gpu_programs"
FIVE_PROCESSES = ["-m", "torch.distributed.run", "--nproc-per-node=5", "--master-addr=127.0.0.1"]
#: the interpreter's arguments for each program
PROGRAMS = {
    "loop": ["-m", MODULE, "loop"],
    "roleml": ["-m", MODULE, "roleml"],
    "pfl": ["-m", MODULE, "pfl"],
    "pfl-5": [*FIVE_PROCESSES, "-m", MODULE, "pfl"],
}
HEADINGS = {"loop": "plain loop", "roleml": "RoleML", "pfl": "pfl-research", "pfl-5": "with five processes"}

#: the figures that `gpu_programs.py` prints, by workload and name
Figures = Mapping[str, Mapping[str, float]]


def measure(program: str, arguments: Sequence[str]) -> Figures:
    """Run a program in a new process, with further arguments of `gpu_programs.py`."""
    print(f"running {program}", file=sys.stderr, flush=True)
    output = subprocess.check_output([sys.executable, *PROGRAMS[program], *arguments], cwd=ROOT, text=True)
    figures: Figures = json.loads(output.splitlines()[-1])
    return figures


def table(results: Mapping[str, Figures], workloads: Sequence[str]) -> str:
    """Return a Markdown table with the seconds of a round, and in brackets the accuracy, by program."""
    lines = [["workload", *(HEADINGS[program] for program in results)], ["---"] + ["--:"] * len(results)]
    for workload in workloads:
        measured = [figures[workload] for figures in results.values()]
        lines.append([workload, *(f"{each['round_s']:.2f} s ({each['accuracy']:.2f})" for each in measured)])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def main(arguments: Sequence[str] | None = None) -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--workloads", nargs="+", choices=WORKLOADS, default=list(WORKLOADS))
    parser.add_argument("--programs", nargs="+", choices=PROGRAMS, default=list(PROGRAMS))
    parser.add_argument("--device", choices=["cuda", "mps", "cpu"], default="cuda")
    parser.add_argument("--rounds", type=int, default=7, help="the number of timed rounds")
    parser.add_argument("--tiny", action="store_true", help="six clients with a few samples, as a trial")
    options = parser.parse_args(arguments)
    if options.rounds < 1:
        parser.error("--rounds must be at least 1")
    if not torch.get_device_module(options.device).is_available():
        parser.error(f"torch finds no {options.device} device; to try the programs, add --device cpu --tiny")
    if {"pfl", "pfl-5"} & set(options.programs) and importlib.util.find_spec("pfl") is None:
        parser.error("pfl-research is not installed; 'make bench-gpu' installs it")
    passed_on = [*options.workloads, f"--device={options.device}", f"--rounds={options.rounds}"]
    if options.tiny:
        passed_on.append("--tiny")
    results = {program: measure(program, passed_on) for program in options.programs}
    device = torch.cuda.get_device_name() if options.device == "cuda" else options.device
    print(f"{device}, torch {torch.__version__}, {machine()}\n")
    print(table(results, options.workloads))


if __name__ == "__main__":
    main()
