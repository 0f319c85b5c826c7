"""Functions of earlier releases, which took the facts of a training from its configuration."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.description import Description
from roleml.experiments.short_form.look import decide
from roleml.experiments.short_form.models import rehearsed_model
from roleml.experiments.short_form.plan import Plan
from roleml.experiments.short_form.trees_and_statistics import compile_tables
from roleml.library.prediction.saved import model_fingerprint, predictor_description


def described(config: Any, *, read: bool = True) -> dict[str, Any] | None:
    """Return the content of `predictor.json` for a run configuration whose roles are written out.

    Return None if the configuration saves no model, or does not read its data with RoleML's reader. `read` is
    passed to `predictor_description`.
    """
    training = Description.of_handwritten(config)
    if training.model is None or training.model.file is None or training.data is None:
        return None
    return predictor_description(training.model.element, training.data, training.method.algorithm, read=read)


def fingerprint_of(config: Any, description: Mapping[str, Any], folder: Path) -> list[float] | None:
    """Return the fingerprint of a run's saved model: numbers that show later if it was rebuilt correctly.

    Args:
        config: the run configuration, with its roles written out. If it has no model, the result is None.
        description: the content of `predictor.json`.
        folder: the folder of the run.
    """
    model = Description.of_handwritten(config).model
    if model is None:
        return None
    return model_fingerprint(model.element, description, folder)


def table_roles(plan: Plan) -> dict[str, Any]:
    """Return the key `roles` of the run configuration for federated statistics or boosted trees."""
    config = {"statistics" if plan.is_study else "federated": plan.given}
    return compile_tables(plan, decide(plan, config))[0]


def model_of(plan: Plan) -> dict[str, Any]:
    """Return the configuration that builds the model of a training."""
    return rehearsed_model(plan).element()
