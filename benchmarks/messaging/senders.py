"""The costs of `WorkerPool` and `LatestValue`, beside bare tasks, Celery and the best possible schedule.

The row for Celery needs the environment of `make bench`.
"""

from __future__ import annotations

import argparse
import importlib.util
import json
import re
import statistics
import subprocess
import sys
import tempfile
import threading
import time
import uuid
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np

import roleml.essentials as rml
from benchmarks import ROOT
from benchmarks.messaging.broker import open_url
from benchmarks.messaging.raw_pika import DEADLINE_S
from benchmarks.messaging.runtime_broker import ROLE, Receiver, Runtime, actor
from benchmarks.rows import Row, at_most, report, write

SLOTS = 2
#: the slots at the one worker process that is compared with Celery's
MANY_SLOTS = 128
TURNS = 7
JOB_SECONDS = (0.3, 0.8, 2.0)
TIMED_JOBS = 300
VALUES, VALUE_BYTES = 50, 1_000_000


class Boss(rml.Role):
    workers = rml.WorkerPool("worker", slots=SLOTS)
    wide = rml.WorkerPool("worker", slots=MANY_SLOTS)
    policy = rml.LatestValue("worker", "adopt")

    def run_jobs(self, count: int, *, at_once: int | None = None) -> None:
        """Run tiny jobs. They are all submitted first, or in groups of `at_once`."""
        for _ in range(count // (at_once or count)):
            futures = [self.workers.submit("work", {"data": n}) for n in range(at_once or count)]
            _require_echo([future.result() for future in futures])

    def run_tasks(self, count: int) -> None:
        """Run the same work as bare tasks, with as many in flight."""
        members = list(self.ctx.members("worker"))
        running: deque[rml.TaskInvocation] = deque()
        results = []
        for n in range(count):
            if len(running) == SLOTS * len(members):
                results.append(running.popleft().result())
            running.append(self.call_task(members[n % len(members)], "work", {"data": n}, wait=False))
        _require_echo(results + [task.result() for task in running])


def _require_echo(results: list[int]) -> None:
    if results != list(range(len(results))):
        raise RuntimeError("the results of the jobs are wrong")


def _start[R: rml.Role](stack: ExitStack, url: str, role: R, members: Sequence[rml.RoleInstanceID] = ()) -> R:
    host = actor(f"bench-{uuid.uuid4().hex[:12]}", url)
    stack.callback(host.stop)
    if members:
        host.ctx.relationships.add_to_relationship("worker", *members)
    host.add_role(ROLE, role)
    host.start()
    return role


def _start_pool(stack: ExitStack, url: str, members: int) -> Boss:
    boss = _start(stack, url, Boss(), [_start(stack, url, Receiver()).id for _ in range(members)])
    boss.run_jobs(max(500, SLOTS * members))  # warms up all threads and members
    return boss


def _embedded() -> str:
    return f"embedded://{uuid.uuid4().hex}"


def _cpu_ratio(
    name: str,
    target: float,
    jobs: int,
    ours: Callable[[], None],
    other: Callable[[], None],
    turns: int = TURNS,
) -> Row:
    """Return the median ratio of the CPU times of two functions, which take turns and run `jobs` each."""
    times: list[list[float]] = [[], []]
    for _ in range(turns):
        for measured, work in zip(times, (ours, other), strict=True):
            began_s = time.process_time()
            work()
            measured.append(1e6 * (time.process_time() - began_s) / jobs)
    ratio = statistics.median(first / second for first, second in zip(*times, strict=True))
    first_us, second_us = map(statistics.median, times)
    return at_most(name, ratio, target, f"{first_us:.0f} us / {second_us:.0f} us")


def bare_tasks(url: str) -> Iterator[Row]:
    for broker, name, target in ((_embedded(), "embedded", 1.5), (url, "RabbitMQ", 1.2)):
        yield _beside_bare_tasks(broker, f"CPU time of a job / a bare task, {name}", target)


def _beside_bare_tasks(url: str, name: str, target: float) -> Row:
    with ExitStack() as stack:
        boss = _start_pool(stack, url, 4)
        return _cpu_ratio(name, target, 2000, lambda: boss.run_jobs(2000), lambda: boss.run_tasks(2000))


def long_queue(_: str) -> Iterator[Row]:
    with ExitStack() as stack:
        boss, jobs = _start_pool(stack, _embedded(), 4), 100_000
        name = "CPU time of a job, 100,000 waiting / 1,000"
        yield _cpu_ratio(
            name, 1.3, jobs, lambda: boss.run_jobs(jobs), lambda: boss.run_jobs(jobs, at_once=1000), 1
        )


def many_members(_: str) -> Iterator[Row]:
    with ExitStack() as stack:
        many, few = (_start_pool(stack, _embedded(), members) for members in (1000, 10))
        name = "CPU time of a job, 1,000 members / 10"
        yield _cpu_ratio(name, 1.5, 6000, lambda: many.run_jobs(6000), lambda: few.run_jobs(6000))


def celery(url: str) -> Iterator[Row]:
    if importlib.util.find_spec("celery") is None:
        print("Celery is not installed, so there is no comparison with it", file=sys.stderr)
        return
    from benchmarks.messaging.celery_peer import CeleryPeer

    bodies = [f"{number:100}" for number in range(1000)]

    def per_second(run: Callable[[], list[str]]) -> float:
        began_s = time.perf_counter()
        if run() != bodies:
            raise RuntimeError("the results of the jobs are wrong")
        return len(bodies) / (time.perf_counter() - began_s)

    with CeleryPeer(url) as peer, Runtime(url) as worker, ExitStack() as stack:
        pool = _start(stack, url, Boss(), worker.targets).wide
        turns = [
            (
                per_second(
                    lambda: [job.result() for job in [pool.submit("work", {"data": b}) for b in bodies]]
                ),
                per_second(lambda: peer.run_tasks(bodies, wait=False)),
            )
            for _ in range(1 + TURNS)
        ][1:]
    ratio = statistics.median(ours / theirs for ours, theirs in turns)
    rates = "{:.0f} /s, Celery {:.0f} /s".format(*map(statistics.median, zip(*turns, strict=True)))
    yield Row("jobs/s / Celery, one worker process", ratio, "at least 1.5", ratio >= 1.5, rates, True)


class Sleeper(rml.Role):
    def __init__(self, job_s: float) -> None:
        super().__init__()
        self.job_s = job_s

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> None:
        time.sleep(self.job_s)


class Timer(rml.Role, rml.Runnable):
    workers = rml.WorkerPool("worker")

    def run(self) -> None:
        began_s = time.monotonic()
        list(self.workers.map("work", [{}] * TIMED_JOBS))
        print(f"seconds: {time.monotonic() - began_s}")


def unequal_workers(_: str) -> Iterator[Row]:
    module = "benchmarks.messaging.senders"
    profiles: list[dict[str, Any]] = [
        {"name": f"w{n}", "roles": {"worker": {"class": f"{module}.Sleeper", "options": {"job_s": job_s}}}}
        for n, job_s in enumerate(JOB_SECONDS)
    ]
    members = [f"{profile['name']}/worker" for profile in profiles]
    profiles.append(
        {"name": "lab", "roles": {"timer": f"{module}.Timer"}, "relationships": {"worker": members}}
    )
    with tempfile.TemporaryDirectory() as folder:
        config = Path(folder, "app.json")
        config.write_text(json.dumps({"profiles": profiles}), encoding="utf-8")
        words = ["simulate", str(config), "--clock", "virtual", "-q", "-o", str(Path(folder, "run"))]
        output = subprocess.check_output([sys.executable, "-m", "roleml", *words], cwd=ROOT, text=True)
    seconds = float(re.findall(r"seconds: (\S+)", output)[0])
    ends_s = sorted(job_s * number for job_s in JOB_SECONDS for number in range(1, TIMED_JOBS + 1))
    best_s = ends_s[TIMED_JOBS - 1]
    name = "300 jobs on three speeds / the best possible time"
    yield at_most(name, seconds / best_s, 1.1, f"{seconds:.1f} s / {best_s:.1f} s")


class Adopter(rml.Role):
    """A member that needs until the end of the measurement for a value."""

    def __init__(self, may_finish: threading.Event) -> None:
        super().__init__()
        self.has_begun, self.may_finish = threading.Event(), may_finish

    @rml.Task(expand=True, concurrency=1)
    def adopt(self, _: rml.RoleInstanceID, weights: np.ndarray) -> None:
        self.has_begun.set()
        self.may_finish.wait(DEADLINE_S)


def backlog(_: str) -> Iterator[Row]:
    """Publish to a member that is busy, and to one that is killed while it has the first value."""
    from tests.broker.node import Node

    may_finish = threading.Event()
    with Node() as node, ExitStack() as stack:  # a private node, whose queues can be listed
        slow, absent = (_start(stack, node.url(), Adopter(may_finish)) for _ in range(2))
        policy = _start(stack, node.url(), Boss(), [slow.id, absent.id]).policy
        stack.callback(may_finish.set)
        for version in range(VALUES):
            policy.publish({}, {"weights": np.full(VALUE_BYTES, version, np.uint8)})
            if version == 0 and slow.has_begun.wait(DEADLINE_S) and absent.has_begun.wait(DEADLINE_S):
                assert isinstance(absent.base, rml.BaseActor)
                absent.base.kill()
            time.sleep(0.05)
        queues = json.loads(node.ctl("list_queues", "message_bytes", "--formatter", "json"))
    nbytes = sum(queue["message_bytes"] for queue in queues)
    name = "values at the broker after 50, a slow and an absent member"
    yield at_most(name, round(nbytes / VALUE_BYTES, 2), 2, f"{nbytes:,} bytes")


MEASURES = {
    measure.__name__: measure
    for measure in (bare_tasks, long_queue, many_members, celery, unequal_workers, backlog)
}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--broker", help="amqp://user:password@host/vhost; a private node if not given")
    parser.add_argument("--only", choices=MEASURES, action="append", metavar="NAME", help=", ".join(MEASURES))
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    with open_url(options.broker) as (url, _):
        rows = [row for name in options.only or MEASURES for row in MEASURES[name](url)]
    report(rows, "WorkerPool and LatestValue")
    write(rows, options.json)


if __name__ == "__main__":
    main()
