"""Sweeps: runs with several values for the settings of an experiment."""

from __future__ import annotations

import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from roleml.cli.command import setting
from roleml.cli.main import main, parser
from roleml.cli.sweep.command import carry_out, plan
from roleml.shared.interruptions import StopSignals
from roleml.shared.process_tree import is_running
from roleml.shared.usage import CommandError
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment
from roleml.simulation.sweep import pool
from roleml.simulation.sweep.options import read_sweep
from roleml.simulation.sweep.plan import PlannedRun, planned
from tests.programs import Program

ROLES = """
import threading

import roleml.essentials as rml


class Learner(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, lr=0.1, steps=3):
        super().__init__()
        self.lr, self.steps = lr, steps

    def run(self):
        if self.lr > 1:
            raise ValueError("diverged")
        if self.lr < 0:
            threading.Event().wait()
        for step in range(self.steps):
            self.metrics.log(step, accuracy=self.lr * step + self.ctx.seed)
"""

CONFIG = """
profiles:
  - name: alone
    roles: {learner: {class: sweep_roles.Learner, options: {lr: 0.1}}}
"""


@pytest.fixture
def folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    (tmp_path / "sweep_roles.py").write_text(ROLES)
    (tmp_path / "config.yaml").write_text(CONFIG)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.timeout(180)
def test_a_sweep_can_be_continued_and_survives_failed_runs(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def sweep(*arguments: str) -> tuple[int, str, str]:
        code = main(["sweep", "config.yaml", "--output", "runs/1", *arguments])
        return code, *capsys.readouterr()

    code, table, told = sweep("--set", "lr=0.2,3")
    assert code == 1
    assert "lr=3,seed=0 failed; see runs/1/lr=3,seed=0/run.log" in told
    assert "ValueError: diverged" in told
    assert table.splitlines()[1].split()[:3] == ["0.2", "1", "0.4000"]  # the other run
    assert "skipped: runs/1/lr=3,seed=0 (failed" in table
    assert (folder / "runs" / "1" / "lr=0.2,seed=0" / "report.html").exists()
    assert (folder / "runs" / "1" / "comparison.png").exists()

    code, table, told = sweep("--set", "lr=0.2", "--seeds", "2")
    assert code == 0
    assert "1 of 2 runs are complete already" in told
    assert table.splitlines()[1].startswith("2     0.90 ± 0.71")  # the mean of 0.4 and 1.4

    (folder / "config.yaml").write_text(CONFIG.replace("lr: 0.1", "lr: 0.1, steps: 2"))
    code, _, told = sweep("--set", "lr=0.2")
    assert code == 2
    assert "lr=0.2,seed=0 has results of another configuration (steps was default); add --again" in told


@pytest.mark.timeout(120)
def test_an_interruption_stops_all_runs(folder: Path) -> None:
    with Program(folder, "roleml", "sweep", "config.yaml", "--set", "lr=-1,-2", "--jobs", "2") as program:
        program.line_with("2 runs, 2 at a time")
        program.interrupt()
        assert program.end() == 128 + signal.SIGINT, program.text
    assert "interrupted; the same command continues" in program.text
    assert "Traceback" not in program.text


def test_a_simulation_saves_a_changed_setting(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["simulate", "config.yaml", "--set", "lr=0.2", "-o", "runs/1"]) == 0
    options = load_yaml(folder / "runs" / "1" / "config.yaml")["profiles"][0]["roles"]["learner"]["options"]
    assert options == {"lr": 0.2}
    assert main(["simulate", "config.yaml", "--set", "lr=0.2,0.3"]) == 2
    assert "--set lr has 2 values; 'roleml sweep' runs each of them" in capsys.readouterr().err


def test_a_run_can_be_repeated_from_its_folder(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["sweep", "config.yaml", "--set", "learner.lr=0.2"]) == 0
    (run,) = (folder / "runs" / f"sweep-{folder.name}").glob("learner*")
    assert load_yaml(run / "config.yaml")["profiles"][0]["roles"]["learner"]["options"] == {"lr": 0.2}
    assert main(["simulate", str(run / "config.yaml")]) == 0


def test_each_run_writes_its_own_files(folder: Path) -> None:
    model = (
        "{class: mlp, constructor_args: {checkpoint: pretrained.pt}, serializer: pickle, "
        "serializer_destination: ../best.pkl}"
    )
    (folder / "config.yaml").write_text(CONFIG.replace("{lr: 0.1}", f"{{lr: 0.1}}, impl: {{model: {model}}}"))
    experiment = Experiment.load(folder / "config.yaml").changed(actor={"checkpoint": "saved"})
    for run in planned(experiment, {"lr": [0.1, 0.2]}, 1, Path("runs")):
        impl = run.config["profiles"][0]["roles"]["learner"]["impl"]
        assert impl["model"]["serializer_destination"] == "$run/best.pkl"
        assert impl["model"]["constructor_args"] == {"checkpoint": "pretrained.pt"}
        assert run.config["profiles"][0]["checkpoint"] == "$run/saved"


def test_a_setting_that_another_one_replaces_is_refused(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["sweep", "config.yaml", "--set", "lr=0.1,0.2", "--set", "learner.lr=0.3"]) == 2
    assert "'lr' has no effect, because a later setting replaces it" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("text", "values"),
    [
        ("lr=0.1,1e-3", [0.1, 0.001]),
        ("hidden=[64],[64, 32]", [[64], [64, 32]]),
        (
            "algorithm=fedavg,{type: fedprox, options: {mu: 0.1}}",
            ["fedavg", {"type": "fedprox", "options": {"mu": 0.1}}],
        ),
    ],
)
def test_values_are_yaml(text: str, values: list[object]) -> None:
    assert setting(text) == (text.partition("=")[0], values)


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("lr", "expected NAME=VALUE, such as trainer.lr=0.1, not 'lr'"),
        ("lr=[1", "the value of lr is not YAML: [1"),
        ("lrr=1", "did you mean 'lr'?"),
    ],
)
def test_an_invalid_setting_is_refused(
    folder: Path, capsys: pytest.CaptureFixture[str], text: str, complaint: str
) -> None:
    with pytest.raises(SystemExit) as raised:
        sys.exit(main(["sweep", "config.yaml", "--set", text]))
    assert raised.value.code == 2
    assert complaint in capsys.readouterr().err
    assert not (folder / "runs").exists()


