"""Version 1.2.0 beside the options for live logs: it takes no part, and never misreads their models."""

from __future__ import annotations

import csv
import json
import re

import pytest

from roleml import federated
from roleml.cli.main import main
from tests.hub.world import world_on, write
from tests.library.data.logs import HEADER, clean_log, lines_of
from tests.programs import run_program

WITHOUT_THE_OPTIONS = "5f2fac48"
LIVE = {"target": "state", "window": 3, "resample": "2min", "latest": 400, "bad_lines": "skip"}


@pytest.mark.slow
def test_an_earlier_release_does_not_predict_with_a_model_that_resamples(package_of, tmp_path):
    clean_log(200).to_csv(tmp_path / "log.csv", index=False)
    federated.train(
        "mlp", tmp_path / "log.csv", **LIVE, clients=1, rounds=1, output=tmp_path / "run", quiet=True
    )
    command = ("roleml", "predict", "run", "log.csv")
    code, output = run_program(tmp_path, *command, PYTHONPATH=package_of(WITHOUT_THE_OPTIONS))
    assert (code, "'resample'" in output) == (2, True)


@pytest.mark.broker
@pytest.mark.timeout(600)
def test_an_open_run_on_live_logs_leaves_an_earlier_site_out_by_name(
    broker_node, broker_vhost, package_of, tmp_path, capsys
):
    lines = lines_of(clean_log(3000))
    lines[2900] = lines[2900][:23] + lines[2900]
    (tmp_path / "log.csv").write_text(HEADER + "".join(lines))
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south", "old"]) as world:
        for name in ("north", "south", "old"):
            world.configure(name, data={"log": "log.csv"}, min_count=5)
        world.start("old", PYTHONPATH=package_of(WITHOUT_THE_OPTIONS))
        world.start_all("hub", "north", "south")
        world.until(lambda: "stands by" in world.log("old"))
        training = {
            "model": "mlp",
            "data": "log",
            "rounds": 1,
            "per_round": 2,
            "updates": "secure-sum",
            **LIVE,
        }
        document = {"federated": training, "fleet": {"open": True, "deliver_as": "wear"}}
        file = write(tmp_path / "nightly.yaml", document)
        assert main(["submit", str(file), "--broker", world.urls["alice"]]) == 0, world.log("hub")
        folder = world.result(2)
        model = tmp_path / "roleml-north/delivered/alice/wear"
        world.until((model / "newest.txt").exists)
        world.until(lambda: "the model of run 2 of alice is not stored" in world.log("old"))
        capsys.readouterr()
        main(["runs", "--broker", world.urls["alice"]])
        shown = " ".join(capsys.readouterr().out.split())
        assert re.search(r"old.{0,120} later RoleML for resample \(version 1.3.0\), latest", shown), shown
        assert not list(tmp_path.glob("roleml-old/delivered/**/model.npz"))
        assert "skipped 1 bad line" in world.log("north")
        assert "bad line" not in world.log("hub") + (folder / "logs.jsonl").read_text()

    assert "step" not in json.loads((folder / "predictor.json").read_text()), "no site sends its step"
    assert main(["predict", str(model), str(tmp_path / "log.csv"), "--latest", "1"]) == 0
    _, row, _, time, _ = list(csv.reader(capsys.readouterr().out.splitlines()))[-1]
    assert (row, time) == ("3000", "2026-01-03 01:58:00")
