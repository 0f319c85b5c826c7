"""The description of a model and its data in the folder of a run, and the `Predictor` that is made from it.

The folder may come from a stranger. So a name in it is never imported, except for those of RoleML's models
and of scikit-learn's linear models and perceptrons. The caller has to pass all other code.
"""

from __future__ import annotations

import importlib
import json
import os
import re
import sys
from collections.abc import Iterator, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

from roleml.library.algorithms import ALGORITHMS, make_algorithm
from roleml.library.data.data import read_configured
from roleml.library.data.options import NEW_DATA, OF_FILES, DataOptions
from roleml.library.data.preparation import Preparation
from roleml.library.data.schema import Schema
from roleml.library.models.elements import build_model, is_instance_by_name
from roleml.library.models.files import load_params, model_file
from roleml.library.models.frameworks import KERAS, LIGHTNING, is_built_model
from roleml.library.prediction.fingerprint import fingerprint, matches
from roleml.library.prediction.predictor import Predictor
from roleml.library.trees.forest import Forest
from roleml.shared.collections.nested import value_at
from roleml.shared.errors import RoleMLError
from roleml.shared.importing import as_definition
from roleml.shared.named import UNSAVED, Named, as_named, as_plain, with_objects
from roleml.shared.suggestions import did_you_mean

Config = dict[str, Any]

FORMAT = 1
#: the file of boosted trees
MODEL_FILE = "model.json"
_OF_DATA = (*NEW_DATA, *"columns text files size grey pixel_range normalize batch_size raw".split())
#: RoleML's classes around a user's model: the argument with that model, and the others that predictions need
_WRAPPERS = {
    "torch-module": (
        "module",
        "arguments shape dtype task outputs scale loss skip_frozen seed ignore_index trial",
    ),
    LIGHTNING: (
        "module",
        "arguments shape dtype task outputs scale skip_frozen seed ignore_index trial max_epochs",
    ),
    KERAS: ("module", "arguments shape dtype task outputs scale loss one_class adapted"),
    "estimator": ("estimator", "arguments features task outputs scale classes standard seed"),
    "pretrained": ("module", "name task outputs rank layers max_tokens dtype images"),
}
#: models that import nothing by name
_READY = ("mlp", "lenet5", "trees")
_OF_TRAINING = ("fit", "evaluate", "device", "num_threads")
_ESTIMATOR = re.compile(r"(sklearn\.(?:linear_model|neural_network))\.(?:\w+\.)?([A-Z]\w+)")
#: Python also imports folders and files with names such as `run-1`
_IMPORTABLE = re.compile(r"[^/]+\.[^\W\d]\w*(#\w+)?")
#: the losses that change the meaning of a module's outputs, by the names that a run may have for them
_LOSSES = {
    "BCELoss": "torch.nn.BCELoss",
    "binary_cross_entropy": "torch.nn.BCELoss",
    "PoissonNLLLoss": "torch.nn.PoissonNLLLoss",
}


class MissingCodeError(RoleMLError, ValueError):
    """A run needs code that the caller has not passed as `option`. The run calls this code `name`."""

    code = "RML-R022"

    def __init__(self, option: str, name: str) -> None:
        self.option, self.name = option, name
        was = f"a Python object, {name.removeprefix(UNSAVED).partition('#')[0]}" if UNSAVED in name else name
        super().__init__(
            f"the run's {option!r} is {was}, and RoleML runs no code that only a folder names; "
            f"pass it again as {option}=..."
        )


def predictor_description(
    element: Mapping[str, Any], reading: Mapping[str, Any], algorithm: Any = None, *, read: bool = True
) -> Config | None:
    """Describe a model and its data, in the types of JSON. Return None if the model has no class.

    Args:
        element: the configuration of the model.
        reading: the `source` of the data, and their options.
        read: False if the data are elsewhere, as on standing devices. Then `reading` needs a `schema`.
    """
    if not element.get("class"):
        return None
    given = dict(reading)
    found = {"format": FORMAT, "model": _described_model(element)}
    with suppress(OSError, ValueError):  # with a schema, and for trees, the data may be elsewhere
        if read:
            data = read_configured(given)
            found |= {"styles": styles} if (styles := data.preparation.styles) else {}
            found |= {} if element["class"] == "trees" else {"test_checksum": data.test_checksum}
    if element["class"] == "trees":
        return {**found, "options": stored_data_options(given)}
    if read or (value_at(algorithm, "type") or algorithm) in tuple(ALGORITHMS):  # no import for a folder
        found["partial"] = make_algorithm(algorithm).partial is True
    if given.get("schema"):
        schema, side = Schema.of(given["schema"]), given.get("size", DataOptions.size)
        of_files = len(schema.shape) == 3 and (bool(given.get("transforms")) or schema.shape[1] == side)
        of_files = of_files and not given.get("reader")
    elif read:
        preparation = read_configured(given).preparation
        given, schema, of_files = vars(preparation.options), preparation.schema, preparation.of_files
    else:
        return None
    if not schema.classes:
        found["keeps_shares"] = True
    return {**found, "options": stored_data_options(given), "schema": schema.to_dict(), "of_files": of_files}


