"""Messages for data that do not fit a model. They name the option that corrects the mistake."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any


def label_message(label: int, data: Any, option: str = "the size of its last layer") -> str:
    """Return the error message for a class label that is outside the range of a model's outputs.

    Args:
        data: the batches. If their dataset knows its classes, the message lists them.
        option: the setting that the message tells the user to change.
    """
    classes = getattr(_dataset_schema(data), "classes", None)
    if classes:
        if _dataset_schema(data).target:
            where = f"the column {_dataset_schema(data).target[0]!r} has"
        else:
            where = "the data have"
        names = ", ".join(classes[:8])
        if len(classes) > 8:
            names += ", ..."
        count = len(classes)
        return f"{where} {count} classes ({names}), and the model has fewer outputs; set {option} to {count}"
    if label > 0:
        larger = f", or set {option} to at least {label + 1}"
    else:
        larger = ""
    return (
        f"the model has no output for the label {label}; classes count from 0, so read labels such as 1 to 3 "
        f"with the constructor 'data', which numbers them{larger}"
    )


def width_message(given: int, needed: int, data: Any, option: str = "the size of that layer") -> str:
    """Return the error message for a layer that expects `needed` input features, but gets `given`.

    Args:
        data: the batches. If their dataset knows its columns or image shape, the message mentions them.
        option: the setting that the message tells the user to change.
    """
    text = f"a layer needs {needed} numbers for each sample, and gets {given}; set {option} to {given}"
    schema = _dataset_schema(data)
    if getattr(schema, "inputs", None):
        return f"{text}, or change 'columns': they give {schema.shape[0]} inputs, with one for each category"
    if len(getattr(schema, "shape", ())) == 3:
        return f"{text}, or change 'size' or 'grey': the images have the shape {schema.shape}"
    return text


@contextmanager
def explain_errors(data: Any) -> Iterator[None]:
    """Prepend advice to torch's errors about wrong labels, shapes or dtypes, within the context.

    `data` are the batches in use, whose classes or shape the advice mentions. The error is raised again.
    """
    try:
        yield
    except (IndexError, RuntimeError) as error:
        text = _advice_for_torch_error(str(error), data)
        if text:
            error.args = (f"{text} (torch: {error})",)
        raise


def _advice_for_torch_error(error: str, data: Any) -> str | None:
    """Return how to fix the mismatch of model and `data` behind a torch error, or None if it is unknown."""
    match = re.match(r"Target (-?\d+) is out of bounds", error)
    if match:
        return label_message(int(match[1]), data)
    match = re.search(r"to have (\d+) channels, but got (\d+) channels", error)
    if match:
        grey = {("1", "3"): "true", ("3", "1"): "false"}.get((match[1], match[2]))
        if grey:
            hint = f"read the images with 'grey: {grey}'"
        else:
            hint = "pass images as (channels, height, width)"
        return f"the model needs {match[1]} channels, and gets {match[2]}; {hint}, or change its in_channels"
    match = re.search(r"shapes cannot be multiplied \(\d+x(\d+) and (\d+)x", error)
    if match:
        return width_message(int(match[1]), int(match[2]), data)
    if re.search(r"must have the same dtype|^Input type \(\w+( \w+)?\) and", error):
        return "the samples and the model have different types of numbers; pass x.astype('float32')"
    return None


def _dataset_schema(data: Any) -> Any:
    """Return the schema (columns, classes, shape) of the dataset behind the batches `data`, or None."""
    schema = getattr(getattr(data, "dataset", None), "schema", None)
    if not getattr(schema, "shape", None):
        return None
    return schema
