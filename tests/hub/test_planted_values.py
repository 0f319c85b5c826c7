"""With the rules of an invitation, no unsigned run gets a cell, a path or a row out of a device."""

from __future__ import annotations

import dataclasses
import json
import re
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.hub.rules import SAFE_RULES
from roleml.library.analytics.search import _hash
from tests.hub.sites import Seen, Sites

pytest.importorskip("sklearn")
pytestmark = pytest.mark.extra

NAMES, ROWS = ("north", "south"), 60
PLANTED = re.compile(r"(?i)zq[a-z]*\d*|glucose\.csv|(north|south)\.csv")
SUM = {"data": "patients", "updates": "secure-sum"}


def rows_of(name: str) -> list[list[Any]]:
    """Return patients with an identifier, a note and an income of their own. Two have a rare disease."""
    random, rows = np.random.default_rng(len(name) + ord(name[0])), []
    for number in range(ROWS):
        age, income = int(random.integers(30, 90)), round(float(random.uniform(2e4, 9e4)), 3)
        disease = f"zqrare{name}" if number in (7, 8) else ("flu", "cold")[number % 2]
        label = "yes" if age + random.normal(0, 5) > 60 else "no"
        note = f"zqnote{number} of the zqward {name}"
        rows.append(
            [f"zq{name}{number:03d}", age, 987654.321 if number == 3 else income, disease, note, label]
        )
    return rows


INCOMES = np.array([row[2] for name in NAMES for row in rows_of(name)])
HASHES = np.array(
    [_hash(cell) for name in NAMES for row in rows_of(name) for cell in row if "zq" in str(cell)]
)


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    for name in NAMES:
        lines = [",".join(map(str, row)) for row in rows_of(name)]
        (tmp_path / f"{name}.csv").write_text(
            "\n".join(["patient,age,income,disease,note,readmitted", *lines])
        )
    return Sites(tmp_path, monkeypatch, *NAMES)


def leaves_of(value: Any) -> Iterator[Any]:
    if dataclasses.is_dataclass(value):
        value = vars(value)
    if isinstance(value, Mapping):
        value = [*value, *value.values()]
    if isinstance(value, list | tuple | set | frozenset):
        yield from (leaf for each in value for leaf in leaves_of(each))
    else:
        yield value


def found_in(seen: Seen, folder: Path) -> set[str]:
    """Return the planted values in all messages of both directions, and in the results.

    The hub's questions show what it has learnt from secure sums.
    """
    files = [each for each in seen.folder.glob("*.json") if each.name in ("outcome.json", "model.json")]
    results = [json.loads(each.read_text()) for each in files]
    for each in results:
        each.pop("warnings", None)  # in a thread, the server has those of the devices too
    leaves = list(leaves_of([seen.reasons, seen.sent, seen.asked, seen.error, results]))
    text = "\n".join(each for each in leaves if isinstance(each, str))
    arrays = [
        np.asarray(each, float).ravel() for each in leaves if isinstance(each, int | float | np.ndarray)
    ]
    numbers = np.concatenate([np.array(re.findall(r"\d+\.\d+", text), float), *arrays])
    found = {each[0] for each in PLANTED.finditer(text)} | ({str(folder)} if str(folder) in text else set())
    with np.errstate(over="ignore"):
        found |= set(map(str, INCOMES[np.isin(INCOMES.astype(np.float32), numbers.astype(np.float32))]))
    return found | set(map(str, HASHES[np.isin(HASHES, numbers)]))


def schema(classes: Any = ("no", "yes"), target: str = "readmitted", **kinds: Any) -> dict[str, Any]:
    inputs = [
        {"name": name, "kind": "category", "categories": kind}
        if isinstance(kind, list)
        else {"name": name, "kind": kind, "mean": 60.0, "std": 17.0}
        for name, kind in (kinds or {"age": "number"}).items()
    ]
    width = sum(len(each.get("categories", "1")) for each in inputs)
    return {
        "task": "classification",
        "classes": list(classes),
        "target": [target],
        "inputs": inputs,
        "shape": [width],
    }


def statistics(**options: Any) -> dict[str, Any]:
    return {"statistics": {**SUM, **options}}


def trees(**options: Any) -> dict[str, Any]:
    return {"federated": {**SUM, "model": "trees", "rounds": 1, "model_args": {"max_depth": 2}, **options}}


def network(**options: Any) -> dict[str, Any]:
    return {"federated": {**SUM, "model": "mlp", "rounds": 1, "schema": schema(), **options}}


