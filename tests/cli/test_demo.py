from __future__ import annotations

import contextlib
import csv
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import numpy as np
import pytest

import roleml.essentials as rml
from roleml import simulation
from roleml.cli.main import main
from roleml.shared.output import NOBODY_READS


def run_folder(output: Path) -> Path:
    (folder,) = output.iterdir()
    return folder


def metrics(folder: Path) -> list[dict[str, object]]:
    lines = (folder / "metrics.jsonl").read_text(encoding="utf-8").splitlines()
    return [json.loads(line) for line in lines]


def without_seconds(records: list[dict[str, object]]) -> list[dict[str, object]]:
    return [{key: value for key, value in record.items() if key != "seconds"} for record in records]


SEEDED = ("demo", "--rounds", "3", "--alpha", "0.5", "--seed", "7")


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    output = tmp_path_factory.mktemp("run")
    assert main([*SEEDED, "--output", str(output)]) == 0
    return run_folder(output)


def test_every_round_is_recorded_with_its_participants(run: Path) -> None:
    records = metrics(run)
    assert [record["round"] for record in records] == [1, 2, 3]
    for record in records:
        assert set(record) == {"round", "accuracy", "loss", "participants", "seconds"}
        assert len(record["participants"]) == 3
        assert set(record["participants"]) <= {f"client{number}" for number in range(1, 6)}
        assert record["seconds"] > 0


def test_a_run_leaves_metrics_plot_configuration_and_model(run: Path) -> None:
    with (run / "metrics.csv").open(encoding="utf-8", newline="") as file:
        rows = list(csv.DictReader(file))
    assert [float(row["accuracy"]) for row in rows] == [record["accuracy"] for record in metrics(run)]
    assert (run / "metrics.png").read_bytes().startswith(b"\x89PNG")
    with np.load(run / "model.npz") as model:
        assert model.files
        assert all(np.isfinite(model[name]).all() for name in model.files)


def test_the_same_seed_gives_the_same_weights_and_metrics(run: Path, tmp_path: Path) -> None:
    assert main([*SEEDED, "--output", str(tmp_path)]) == 0
    again = run_folder(tmp_path)
    assert without_seconds(metrics(run)) == without_seconds(metrics(again))
    with np.load(run / "model.npz") as one, np.load(again / "model.npz") as other:
        assert one.files == other.files
        for name in one.files:
            np.testing.assert_array_equal(one[name], other[name])


def test_another_seed_gives_other_metrics(run: Path, tmp_path: Path) -> None:
    assert main([*SEEDED, "--seed", "8", "--output", str(tmp_path)]) == 0
    assert without_seconds(metrics(run)) != without_seconds(metrics(run_folder(tmp_path)))


def test_a_run_with_a_single_client_works(tmp_path: Path) -> None:
    assert (
        main(["demo", "--clients", "1", "--rounds", "1", "--select-ratio", "1", "--output", str(tmp_path)])
        == 0
    )
    assert metrics(run_folder(tmp_path))[0]["participants"] == ["client1"]


def test_running_the_written_configuration_gives_the_same_result(run: Path) -> None:
    before = metrics(run)
    simulation.run(simulation.Experiment.load(run / "config.yaml"))
    assert metrics(run) != before  # the file was written again
    assert without_seconds(metrics(run)) == without_seconds(before)


def test_a_failed_run_names_its_log(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    from roleml.library.trainers.epoch import EpochTrainer

    @rml.Task(expand=True)
    def train2(self: EpochTrainer, _: rml.RoleInstanceID, **options: object) -> None:
        raise RuntimeError("the disk is full")

    monkeypatch.setattr(EpochTrainer, "train2", train2)
    assert main(["demo", "--rounds", "1", "--output", str(tmp_path)]) == 1
    printed = capsys.readouterr()
    assert "roleml demo: the run failed: " in printed.err
    assert "Traceback" not in printed.out + printed.err
    (log,) = run_folder(tmp_path).glob("*.log")
    assert "the disk is full" in log.read_text(encoding="utf-8")


def test_an_output_that_is_a_file_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "taken").write_text("")
    assert main(["demo", "--output", str(tmp_path / "taken")]) == 2
    assert "is a file; name a folder" in capsys.readouterr().err


@contextlib.contextmanager
def started_demo(output: Path, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    command = [sys.executable, "-m", "roleml", "demo", "--output", str(output), *arguments]
    environment = {**os.environ, "PYTHONPATH": str(Path(__file__).resolve().parents[2])}
    with subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment, cwd=output
    ) as process:
        try:
            yield process
        finally:
            process.kill()  # so that a failed test leaves no process


def test_the_output_to_a_pipe_is_plain_text_with_the_path_of_the_plot(tmp_path: Path) -> None:
    with started_demo(tmp_path, "--rounds", "2") as process:
        out, err = process.communicate(timeout=200)
    assert process.returncode == 0, err
    assert "\x1b" not in out + err
    assert err.splitlines()[-1].startswith("round 2/2  accuracy "), err
    (plot,) = [line.removeprefix("plot: ") for line in out.splitlines() if line.startswith("plot: ")]
    assert (tmp_path / plot).is_file()


@pytest.mark.long
@pytest.mark.cold_starts
def test_a_run_continues_without_errors_after_its_output_was_closed(tmp_path: Path) -> None:
    with started_demo(tmp_path, "--rounds", "3") as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "5 clients, 3 rounds\n"
        process.stdout.close()
        assert process.wait(timeout=200) == NOBODY_READS
        assert process.stderr is not None
        assert "Traceback" not in process.stderr.read()
    assert len(metrics(run_folder(tmp_path))) == 3
    assert (run_folder(tmp_path) / "report.html").exists()


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
@pytest.mark.first_rows(1)
def test_an_interrupted_run_stops_cleanly_and_keeps_its_results(tmp_path: Path, number: int) -> None:
    with started_demo(tmp_path, "--rounds", "100000") as process:
        assert process.stderr is not None
        for line in process.stderr:
            if line.startswith("round") and not line.startswith("round 0/"):
                break
        process.send_signal(number)
        out, err = process.communicate(timeout=200)
    assert process.returncode == 128 + number, err
    assert "interrupted" in out
    assert "Traceback" not in out + err
    folder = run_folder(tmp_path)
    assert metrics(folder)
    assert (folder / "model.npz").exists()
    (log,) = folder.glob("server-*.log")
    assert "actor now stopped" in log.read_text(encoding="utf-8")
    assert "abandoned the work" not in log.read_text(encoding="utf-8")
