"""The parts of boosted trees, compared with calculations by hand."""

from __future__ import annotations

import math
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.core.logs import logged_warnings
from roleml.core.role.exceptions import HandlerError
from roleml.library.trees.export import to_xgboost
from roleml.library.trees.forest import Forest, write_xgboost
from roleml.library.trees.growth import Growth, Histograms
from roleml.library.trees.options import TreeOptions
from roleml.library.trees.problem import Problem
from roleml.library.trees.scoring import length_of, score_sums, scores_of
from roleml.library.trees.server import TreeServer
from roleml.library.trees.tree import Node, Tree

NAN = math.nan
NUMBERS = Problem({"age": "number", "ward": "category"}, {"ward": ["ab", "c", "d"]}, "risk", [], [10.0])
TWO = replace(NUMBERS, classes=["no", "yes"], base=[0.0])
THREE = replace(NUMBERS, classes=["1", "2", "3"], base=[0.0, 1.0, 2.0])
#: Below 50 years: 1. From 50 on, or without an age: 4 in the wards ab and d, else 2.
TREE = Tree.of(
    [
        Node(gain=1, left=1, threshold=50),
        Node(1),
        Node(gain=3, left=3, column=1, missing_left=True, categories=[0, 2]),
        Node(2),
        Node(4),
    ]
)
ROWS = {"age": [49.5, 50.0, 60.0, None], "ward": ["d", "c", "d", "ab"]}


@pytest.fixture(autouse=True)
def _new_run() -> Iterator[None]:
    logged_warnings.clear()
    yield
    logged_warnings.clear()


@pytest.mark.parametrize(
    ("name", "valid", "invalid", "text"),
    [
        *((name, 1, 0, "above 0") for name in ("max_depth", "learning_rate", "min_count", "local_rounds")),
        *(
            (name, 0, -1, "of at least 0")
            for name in ("min_child_weight", "gamma", "reg_lambda", "reg_alpha")
        ),
        *(
            (name, 1, bad, "above 0 and at most 1")
            for name in ("subsample", "colsample_bytree")
            for bad in (0, 2)
        ),
        ("max_bin", 2, 1, "above 1"),
    ],
)
def test_an_option_of_trees_has_its_limit(name: str, valid: Any, invalid: Any, text: str) -> None:
    assert getattr(TreeOptions(**{name: valid}), name) == valid
    with pytest.raises(ValueError, match=f"'{name}' is {invalid}; write a number {text}$"):
        TreeOptions(**{name: invalid})


@pytest.mark.parametrize(
    ("options", "text"),
    [
        ({"algorithm": "fedavg"}, "write histograms or bagging"),
        ({"algorithm": "bagging", "updates": ["secure-sum"]}, "cannot hide"),
        ({"trees": {"local_rounds": 2}}, "needs 'algorithm: bagging'"),
        ({"rounds": 0}, "'rounds' is 0"),
        ({"metric": "colour"}, "'metric' is 'colour'"),
    ],
)
def test_a_server_refuses_options_that_do_not_fit(options: Any, text: str) -> None:
    with pytest.raises(ValueError, match=text):
        TreeServer(**options)


@pytest.mark.parametrize(
    ("options", "classes", "text"),
    [({"metric": "val_auc"}, True, "'metric' is 'auc'"), ({"scores": ["mae"]}, False, "'scores' has 'mae'")],
)
def test_a_metric_fits_either_classes_or_numbers(options: Any, classes: bool, text: str) -> None:
    TreeServer(1, **options).check_scores(classes=classes)
    with pytest.raises(ValueError, match=text):
        TreeServer(1, **options).check_scores(classes=not classes)


@pytest.mark.parametrize(
    ("age", "ward", "value"),
    [(49, 0, 1), (50, 0, 4), (50, 1, 2), (50, 2, 4), (50, 3, 2), (50, NAN, 2), (NAN, 2, 4)],
)
def test_a_row_goes_right_from_the_threshold_and_for_listed_categories(
    age: float, ward: float, value: int
) -> None:
    x = np.array([[age, ward]], np.float32)
    assert (TREE.scaled(0.5).predict(x).tolist(), TREE.predict(x).tolist()) == ([value / 2], [value])


@pytest.mark.parametrize(
    "change",
    [
        {"nodes": TREE.nodes[:, :0], "categories": TREE.categories[:0]},
        {"categories": TREE.categories[1:]},
        {"nodes": TREE.nodes.astype(float)},
        vars(Tree.of([Node(left=1, column=-1), Node(), Node()])),
    ],
    ids=["empty", "categories", "type", "column"],
)
def test_a_tree_of_another_form_is_refused(change: Any) -> None:
    assert Tree.checked(vars(TREE), 2).nodes is TREE.nodes
    with pytest.raises(ValueError, match="not a tree"):
        Tree.checked(vars(TREE) | change, 2)


