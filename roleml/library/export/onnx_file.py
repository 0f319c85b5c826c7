"""The steps of an export: build the graph, compare it with `predict`, and replace the file."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.export.columns import describe_columns
from roleml.library.export.comparison import check_file, predict_invented_rows
from roleml.library.export.contract import METADATA_KEY, describe_contract
from roleml.library.export.graph import Graph
from roleml.library.export.invented_rows import InventedRows
from roleml.library.export.outputs import add_outputs
from roleml.library.export.perceptron import add_perceptron
from roleml.library.export.preprocessing import add_preprocessing
from roleml.library.export.runtime import import_runtime
from roleml.library.export.subject import Subject
from roleml.library.models.sklearn import MLPClassifierModel
from roleml.shared.replacing import replace_for_readers

#: the size of the batch on which torch runs a module
_EXAMPLES = 7
_NEEDS_TORCH_BACKEND = (
    "a Keras model can only be exported on the torch backend; install the extra 'torch', and load and export "
    "this run in a new process with KERAS_BACKEND=torch, without training again. If the model's own code "
    "calls JAX or TensorFlow, replace those calls with keras.ops first, or use 'predict'"
)


def write_onnx_file(subject: Subject, file: Path) -> dict[str, Any]:
    """Write a model as an ONNX file, and return its contract. After an error, an earlier file is unchanged.

    Raises:
        ValueError: the model cannot be exported, or the file would not agree with `predict`.
    """
    import_runtime()  # before torch can import it, and before any slow work
    schema = subject.schema
    columns = describe_columns(schema.inputs, subject.preparation)
    add_model = _choose_converter(subject)
    rows = InventedRows(columns, schema.window)
    expected = predict_invented_rows(subject, rows)

    graph = Graph()
    normalize = subject.preparation.options.normalize is not False
    x = add_preprocessing(graph, columns, schema.window, normalize=normalize)
    outputs = add_outputs(graph, subject, x, add_model(graph, subject.model, x), expected.scores.shape[1:])
    contract = describe_contract(subject, columns, outputs)
    content = graph.to_model({METADATA_KEY: json.dumps(contract)}).SerializeToString()

    check_file(content, outputs, subject, rows, expected)
    replace_for_readers(file, content)
    return contract


def _choose_converter(subject: Subject) -> Callable[[Graph, Any, str], str]:
    """Return the function that adds a model's nodes. It imports only the framework that the model uses."""
    model = subject.model
    if isinstance(model, MLPClassifierModel):
        return add_perceptron
    if _is_instance(model, "roleml.library.frameworks.scikit_learn.model", "EstimatorModel"):
        from roleml.library.export.linear_model import add_linear_model

        return add_linear_model
    if _is_instance(model, "roleml.library.frameworks.keras.model", "KerasModel"):
        if not model.is_on_torch:
            raise ValueError(_NEEDS_TORCH_BACKEND)
        from roleml.library.export.keras_model import add_keras_model

        return partial(add_keras_model, example=_usual_inputs(subject))
    if _is_instance(model, "roleml.library.models.torch.base", "SimpleTorchModel"):
        from roleml.library.export.torch_module import add_module

        return partial(add_module, example=_usual_inputs(subject))
    raise ValueError(
        f"a model of the class {type(model).__name__} cannot be exported, only 'mlp', scikit-learn's linear "
        "models, and torch, Lightning and Keras models; use 'predict'"
    )


def _is_instance(model: Any, module: str, name: str) -> bool:
    return module in sys.modules and isinstance(model, getattr(sys.modules[module], name))


def _usual_inputs(subject: Subject) -> Array:
    """Return a small batch that is like the model's inputs in training."""
    schema = subject.schema
    x = np.random.default_rng(0).uniform(0, 1, (_EXAMPLES, *schema.shape))
    if subject.preparation.options.normalize is False:
        widths = [each.width for each in schema.inputs]
        mean, deviation = np.repeat([(each.mean, each.std) for each in schema.inputs], widths, axis=0).T
        x = mean + x * deviation
    return x.astype(np.float32)
