"""Count the Python function calls of some steady workloads, and print the counts as JSON.

    python benchmarks/refactoring/call_counts.py

Unlike a time, a count hardly depends on the load of the machine. It includes the calls of all packages, so
compare two counts only within one environment. PYTHONPATH chooses the RoleML, as for `same_results.py`.
`tests/released/test_call_counts.py` compares these counts with those of the last release.
"""

from __future__ import annotations

import argparse
import gc
import itertools
import json
import os
import sys
import tempfile
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

import numpy as np
import torch

import roleml
import roleml.essentials as rml
from roleml import federated
from roleml.core.context import ActorProfile, Context

#: the threads that wake up at intervals, by the end of their names
POLLING_THREADS = ("roleml-recording", "roleml-clock", "-check")
#: the samples of a client, and the clients and rounds of the smallest simulation
SAMPLES, CLIENTS, ROUNDS = 30, 10, 1
MORE_CLIENTS, MORE_ROUNDS = 40, 8
#: Messages are counted in series. A slow thread or a timer only adds calls, so the smallest series counts.
SERIES, MESSAGES = 10, 20
DEADLINE_S = 120.0


class CallCounter:
    """A counter of the calls in this thread, and in all that start later."""

    def __init__(self) -> None:
        self._calls = itertools.count()  # threads can advance it without a lock
        threading.setprofile(self._begin_thread)

    def count(self, work: Callable[[], object]) -> int:
        """Return the number of calls in all threads while a function runs."""
        gc.disable()  # a collection would run the finalizers of earlier work
        sys.setprofile(self._count_call)
        before = next(self._calls)
        try:
            work()
            return next(self._calls) - before
        finally:
            sys.setprofile(None)
            gc.enable()

    def _begin_thread(self, *_: object) -> None:
        is_polling = threading.current_thread().name.endswith(POLLING_THREADS)
        sys.setprofile(None if is_polling else self._count_call)

    def _count_call(self, frame: FrameType, event: str, _: object) -> None:
        # a wait for another thread makes more calls if that thread is late
        if event == "call" and frame.f_code.co_filename != threading.__file__:
            next(self._calls)


def simulate(clients: int, rounds: int) -> None:
    """Train all clients in each round, validate each round, and finally test at each client."""
    random = np.random.default_rng(0)
    x = random.standard_normal((SAMPLES * clients, 8), np.float32)
    y = np.arange(len(x)) % 3
    with tempfile.TemporaryDirectory() as folder:
        federated.train(
            torch.nn.Linear(8, 3),
            (x, y),
            clients=clients,
            rounds=rounds,
            batch_size=10,
            metric="loss",
            stack=1,  # else a slow run would try a stack for its summary
            output=Path(folder) / "run",
            quiet=True,
        )


def count_simulations(counter: CallCounter) -> dict[str, float]:
    """Return the calls of the smallest simulation, and those that each further client and round add."""
    simulate(CLIENTS, ROUNDS + 1)  # imports modules, and fills caches
    smallest = counter.count(lambda: simulate(CLIENTS, ROUNDS))
    with_clients = counter.count(lambda: simulate(CLIENTS + MORE_CLIENTS, ROUNDS))
    with_rounds = counter.count(lambda: simulate(CLIENTS, ROUNDS + MORE_ROUNDS))
    return {
        "small simulation": smallest,
        "one more client": (with_clients - smallest) / MORE_CLIENTS,
        "one more round": (with_rounds - smallest) / MORE_ROUNDS,
    }


class Caller(rml.Role):
    tick = rml.Event()


class Callee(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.ticks = threading.Semaphore(0)

    @rml.Service
    def serve(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> int:
        return 1

    @rml.Task
    def work(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> int:
        return 1

    def on_tick(self, _: rml.RoleInstanceID, args: rml.Args, payloads: rml.Payloads) -> None:
        self.ticks.release()


@contextmanager
def hosting(name: str, role: rml.Role) -> Iterator[None]:
    """Run a role in an actor on the embedded broker."""
    actor = rml.Actor(Context.build(ActorProfile(name)), broker="embedded://counts")
    actor.add_role("role", role)
    actor.start()
    try:
        yield
    finally:
        actor.stop()


def count_messages(counter: CallCounter) -> dict[str, float]:
    """Return the calls that both actors make for one message of each kind."""
    caller, callee = Caller(), Callee()

    def send_event() -> None:
        caller.tick.emit({"number": 1})
        if not callee.ticks.acquire(timeout=DEADLINE_S):
            raise TimeoutError("an event has not arrived")

    def count_each(send: Callable[[], Any]) -> float:
        series = [counter.count(lambda: [send() for _ in range(MESSAGES)]) for _ in range(SERIES)]
        return min(series) / MESSAGES

    with hosting("callee", callee), hosting("caller", caller):
        callee.subscribe(caller.id, "tick", callee.on_tick)
        return {
            "service call": count_each(lambda: caller.call(callee.id, "serve", {"number": 1})),
            "task": count_each(lambda: caller.call_task(callee.id, "work", {"number": 1}).result(DEADLINE_S)),
            "event": count_each(send_event),
        }


def main() -> None:
    argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    ).parse_args()
    # With several cores, a simulation would choose the number of its threads from measured times.
    vars(os)["sched_getaffinity"] = lambda _: {0}
    torch.set_num_threads(1)
    counter = CallCounter()
    counts = count_messages(counter) | count_simulations(counter)
    print(json.dumps({"package": str(Path(roleml.__file__).parent), "counts": counts}))


if __name__ == "__main__":
    main()
