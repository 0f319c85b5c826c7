"""The time of `roleml hub init` to add one site to a small and to a large study, on a broker with TLS."""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import time

from roleml.messaging.rabbitmq.private.node import free_ports


def seconds_of(command: str, folder: str) -> float:
    """Run a command of `roleml` in a new process, and return its duration."""
    began = time.perf_counter()
    subprocess.run(
        [sys.executable, "-m", "roleml", *command.split()], cwd=folder, check=True, capture_output=True
    )
    return time.perf_counter() - began


def measure(sites: int, repeats: int) -> float:
    """Return the median time to add a site to a study of this size, on a broker of its own."""
    with tempfile.TemporaryDirectory() as folder:
        seconds_of(f"broker up --host localhost --folder broker --port {free_ports(1)[0]}", folder)
        try:
            init = "hub init study --broker broker --sites"
            names = ",".join(f"site{number}" for number in range(sites))
            first = seconds_of(f"{init} {names} --users alice", folder)
            median = statistics.median(
                seconds_of(f"{init} late{number}", folder) for number in range(repeats)
            )
        finally:
            seconds_of("broker down --folder broker --delete", folder)
    print(f"{sites} sites: {first:.1f} s to invite all, {median:.2f} s to add one", flush=True)
    return median


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sites", type=int, default=1000)
    parser.add_argument("--repeats", type=int, default=5)
    arguments = parser.parse_args()
    small = measure(3, arguments.repeats)
    print(f"ratio: {measure(arguments.sites, arguments.repeats) / small:.1f}")


if __name__ == "__main__":
    main()
