"""The subject of a run, with which its report begins: the model, the data and the algorithm."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any

from roleml.runs.compare.differences import shown
from roleml.runs.options import OPTIONS
from roleml.runs.run import Run
from roleml.runs.settings import settings

__all__ = ["dataset_name", "subject_of"]

#: the options of the short form that follow each subject
_DETAILS = {
    "model": ("model_args", "script", "start_from"),
    "data": ("target", "by", "clients", "alpha"),
    "architecture": (),
    "algorithm": ("per_round", "epochs", "optimizer", "lr", "updates", "epsilon"),
}
#: the arguments that tell datasets apart
_SOURCES = ("source", "folder", "file")


def subject_of(run: Run | None) -> dict[str, str]:
    """Return a text for those of `model`, `data` and `algorithm` that the run's settings name."""
    if run is None:
        return {}
    options = run.details.get(OPTIONS)
    found = _in_configuration(run.settings) if options is None else _in_options(options)
    return {name: ", ".join(dict.fromkeys(texts)) for name, texts in found.items() if texts}


def _in_options(options: Mapping[str, Any]) -> dict[str, list[str]]:
    found = {name: [shown(options[name])] if name in options else [] for name in _DETAILS}
    for name, details in _DETAILS.items():
        told = (each for each in details if each in options and (each, options[each]) != ("epochs", 1))
        found[name] += [f"{each}={shown(options[each])}" for each in told]
    return found


def _in_configuration(config: Any) -> dict[str, list[str]]:
    found: dict[str, list[str]] = {name: [] for name in _DETAILS}
    for each in settings(config):
        if each.names[-2:] == ("impl", "model"):
            found["model"].append(_maker(each.value))
        elif each.names[-2:] == ("impl", "dataset"):
            found["data"].append(dataset_name(each.value))
        elif each.names[-2:] == ("options", "algorithm"):
            found["algorithm"].insert(0, shown(each.value))
        elif each.names[-2:] in (("options", "optimizer"), ("options", "updates")) and each.value:
            found["algorithm"].append(f"{each.names[-1]}={shown(each.value)}")
    return {name: list(filter(None, texts)) for name, texts in found.items()}


def dataset_name(element: Any, *more: str) -> str:
    """Describe a dataset by its settings, as in `data, source a.csv`. `more` are further arguments."""
    given = element.get("constructor_args") if isinstance(element, Mapping) else None
    given = given if isinstance(given, Mapping) else {}
    told = [f"{key} {given[key]}" for key in (*_SOURCES, *more) if isinstance(given.get(key), str)]
    return ", ".join([name, *told]) if (name := _maker(element)) else ""


def _maker(element: Any) -> str:
    """Return the name of the class or function that makes an element, without the library's modules."""
    name = (element.get("constructor") or element.get("class")) if isinstance(element, Mapping) else element
    name = name.get("type") if isinstance(name, Mapping) else name
    return re.sub(r"^roleml\..*\.", "", name) if isinstance(name, str) else ""