def model_fingerprint(
    element: Mapping[str, Any], description: Mapping[str, Any], folder: Path
) -> list[float] | None:
    """Return the fingerprint of a run's model, if a caller has to build it again.

    Raises:
        Exception: the model cannot be made here, or refuses made-up samples.
    """
    if not needs_model(description) or description["model"]["class"] == "pretrained":
        return None
    trial = description["model"]["arguments"].get("trial") or {}
    if trial.get("raw") or trial.get("match", "each") is None:  # there are no scores for made-up samples
        return None
    model = build_model(element)
    load_params(model, model_file(folder))
    preparation = _preparation(description, {"transforms": None})
    return fingerprint(model, preparation, whole=_takes_whole_numbers(description))


def _preparation(description: Mapping[str, Any], options: Mapping[str, Any]) -> Preparation:
    styles = description.get("styles", {})
    reading = DataOptions(**(stored_data_options(description["options"]) | dict(options)))
    reader = str(value_at(description, "short_form", "federated", "reader") or "")
    return Preparation(Schema.of(description["schema"]), reading, description["of_files"], styles, reader)


def _takes_whole_numbers(description: Mapping[str, Any]) -> bool:
    return bool(description["model"]["arguments"].get("dtype") == "int64")


def stored_data_options(given: Mapping[str, Any]) -> Config:
    """Return the data options that a run stores with its model, since new samples need them too."""
    options = {key: given[key] for key in _OF_DATA if given.get(key) is not None}
    if isinstance(options.get("transforms"), Mapping):
        options["transforms"] = options["transforms"].get("test")
    return dict(as_plain(options))


def _described_model(element: Mapping[str, Any]) -> Config:
    arguments = dict(as_plain(dict(element.get("constructor_args") or {})))
    found = {"class": as_plain(element["class"]), "arguments": arguments}
    if found["class"] not in _WRAPPERS:
        return {**found, "arguments": _without_objects(arguments)}
    if "arguments" in arguments:
        arguments["arguments"] = _without_objects(arguments["arguments"])
    key = _WRAPPERS[found["class"]][0]
    given = with_objects(arguments.get(key))
    if getattr(with_objects(arguments.get("loss")), "log_input", True) is False:
        arguments["loss"] = "mse"  # the outputs are the numbers themselves
    if _is_module(given) and found["class"] != KERAS:
        from roleml.library.models.torch.wrapped import Rescaled  # needs torch

        found["frozen"] = _frozen(given)
        if isinstance(given, Rescaled):  # the result of an earlier run keeps that run's scale
            arguments["scale"] = [given.mean.tolist(), given.deviation.tolist()]
    elif key == "estimator" and not isinstance(given, type) and hasattr(given, "get_params"):
        found["unfitted"] = not hasattr(given[-1] if hasattr(given, "steps") else given, "n_features_in_")
        if not found["unfitted"]:  # it has learnt the real numbers
            arguments.pop("scale", None)
        if _ESTIMATOR.fullmatch(name := as_named(type(given))):
            options = as_plain(given.get_params() | {"class_weight": None, "random_state": None})
            arguments[key] = name
            arguments["arguments"] = {name: each for name, each in options.items() if each is not None}
    return found


def _without_objects(value: Any) -> Any:
    """Mark the classes and functions among arguments, so that a model does not get their names instead."""
    if isinstance(value, dict):
        return {key: _without_objects(each) for key, each in value.items()}
    if isinstance(value, list):
        return list(map(_without_objects, value))
    return UNSAVED + value.removeprefix(UNSAVED) if isinstance(value, Named) else value


def needs_model(description: Mapping[str, Any]) -> str | None:
    """Return the name of the model, if it is code that the caller has to pass."""
    cls, arguments = description["model"]["class"], description["model"]["arguments"]
    if cls not in _WRAPPERS:
        return None if cls in _READY else str(cls)
    name = arguments.get(_WRAPPERS[cls][0])
    return None if name is None or (cls == "estimator" and _ESTIMATOR.fullmatch(name)) else str(name)


def predictor_of(
    folder: Path,
    description: Mapping[str, Any],
    model: Any = None,
    model_args: Mapping[str, Any] | None = None,
    **options: Any,
) -> Predictor:
    """Make the model of a `predictor_description`, with the weights in a folder.

    Raises:
        MissingCodeError: `model`, `model_args` or `transforms` have to be passed.
        TypeError, ValueError: an option is unknown, or the model is not that of the run.
    """
    if description.get("format") != FORMAT:
        raise ValueError(f"the run in {folder} is of another version of RoleML")
    for name in options.keys() - {*NEW_DATA, "reader"}:
        raise TypeError(f"new samples have no option {name!r}{did_you_mean(name, NEW_DATA)}")
    if model is None and (needed := needs_model(description)):
        raise MissingCodeError("model", needed)
    saved = stored_data_options(description["options"])
    if description["model"]["class"] == "trees":
        return Predictor(forest_in(folder / MODEL_FILE, saved | options, description.get("styles")), None)
    if "transforms" not in options:
        refuse_own_transforms(saved.get("transforms"))
    preparation = _preparation(description, options)
    found = build_model(model_element(description["model"], model, model_args or {}))
    frozen = description["model"].get("frozen")
    # before the weights are loaded, since the run may have changed some of the frozen ones
    has_other_frozen = frozen is not None and frozen != _frozen(model if _is_module(model) else found.module)
    load_params(found, model_file(folder), complete=True)
    if has_other_frozen:
        raise ValueError("the model's frozen weights, which a run does not save, are not those of the run")
    outputs, whole = description.get("fingerprint"), _takes_whole_numbers(description)
    if outputs is not None and not matches(outputs, found, preparation, whole=whole):
        raise ValueError(
            "with the run's weights, this model has other outputs than the trained one; pass the model with "
            "the layers, steps and arguments that it had in the training"
        )
    keeps_shares = bool(description.get("keeps_shares"))  # runs of earlier releases predict as they did
    return Predictor(found, preparation, partial=bool(description.get("partial")), keeps_shares=keeps_shares)


