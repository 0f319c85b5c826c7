"""Every pair of options either trains a network with each kind of entry, or is refused before the run.

`make test` and `make test-long` share a tenth of the combinations, and `make combinations` runs all of them.
"""

from __future__ import annotations

from itertools import combinations
from pathlib import Path

import pytest
import yaml

from roleml.experiments.checks.files import check_file
from roleml.simulation import Experiment, run
from tests.combinations.choices import OPTIONS, config_of, refusal
from tests.combinations.pairs import Run, covering, pairs_of
from tests.combinations.sample import sample

#: The mean loss of the last rounds must fall to this part of that of ten classes without any training.
LEARNT = 0.7
UNTRAINED = 2.303
#: With secret noise and sampling, the last losses of a run would depend on chance.
REPEATABLE = {"seed": 0, "clock": "virtual", "seeded_noise": True}
RUNS = covering(OPTIONS, refusal)
PAIRS = [
    frozenset((one, other))
    for one, other in combinations([(name, value) for name, each in OPTIONS.items() for value in each], 2)
    if one[0] != other[0]
]


def write(run: Run, folder: Path, **experiment: object) -> Path:
    config = config_of(run)
    config["experiment"] |= experiment
    file = folder / "config.yaml"
    file.write_text(yaml.safe_dump(config), encoding="utf-8")
    return file


def test_all_pairs_occur_that_are_not_refused() -> None:
    covered = set().union(*map(pairs_of, RUNS))
    assert covered == {pair for pair in PAIRS if not refusal(pair)}


def test_the_check_refuses_pairs_with_the_reason(tmp_path: Path) -> None:
    for pair in filter(refusal, PAIRS):
        errors = check_file(write(dict(pair), tmp_path)).errors
        assert refusal(pair) in "; ".join(map(str, errors)), pair


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", sample(RUNS, 10), ids=lambda run: "-".join(run.values()).replace(" ", "+")
)
@pytest.mark.first_rows(2)
def test_a_combination_learns(options: Run, tmp_path: Path) -> None:
    file = write(options, tmp_path, **REPEATABLE)
    assert not check_file(file).errors
    rows = run(Experiment.load(file).quieter()).metrics
    name = "clients.loss" if options["algorithm"] == "fedbn" else "loss"
    losses = [row[name] for row in rows if row["role"] == "coordinator" and name in row]
    assert sum(losses[-3:]) / 3 < LEARNT * UNTRAINED, losses


@pytest.mark.parametrize(
    ("merger", "cls"), [("median", "weighted-aggregator"), ("weighted-average", "aggregator")]
)
def test_the_check_refuses_a_merger_that_does_not_suit_its_aggregator(
    merger: str, cls: str, tmp_path: Path
) -> None:
    config, file = config_of({"merger": merger}), tmp_path / "config.yaml"
    config["roles"]["server"]["aggregator"]["class"] = cls
    file.write_text(yaml.safe_dump(config), encoding="utf-8")
    (error,) = check_file(file).errors
    assert "weights; use the class 'weighted-aggregator' for" in str(error)


def test_the_check_warns_about_random_k_only_with_a_server_optimiser(tmp_path: Path) -> None:
    def warns(updates: str, optimizer: str) -> bool:
        found = check_file(write({"updates": updates, "optimizer": optimizer}, tmp_path))
        return any("may diverge" in str(warning) for warning in found.warnings)

    assert warns("delta random-k", "fedadam")
    assert not warns("delta random-k", "none")
    assert not warns("delta top-k", "fedadam")
