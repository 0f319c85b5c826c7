"""The check that a run with `deliver_as` ends with one model, with which a site can predict."""

from __future__ import annotations

from collections.abc import Collection

from roleml.hub.common.submission import SITES_STORE_MODELS, Study
from roleml.shared.collections.nested import value_at
from roleml.shared.usage import CommandError


def require_deliverable(study: Study, weight_files: Collection[str]) -> None:
    """Raise CommandError if a study asks to deliver a model that it will not have.

    This may import the user's architecture.
    """
    if study.fleet.deliver_as is None:
        return
    predictor = study.predictor
    if value_at(study.short, "statistics") or value_at(study.short, "federated", "test_only"):
        reason = "this run trains no model"
    elif predictor is None:
        reason = "'roleml predict' cannot use this run's model, which needs 'model' and 'data' in 'federated'"
    elif predictor.get("partial") or SITES_STORE_MODELS in predictor:
        reason = "each site gets a personal model in this run, and stores that anyway"
    elif _trains_alone(study):
        reason = "each site trains alone in this run"
    elif any("/" in name for name in weight_files):
        reason = "this run's adapters need a pretrained model that is only on this machine"
    else:
        return
    raise CommandError(f"'deliver_as' needs one final model, but {reason}; remove it from 'fleet'")


def _trains_alone(study: Study) -> bool:
    """Return True if a study has the architecture `local`."""
    architecture = value_at(study.short, "federated", "architecture")
    if architecture is None:
        return False
    from roleml.library.architectures import Local, make_architecture  # needs NumPy

    return isinstance(make_architecture(architecture), Local)