def test_an_interactive_experiment_is_refused(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "config.yaml").write_text("profiles: [{name: w1}]")
    assert main(["sweep", "config.yaml"]) == 2
    assert "config.yaml has no commands" in capsys.readouterr().err


@pytest.fixture
def quick_runs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[PlannedRun]:
    """Runs with 3 workers each, whose processes only print their numbers of threads."""
    program = tmp_path / "python"
    program.write_text('#!/bin/sh\necho "$OMP_NUM_THREADS $OPENBLAS_NUM_THREADS"\n')
    program.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(program))
    return [PlannedRun(tmp_path / name, {"experiment": {"workers": 3}}) for name in "abcd"]


def test_the_remains_of_an_incomplete_run_are_moved_away(quick_runs: list[PlannedRun]) -> None:
    run = quick_runs[0]
    run.prepare()
    (run.folder / "record.jsonl").write_text("{}")
    assert carry_out([run], None, StopSignals()) == 0
    assert sorted(file.name for file in run.folder.iterdir()) == ["config.yaml", "run.log"]
    assert [file.read_text() for file in run.folder.parent.glob("a.*/record.jsonl")] == ["{}"]


def test_runs_use_one_thread_unless_the_user_chooses(
    quick_runs: list[PlannedRun], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OMP_NUM_THREADS", "5")
    monkeypatch.delenv("OPENBLAS_NUM_THREADS", raising=False)
    assert carry_out(quick_runs, 2, StopSignals()) == 0
    assert [(run.folder / "run.log").read_text() for run in quick_runs] == ["5 1\n"] * 4


@pytest.mark.parametrize(("cores", "jobs"), [(2, 1), (8, 2), (64, 4)])
def test_each_worker_of_a_run_gets_a_core(
    quick_runs: list[PlannedRun],
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    cores: int,
    jobs: int,
) -> None:
    monkeypatch.setattr(pool, "cores", lambda: cores)
    carry_out(quick_runs, None, StopSignals())
    assert f"4 runs, {jobs} at a time" in capsys.readouterr().err


def test_seed_is_the_first_seed_and_not_the_number_of_runs(folder: Path) -> None:
    def seeds(*flags: str) -> list[int]:
        arguments = parser().parse_args(["sweep", "config.yaml", *flags])
        runs = plan(arguments, read_sweep(folder / "config.yaml"))
        return [each.config["experiment"]["seed"] for each in runs]

    assert seeds("--seed", "3") == [3]
    assert seeds("--seed", "3", "--seeds", "2") == [3, 4]
    with pytest.raises(CommandError, match="--seed has no effect"):
        seeds("--seed", "3", "--set", "seed=1,2")


#: It starts its job in another folder, and does not pass signals on. While `hold` exists, seed 1 is queued.
LAUNCHER = """
echo "$@" >> jobs
case "$*" in *seed=1) [ -e hold ] && sh -c 'echo $$ > pid; mv pid queued; exec sleep 300';; esac
cd /
"$@"
"""


@pytest.mark.long
@pytest.mark.timeout(240)
@pytest.mark.cold_starts
def test_an_interrupted_sweep_cancels_the_jobs_of_its_launcher_and_continues_later(folder: Path) -> None:
    Path("launch.sh").write_text(LAUNCHER)
    Path("hold").touch()
    words = ["sweep", "config.yaml", "--seeds", "2", "-j", "1", "-o", "out", "--launcher", "sh launch.sh"]
    with subprocess.Popen([sys.executable, "-m", "roleml", *words]) as sweep:
        while not Path("queued").exists() and sweep.poll() is None:
            time.sleep(0.05)
        sweep.terminate()
    assert sweep.returncode == 143
    assert not is_running(int(Path("queued").read_text()), "sleep")
    Path("hold").unlink()
    assert main(words) == 0
    assert [line[-6:] for line in Path("jobs").read_text().splitlines()] == ["seed=0", "seed=1", "seed=1"]


@pytest.mark.parametrize(
    ("launcher", "code", "message"),
    [
        ("true", 1, "a launcher that waits"),
        ("false", 1, "the launcher has ended with the exit code 1"),
        ("no-srun -n 1", 2, "needs the program 'no-srun'"),
        ("", 2, "write a command"),
    ],
)
def test_a_launcher_that_runs_nothing_is_an_error(
    folder: Path,
    launcher: str,
    code: int,
    message: str,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(pool, "RESULT_DELAY_S", 0)
    assert main(["sweep", "config.yaml", "--launcher", launcher]) == code
    assert message in capsys.readouterr().err
