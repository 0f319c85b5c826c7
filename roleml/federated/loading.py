"""`federated.load`: the model of a finished run, ready for new samples."""

from __future__ import annotations

import hashlib
import json
import logging
import math
import os
from collections.abc import Mapping
from numbers import Real
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.earlier.stored_model import describe_configured_model
from roleml.library.data.common.strings import key_of, some
from roleml.library.models.files import model_file
from roleml.library.prediction.calibration import OWN, Calibration, read_calibrations
from roleml.library.prediction.client_weights import clients_file, read_client_weights
from roleml.library.prediction.ended_alarms import recently_ended_alarms
from roleml.library.prediction.predictor import Predictor
from roleml.library.prediction.saved import needs_model, predictor_of, with_own_pretrained
from roleml.library.trees.forest import Forest
from roleml.runs.finding import find_folder, runs_in
from roleml.runs.folder import CONFIG, PREDICTOR
from roleml.runs.newest_model import TRUSTED_CODE, check_delivered_path, newest_model_in
from roleml.runs.notes import RunNotes
from roleml.runs.run import Run
from roleml.shared.collections.nested import value_at
from roleml.shared.importing import as_definition, importing_from
from roleml.shared.named import UNSAVED
from roleml.shared.paths import exists, is_dir, is_file
from roleml.shared.usage import CommandError, reading
from roleml.shared.yaml_files import load_yaml

logger = logging.getLogger("roleml.federated")


def load(
    run: str | os.PathLike[str],
    model: Any = None,
    *,
    model_args: Mapping[str, Any] | None = None,
    device: object = None,
    client: str | None = None,
    trust_code: bool = False,
    reference: Any = None,
    threshold: float | None = None,
    **options: Any,
) -> Predictor:
    """Return the model of a run, which prepares new samples as the training did.

    A run that was interrupted or has failed gives the model that it had then, with a warning.
    The training data are not needed. The run is not unpickled, and no code runs that only it names.

    Args:
        run: the folder of the run, its id, or `last`. At a site, `delivered/USER/NAME` stands for the
            newest delivered model with that name.
        model: your own model, as you passed it to `train`. It is not needed for `mlp`, trees, a single
            estimator of scikit-learn, or a pretrained model by name.
        model_args: those arguments of the model that are Python objects. The others are saved.
        device: the device that predicts, such as "cuda" or a `torch.device`. By default, that of `model`.
        client: the name of a simulated client, such as "north" or "client1", to get its own model. The
            clients of `fedbn`, `ditto`, `gossip` and `local` have one. Without labels, each client has its
            own scales and threshold.
        trust_code: import `model` and `reader` from the modules beside a delivered model. A site only
            stores those that it trusts. Never set this for a folder that somebody else has given you.
        reference: for a model without labels, rows of a device's normal operation, from which it gets its
            scales and its threshold. A site has measured these for a delivered model. After
            `calibrate: series`, it only needs the series that were never calibrated.
        threshold: the anomaly score above which a sample is flagged, in place of the measured one.
        options: your own `transforms` and `reader`; and `delimiter`, `sheet` and the like, if new tables
            differ.

    Raises:
        CommandError: there is no such run, or it has no model that predicts.
        ValueError: the run needs `model` or other code, or the model is not that of the run.
    """
    check_delivered_path(Path(run))
    folder = newest_model_in(find_folder(run))
    if is_file(folder):  # the model
        folder = folder.parent
    description, model_folder = _find_last_complete_model(folder)
    reconstructs = bool(value_at(description, "schema", "reconstructs"))
    if threshold is not None:
        _check_threshold(threshold, reconstructs=reconstructs)
    weights = None
    if client is not None and (clients_file(model_folder) or not reconstructs):
        notes = RunNotes.read(folder)
        weights = read_client_weights(model_folder, str(client), notes.clients, notes.numbers)
    may_name_user_code = isinstance(model, str) or "transforms" in options
    import_folders = [Path.cwd()] if may_name_user_code else []
    if trust_code:
        import_folders.insert(0, _trusted_code_in(folder))
    with importing_from(import_folders):
        if trust_code:
            model = _import_stored_name(needs_model(description)) if model is None else model
            reader = value_at(description, "short_form", "federated", "reader")
            if reader and "reader" not in options:
                options["reader"] = _import_stored_name(reader)
        predictor = predictor_of(
            model_folder, description, model, model_args, device=device, client_weights=weights, **options
        )
    if options.get("valid"):
        _warn_of_unused_ranges(predictor, options["valid"])
    calibrates_series = value_at(description, "options", "calibrate") == "series"
    if reconstructs and (reference is None or calibrates_series):
        predictor.calibrations = calibrations_in(folder, None if client is None else str(client))
    if reference is not None:
        predictor.calibrate(reference)
    elif reconstructs and threshold is None:
        predictor._ended_alarms = recently_ended_alarms(folder)
    predictor.threshold = threshold
    predictor._origin = origin_of(predictor, folder, model_folder, client)
    return predictor


def origin_of(
    predictor: Predictor, folder: Path, model_folder: Path, client: object = None
) -> dict[str, str]:
    """Return the name of a run and the SHA-256 of its weights, if its model is on a table.

    An export cannot read them later, since the run may have been continued or deleted by then.
    """
    schema = None if predictor.preparation is None else predictor.preparation.schema
    if schema is None or not (schema.inputs and schema.shape):
        return {}
    try:
        weights_file = model_file(model_folder)
    except FileNotFoundError:  # such as that of trees, which cannot be exported
        return {}
    try:
        name = Run.read(folder).id
    except CommandError:  # a delivered model has its run's number in the name of its folder
        name = folder.resolve().name
    checksum = hashlib.sha256()
    with weights_file.open("rb") as weights:
        while block := weights.read(2**20):
            checksum.update(block)
    return {"run": name, "checksum": checksum.hexdigest(), "client": "" if client is None else str(client)}


