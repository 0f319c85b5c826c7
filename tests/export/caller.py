"""An application that knows only an exported file, and the comparison of its results with `predict`."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import onnx
import onnxruntime
import pandas as pd


def contract_in(file: str | Path) -> dict[str, Any]:
    return json.loads({each.key: each.value for each in onnx.load(file).metadata_props}["roleml"])


def run_file(file: str | Path, table: pd.DataFrame, ends: np.ndarray) -> dict[str, np.ndarray]:
    """Return the outputs by their roles, for the samples that end at these rows."""
    contract = contract_in(file)
    rows = ends[:, None] + np.arange(1 - contract["window"], 1) if "window" in contract else ends
    inputs = {column["name"]: _parse(column, table)[rows] for column in contract["inputs"]}
    session = onnxruntime.InferenceSession(str(file))
    results = session.run([each["name"] for each in contract["outputs"]], inputs)
    for output, result in zip(contract["outputs"], results, strict=True):
        assert result.shape == (len(ends), *output["shape"][1:])
    return {each["role"]: result for each, result in zip(contract["outputs"], results, strict=True)}


def _parse(column: dict[str, Any], table: pd.DataFrame) -> np.ndarray:
    cells = table[next(name for name in [column["name"], *column.get("aliases", [])] if name in table)]
    if column["kind"] == "category":
        return cells.fillna("").to_numpy(object)
    if column["kind"] == "date":
        return ((pd.to_datetime(cells) - pd.Timestamp("1970")) / pd.Timedelta(days=1)).to_numpy(float)
    if column["kind"] == "vector":
        return np.stack(cells)
    if column.get("unit") == "%":
        return cells.str.removesuffix("%").to_numpy(float) / 100
    return np.array([column.get("words", {}).get(cell, cell) for cell in cells], float)


def assert_file_predicts_alike(
    file: str | Path, predictor: Any, table: pd.DataFrame, starts: np.ndarray | None = None
) -> None:
    """Compare the samples that begin at the rows `starts`, or else all samples of a table."""
    onnx.checker.check_model(onnx.load(file), full_check=True)
    contract = contract_in(file)
    window = contract.get("window", 1)
    starts = np.arange(len(table) - window + 1) if starts is None else starts[starts <= len(table) - window]
    assert len(starts) >= 10
    found = run_file(file, table, starts + window - 1)
    answers = predictor.predict(table)
    assert len(answers) == len(table) - window + 1
    answers = [answers[at] for at in starts]

    if "score" in found:
        scores = np.array([answer["score"] for answer in answers])
        np.testing.assert_allclose(found["score"], scores, rtol=1e-4, atol=1e-6)
        assert contract["threshold"] == answers[0]["threshold"]
        is_clear = ~np.isclose(scores, contract["threshold"], rtol=2e-4)
        assert (found["anomaly"] == [answer["anomaly"] for answer in answers])[is_clear].all()
        return
    predictions = [answer["prediction"] for answer in answers] if "window" in contract else answers
    if "probabilities" in found:
        probabilities = predictor.predict_proba(table)[starts]
        np.testing.assert_allclose(found["probabilities"], probabilities, rtol=0, atol=1e-4)
        assert contract["classes"] == predictor.classes
    if found["prediction"].dtype == float:
        assert found["prediction"].shape == np.shape(predictions)
        scale = max(np.std(predictions), *predictor.preparation.schema.target_std, 1e-2)
        np.testing.assert_allclose(found["prediction"], predictions, rtol=0, atol=1e-4 * scale)
        return
    if found["prediction"].ndim == 2:
        decisions = [np.array(contract["classes"])[flags].tolist() for flags in found["prediction"]]
        margins = np.abs(probabilities - 0.5).min(axis=1)
    else:
        decisions = found["prediction"].tolist()
        margins = np.diff(np.sort(probabilities)[:, -2:]).ravel()
    clear = np.flatnonzero(margins > 2e-4)
    assert [decisions[at] for at in clear] == [predictions[at] for at in clear]
