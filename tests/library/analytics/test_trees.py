from __future__ import annotations

import threading
from typing import Any

import numpy as np
import pytest
from sklearn import metrics

from roleml.core.role.exceptions import HandlerError
from roleml.library.analytics.table import read_columns
from roleml.library.trees.server import TreeServer
from roleml.library.trees.tree import Node, Tree
from tests.actors import DEADLINE_S
from tests.library.analytics.clinics import patients, together, with_classes

NUMBERS = [patients(size, seed) for seed, size in enumerate((300, 200, 40))]
THREE = [with_classes(each, 1) for each in NUMBERS]
NEW = with_classes(patients(400, 9), 1)
SECURE = {"updates": ["secure-sum"]}


def small(rounds: int = 3, **options: Any) -> TreeServer:
    return TreeServer(rounds, **{"trees": {"max_depth": 2}, **options})


@pytest.mark.parametrize("limits", [(), (1,), (0, 2)])
def test_the_trees_are_those_of_one_table(clinics: Any, limits: Any) -> None:
    tables = [with_classes(each, *limits) if limits else each for each in NUMBERS]
    assert (
        clinics(TreeServer(3), tables).run().to_json()
        == clinics(TreeServer(3), [together(tables)]).run().to_json()
    )


def test_secure_sums_give_the_same_trees(clinics: Any) -> None:
    assert clinics(small(**SECURE), THREE).run().to_json() == clinics(small(), THREE).run().to_json()


@pytest.mark.first_rows(2)
@pytest.mark.parametrize("phase", ["describe", "counts", "names", "target"])
def test_a_client_that_leaves_before_the_first_tree_has_no_effect(clinics: Any, phase: str) -> None:
    assert clinics(small(), THREE).at(2, phase).run().to_json() == clinics(small(), THREE[:2]).run().to_json()


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("phase", "after", "rows", "options"),
    [
        ("histograms", 0, [500, 500, 500], {}),
        ("histograms", 3, [540, 500, 500], {}),
        ("histograms", 3, [540, 500, 500], SECURE),
        ("scores", 1, [540, 540, 500], {}),
        ("scores", 3, [540, 540, 540], {}),
        ("name_categories", 0, [300, 200] * 3, {"algorithm": "bagging"}),
        ("grow", 1, [300, 200, 40, 300, 200, 300, 200], {"algorithm": "bagging"}),
    ],
)
def test_each_tree_has_all_rows_of_a_leaving_client_or_none(
    clinics: Any, caplog: Any, phase: str, after: int, rows: list[int], options: Any
) -> None:
    forest = clinics(small(**options), NUMBERS).at(2, phase, after=after).run()
    assert [tree.nodes[1, 0] for tree in forest.trees] == rows  # in a regression, the cover counts rows
    assert "continuing without c2/trainer" in caplog.text


def test_a_restarted_client_gets_the_earlier_trees(clinics: Any) -> None:
    study, killed = clinics(small(at_least=3), THREE), threading.Event()
    study.at(2, "histograms", lambda: (study.clients[2].kill(), killed.set()), after=3)
    task = study.probe.call_task("coordinator", "run")
    assert killed.wait(DEADLINE_S)
    study.start(2)
    task.result(DEADLINE_S)
    assert study.server.model().to_json() == clinics(small(), THREE).run().to_json()


@pytest.mark.parametrize(("at_least", "lost"), [(3, [2]), (2, [1, 2])])
def test_needed_clients_are_waited_for_before_their_absence_is_reported(
    clinics: Any, monkeypatch: Any, at_least: int, lost: list[int]
) -> None:
    study, unreached = clinics(small(at_least=at_least), THREE), threading.Semaphore(0)
    pool, ask = study.server.clients, study.server.clients.ask

    def counting(*args: Any, **options: Any) -> Any:
        for answer in ask(*args, **options):
            if answer.lost:
                unreached.release()
            yield answer

    pool.wait_for(3)
    monkeypatch.setattr(pool, "record", lambda *_: None)
    monkeypatch.setattr(pool, "wait_for", lambda *_: None)
    monkeypatch.setattr(pool, "ask", counting)
    for number in lost:
        study.clients[number].kill()
    task = study.probe.call_task("coordinator", "run")
    for _ in range(4 * len(lost)):
        assert unreached.acquire(timeout=DEADLINE_S)
    for number in lost:
        study.start(number)
    task.result(DEADLINE_S)
    assert len(study.server.model().trees) == len(clinics(small(), THREE).run().trees)


def test_bagging_with_a_deadline_waits_for_a_client_that_is_offline(clinics: Any) -> None:
    study, killed = clinics(small(algorithm="bagging", deadline_s=DEADLINE_S), THREE), threading.Event()
    study.at(2, "grow", lambda: (study.clients[2].kill(), killed.set()), after=1)
    task = study.probe.call_task("coordinator", "run")
    assert killed.wait(DEADLINE_S)
    study.start(2)
    task.result(DEADLINE_S)
    assert study.server.model().to_json() == clinics(small(algorithm="bagging"), THREE).run().to_json()


def test_a_column_that_one_client_lacks_counts_as_missing(clinics: Any, caplog: Any) -> None:
    lacking = {name: THREE[1][name] for name in ("risk", "age")}
    empty = {**THREE[1], "sugar": np.full(200, np.nan), "ward": np.full(200, None)}
    forest = clinics(small(), [lacking, THREE[0]]).run()
    assert forest.to_json() == clinics(small(), [together([THREE[0], empty])]).run().to_json()
    assert "the column 'sugar' is treated as missing at c0" in caplog.text


