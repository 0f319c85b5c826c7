"""The file with which the model of a finished run predicts."""

from __future__ import annotations

import json
import logging
from pathlib import Path

from roleml.experiments.experiment import Experiment
from roleml.runs.folder import PREDICTOR
from roleml.runs.values import plain
from roleml.shared.collections.nested import value_at
from roleml.shared.importing import importing_from
from roleml.shared.replacing import replace_text

__all__ = ["save_predictor"]

logger = logging.getLogger("roleml.simulation")

_MODEL = ("roles", "server", "coordinator", "impl", "model", "serializer_destination")
#: the errors of a model that has no `scores`, or refuses made-up samples
_OF_MODELS = (
    *(ArithmeticError, AssertionError, AttributeError, ImportError, LookupError),
    *(OSError, RuntimeError, TypeError, ValueError),
)


def save_predictor(experiment: Experiment, folder: Path) -> None:
    """Describe the model and the data of a run that has the roles of the short form, and the form itself."""
    if value_at(experiment.config, *_MODEL) is None:
        return
    from roleml.library.prediction.saved import described, fingerprint_of  # needs NumPy

    try:
        with importing_from(experiment.sources):
            description = described(experiment.config)
    except (OSError, ValueError, TypeError, ImportError) as error:  # the run itself is complete
        level = logging.WARNING if experiment.short else logging.INFO  # its actors may have other folders
        logger.log(level, "'roleml predict' cannot use this run, as its data cannot be read here: %s", error)
        return
    if description is None:
        return
    content = {**description, "short_form": plain(experiment.short)}
    try:
        with importing_from(experiment.sources):
            content["fingerprint"] = experiment.short and fingerprint_of(
                experiment.config, description, folder
            )
    except _OF_MODELS as error:
        logger.info("'roleml predict' cannot check that it gets the model of this run: %r", error)
    replace_text(folder / PREDICTOR, json.dumps(content, indent=1, default=plain) + "\n")
