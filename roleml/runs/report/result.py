"""The result of a run: the numbers of the chosen model, its round, and the data that they are from."""

from __future__ import annotations

import math
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from roleml.library.recorder.entries import CHOSEN_STEP, OF_THE_WORK, WORST_CLIENTS
from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, plain_name
from roleml.runs.options import OPTIONS
from roleml.runs.report.curves import is_detail
from roleml.runs.report.data import Run
from roleml.runs.report.subject import dataset_name
from roleml.runs.run import BEST_SO_FAR
from roleml.shared.collections.nested import value_at

#: The data of a coordinator's metrics by the start of their names, the most important first, and its element.
_CAPTION_BY_PREFIX = {
    "test_": ("on the server's test data", "dataset"),
    "clients.test_": ("on the clients' test data", ""),
    "": ("on the server's test data", "dataset"),
    "clients.": ("on the clients' test data", ""),
    "val_": ("on the server's validation data", "dataset_validation"),
    "clients.val_": ("on the clients' validation data", ""),
    "train_": ("on the clients' training data", ""),
}
_OF_MEAN_MODEL = "the mean model, "
#: the relative difference of two means of the same numbers with 32 bits
_TOLERANCE = 1e-5
#: the captions of numbers that are not measured on data
_OTHER_CAPTIONS = {"epsilon": "privacy", "clip_norm": "privacy", DISTANCE: "between the own models"}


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
    """Return the headline metrics of a report: those of the selected model, or else of the last step."""
    digest = run.digest
    progress = run.digest.progress
    returned = run.description and run.description.result
    if not isinstance(returned, Mapping):
        returned = {}
    # Only the library's coordinator is known to count from 0, and to test on its element `dataset`.
    federated = progress.unit == "round" and "bytes" in digest.names
    step = digest.tested.get(CHOSEN_STEP)
    is_stopped = run.description is not None and BEST_SO_FAR in run.description.details
    if step is None and (federated or is_stopped) and isinstance(returned.get("round"), int):
        step = returned["round"] + 1
    complete = [
        candidate for candidate in progress.steps if candidate.number <= progress.done and candidate.metrics
    ]
    last = next(iter(complete[-1:] or progress.steps[-1:]), None)
    if isinstance(step, int):
        values = {**(last.metrics if last and last.number == step else {}), **digest.tested}
        values |= {name: value for name, value in returned.items() if name in digest.names}
        title = f"The chosen model: {progress.unit} {step} of {progress.done:.0f}"
        note = ""
        if not digest.tested:
            note = "Test data have chosen this round, so its numbers may be too good."
        if is_stopped:
            title = title.replace("The chosen model", "The best model so far")
            note = "The run was stopped. Its model has not been tested on the test data."
        return Result(title, _group_by_dataset(run, values), step, note)
    values = dict(last.metrics if last else {})
    if federated:
        groups = _group_by_dataset(run, values)
    else:
        groups = {f"logged by {digest.role}": values}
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


def _group_by_dataset(run: Run, values: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    """Group metrics under captions that name their data, such as "on the server's test data".

    If the server and the clients have measured the same values, their two groups are joined.
    """
    captions = _captions_by_prefix(run, values)
    groups: dict[str, dict[str, Any]] = {
        caption: {} for caption in (*captions.values(), *_OTHER_CAPTIONS.values())
    }
    for name, value in values.items():
        if name not in (*OF_THE_WORK, CHOSEN_STEP, WORST_CLIENTS):
            longest = max(filter(name.startswith, captions), key=len)
            groups[_OTHER_CAPTIONS.get(name, captions[longest])][name] = value
    for split in ("test_", "val_", ""):
        server = captions[split]
        clients = captions[CLIENTS + split]
        if server != clients and _have_same_metrics(groups.get(server, {}), groups.get(clients, {})):
            joined = f"{server}, and the same {clients.removeprefix(_OF_MEAN_MODEL)}"
            groups[server] = _with_spread(groups[server], groups.pop(clients))
            groups = {
                joined if caption == server else caption: metrics for caption, metrics in groups.items()
            }
    return groups


def _captions_by_prefix(run: Run, values: Mapping[str, Any]) -> dict[str, str]:
    """Map prefixes of metric names, such as "val_", to captions that say on which data they are measured."""
    has_one_source = run.description is not None and OPTIONS in run.description.details
    captions = {}
    for prefix, (text, element) in _CAPTION_BY_PREFIX.items():
        captions[prefix] = text
        if not has_one_source:
            captions[prefix] += _dataset_suffix(run, element)
    actors = _mapping_at(run.description and run.description.settings, "roles")
    classes = [_mapping_at(roles, run.digest.role).get("class") for roles in actors.values()]
    if "script-coordinator" in classes:
        captions["clients."] = "as the scripts have reported"
    if "tree-server" in classes:  # it has no data
        captions |= {prefix: captions["clients." + prefix] for prefix in ("test_", "val_", "")}
    if DISTANCE in values:  # there is no server
        captions = {prefix: text.replace("the server's", "all") for prefix, text in captions.items()}
        if any(name.startswith(f"test_{MEAN_MODEL}") for name in values):
            captions = {prefix: f"mean over the own models, {text}" for prefix, text in captions.items()}
        elif any(plain_name(name).startswith(OWN) for name in values):
            captions = {prefix: _OF_MEAN_MODEL + text for prefix, text in captions.items()}
        captions[f"val_{OWN}"] = "mean over the own models, on validation data"
        own = dict.fromkeys((f"test_{OWN}", OWN), "mean over the own models, on test data")
        captions = own | captions
        captions[f"test_{MEAN_MODEL}"] = "the model that predicts (their averaged weights), on all test data"
    return captions


def _have_same_metrics(server: Mapping[str, Any], clients: Mapping[str, Any]) -> bool:
    """Return True if the metrics averaged over the clients equal the server's, as in most simulations."""
    means = {
        name.removeprefix(CLIENTS): value for name, value in clients.items() if not is_detail(name, clients)
    }
    return bool(means) and all(
        name in server and _is_close(value, server[name]) for name, value in means.items()
    )


def _is_close(one: Any, other: Any) -> bool:
    """Compare two values, or nested lists and mappings of them, allowing for float32 rounding."""
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=_TOLERANCE, abs_tol=_TOLERANCE**2)
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return one.keys() == other.keys() and all(_is_close(one[name], other[name]) for name in one)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(_is_close, one, other))
    return bool(one == other)


def _with_spread(server: Mapping[str, Any], clients: Mapping[str, Any]) -> dict[str, Any]:
    """Return the server's metrics, plus those that only the clients have, such as `accuracy.worst`."""
    return {**{name.removeprefix(CLIENTS): value for name, value in clients.items()}, **server}


def _dataset_suffix(run: Run, element: str) -> str:
    """Return the end of a caption that names the coordinator's dataset, as in ": digits, part test".

    `element` is "dataset" or "dataset_validation". The result is "" if it is not configured.
    """
    for roles in _mapping_at(run.description and run.description.settings, "roles").values():
        name = dataset_name(_mapping_at(roles, run.digest.role, "impl", element), "part")
        if name:
            return f": {name}"
    return ""


def _mapping_at(settings: Any, *keys: str) -> Mapping[str, Any]:
    """Return the mapping at `keys` in nested settings, or an empty one if there is none."""
    value = value_at(settings, *keys)
    if not isinstance(value, Mapping):
        return {}
    return value
