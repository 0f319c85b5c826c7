"""Runs arrive at trackers, which work offline here."""

from __future__ import annotations

import os
import sys
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.runs.finding import runs_in
from tests.runs.application import simulate

pytestmark = pytest.mark.usefixtures("project")


@pytest.fixture(autouse=True)
def _offline(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith(("MLFLOW_", "WANDB_"))]:
        monkeypatch.delenv(name)
    folders = {f"WANDB_{name}_DIR": str(tmp_path / ".wandb") for name in ("CACHE", "CONFIG", "DATA")}
    quiet = {"MLFLOW_DISABLE_TELEMETRY": "true", "DO_NOT_TRACK": "true", "WANDB_ERROR_REPORTING": "false"}
    quiet |= {f"WANDB_X_DISABLE_{name}": "true" for name in ("STATS", "META", "MACHINE_INFO")}
    for name, value in {**folders, **quiet, "WANDB_MODE": "offline"}.items():
        monkeypatch.setenv(name, value)


@pytest.mark.extra
@pytest.mark.filterwarnings("default")  # a warning of MLflow about SQLAlchemy
def test_mlflow_gets_settings_metrics_model_and_state(project: Path) -> None:
    from mlflow import MlflowClient

    for rounds in (2, 3):
        own = simulate("digits", "--track=mlflow", "--checkpoint=saved", "--resume", rounds=rounds)
    simulate("toy", "--track=mlflow", note="fail", code=1)
    client = MlflowClient(f"sqlite:///{project}/runs/mlflow.db")
    failed, complete = client.search_runs([client.get_experiment_by_name("RoleML").experiment_id])
    assert (failed.info.status, complete.info.status) == ("FAILED", "FINISHED")
    assert "the disk is full" in failed.data.tags["reason"]
    assert (complete.data.params["trainer.model.lr"], complete.data.tags["coordinator.rounds"]) == (
        "0.05",
        "3",
    )
    history = client.get_metric_history(complete.info.run_id, "server/coordinator/loss")
    assert [each.step for each in history] == [1, 2, 3]
    assert history[-1].value == own.result["loss"]
    assert "mean/trainer/loss" in complete.data.metrics
    assert {each.path for each in client.list_artifacts(complete.info.run_id)} == {"model.npz", "run.json"}
    assert len(runs_in()) == 2


@pytest.mark.extra
@pytest.mark.slow
@pytest.mark.system
def test_tensorboard_and_wandb_get_the_runs_of_a_sweep() -> None:
    assert main(["sweep", "digits.yaml", "--track=wandb", "--track=tensorboard"]) == 0
    (own,) = runs_in()
    assert "does not get" not in (own.folder / "run.log").read_text()
    for pattern in ("tensorboard/**/events*", "wandb/offline*/*.wandb"):
        written = b"".join(file.read_bytes() for file in own.folder.glob(pattern))
        for text in ("trainer.model.lr", "coordinator/accuracy", "model.npz", "complete"):
            assert text.encode() in written, pattern


@pytest.mark.extra
def test_a_tracker_that_fails_does_not_end_the_run(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("roleml.library.recorder.tensorboard.TensorBoardWriter.write", lambda *_: 1 / 0)
    assert simulate("toy", "--track=tensorboard").state == "complete"
    assert caplog.text.count("tensorboard does not get the rest of the run") == 1


def test_a_missing_tracker_is_named_before_the_run(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setitem(sys.modules, "wandb", None)
    assert main(["simulate", "toy.yaml", "--track=wandb"]) == 2
    assert "pip install 'roleml[wandb]'" in capsys.readouterr().err
    assert runs_in() == []
