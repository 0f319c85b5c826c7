"""The parts of a submission with which its sites test the model in use beside the new one.

They are two further elements of each site's trainer, so all rules of a site apply to them.
"""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.hub.at_user.delivered_model import DeliveredModel
from roleml.hub.common.gate import ComparedModel, Gate
from roleml.hub.common.signatures import sign
from roleml.hub.common.submission import Study, Submission, name_of_weights
from roleml.library.data.common.options import OF_FILES
from roleml.library.data.common.schema import Schema
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.common.time_steps import canonical_step
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.frameworks.table import ModelChoice
from roleml.library.prediction.model_in_use import EARLIER_CODE, ModelInUse
from roleml.library.prediction.saved import needs_model, refuse_own_transforms, stored_data_options
from roleml.runs.config_reader import element_of
from roleml.shared.collections.nested import value_at
from roleml.shared.named import UNSAVED

#: the stored options of data that describe today's files and batches, and not a model's preprocessing
_OF_THE_RUN = {*OF_FILES, "batch_size", "anomaly_quantile", "calibrate", "by", "latest"}
_OF_THE_RUN -= {"rename", "missing", "valid"}
#: the keys of a schema that describe the labels
_OF_LABELS = ("task", "classes", "target")


def with_comparison(submission: Submission, in_use: DeliveredModel, key_file: Path | None) -> Submission:
    """Return a submission whose sites also test the model in use, or which says why they cannot."""
    study = submission.study
    compared = ComparedModel(in_use.offer.number, in_use.offer.checksum)
    earlier = in_use.submission
    is_own = key_file is not None and sign(earlier.content, key_file) == earlier.signature
    # The hub could invent a model in use. So a signature never covers code that the user has not signed.
    may_name_code = is_own or key_file is None
    is_required = Gate.of(study.fleet).not_worse
    if key_file is None and earlier.signature and not is_required:
        may_name_code = False  # the sites would refuse the whole run for that code
    obstacle = _other_task(study, in_use) or _other_code(study, in_use, may_name_code=may_name_code)
    if obstacle:
        study = replace(study, in_use=replace(compared, obstacle=obstacle))
        return Submission.of(study, key_file, submission.weights)

    weights_name = name_of_weights([in_use.weights]) + Path(in_use.weights_file).suffix
    code = needs_model(in_use.description)
    files = dict(study.files)
    if code is not None and (UNSAVED in code or not may_name_code):
        code = _code_of_model(study)
    elif code is not None and is_own:
        files |= _changed_modules(earlier.study, study)
    elements = {"model_in_use": _model_element(in_use.description, weights_name, code, is_required)}
    reading = _reading_of_model(in_use.description, _test_reading(study))
    if reading != _test_reading(study):
        elements["dataset_in_use"] = {"constructor": "data", "constructor_args": {**reading, "part": "all"}}
    study = replace(
        study,
        in_use=replace(compared, may_know_test_set=may_know_test_set(earlier.study, study)),
        in_use_elements=elements,
        files=files,
    )
    submission = Submission.of(study, key_file, {**submission.weights, weights_name: in_use.weights})
    submission.check_size()
    return submission


def may_know_test_set(earlier: Study, study: Study) -> bool:
    """Return True if the model of an `earlier` run may have trained on the test set of a later one.

    That is ruled out if both have separate test data, or if both split by time and the cut does not recede.
    It may recede if the later run takes more of the `latest` readings, or counts other steps.
    """
    before = _site_reading(earlier, "dataset")
    now = _site_reading(study, "dataset")
    test = now.get("test", 0.2)
    if isinstance(test, str):
        return test == before.get("source")
    if now.get("latest", math.inf) > before.get("latest", math.inf):
        return True
    if canonical_step(now.get("resample")) != canonical_step(before.get("resample")):
        return True
    shares = [before.get("test", 0.2), before.get("validation", 0.1)]
    held_out = sum(share for share in shares if isinstance(share, int | float))
    return not (_is_split_by_time(before) and _is_split_by_time(now) and test <= held_out)


def _is_split_by_time(reading: Mapping[str, Any]) -> bool:
    return not reading.get("group") if reading.get("window") else bool(reading.get("time_column"))


def _site_trainer(study: Study) -> Any:
    """Return the configuration of a site's trainer, or None if the run has other roles."""
    configs = study.configs_for("site", {}).values()
    return next((config["roles"].get("trainer") for config in configs), None)


def _site_reading(study: Study, element: str) -> dict[str, Any]:
    return dict(element_of(_site_trainer(study), element, "constructor_args") or {})


def _test_reading(study: Study) -> dict[str, Any]:
    return _site_reading(study, "dataset_test")


