"""The model in the folder of a run: the file of its weights, and the description with which it predicts.

The weights are written by the `serializer` of the element `model`, when its role stops. A short form always
has one. Trackers, the hub and the demo add one with `saved_in`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.description import WRITE_NPZ
from roleml.library.conductor.helpers import unescaped
from roleml.runs.folder import PREDICTOR
from roleml.runs.json_values import plain
from roleml.runs.settings import replaced, settings
from roleml.shared.importing import importing_from
from roleml.shared.replacing import replace_text

__all__ = ["describe_model", "save_predictor", "saved_in", "with_model_files"]

logger = logging.getLogger("roleml.simulation")

#: the errors of a model that has no `scores`, or refuses made-up samples
_OF_MODELS = (
    *(ArithmeticError, AssertionError, AttributeError, ImportError, LookupError),
    *(OSError, RuntimeError, TypeError, ValueError),
)


def saved_in(folder: Path, element: str | Mapping[str, Any]) -> dict[str, Any]:
    """Return the configuration of an element `model` that is saved in a folder, as `model.npz`.

    An element that is only a name is imported, to tell a class from a function.
    """
    keys = {"serializer_mode": "binary", "serializer_destination": str(folder / "model.npz")}
    return {**replaced(element, ("serializer",), WRITE_NPZ), **keys}


def with_model_files(
    experiment: Experiment, folder: Path, shared: Collection[str]
) -> tuple[Experiment, list[Path]]:
    """Return the files that elements are saved to. Without any, let the model of the server be saved.

    The server is the first role with a model that is not among the `shared` roles of several actors.
    """
    known, workdir = list(settings(experiment.config)), experiment.actor.get("workdir") or ""
    files = [each.value for each in known if each.path[-1] == "serializer_destination" and each.value]
    models = [each for each in known if each.path[-2:] == ("impl", "model") and each.path[-3] not in shared]
    if not files and models and isinstance(element := models[0].value, str | Mapping):
        folder = experiment.verbatim(models[0].path, folder)
        if isinstance(element, Mapping) and "serializer" in element:
            element = {**element, "serializer_destination": str(folder / "model.saved")}
        else:
            with importing_from(experiment.sources):
                element = saved_in(folder, element)
        files = [element["serializer_destination"]]
        experiment = experiment.with_config(replaced(experiment.config, models[0].path, element))
    return experiment, [Path(workdir, file).absolute() for file in unescaped(files)]


def describe_model(experiment: Experiment, *, read: bool = True) -> dict[str, Any] | None:
    """Describe the model and the data of an experiment that has the roles of the short form.

    Without `read`, the data are not read, so they are only described if they have the option `schema`.
    """
    found = experiment.description
    if found.model is None or found.model.file is None or found.data is None:
        return None
    from roleml.library.prediction.saved import predictor_description  # needs NumPy

    try:
        with importing_from(experiment.sources):
            return predictor_description(found.model.element, found.data, found.method.algorithm, read=read)
    except (OSError, ValueError, TypeError, ImportError) as error:  # the run itself is complete
        level = logging.WARNING if experiment.short else logging.INFO  # its actors may have other folders
        logger.log(level, "'roleml predict' cannot use this run, as its data cannot be read here: %s", error)
        return None


def save_predictor(
    experiment: Experiment, folder: Path, description: Mapping[str, Any] | None = None
) -> None:
    """Write the description of a run's model, with its short form and the fingerprint of its weights."""
    if (description := description or describe_model(experiment)) is None:
        return
    from roleml.library.prediction.saved import model_fingerprint  # needs NumPy

    content = {**description, "short_form": plain(experiment.short)}
    if experiment.description.changes_test:
        content["test_checksum"] = "mixed"  # no later run has this one
    try:
        with importing_from(experiment.sources):
            model = experiment.description.model if experiment.short else None
            content["fingerprint"] = model and model_fingerprint(model.element, description, folder)
    except _OF_MODELS as error:
        logger.info("'roleml predict' cannot check that it gets the model of this run: %r", error)
    replace_text(folder / PREDICTOR, json.dumps(content, indent=1, default=plain) + "\n")
