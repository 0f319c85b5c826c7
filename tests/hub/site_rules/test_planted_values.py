"""With the rules of an invitation, no unsigned run gets a cell, a path or a row out of a site."""

from __future__ import annotations

import dataclasses
import json
import re
import sys
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.signatures import public_key
from roleml.hub.site_rules.budget import Charge, Ledger
from roleml.hub.site_rules.description import describe_site
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library.analytics.search import _hash
from roleml.library.models.sklearn import MLPClassifierModel
from tests.hub.sites import (
    NAMES,
    Seen,
    Sites,
    commanded,
    network_run,
    rows_of,
    schema,
    statistics,
    trees,
    write_tables,
)

pytestmark = pytest.mark.check

pytest.importorskip("dp_accounting")

PLANTED = re.compile(r"(?i)zq[a-z]*\d*|(north|south)\.csv")


INCOMES = np.array([row[2] for name in NAMES for row in rows_of(name)])
HASHES = np.array(
    [_hash(cell) for name in NAMES for row in rows_of(name) for cell in row if "zq" in str(cell)]
)


@pytest.fixture
def sites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Sites:
    write_tables(tmp_path)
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
    """Return the planted values in all messages of both directions, and in the results with their caveats.

    The hub's questions show what it has learnt from secure sums.
    """
    files = [
        each
        for each in seen.folder.glob("*.json")
        if each.name in ("outcome.json", "model.json", "notes.json")
    ]
    results = [json.loads(each.read_text()) for each in files]
    for each in results:
        each.pop("warnings", None)  # in a thread, the server has those of the sites too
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


def described(**reading: Any) -> dict[str, Any]:
    return commanded("statistics-client", "call trainer describe", constructor="columns", **reading)


def beside_noise(study: dict[str, Any]) -> dict[str, Any]:
    """Add a role with strong noise to a run, which the other roles never use."""
    noise = {"noise": {"multiplier": 10, "epsilon": 1, "at": "clients"}}
    study["roles"]["server"]["idle"] = {
        "class": "coordinator",
        "options": {"updates": ["delta", {"clip": {"norm": 1}}, noise]},
    }
    return study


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
    "network": (network_run(schema=schema(age="number", patient=["a"], disease=["flu"])), ""),
    "network with noise": (network_run(epsilon=8), ""),
    "unknown classes": (network_run(schema=schema(["a", "b"], "patient")), "column 'patient'"),
    "text as input": (network_run(schema=schema(note="number")), "column 'note'"),
    "small batches": (network_run(batch_size=1), "its rule 'min_count' needs batches of 5"),
    "one row for training": (network_run(test=0.98, validation=0), "its rule 'min_count' needs 5 rows"),
    "gradients": (commanded("gradients", "call trainer compute-gradients"), "may not hold in the role"),
    "own update": (commanded("epoch", "call trainer train2", columns=["age"]), "secure-sum"),
    "own test": (commanded("epoch", "call trainer test", columns=["age"]), "only in secure sums"),
    "own categories": (
        commanded("tree-client", "call trainer name-categories min_count=1", constructor="columns"),
        "only in secure sums",
    ),
    "one patient": (beside_noise(described(by="patient", client=3, target=False)), "needs 5 rows"),
    "names of clients": (described(by="patient", client="north001"), "needs 5 rows"),
    "each row five times": (described(source=["patients"] * 5), "its rule 'min_count' needs one path"),
}  # fmt: skip


@pytest.mark.parametrize("name", RUNS)
def test_no_planted_value_leaves_a_device(sites: Sites, name: str) -> None:
    study, told = RUNS[name]
    seen = sites.run(study, SAFE_RULES)
    assert found_in(seen, sites.folder) == set()
    said = "\n".join([*seen.reasons, seen.error]).strip()
    assert told in said if told else not said


def test_no_planted_value_leaves_with_private_records(sites: Sites) -> None:
    pytest.importorskip("opacus")
    model = {"model": "torch.nn.Linear", "model_args": {"in_features": 1, "out_features": 2}}
    seen = sites.run(network_run(**model, epsilon=2, of="records", batch_size=64), SAFE_RULES)
    assert (seen.reasons, seen.error, found_in(seen, sites.folder)) == ([], "", set())


#: a statement that fails with the cells of a row, and the type that its author reads
MISTAKES = {
    "{}[row[0]]": "KeyError",
    "float(row[4])": "ValueError",
    "assert False, row": "AssertionError",
    "open(f'{path}/{row[0]}')": "NotADirectoryError",
    "raise BadScan(float(row[2]))": "BadScan",
    "raise BadScan(f'\\n  File \"{__file__}\", line {row[2]}\\n{row[0]}: x')": "BadScan",
    "exec(compile('1 / 0', row[0], 'exec'))": "ZeroDivisionError",
}