@pytest.mark.parametrize("algorithm", ["histograms", "bagging"])
def test_a_category_and_a_class_that_only_one_client_has_are_learnt(clinics: Any, algorithm: str) -> None:
    own = {name: each.copy() for name, each in THREE[1].items()}
    own["ward"][:80], own["risk"][:80], own["ward"][80:84] = "burns", "C", "secret"
    forest = clinics(small(12, algorithm=algorithm), [THREE[0], own]).run()
    assert forest.classes == ["A", "B", "C"]
    assert ((forest.predict(own) == "C") == (own["risk"] == "C")).mean() > 0.95
    assert b"secret" not in forest.to_json()


def test_two_spellings_of_a_class_at_two_clients_are_refused(clinics: Any) -> None:
    tables = [{"age": [1, 2, 3, 4], "risk": words * 2} for words in (["yes", "no"], ["Yes", "No"])]
    with pytest.raises(HandlerError, match="the classes 'No' and 'no'; use one spelling"):
        clinics(small(), tables).run()


def test_new_rows_may_spell_a_category_in_another_way(clinics: Any) -> None:
    rows = {"ward": ["surgery", "burns", None] * 20, "risk": [100.5, 200.5, 300.5] * 20}
    forest = clinics(small(20), [rows]).run()
    new = {"ward": ["Surgery", "BURNS", "unheard", None]}
    assert forest.predict(new) == pytest.approx([100, 200, 300, 300], abs=2)


def test_bagging_needs_one_answer_in_a_round(clinics: Any) -> None:
    study = clinics(TreeServer(4, "bagging", {"local_rounds": 3, "max_depth": 3}), THREE, validation=0.1)
    assert (study.run().predict(NEW) == NEW["risk"]).mean() > 0.87
    asked = [phase for number, phase, _ in study.seen if number == 0]
    assert asked == ["name_categories", "target", *["grow"] * 4, "scores", "scores"]


def test_bagging_of_equal_clients_is_the_boosting_of_one(clinics: Any) -> None:
    bagged = clinics(TreeServer(2, "bagging", {"local_rounds": 2, "max_depth": 2}), [NUMBERS[0]] * 2).run()
    assert bagged.predict(NEW) == pytest.approx(clinics(small(4), NUMBERS[:1]).run().predict(NEW), abs=1e-5)


def test_early_stopping_keeps_the_best_round(clinics: Any) -> None:
    study = clinics(TreeServer(50, trees={"learning_rate": 1.0}, patience=3), NUMBERS, validation=0.3)
    forest, state = study.run(), study.server.state_dict()
    kept = len(forest.trees)
    assert (study.result["round"], len(state["forest"]["trees"])) == (kept - 1, kept + 3)
    forest.load_state_dict(state["forest"])
    x, y = rows_of(forest, NUMBERS, "validation", test=0, validation=0.3)
    losses = [np.mean((forest.margins(x, size + 1) - y) ** 2) for size in range(kept + 3)]
    assert (np.argmin(losses), min(losses)) == (kept - 1, pytest.approx(study.result["val_loss"]))


def rows_of(forest: Any, tables: Any, part: str, **reading: Any) -> list[Any]:
    parts = [read_columns(each, target="risk", **reading).columns(part) for each in tables]
    return [np.concatenate(list(map(take, parts))) for take in (forest.problem.x, forest.problem.y)]


def test_the_metrics_are_those_of_all_test_rows(clinics: Any) -> None:
    for tables, scores in ((NUMBERS, []), (THREE, ["auc", "f1"])):
        study = clinics(small(scores=scores), tables, test=0.3)
        x, y = rows_of(forest := study.run(), tables, "test", test=0.3, validation=0)
        p = forest.problem.scores(forest.margins(x, 3))
        if scores:
            wanted = {"auc": metrics.roc_auc_score(y, p[:, 1]), "f1": metrics.f1_score(y, p.argmax(1))}
            wanted |= {"loss": metrics.log_loss(y, p), "accuracy": metrics.accuracy_score(y, p.argmax(1))}
        else:
            wanted = {"r2": metrics.r2_score(y, p), "mae": metrics.mean_absolute_error(y, p)}
        assert {name: study.result[f"test_{name}"] for name in wanted} == pytest.approx(wanted, abs=1e-3)


def test_samples_of_rows_and_columns_follow_the_seed(clinics: Any) -> None:
    trees = {"subsample": 0.5, "colsample_bytree": 0.34, "max_depth": 2}
    first, same, other = (clinics(small(trees=trees, seed=seed), NUMBERS).run() for seed in (1, 1, 2))
    assert first.to_json() == same.to_json() != other.to_json()
    for _, cover, _, left, column, *_ in (tree.nodes for tree in first.trees):
        assert (220 < cover[0] < 320, len(set(column[left >= 0]))) == (True, 1)


@pytest.mark.parametrize("root", [Node(left=0), Node(left=2), Node(left=1, column=3), Node(np.nan)])
def test_a_damaged_tree_of_a_client_is_refused(root: Node) -> None:
    with pytest.raises(ValueError, match="not a tree for 3 columns"):
        Tree.checked(vars(Tree.of([root, Node(), Node()])), 3)


def test_rows_may_be_an_array_with_the_inputs_in_their_order(clinics: Any) -> None:
    rows = {"age": [20.5, 70.5] * 20, "size": [1.5, 2.5, 3.5, 4.5] * 10, "risk": [100.5, 200.5] * 20}
    forest = clinics(small(3), [rows]).run()
    array = np.column_stack([rows["age"], rows["size"]])
    assert forest.predict(array).tolist() == forest.predict(rows).tolist()
    with pytest.raises(ValueError, match=r"the shape \(40, 1\), and the model 2 columns"):
        forest.predict(array[:, :1])
