"""The model in the folder of a run: the file of its weights, and the description with which it predicts.

The weights are written by the `serializer` of the element `model`, when its role stops. A short form always
has one. Trackers, the hub and the demo add one with `saved_in`.
"""

from __future__ import annotations

import json
import logging
from collections.abc import Collection, Mapping
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.experiments.experiment import Experiment
from roleml.experiments.short_form.choices.tree_options import uses_columns
from roleml.experiments.short_form.compiling.description import WRITE_NPZ
from roleml.library.conductor.helpers import unescaped
from roleml.library.data.common.options import EARLIER_SPLITS
from roleml.runs.config_reader import has_noise
from roleml.runs.folder import PREDICTOR
from roleml.runs.json_values import plain
from roleml.runs.settings import replaced, settings
from roleml.shared.importing import importing_from
from roleml.shared.replacing import replace_text

if TYPE_CHECKING:
    from roleml.library.data.known_rows import KnownRows

logger = logging.getLogger("roleml.simulation")

#: the errors of a model that has no `scores`, or refuses made-up samples
_MODEL_ERRORS = (
    *(ArithmeticError, AssertionError, AttributeError, ImportError, LookupError),
    *(OSError, RuntimeError, TypeError, ValueError),
)


def saved_in(folder: Path, element: str | Mapping[str, Any]) -> dict[str, Any]:
    """Return a model's configuration, `element`, with a serializer that writes `model.npz` into `folder`.

    An element that is only a name is imported, to tell a class from a function.
    """
    keys = {"serializer_mode": "binary", "serializer_destination": str(folder / "model.npz")}
    return {**replaced(element, ("serializer",), WRITE_NPZ), **keys}


def with_model_files(
    experiment: Experiment, folder: Path, shared: Collection[str]
) -> tuple[Experiment, list[Path]]:
    """Make sure that an experiment saves a model. Return the experiment, and the files that it will save.

    If no role saves anything, the server's model is saved in `folder`. The server is the first role with a
    model whose name is not in `shared`, the roles that several actors have.
    """
    all_settings = list(settings(experiment.config))
    workdir = experiment.actor.get("workdir") or ""
    files = [
        setting.value
        for setting in all_settings
        if setting.path[-1] == "serializer_destination" and setting.value
    ]
    models = [
        setting
        for setting in all_settings
        if setting.path[-2:] == ("impl", "model") and setting.path[-3] not in shared
    ]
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
    """Return the content of `predictor.json`: how to rebuild the run's model and preprocess new samples.

    Return None if the run saves no model, or if its data are unknown or cannot be read here.

    Without `read`, the data are not read, so they are only described if they have the option `schema`.
    """
    training = experiment.description
    if training.model is None or training.model.file is None or training.data is None:
        return None
    from roleml.library.prediction.saved import predictor_description  # needs NumPy

    try:
        with importing_from(experiment.sources):
            return predictor_description(
                training.model.element, training.data, training.method.algorithm, read=read
            )
    except (OSError, ValueError, TypeError, ImportError) as error:  # the run itself is complete
        # its actors may have other folders
        if experiment.short:
            level = logging.WARNING
        else:
            level = logging.INFO
        logger.log(level, "'roleml predict' cannot use this run, as its data cannot be read here: %s", error)
        return None


def rows_known_after(experiment: Experiment) -> KnownRows | None:
    """Return the rows that the model of a simulation will know, for a later run with `start_from`.

    Return None if no run can start from it, or if it has differential privacy, which hashes would break.
    """
    short = experiment.short or {}
    options = short.get("federated")
    training = experiment.description
    if not options or options.get("test_only") or uses_columns(short) or training.data is None:
        return None
    if has_noise(options) or experiment.overridden_roles:
        return None
    from roleml.library.data.data import read_configured  # needs NumPy
    from roleml.library.data.earlier_splits import known_rows_of

    data = read_configured(training.data)
    earlier = training.data.get(EARLIER_SPLITS)
    return known_rows_of(data, earlier, is_first=not options.get("start_from"))


def save_predictor(
    experiment: Experiment, folder: Path, description: Mapping[str, Any] | None = None
) -> None:
    """Write `predictor.json` into a run's folder, so that `roleml predict` can use the saved model.

    It has `description`, by default that of `describe_model`, the user's options, and a fingerprint of the
    model. Nothing is written if the model cannot be described.
    """
    description = description or describe_model(experiment)
    if description is None:
        return
    from roleml.library.prediction.saved import model_fingerprint  # needs NumPy

    content = {**description, "short_form": plain(experiment.short)}
    if experiment.description.changes_test:
        content["test_checksum"] = "mixed"  # no later run has this one
    try:
        with importing_from(experiment.sources):
            model = None
            if experiment.short:
                model = experiment.description.model
            content["fingerprint"] = model and model_fingerprint(model.element, description, folder)
    except _MODEL_ERRORS as error:
        logger.info("'roleml predict' cannot check that it gets the model of this run: %r", error)
    replace_text(folder / PREDICTOR, json.dumps(content, indent=1, default=plain) + "\n")


def describe_unfinished_model(experiment: Experiment, folder: Path) -> None:
    """Write `predictor.json` for a run that was interrupted or has failed, if its folder has a model."""
    if not any(folder.glob("model.*")):
        return
    try:
        save_predictor(experiment, folder)
    except OSError as error:  # it must not hide the reason for the run's end
        logger.info("'roleml predict' cannot use this run: %s", error)