def _warn_of_unused_ranges(predictor: Predictor, ranges: Mapping[str, Any]) -> None:
    """Warn of a mistyped column in `valid`, since these ranges replace all of the run's."""
    if predictor.preparation is not None:
        schema = predictor.preparation.schema
        used = [*schema.target, *(column.name for column in schema.inputs)]
    elif isinstance(predictor.model, Forest):
        used = [predictor.model.problem.target, *predictor.model.problem.inputs]
    else:
        return
    known = set(map(key_of, used))
    unused = [name for name in ranges if key_of(name) not in known]
    if unused:
        text = "'valid' replaces all of the run's ranges, but names %s, which the model does not use"
        logger.warning(text, some(map(repr, unused)))


def _check_threshold(threshold: object, *, reconstructs: bool) -> None:
    if not reconstructs:
        raise ValueError("'threshold' is for a model that was trained without labels; remove it")
    if not isinstance(threshold, Real) or not 0 <= float(threshold) < math.inf:
        raise ValueError(f"'threshold' is {threshold!r}; write an anomaly score, which is 0 or more")


def calibrations_in(folder: Path, client: str | None = None) -> dict[str, Calibration]:
    """Return the calibration of one client of a run, or else all that belong to its shared model.

    Raises:
        ValueError: the run has no such client.
    """
    stored = read_calibrations(folder)
    if client is None:
        return {name: each for name, each in stored.items() if not each.is_personal}
    name = client if client in stored else RunNotes.read(folder).name_of(client)
    if name not in stored:
        others = some(name for name in stored if name != OWN) or "none"
        raise ValueError(
            f"the run in {folder} has no scales for the client {client!r}; it has scales for {others}"
        )
    return {name: stored[name]}


def _trusted_code_in(folder: Path) -> Path:
    """Return the folder with the modules of a delivered model. Raises CommandError if it has none."""
    if not is_dir(folder / TRUSTED_CODE):
        raise CommandError(
            f"{folder} has no code to trust; a site stores it only with the delivered model of a signed run "
            "that it trusts"
        )
    return (folder / TRUSTED_CODE).absolute()


def _import_stored_name(name: str | None) -> Any:
    """Return the class or function with a stored name, or None for the name of an object."""
    return None if name is None or UNSAVED in name else as_definition(name)


def _find_last_complete_model(folder: Path) -> tuple[dict[str, Any], Path]:
    """Return the content of a run's `predictor.json`, and the folder that has its model file.

    If a complete run was resumed and has not completed again, use the backup of its earlier model, and log a
    warning.
    """
    try:
        run = Run.read(folder)
    except CommandError:  # the model and its description are enough
        return description_in(folder), folder
    earlier = run.earlier_files
    if run.state == "complete" or earlier is None:
        description = description_in(folder)
        if run.state != "complete":
            logger.warning(
                "the run in %s is not complete, but %s; its model may be untested, or even untrained",
                folder,
                run.state,
            )
        return description, folder
    backup = folder / earlier.name  # it exists during the continuation, and after a kill
    description = description_in(backup if exists(backup / PREDICTOR) else folder)
    text = (
        "the continuation of %s is not complete, but %s; this is the model with which it was complete before"
    )
    logger.warning(text, folder, run.state)
    if any(backup.glob("model.*")):
        return description, backup
    return description, folder


def description_in(folder: Path) -> dict[str, Any]:
    """Read a run's `predictor.json`, which says how to rebuild the model and preprocess new samples.

    Without that file, derive the same dictionary from the run's configuration.

    Raises:
        CommandError: the file is damaged, or it is missing and cannot be derived.
    """
    file = folder / PREDICTOR
    if exists(file):
        try:
            description = dict(json.loads(file.read_bytes()))
        except (TypeError, ValueError) as error:
            raise CommandError(f"{file} cannot be read: {error}") from error
        if not description.keys() >= {"model", "options"}:
            raise CommandError(f"{file} cannot be read: it does not describe a model")
        return with_own_pretrained(description, folder)
    run = Run.read(folder)
    has_weights = any(folder.glob("model.*"))
    from_config = None
    if (has_weights or run.state == "complete") and exists(folder / CONFIG):
        with reading(folder / CONFIG):  # a run at a hub has its schema there
            from_config = describe_configured_model(load_yaml(folder / CONFIG), read=False)
    if from_config is None and run.state != "complete":
        reason = f" ({run.reason.splitlines()[0]})" if run.reason else ""
        advice = _usable_run_hint()
        if has_weights:
            advice = f"; it has weights but no {PREDICTOR}, so pass it to a new run as 'start_from'"
        elif run.state == "interrupted" and run.details.get("checkpoint"):
            advice = "; it saved no model, so continue it from its checkpoints with 'resume'"
        raise CommandError(f"the run in {folder} is not complete, but {run.state}{reason}{advice}")
    if from_config is None:
        raise CommandError(
            f"the run in {folder} has no {PREDICTOR}; only a training run with 'model' and 'data' can predict"
            f"{_usable_run_hint()}"
        )
    return from_config


def _usable_run_hint() -> str:
    """Return a suffix for an error message that names the newest run with a model, or says to train one."""
    runs = [run for run in runs_in() if run.state == "complete" and exists(run.folder / PREDICTOR)]
    if runs:
        return f"; the last run with a model is {runs[-1].folder}"
    return "; train a model first"
