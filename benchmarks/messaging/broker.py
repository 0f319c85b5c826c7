"""The cost of RoleML on a broker, compared with an optimised pika program that does the same work.

The two take turns on the same broker, with the same processes. The report begins with ratios and their
targets. The absolute figures depend on the machine and its load.

    python -m benchmarks.messaging.broker [--broker URL] [--quick] [--targets | --only NAME] [--gigabyte]

Without a URL, it starts a broker like the tests. `--targets` measures only the project's targets for speed.
Tasks are compared with Celery, if that is installed: see `celery_peer.py`.

The rows for large payloads vary the most, because the raw program's time depends on how often its process
gets new memory from the system. `--only starters` starts actors from several threads.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib.util
import json
import os
import statistics
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import roleml.essentials as rml
from benchmarks.messaging.loopback import Loopback
from benchmarks.messaging.queues import declare_s
from benchmarks.messaging.raw_pika import (
    RawPika,
    broadcast_s,
    calls_per_second,
    cpu_s,
    event_deliveries_per_second,
    memory_bytes,
    payload_s,
    percentile,
    service_latencies_s,
    task_latencies_s,
)
from benchmarks.messaging.runtime_broker import Runtime, Sink, actor
from benchmarks.rows import Row, report, write

MB = 1_000_000
#: Number of threads that start actors.
STARTERS = 4


@dataclass(frozen=True)
class Bench:
    url: str
    quick: bool
    #: process id of the broker, if it runs on this machine
    broker_pid: int | None = None

    @property
    def rounds(self) -> int:
        return 3 if self.quick else 9

    @contextlib.contextmanager
    def pair(
        self, processes: int = 1, receivers: int = 1, *, together: bool = False, alike: bool = False
    ) -> Iterator[tuple[Any, Any]]:
        """Start plain pika and RoleML. Only one of them works at a time."""
        with (
            RawPika(self.url, processes=processes, receivers=receivers, alike=alike) as raw,
            Runtime(self.url, processes=processes, receivers=receivers, together=together) as ours,
        ):
            yield raw, ours

    def turns(
        self,
        measure: Callable[[Any], Any],
        raw: Any,
        ours: Any,
        between: Callable[[], Any] = lambda: None,
    ) -> list[tuple[Any, Any]]:
        """Return ``(raw, ours)`` for each round, after a warm-up. The two begin in alternation."""
        measure(raw), measure(ours)
        results = []
        for number in range(self.rounds):
            if number % 2:
                mine = measure(ours)
                between()
                results.append((measure(raw), mine))
            else:
                first = measure(raw)
                between()
                results.append((first, measure(ours)))
        return results


def _ratio(turns: Sequence[tuple[float, float]]) -> float:
    return statistics.median(ours / raw for raw, ours in turns)


def _medians(turns: Sequence[tuple[float, float]]) -> tuple[float, float]:
    return statistics.median(raw for raw, _ in turns), statistics.median(ours for _, ours in turns)


def _at_most(
    name: str, turns: Sequence[tuple[float, float]], target: float | None, scale: float, unit: str
) -> Row:
    ratio, (raw, ours) = _ratio(turns), _medians(turns)
    text = "" if target is None else f"at most {target}"
    holds = None if target is None else ratio <= target
    return Row(name, ratio, text, holds, f"{ours * scale:,.1f} {unit}, raw {raw * scale:,.1f} {unit}")


def _at_least(
    name: str, turns: Sequence[tuple[float, float]], target: float | None, peer: str = "raw"
) -> Row:
    ratio, (raw, ours) = _ratio(turns), _medians(turns)
    text = "" if target is None else f"at least {target}"
    holds = None if target is None else ratio >= target
    return Row(name, ratio, text, holds, f"{ours:,.0f} /s, {peer} {raw:,.0f} /s", more_is_better=True)


# ---- the benchmarks


def _beside_floor(
    name: str, floor_s: Sequence[float], turns: Sequence[tuple[float, float]], unit: str
) -> Row:
    """Compare our times with those of a plain TCP connection, which took turns with us."""
    scale = {"us": 1e6, "ms": 1e3}[unit]
    ratio = statistics.median(ours / floor for floor, (_, ours) in zip(floor_s, turns, strict=True))
    return Row(name, ratio, "", None, f"floor {statistics.median(floor_s) * scale:,.1f} {unit}")


def service(bench: Bench) -> Iterator[Row]:
    calls = 100 if bench.quick else 300
    floor_s: list[float] = []
    with bench.pair() as (raw, ours), Loopback() as floor:
        turns = bench.turns(
            lambda it: service_latencies_s(it, calls),
            raw,
            ours,
            lambda: floor_s.append(statistics.median(floor.round_trip_s() for _ in range(calls))),
        )
    for percent in (50, 99):
        part = [tuple(percentile(taken, percent) for taken in turn) for turn in turns]
        yield _at_most(f"service call, p{percent}", part, None, 1e6, "us")
        if percent == 50:
            yield _beside_floor("service call, p50 / TCP round trip", floor_s, part, "us")


def throughput(bench: Bench) -> Iterator[Row]:
    """Measure calls per second, and the processor time per call, which depends less on other programs."""
    callers, calls = 16, 40 if bench.quick else 150

    def measure(it: Any) -> tuple[float, list[float]]:
        pids = [os.getpid(), it.peer_pids[0], *([bench.broker_pid] if bench.broker_pid else [])]
        before = [cpu_s(pid) for pid in pids]
        rate = calls_per_second(it, callers, calls)
        return rate, [(cpu_s(pid) - start) / callers / calls for pid, start in zip(pids, before, strict=True)]

    with bench.pair() as (raw, ours):
        turns = bench.turns(measure, raw, ours)
    yield _at_least("calls/s, 16 callers", [(there[0], here[0]) for there, here in turns], None)
    for number, who in enumerate(("caller", "callee", "broker")[: len(turns[0][0][1])]):
        # The kernel counts in steps of 10 ms, so all rounds are added up.
        part = [tuple(statistics.fmean(turn[side][1][number] for turn in turns) for side in (0, 1))]
        yield _at_most(f"  processor time of the {who}", part, None, 1e6, "us")


def alike(bench: Bench) -> Iterator[Row]:
    """Compare calls with plain pika calls that use the same exchange and headers."""
    with bench.pair(alike=True) as (raw, ours):
        latencies = bench.turns(lambda it: service_latencies_s(it, 100 if bench.quick else 300), raw, ours)
        rates = bench.turns(lambda it: calls_per_second(it, 16, 40 if bench.quick else 150), raw, ours)
    medians = [(statistics.median(there), statistics.median(here)) for there, here in latencies]
    yield _at_most("service call, p50; raw with the same headers", medians, 1.3, 1e6, "us")
    yield _at_least("calls/s, 16 callers; raw with the same headers", rates, 0.6)


def task(bench: Bench) -> Iterator[Row]:
    with bench.pair() as (raw, ours):
        turns = bench.turns(lambda it: task_latencies_s(it, 60 if bench.quick else 200), raw, ours)
    part = [tuple(statistics.median(taken) for taken in turn) for turn in turns]
    yield _at_most("task, call to result, p50", part, None, 1e6, "us")


def tasks(bench: Bench) -> Iterator[Row]:
    """Compare tasks from one thread with Celery's. Only RoleML can wait until each one is stored."""
    if importlib.util.find_spec("celery") is None:
        print("Celery is not installed, so there is no comparison with it", file=sys.stderr)
        return
    from benchmarks.messaging.celery_peer import CeleryPeer

    bodies = [f"{number:100}" for number in range(200 if bench.quick else 500)]

    def per_second(it: Any, *, wait: bool) -> float:
        start = time.perf_counter()
        if it.run_tasks(bodies, wait=wait) != bodies:
            raise RuntimeError("the results of the tasks are wrong")
        return len(bodies) / (time.perf_counter() - start)

    with CeleryPeer(bench.url) as celery, Runtime(bench.url) as ours:
        for wait, how, target in ((False, "wait=False, like Celery", 4), (True, "each stored first", 1)):
            turns = bench.turns(partial(per_second, wait=wait), celery, ours)
            yield _at_least(f"tasks/s, {how} / Celery", turns, target, "Celery")


