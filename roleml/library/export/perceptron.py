"""The nodes of the model `mlp`."""

from __future__ import annotations

import numpy as np

from roleml.library.export.graph import Graph
from roleml.library.models.relative_windows import SMALLEST_UNIT, RelativeWindows
from roleml.library.models.sklearn import MLPClassifierModel


def add_perceptron(graph: Graph, model: MLPClassifierModel, x: str) -> str:
    """Return the model's `scores` for inputs of the shape `(batch, steps, features)`."""
    task, scale, relative, linear_layer = model._layout()
    offset, factor = scale
    if relative is not None:
        x, offset, factor = _add_relative_windows(graph, relative, x, model.n_classes)
    weights = model.get_params()
    z = graph.apply("Flatten", x)
    for layer in range(len(weights) // 2):
        if layer not in (0, linear_layer):
            z = graph.apply("Relu", z)
        z = graph.apply("Gemm", z, weights[f"weight_{layer}"], weights[f"bias_{layer}"])
    z = graph.cast(z, float)
    if task == "regression":
        return graph.apply("Add", graph.apply("Mul", z, factor), offset)
    if task == "multilabel" or model.n_classes == 2:
        return graph.sigmoid(z)
    return graph.apply("Softmax", z, axis=1)


def _add_relative_windows(
    graph: Graph, relative: RelativeWindows, windows: str, outputs: int
) -> tuple[str, str, str]:
    """Return the three results of `RelativeWindows.standardise`."""
    steps, mean, deviation = relative.settings
    last = graph.apply("Gather", windows, [steps - 1], axis=1)
    target_places = np.resize(np.arange(-len(mean), 0), outputs)
    means = np.resize(mean, outputs)
    deviations = np.resize(deviation, outputs)

    def in_unit_of_targets(row: str) -> str:
        targets = graph.apply("Gather", graph.apply("Flatten", row), target_places, axis=1)
        return graph.apply("Mul", graph.cast(targets, float), deviations)

    offset = graph.apply("Add", in_unit_of_targets(last), means)
    if steps == 1:
        return last, offset, graph.apply("Identity", deviations)
    changes = graph.apply("Sub", windows, last)
    mean_square = graph.apply("ReduceMean", graph.apply("Mul", changes, changes), [1])
    unit = graph.apply("Add", graph.apply("Sqrt", mean_square), np.float32(SMALLEST_UNIT))
    earlier = graph.apply("Slice", graph.apply("Div", changes, unit), [0], [-1], [1])
    return graph.apply("Concat", earlier, last, axis=1), offset, in_unit_of_targets(unit)
