"""Replay real steps of a language model through `LatestValue`, with and without `changes=True` (Linux).

    python -m benchmarks.messaging.changes [--recording steps.pt]

First, `examples/grpo` trains for 20 steps at a learning rate of 3e-6, in this process and in fp32. Then a
publisher sends the bf16 weights of each step to two workers, through a private RabbitMQ. Each has a process,
and each version arrives before the next one is published. A checksum proves each adopted value.

    costs    Bytes are the publisher's uploads. CPU time is that of the publisher, the broker and one worker,
             whose handler does nothing. The two variants take turns, version by version.
    link     Each process has its own link of 100 Mbit/s. Whole values are timed twice.
    growth   The steps are replayed back and forth for 200 versions. The rows compare the most memory or
             disk in the last quarter of the versions with the most in the second quarter.

Figures for one version are means. The first version is sent whole, and counts only for the peak memory.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import tempfile
from collections.abc import Iterable, Iterator
from compression import zstd
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

import numpy as np

from benchmarks.messaging.changes_actors import Group, start_group
from benchmarks.messaging.model_steps import Replay, record_steps
from benchmarks.messaging.raw_pika import cpu_s
from benchmarks.rows import Row, at_most, report, write
from tests.broker.node import Node
from tests.faults.proxy import Proxy

MODEL = "HuggingFaceTB/SmolLM2-135M-Instruct"
PROCESSES = 3
LINK_BYTES_PER_S = 100e6 / 8
TIMED_WHOLE_VALUES = 2
VERSIONS_THAT_CHANGE_ALL = 6
#: in copies of the value. Keeping each change would add 0.8 in a hundred versions.
MOST_GROWTH = 0.1


class Plan(NamedTuple):
    recording: Path
    steps: int
    value_bytes: int
    #: the number of versions for `growth`
    versions: int


class Cost(NamedTuple):
    """The bytes and the CPU seconds of a group and its broker."""

    nbytes: float
    publisher_s: float
    broker_s: float
    worker_s: float

    @property
    def cpu_s(self) -> float:
        return self.publisher_s + self.broker_s + self.worker_s

    def describe_cpu(self) -> str:
        return f"({self.publisher_s:.2f} + {self.broker_s:.2f} + {self.worker_s:.2f}) s"


def cost_so_far(group: Group, node: Node) -> Cost:
    worker_s = statistics.mean(worker.cpu_s() for worker in group.workers)
    return Cost(group.publisher.uploaded_bytes(), group.publisher.cpu_s(), cpu_s(node.pid), worker_s)


def mean_costs(groups: list[Group], node: Node, versions: int, *, changes_all: bool) -> list[Cost]:
    """Return each group's mean cost of a version. The groups take turns."""
    totals = np.zeros((len(groups), len(Cost._fields)))
    for _ in range(versions):
        for total, group in zip(totals, groups, strict=True):
            total -= cost_so_far(group, node)
            group.deliver_next(changes_all=changes_all)
            total += cost_so_far(group, node)
    return [Cost(*total.tolist()) for total in totals / versions]


def mean_zstd_bytes(recording: Path) -> float:
    """Return the mean size of a step as the XOR of two versions, compressed at zstd's default level."""
    replay = Replay(recording)
    sizes = []
    for step in replay.steps:
        xor = np.zeros_like(replay.bits)
        xor[step.positions.numpy()] = step.flipped_bits.numpy()
        sizes.append(len(zstd.compress(xor)))
    return statistics.mean(sizes)


def bytes_row(name: str, nbytes: float, other_bytes: float, target: float) -> Row:
    ratio = nbytes / other_bytes
    return at_most(name, ratio, target, f"{nbytes / 1e6:.2f} MB / {other_bytes / 1e6:.2f} MB = {ratio:.4f}")


def cpu_row(name: str, changes: Cost, whole: Cost, target: float) -> Row:
    absolute = f"publisher + broker + worker: {changes.describe_cpu()} / {whole.describe_cpu()}"
    return at_most(name, changes.cpu_s / whole.cpu_s, target, absolute)


def costs(plan: Plan, node: Node, stack: ExitStack) -> Iterator[Row]:
    urls = [node.url()] * PROCESSES
    groups = [start_group(stack, urls, plan.recording, changes=changes) for changes in (True, False)]
    changes, whole = mean_costs(groups, node, plan.steps, changes_all=False)
    yield bytes_row("bytes / the whole value", changes.nbytes, plan.value_bytes, 0.01)
    yield bytes_row("bytes / XOR with zstd", changes.nbytes, mean_zstd_bytes(plan.recording), 0.6)
    yield cpu_row("CPU time / whole values", changes, whole, 0.6)
    copies, copies_of_whole = (group.publisher.peak_copies() for group in groups)
    yield at_most(
        "the publisher's peak memory, in copies", copies, 1.5, f"{copies_of_whole:.2f} without changes"
    )
    changes, whole = mean_costs(groups, node, VERSIONS_THAT_CHANGE_ALL, changes_all=True)
    yield bytes_row("all values change: bytes / whole values", changes.nbytes, whole.nbytes, 1.01)
    yield cpu_row("all values change: CPU time / whole values", changes, whole, 1.3)


