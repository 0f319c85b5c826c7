"""A run's result as a report arranges it: a title, and scores under captions that name their data."""

from __future__ import annotations

import json
import math
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

from roleml.library.rounds.metrics import CLIENTS, DISTANCE, MEAN_MODEL, OWN, plain_name
from roleml.runs.config_reader import element_of, is_class, roles_named
from roleml.runs.options import OPTIONS
from roleml.runs.reading.reader import Run
from roleml.runs.reading.scores import BASES, Scores
from roleml.runs.report.subject import dataset_name
from roleml.runs.run import BEST_SO_FAR

_OF_MEAN_MODEL = "the mean model, "
#: the relative difference of two means of the same numbers with 32 bits
_TOLERANCE = 1e-5
#: the number of characters that a report shows of each value that `run()` has returned
_LONGEST_VALUE = 200
#: the captions of numbers that are not measured on data
_OTHER_CAPTIONS = {"epsilon": "privacy", "clip_norm": "privacy", DISTANCE: "between the clients' models"}


@dataclass(frozen=True)
class Result:
    """The numbers with which a report begins."""

    title: str
    #: values by name, under a caption that says where they come from
    groups: Mapping[str, Scores]
    #: the step of the chosen model, if the run has chosen one
    step: int | None = None
    note: str = ""


def result_of(run: Run) -> Result:
    """Return the headline metrics of a report: those of the selected model, or else of the last step."""
    result = run.result
    progress = run.digest.progress
    if result.chosen_round is not None:
        model = "The best model"
        note = ""
        if run.description is not None and BEST_SO_FAR in run.description.details:
            model = "The best model so far"
            note = "The run was stopped. Its model was not evaluated on the test set."
        elif not run.digest.tested:
            note = "This round was selected on the test data, so its scores may be optimistic."
        title = f"{model}: {progress.unit} {result.chosen_round} of {progress.done:.0f}"
        return Result(title, _group_by_dataset(run, result.logged), result.chosen_round, note)
    if run.digest.is_federated:
        groups = _group_by_dataset(run, result.logged)
    else:
        groups = {f"logged by {run.digest.role}": result.logged}
    logged = _plain_values(result.logged)
    only_returned = {
        name: score
        for name, score in result.scores.numbers.items()
        if isinstance(score.value, float) and math.isfinite(score.value) and score.value != logged.get(name)
    }
    if not returned_by_role(run):
        groups["returned by the last command"] = Scores(only_returned)
    if result.last_step is None:
        return Result("Result", groups)
    last = "last" if run.state == "finished" else "latest"
    return Result(f"The {last} {progress.unit}: {result.last_step:.10g}", groups)


def returned_by_role(run: Run) -> tuple[str, dict[str, str]] | None:
    """Return a caption and the values as texts, by name, if `run()` of a role has returned the result."""
    role = run.description and run.description.result_role
    if not role or not isinstance(run.returned, Mapping):
        return None
    texts = {}
    for name, value in run.returned.items():
        text = f"{value:.6g}" if isinstance(value, float) else json.dumps(value, ensure_ascii=False)
        texts[name] = text if len(text) <= _LONGEST_VALUE else f"{text[:_LONGEST_VALUE]}..."
    return f"the result of {role}", texts


def _group_by_dataset(run: Run, scores: Scores) -> dict[str, Scores]:
    """Group scores under captions that name their data, such as "on the server's test data".

    If the server and the clients have measured the same values, their two groups are joined.
    """
    captions = _captions_by_prefix(run, scores.names)
    members: dict[str, set[str]] = {
        caption: set() for caption in (*captions.values(), *_OTHER_CAPTIONS.values())
    }
    for name in scores.names:
        longest = max(filter(name.startswith, captions), key=len)
        members[_OTHER_CAPTIONS.get(name, captions[longest])].add(name)
    groups = {caption: scores.select(names.__contains__) for caption, names in members.items()}
    for split in ("test_", "val_", ""):
        server = captions[split]
        clients = captions[CLIENTS + split]
        if server == clients or not groups.keys() >= {server, clients}:
            continue
        if _have_same_metrics(groups[server], groups[clients].under(CLIENTS)):
            joined = f"{server}, and the same {clients.removeprefix(_OF_MEAN_MODEL)}"
            groups[server] = _with_spread(groups[server], groups.pop(clients).under(CLIENTS))
            groups = {joined if caption == server else caption: group for caption, group in groups.items()}
    return groups


