"""The subject of a run, with which its report begins: the model, the data and the algorithm."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from roleml.runs.compare.differences import format_setting
from roleml.runs.options import OPTIONS
from roleml.runs.run import Run
from roleml.runs.settings import settings
from roleml.shared.collections.nested import mapping_at

#: the options of the short form that follow each subject
_DETAILS = {
    "model": ("model_args", "script", "start_from"),
    "data": ("target", "by", "clients", "alpha"),
    "architecture": (),
    "algorithm": ("per_round", "epochs", "local_steps", "optimizer", "lr", "updates", "downloads", "epsilon"),
}
#: the options of roles that follow the algorithm
_METHOD_OPTIONS = [("options", name) for name in ("optimizer", "updates", "downloads")]
#: the arguments that tell datasets apart
_SOURCES = ("source", "folder", "file")


def subject_of(run: Run | None) -> dict[str, str]:
    """Describe a run's "model", "data", "architecture" and "algorithm" in a line each, where known."""
    if run is None:
        return {}
    options = run.details.get(OPTIONS)
    if options is None:
        phrases = _phrases_from_roles(run.settings)
    else:
        phrases = _phrases_from_options(options)
    return {name: ", ".join(dict.fromkeys(texts)) for name, texts in phrases.items() if texts}


def _phrases_from_options(options: Mapping[str, Any]) -> dict[str, list[str]]:
    """Sort a training's main options, as phrases like "lr=0.1", under headings such as "algorithm"."""
    phrases: dict[str, list[str]] = {heading: [] for heading in _DETAILS}
    for heading, details in _DETAILS.items():
        if heading in options:
            phrases[heading].append(format_setting(options[heading]))
        for name in details:
            if name in options and (name, options[name]) != ("epochs", 1):
                phrases[heading].append(f"{name}={format_setting(options[name])}")
    return phrases


def _phrases_from_roles(config: Any) -> dict[str, list[str]]:
    """Collect the names of the "model", "data" and "algorithm" from the roles of a run configuration."""
    phrases: dict[str, list[str]] = {name: [] for name in _DETAILS}
    for setting in settings(config):
        if setting.names[-2:] == ("impl", "model"):
            phrases["model"].append(_factory_name(setting.value))
        elif setting.names[-2:] == ("impl", "dataset"):
            phrases["data"].append(dataset_name(setting.value))
        elif setting.names[-2:] == ("options", "algorithm"):
            phrases["algorithm"].insert(0, format_setting(setting.value))
        elif setting.names[-2:] in _METHOD_OPTIONS and setting.value:
            phrases["algorithm"].append(f"{setting.names[-1]}={format_setting(setting.value)}")
    return {name: list(filter(None, texts)) for name, texts in phrases.items()}


def dataset_name(element: Any, *extra_arguments: str) -> str:
    """Describe a dataset's configuration, as in "data, source a.csv", or return "" if it names no class.

    `extra_arguments` are the names of constructor arguments to show besides the source.
    """
    arguments = mapping_at(element, "constructor_args")
    phrases = [
        f"{key} {arguments[key]}"
        for key in (*_SOURCES, *extra_arguments)
        if isinstance(arguments.get(key), str)
    ]
    name = _factory_name(element)
    if name:
        return ", ".join([name, *phrases])
    return ""


def _factory_name(element: Any) -> str:
    """Return the class or function that a model's or dataset's configuration names, or "" if none.

    The module path is removed from RoleML's own names.
    """
    if isinstance(element, Mapping):
        name = element.get("constructor") or element.get("class")
    else:
        name = element
    if isinstance(name, Mapping):
        name = name.get("type")
    if not isinstance(name, str):
        return ""
    return re.sub(r"^roleml\..*\.", "", name)