# growing


def grown(x: list[float], gradients: list[float], cuts: Any, scale: float = 1, **options: Any) -> Any:
    """Return a tree for one column, and its predictions. Each second derivative is 1."""
    column = np.array(x, np.float32)[:, None]
    cuts = [cuts if isinstance(cuts, int) else np.array(cuts, np.float32)]
    derivatives = np.array([[np.divide(gradients, scale), np.ones(len(x))]])
    histograms = Histograms(column, cuts)
    growth = Growth(cuts, TreeOptions(**{"learning_rate": 1, "max_depth": 1, **options}), scale)
    [tree] = growth.grow(1, [0], lambda trees, nodes, _: histograms.of(derivatives, trees, nodes))
    return tree, tree.predict(column).tolist()


@pytest.mark.parametrize("scale", [1, 4])
@pytest.mark.parametrize(
    ("options", "left", "right", "gain"),
    [
        ({}, -2, 4, 12 + 48 - 36 / 5),
        ({"learning_rate": 0.5}, -1, 2, 12 + 48 - 36 / 5),
        ({"reg_lambda": 0}, -3, 6, 18 + 72 - 9),
        ({"reg_alpha": 3}, -1, 3, 3 + 27 - 9 / 5),
        ({"gamma": 52}, -2, 4, 52.8),
        ({"gamma": 53}, 1.2, 1.2, 0),
        ({"reg_lambda": 0, "gamma": 81.5}, 1.5, 1.5, 0),
        ({"min_child_weight": 2}, -2, 4, 52.8),
        ({"min_child_weight": 4}, 1.2, 1.2, 0),
        ({"min_child_weight": 5}, 1.2, 1.2, 0),
    ],
)
def test_the_leaves_and_the_gain_of_a_split_follow_the_penalties(
    options: Any, left: float, right: float, gain: float, scale: int
) -> None:
    tree, predicted = grown([0, 0, 1, 1], [3, 3, -6, -6], [1], scale, **options)
    assert predicted == pytest.approx([left, left, right, right], rel=1e-5)
    assert tree.nodes[1:3, 0] == pytest.approx([4, gain], rel=1e-5)


@pytest.mark.parametrize(
    ("x", "cuts", "wanted"),
    [
        ([0, 1, NAN], [1], [1, -1, 1]),
        ([0, 1, NAN], [1], [1, -1, -1]),
        ([0, 1, NAN], [1], [1, 1, -1]),
        ([0, 1, 2, NAN], 3, [1, -1, 1, 1]),
        ([0, 1, 2, NAN], 3, [1, -1, 1, -1]),
        ([0, 1, 2, 3], 4, [1, -1, 1, -1]),
        ([0, 1, 2, 3, 4, NAN], 5, [-1, 1, -1, 1, 1, -1]),
        ([0, 1, 2, 3, 4, NAN], 5, [-1, 1, -1, 1, 1, 1]),
        ([NAN, NAN], 0, [1, 1]),
    ],
)
def test_one_split_separates_missing_values_and_categories(x: Any, cuts: Any, wanted: list[int]) -> None:
    assert grown(x, [-each for each in wanted], cuts, reg_lambda=0)[1] == pytest.approx(wanted)


@pytest.mark.parametrize("wanted", [[0, 1, 2, 3, 20, 22], [20, 22, 0, 1, 2, 3]])
def test_a_deep_tree_has_a_leaf_for_each_value(wanted: list[int]) -> None:
    tree, predicted = grown([*range(6)], [-each for each in wanted], range(1, 6), reg_lambda=0, max_depth=9)
    assert (predicted, tree.nodes.shape[1]) == (pytest.approx(wanted, abs=1e-4), 11)


def test_a_server_asks_only_for_the_smaller_child_and_not_after_the_last_split() -> None:
    cuts, asked = [np.array([1], np.float32)], []
    histograms = Histograms(np.array([[0], [0], [1]], np.float32), cuts)

    def ask(trees: Any, nodes: Any, length: int) -> Any:
        asked.append((nodes, length))
        return histograms.of(np.array([[[1, 1, -1], [1, 1, 1]]]), trees, nodes)

    Growth(cuts, TreeOptions(), 1).grow(1, [0], ask)
    assert asked == [([[0]], 6), ([[2]], 6)]


