"""Unsigned runs on windows at real sites: the study, secure aggregation, delivery, and the sites' rules."""

from __future__ import annotations

import csv
import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.library.caveats import Caveat, CaveatKind
from roleml.runs.reading.reader import Run
from tests.broker.fixtures import vhost_on
from tests.federated.test_series import readings
from tests.hub.sites import Sites, commanded, write_tables
from tests.hub.world import world_on, write

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

LEVELS = {"north": 10, "south": 40, "late": 7000}


@pytest.fixture
def world(broker_node: Any, tmp_path: Path) -> Any:
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, list(LEVELS)) as world:
        for seed, (name, level) in enumerate(LEVELS.items()):
            folder = tmp_path / f"{name}-logs"
            folder.mkdir()
            table = readings(level, seed).assign(owner="Ann")
            table[:150].to_csv(folder / "first.csv", index=False)
            table[150:].to_csv(folder / "second.csv", index=False)
            rules = {"min_count": 5, "columns": {"logs": {"group_only": ["owner"]}}}
            if name == "late":
                rules["sandbox"] = True
            world.configure(name, data={"logs": folder.name}, **rules)
        world.start_all("hub", "north", "south")
        yield world


def train_in_open_run(world: Any, **options: Any) -> Path:
    """Run a study and a training with secure aggregation, and return the folder of the result."""
    training = {"model": "mlp", "data": "logs", "series": "owner", "rounds": 3, "per_round": 2, **options}
    document = {
        "federated": {**training, "updates": "secure-sum"},
        "fleet": {"open": True, "deliver_as": "model"},
    }
    file = write(world.folder / "training.yaml", document)
    assert main(["submit", str(file), "--broker", world.urls["alice"]]) == 0, world.log("hub")
    return world.result(2)


def delivered_answers(world: Any, site: str, capsys: Any) -> list[dict[str, str]]:
    model = world.folder / f"roleml-{site}/delivered/alice/model"
    world.until(lambda: model.exists() and any(each.is_file() for each in model.iterdir()))
    capsys.readouterr()
    assert main(["predict", str(model), str(world.folder / f"{site}-logs")]) == 0
    return list(csv.DictReader(capsys.readouterr().out.splitlines()))


@pytest.mark.long
def test_a_forecast_in_an_open_run(world: Any, capsys: Any) -> None:
    folder = train_in_open_run(world, target="load", window=12, horizon=3, ignore=["fault"])
    result = json.loads((folder / "run.json").read_text())["result"]
    loads = np.array([readings(LEVELS[name], seed)["load"] for seed, name in enumerate(("north", "south"))])
    of_last_value = np.mean(
        [np.abs(loads[:, 239 + step : 297 + step] - loads[:, 239:297]) for step in (1, 2, 3)]
    )
    assert result["clients.test_mae.baseline"] == pytest.approx(of_last_value, rel=1e-3)
    assert result["clients.test_mae"] < 0.7 * of_last_value
    assert "by always predicting the last value" in (folder / "notes.json").read_text()
    assert not (folder / "forecasts.json").exists()
    answers = delivered_answers(world, "north", capsys)
    assert len(answers) == 300 - 11, "the site's files continue each other"
    expected = federated.load(folder).predict(world.folder / "north-logs")[-1]["prediction"]
    assert list(map(float, answers[-1]["prediction"].split("|"))) == pytest.approx(expected)


@pytest.mark.long
def test_each_device_measures_its_own_scales_and_threshold(world: Any, capsys: Any) -> None:
    folder = train_in_open_run(world, target=False, window=4, anomalies="fault")
    result = json.loads((folder / "run.json").read_text())["result"]
    assert result["clients.test_auc"] > 0.9
    assert result["clients.test_flagged.nominal"] == pytest.approx(0.01)
    assert Caveat(CaveatKind.FLAGS_MAY_BE_MISSING) in Run.read(folder).result.caveats
    study = json.loads((world.result(1) / "statistics.json").read_text())
    assert not study["columns"], "the study has asked for no number"
    with pytest.raises(ValueError, match="own scaling and threshold"):
        federated.load(folder).predict(world.folder / "north-logs")
    world.start("late", PYTHONHASHSEED="1")  # this forces the cold start that a sandbox needs
    for seed, (site, level) in enumerate(LEVELS.items()):
        flags = [answer["anomaly"] == "True" for answer in delivered_answers(world, site, capsys)]
        assert np.mean(flags[:260]) < 0.15
        assert all(flags[270:285])
        (own,) = federated.load(world.folder / f"roleml-{site}/delivered/alice/model").calibrations.values()
        (of_series,) = own.series.values()
        assert of_series.scales["load"][0] == pytest.approx(readings(level, seed)["load"][:210].mean())
    assert not list((world.folder / "roleml-hub").rglob("calibration.json"))


@pytest.mark.parametrize("reading", [{"window": 3}, {"target": False, "reconstruct": True}])
def test_a_site_refuses_record_level_dp(reading: dict[str, Any], tmp_path: Path, monkeypatch: Any) -> None:
    write_tables(tmp_path)
    study = commanded("record-trainer", "call trainer train", **reading)
    study["roles"]["client."]["trainer"]["options"] = {"epsilon": 8, "epochs": 1}
    seen = Sites(tmp_path, monkeypatch, "north", "south", keys=False).run(study, {})
    assert "record-level DP cannot protect a row" in seen.reasons[0]
    assert not seen.sent
