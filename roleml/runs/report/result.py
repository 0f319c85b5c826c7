"""The result of a run: the numbers of the chosen model, its round, and the data that they are from."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.library.recorder.entries import CHOSEN_STEP, OF_THE_WORK
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN
from roleml.runs.options import OPTIONS
from roleml.runs.report.curves import is_detail
from roleml.runs.report.data import Run
from roleml.runs.report.subject import dataset_name
from roleml.runs.run import BEST_SO_FAR
from roleml.shared.collections.nested import value_at

__all__ = ["Result", "result_of"]

#: The data of a coordinator's metrics by the start of their names, the most important first, and its element.
_DATA = {
    "test_": ("on the server's test data", "dataset"),
    "clients.test_": ("on the clients' test data", ""),
    "": ("on the server's test data", "dataset"),
    "clients.": ("on the clients' test data", ""),
    "val_": ("on the server's validation data", "dataset_validation"),
    "clients.val_": ("on the clients' validation data", ""),
    "train_": ("on the clients' training data", ""),
}
#: the relative difference of two means of the same numbers with 32 bits
_ROUNDING = 1e-5
#: the captions of numbers that are not measured on data
_APART = {"epsilon": "privacy", "clip_norm": "privacy", DISTANCE: "between the own models"}


@dataclass(frozen=True)
class Result:
    """The numbers with which a report begins."""

    title: str
    #: values by name, under a caption that says where they come from
    groups: Mapping[str, Mapping[str, Any]]
    #: the step of the chosen model, if the run has chosen one
    step: int | None = None
    note: str = ""


def result_of(run: Run) -> Result:
    """Return the numbers of the chosen model. Without such a model, return those of its last step."""
    digest, progress = run.digest, run.digest.progress
    returned = run.description and run.description.result
    returned = returned if isinstance(returned, Mapping) else {}
    # Only the library's coordinator is known to count from 0, and to test on its element `dataset`.
    federated = progress.unit == "round" and "bytes" in digest.names
    step = digest.tested.get(CHOSEN_STEP)
    is_stopped = run.description is not None and BEST_SO_FAR in run.description.details
    if step is None and (federated or is_stopped) and isinstance(returned.get("round"), int):
        step = returned["round"] + 1
    complete = [each for each in progress.steps if each.number <= progress.done and each.metrics]
    last = next(iter(complete[-1:] or progress.steps[-1:]), None)
    if isinstance(step, int):
        values = {**(last.metrics if last and last.number == step else {}), **digest.tested}
        values |= {name: value for name, value in returned.items() if name in digest.names}
        title = f"The chosen model: {progress.unit} {step} of {progress.done:.0f}"
        note = "" if digest.tested else "Test data have chosen this round, so its numbers may be too good."
        if is_stopped:
            title = title.replace("The chosen model", "The best model so far")
            note = "The run was stopped. Its model has not been tested on the test data."
        return Result(title, _by_data(run, values), step, note)
    values = dict(last.metrics if last else {})
    groups = _by_data(run, values) if federated else {f"logged by {digest.role}": values}
    groups["returned by the last command"] = {
        name: value
        for name, value in returned.items()
        if isinstance(value, float) and value != values.get(name) and not is_detail(name, values)
    }
    if last is None:
        return Result("Result", groups)
    return Result(
        f"The {'last' if run.state == 'finished' else 'latest'} {progress.unit}: {last.number:.10g}", groups
    )


def _by_data(run: Run, values: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    is_short = run.description is not None and OPTIONS in run.description.details  # it has one source of data
    captions = {
        start: text + ("" if is_short else _dataset(run, element)) for start, (text, element) in _DATA.items()
    }
    roles = _at(run.description and run.description.settings, "roles")
    classes = [_at(each, run.digest.role).get("class") for each in roles.values()]
    if "script-coordinator" in classes:
        captions["clients."] = "as the scripts have reported"
    if "tree-server" in classes:  # it has no data
        captions |= {start: captions["clients." + start] for start in ("test_", "val_", "")}
    if DISTANCE in values:  # there is no server
        captions = {start: text.replace("the server's", "all") for start, text in captions.items()}
        if any(name.startswith(f"test_{MEAN_MODEL}") for name in values):
            captions = {start: f"mean over the own models, {text}" for start, text in captions.items()}
        captions[f"test_{OWN}"] = "mean over the own models, on test data"
        captions[f"test_{MEAN_MODEL}"] = "the model that predicts (their averaged weights), on all test data"
    groups: dict[str, dict[str, Any]] = {caption: {} for caption in (*captions.values(), *_APART.values())}
    for name, value in values.items():
        if name not in (*OF_THE_WORK, CHOSEN_STEP):
            longest = max((each for each in captions if name.startswith(each)), key=len)
            groups[_APART.get(name, captions[longest])][name] = value
    for part in ("test_", "val_", ""):
        server, clients = captions[part], captions[CLIENTS + part]
        if server != clients and _are_equal(groups.get(server, {}), groups.get(clients, {})):
            joined = f"{server}, and the same {clients}"
            groups[server] = _with_spread(groups[server], groups.pop(clients))
            groups = {joined if caption == server else caption: each for caption, each in groups.items()}
    return groups


def _are_equal(server: Mapping[str, Any], clients: Mapping[str, Any]) -> bool:
    """Tell whether the clients' data together give the server's numbers, as they do in most simulations."""
    own = {name.removeprefix(CLIENTS): each for name, each in clients.items() if not is_detail(name, clients)}
    return bool(own) and all(name in server and _is_close(each, server[name]) for name, each in own.items())


def _is_close(one: Any, other: Any) -> bool:
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=_ROUNDING, abs_tol=_ROUNDING**2)
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return one.keys() == other.keys() and all(_is_close(one[name], other[name]) for name in one)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(_is_close, one, other))
    return bool(one == other)


def _with_spread(server: Mapping[str, Any], clients: Mapping[str, Any]) -> dict[str, Any]:
    return {**{name.removeprefix(CLIENTS): value for name, value in clients.items()}, **server}


def _dataset(run: Run, element: str) -> str:
    """Describe a dataset of the leading role by its settings, as in `: digits, part test`."""
    for roles in _at(run.description and run.description.settings, "roles").values():
        if name := dataset_name(_at(roles, run.digest.role, "impl", element), "part"):
            return f": {name}"
    return ""


def _at(settings: Any, *keys: str) -> Mapping[str, Any]:
    found = value_at(settings, *keys)
    return found if isinstance(found, Mapping) else {}