def link(plan: Plan, node: Node, stack: ExitStack) -> Iterator[Row]:
    def mean_seconds(versions: int, *, changes: bool) -> float:
        proxies = [stack.enter_context(Proxy(node.port)) for _ in range(PROCESSES)]
        urls = [node.url().replace(f":{node.port}", f":{proxy.port}") for proxy in proxies]
        group = start_group(stack, urls, plan.recording, changes=changes)
        for proxy in proxies:
            proxy.up.bytes_per_s = proxy.down.bytes_per_s = LINK_BYTES_PER_S
        return statistics.mean(group.deliver_next() for _ in range(versions))

    changes_s = mean_seconds(plan.steps, changes=True)
    whole_s = mean_seconds(TIMED_WHOLE_VALUES, changes=False)
    name = "time to the handler at 100 Mbit/s / whole values"
    yield at_most(name, changes_s / whole_s, 0.1, f"{changes_s:.2f} s / {whole_s:.2f} s")


def resident_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")


def disk_bytes(files: Iterable[Path], *, only_unnamed: bool = False) -> int:
    """Return the space of some files, each counted once. A process's temporary files have no name."""
    sizes = {}
    for file in files:
        with contextlib.suppress(FileNotFoundError):
            status = file.stat()
            if not (only_unnamed and status.st_nlink):
                sizes[status.st_dev, status.st_ino] = status.st_blocks * 512
    return sum(sizes.values())


def used_bytes(group: Group, node: Node) -> dict[str, int]:
    assert node.folder is not None
    used = {
        "the broker's memory": resident_bytes(node.pid),
        "the broker's disk": disk_bytes(node.folder.rglob("*")),
    }
    for owner, pid in (("the publisher", group.publisher.pid()), ("a worker", group.workers[0].pid())):
        used[f"{owner}'s memory"] = resident_bytes(pid)
        used[f"{owner}'s disk"] = disk_bytes(Path(f"/proc/{pid}/fd").iterdir(), only_unnamed=True)
    return used


def growth(plan: Plan, node: Node, stack: ExitStack) -> Iterator[Row]:
    group = start_group(stack, [node.url()] * PROCESSES, plan.recording, changes=True)
    samples = []
    for _ in range(plan.versions):
        group.deliver_next()
        samples.append(used_bytes(group, node))
    for name in samples[0]:
        quarters = np.array_split([sample[name] for sample in samples], 4)
        peaks = [int(quarter.max()) for quarter in quarters]
        absolute = f"{', '.join(f'{peak / 1e6:.0f}' for peak in peaks)} MB in the four quarters"
        copies = (peaks[3] - peaks[1]) / plan.value_bytes
        yield at_most(f"growth of {name}, in copies", copies, MOST_GROWTH, absolute)
    yield at_most(
        f"the publisher's peak memory in {plan.versions} versions", group.publisher.peak_copies(), 1.5
    )


MEASURES = {measure.__name__: measure for measure in (costs, link, growth)}


def read_plan(recording: Path, versions: int) -> Plan:
    replay = Replay(recording)
    shares = [len(step.positions) / len(replay.bits) for step in replay.steps]
    print(f"{len(shares)} steps change {min(shares):.2%} to {max(shares):.2%} of the weights", flush=True)
    return Plan(recording, len(replay.steps), replay.bits.nbytes, versions)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--model", default=MODEL, help="a name or a folder (default: %(default)s)")
    parser.add_argument("--steps", type=int, default=20, help="steps to record (default: %(default)s)")
    parser.add_argument("--recording", type=Path, metavar="FILE", help="keep the steps here, or reuse them")
    parser.add_argument("--versions", type=int, default=200, help="for growth (default: %(default)s)")
    parser.add_argument("--only", choices=MEASURES, action="append", metavar="NAME", help=", ".join(MEASURES))
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    rows = []
    with tempfile.TemporaryDirectory() as folder:
        recording = options.recording or Path(folder, "steps.pt")
        if not recording.exists():
            record_steps(options.model, options.steps, recording)
        plan = read_plan(recording, options.versions)
        for name in options.only or MEASURES:
            with Node() as node, ExitStack() as stack:
                rows += MEASURES[name](plan, node, stack)
    report(rows, "LatestValue with changes=True, for one version")
    write(rows, options.json)


if __name__ == "__main__":
    main()