@pytest.mark.parametrize("statement", MISTAKES)
def test_the_author_reads_type_and_lines_and_the_owner_the_traceback(
    sites: Sites, monkeypatch: pytest.MonkeyPatch, statement: str
) -> None:
    sites.names = NAMES[:1]  # threads would share the module of the first site
    module = f"mistake{list(MISTAKES).index(statement)}"
    (sites.folder / f"{module}.py").write_text(
        f"class BadScan(Exception): ...\ndef parse(path, row):\n    {statement}\n"
        "def read(path):\n    parse(path, Path(path).read_text().splitlines()[4].split(','))\n"
        "from pathlib import Path\n"
    )
    start = sites._start
    monkeypatch.setattr(sites, "_start", lambda *both: (sys.modules.pop(module, None), start(*both))[1])
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delenv("ROLEML_KEYS")
    study = network_run(reader=f"{module}.read", updates=None, schema={**schema(), "inputs": []})
    trusts = {"alice": public_key(sites.folder / "users", "alice")}
    (sites.folder / "study.yaml").write_text(json.dumps(study))
    signed = read_submission(sites.folder / "study.yaml", key_file=sites.folder / "users/alice.key")
    seen = sites.run(signed, {"min_count": 5, "trusts": trusts})
    assert found_in(seen, sites.folder) == set()
    place = f"[{MISTAKES[statement]} at {module}.py:3, called from {module}.py:5]"
    assert place in "".join([*seen.reasons, seen.error])
    (log,) = sites.folder.rglob("errors.log")
    assert statement in log.read_text()
    assert re.search("zqnorth003|zqnote3|987654", log.read_text())


def test_the_description_of_a_site_has_no_path_key_or_removed_column(sites: Sites) -> None:
    columns = {
        "never": ["ZQ_hiv"],
        "patients": {"only": ["age", "zq hiv"], "group_only": ["patient", "zq hiv"]},
    }
    private = {"trusts": {"zqbob": "a" * 64}, "allow": ["zqlab.*"], "environment": {"TOKEN": "zq"}}
    settings = sites.settings("north", {**SAFE_RULES, **private, "columns": columns, "epsilon": 10})
    settings.own_folder.mkdir()
    Ledger(settings.own_folder).store("run", Charge(settings.data, 1.2345))
    site = describe_site(settings)
    assert found_in(Seen(sent=[site], folder=sites.folder), sites.folder) == set()
    assert (site.data, site.budget_left, site.rules["min_count"]) == (["patients"], {"patients": 8.5}, 5)
    assert site.rules["columns"] == {"patients": {"only": ["age"], "group_only": ["patient"]}}
    for_any_name = describe_site(sites.settings("north", {"data": "north.csv", "epsilon": 10}))
    assert (for_any_name.data, for_any_name.budget_left) == (["*"], {"*": 8.5})


#: No other rule hides the identifiers here.
GROUP_ONLY = {"min_count": 1, "columns": {"only": ["age", "readmitted"], "group_only": ["patient"]}}
GROUPED = {
    "split": (network_run(group="Patient"), ""),
    "split for trees": (trees(group="patient"), ""),
    "study": (statistics(min_count=1, ignore=["patient"]), ""),
    "input": (network_run(group="patient", schema=schema(patient=["a"])), "'group_only'"),
    "column": (trees(group="patient", columns=["patient"]), "'group_only'"),
    "time": (trees(group="patient", time_column="patient"), "'group_only'"),
    "type": (trees(group="patient", types={"patient": "number"}), "'group_only'"),
    "swapped": (trees(group="patient", rename={"patient": "age", "age": "patient"}), "'group_only'"),
    "client": (described(group="patient", by="patient", client=3), "'group_only'"),
}


@pytest.mark.parametrize("name", GROUPED)
def test_a_column_for_groups_serves_nothing_else(sites: Sites, name: str) -> None:
    study, told = GROUPED[name]
    seen = sites.run(study, GROUP_ONLY, judges=not told)
    assert found_in(seen, sites.folder) == set()
    said = "\n".join([*seen.reasons, seen.error]).strip()
    assert told in said if told else not said


