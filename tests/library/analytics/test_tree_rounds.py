"""The bins, the record and the checkpoints of boosted trees, and the trees that a client must know."""

from __future__ import annotations

from typing import Any

import numpy as np
import pytest

import roleml.essentials as rml
from roleml.library.recorder.entries import Entry
from roleml.library.trees.problem import Problem
from roleml.library.trees.server import TreeServer
from roleml.library.trees.tree import Node, Tree
from tests.actors import DEADLINE_S, at

TABLE = {"age": np.arange(16) + 0.5, "risk": np.arange(16) ** 2 + 0.5}
STUMPS = {"max_depth": 1, "max_bin": 4}


@pytest.mark.parametrize(("bins", "cuts"), [(4, [4, 8, 12]), (16, range(1, 16))])
def test_bins_have_equally_many_rows(clinics: Any, bins: int, cuts: Any) -> None:
    (study := clinics(TreeServer(1, trees={**STUMPS, "max_bin": bins}), [TABLE])).run()
    [found] = study.server.state_dict()["cuts"]
    assert np.searchsorted(TABLE["age"], found).tolist() == list(cuts)


@pytest.mark.parametrize("algorithm", ["histograms", "bagging"])
def test_a_resumed_server_grows_only_the_trees_that_are_missing(clinics: Any, algorithm: Any) -> None:
    first, resumed, whole = (clinics(TreeServer(rounds, algorithm, STUMPS), [TABLE]) for rounds in (1, 2, 2))
    first.run()
    resumed.server.load_state_dict(first.server.state_dict())
    assert resumed.run().to_json() == whole.run().to_json()
    assert "target" not in [phase for _, phase, _ in resumed.seen]
    assert resumed.result == {"round": 1}


@pytest.mark.parametrize("algorithm", ["histograms", "bagging"])
def test_the_record_has_a_row_for_each_round_and_one_for_the_test(clinics: Any, algorithm: Any) -> None:
    study = clinics(TreeServer(2, algorithm, STUMPS), [TABLE], validation=0.25, test=0.25)
    study.probe.subscribe(at("server/coordinator"), "metrics", study.probe.note)
    study.run()
    rows = [study.probe.next_args() for _ in range(4)]
    assert [row["step"] for row in rows] == [0, 1, 2, 2]
    begin, first, second, test = (row["values"] for row in rows)
    assert (begin["steps"], first["participants"], second["participants"]) == (
        2,
        ["c0/trainer"],
        ["c0/trainer"],
    )
    assert Entry(0, at("server/coordinator"), 0, begin).begins_rounds
    assert "participants" not in begin
    assert 0 < first["bytes"] < first["bytes"] + second["bytes"] < study.server.nbytes
    assert study.result["val_loss"] == second["val_loss"] < first["val_loss"]
    assert (test["chosen_step"], test["test_loss"]) == (2, study.result["test_loss"])


def test_classes_that_are_numbers_have_the_order_of_numbers(clinics: Any) -> None:
    table = {"age": TABLE["age"], "risk": ["10", "9", "-1", "9"] * 4}
    study = clinics(TreeServer(1, "bagging", STUMPS), [table], types={"risk": "category"})
    assert study.run().classes == ["-1", "9", "10"]


def test_a_client_adds_the_trees_that_it_lacks_and_notices_a_gap(clinics: Any) -> None:
    study, problem = clinics(TreeServer(1), [TABLE]), Problem({"age": "number"}, {}, "risk", [], [0.0])
    settings = {"seed": 0, "cuts": [], "problem": vars(problem), "options": {"reg_lambda": 0, **STUMPS}}

    def predicted(run: str, since: int, *values: float) -> Any:
        """Send trees of one leaf, and return the mean prediction that the next tree begins with."""
        news = {
            "run": run,
            "since": since,
            "trees": [vars(Tree.of([Node(each)])) for each in values],
            **settings,
        }
        request = {"news": news, "tests": {"train": [0]}, "names": []}
        _, _, [tree] = study.probe.call_task(at("c0/trainer"), "grow", {}, request).result(DEADLINE_S)
        return pytest.approx(TABLE["risk"].mean() - tree["nodes"][0, 0] / 0.3, abs=1e-3)

    assert predicted("first", 0, 1, 2) == 3
    assert predicted("first", 1, 2, 4) == 7
    assert predicted("first", 3, 8) == 15
    with pytest.raises(rml.CallerError, match="has missed trees"):
        predicted("first", 5, 16)
    with pytest.raises(rml.CallerError, match="was restarted, and lacks the earlier trees"):
        predicted("second", 1, 2)
    assert predicted("second", 0, 5) == 5
