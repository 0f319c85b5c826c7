"""The peak memory of simulations with a large model, in copies of that model (Linux).

    python -m benchmarks.memory.large_model [--quick] [--mb MB] [--only NAME] [--json FILE]

The model has random weights in layers of 4 MB, and the clients have unequal numbers of samples. Each
simulation runs in a new process on two cores. A copy is the growth of the peak memory beyond the user's own
module, divided by the model's size. Pages that a file on disk backs do not count, since the kernel can drop
them. `hub_memory.py` measures a hub and its sites.

A run has three rounds. "With mapped files", a shared page counts once for each role that reads it, as in
`top`. Both figures count the frozen base that way, although it exists only once.
"""

from __future__ import annotations

import argparse
import gc
import multiprocessing
import os
import re
import tempfile
import time
from multiprocessing.connection import Connection
from pathlib import Path
from typing import Any

from benchmarks.rows import Row, at_most, report, write

MB = 1_000_000
WIDTH = 1000
LAYER_MB = 4
CLIENTS = 8
FINE_TUNING_CLIENTS = 4
CORES = 2
ROUNDS = 3
SAMPLE_S = 0.002
FROZEN_BASE = "frozen-base"
#: the most copies with each architecture, and of the frozen base of a model with adapters
TARGETS = {"server": 10, "async": 15, "hierarchy": 15, "gossip": 10 + 3 * CLIENTS, FROZEN_BASE: 2.5}


def build_module(name: str, mb: int) -> Any:
    """Return linear layers of this size. For the frozen base, only an adapter is trained."""
    from torch import nn

    layers = [nn.Linear(WIDTH, WIDTH) for _ in range(mb // LAYER_MB)]
    for layer in layers:  # otherwise, the gradients vanish, and most weights never change
        nn.init.normal_(layer.weight, std=WIDTH**-0.5)
    module: Any = nn.Sequential(*layers, nn.Linear(WIDTH, 2))
    if name != FROZEN_BASE:
        return module
    import peft

    return peft.get_peft_model(module, peft.LoraConfig(target_modules=["0"]))


def train(name: str, module: Any) -> None:
    """Simulate some rounds, with validation and a test at the server."""
    import torch

    from roleml import federated

    sizes = range(3, 3 + 2 * (CLIENTS + 2), 2)
    test, validation, *data = [(torch.randn(size, WIDTH), torch.arange(size) % 2) for size in sizes]
    options: dict[str, Any] = {"test": test, "validation": validation, "lr": 1e-3, "quiet": True}
    if name == FROZEN_BASE:
        data = data[:FINE_TUNING_CLIENTS]
        options["optimizer"] = "adamw"
    else:
        options["architecture"] = name
    with tempfile.TemporaryDirectory() as folder:
        federated.train(module, data, rounds=ROUNDS, output=Path(folder, "run"), **options)


def memory_bytes(pid: int | None, rows: str = "RssAnon|RssShmem") -> int:
    """Add up rows of a process's status. By default, these are the memory that no disk backs."""
    status = Path(f"/proc/{pid}/status").read_text()
    return 1024 * sum(map(int, re.findall(rf"(?:{rows}):\s+(\d+)", status)))


def _simulate(pipe: Connection, name: str, mb: int) -> None:
    """Send the memory before a simulation. Afterwards, send the growth with files, and the processor time."""
    from roleml.shared.allocator import return_freed_memory

    os.sched_setaffinity(0, sorted(os.sched_getaffinity(0))[:CORES])
    train(name, build_module(name, LAYER_MB))  # the first run imports much
    module = build_module(name, mb)
    gc.collect()
    return_freed_memory()
    Path("/proc/self/clear_refs").write_text("5")  # forgets the earlier peak
    resident = memory_bytes(os.getpid(), "VmRSS")
    pipe.send(memory_bytes(os.getpid()))
    began_s = time.process_time()
    train(name, module)
    pipe.send((memory_bytes(os.getpid(), "VmHWM") - resident, time.process_time() - began_s))


def measure(name: str, mb: int) -> Row:
    """Run one simulation in a new process, and watch its memory from this one."""
    context = multiprocessing.get_context("spawn")
    here, there = context.Pipe()
    process = context.Process(target=_simulate, args=(there, name, mb))
    process.start()
    there.close()
    try:
        peak = before = here.recv()
        while not here.poll(SAMPLE_S):
            peak = max(peak, memory_bytes(process.pid))
        with_files, processor_s = here.recv()
    finally:
        process.kill()
        process.join()
    if name == FROZEN_BASE:
        label = f"copies of a frozen base of {mb:,} MB with {FINE_TUNING_CLIENTS} clients"
    else:
        label = f"copies of {mb:,} MB with {CLIENTS} clients: {name}"
    absolute = f"{with_files / (mb * MB):.1f} with mapped files; {processor_s:.0f} s of CPU time"
    return at_most(label, (peak - before) / (mb * MB), TARGETS[name], absolute)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--quick", action="store_true", help="only the server and the frozen base")
    parser.add_argument("--mb", type=int, default=100, help="the size of the model")
    parser.add_argument("--only", choices=TARGETS, action="append", help="only this simulation")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    if options.mb < LAYER_MB or options.mb % LAYER_MB:
        parser.error(f"--mb must be a positive multiple of {LAYER_MB}")
    names = options.only or (["server", FROZEN_BASE] if options.quick else list(TARGETS))
    rows = [measure(name, options.mb) for name in names]
    report(rows, "simulations with a large model: peak memory")
    write(rows, options.json)


if __name__ == "__main__":
    main()
