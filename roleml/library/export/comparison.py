"""The check that a file gives the results of `predict` in ONNX Runtime."""

from __future__ import annotations

import logging
import threading
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Any, NamedTuple

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.export.invented_rows import InventedRows
from roleml.library.export.outputs import Output
from roleml.library.export.runtime import run_batches
from roleml.library.export.subject import Subject

#: the share of their scale within which numbers must agree
_TOLERANCE = 1e-4
#: the share of a number that a few roundings to float32 may change
_ROUNDING = 1e-6


class Expected(NamedTuple):
    """The results of a `Predictor` for the compared samples."""

    scores: Array
    predictions: list[Any]


def predict_invented_rows(subject: Subject, rows: InventedRows) -> Expected:
    """Return the results that the file must give."""
    with _without_data_warnings():
        scores = subject.scores(rows.as_matrix())
        answers = subject.predict(rows.as_matrix())
    predictions = [answers[at] for at in rows.compared]
    if subject.answer == "anomaly":
        predictions = [answer["anomaly"] for answer in predictions]
    elif subject.schema.window:
        predictions = [answer["prediction"] for answer in predictions]
    return Expected(scores[rows.compared], predictions)


def check_file(
    content: bytes, outputs: Sequence[Output], subject: Subject, rows: InventedRows, expected: Expected
) -> None:
    """Raise ValueError unless a file gives the expected results, for a batch and for a single sample."""
    inputs = rows.as_inputs()
    batch, single = run_batches(content, [inputs, {name: values[:1] for name, values in inputs.items()}])
    tolerance = _tolerance(subject, expected.scores)
    roles = [output.role for output in outputs]
    for count, results in ((len(rows.compared), batch), (1, single)):
        found = dict(zip(roles, results, strict=True))
        first = Expected(expected.scores[:count], expected.predictions[:count])
        _compare(found, subject, first, tolerance[:count])


def _tolerance(subject: Subject, scores: Array) -> Array:
    """Return the largest difference for each number, with a row for each sample."""
    scores = scores.reshape(len(scores), -1)
    scale = np.ones_like(scores)
    if subject.answer == "anomaly":
        scale = np.maximum(scores, 1)
    elif not subject.classes:
        deviations = subject.schema.target_std
        scale *= np.maximum(np.ptp(scores, axis=0), deviations if len(deviations) == scores.shape[1] else 1)
    return np.asarray(_TOLERANCE * scale + _ROUNDING * np.abs(scores))


def _compare(found: Mapping[str, Array], subject: Subject, expected: Expected, tolerance: Array) -> None:
    scores = expected.scores.reshape(tolerance.shape)
    role = next(role for role in ("score", "probabilities", "prediction") if role in found)
    if found[role].size != scores.size:
        raise _mismatch_error(f"its {role!r} has {found[role].size} numbers instead of {scores.size}")
    numbers = found[role].reshape(scores.shape)
    for at in np.flatnonzero(~np.isclose(numbers, scores, rtol=0, atol=tolerance)):
        raise _mismatch_error(f"its {role!r} has {numbers.flat[at]:.7g} instead of {scores.flat[at]:.7g}")
    if subject.answer == "numbers":
        return
    decisions = found["anomaly" if subject.answer == "anomaly" else "prediction"].tolist()
    if subject.answer == "labels":
        decisions = [np.array(subject.classes)[flags].tolist() for flags in decisions]
    is_clear = (_distance_from_tie(subject, scores) > 2 * tolerance).all(axis=1)
    for at in np.flatnonzero(is_clear):
        if decisions[at] != expected.predictions[at]:
            raise _mismatch_error(f"it predicts {decisions[at]!r} instead of {expected.predictions[at]!r}")


def _distance_from_tie(subject: Subject, scores: Array) -> Array:
    if subject.answer == "class":
        best_two = np.sort(scores, axis=1)[:, -2:]
        return np.asarray(np.ptp(best_two, axis=1, keepdims=True))
    return np.asarray(np.abs(scores - (0.5 if subject.threshold is None else subject.threshold)))


def _mismatch_error(difference: str) -> ValueError:
    return ValueError(
        f"the ONNX file does not agree with 'predict' on invented rows, so it was not written: {difference}. "
        "A model must not be random, or depend on the other samples of a batch; use 'predict' for this model"
    )


@contextmanager
def _without_data_warnings() -> Iterator[None]:
    """Hide this thread's warnings about data, since the faults of invented rows are intended."""
    thread = threading.current_thread()
    logger = logging.getLogger("roleml.data")

    def is_of_other_thread(_: logging.LogRecord) -> bool:
        return threading.current_thread() is not thread

    logger.addFilter(is_of_other_thread)
    try:
        yield
    finally:
        logger.removeFilter(is_of_other_thread)