# the loss


@pytest.mark.parametrize(
    ("problem", "margins", "y", "wanted"),
    [
        (replace(NUMBERS, scale=4), [7], 5, [[0.5, 1]]),
        (TWO, [math.log(3)], 0, [[0.75, 3 / 16]]),
        (TWO, [math.log(3)], 1, [[-0.25 * 8, 1.5]]),
        (THREE, [1000, 1000, 1000 + math.log(2)], 1, [[0.25, 3 / 8], [-0.75, 3 / 8], [0.5, 0.5]]),
    ],
)
def test_the_derivatives_follow_the_loss(problem: Problem, margins: Any, y: int, wanted: Any) -> None:
    found = problem.derivatives(np.array(margins, float)[:, None], np.array([y]), positive_weight=8)
    np.testing.assert_allclose(found[..., 0], wanted)


@pytest.mark.parametrize(
    ("problem", "counts", "weight", "base"),
    [
        (TWO, [2, 6], 1, [3]),
        (TWO, [2, 6], 5, [np.exp((30 - 2) * 0.5 / (32 * 0.25))]),  # a step of Newton from 0
        (TWO, [4, 0], 1, [1 / 8]),
        (THREE, [1, 2, 4], 1, [0.5, 1, 2]),
    ],
)
def test_the_first_prediction_has_the_odds_of_the_classes(
    problem: Problem, counts: Any, weight: int, base: Any
) -> None:
    assert np.exp(problem.with_base(lambda *_, **__: np.array(counts), weight).base) == pytest.approx(base)


@pytest.mark.parametrize(("y", "r2"), [([0, 4], -0.25), ([2, 2], NAN)])
def test_the_scores_of_a_regression_come_from_sums(y: list[int], r2: float) -> None:
    sums = score_sums(NUMBERS, np.add([y], [1.0, -3]), np.array(y, float), [])
    assert len(sums) == length_of(NUMBERS, [])
    wanted = {"loss": 5, "mae": 2, "rmse": 5**0.5, "r2": r2}
    assert scores_of(NUMBERS, sums, []) == pytest.approx(wanted, nan_ok=True)
    assert scores_of(NUMBERS, 0 * sums, []) == {}


def test_certain_predictions_have_finite_scores() -> None:
    sums = score_sums(TWO, np.array([[-99.0, 99, 99, 1]]), np.array([0, 1, 1, 0]), ["auc"])
    assert len(sums) == length_of(TWO, ["auc"])
    wanted = {"accuracy": 0.75, "loss": math.log(1 + math.e) / 4, "auc": 1}
    assert scores_of(TWO, sums, ["auc"]) == pytest.approx(wanted)


# forests


@pytest.mark.parametrize(
    ("problem", "predicted"), [(NUMBERS, [14, 18, 26, 26]), (TWO, ["yes"] * 4), (THREE, [3, 1, 1, 1])]
)
def test_a_forest_predicts_the_same_after_it_was_saved(
    tmp_path: Path, problem: Problem, predicted: Any
) -> None:
    forest = Forest(problem, [TREE.scaled(2.25), TREE, TREE.scaled(0.75)])
    with (tmp_path / "model.json").open("wb") as file:
        write_xgboost(forest, file)
    loaded = Forest.load(tmp_path / "model.json")
    assert loaded.predict(ROWS).tolist() == forest.predict(ROWS).tolist() == predicted


def test_only_classes_have_probabilities() -> None:
    assert Forest(TWO, [TREE]).predict_proba(ROWS)[0] == pytest.approx(
        [1 / (1 + math.e), 1 / (1 + 1 / math.e)]
    )
    with pytest.raises(ValueError, match="'risk' has no classes"):
        Forest(NUMBERS, [TREE]).predict_proba(ROWS)


def test_the_importance_of_a_column_is_its_share_of_the_gain() -> None:
    assert list(Forest(NUMBERS, [TREE, TREE]).importances().items()) == [("ward", 0.75), ("age", 0.25)]
    assert Forest(NUMBERS).importances() == {"age": 0, "ward": 0}


def test_new_rows_need_each_column_but_its_cells_may_be_empty() -> None:
    forest = Forest(NUMBERS, [TREE])
    assert forest.predict({"age": [20.5, 70.5], "ward": [None, None]}).tolist() == [11, 12]
    with pytest.raises(ValueError, match=r"lack the model's column 'ward'; .*'rename'"):
        forest.predict({"age": [20.5, 70.5], "unit": ["a", "b"]})


