"""The nodes of a linear model of scikit-learn, and of the scalers before it."""

from __future__ import annotations

from typing import Any

import numpy as np
from sklearn.impute import SimpleImputer
from sklearn.linear_model import GammaRegressor, PoissonRegressor, SGDClassifier, TweedieRegressor
from sklearn.pipeline import Pipeline
from sklearn.preprocessing import StandardScaler

from roleml.library.export.graph import Graph
from roleml.library.frameworks.scikit_learn.model import EstimatorModel


def add_linear_model(graph: Graph, model: EstimatorModel, x: str) -> str:
    """Return the model's `scores`. Raise ValueError for another estimator, or another step of a pipeline."""
    estimator = model.unwrapped()
    steps: list[Any] = []
    if isinstance(estimator, Pipeline):
        *steps, estimator = (step for _, step in estimator.steps)
    if not hasattr(estimator, "coef_"):
        raise ValueError(
            f"scikit-learn's {type(estimator).__name__} cannot be exported, since it is not a linear model; "
            "train the model 'mlp' instead, or use 'predict'"
        )
    x = graph.cast(graph.apply("Flatten", x), float)
    for step in steps:
        x = _add_step(graph, step, x)
    weights = np.array(estimator.coef_, float, ndmin=2).T
    margins = graph.apply("Add", graph.apply("MatMul", x, weights), np.asarray(estimator.intercept_, float))
    if not hasattr(estimator, "classes_"):
        return graph.apply("Exp", margins) if _has_log_link(estimator) else margins
    probabilities = _add_probabilities(graph, estimator, margins)
    return graph.apply("Gather", probabilities, model.class_order, axis=1)


def _add_step(graph: Graph, step: Any, x: str) -> str:
    if type(step) is StandardScaler:
        if step.with_mean:
            x = graph.apply("Sub", x, np.asarray(step.mean_, float))
        return graph.apply("Div", x, np.asarray(step.scale_, float)) if step.with_std else x
    if type(step) is SimpleImputer and str(step.missing_values) == "nan" and not step.add_indicator:
        return x  # no value is missing any more
    raise ValueError(
        f"the pipeline's {type(step).__name__} cannot be exported, since the file only applies a "
        "StandardScaler; train without that step, or use 'predict'"
    )


def _has_log_link(estimator: Any) -> bool:
    if isinstance(estimator, TweedieRegressor):
        return bool(estimator.link == "log" or (estimator.link == "auto" and estimator.power > 0))
    return isinstance(estimator, PoissonRegressor | GammaRegressor)


def _add_probabilities(graph: Graph, estimator: Any, margins: str) -> str:
    """Return a column for each of the estimator's classes. Two classes have only one margin."""
    is_binary = len(estimator.classes_) == 2
    loss = estimator.loss if isinstance(estimator, SGDClassifier) else None
    if loss == "modified_huber":
        clipped = graph.apply("Clip", margins, -1.0, 1.0)
        one_against_rest = graph.apply("Div", graph.apply("Add", clipped, 1.0), 2.0)
    elif is_binary or loss == "log_loss" or getattr(estimator, "multi_class", None) == "ovr":
        one_against_rest = graph.sigmoid(margins)
    else:
        return graph.apply("Softmax", margins, axis=1)
    if is_binary:
        return graph.with_complement(one_against_rest)
    are_all_zero = graph.apply("Equal", graph.apply("ReduceSum", one_against_rest, [1]), 0.0)
    shares = graph.apply("Add", one_against_rest, graph.cast(are_all_zero, float))
    return graph.apply("Div", shares, graph.apply("ReduceSum", shares, [1]))