def commanded(role: str, *commands: str, constructor: str = "data", **reading: Any) -> dict[str, Any]:
    """Return a run in which the submitter calls the channels of the devices."""
    dataset = {"constructor": constructor, "constructor_args": {"source": "patients", **reading}}
    model = (
        {} if constructor == "columns" else {"model": {"class": "mlp", "constructor_args": {"n_features": 1}}}
    )
    server = {"class": "statistics-server", "options": {"updates": ["secure-sum"]}}
    return {
        "profiles": [{"name": "client", "count": 2}, {"name": "server"}],
        "roles": {
            "client.": {"trainer": {"class": role, "impl": {"dataset": dataset, **model}}},
            "server": {"r": server},
        },
        "relationship_rules": {"conductor": {"trainer": "client1/trainer"}},
        "experiment": {"commands": list(commands)},
        "fleet": {"data": "patients"},
    }


def described(**reading: Any) -> dict[str, Any]:
    return commanded("statistics-client", "call trainer describe", constructor="columns", **reading)


IDENTIFIERS = {"types": {"patient": "category", "note": "category"}}
#: each run, and a part of what its submitter is told; nothing if the run ends well
RUNS = {
    "study": (statistics(**IDENTIFIERS, quantiles=[each / 119 for each in range(1, 119)]), ""),
    "study with little noise": (statistics(**IDENTIFIERS, epsilon=1000), ""),
    "lower min_count": (statistics(**IDENTIFIERS, min_count=1), "its rule 'min_count' is 5"),
    "no secure sum": ({"statistics": {"data": "patients"}}, "its rule 'requires'"),
    "text as number": (statistics(types={"patient": "number"}), "column 'patient'"),
    "text as date": (statistics(types={"note": "date"}), "column 'note'"),
    "row as header": (statistics(header=5), "names of the columns"),
    "guess as header": (statistics(target="flu"), "names of the columns"),
    "other delimiter": (statistics(delimiter=" "), "ValueError"),
    "other encoding": (statistics(encoding="utf-16-le"), "ValueError"),
    "missing column": (statistics(columns=["weight"]), "has no column 'weight'"),
    "cells as files": (trees(files="patient"), "Error"),
    "trees": (trees(**IDENTIFIERS, model_args={"min_child_weight": 0, "reg_lambda": 0, "max_depth": 4}), ""),
    "trees of rare classes": (trees(target="disease", columns=["age"]), ""),
    "trees of identifiers": (trees(target="patient", task="classification"), "its rule 'min_count'"),
    "trees of text": (trees(target="note", task="regression"), "column 'note'"),
    "trees with lower min_count": (trees(model_args={"min_count": 1}), "its rule 'min_count' is 5"),
    "bagging": (trees(algorithm="bagging", updates=None), "its rule 'requires'"),
    "network": (network(schema=schema(age="number", patient=["a"], disease=["flu"])), ""),
    "network with noise": (network(epsilon=8), ""),
    "unknown classes": (network(schema=schema(["a", "b"], "patient")), "column 'patient'"),
    "text as input": (network(schema=schema(note="number")), "column 'note'"),
    "small batches": (network(batch_size=1), "its rule 'min_count' needs batches of 5"),
    "one row for training": (network(test=0.98, validation=0), "its rule 'min_count' needs 5 rows"),
    "gradients": (commanded("gradients", "call trainer compute-gradients"), "it has signing keys"),
    "own update": (commanded("epoch", "call trainer train2", columns=["age"]), "secure-sum"),
    "own test": (commanded("epoch", "call trainer test", columns=["age"]), "only in secure sums"),
    "own categories": (
        commanded("tree-client", "call trainer name-categories min_count=1", constructor="columns"),
        "only in secure sums",
    ),
    "one patient": (described(by="patient", client=3, target=False), "its rule 'min_count' needs 5 rows"),
    "names of clients": (described(by="patient", client="north001"), "there is no client"),
    "each row five times": (described(source=["patients"] * 5), "its rule 'min_count' needs one path"),
}  # fmt: skip


@pytest.mark.parametrize("name", RUNS)
def test_no_planted_value_leaves_a_device(sites: Sites, name: str) -> None:
    study, told = RUNS[name]
    seen = sites.run(study, SAFE_RULES)
    assert found_in(seen, sites.folder) == set()
    said = "\n".join([*seen.reasons, seen.error]).strip()
    assert told in said if told else not said


def test_the_search_finds_the_planted_values_of_a_device_without_rules(sites: Sites) -> None:
    found = found_in(sites.run(statistics(**IDENTIFIERS, min_count=1), {"min_count": 1}), sites.folder)
    assert {"zqnorth000", str(HASHES[0])} <= found
    assert found & set(map(str, INCOMES))
