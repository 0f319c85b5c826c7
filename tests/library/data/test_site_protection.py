"""A site leaves out rare classes without telling, and withholds identifiers that repeat."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.library import floors
from roleml.library.analytics.table import ClientTable
from roleml.library.caveats import CaveatKind
from roleml.library.data import read

Impose = Callable[..., None]


@pytest.fixture
def impose(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Impose:
    monkeypatch.setenv(floors.FLOORS, "")
    usual = {"active": True, "min_count": 5, "least_rows": 5}
    return lambda **rules: floors.impose(floors.Floors(**usual | rules), tmp_path / "floors.json")


def labelled(labels: list[Any]) -> dict[str, Any]:
    return {"age": np.arange(len(labels)) + 0.5, "label": labels}


@pytest.mark.parametrize("least_rows", [5, 1], ids=["exact", "with noise"])
@pytest.mark.parametrize(
    ("common", "rare", "options"),
    [
        (["ill", "well"], "moved", {"classes": ["ill", "well"]}),
        ([0, 1], 7, {"classes": [0, 1]}),
        (["a|b", "a"], "a|c", {"classes": ["a", "b"], "task": "multilabel"}),
    ],
)
def test_only_a_rare_class_that_the_run_does_not_list_is_left_out(
    impose: Impose, least_rows: int, common: list[Any], rare: Any, options: dict[str, Any]
) -> None:
    impose(least_rows=least_rows)
    assert read(labelled(common * 20), **options).size("all") == 40
    assert not floors.has_effect(CaveatKind.RARE_ROWS_LEFT_OUT)
    data = read(labelled(common * 20 + [rare] * 4), **options)
    assert (sorted(data.indices("all")), data.warnings) == (list(range(40)), [])
    assert floors.has_effect(CaveatKind.RARE_ROWS_LEFT_OUT)
    with pytest.raises(ValueError, match="not in 'classes'"):
        read(labelled(common * 20 + [rare] * 5), **options)


@pytest.mark.parametrize("guess", ["p3", "nobody"])
def test_a_list_of_only_rare_classes_fails_whether_or_not_they_occur(impose: Impose, guess: str) -> None:
    impose()
    with pytest.raises(ValueError, match="'p0', which is not in 'classes'"):
        read(labelled([f"p{number}" for number in range(9)]), classes=[guess, "other"])


def test_only_the_owner_reads_which_classes_are_rare_or_absent(
    impose: Impose, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    impose()
    read(labelled(["well"] * 40 + ["ill"] * 2), classes=["well", "ill", "moved"]).share("train")
    own_log = capsys.readouterr().err
    assert "rare classes" in own_log
    assert "moved" in own_log
    assert not caplog.records


def visits(folder: Path, heading: str, prefix: str = "P") -> Path:
    """Write eight visits for each of 30 patients. The 25 drugs have nothing to do with the patients."""
    random = np.random.default_rng(0)
    lines = [f"{heading},age,drug,label"]
    for patient, age in enumerate(random.integers(20, 90, 30)):
        lines += [f"{prefix}{patient},{age},d{random.integers(25)},{random.integers(2)}" for _ in range(8)]
    (folder / "visits.csv").write_text("\n".join(lines))
    return folder / "visits.csv"


def readable(file: Path, **options: Any) -> set[str]:
    return set(ClientTable(read(file, **options)).columns("all").headings)


@pytest.mark.parametrize(("heading", "prefix"), [("patient", "P"), ("PatientID", "10"), ("fallnummer", "F")])
def test_an_identifier_serves_only_as_a_group(
    impose: Impose, tmp_path: Path, heading: str, prefix: str
) -> None:
    impose(withholds_identifiers=True)
    file = visits(tmp_path, heading, prefix)
    for options in ({}, {"rename": {heading: "ward"}}, {"types": {heading: "text"}}, {"group": heading}):
        assert readable(file, **options) == {"age", "drug", "label"}
    assert len(set(read(file, group=heading).source.groups)) == 30
    for options in ({"columns": [heading], "target": "label"}, {"target": heading}, {"by": heading}):
        with pytest.raises(ValueError, match="withholds the column"):
            read(file, **options)


@pytest.mark.parametrize("key", ["allow_identifiers", "only"])
def test_the_owner_can_allow_an_identifier(impose: Impose, tmp_path: Path, key: str) -> None:
    if key == "only":
        rule = {"path": str(tmp_path), "only": ["patient", "label"], "never": []}
        impose(withholds_identifiers=True, columns=[rule])
    else:
        impose(withholds_identifiers=True, allowed_identifiers=["Patient"])
    assert "patient" in readable(visits(tmp_path, "patient"), columns=["patient"])


def test_an_existing_site_only_warns_its_owner(
    impose: Impose, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    impose()
    assert "patient" in readable(visits(tmp_path, "patient"), columns=["patient"])
    assert "'patient' looks like an identifier" in capsys.readouterr().err
