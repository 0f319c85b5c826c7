"""Trees in XGBoost's JSON format, which its manual defines in "Introduction to Model IO"."""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import Any

import numpy as np

from roleml.library.trees.problem import Problem
from roleml.library.trees.tree import Node, Tree

NO_PARENT = 2**31 - 1
#: the parts of a `Problem` that are attributes of the model, as JSON
ATTRIBUTES = ("inputs", "categories", "target", "classes")


def to_xgboost(problem: Problem, trees: Sequence[Tree]) -> dict[str, Any]:
    """Return the content of a model's file.

    The base margins are added to the first trees, since versions of XGBoost read `base_score` differently.
    """
    outputs, columns = problem.outputs, len(problem.inputs)
    objective: dict[str, Any] = {
        "name": "binary:logistic" if problem.classes else "reg:squarederror",
        "reg_loss_param": {"scale_pos_weight": "1"},
    }
    if outputs > 1:
        objective = {"name": "multi:softprob", "softmax_multiclass_param": {"num_class": str(outputs)}}
    model = {
        "cats": _names_of_categories(problem),
        "gbtree_model_param": {"num_parallel_tree": "1", "num_trees": str(len(trees))},
        "iteration_indptr": list(range(0, len(trees) + 1, outputs)),
        "tree_info": [place % outputs for place in range(len(trees))],
        "trees": [
            {"id": place, **_written(tree, problem.base[place] if place < outputs else 0, columns)}
            for place, tree in enumerate(trees)
        ],
    }
    learner = {
        "attributes": {name: json.dumps(getattr(problem, name)) for name in ATTRIBUTES},
        "feature_names": list(problem.inputs),
        "feature_types": ["c" if name in problem.categories else "float" for name in problem.inputs],
        "gradient_booster": {"name": "gbtree", "model": model},
        "learner_model_param": {
            "base_score": "0.5" if len(problem.classes) == 2 else "0",
            "boost_from_average": "0",
            "num_class": str(outputs if outputs > 1 else 0),
            "num_feature": str(columns),
            "num_target": "1",
        },
        "objective": objective,
    }
    return {"learner": learner, "version": [3, 5, 0]}


def from_xgboost(content: Mapping[str, Any]) -> tuple[Problem, list[Tree]]:
    """Read what `to_xgboost` has returned."""
    learner = content["learner"]
    problem = Problem(**{name: json.loads(learner["attributes"][name]) for name in ATTRIBUTES})
    trees = [_read(tree) for tree in learner["gradient_booster"]["model"]["trees"]]
    return replace(problem, base=[0.0] * problem.outputs), trees


def _names_of_categories(problem: Problem) -> dict[str, Any]:
    """Return the names by which XGBoost translates the categories of a DataFrame. It sorts them as UTF-8."""
    columns = [
        [name.encode(errors="surrogatepass") for name in problem.categories.get(column, [])]
        for column in problem.inputs
    ]
    if not any(columns):
        return {"enc": [], "feature_segments": [], "sorted_idx": []}
    return {
        "enc": [
            {
                "offsets": [0, *accumulate(map(len, names))] if names else [],
                "utf8_bytes": list(b"".join(names)),
            }
            for names in columns
        ],
        "feature_segments": [0, *accumulate(map(len, columns))],
        "sorted_idx": [
            place for names in columns for place in sorted(range(len(names)), key=names.__getitem__)
        ],
    }


def _written(tree: Tree, base: float, columns: int) -> dict[str, Any]:
    value, cover, gain, left, column, threshold, missing_left = tree.nodes.astype(float)
    left, sizes = left.astype(int), tree.categories.sum(axis=1)
    inner, parents = np.flatnonzero(left >= 0), np.full(len(left), NO_PARENT)
    parents[left[inner]] = parents[left[inner] + 1] = inner
    arrays = {
        "base_weights": value + base,
        "categories": np.nonzero(tree.categories)[1],
        "categories_nodes": np.flatnonzero(sizes),
        "categories_segments": (sizes.cumsum() - sizes)[sizes > 0],
        "categories_sizes": sizes[sizes > 0],
        "default_left": missing_left.astype(int),
        "left_children": left,
        "loss_changes": gain,
        "parents": parents,
        "right_children": np.where(left < 0, -1, left + 1),
        "split_conditions": np.where(left < 0, value + base, threshold),
        "split_indices": column.astype(int),
        "split_type": (sizes > 0).astype(int),
        "sum_hessian": cover,
    }
    form = {"num_deleted": 0, "num_feature": columns, "num_nodes": len(left), "size_leaf_vector": 1}
    return {
        **{name: _short(each) if each.dtype == float else each.tolist() for name, each in arrays.items()},
        "tree_param": {name: str(number) for name, number in form.items()},
    }


def _short(values: Any) -> list[float]:
    """Return numbers with only the digits that 32 bits need."""
    return [float(str(each)) for each in values.astype(np.float32)]


def _read(tree: Mapping[str, Any]) -> Tree:
    keys = "base_weights sum_hessian loss_changes left_children split_indices split_conditions default_left"
    nodes = [Node(*values) for values in zip(*(tree[key] for key in keys.split()), strict=True)]
    lists = (tree[f"categories_{key}"] for key in ("nodes", "segments", "sizes"))
    for place, start, size in zip(*lists, strict=True):
        nodes[place].categories = tree["categories"][start : start + size]
    return Tree.of(nodes)
