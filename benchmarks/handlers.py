"""The start of tasks and of parallel handlers, compared with another version of RoleML.

    git worktree add ../old COMMIT
    python benchmarks/handlers.py ../old [--broker amqp://...]

Both versions take turns, each time in a new process. A ratio below 1 means that this version is quicker.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import roleml.essentials as rml
from roleml.core.context import ActorProfile, Context

HERE = Path(__file__).resolve().parent
CALLS = 100


class Worker(rml.Role):
    @rml.Service(expand=True)
    def serve(self, _: rml.RoleInstanceID, ms: int) -> None:
        time.sleep(ms / 1000)

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, ms: int) -> None:
        if ms:
            time.sleep(ms / 1000)


def measure(broker: str) -> None:
    """Print the seconds of each measure as JSON."""
    caller, actors, seconds = rml.Role(), [], {}
    for name, role in (("worker", Worker()), ("caller", caller)):
        actors.append(rml.Actor(Context.build(ActorProfile(f"{name}{os.getpid()}")), broker=broker))
        actors[-1].add_role(name, role)
        actors[-1].start()
    worker = rml.RoleInstanceID(f"worker{os.getpid()}", "worker")
    for ms, count in ((0, 10 * CALLS), (20, CALLS), (200, CALLS)):
        start = time.perf_counter()
        for task in [caller.call_task(worker, "work", args={"ms": ms}) for _ in range(count)]:
            task.result()
        seconds[f"{count} tasks of {ms} ms from one thread"] = time.perf_counter() - start
    for ms in (10, 20, 50):
        start = time.perf_counter()
        with ThreadPoolExecutor(CALLS) as pool:
            list(pool.map(lambda ms: caller.call(worker, "serve", args={"ms": ms}), [ms] * CALLS))
        seconds[f"{CALLS} parallel calls of {ms} ms"] = time.perf_counter() - start
    for actor in reversed(actors):
        actor.stop()
    print(json.dumps(seconds))


def measured(checkout: Path, broker: str) -> dict[str, float]:
    command = [sys.executable, "-c", "import handlers; handlers.measure(input())"]
    environment = os.environ | {"PYTHONPATH": str(checkout.resolve())}
    seconds: dict[str, float] = json.loads(
        subprocess.check_output(command, input=broker, text=True, cwd=HERE, env=environment)
    )
    return seconds


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("other", type=Path, help="the folder of the other version")
    parser.add_argument("--broker", default="embedded://bench", metavar="URL")
    parser.add_argument("--turns", type=int, default=5)
    options = parser.parse_args()
    if not (options.other / "roleml").is_dir():
        parser.error(f"{options.other} has no folder roleml")
    turns = [
        [measured(each, options.broker) for each in (HERE.parent, options.other)]
        for _ in range(options.turns)
    ]
    for name in turns[0][0]:
        this_s, other_s = (statistics.median(turn[side][name] for turn in turns) for side in (0, 1))
        print(f"{this_s / other_s:5.2f}  {name}: {this_s:.3f} s, the other version {other_s:.3f} s")


if __name__ == "__main__":
    main()
