"""An external validation names the columns that it could not use, and confirms no guessed category."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml import federated
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.library import floors
from roleml.library.caveats import Caveat, CaveatKind
from roleml.library.data import read
from roleml.library.external_validation.caveats import column_caveats
from roleml.runs.reading.reader import Reader
from tests.hub.sites import NAMES, Sites, schema

UNKNOWN = CaveatKind.UNKNOWN_CATEGORIES
MISSING = CaveatKind.VALUES_MISSING


def write_patients(file: Path, smokers: list[str], ageless: int = 0, unlabelled: int = 0) -> Path:
    rows = [
        f"{'' if at < ageless else 30 + at},{smoker},{('no', 'yes')[at % 2]}"
        for at, smoker in enumerate(smokers)
    ]
    file.write_text("\n".join(["age,smoker,readmitted", *rows, *["50,never,"] * unlabelled]))
    return file


@pytest.mark.parametrize("model", ["mlp", "trees"])
def test_sites_and_simulations_name_what_they_could_not_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, model: str
) -> None:
    monkeypatch.chdir(tmp_path)
    north = write_patients(tmp_path / "north.csv", ["current", "never"] * 30)
    south = write_patients(tmp_path / "south.csv", ["zqaktiv", "zqnie"] * 30, ageless=15, unlabelled=20)
    run = federated.train(model, north, target="readmitted", clients=2, rounds=1)

    def expected(*names: str) -> list[Caveat]:
        return [
            Caveat(MISSING, ("age",), names),
            Caveat(UNKNOWN, ("smoker",), names),
            Caveat(CaveatKind.SAMPLES_LEFT_OUT, (), names),
        ]

    assert list(federated.evaluate(run, south).caveats)[:3] == expected()
    assert list(federated.evaluate(run, [north, south]).caveats)[:2] == expected("south")[:2]
    test = {"data": "patients", "test_only": True, "start_from": str(run.folder)}
    seen = Sites(tmp_path, monkeypatch, *NAMES).run({"federated": test}, SAFE_RULES)
    assert (seen.reasons, seen.error) == ([], "")
    assert Reader(seen.folder).read().result.caveats[:3] == expected("south")
    assert "zqaktiv" not in str(seen.sent)


@pytest.mark.parametrize(
    ("rows", "kinds"),
    [
        ({"never": 39}, []),
        ({"never": 31, "nie": 8}, []),
        ({"never": 30, "nie": 9}, [MISSING]),
        ({"never": 29, "nie": 10}, [UNKNOWN]),
        ({"never": 29, "": 10}, [MISSING]),
        ({"never": 8, "nie": 3}, []),
        ({"Never": 39}, []),
    ],
)
@pytest.mark.check
def test_neither_caveat_nor_warning_depends_on_the_guess_of_a_rare_category(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, rows: dict[str, int], kinds: list[CaveatKind]
) -> None:
    monkeypatch.setenv(floors.FLOORS, "")
    floors.impose(floors.Floors(active=True, min_count=5, least_rows=5), tmp_path / "floors.json")
    smokers = [word for word, count in rows.items() for _ in range(count)]
    file = write_patients(tmp_path / "a.csv", [*smokers, "opium"])
    guesses: list[dict[str, Any]] = [
        {"schema": schema(smoker=["never", "pipe"])},
        {"schema": schema(smoker=["never", "opium"])},
        {"schema": schema(smoker=["never", "pipe"]), "missing": ["opium"]},
    ]
    for guess in guesses:
        data = read(file, validation=0, test=0, **guess)
        assert [caveat.kind for caveat in column_caveats(data, None, None)] == kinds
        assert bool(data.warnings) == (UNKNOWN in kinds)