def _other_task(study: Study, in_use: DeliveredModel) -> str:
    """Return how the model in use solves another problem than the new one, or an empty text."""
    description = in_use.description
    if "schema" not in description:
        return "the sites cannot test boosted trees beside another model"
    if not ModelChoice(description["model"]["class"], description["model"]["arguments"]).predicts_labels:
        return "that model has no prediction for each label"
    old = Schema.of(description["schema"])
    reading = _test_reading(study)
    new = Schema.of(reading["schema"])
    if old.reconstructs != new.reconstructs:
        return "only one of them has learnt without labels"
    if old.reconstructs and (_input_names(old), old.window) != (_input_names(new), new.window):
        return "that model reconstructs other columns, or windows of another length"
    if (description["options"].get("calibrate") == "series") != (reading.get("calibrate") == "series"):
        return "only one of them has 'calibrate: series', so their errors have other scales"
    if list(map(key_of, old.target)) != list(map(key_of, new.target)):
        return f"that model predicts {some(old.target) or 'other labels'}"
    if old.task != new.task:
        return f"that model has learnt {old.task}, not {new.task}"
    if old.resample != new.resample:
        steps = [f"'resample: {each.resample}'" if each.resample else "no 'resample'" for each in (old, new)]
        return f"that model has {steps[0]}, and the new one has {steps[1]}"
    if old.horizon != new.horizon:
        return f"that model has the horizon {old.horizon}, not {new.horizon}"
    if old.task == "multilabel" and old.classes != new.classes:
        return "that model has other labels"
    return ""


def _input_names(schema: Schema) -> set[str]:
    return {key_of(column.name) for column in schema.inputs}


def _other_code(study: Study, in_use: DeliveredModel, *, may_name_code: bool) -> str:
    """Return why the sites cannot get the code that the model in use needs, or an empty text."""
    description = in_use.description
    reader = ("federated", "reader")
    if value_at(description["short_form"], *reader) != value_at(study.short, *reader):
        return "that model has another 'reader'"
    transforms = stored_data_options(description["options"]).get("transforms")
    if transforms != stored_data_options(_test_reading(study)).get("transforms"):
        try:
            refuse_own_transforms(transforms)
        except MissingCodeError:
            return "that model has other 'transforms' of your own"
    code = needs_model(description)
    wrapper = description["model"]["class"]
    if code is None and (may_name_code or wrapper != "pretrained"):
        return ""
    if code is not None and may_name_code and UNSAVED not in code:
        return ""
    # The new model's code may build it too. The sites then check its fingerprint.
    if (
        code is not None
        and description["fingerprint"]
        and value_at(study.predictor, "model", "class") == wrapper
    ):
        return ""
    return "that model needs a Python object, or code that was not signed with this run's key"


def _code_of_model(study: Study) -> str:
    """Return the name under which a site imports the class, function or object of a run's own model."""
    model = ModelChoice.of_handwritten(element_of(_site_trainer(study), "model"))
    return str(model.arguments.get(model.framework.model_key) or model.wrapper)


def _changed_modules(earlier: Study, study: Study) -> dict[str, bytes]:
    """Return the files of an earlier run below `EARLIER_CODE`, or none if the new run has the same ones."""
    files = {path: code for path, code in earlier.files.items() if not path.startswith(f"{EARLIER_CODE}/")}
    if files.items() <= study.files.items():
        return {}
    return {f"{EARLIER_CODE}/{path}": code for path, code in files.items()}


def _model_element(
    description: Mapping[str, Any], weights: str, code: str | None, is_required: bool
) -> dict[str, Any]:
    """Return the configuration of a `ModelInUse`."""
    has_started_from_run = bool(value_at(description, "short_form", "federated", "start_from"))
    building = {
        **{key: description[key] for key in ("format", "model", "of_files", "fingerprint")},
        "options": {"normalize": description["options"].get("normalize")},
        "short_form": {"federated": {"start_from": has_started_from_run}},
    }
    arguments = {"weights": weights, "description": building, "schema": description["schema"]}
    arguments["is_required"] = is_required
    if code is not None:
        arguments["code"] = {"class": code}
    return {"class": f"{ModelInUse.__module__}.{ModelInUse.__name__}", "constructor_args": arguments}


def _reading_of_model(description: Mapping[str, Any], reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options that read a new run's data and labels with the preprocessing of a stored model."""
    own = stored_data_options(description["options"])
    replaced = {*own, *stored_data_options(reading)} - _OF_THE_RUN
    if own.get("window") != reading.get("window"):
        replaced.add("stride")
    if not own.get("window"):
        replaced.add("latest")  # it needs windows, so this model's reading has all rows
    ordering = {"group", "time_column"}  # without windows, these only split the rows
    replaced = replaced | ordering if own.get("window") else replaced - ordering
    options = {name: value for name, value in reading.items() if name not in replaced}
    options |= {name: value for name, value in own.items() if name in replaced}
    labels = {key: reading["schema"][key] for key in _OF_LABELS if key in reading["schema"]}
    return {**options, "schema": {**description["schema"], **labels}}
