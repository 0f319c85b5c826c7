"""The nodes that turn a model's scores into the results of `predict`."""

from __future__ import annotations

import math
from collections.abc import Collection
from typing import NamedTuple

import numpy as np

from roleml.library.export.graph import BATCH, Graph
from roleml.library.export.subject import Subject


class Output(NamedTuple):
    """An output of the file."""

    #: `prediction`, `probabilities`, `score` or `anomaly`
    role: str
    #: the role, followed by `_` if a column has that name
    name: str
    dtype: type
    #: the shape without the axis of the batch
    shape: tuple[int, ...]


def add_outputs(graph: Graph, subject: Subject, x: str, scores: str, shape: tuple[int, ...]) -> list[Output]:
    """Add the outputs for a model's inputs and scores. `shape` is a sample's shape in `Predictor.scores`."""
    columns = {column.name for column in subject.schema.inputs}
    outputs = []

    def add(role: str, value: str, dtype: type, sample_shape: tuple[int, ...] = ()) -> None:
        outputs.append(Output(role, _free_name(role, columns), dtype, sample_shape))
        graph.add_output(outputs[-1].name, graph.reshape(value, sample_shape), dtype, [BATCH, *sample_shape])

    if subject.answer == "anomaly":
        errors = graph.apply("Sub", scores, graph.cast(graph.apply("Flatten", x), float))
        score = graph.apply("ReduceMean", graph.apply("Mul", errors, errors), [1])
        add("score", score, float)
        add("anomaly", graph.apply("Greater", score, subject.threshold), bool)
        return outputs
    if subject.answer == "numbers":
        add("prediction", scores, float, () if math.prod(shape) == 1 else shape)
    elif subject.answer == "labels":
        add("prediction", graph.apply("Greater", scores, 0.5), bool, shape)
    else:
        if shape == (2,):
            scores = _with_both_classes(graph, scores)
        add("prediction", _add_best_class(graph, subject.classes, scores, shape[0]), type(subject.classes[0]))
    if subject.classes:
        add("probabilities", scores, float, shape)
    return outputs


def _with_both_classes(graph: Graph, scores: str) -> str:
    """Return two columns. Two outputs stay as they are. A single one, for the second class, gets 1 - p."""
    complement = graph.apply("Sub", 1.0, scores)
    return graph.apply("Gather", graph.apply("Concat", complement, scores, axis=1), [-2, -1], axis=1)


def _add_best_class(graph: Graph, classes: list[object], scores: str, width: int) -> str:
    """Return the most probable class, as `Predictor.decide` chooses it."""
    labels = np.array(classes, object if isinstance(classes[0], str) else None)
    if width > len(labels) and classes == list(range(len(labels))):
        labels = np.arange(width)
    best = graph.apply("ArgMax", graph.apply("Slice", scores, [0], [len(labels)], [1]), axis=1)
    return graph.apply("Gather", labels, best)


def _free_name(name: str, taken: Collection[str]) -> str:
    while name in taken:
        name += "_"
    return name
