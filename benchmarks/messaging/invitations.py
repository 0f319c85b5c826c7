"""The time of `roleml hub init` to add one site to a small and to a large study, on a broker with TLS."""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager

from roleml.messaging.rabbitmq.private.node import free_ports

INVITE = "hub init study --broker broker --sites"


def seconds_of(command: str, folder: str) -> float:
    """Run a command of `roleml` in a new process, and return its duration."""
    began = time.perf_counter()
    subprocess.run(
        [sys.executable, "-m", "roleml", *command.split()], cwd=folder, check=True, capture_output=True
    )
    return time.perf_counter() - began


@contextmanager
def study_of(sites: int) -> Iterator[str]:
    """Yield a folder with a study of this size, which has a broker of its own."""
    with tempfile.TemporaryDirectory() as folder:
        seconds_of(f"broker up --host localhost --folder broker --port {free_ports(1)[0]}", folder)
        try:
            names = ",".join(f"site{number}" for number in range(sites))
            seconds = seconds_of(f"{INVITE} {names} --users alice", folder)
            print(f"inviting {sites} sites: {seconds:.1f} s", flush=True)
            yield folder
        finally:
            seconds_of("broker down --folder broker --delete", folder)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=1000)
    parser.add_argument("--repeats", type=int, default=5)
    arguments = parser.parse_args()
    with study_of(3) as small, study_of(arguments.sites) as large:
        pairs = [  # in turns, so that both meet the same load
            [seconds_of(f"{INVITE} late{number}", folder) for folder in (small, large)]
            for number in range(arguments.repeats)
        ]
    small_s, large_s = map(statistics.median, zip(*pairs, strict=True))
    print(f"adding one: {small_s:.2f} s and {large_s:.2f} s, or {large_s / small_s:.1f} times as long")


if __name__ == "__main__":
    main()
