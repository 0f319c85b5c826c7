"""A site's personal model, which stays in the site's folder, where its owner can predict with it."""

from __future__ import annotations

import json
import shutil
from collections.abc import Iterable, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from roleml.library.models.elements import is_instance_by_name
from roleml.library.models.sent_weights import sent_pretrained_folder
from roleml.runs.folder import PREDICTOR
from roleml.runs.json_values import plain
from roleml.shared.collections.nested import value_at
from roleml.shared.output import tell_owner
from roleml.shared.replacing import replace_text, replacing


def keep_personal_model(roles: Iterable[Any], folder: Path, config: Mapping[str, Any], short: Any) -> None:
    """Let the trainers among a site's roles write their personal model into a folder, and never send it.

    `config` is the run's complete configuration, and `short` its short form, if it has one.
    """
    for role in roles:
        if is_instance_by_name(role, "roleml.library.trainers.base", "BaseModelMaintainer"):  # needs NumPy
            role.on_personal_model = partial(_write_model, role, folder, config, short)


def _write_model(role: Any, folder: Path, config: Mapping[str, Any], short: Any, model: Any) -> None:
    """Write the files that `federated.load` needs, and name their folder in the site's own log."""
    from roleml.experiments.short_form.earlier.stored_model import describe_configured_model  # needs NumPy
    from roleml.library.prediction.saved import OWN_PRETRAINED
    from roleml.library.recorder.model_file import write_npz

    folder.mkdir(parents=True, exist_ok=True)
    with replacing(folder / "model.npz") as draft, draft.open("wb") as file:
        write_npz(model, file)
    description = describe_configured_model(config, read=False)
    if description is not None:
        description |= {"partial": False, "short_form": plain(short)}
        pretrained = sent_pretrained_folder()
        if pretrained is not None:  # the adapters need it, and the site deletes an ended run's weights
            copy = shutil.copytree(pretrained, folder.absolute() / OWN_PRETRAINED, dirs_exist_ok=True)
            description["model"]["arguments"]["name"] = str(copy)
        replace_text(folder / PREDICTOR, json.dumps(description, indent=1, default=plain) + "\n")
        if value_at(description, "schema", "reconstructs"):
            from roleml.library.prediction.calibration import OWN, Calibration, write_calibrations

            write_calibrations(folder, {OWN: Calibration.measure(model, role.dataset().dataset.data)})
    tell_owner(f"this site's personal model is in {folder}")