def _captions_by_prefix(run: Run, names: list[str]) -> dict[str, str]:
    """Map prefixes of metric names, such as "val_", to captions that say on which data they are measured."""
    has_one_source = run.description is not None and OPTIONS in run.description.details
    captions = {}
    for basis in BASES:
        owner = "server's" if basis.place == "server" else "clients'"
        captions[basis.prefix] = f"on the {owner} {basis.part or 'test'} data"
        if basis.place == "server" and not has_one_source:
            element = "dataset_validation" if basis.part == "validation" else "dataset"
            captions[basis.prefix] += _dataset_suffix(run, element)
        if basis.place == "clients" and basis.part != "test" and run.result.fleet is not None:
            captions[basis.prefix] = f"on the {basis.part or 'test'} data of only this round's sites"
    captions["train_"] = "on the clients' training data"
    leading_roles = roles_named(run.description and run.description.settings, run.digest.role)
    if run.result.is_from_scripts:
        captions["clients."] = "as reported by the scripts"
    if any(is_class(role, "tree-server") for role in leading_roles):  # it has no data
        captions |= {prefix: captions["clients." + prefix] for prefix in ("test_", "val_", "")}
    if DISTANCE in names:  # there is no server
        captions = {prefix: text.replace("the server's", "all") for prefix, text in captions.items()}
        if any(name.startswith(f"test_{MEAN_MODEL}") for name in names):
            captions = {prefix: f"mean over the clients' models, {text}" for prefix, text in captions.items()}
        elif any(plain_name(name).startswith(OWN) for name in names):
            captions = {prefix: _OF_MEAN_MODEL + text for prefix, text in captions.items()}
        captions[f"val_{OWN}"] = "mean over the clients' models, on validation data"
        own = dict.fromkeys((f"test_{OWN}", OWN), "mean over the clients' models, on test data")
        captions = own | captions
        captions[f"test_{MEAN_MODEL}"] = "the model that predicts (their averaged weights), on all test data"
    return captions


def _plain_values(scores: Scores) -> dict[str, object]:
    """Return the numbers without their intervals and spread, and the tables."""
    return {
        **{name: score.value for name, score in scores.numbers.items()},
        **scores.confusions,
        **scores.per_class,
    }


def _have_same_metrics(server: Scores, clients: Scores) -> bool:
    """Return True if the metrics averaged over the clients equal the server's, as in most simulations."""
    at_server = _plain_values(server)
    means = _plain_values(clients)
    return bool(means) and all(_is_close(value, at_server.get(name)) for name, value in means.items())


def _is_close(one: Any, other: Any) -> bool:
    """Compare two values, or nested lists and mappings of them, allowing for float32 rounding."""
    if isinstance(one, float) and isinstance(other, float):
        return math.isclose(one, other, rel_tol=_TOLERANCE, abs_tol=_TOLERANCE**2)
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return one.keys() == other.keys() and all(_is_close(one[name], other[name]) for name in one)
    if isinstance(one, list) and isinstance(other, list):
        return len(one) == len(other) and all(map(_is_close, one, other, strict=True))
    return bool(one == other)


def _with_spread(server: Scores, clients: Scores) -> Scores:
    """Return the server's scores, with the spread that the same scores have over the clients."""
    numbers = {**clients.numbers, **server.numbers}
    for name, score in clients.numbers.items():
        numbers[name] = replace(
            score, value=numbers[name].value, interval=numbers[name].interval or score.interval
        )
    return replace(server, numbers=numbers)


def _dataset_suffix(run: Run, element: str) -> str:
    """Return the end of a caption that names the coordinator's dataset, as in ": digits, part test".

    `element` is "dataset" or "dataset_validation". The result is "" if it is not configured.
    """
    for role in roles_named(run.description and run.description.settings, run.digest.role):
        name = dataset_name(element_of(role, element), "part")
        if name:
            return f": {name}"
    return ""
