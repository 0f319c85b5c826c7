"""The rate and the CPU time of events over RabbitMQ, in this checkout of RoleML and in another one.

    git worktree add ../released a060bcd8
    python -m benchmarks.messaging.event_rates ../released

Each checkout has a source and a subscriber in processes of their own. The checkouts take turns on one broker.
The CPU times of the source, the subscriber and the broker are added up.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import NamedTuple
from urllib.parse import urlsplit

from benchmarks import ROOT
from benchmarks.messaging.broker import open_url
from benchmarks.messaging.raw_pika import cpu_s
from benchmarks.messaging.runtime_broker import Runtime
from benchmarks.rows import Row, report
from tests.faults.proxy import Proxy

#: workload -> the number of its events, and their sizes in turn
WORKLOADS = {
    "100 bytes": (10_000, [100]),
    "50 kB": (3_000, [50_000]),
    "1 MB": (200, [1_000_000]),
    "mixed": (5_000, [1_000_000, *[100] * 99]),
}
SOURCE = "import sys; from benchmarks.messaging.event_rates import serve; serve(*sys.argv[1:])"


class Turn(NamedTuple):
    events_per_s: float
    cpu_s_per_event: float


def serve(url: str, broker_pid: str) -> None:
    """Run the workload that each line of the input names, and print its `Turn`."""
    with Runtime(url) as runtime:
        pids = [os.getpid(), *runtime.peer_pids, int(broker_pid)]
        for line in sys.stdin:
            events, sizes = WORKLOADS[line.strip()]
            before_s = sum(map(cpu_s, pids))
            seconds = runtime.emit(events, *map(bytes, sizes))
            used_s = sum(map(cpu_s, pids)) - before_s
            print(json.dumps(Turn(events / seconds, used_s / events)), flush=True)


@contextlib.contextmanager
def start_source(checkout: Path, url: str, broker_pid: int) -> Iterator[Callable[[str], Turn]]:
    """Start `serve` with the package of a checkout, and yield a function that runs a workload there."""
    with tempfile.TemporaryDirectory() as folder:
        for package in (checkout / "roleml", ROOT / "benchmarks", ROOT / "tests"):
            Path(folder, package.name).symlink_to(package)
        command = [sys.executable, "-c", SOURCE, url, str(broker_pid)]
        pipe = subprocess.PIPE
        with subprocess.Popen(command, cwd=folder, stdin=pipe, stdout=pipe, text=True) as process:

            def measure(workload: str) -> Turn:
                assert process.stdout is not None
                print(workload, file=process.stdin, flush=True)
                return Turn(*json.loads(process.stdout.readline()))

            yield measure


def compare(workload: str, sources: list[Callable[[str], Turn]], turns: int) -> Iterator[Row]:
    """Yield the median ratios of the first source to the second, after a warm-up. They begin in turn."""
    pairs = []
    for number in range(1 + turns):
        order = sources if number % 2 else sources[::-1]
        measured = {source: source(workload) for source in order}
        pairs.append([measured[source] for source in sources])
    del pairs[0]
    ours, theirs = (
        Turn(*map(statistics.median, zip(*side, strict=True))) for side in zip(*pairs, strict=True)
    )
    rate = statistics.median(here.events_per_s / there.events_per_s for here, there in pairs)
    absolute = f"{ours.events_per_s:,.0f} /s, other {theirs.events_per_s:,.0f} /s"
    yield Row(f"{workload}: events/s", rate, "at least 0.9", rate >= 0.9, absolute, more_is_better=True)
    cost = statistics.median(here.cpu_s_per_event / there.cpu_s_per_event for here, there in pairs)
    absolute = f"{ours.cpu_s_per_event * 1e6:,.0f} us, other {theirs.cpu_s_per_event * 1e6:,.0f} us"
    yield Row(f"{workload}: CPU time", cost, absolute=absolute)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("checkout", type=Path, help="a folder with another version of the package roleml")
    parser.add_argument("--turns", type=int, default=9, help="runs of each workload with each checkout")
    parser.add_argument("--round-trip-ms", type=float, default=0, help="add this latency to the link")
    options = parser.parse_args()
    other = options.checkout.resolve()
    if not (other / "roleml/__init__.py").is_file():
        parser.error(f"{other} has no package roleml")
    if options.turns < 1:
        parser.error("--turns must be at least 1")
    with contextlib.ExitStack() as stack:
        url, broker_pid = stack.enter_context(open_url(None))
        port = urlsplit(url).port
        assert broker_pid is not None
        if options.round_trip_ms:
            link = stack.enter_context(Proxy(port))
            link.round_trip_s = options.round_trip_ms / 1000
            url = url.replace(f":{port}/", f":{link.port}/")
        sources = [stack.enter_context(start_source(each, url, broker_pid)) for each in (ROOT, other)]
        rows = [row for workload in WORKLOADS for row in compare(workload, sources, options.turns)]
    report(rows, "this checkout / the other")


if __name__ == "__main__":
    main()
