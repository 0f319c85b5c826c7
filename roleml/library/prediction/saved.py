"""The description of a model and its data in the folder of a run, and the `Predictor` that is made from it.

The folder may come from a stranger. So a name in it is never imported, except for those of RoleML's models
and of scikit-learn's linear models and perceptrons. The caller has to pass all other code.
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping, Set
from contextlib import suppress
from pathlib import Path
from typing import Any

from roleml.library.algorithms import ALGORITHMS, make_algorithm
from roleml.library.data.common.decisions import decisions_from_text
from roleml.library.data.common.guesses import GUESSES, guesses_for
from roleml.library.data.common.options import (
    LOG_OPTIONS,
    NEW_DATA,
    OF_FILES,
    STORED_DECISIONS,
    DataOptions,
    check_valid_ranges,
    log_options_in_use,
)
from roleml.library.data.common.sample_values import is_array_of_values
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import read_configured
from roleml.library.data.preparation import Preparation
from roleml.library.data.series.usual_steps import UsualSteps
from roleml.library.data.series_data import SeriesData
from roleml.library.data.tables.far_values import ColumnScales, column_scales
from roleml.library.frameworks.stored_code import MissingCodeError
from roleml.library.frameworks.table import ModelChoice, framework_of
from roleml.library.models.device_facts import device_of_module
from roleml.library.models.elements import build_model
from roleml.library.models.files import load_params, model_file, read_params, set_saved_params
from roleml.library.models.frozen import first_frozen_values, frozen_weights_of
from roleml.library.prediction.fingerprint import fingerprint, matches
from roleml.library.prediction.predictor import Predictor
from roleml.library.trees.forest import Forest
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import UNSAVED, as_plain
from roleml.shared.paths import is_dir
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean

Config = dict[str, Any]

FORMAT = 1
#: the file of boosted trees
MODEL_FILE = "model.json"
#: the subfolder in which a site's personal model has the pretrained model that its adapters need
OWN_PRETRAINED = "pretrained"
_OF_DATA = (
    *NEW_DATA,
    *"columns text files size grey pixel_range scale_pixels normalize batch_size raw".split(),
    *("window", "horizon", "anomaly_quantile", "calibrate"),
)


def predictor_description(
    element: Mapping[str, Any], reading: Mapping[str, Any], algorithm: Any = None, *, read: bool = True
) -> Config | None:
    """Describe a model and its data, in the types of JSON. Return None if the model has no class.

    Args:
        element: the configuration of the model.
        reading: the `source` of the data, and their options.
        read: False if the data are elsewhere, as on sites. Then `reading` needs a `schema`.
    """
    if not element.get("class"):
        return None
    given = dict(reading)
    found = {"format": FORMAT, "model": _described_model(element)}
    with suppress(OSError, ValueError):  # with a schema, and for trees, the data may be elsewhere
        if read:
            data = read_configured(given)
            found |= {"styles": styles} if (styles := data.preparation.styles) else {}
            if element["class"] == "trees":  # they have no schema
                found["column_scales"] = column_scales(data.schema.inputs)
            else:
                found["test_checksum"] = data.test_checksum
            if isinstance(data, SeriesData):
                found |= _series_facts(data)
    if element["class"] == "trees":
        return {**found, "options": stored_data_options(given)}
    found[GUESSES] = list(with_stored_decisions(given).get(GUESSES, guesses_for(given)))
    if read or (value_at(algorithm, "type") or algorithm) in tuple(ALGORITHMS):  # no import for a folder
        found["partial"] = make_algorithm(algorithm).partial is True
    if given.get("schema"):
        schema, side = Schema.of(given["schema"]), given.get("size", DataOptions.size)
        of_files = len(schema.shape) == 3 and (bool(given.get("transforms")) or schema.shape[1] == side)
        of_files = of_files and not given.get("reader")
        if read and schema.window:  # the data have told which column has the times
            with suppress(OSError, ValueError):
                given["time_column"] = read_configured(given).preparation.options.time_column
    elif read:
        preparation = read_configured(given).preparation
        given, schema, of_files = vars(preparation.options), preparation.schema, preparation.of_files
    else:
        return None
    if not schema.classes:
        found["keeps_shares"] = True
    if schema.reconstructs and schema.resample is not None:
        found["whole_steps_only"] = True
    if given.get("threshold_without_anomalies"):
        found["marks_column"] = given["anomalies"]
    return {**found, "options": stored_data_options(given), "schema": schema.to_dict(), "of_files": of_files}


def _series_facts(data: SeriesData) -> Config:
    """Describe the steps of the series for `predict`, and their training rows for a later `start_from`."""
    facts: Config = {}
    if data.beginning:
        facts["beginning"] = data.beginning
        facts["trained_until"] = {name: last for name, (_, last) in data.times_of_split("train").items()}
    if data.usual_steps:
        facts["step"] = data.usual_steps._asdict()
    return facts


def model_fingerprint(
    element: Mapping[str, Any], description: Mapping[str, Any], folder: Path
) -> list[float] | None:
    """Return the fingerprint of a run's model, if a caller has to build it again.

    Raises:
        Exception: the model cannot be made here, or refuses made-up samples.
    """
    saved = ModelChoice(description["model"]["class"], description["model"]["arguments"])
    if not needs_model(description) or not saved.framework.is_built_for_checks:
        return None
    if saved.findings.get("raw") or not saved.predicts_labels:  # there are no scores for made-up samples
        return None
    model = build_model(element)
    load_params(model, model_file(folder))
    preparation = _preparation(description, {"transforms": None})
    return fingerprint(model, preparation, whole=_takes_whole_numbers(description))


def _preparation(description: Mapping[str, Any], options: Mapping[str, Any]) -> Preparation:
    styles = description.get("styles", {})
    reading = DataOptions(**(stored_data_options(description["options"]) | dict(options)))
    reader = str(value_at(description, "short_form", "federated", "reader") or "")
    steps = UsualSteps(**description["step"]) if "step" in description else None
    schema = Schema.of(description["schema"])
    marks_column = description.get("marks_column")
    whole_steps_only = description.get("whole_steps_only", False)
    return Preparation(
        schema, reading, description["of_files"], styles, reader, steps, marks_column, whole_steps_only
    )


def _takes_whole_numbers(description: Mapping[str, Any]) -> bool:
    return bool(description["model"]["arguments"].get("dtype") == "int64")


def stored_data_options(given: Mapping[str, Any]) -> Config:
    """Return the data options that a run stores with its model, since new samples need them too."""
    options = {key: given[key] for key in _OF_DATA if given.get(key) is not None and key not in LOG_OPTIONS}
    options |= log_options_in_use(given)
    telling_apart = ["by", "group", "series", "time_column"] if given.get("window") else []
    if given.get("reconstruct") or given.get("anomalies"):
        options["reconstruct"] = True
        telling_apart.append("by")
    for key in telling_apart:
        if isinstance(given.get(key), str | bool) and not is_array_of_values(given[key]):
            options[key] = given[key]
    if given.get("window") and given.get("ignore") and not given.get("time_column"):
        options["ignore"] = given["ignore"]  # else a column of dates among these would order new rows
    if isinstance(options.get("transforms"), Mapping):
        options["transforms"] = options["transforms"].get("test")
    return dict(as_plain(options))


def stored_column_scales(description: Mapping[str, Any]) -> ColumnScales:
    """Return the means and deviations of the columns on which a stored model was trained, where known."""
    if "schema" in description:
        return column_scales(Schema.of(description["schema"]).inputs)
    return dict(description.get("column_scales", {}))


def _described_model(element: Mapping[str, Any]) -> Config:
    model = ModelChoice.of_handwritten(element)
    return {"class": as_plain(model.wrapper), **model.framework.store(as_plain(model.arguments))}


def with_stored_decisions(reading: Mapping[str, Any]) -> Config:
    """Return the arguments of `read`, overruled by the decisions that a resumed run has stored in them."""
    decisions = decisions_from_text(reading[STORED_DECISIONS]) if STORED_DECISIONS in reading else {}
    return {**reading, **decisions}


def with_own_pretrained(description: Config, folder: Path) -> Config:
    """Return a description that names the present place of the pretrained model in its `folder`, if any."""
    name = value_at(description, "model", "arguments", "name")
    if Path(str(name)).name == OWN_PRETRAINED and is_dir(folder / OWN_PRETRAINED):
        description["model"]["arguments"]["name"] = str(folder.absolute() / OWN_PRETRAINED)
    return description


def needs_model(description: Mapping[str, Any]) -> str | None:
    """Return the name of the model, if it is code that the caller has to pass."""
    return framework_of(description["model"]["class"]).needed_code(description["model"])


def predictor_of(
    folder: Path,
    description: Mapping[str, Any],
    model: Any = None,
    model_args: Mapping[str, Any] | None = None,
    *,
    device: object = None,
    client_weights: Mapping[str, Any] | None = None,
    **options: Any,
) -> Predictor:
    """Make the model of a `predictor_description`, with the weights in a folder.

    `client_weights` replace some or all of these weights by those of one client.

    Raises:
        MissingCodeError: `model`, `model_args` or `transforms` have to be passed.
        TypeError, ValueError: an option is unknown, or the model is not that of the run.
    """
    if description.get("format") != FORMAT:
        raise ValueError(f"the run in {folder} is from another version of RoleML")
    for name in options.keys() - {*NEW_DATA, "reader"}:
        raise TypeError(f"new samples have no option {name!r}{did_you_mean(name, NEW_DATA)}")
    if model is None and (needed := needs_model(description)):
        raise MissingCodeError("model", needed)
    saved = stored_data_options(description["options"])
    if description["model"]["class"] == "trees":
        if device is not None:
            raise _needless_device_error()
        check_valid_ranges(options.get("valid"))
        forest = forest_in(folder / MODEL_FILE, saved | options, description.get("styles"))
        forest.column_scales = stored_column_scales(description)
        return Predictor(forest, None)
    if "transforms" not in options:
        refuse_own_transforms(saved.get("transforms"))
    preparation = _preparation(description, options)
    element = model_element(description["model"], model, model_args or {})
    device = device or device_of_module(model)
    if device is not None:
        if "device" not in signature_of(as_definition(element["class"])).parameters:
            raise _needless_device_error()
        element["constructor_args"]["device"] = str(device)
    found = build_model(element)
    framework = framework_of(description["model"]["class"])
    # before the weights are loaded, since the run may have changed some of the frozen ones
    has_other_frozen = framework.has_other_frozen_weights(description["model"], model, found)
    frozen = first_frozen_values(found).keys()
    saved_weights = read_params(model_file(folder))
    set_saved_params(found, saved_weights, str(model_file(folder)), complete=True)
    knows_frozen = frozen_weights_of(found) is not None
    needs_checksum = not knows_frozen or _needs_frozen_checksum(description, frozen, saved_weights.keys())
    if has_other_frozen and needs_checksum:
        raise ValueError(
            "the model's frozen weights, which a run does not save, differ from the ones it was trained with"
        )
    outputs, whole = description.get("fingerprint"), _takes_whole_numbers(description)
    if outputs is not None and not matches(outputs, found, preparation, whole=whole):
        raise ValueError(
            "with the run's weights, this model has other outputs than the trained one; pass the model with "
            "the layers, steps and arguments that it had in the training"
        )
    keeps_shares = bool(description.get("keeps_shares"))  # runs of earlier releases predict as they did
    if client_weights is not None:
        set_saved_params(found, dict(client_weights), "the client's file")
    is_partial = bool(description.get("partial")) and client_weights is None
    return Predictor(found, preparation, partial=is_partial, keeps_shares=keeps_shares)


def _needs_frozen_checksum(description: Mapping[str, Any], frozen: Set[str], saved: Set[str]) -> bool:
    """Return True if the checksum of the `frozen` weights must match, given the names of the `saved` ones.

    The checksum is that of the module that the user gave the run, before `start_from` replaced any weights.
    If that has replaced only some, the fingerprint checks the others.
    """
    if frozen <= saved:
        return False
    has_started_from_run = bool(value_at(description, "short_form", "federated", "start_from"))
    return not (has_started_from_run and frozen & saved and description.get("fingerprint"))


def _needless_device_error() -> Exception:
    return option_error(
        "device", "has no effect on this model, which is not a torch or Keras model; remove it"
    )


def forest_in(file: Path, options: Mapping[str, Any], styles: Mapping[str, Any] | None = None) -> Forest:
    """Return saved trees, which read new rows with these options of data, and the training's styles."""
    forest = Forest.load(file)
    forest.reading = {key: options[key] for key in OF_FILES if key in options}
    if styles:
        forest.reading["schema"] = {"styles": styles}
    return forest


def model_element(saved: Mapping[str, Any], model: Any, model_args: Mapping[str, Any]) -> Config:
    """Return the configuration of a model, in which only the caller's values name code."""
    framework = framework_of(saved["class"])
    cls = saved["class"] if model is None or framework.model_key else model
    return {"class": cls, "constructor_args": framework.restore(saved, model, model_args)}


def refuse_own_transforms(saved: Any) -> None:
    """Raise MissingCodeError unless all transforms are those of torchvision, with plain arguments."""
    for each in saved if isinstance(saved, list) else [saved] if saved else []:
        names = list(each) if isinstance(each, Mapping) else [each]
        if UNSAVED in json.dumps(each) or not all(re.fullmatch(r"[A-Z]\w+", str(name)) for name in names):
            raise MissingCodeError("transforms", str(names[0]))
