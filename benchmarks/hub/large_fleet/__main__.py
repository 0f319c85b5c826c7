"""The costs of a large fleet with `verify_keys: false`, against a fleet of a tenth of its size (Linux).

    python -m benchmarks.hub.large_fleet [--invited N] [--connected N] [--json FILE]

Each fleet has a private RabbitMQ without TLS, `roleml hub`, and the invitations of `roleml hub init`. One
site is `roleml join`, behind a relay that counts its bytes. The others are threads with the same role, each
with its own broker user. All enrol during the benchmark, and 2% of them after the run has begun.

The run is open. It trains `mlp` with secure aggregation, in a new process at each drawn site, and delivers
the model to all. The hub's CPU time includes the run's server. A site that stands by checks in every two
minutes, whether anything happens or not. So the cost of a round is also given without that load.

The broker's URL has `heartbeat=60`, and its management statistics are off.
"""

from __future__ import annotations

import argparse
import os
import shutil
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from benchmarks.hub.descendants import ending_descendants
from benchmarks.hub.large_fleet.fleet import LATE_SHARE, Cost, Fleet
from benchmarks.rows import Row, at_most, report, write
from roleml.hub.common.messages import LONGEST_IDLE_S
from roleml.messaging.rabbitmq.private.node import raise_open_files_limit

#: the size of the fleet with which a removal is compared
FEW_INVITED = 250


@dataclass(frozen=True)
class Figures:
    """The measurements of one fleet."""

    invite_s: float
    remove_s: float
    join: Cost
    device_bytes: int
    #: the cores and the bytes of memory of the hub and of the broker, while all sites stand by
    standing_by: dict[str, tuple[float, int]]
    round: Cost
    delivery_s: float
    accuracy: float

    @property
    def net_round_cpu_s(self) -> float:
        return self.round.cpu_s - self.standing_by["hub"][0] * self.round.seconds


def measure(invited: int, connected: int, options: argparse.Namespace) -> Figures:
    """Take a fleet through all steps. After an error, the folder with its logs remains."""
    folder = Path(tempfile.mkdtemp(prefix="large-fleet-"))
    print(f"{invited} invited, {connected} connected, in {folder}", file=sys.stderr)
    late = max(1, round(LATE_SHARE * connected))
    with Fleet(folder, invited) as fleet:
        figures = Figures(
            _shown("seconds to invite all", fleet.invite()),
            _shown("seconds to remove one", fleet.remove_some()),
            _shown("a join", fleet.enrol(connected - late - 1)),
            _shown("a device's bytes", fleet.enrol_one_process()),
            _shown("standing by", fleet.stand_by(options.stand_by_seconds)),
            _shown("a round", fleet.train(options.rounds, options.per_round, late)),
            *fleet.deliver(),
        )
    shutil.rmtree(folder)
    return figures


def _shown[T](name: str, figure: T) -> T:
    print(f"{name}: {figure}", file=sys.stderr)
    return figure


def removal_among_few_s() -> float:
    with tempfile.TemporaryDirectory() as folder, Fleet(Path(folder), FEW_INVITED) as fleet:
        fleet.invite()
        return fleet.remove_some()


def compare(large: Figures, small: Figures, few_remove_s: float) -> Iterator[Row]:
    """Yield the ratios of the two fleets, and the needs of the large one."""

    def ratio(name: str, ours: float, theirs: float, target: float | None, unit: str = "ms") -> Row:
        factor = 1000 if unit == "ms" else 1
        return at_most(name, ours / theirs, target, f"{factor * ours:,.1f} / {factor * theirs:,.1f} {unit}")

    yield ratio("a device's bytes until it stands by", large.device_bytes, small.device_bytes, 1.1, "bytes")
    yield ratio("the hub's CPU time for a join", large.join.cpu_s, small.join.cpu_s, 1.5)
    yield ratio("the hub's CPU time during a round", large.round.cpu_s, small.round.cpu_s, 1.5)
    yield ratio("the same without the load of standing by", large.net_round_cpu_s, small.net_round_cpu_s, 1.5)
    yield ratio(f"removing a device, against {FEW_INVITED} invited", large.remove_s, few_remove_s, 3)
    yield ratio("inviting all", large.invite_s, small.invite_s, None, "s")
    yield ratio("a round", large.round.seconds, small.round.seconds, None, "s")
    yield ratio("the delivery to all", large.delivery_s, small.delivery_s, None, "s")
    for name, (cores, nbytes) in large.standing_by.items():
        few_cores, few_bytes = small.standing_by[name]
        yield ratio(f"standing by: the {name}'s CPU time in a second", cores, few_cores, None)
        yield ratio(f"standing by: the {name}'s memory", nbytes / 1e6, few_bytes / 1e6, None, "MB")
    yield Row("accuracy of the delivered model, on a device's rows", large.accuracy, more_is_better=True)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)

    def add(flag: str, default: float, text: str) -> None:
        parser.add_argument(
            flag, type=type(default), default=default, metavar="N", help=f"{text} (default: %(default)s)"
        )

    add("--invited", 10_000, "the invited devices of the large fleet")
    add("--connected", 2000, "those of them that connect")
    add("--rounds", 40, "the rounds")
    add("--per-round", 3, "the size of a cohort")
    add("--stand-by-seconds", LONGEST_IDLE_S, "the time for which the idle fleet is measured")
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    options = parser.parse_args()
    if not 20 * options.per_round <= options.connected <= options.invited:
        parser.error("--connected must be from 20 times --per-round to --invited")
    raise_open_files_limit()
    os.environ |= {"OMP_NUM_THREADS": "1", "OPENBLAS_NUM_THREADS": "1"}
    with ending_descendants():
        large = measure(options.invited, options.connected, options)
        small = measure(options.invited // 10, options.connected // 10, options)
        few_remove_s = removal_among_few_s()
    rows = list(compare(large, small, few_remove_s))
    report(rows, f"{options.invited:,} invited and {options.connected:,} connected / a tenth")
    write(rows, options.json)


if __name__ == "__main__":
    main()