def events(bench: Bench) -> Iterator[Row]:
    yield _at_least("events/s to 8 subscribers in 8 actors", _event_turns(bench, together=False), 0.9)


def events_to_roles(bench: Bench) -> Iterator[Row]:
    yield _at_least("events/s to 8 subscribers in 2 actors", _event_turns(bench, together=True), None)


def _event_turns(bench: Bench, *, together: bool) -> list[tuple[float, float]]:
    count = 800 if bench.quick else 3_000
    with bench.pair(2, 4, together=together) as (raw, ours):
        return bench.turns(lambda it: event_deliveries_per_second(it, count), raw, ours)


def payloads(bench: Bench) -> Iterator[Row]:
    with bench.pair() as (raw, ours), Loopback() as floor:
        for megabytes, target in ((1, None), (25, 1.6), (100, 2.0)):
            payload, copies_s = bytearray(b"\1") * (megabytes * MB), list[float]()

            def copy_twice(payload: bytearray = payload, copies_s: list[float] = copies_s) -> None:
                copies_s.append(2 * floor.copy_s(payload))

            turns = bench.turns(lambda it, payload=payload: payload_s(it, payload), raw, ours, copy_twice)  # type: ignore[misc]
            yield _at_most(f"{megabytes} MB one way", turns, target, 1e3, "ms")
            yield _beside_floor(f"{megabytes} MB one way / two TCP copies", copies_s, turns, "ms")


