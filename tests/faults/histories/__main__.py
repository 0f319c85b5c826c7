"""Check the guarantees of delivery against histories of three actors under overlapping faults.

A seed fixes the workload and the faults of a history, but not their timing. Examples of ARGS:

    0-99                                  a hundred seeds
    7 --faults 2+3:cut:a 4+1:kill:b       the workload of one seed, with START+SECONDS:KIND:VICTIM
    0-199 --edits                         restarts with other code, under a light load
    0-9 --cluster                         on three nodes
    0-9 --released a                      the actor `a` has the last release

Without ARGS, ten seeds run with the same code, and ten with --edits.

The logs of each history stay in a folder of their own. The exit code is 1 if a history has a violation.

`rules.py` defines the violations. Use a quiet machine: the load does not wait for the actors, so on a busy
one, a history takes several times as long.
"""

from __future__ import annotations

import argparse
import itertools
import sys
import tempfile
from collections import Counter
from collections.abc import Sequence
from pathlib import Path

from tests.broker.cluster import cluster
from tests.broker.fixtures import choose_server
from tests.broker.node import Node
from tests.faults.histories.history import History
from tests.faults.histories.rules import check
from tests.faults.histories.running import EDITED, Plan, run_histories
from tests.faults.histories.schedule import ACTORS, SEEDS_PER_BROKER, Fault, faults_of, restarts_of
from tests.released.conftest import extract_package
from tests.released.releases import LAST_RELEASE


def seeds_in(text: str) -> range:
    first, _, last = text.partition("-")
    return range(int(first), int(last or first) + 1)


def parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="make histories", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("seeds", nargs="*", type=seeds_in, help="numbers and ranges")
    parser.add_argument("--edits", action="store_true", help="give each new process other channels")
    parser.add_argument("--faults", nargs="+", type=Fault.parse, help="these faults, instead of the seed's")
    parser.add_argument("--cluster", action="store_true", help="use three nodes")
    parser.add_argument(
        "--released", nargs="+", choices=ACTORS, default=[], help="actors of the last release"
    )
    parser.add_argument("--folder", type=Path, help="a new folder for the logs")
    parser.add_argument("--recheck", action="store_true", help="only check the histories in --folder again")
    arguments = parser.parse_args()
    if arguments.recheck and arguments.folder is None:
        parser.error("--recheck needs --folder")
    if not arguments.recheck and arguments.folder is not None and arguments.folder.exists():
        parser.error(f"{arguments.folder} exists; name a new folder, or add --recheck")
    return arguments


def print_history(history: History) -> None:
    """Print the schedule of a history, and the first case of each rule that it has broken."""
    (begin,) = history["begin"]
    edits = " --edits" if history["code"] else ""
    print(f"{begin.seed}{edits} --faults {' '.join(begin.faults)}", flush=True)
    violations = [finding for finding in check(history) if finding.is_violation]
    for rule, count in Counter(finding.rule for finding in violations).items():
        first = next(finding for finding in violations if finding.rule == rule)
        print(f"    VIOLATION: {rule} ({count}), as with {first.details}", flush=True)


def print_totals(histories: Sequence[History]) -> bool:
    """Print the sums over all histories, and return True if none has a violation."""
    findings = [check(history) for history in histories]
    failed = sum(any(finding.is_violation for finding in each) for each in findings)
    faults, calls, events = (sum(len(each[what]) for each in histories) for what in ("fault", "call", "emit"))
    print(f"\n{len(histories)} histories, {faults} faults, {calls} calls, {events} events")
    counts = Counter((finding.is_violation, finding.rule) for each in findings for finding in each)
    for (is_violation, rule), count in sorted(counts.items()):
        print(f"{count:7} {'VIOLATION' if is_violation else 'allowed'}: {rule}")
    print(f"{failed} histories with violations")
    return not failed


def run_seeds(arguments: argparse.Namespace, folder: Path) -> list[History]:
    packages = dict.fromkeys(arguments.released, str(folder / "released"))
    if packages:
        extract_package(LAST_RELEASE, folder / "released")
    seeds = sorted({seed for each in arguments.seeds or [range(10)] for seed in each})
    is_default = not (arguments.seeds or arguments.edits or arguments.faults or packages)
    kinds = (False, True) if is_default else (arguments.edits,)
    batches = [list(batch) for _, batch in itertools.groupby(seeds, lambda seed: seed // SEEDS_PER_BROKER)]

    def plan_of(seed: int, *, has_edits: bool) -> Plan:
        if has_edits:
            return Plan(
                folder / f"edits-{seed}", seed, arguments.faults or restarts_of(seed), packages, EDITED
            )
        return Plan(folder / f"seed-{seed}", seed, arguments.faults or faults_of(seed), packages)

    histories = []
    with cluster(choose_server()) if arguments.cluster else Node(choose_server()) as broker:
        print(f"RabbitMQ {broker.version()}; the logs are in {folder}", flush=True)
        for has_edits, batch in itertools.product(kinds, batches):
            plans = [plan_of(seed, has_edits=has_edits) for seed in batch]
            for history in run_histories(broker, plans):
                print_history(history)
                histories.append(history)
    return histories


def main() -> int:
    arguments = parse_arguments()
    folder = (arguments.folder or Path(tempfile.mkdtemp(prefix="roleml-histories-"))).resolve()
    if arguments.recheck:
        histories = [History.read(log.parent) for log in sorted(folder.rglob("world.jsonl"))]
        for history in histories:
            print_history(history)
    else:
        histories = run_seeds(arguments, folder)
    return 0 if print_totals(histories) else 1


if __name__ == "__main__":
    sys.exit(main())
