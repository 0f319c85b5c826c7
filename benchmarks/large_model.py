"""The peak memory of a server and its clients with a large model, in copies of that model (Linux).

    python benchmarks/large_model.py [--broker URL] [--quick] [--json FILE]

Each actor is a new process, and reaches the others over RabbitMQ. Without a URL, this starts a broker like
the tests. The model has 1 GB, which needs about 20 GB of free memory; with --quick, it has 100 MB. The memory
that a process has before it builds its actor is not counted.
"""

from __future__ import annotations

import argparse
import multiprocessing
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from broker import open_url
from raw_pika import Pipe, memory_bytes, reset_peak
from rows import Row, report, write
from torch import nn

import roleml.essentials as rml
from roleml.library.models.torch.classification import SimpleTorchXYModel

MB = 1_000_000
CLIENTS, ROUNDS, FEATURES = 2, 3, 1000
#: the most copies at the server, and at a client
TARGETS = {"server": 8, "client": 5}
DEADLINE_S = 1800.0


class Model(SimpleTorchXYModel):
    """Two layers with plain SGD. Nearly all weights are in one tensor, which is the hardest case."""

    def build_model(self, mb: int) -> tuple[nn.Module, torch.optim.Optimizer, nn.Module]:
        width = mb * MB // 4 // (FEATURES + 3)
        module = nn.Sequential(nn.Linear(FEATURES, width), nn.Linear(width, 2))
        return module, torch.optim.SGD(module.parameters(), lr=1e-5), nn.CrossEntropyLoss()


def data(seed: int) -> list[tuple[torch.Tensor, torch.Tensor]]:
    """Return two small batches."""
    generator = torch.Generator().manual_seed(seed)
    return [(torch.randn(4, FEATURES, generator=generator), torch.arange(4) % 2) for _ in range(2)]


def _impl(mb: int, seed: int) -> dict[str, Any]:
    return {
        "model": {"class": Model, "constructor_args": {"mb": mb, "seed": 0}},
        "dataset": {"constructor": data, "constructor_args": {"seed": seed}},
    }


def _server(clients: list[str], mb: int) -> dict[str, Any]:
    options = {"rounds": ROUNDS, "clients": len(clients), "at_least": 1.0, "metric": "loss"}
    roles = {
        "client-selector": "random-selector",
        "configurator": "configurator",
        "aggregator": {"class": "aggregator", "impl": {"merger": "average"}},
        "coordinator": {"class": "coordinator", "options": options, "impl": _impl(mb, 0)},
    }
    return {"roles": roles, "relationships": {"client": [f"{name}/trainer" for name in clients]}}


def _run_actor(pipe: Pipe, config: dict[str, Any]) -> None:
    """Run an actor, and send the growth of its memory: a server after its rounds, a client when asked."""
    Model(mb=1).train(data(0))  # torch imports and allocates much at its first use
    reset_peak()
    before = memory_bytes("VmRSS")
    builder = rml.ActorBuilder()
    builder.load_config({**config, "log_console_level": "WARNING"})
    actor = builder.build()
    actor.start()
    try:
        pipe.send("started")
        if "coordinator" in actor.roles:
            actor.roles["coordinator"].call_task("coordinator", "run").result()
        else:
            pipe.recv()
        pipe.send(memory_bytes("VmHWM") - before)
    finally:
        actor.stop()


def _next_from(pipe: Pipe) -> Any:
    if not pipe.poll(DEADLINE_S):
        raise TimeoutError(f"an actor has not answered within {DEADLINE_S:.0f} s")
    return pipe.recv()


def measure(url: str, mb: int) -> Iterator[Row]:
    """Train for some rounds, and keep the best model."""
    run, context = f"large-{time.monotonic_ns():x}", multiprocessing.get_context("spawn")
    clients = [f"{run}-{number}" for number in range(1, CLIENTS + 1)]
    configs = {
        name: {"roles": {"trainer": {"class": "epoch", "impl": _impl(mb, number)}}}
        for number, name in enumerate(clients, 1)
    }
    pipes, processes = [], []
    try:
        for name, config in {**configs, run: _server(clients, mb)}.items():
            here, there = context.Pipe()
            process = context.Process(
                target=_run_actor, args=(there, {"name": name, "broker": url, **config})
            )
            process.start()
            there.close()
            pipes.append(here)
            processes.append(process)
            _next_from(here)
        peaks = {"server": _next_from(pipes.pop())}
        for pipe in pipes:
            pipe.send("end")
        peaks["client"] = max(map(_next_from, pipes))
        for process in processes:
            process.join(DEADLINE_S)
    finally:
        for process in processes:
            process.kill()
    for name, most in TARGETS.items():
        copies, absolute = peaks[name] / (mb * MB), f"{peaks[name] / MB:,.0f} MB"
        yield Row(f"copies of {mb:,} MB at a {name}", copies, f"at most {most}", copies <= most, absolute)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--broker", help="amqp://user:password@host/vhost; a private node if not given")
    parser.add_argument("--quick", action="store_true", help="a model of 100 MB")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()
    with open_url(options.broker) as (url, _):
        rows = list(measure(url, 100 if options.quick else 1000))
    report(rows, "a large model: peak memory")
    write(rows, options.json)


if __name__ == "__main__":
    main()
