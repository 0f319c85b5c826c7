"""Open runs on 1,000 sites that come and go, with and without secure aggregation (Linux).

    python -m benchmarks.hub.open_run [--quick] [--figures FOLDER] [--only plain]

Each run has a private RabbitMQ without TLS, `roleml hub`, and the invitations of `roleml hub init`. A third
of the sites is online, each as `roleml join` in a process of its own. After each round, those that have been
online longest shut down, and as many random others start. In some rounds, a site is killed while it trains.

There are two shortcuts. The sites' processes, also those of the run, are forked from a parent that has done
the imports. And the hub has all signing keys from the beginning, as if each site had been online once.

The model is a NumPy perceptron of 204 kB. Each site has 200 of 4,000 images of MNIST, which needs the extra
`mnist`. The accuracy is that on 1,000 other images, and the simulation has the data of 100 sites. A relay
counts all bytes to the run's processes as downloads. The broker counts the bytes of idle and resting sites,
in both directions.

A third run, plain and with a tenth of the sites, shows which costs grow with the fleet. With 1,000 sites,
the machine needs about 14 GB of free memory.

The smaller run has 12 rounds. The bytes of idle and resting sites exclude the trial login that a site makes
every ten minutes.
"""

from __future__ import annotations

import argparse
import json
import shutil
import sys
import tempfile
from collections.abc import Iterator, Mapping
from dataclasses import asdict, replace
from pathlib import Path

from benchmarks.hub.changing_fleet.figures import Figures, Plan, growth_rows, need_rows, target_rows
from benchmarks.hub.changing_fleet.machines import Machines
from benchmarks.hub.changing_fleet.trial import Trial
from benchmarks.hub.descendants import ending_descendants
from benchmarks.rows import Row, report, write
from roleml.hub.common.messages import LONGEST_IDLE_S

RUNS = ("small", "plain", "secure")
#: the defaults with --quick
QUICK = {"sites": 30, "small_sites": 24, "per_round": 3, "rounds": 4, "small_rounds": 4, "vanish_every": 2}


def measure(plan: Plan) -> Figures:
    """Make one run. After an error, the folder with its logs remains."""
    folder = Path(tempfile.mkdtemp(prefix="open-run-"))
    print(f"{plan}, in {folder}", file=sys.stderr)
    with ending_descendants(), Machines(folder) as machines:
        figures = Trial(plan, machines).run()
    shutil.rmtree(folder)
    return figures


def read_figures(file: Path) -> Figures:
    stored = json.loads(file.read_bytes())
    return Figures(**stored | {"plan": Plan(**stored["plan"])})


def rows_with_targets(runs: Mapping[str, Figures]) -> Iterator[Row]:
    for name in ("plain", "secure"):
        if name in runs:
            yield from target_rows(runs[name])
    if "plain" in runs and "small" in runs:
        yield from growth_rows(runs["plain"], runs["small"])


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)

    def add(flag: str, default: float, text: str) -> None:
        parser.add_argument(
            flag, type=type(default), default=default, metavar="N", help=f"{text} (default: %(default)s)"
        )

    add("--sites", 1000, "the invited sites")
    add("--rounds", 40, "the rounds")
    add("--small-sites", 100, "the invited sites of the small run")
    add("--small-rounds", 12, "the rounds of the small run")
    add("--per-round", 10, "the size of a cohort")
    add("--sample-size", 100, "the most sites in the final test")
    add("--turnover", 0.025, "the share of the online sites that others replace after each round")
    add("--vanish-every", 4, "kill a training site in one of so many rounds")
    add("--settle-seconds", LONGEST_IDLE_S / 2, "count a site's bytes once it has had no work for this time")
    parser.add_argument("--quick", action="store_true", help="tiny sizes, which miss the targets for counts")
    parser.add_argument("--cold-starts", action="store_true", help="start a new Python for each admission")
    parser.add_argument("--only", choices=RUNS, action="append", help="make only this run; may be repeated")
    parser.add_argument(
        "--figures", type=Path, metavar="FOLDER", help="keep each run's figures, and report earlier ones too"
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write the rows to this file")
    if parser.parse_args().quick:
        parser.set_defaults(**QUICK, settle_seconds=0.0)
    options = parser.parse_args()
    if min(options.rounds, options.small_rounds) < 3:
        parser.error("a run needs at least 3 rounds, since the first and the last one are not measured")
    if not 1 < options.per_round < min(options.sites, options.small_sites) // 3:
        parser.error("--per-round must be at least 2, and less than a third of the sites of each run")
    if not 0 <= options.turnover <= 1 or min(options.vanish_every, options.sample_size) < 1:
        parser.error("--turnover must be from 0 to 1, and --vanish-every and --sample-size at least 1")
    return options


def main() -> None:
    options = parse_options()
    plain = Plan(
        sites=options.sites,
        per_round=options.per_round,
        rounds=options.rounds,
        sample_size=options.sample_size,
        is_secure=False,
        turnover=options.turnover,
        vanish_every=options.vanish_every,
        settle_s=options.settle_seconds,
        cold_starts=options.cold_starts,
    )
    plans = {
        "small": replace(
            plain, sites=options.small_sites, rounds=options.small_rounds, sample_size=plain.per_round
        ),
        "plain": plain,
        "secure": replace(plain, is_secure=True),
    }
    files = {}
    if options.figures:
        options.figures.mkdir(parents=True, exist_ok=True)
        files = {name: options.figures / f"{name}.json" for name in RUNS}
    runs = {name: read_figures(file) for name, file in files.items() if file.exists()}
    for name in options.only or RUNS:
        runs[name] = measure(plans[name])
        if files:
            files[name].write_text(json.dumps(asdict(runs[name]), indent=1), encoding="utf-8")
    needs = [row for run in runs.values() for row in need_rows(run)]
    targets = list(rows_with_targets(runs))
    report(needs, "the needs of a fleet")
    report(targets, "open runs")
    write(targets + needs, options.json)


if __name__ == "__main__":
    main()
