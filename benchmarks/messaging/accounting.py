"""The processor time that accounting adds to a call over RabbitMQ, in which the broker's time is included.

Three pairs of actors take turns, so that a loaded machine slows all of them alike. The account of the first
pair is idle, the second works for a coordinator's round, and the third is also recorded.

The calls run one after the other, which is the most expensive case.
"""

from __future__ import annotations

import argparse
import os
import statistics
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import numpy as np

import roleml.essentials as rml
from benchmarks.messaging.broker import open_url
from benchmarks.messaging.runtime_broker import ROLE, Driver, Receiver, actor
from roleml.core.actor.meter import Meter, account_of
from roleml.shared.accounting.notes import LEARNING
from roleml.shared.accounting.scopes import working_for

MODES = ("idle", "metered", "recorded")
CALLS = 10
MODEL = {"weight": np.zeros((784, 10), np.float32), "bias": np.zeros(10, np.float32)}
KINDS: dict[str, Callable[[rml.Role, rml.RoleInstanceID], Any]] = {
    "a service with 100 bytes": lambda role, target: role.call(target, "echo", {"data": bytes(100)}),
    "a task with a model of 31 kB": lambda role, target: role.call_task(
        target, "work", {"data": MODEL}
    ).result(),
}


def start_pair(mode: str, url: str, stack: ExitStack) -> tuple[Driver, Meter | None]:
    """Start a caller, and a callee with the name of the `mode`. Return the caller, and its meter if any."""
    driver = Driver()
    for name, role in ((mode, Receiver()), (f"{mode}-caller", driver)):
        host = actor(name, url)
        stack.callback(host.stop)
        host.add_role(ROLE, role)
        host.start()
    if mode == "idle":
        return driver, None
    if mode == "recorded":
        account_of(driver).start_log(2)
    meter = stack.enter_context(Meter(driver).running())
    meter.sampled = False  # as in most rounds of a long run
    return driver, meter


def broker_seconds(pid: int | None) -> float:
    """Return the processor time of a private node so far, or 0 for another broker."""
    if pid is None:
        return 0.0
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--broker", help="amqp://user:password@host/vhost; a private node if not given")
    parser.add_argument("--turns", type=int, default=100)
    options = parser.parse_args()
    with open_url(options.broker) as (url, pid), ExitStack() as stack:
        pairs = {mode: start_pair(mode, url, stack) for mode in MODES}
        for kind, call in KINDS.items():
            seconds: dict[str, list[float]] = {mode: [] for mode in MODES}
            broker_began_s = broker_seconds(pid)
            for mode in MODES * options.turns:
                driver, meter = pairs[mode]
                with working_for(meter, LEARNING):
                    began_s = time.process_time()
                    for _ in range(CALLS):
                        call(driver, rml.RoleInstanceID(mode, ROLE))
                    seconds[mode].append((time.process_time() - began_s) / CALLS)
            broker_s = (broker_seconds(pid) - broker_began_s) / (len(MODES) * options.turns * CALLS)
            actors_s = statistics.median(seconds["idle"])
            print(f"{kind}: {1e6 * actors_s:.0f} us in the actors, {1e6 * broker_s:.0f} us in the broker")
            for mode in MODES[1:]:
                added_s = statistics.median(np.subtract(seconds[mode], seconds["idle"]))
                share = added_s / (actors_s + broker_s)
                print(f"  {mode}: {added_s / actors_s:+.1%} of the actors, {share:+.1%} of both")


if __name__ == "__main__":
    main()
