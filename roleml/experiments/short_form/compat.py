"""Functions of earlier releases, which took the facts of a training from its configuration."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.description import Description
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.trees_and_statistics import compile_tables
from roleml.library.prediction.saved import model_fingerprint, predictor_description

__all__ = ["described", "fingerprint_of", "table_roles"]


def described(config: Any, *, read: bool = True) -> dict[str, Any] | None:
    """Return the content of `predictor.json` for a complete configuration: see `predictor_description`."""
    found = Description.of_handwritten(config)
    if found.model is None or found.model.file is None or found.data is None:
        return None
    return predictor_description(found.model.element, found.data, found.method.algorithm, read=read)


def fingerprint_of(config: Any, description: Mapping[str, Any], folder: Path) -> list[float] | None:
    model = Description.of_handwritten(config).model
    return None if model is None else model_fingerprint(model.element, description, folder)


def table_roles(plan: Plan) -> dict[str, Any]:
    return compile_tables(plan)[0]
