"""Measure a callee's peak memory while tasks wait for it, and the cost of the copy that their caller keeps.

    python -m benchmarks.memory.waiting_tasks [--quick] [--json FILE]

The callee is a process with `concurrency=1`. Its first task blocks until all others have arrived, and then
all of them run. This starts a private RabbitMQ, and needs 30 GB of free disk space. It works only on Linux.

The caller's cost is the median of nine tasks. A copy of 5 MB is in memory, and larger ones are in files. The
caller makes it after handing over the last chunk, so the callee does not wait. A group call needs one copy.
"""

from __future__ import annotations

import argparse
import multiprocessing
import statistics
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from multiprocessing.synchronize import Event
from pathlib import Path
from typing import Any
from unittest.mock import patch

import numpy as np

import roleml.essentials as rml
from benchmarks.messaging.raw_pika import memory_bytes
from benchmarks.messaging.runtime_broker import actor
from benchmarks.rows import Row, at_most, report, write
from roleml.messaging.rabbitmq.uploads import Uploads

MB = 1_000_000
TASK_BYTES = 5 * MB
DEADLINE_S = 1800.0
TURNS = 9


class Scorer(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self._may_run = threading.Event()

    @rml.Task(expand=True, concurrency=1)
    def score(self, _: rml.RoleInstanceID, images: Any) -> int:
        self._may_run.wait(DEADLINE_S)
        return int(images[-1])

    @rml.Service(expand=True)
    def begin(self, _: rml.RoleInstanceID) -> None:
        """Let the tasks run. As a service, this follows the arrival of all earlier tasks."""
        self._may_run.set()

    @rml.Service(expand=True)
    def peak_bytes(self, _: rml.RoleInstanceID) -> int:
        return memory_bytes("VmHWM")


def _serve(name: str, url: str, is_ready: Event, is_done: Event) -> None:
    with actor(name, url) as host:
        host.add_role("scorer", Scorer())
        host.start()
        is_ready.set()
        is_done.wait()


@contextmanager
def new_callee(name: str, url: str) -> Iterator[rml.RoleInstanceID]:
    """Run a `Scorer` in a new process."""
    context = multiprocessing.get_context("spawn")
    is_ready, is_done = context.Event(), context.Event()
    process = context.Process(target=_serve, args=(name, url, is_ready, is_done), daemon=True)
    process.start()
    try:
        if not is_ready.wait(DEADLINE_S):
            raise TimeoutError(f"the actor {name} has not started")
        yield rml.RoleInstanceID(name, "scorer")
    finally:
        is_done.set()
        process.join()


def peak_megabytes(caller: rml.Role, url: str, tasks: int) -> float:
    """Return the peak memory of a callee at which this number of tasks waits, and then runs."""
    images = np.random.default_rng(0).integers(0, 256, TASK_BYTES, np.uint8)
    with new_callee(f"callee-{tasks}", url) as callee:
        calls = []
        for number in range(tasks + 1):
            images[-1] = number % 256
            calls.append(caller.call_task(callee, "score", payloads={"images": images}))
        caller.call(callee, "begin")
        if [call.result(DEADLINE_S) for call in calls] != [number % 256 for number in range(tasks + 1)]:
            raise RuntimeError("a task has got the payload of another one")
        return float(caller.call(callee, "peak-bytes") / MB)


def cost_of_copy(caller: rml.Role, callee: rml.RoleInstanceID, megabytes: int) -> Row:
    """Compare the caller's CPU time for a task with and without its copy. The two take turns."""
    images = np.ones(megabytes * MB, np.uint8)
    seconds: dict[bool, list[float]] = {True: [], False: []}
    for _ in range(TURNS):
        for has_copy, times in seconds.items():
            with nullcontext() if has_copy else patch.object(Uploads, "keep"):
                began_s = time.process_time()
                caller.call_task(callee, "score", payloads={"images": images}).result(DEADLINE_S)
                times.append(time.process_time() - began_s)
    with_s, without_s = statistics.median(seconds[True]), statistics.median(seconds[False])
    name = f"a task of {megabytes} MB, the caller's CPU time: with / without its copy"
    return Row(name, with_s / without_s, absolute=f"{1000 * with_s:.0f} ms / {1000 * without_s:.0f} ms")


def measure(url: str, few: int, many: int) -> list[Row]:
    caller = rml.Role()
    with actor("caller", url) as host:
        host.add_role("caller", caller)
        host.start()
        with new_callee("callee", url) as callee:
            caller.call(callee, "begin")
            costs = [cost_of_copy(caller, callee, megabytes) for megabytes in (5, 25, 100)]
        few_mb, many_mb = peak_megabytes(caller, url, few), peak_megabytes(caller, url, many)
    name = f"the callee's peak memory: {many:,} / {few} waiting tasks of 5 MB"
    return [at_most(name, many_mb / few_mb, 1.2, f"{many_mb:.0f} MB / {few_mb:.0f} MB"), *costs]


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="compare 100 tasks with 30")
    parser.add_argument("--json", type=Path, help="also write the rows to this file")
    options = parser.parse_args()

    from tests.broker.fixtures import open_broker

    broker = open_broker()
    try:
        rows = measure(broker.url(), *((30, 100) if options.quick else (100, 1000)))
    finally:
        broker.stop()
    report(rows, "waiting tasks")
    write(rows, options.json)


if __name__ == "__main__":
    main()
