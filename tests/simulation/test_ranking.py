"""Which runs of a sweep end early, and which combination is the best."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.runs.folder import CONFIG
from roleml.shared.usage import CommandError
from roleml.simulation import Experiment
from roleml.simulation.sweep.plan import PlannedRun, planned
from roleml.simulation.sweep.ranking import EarlyEnd
from roleml.simulation.sweep.search import MedianRule
from tests.runs.application import write

pytestmark = pytest.mark.extra  # Optuna


@pytest.fixture(scope="module")
def runs(tmp_path_factory: pytest.TempPathFactory) -> list[PlannedRun]:
    """Five values with two seeds each. The first six runs are complete, and their value is their accuracy."""
    folder = tmp_path_factory.mktemp("sweep")
    write(folder)
    values = {"value": [0.5, 0.9, 0.7, 0.6, 0.8]}
    runs = planned(Experiment.load(folder / "toy.yaml"), values, 2, folder / "runs")
    for run in runs[:6]:
        run.prepare()
        assert main(["simulate", str(run.folder / CONFIG), "-q", "-o", str(run.folder)]) == 0
    return runs


@pytest.mark.parametrize(("metric", "bad"), [(None, 3), ("accuracy:min", 4)])
def test_a_first_run_ends_if_it_is_worse_than_the_median(
    runs: list[PlannedRun], metric: str | None, bad: int
) -> None:
    early = EarlyEnd(runs, 2, metric)
    assert early.verdict(runs[bad]) is None
    for run in (*runs[:3], runs[5]):  # the second seed does not count
        early.add_complete(run)
    verdicts = {at: verdict for at in range(3, len(runs)) if (verdict := early.verdict(runs[at]))}
    assert verdicts == {bad: "ended early: val_accuracy was worse than the median in round 2"}


def test_further_seeds_wait_for_the_first_and_are_skipped_if_it_ended_early(
    runs: list[PlannedRun], monkeypatch: pytest.MonkeyPatch
) -> None:
    early = EarlyEnd(runs, 2, None)
    assert [at for at in range(1, len(runs)) if early.waits(runs[at], runs[:1])] == [5]
    assert not any(map(early.skips, runs))
    monkeypatch.setattr(PlannedRun, "ended_early", property(lambda run: run is runs[3]))
    assert [at for at, run in enumerate(runs) if early.skips(run)] == [8]


def test_a_metric_that_the_runs_lack_is_refused(runs: list[PlannedRun]) -> None:
    with pytest.raises(CommandError, match=r"needs a 'metric' that its runs have.*'accuracy'"):
        EarlyEnd(runs, 2, "acuracy").add_complete(runs[0])


def test_a_run_is_judged_only_after_the_first_rounds_and_by_its_best_value() -> None:
    rule = MedianRule(2, "min")
    for name in "abc":
        rule.add_complete(Path(name), {0: 1.0, 1: 1.0, 2: 1.0})
    assert not rule.is_bad(Path("bad"), {-1: 0.0, 0: 2.0, 1: 2.0})
    assert rule.is_bad(Path("bad"), {-1: 0.0, 0: 2.0, 1: 2.0, 2: 2.0})
    assert not rule.is_bad(Path("once good"), {0: 0.5, 1: 2.0, 2: 2.0})
