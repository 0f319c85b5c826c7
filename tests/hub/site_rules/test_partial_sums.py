"""A hub records no two secure sums whose difference is the class counts of one site."""

from __future__ import annotations

import math
from collections import Counter
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library import floors
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.recorder.entries import RECORD, RecordReader
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.scoring.partial_sums import guarded_scores
from roleml.library.trees.server import TreeServer
from roleml.runs.reading.reader import Reader
from tests.hub.sites import Sites, network_run, trees


def miss_validation(patch: pytest.MonkeyPatch, missed_round: int) -> None:
    """Let the site west miss the validation of one round."""
    asked = Counter[str]()
    ask = ClientPool.ask
    available = TreeServer._available

    def ask_others(pool: ClientPool, task: str, messages: Any, **options: Any) -> Any:
        asked[task] += 1
        if task == "evaluate-for-sum" and asked[task] == missed_round:
            messages = {client: each for client, each in messages.items() if client.actor_name != "west"}
        return ask(pool, task, messages, **options)

    def available_others(server: TreeServer) -> Any:
        is_away = server._progress.rounds_done == missed_round
        return [client for client in available(server) if not (is_away and client.actor_name == "west")]

    patch.setattr(ClientPool, "ask", ask_others)
    patch.setattr(TreeServer, "_available", available_others)


@pytest.mark.parametrize(
    ("run_of", "rules", "missed_round"), [(network_run, SAFE_RULES, 2), (network_run, {}, 1), (trees, {}, 2)]
)
@pytest.mark.check
def test_a_round_that_lacks_a_site_has_no_scores_by_class(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, run_of: Any, rules: Any, missed_round: int
) -> None:
    ill_patients = {"north": 50, "south": 40, "west": 10}
    for name, ill in ill_patients.items():
        rows = [f"{30 + number},{'yes' if number < ill else 'no'}" for number in range(100)]
        (tmp_path / f"{name}.csv").write_text("\n".join(["age,readmitted", *rows]))
    miss_validation(monkeypatch, missed_round)
    study = run_of(rounds=3, validation=0.1, scores=["confusion"], metric="f1") | {"fleet": {"at_least": 2}}
    seen = Sites(tmp_path, monkeypatch, *ill_patients).run(study, rules)
    assert (seen.reasons, seen.error) == ([], "")
    totals = {
        entry.step: value and np.sum(value, axis=1).tolist()
        for entry in RecordReader(seen.folder / RECORD).new()
        for name, value in entry.values.items()
        if name.endswith("val_confusion")
    }
    assert totals == {1: [20, 10], 2: [20, 10], 3: [20, 10], missed_round: None}
    result = Reader(seen.folder).read().result
    assert Caveat(CaveatKind.PARTIAL_SUMS_HIDDEN) in result.caveats
    assert result.chosen_round
    assert result.scores.headline.confusions


def test_a_restarted_hub_shows_the_test_part_of_only_one_set_of_sites(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def is_shown(part: str | None, sites: str) -> bool:
        scores = guarded_scores({"f1": 0.5, "accuracy": 0.7}, part, sites, is_complete=sites == "abc")
        assert scores["accuracy"] == 0.7
        return not math.isnan(scores["f1"])

    monkeypatch.setenv(floors.FLOORS, "")
    assert is_shown("validation", "ab")  # a simulation hides nothing
    sums = [("validation", "abc", True), ("test", "ab", True), ("test", "abc", False), (None, "abc", False)]
    for part, sites, expected in sums:
        floors.impose(floors.Floors(is_hub=True), tmp_path / "floors.json")
        assert is_shown(part, sites) == expected
