"""The nodes of a torch or Lightning module, which `torch.onnx` converts."""

from __future__ import annotations

import io
import logging
import math
import warnings
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stderr
from typing import Any

import numpy as np
import onnx
import onnxscript  # noqa: F401  # without it, the error names the extra
import torch
from torch import nn

from roleml.library.data.common.reader_tools import Array
from roleml.library.export.graph import OPSET, Graph
from roleml.library.export.runtime import run_batches
from roleml.library.models.arrays import as_array
from roleml.library.models.recognition import is_keras_model
from roleml.library.models.torch.base import SimpleTorchModel
from roleml.library.models.torch.calls import prediction_in
from roleml.library.models.torch.copies import copy_module

_ADVICE = "change the model's code, or use 'predict'"
_NEEDS_FULL_PRECISION = (
    "a Keras model with 16-bit layers cannot be exported; build the same model with the dtype policy "
    "'float32', and export federated.load(RUN, that_model), which gives it the trained weights"
)
#: the limits for the largest batch on which a converted module is tried, so that it needs little memory
_MOST_SAMPLES, _MOST_NUMBERS = 300, 2**15
#: the functions with which a model may turn its module's outputs into `scores`
_LINKS: dict[str, Callable[[torch.Tensor], torch.Tensor]] = {
    "Identity": torch.clone,
    "Softmax": lambda outputs: outputs.softmax(dim=1),
    "Sigmoid": torch.sigmoid,
    "Exp": torch.exp,
}


class _FlatPrediction(nn.Module):
    """A module that returns only another one's prediction, with a row for each sample."""

    def __init__(self, module: nn.Module) -> None:
        super().__init__()
        self.module = module

    def forward(self, x: torch.Tensor) -> torch.Tensor:
        prediction = prediction_in(self.module(x))
        assert prediction is not None
        return prediction.reshape(x.shape[0], -1).double()


def add_module(graph: Graph, model: SimpleTorchModel, x: str, example: Array) -> str:
    """Return the model's `scores`. `example` is a batch of inputs. Raise ValueError if torch cannot do it."""
    module = model.module
    # Keras cannot copy every class. Without a copy, `scores` puts the module itself into inference mode.
    if not _has_keras_model(module):
        module = copy_module(module).cpu().eval()
    scores = as_array(model.scores(example))  # type: ignore[attr-defined]
    link = _find_link(_FlatPrediction(module), torch.tensor(example), scores)
    outputs = add_prediction(graph, module, x, example)
    return graph.sigmoid(outputs) if link == "Sigmoid" else graph.apply(link, outputs)


def add_prediction(graph: Graph, module: nn.Module, x: str, example: Array) -> str:
    """Return a module's prediction for a batch of any size, as a row of doubles for each sample."""
    module = _FlatPrediction(module)
    batch = torch.tensor(example)
    x = graph.reshape(x, example.shape[1:])
    for_any_batch = _convert_for_any_batch(module, batch)
    if for_any_batch is None:
        return graph.apply("Flatten", graph.apply_to_each(_convert(module, batch[:1], None).graph, x))
    return graph.insert(for_any_batch.graph, x)


def _has_keras_model(module: nn.Module) -> bool:
    return any(map(is_keras_model, module.modules()))


def _find_link(module: nn.Module, batch: torch.Tensor, scores: Array) -> str:
    """Return the operator that comes closest to turning a module's outputs into these scores."""
    with torch.no_grad():
        outputs = module(batch)
    if outputs.numel() != scores.size:
        raise ValueError(f"the module cannot be exported, since its outputs are not one row each; {_ADVICE}")
    differences = {
        name: np.abs(as_array(link(outputs)) - scores.reshape(outputs.shape)).max()
        for name, link in _LINKS.items()
    }
    return min(differences, key=differences.__getitem__)