def test_a_site_splits_by_a_column_for_groups_as_without_the_rule(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    def ages(rules: Any, **options: Any) -> list[float]:
        return sorted(
            age for x, _ in batches_of(sites, monkeypatch, network_run(**options), rules) for age in x[:, 0]
        )

    assert ages(GROUP_ONLY, group="patient") == ages({"min_count": 1}, group="patient") != ages(GROUP_ONLY)


def test_never_also_forbids_groups_and_the_refusal_names_the_other_rule(sites: Sites) -> None:
    study, rules = (
        network_run(group="patient"),
        {"columns": {"never": ["patient"], "group_only": ["patient"]}},
    )
    assert "list it under 'group_only' instead" in sites.run(study, rules).reasons[0]
    assert "has no column" in sites.run(study, rules, judges=False).error


def test_no_planted_value_leaves_in_the_output_of_a_script(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    (sites.folder / "train.py").write_text("raise SystemExit(open('south.csv').readlines()[4])")
    study = network_run(model=None, script="train.py", updates=None)
    monkeypatch.delenv("ROLEML_KEYS")
    seen = sites.run(study, {"min_count": 5, "script": "train.py"})
    assert "the site's own log has the rest" in seen.error
    assert found_in(seen, sites.folder) == set()


def test_the_author_of_a_script_reads_its_line_in_a_long_traceback(
    sites: Sites, monkeypatch: pytest.MonkeyPatch
) -> None:
    row = f"open({str(sites.folder / 'north.csv')!r}).readlines()[4]"
    (sites.folder / "train.py").write_text(f"import yaml\nyaml.safe_load('[' + {row})\n")
    (sites.folder / "study.yaml").write_text(
        json.dumps(network_run(model=None, script="train.py", updates=None))
    )
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delenv("ROLEML_KEYS")
    trusts = {"alice": public_key(sites.folder / "users", "alice")}
    signed = read_submission(sites.folder / "study.yaml", key_file=sites.folder / "users/alice.key")
    seen = sites.run(signed, {"min_count": 5, "trusts": trusts})
    assert "[ParserError at submitted-script.py:2]" in seen.error
    assert "zq" not in f"{seen.sent}{seen.error}"
    assert "yaml.safe_load" in next(sites.folder.rglob("errors.log")).read_text()


def test_the_search_finds_the_planted_values_of_a_device_without_rules(sites: Sites) -> None:
    found = found_in(sites.run(statistics(**IDENTIFIERS, min_count=1), {"min_count": 1}), sites.folder)
    assert {"zqnorth000", str(HASHES[0])} <= found
    assert found & set(map(str, INCOMES))


def batches_of(sites: Sites, monkeypatch: pytest.MonkeyPatch, study: Any, rules: Any) -> list[Any]:
    """Return the batches from which the sites compute gradients in a run."""
    found, train = [], MLPClassifierModel.train

    def spy(model: Any, data: Any, **options: Any) -> Any:
        found.extend(own := list(data))
        return train(model, own, **options)

    with monkeypatch.context() as patch:
        patch.setattr(MLPClassifierModel, "train", spy)
        sites.run(study, rules, judges=False)
    return found


def computed_ages(batches: list[Any], classes: int) -> set[int]:
    """Attack the gradient of each batch in a linear model at zero, and return the ages of single patients.

    For each class, the gradient has the sum of the inputs of its rows, and their number. That of a sum over
    all batches has no more.
    """
    x, y = (np.concatenate(each) for each in zip(*batches, strict=True)) if batches else ([], [])
    alone = [x[y == each][:, 0] for each in range(classes) if batches and (y == each).sum() < 5]
    alone += [own[:, 0] for own, _ in batches if len(own) < 5]
    return {round(float(each.mean()) * 17 + 60) for each in alone if len(each)}


ATTACKS = {
    "a batch for each row": network_run(batch_size=1),
    "a short last batch": network_run(batch_size=29, test=0, validation=0),
    "a part of one row": network_run(test=0.98, validation=0),
    "a rare class": network_run(schema=schema(["flu", "cold", "zqrarenorth", "zqraresouth"], "disease")),
}


@pytest.mark.parametrize("name", ATTACKS)
def test_no_gradient_is_that_of_a_few_rows(sites: Sites, monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    assert computed_ages(batches_of(sites, monkeypatch, ATTACKS[name], {"min_count": 1}), 4)
    assert not computed_ages(batches_of(sites, monkeypatch, ATTACKS[name], SAFE_RULES), 4)


def test_an_error_does_not_confirm_a_guessed_identifier(sites: Sites) -> None:
    known, unknown = (
        sites.run(described(by="patient", client=each, target=False), SAFE_RULES)
        for each in ("zqnorth003", "nobody")
    )
    assert "needs 5 rows" in known.error
    assert (known.reasons, known.error) == (unknown.reasons, unknown.error)


def test_a_guessed_identifier_is_not_an_input(sites: Sites, monkeypatch: pytest.MonkeyPatch) -> None:
    study = network_run(schema=schema(patient=["zqnorth003"], disease=["flu"]), test=0, validation=0)
    for rules, guessed in (({"min_count": 1}, 1), (SAFE_RULES, 0)):
        x = np.concatenate([x for x, _ in batches_of(sites, monkeypatch, study, rules)])
        assert x.sum(axis=0).tolist() == [guessed, 58]
