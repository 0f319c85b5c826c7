"""Simulations that train the models of 50 clients as one stack, or one model after the other.

The two take turns, each in a new process. The models are those of `federated.py`.

    python -m benchmarks.simulations.batching [--quick] [--turns 3]

Each client has 500 samples in batches of 10. The models are a logistic regression, two layers of 64 units,
and eight layers of 32 units.
"""

from __future__ import annotations

import argparse
import statistics
from pathlib import Path

from benchmarks.rows import Row, report, write
from benchmarks.simulations.simulation import ROLEML, measure

#: the models, and the number of samples of each client
MODELS = {"logistic": 500, "mlp": 500, "deep": 500}


def compare(model: str, rounds: int, turns: int) -> list[Row]:
    """Return the processor time and the time with stacks, compared with those without."""
    task = {"model": model, "clients": 100, "per_round": 50, "rounds": rounds, "samples": MODELS[model]}
    runs = [(measure(ROLEML, task, stack=1), measure(ROLEML, task, stack=50)) for _ in range(turns)]
    rows = []
    for key, unit in (("cpu_s", "s of CPU"), ("rounds_s", "s")):
        alone, together = (statistics.median(run[key] for run in each) for each in zip(*runs, strict=True))
        absolute = f"together {together:.1f} {unit}, one after the other {alone:.1f} {unit}"
        rows.append(Row(f"{model}: {unit} / one after the other", together / alone, absolute=absolute))
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--quick", action="store_true", help="fewer rounds")
    parser.add_argument("--turns", type=int, default=3, help="how often to run each simulation")
    parser.add_argument("--json", type=Path, metavar="FILE", help="write the rows there, too")
    options = parser.parse_args()
    rounds, turns = (2, 1) if options.quick else (5, options.turns)
    rows = [row for model in MODELS for row in compare(model, rounds, turns)]
    report(rows, "models of 50 clients trained together")
    write(rows, options.json)


if __name__ == "__main__":
    main()