def _convert_for_any_batch(module: nn.Module, batch: torch.Tensor) -> onnx.ModelProto | None:
    """Return None if the result only suits some sizes of batch. Torch takes `len(x)` for a constant."""
    large_size = min(_MOST_SAMPLES, _MOST_NUMBERS // batch[0].numel())
    sizes = [1, 2, max(len(batch) + 1, large_size)]
    try:
        converted = _convert(module, batch, {0: torch.export.Dim.AUTO})
        name = converted.graph.input[0].name
        others = [{name: np.resize(batch.numpy(), (size, *batch.shape[1:]))} for size in sizes]
        results = run_batches(converted.SerializeToString(), others)
    except ValueError:  # the conversion for single samples reports any other cause
        return None
    with torch.no_grad():
        width = module(batch).shape[1]
    is_fitting = [outputs.shape for (outputs,) in results] == [(size, width) for size in sizes]
    return converted if is_fitting else None


def _convert(module: nn.Module, batch: torch.Tensor, dynamic_axes: dict[int, Any] | None) -> onnx.ModelProto:
    try:
        with _without_messages():
            program = torch.onnx.export(
                module,
                (batch,),
                dynamo=True,
                opset_version=OPSET,
                dynamic_shapes=(dynamic_axes,),
                optimize=True,
                verbose=False,
            )
    except torch.onnx.OnnxExporterError as error:
        raise ValueError(
            f"torch cannot convert the module to ONNX ({_cause_of(error)}); {_ADVICE}"
        ) from error
    assert program is not None
    converted: onnx.ModelProto = program.model_proto
    if dynamic_axes and _depends_on_batch_size(program, converted):
        raise ValueError(f"the module's code depends on the size of the batch; {_ADVICE}")
    for each in _with_subgraphs(converted.graph):
        _remove_notes(each)
        for node in each.node:
            if _casts_to_16_bits(node) and _has_keras_model(module):  # an LSTM would crash ONNX Runtime
                raise ValueError(_NEEDS_FULL_PRECISION)
            if node.domain not in ("", "ai.onnx"):
                raise ValueError(
                    f"the module needs the operator {node.domain}.{node.op_type}, which is not standard "
                    f"ONNX; {_ADVICE}"
                )
    return converted


def _depends_on_batch_size(program: torch.onnx.ONNXProgram, converted: onnx.ModelProto) -> bool:
    """Return True if torch has followed a branch of the code that only some sizes of batch take."""
    if program.exported_program is None:
        return False
    batch_axis = converted.graph.input[0].type.tensor_type.shape.dim[0].dim_param
    return any(
        sizes.lower > 2 or math.isfinite(sizes.upper)  # torch may set the sizes 0 and 1 apart
        for axis, sizes in program.exported_program.range_constraints.items()
        if str(axis) == batch_axis
    )


def _casts_to_16_bits(node: onnx.NodeProto) -> bool:
    if node.op_type != "Cast":
        return False
    return onnx.helper.get_node_attr_value(node, "to") in (
        onnx.TensorProto.FLOAT16,
        onnx.TensorProto.BFLOAT16,
    )


def _cause_of(error: BaseException) -> str:
    """Return the first line of the original error behind a converter's error."""
    cause = error.__cause__ or error
    while isinstance(cause.__context__, type(cause)):  # Keras raises it again, and may lose its text
        cause = cause.__context__
    return str(cause).strip().partition("\n")[0]


def _with_subgraphs(graph: onnx.GraphProto) -> Iterator[onnx.GraphProto]:
    yield graph
    for node in graph.node:
        for attribute in node.attribute:
            if attribute.HasField("g"):
                yield from _with_subgraphs(attribute.g)


def _remove_notes(graph: onnx.GraphProto) -> None:
    """Remove torch's stack traces, which have the paths and the source lines of the user's code."""
    parts: list[Any] = [
        graph,
        *graph.node,
        *graph.initializer,
        *graph.input,
        *graph.output,
        *graph.value_info,
    ]
    for part in parts:
        part.ClearField("metadata_props")
        part.ClearField("doc_string")


@contextmanager
def _without_messages() -> Iterator[None]:
    """Hide the pages that the converter writes about its own internals. The export checks the result."""
    disabled_level = logging.root.manager.disable
    logging.disable(logging.ERROR)
    try:
        with warnings.catch_warnings(), redirect_stderr(io.StringIO()):
            warnings.simplefilter("ignore")
            yield
    finally:
        logging.disable(disabled_level)
