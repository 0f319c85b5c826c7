"""The trained model as the export sees it, and the check that a file can hold it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any, Literal

from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.preparation import Preparation
from roleml.library.trees.forest import Forest

#: the kind of a prediction: one class, a flag for each label, numbers, or a score with a flag
Answer = Literal["class", "labels", "numbers", "anomaly"]

_ONLY_TABLES = "only a model on a table's numbers, dates and categories can be exported"


@dataclass(frozen=True)
class Subject:
    """A model with all that decides its predictions."""

    model: Any
    preparation: Preparation
    #: the schema of the `preparation`, but with a device's own scales
    schema: Schema
    answer: Answer
    classes: list[Any]
    threshold: float | None
    #: the `run` and the `checksum` of its weights, and any `client` and `series`
    origin: Mapping[str, str]
    #: the methods of the `Predictor`, with which the file must agree
    predict: Callable[[Any], list[Any]]
    scores: Callable[[Any], Array]


def check_exportable(model: Any, preparation: Preparation | None, *, can_predict: bool) -> None:
    """Raise ValueError if a model's inputs are not columns, or if the user's code prepares them."""
    if isinstance(model, Forest):
        raise _trees_error(model)
    if preparation is None:
        raise ValueError(f"this run has no description of its inputs, and {_ONLY_TABLES}; use its 'model'")
    schema, options = preparation.schema, preparation.options
    advice = "use 'predict'" if can_predict else "use its 'model'"
    if not (schema.inputs and schema.shape) or options.raw or preparation.of_files:
        samples = "arrays" if schema.shape else "texts or raw batches"
        if preparation.of_files:
            samples = "images"
        raise ValueError(f"this model was trained on {samples}, and {_ONLY_TABLES}; {advice}")
    steps = {"reader": options.reader or preparation.stored_reader, "transforms": options.transforms}
    for name, step in steps.items():
        if step:
            raise ValueError(
                f"an ONNX file cannot apply the run's {name!r}, which is Python code; train on a table that "
                f"needs no such step, or {advice}"
            )


def _trees_error(forest: Forest) -> ValueError:
    """Return the error for boosted trees. It names XGBoost only if no option changes the rows."""
    advice = "use 'predict'"
    if not any(forest.reading.get(name) for name in ("bad_lines", "missing", "rename", "valid")):
        advice += ", or load model.json from the run's folder with XGBoost, which exists for many languages"
    return ValueError(f"boosted trees cannot be exported to ONNX; {advice}")