def forest_in(file: Path, options: Mapping[str, Any], styles: Mapping[str, Any] | None = None) -> Forest:
    """Return saved trees, which read new rows with these options of data, and the training's styles."""
    forest = Forest.load(file)
    forest.reading = {key: options[key] for key in OF_FILES if key in options}
    if styles:
        forest.reading["schema"] = {"styles": styles}
    return forest


def model_element(saved: Mapping[str, Any], model: Any, model_args: Mapping[str, Any]) -> Config:
    """Return the configuration of a model, in which only the caller's values name code."""
    cls, arguments = saved["class"], saved["arguments"]
    if cls not in _WRAPPERS:
        own = {key: each for key, each in arguments.items() if key not in _OF_TRAINING}
        for name in own.keys() - model_args.keys():  # the class might import it
            for text in filter(_IMPORTABLE.fullmatch, _texts(own[name])):
                raise MissingCodeError(
                    "model_args", UNSAVED + name if UNSAVED in text else f"{{{name}: {text}}}"
                )
        return {"class": cls if model is None else model, "constructor_args": _completed(own, model_args)}
    key, needed = _WRAPPERS[cls]
    arguments = {name: each for name, each in arguments.items() if name in needed.split()}
    if cls == "pretrained":
        if "name" in arguments and isinstance(model, str | os.PathLike):
            arguments["name"] = os.fspath(model)
        elif model is not None:
            arguments[key] = model
        return {"class": cls, "constructor_args": arguments | dict(model_args)}
    if model is None:
        model = _estimator_class(saved["arguments"][key])
    elif is_built_model(model):
        arguments.pop("arguments", None)
    elif saved.get("unfitted"):
        arguments.pop("arguments", None)
        if not callable(given := as_definition(model)) and hasattr(
            given, "get_params"
        ):  # it may be fitted by now
            model = sys.modules["sklearn.base"].clone(given)
    default_loss = (arguments.get("trial") or {}).get("loss", "mse")
    if not re.fullmatch(r"[\w-]+", str(default_loss)):  # the model would import it
        raise ValueError("the stored model names code as its default loss, so RoleML has not written it")
    if cls == KERAS:
        if not re.fullmatch(r"[\w-]+", str(arguments.get("loss"))):  # the model would import it
            del arguments["loss"]
    elif "loss" in arguments:
        arguments["loss"] = _LOSSES.get(str(arguments["loss"]).partition("#")[0].rpartition(".")[2], "mse")
    arguments["arguments"] = _completed(arguments.get("arguments") or {}, model_args)
    return {"class": cls, "constructor_args": {**arguments, key: model}}


def _texts(value: Any) -> Iterator[str]:
    """Yield the strings in a value, also those that are keys."""
    if isinstance(value, Mapping | list):
        for each in (*value, *value.values()) if isinstance(value, Mapping) else value:
            yield from _texts(each)
    elif isinstance(value, str):
        yield value


def _completed(saved: Mapping[str, Any], given: Mapping[str, Any]) -> Config:
    for name, value in saved.items():
        if name not in given and UNSAVED in json.dumps(value):
            raise MissingCodeError("model_args", UNSAVED + name)
    return {**saved, **given}


def _estimator_class(name: str) -> Any:
    parts = _ESTIMATOR.fullmatch(name)
    found = parts and getattr(importlib.import_module(parts[1]), parts[2], None)
    if not hasattr(found, "get_params"):
        raise MissingCodeError("model", name)
    return found


def refuse_own_transforms(saved: Any) -> None:
    """Raise MissingCodeError unless all transforms are those of torchvision, with plain arguments."""
    for each in saved if isinstance(saved, list) else [saved] if saved else []:
        names = list(each) if isinstance(each, Mapping) else [each]
        if UNSAVED in json.dumps(each) or not all(re.fullmatch(r"[A-Z]\w+", str(name)) for name in names):
            raise MissingCodeError("transforms", str(names[0]))


def _is_module(value: Any) -> bool:
    return is_instance_by_name(value, "torch.nn", "Module")


def _frozen(module: Any) -> str:
    """Return a checksum of the parameters of a torch module that are not trained."""
    return str(as_named([each for each in module.parameters() if not each.requires_grad]))
