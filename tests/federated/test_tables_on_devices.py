"""Statistics and boosted trees on real sites."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.messages import Assignment
from roleml.hub.site_rules.policy import refusal_reason
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.library.trees.forest import Forest
from roleml.runs.compare.comparison import compare
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.run import Run
from tests.broker.broker import Broker
from tests.hub.world import world_on, write
from tests.programs import ROOT

CLINICS = ROOT / "examples" / "clinics"
TREES = {"model": "trees", "target": "readmitted", "rounds": 2, "model_args": {"max_depth": 2}}


@pytest.mark.parametrize(
    ("section", "options", "setting", "group"),
    [("statistics", {}, "min_count", "statistics"), ("federated", TREES, "max_depth", "trees")],
)
def test_an_unsigned_run_needs_no_data_at_the_submitter(
    tmp_path: Path, section: str, options: Any, setting: str, group: str
) -> None:
    file = write(tmp_path / "study.yaml", {section: {"data": "patients", **options}})
    submission = read_submission(file, settings={setting: 9})
    assert submission.study.config["roles"]["server"]["coordinator"]["options"][group][setting] == 9
    for machine in (DeviceSettings(), DeviceSettings(name="north", data={"patients": "/srv/patients.csv"})):
        assert (
            refusal_reason(machine, Assignment(1, "alice", "a", hosts={"north": "north"}), submission) == ""
        )


@pytest.mark.broker
def test_devices_give_the_figures_and_the_trees_of_the_simulation(
    broker_node: Broker, broker_vhost: str, tmp_path: Path
) -> None:
    shares = {"north": {"ROLEML_SHARE": "own"}, "south": {}, "west": {}}
    with world_on(broker_node, broker_vhost, tmp_path, list(shares)) as world:
        for name, environment in shares.items():
            world.configure(name, data={"patients": str(CLINICS / f"{name}.csv")}, environment=environment)
        world.start_all("hub", *shares)
        runs = {"statistics": {"min_count": 1}, "federated": {**TREES, "updates": "secure-sum"}}
        files = (
            write(tmp_path / f"{name}.yaml", {name: {"data": "patients", **each}, "fleet": {"at_least": 3}})
            for name, each in runs.items()
        )
        study, trained = (world.result(world.submit(file, signed=False)) for file in files)
    columns = json.loads((study / "statistics.json").read_text())["columns"]
    assert (study / "report.html").read_text().count('<section class="column ') == len(columns)
    for name, wanted in federated.statistics(CLINICS, min_count=1, quiet=True).columns.items():
        assert columns[name]["all"] == wanted["all"]
        assert columns[name]["clients"] == {"north": wanted["clients"]["north"]}
    assert Forest.load(trained / "model.json").to_json() == (
        federated.train(data=CLINICS, quiet=True, **TREES).model.to_json()
    )
    shutil.copytree(CLINICS, "patients")
    assert main(["simulate", "federated.yaml", "-q", "-o", "local"]) == 0
    local, fetched = ({each.name for each in folder.glob("[!.]*")} for folder in (Path("local"), trained))
    assert fetched == local >= {"predictor.json", "model.json", "outcome.json"}
    assert compare([read_run(Path("local")), read_run(trained)]).settings == ["place"]
    checksums = [Run.read(folder).details["data_checksums"] for folder in (study, trained)]
    assert (checksums[0], len(set(checksums[0].values()))) == (checksums[1], len(shares))
