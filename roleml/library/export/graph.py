"""An ONNX graph that is built one operator at a time."""

from __future__ import annotations

import itertools
from collections.abc import Sequence
from typing import Any

import numpy as np
import onnx
from onnx import helper, numpy_helper

from roleml import __version__

#: the operator sets and the file format of ONNX 1.13, from December 2022
OPSET = 18
_ML_DOMAIN = "ai.onnx.ml"
_ML_OPSET = 2
_IR_VERSION = 8
#: the name of the first axis of each input and output
BATCH = "batch"


class Graph:
    """The nodes and constants of a graph. A value is known by its name, which the methods take and return."""

    def __init__(self) -> None:
        self._nodes: list[onnx.NodeProto] = []
        self._constants: list[onnx.TensorProto] = []
        self._inputs: list[onnx.ValueInfoProto] = []
        self._outputs: list[onnx.ValueInfoProto] = []
        self._numbers = itertools.count()

    def add_input(self, name: str, dtype: type, shape: Sequence[int | str]) -> None:
        self._inputs.append(helper.make_tensor_value_info(name, element_type(dtype), shape))

    def add_output(self, name: str, value: str, dtype: type, shape: Sequence[int | str]) -> None:
        self._nodes.append(helper.make_node("Identity", [value], [name]))
        self._outputs.append(helper.make_tensor_value_info(name, element_type(dtype), shape))

    def apply(self, operator: str, *operands: Any, **attributes: Any) -> str:
        """Add a node, and return its result. An operand that is not a name becomes a constant."""
        names = [each if isinstance(each, str) else self._add_constant(each) for each in operands]
        result = self._new_name()
        domain = _ML_DOMAIN if operator == "LabelEncoder" else None
        self._nodes.append(helper.make_node(operator, names, [result], domain=domain, **attributes))
        return result

    def cast(self, value: str, dtype: Any) -> str:
        return self.apply("Cast", value, to=element_type(dtype))

    def reshape(self, value: str, shape: Sequence[int]) -> str:
        """Give each sample of a batch this shape."""
        return self.apply("Reshape", value, [-1, *shape])

    def sigmoid(self, logits: str) -> str:
        """Return the logistic function of doubles. The operator `Sigmoid` rounds small results to 0."""
        odds_against = self.apply("Exp", self.apply("Neg", logits))
        return self.apply("Div", 1.0, self.apply("Add", odds_against, 1.0))

    def with_complement(self, probability: str) -> str:
        """Return the probabilities of two classes, given a column with the second class's probability."""
        return self.apply("Concat", self.apply("Sub", 1.0, probability), probability, axis=1)

    def insert(self, other: onnx.GraphProto, value: str) -> str:
        """Apply another graph, which has one input and one output, to a value."""
        other = self._with_own_names(other)
        self._nodes.append(helper.make_node("Identity", [value], [other.input[0].name]))
        self._nodes += other.node
        self._constants += other.initializer
        return str(other.output[0].name)

    def apply_to_each(self, other: onnx.GraphProto, value: str) -> str:
        """Apply another graph, which takes a batch of one, to each sample of a value."""
        batches = self.apply("Unsqueeze", value, [1])
        return self.apply("Scan", batches, body=self._with_own_names(other), num_scan_inputs=1)

    def to_model(self, metadata: dict[str, str]) -> onnx.ModelProto:
        """Return the finished model. It names the domain `ai.onnx.ml` only if a node needs it."""
        opsets = [helper.make_opsetid("", OPSET)]
        if any(node.domain == _ML_DOMAIN for node in self._nodes):
            opsets.append(helper.make_opsetid(_ML_DOMAIN, _ML_OPSET))
        model = helper.make_model(
            helper.make_graph(self._nodes, "roleml", self._inputs, self._outputs, self._constants),
            opset_imports=opsets,
            ir_version=_IR_VERSION,
            producer_name="roleml",
            producer_version=__version__,
        )
        helper.set_model_props(model, metadata)
        return model

    def _with_own_names(self, other: onnx.GraphProto) -> onnx.GraphProto:
        return onnx.compose.add_prefix_graph(other, f"{self._new_name()}/")

    def _add_constant(self, value: Any) -> str:
        self._constants.append(numpy_helper.from_array(np.asarray(value), self._new_name()))
        return str(self._constants[-1].name)

    def _new_name(self) -> str:
        return f"roleml/{next(self._numbers)}"


def element_type(dtype: Any) -> int:
    """Return ONNX's number for a type of NumPy or Python, such as `float` or `str`."""
    return int(helper.np_dtype_to_tensor_dtype(np.dtype(object if dtype is str else dtype)))
