"""Messages for data that do not fit a model. They name the option that corrects the mistake."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

__all__ = ["explaining", "wrong_label", "wrong_width"]


def wrong_label(label: int, data: Any, option: str = "the size of its last layer") -> str:
    """Return the message for a label for which a model has no output."""
    if classes := getattr(_schema(data), "classes", None):
        where = f"the column {_schema(data).target[0]!r} has" if _schema(data).target else "the data have"
        names = ", ".join(classes[:8]) + ", ..." * (len(classes) > 8)
        count = len(classes)
        return f"{where} {count} classes ({names}), and the model has fewer outputs; set {option} to {count}"
    larger = f", or set {option} to at least {label + 1}" if label > 0 else ""
    return (
        f"the model has no output for the label {label}; classes count from 0, so read labels such as 1 to 3 "
        f"with the constructor 'data', which numbers them{larger}"
    )


def wrong_width(given: int, needed: int, data: Any, option: str = "the size of that layer") -> str:
    """Return the message for a layer that gets too many or too few numbers."""
    text = f"a layer needs {needed} numbers for each sample, and gets {given}; set {option} to {given}"
    if getattr(schema := _schema(data), "inputs", None):
        return f"{text}, or change 'columns': they give {schema.shape[0]} inputs, with one for each category"
    if len(getattr(schema, "shape", ())) == 3:
        return f"{text}, or change 'size' or 'grey': the images have the shape {schema.shape}"
    return text


@contextmanager
def explaining(data: Any) -> Iterator[None]:
    """Put an explanation before those errors of torch that usual mistakes cause."""
    try:
        yield
    except (IndexError, RuntimeError) as error:
        if text := _explanation(str(error), data):
            error.args = (f"{text} (torch: {error})",)
        raise


def _explanation(error: str, data: Any) -> str | None:
    if found := re.match(r"Target (-?\d+) is out of bounds", error):
        return wrong_label(int(found[1]), data)
    if found := re.search(r"to have (\d+) channels, but got (\d+) channels", error):
        grey = {("1", "3"): "true", ("3", "1"): "false"}.get((found[1], found[2]))
        hint = f"read the images with 'grey: {grey}'" if grey else "pass images as (channels, height, width)"
        return f"the model needs {found[1]} channels, and gets {found[2]}; {hint}, or change its in_channels"
    if found := re.search(r"shapes cannot be multiplied \(\d+x(\d+) and (\d+)x", error):
        return wrong_width(int(found[1]), int(found[2]), data)
    if re.search(r"must have the same dtype|^Input type \(\w+( \w+)?\) and", error):
        return "the samples and the model have different types of numbers; pass x.astype('float32')"
    return None


def _schema(data: Any) -> Any:
    schema = getattr(getattr(data, "dataset", None), "schema", None)
    return schema if getattr(schema, "shape", None) else None
