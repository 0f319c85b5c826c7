"""The script of `make papers`, with a few rounds of its smallest task."""

from __future__ import annotations

import json
from pathlib import Path

import numpy as np
import pytest
import torch
from sklearn.linear_model import LogisticRegression

from benchmarks import ROOT
from benchmarks.methods import papers


def test_the_synthetic_data_have_the_distribution_of_the_paper() -> None:
    clients = papers.synthetic_clients(0, clients=300)
    assert np.percentile([len(y) - 50 for _, y in clients], [16, 50, 84]) == pytest.approx(
        np.exp([2, 4, 6]), rel=0.4
    )
    variances = np.mean([x.var(0, ddof=1) for x, _ in clients], 0)
    assert variances == pytest.approx(np.arange(1, 61) ** -1.2, rel=0.05)
    means = np.array([x.mean(0) for x, _ in clients])
    assert (means.mean(1).std(), means.std(1).mean()) == pytest.approx((1, 1), rel=0.15)
    x, y = next((x, y) for x, y in clients if len(y) < 1000 and np.bincount(y).max() < 0.7 * len(y))
    assert LogisticRegression(alpha=1e-6, max_iter=5000).fit(x - x.mean(0), y).score(x - x.mean(0), y) == 1


def test_a_short_run_is_stored_and_shown_as_partial(tmp_path: Path) -> None:
    (page := tmp_path / "page.md").write_text(f"{papers.BEGIN}\n{papers.END}\n")
    with torch.random.fork_rng():
        papers.main(
            ["synthetic", "--rounds=2", f"--runs={tmp_path}", f"--results={tmp_path}", f"--page={page}"]
        )
    accuracies = json.loads((tmp_path / "synthetic-0.json").read_text())["accuracies"]
    assert accuracies == papers.accuracies_in(next(tmp_path.glob("synthetic-0-*")))
    text = page.read_text(encoding="utf-8")
    assert f"| above 60 | {100 * accuracies[1]:.2f} (last round) | **partial: 2 of 200** |" in text
    assert text.count("not run") == 3


def test_the_page_shows_the_stored_results() -> None:
    page = (ROOT / "docs/reference/accuracy.md").read_text(encoding="utf-8")
    assert papers.table(papers.RESULTS) in page, "make papers ARGS=--table"


def test_the_error_for_missing_data_names_the_package(tmp_path: Path) -> None:
    with pytest.raises(SystemExit, match="apt-get install dataset-fashion-mnist"):
        papers.main(["dp-sgd", f"--data={tmp_path / 'missing'}"])