def test_margins_continue_from_earlier_ones_without_changing_them() -> None:
    forest, x = Forest(THREE, [TREE] * 4), np.zeros((1, 2), np.float32)
    before = forest.margins(x, 2)
    assert (forest.margins(x, 4, 2, before).tolist(), before.tolist()) == ([[2], [2], [3]], [[1], [2], [2]])


def test_the_file_of_a_tree_has_the_links_and_categories_of_xgboost() -> None:
    model = to_xgboost(NUMBERS, [TREE, TREE])["learner"]["gradient_booster"]["model"]
    wanted = {
        "parents": [2**31 - 1, 0, 0, 2, 2],
        "left_children": [1, -1, 3, -1, -1],
        "right_children": [2, -1, 4, -1, -1],
        "base_weights": [10, 11, 10, 12, 14],
        "split_conditions": [50, 11, 0, 12, 14],
        "split_type": [0, 0, 1, 0, 0],
        "categories": [0, 2],
        "categories_nodes": [2],
        "categories_segments": [0],
        "categories_sizes": [2],
    }
    assert {name: model["trees"][0][name] for name in wanted} == wanted
    assert (model["trees"][1]["base_weights"], model["iteration_indptr"]) == ([0, 1, 0, 2, 4], [0, 1, 2])
    assert model["cats"]["enc"][1] == {"offsets": [0, 2, 3, 4], "utf8_bytes": list(b"abcd")}


def test_a_model_without_categories_names_none_for_xgboost() -> None:
    learner = to_xgboost(replace(NUMBERS, categories={}), [])["learner"]
    assert learner["gradient_booster"]["model"]["cats"]["enc"] == []


def test_categories_are_named_in_the_unsigned_bytes_of_xgboost() -> None:
    """XGBoost 3.5 has written these values for the same names."""
    learner = to_xgboost(replace(NUMBERS, categories={"ward": ["Zürich", "a", "東京"]}), [])["learner"]
    names = learner["gradient_booster"]["model"]["cats"]
    values = [90, 195, 188, 114, 105, 99, 104, 97, 230, 157, 177, 228, 186, 172]
    assert names["enc"][1] == {"offsets": [0, 7, 8, 14], "utf8_bytes": values}
    assert names["sorted_idx"] == [0, 1, 2]


@pytest.mark.parametrize(
    ("problem", "objective", "base", "classes"),
    [
        (NUMBERS, "reg:squarederror", "0", "0"),
        (TWO, "binary:logistic", "0.5", "0"),
        (THREE, "multi:softprob", "0", "3"),
    ],
)
def test_the_file_names_the_objective(problem: Problem, objective: str, base: str, classes: str) -> None:
    learner = to_xgboost(problem, [])["learner"]
    form = learner["learner_model_param"]
    assert (learner["objective"]["name"], form["base_score"], form["num_class"]) == (objective, base, classes)
    assert learner["feature_types"] == ["float", "c"]


# the agreement

AGES, RISKS = [20.5, 30.5, 40.5, 50.5] * 2, [1.5, 2.5, 3.5, 4.5] * 2
RARE = ["north", "south"] * 4


@pytest.mark.parametrize(
    ("table", "options", "text"),
    [
        ({"age": AGES, "risk": ["low"] * 8}, {}, "has only the class 'low'"),
        ({"age": AGES, "risk": RISKS}, {"trees": {"scale_pos_weight": 2}}, "needs a target with two classes"),
        ({"ward": RARE, "risk": RISKS}, {}, "no columns from which to predict 'risk'"),
        ({"age": AGES, "risk": RISKS}, {"metric": "auc"}, "choose from loss, mae, rmse, r2"),
    ],
)
def test_a_table_without_a_problem_to_learn_is_refused(
    clinics: Any, table: Any, options: Any, text: str
) -> None:
    with pytest.raises(HandlerError, match=text):
        clinics(TreeServer(1, "bagging", **options), [table]).run()


@pytest.mark.parametrize(("least", "inputs"), [(4, ["age", "ward"]), (5, ["age"])])
def test_a_column_is_used_if_one_of_its_categories_has_enough_rows(
    clinics: Any, least: int, inputs: Any
) -> None:
    table = {"age": AGES, "ward": RARE, "risk": RISKS}
    problem = clinics(TreeServer(1, "bagging", {"min_count": least}), [table]).run().problem
    assert (list(problem.inputs), list(problem.categories)) == (inputs, inputs[1:])
    assert any("'ward' is ignored" in text for text in logged_warnings.texts()) == (least == 5)
    assert (problem.base, problem.scale) == ([pytest.approx(3)], pytest.approx(1.25**0.5))