def group(bench: Bench) -> Iterator[Row]:
    payload = bytearray(b"\1") * (25 * MB)
    for receivers in (8, 16):
        with bench.pair(2, receivers // 2) as (raw, ours):
            results = bench.turns(lambda it: broadcast_s(it, payload, per_process=True), raw, ours)
        name = f"25 MB to {receivers} roles in 2 processes"
        yield _at_most(name, [(a, b) for (a, _), (b, _) in results], None, 1e3, "ms")
    sent = max(count for _, (_, count) in results) / len(payload)
    name = "group call: bytes leaving the sender / payload"
    yield Row(name, sent, "at most 1.00", round(sent, 2) <= 1, f"{sent * 25:.2f} MB")


def memory(bench: Bench) -> Iterator[Row]:
    """Measure in new processes, since a second transfer would reuse freed memory."""
    peaks = []
    size = (25 if bench.quick else 100) * MB
    for make in (RawPika, Runtime):
        with make(bench.url) as it:
            service_latencies_s(it, 20)
            payload = bytearray(b"\1") * size
            it.reset_peaks()
            payload_s(it, payload)
            peaks.append(it.peaks_bytes())
            del payload
    yield from _peaks(size, peaks[1], peaks[0])


def gigabyte(bench: Bench) -> Iterator[Row]:
    size = 1 << 30
    with Runtime(bench.url) as ours:
        service_latencies_s(ours, 20)
        payload = bytearray(b"\1") * size
        ours.reset_peaks()
        seconds = payload_s(ours, payload)
        peaks = ours.peaks_bytes()
    speed = f"{size / MB / seconds:,.0f} MB/s"
    yield Row("1 GiB one way, seconds", seconds, "", None, speed, comparable=False)
    yield from _peaks(size, peaks, None)


def _peaks(size: int, ours: tuple[int, int], raw: tuple[int, int] | None) -> Iterator[Row]:
    for number, (name, payloads) in enumerate((("sender, beyond the payload", 0), ("receiver", 2))):
        limit = payloads * size / MB + 64
        value = ours[number] / MB
        absolute = f"{value:,.0f} MB" + (f", raw {raw[number] / MB:,.0f} MB" if raw else "")
        yield Row(
            f"{size / MB:,.0f} MB: peak MB of {name}",
            value, f"at most {limit:,.0f} MB", value <= limit, absolute,
        )  # fmt: skip


def idle(bench: Bench) -> Iterator[Row]:
    """Measure idle actors in a new process, compared with plain pika that declares the same queues."""
    count = 100 if bench.quick else 1000
    code = "import sys; from benchmarks.messaging.broker import measure_idle; measure_idle(*sys.argv[1:])"
    command = [sys.executable, "-c", code, bench.url, str(count)]
    out = subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout
    figures: dict[str, float] = json.loads(out)
    name, start_s = f"{count} idle actors", figures["start_s"]
    yield Row(f"{name}: kB each", figures["kB_each"], "under 60", figures["kB_each"] < 60, "")
    threads = figures["threads_each"]
    yield Row(f"{name}: threads each", threads, "under 0.02", threads < 0.02, "")
    stopped = f"stopped in {figures['stop_s']:.2f} s"
    yield Row(f"{name}: seconds to start", start_s, absolute=stopped, comparable=False)
    row = _at_most(f"{name}: start / plain pika", [(figures["raw_s"], start_s)], 1.3, 1, "s")
    yield replace(row, absolute=f"{row.absolute}; raw with one queue, {figures['inbox_ms']:.1f} ms each")


def measure_idle(url: str, number: str) -> None:
    count = int(number)
    prefix = f"idle-{time.monotonic_ns():x}"
    actors = [idle_actor(f"{prefix}-first", url)]
    rss, threads, start = memory_bytes("VmRSS"), threading.active_count(), time.perf_counter()
    actors += [idle_actor(f"{prefix}-{index}", url) for index in range(count)]
    figures = {
        "start_s": time.perf_counter() - start,
        "kB_each": (memory_bytes("VmRSS") - rss) / 1e3 / count,
        "threads_each": (threading.active_count() - threads) / count,
    }
    start = time.perf_counter()
    for each in actors:
        each.stop()
    figures["stop_s"] = time.perf_counter() - start
    figures["raw_s"] = declare_s(url, [f"{prefix}-raw-{index}" for index in range(count)])
    least = [f"{prefix}-least-{index}" for index in range(count // 5)]
    figures["inbox_ms"] = 1000 * declare_s(url, least, only_inbox=True) / len(least)
    print(json.dumps(figures))


def starters(bench: Bench) -> Iterator[Row]:
    """Measure the start of idle actors from several threads."""
    count, prefix = 100 if bench.quick else 1000, f"idle-{time.monotonic_ns():x}"
    start = time.perf_counter()
    with ThreadPoolExecutor(STARTERS) as threads:
        actors = list(threads.map(lambda index: idle_actor(f"{prefix}-{index}", bench.url), range(count)))
    seconds = time.perf_counter() - start
    for each in actors:
        each.stop()
    yield Row(f"{count} idle actors: seconds to start from {STARTERS} threads", seconds, comparable=False)


def idle_actor(name: str, url: str) -> rml.Actor:
    started = actor(name, url)
    started.add_role("sink", Sink())
    started.start()
    return started


# ---- the report

#: The measurements for the project's targets. A target is a ratio that was reached, and must not get worse.
TARGETS = (alike, events, tasks, payloads, group, idle)
#: The manual also shows the rows whose names end like this, although they have no target.
ALSO_IN_MANUAL = ("to 16 roles in 2 processes", "seconds to start")
MEASURES: dict[str, Callable[[Bench], Iterator[Row]]] = {
    measure.__name__: measure
    for measure in (memory, service, throughput, task, events_to_roles, *TARGETS, starters)
}


@contextlib.contextmanager
def open_url(url: str | None) -> Iterator[tuple[str, int | None]]:
    """Yield the URL of a broker, and its process id if we have started it."""
    if url is not None:
        yield url, None
        return
    from tests.broker.fixtures import open_broker
    from tests.broker.node import Node

    broker = open_broker()
    try:
        yield broker.url(), broker.pid if isinstance(broker, Node) else None
    finally:
        broker.stop()


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--broker", help="amqp://user:password@host/vhost; a private node if not given")
    parser.add_argument("--quick", action="store_true", help="fewer and shorter rounds")
    parser.add_argument("--only", choices=MEASURES, action="append", metavar="NAME", help=", ".join(MEASURES))
    parser.add_argument("--targets", action="store_true", help="only the rows of the manual, with targets")
    parser.add_argument("--gigabyte", action="store_true", help="only send 1 GiB, and report the memory")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    names = options.only or ([measure.__name__ for measure in TARGETS] if options.targets else MEASURES)
    measures = [gigabyte] if options.gigabyte else [MEASURES[name] for name in names]
    rows: list[Row] = []
    with open_url(options.broker) as (url, pid):
        for measure in measures:
            print(f"measuring {measure.__name__} ...", file=sys.stderr)
            rows += measure(Bench(url, options.quick, pid))
    if options.targets:
        rows = [row for row in rows if row.target or row.name.endswith(ALSO_IN_MANUAL)]
    report(rows, "ours / raw pika, or as named")
    write(rows, options.json)


if __name__ == "__main__":
    main()
