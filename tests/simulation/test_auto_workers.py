"""The choice for `workers: auto`, on imagined machines."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any
from unittest.mock import MagicMock, Mock, patch

import pytest

from roleml.cli.main import main
from roleml.core.builders.errors import ConfigError
from roleml.shared.yaml_files import load_yaml
from roleml.simulation import Experiment, memory
from roleml.simulation.sweep import pool
from roleml.simulation.sweep.plan import PlannedRun
from roleml.simulation.worker_processes import auto


@pytest.fixture(autouse=True)
def workstation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Pretend to have 16 cores and 64 GB, of which this process uses one."""
    monkeypatch.setattr(auto, "cores", lambda: 16)
    monkeypatch.setattr(memory, "available_bytes", lambda: 64e9)
    monkeypatch.setattr(memory, "own_bytes", lambda: 10**9)
    monkeypatch.chdir(tmp_path)
    Path("table.csv").write_text("x,y\n" + "".join(f"{i * 37 % 101},{i % 2}\n" for i in range(400)))


def experiment_with(**options: Any) -> Experiment:
    usual = {"model": "mlp", "data": "table.csv", "target": "y", "clients": 20, "workers": "auto"}
    return Experiment(Path("config.yaml").absolute(), {"federated": usual | options})


def chosen(**options: Any) -> int:
    return auto.resolve_auto_workers(experiment_with(**options))[0].workers


@pytest.mark.parametrize(
    ("options", "workers"),
    [
        ({}, 16),
        ({"clients": 3}, 3),
        ({"per_round": 7}, 7),
        ({"per_round": 0.25}, 5),
        ({"clock": "virtual"}, 1),
        ({"workers": 40}, 40),
    ],
)
def test_each_worker_has_a_core_and_a_client(options: dict[str, Any], workers: int) -> None:
    assert chosen(**options) == workers


def test_the_runs_of_a_sweep_divide_cores_and_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    assert PlannedRun(Path(), experiment_with().config).workers == 1
    monkeypatch.setenv(auto.RUNS_AT_ONCE_VARIABLE, "2")
    assert chosen() == 8
    monkeypatch.setattr(memory, "available_bytes", lambda: 7e9)
    assert chosen() == 3


@pytest.mark.extra
@pytest.mark.parametrize(
    ("device", "workers"), [("cuda", 4), ("cuda:1", 1), ("cuda:0,cuda:2", 2), ("cpu", 16)]
)
def test_each_worker_has_a_gpu(device: str, workers: int, monkeypatch: pytest.MonkeyPatch) -> None:
    experiment = experiment_with()
    assert experiment.config
    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    monkeypatch.setattr("torch.accelerator.device_count", lambda: 4)
    monkeypatch.setenv("ROLEML_DEVICE", device)
    assert auto.useful_workers(experiment) == workers


@pytest.mark.extra
@pytest.mark.parametrize(
    ("device", "workers", "jobs", "gpus"),
    [
        ("cuda", 1, None, "0123"),
        ("cuda", 2, None, "02"),
        ("cuda:1,cuda:3", 1, 3, "131"),
        ("cuda:2", 1, None, "2"),
    ],
)
def test_a_sweep_gives_each_run_a_free_gpu(
    device: str, workers: int, jobs: int | None, gpus: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    from roleml.library.models.torch.devices import choose_device

    monkeypatch.setattr("torch.cuda.is_available", lambda: True)
    for module in ("cuda", "accelerator"):
        monkeypatch.setattr(f"torch.{module}.device_count", lambda: 4)
    monkeypatch.setattr(pool, "cores", lambda: 16)
    started, used = [], []

    def start(*_: Any, environment: dict[str, str], **__: Any) -> Mock:
        with patch.dict(os.environ, environment):
            used.append(str(choose_device(device).index))
        started.append(Mock(exit_code=None))
        return started[-1]

    def end_the_newest(*_: Any) -> None:
        started.pop().exit_code = 1

    monkeypatch.setattr(pool, "Children", lambda: Mock(run=start, wait_for=end_the_newest, running=[]))
    monkeypatch.setattr(pool, "OrphanGuard", Mock())
    monkeypatch.setattr(pool, "fork_server", MagicMock())
    model = {"class": "lenet5", "constructor_args": {"device": device}}
    config = {"roles": {"a": {"b": {"impl": {"model": model}}}}, "experiment": {"workers": workers}}
    runs = [PlannedRun(Path(f"run{number}"), config) for number in range(6)]
    assert len(list(pool.carried_out(runs, pool.jobs_for(runs, jobs), MagicMock()))) == 6
    assert "".join(used) == gpus.ljust(6, gpus[-1])


@pytest.mark.parametrize(
    ("cores", "workers", "seconds", "processor_s", "pays"),
    [
        (2, 1, 60, 60, True),
        (2, 1, 5, 5, False),
        (2, 1, 60, 110, False),
        (1, 1, 60, 30, False),
        (8, 2, 60, 1, False),
    ],
)
def test_workers_speed_up_a_long_run_with_fit_even_on_two_cores(
    cores: int, workers: int, seconds: float, processor_s: float, pays: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auto, "cores", lambda: cores)
    assert auto.would_workers_speed_up_fit(experiment_with(workers=workers), seconds, processor_s) == pays


@pytest.mark.parametrize(("obstacle", "workers"), [(None, 2), ("a thread is running", 1)])
def test_two_cores_only_pay_for_forks(obstacle: Any, workers: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(auto, "cores", lambda: 2)
    monkeypatch.setattr(auto, "prepare_for_fork", lambda: obstacle)
    assert chosen() == workers


@pytest.mark.parametrize(("role", "workers"), [("my_roles.Peer", 3), ("__main__.Peer", 1)])
def test_roles_of_a_notebook_stay_in_its_process(role: str, workers: int) -> None:
    profiles = [{"name": name, "roles": {"peer": role}} for name in "abc"]
    assert auto.useful_workers(Experiment(Path("a.yaml"), {"profiles": profiles})) == workers


@pytest.mark.parametrize("value", [0, "all", 1.5, True])
def test_other_values_are_refused(value: Any) -> None:
    with pytest.raises(ConfigError, match=r"workers.*auto"):
        experiment_with(workers=value)


@pytest.mark.parametrize(
    ("workers", "seconds", "processor_s", "pays"),
    [(1, 60, 120, True), (1, 5, 10, False), (1, 60, 700, False), (1, 60, 6, False), ("auto", 60, 120, False)],
)
def test_workers_pay_for_long_runs_that_compute_on_few_cores(
    workers: Any, seconds: float, processor_s: float, pays: bool
) -> None:
    assert auto.would_workers_pay(experiment_with(workers=workers), seconds, processor_s) == pays


def test_the_summary_suggests_the_flag_and_a_run_resumes_with_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("roleml.federated.overview.would_workers_pay", lambda *_: True)
    monkeypatch.setattr(auto, "cores", lambda: 1)
    command = ["train", "table.csv", "--target=y", "--model=mlp", "--checkpoint=saved", "--output=run"]
    assert main([*command, "--rounds=1"]) == 0
    assert "--workers auto; most cores were idle" in " ".join(capsys.readouterr().out.split())
    assert main([*command, "--rounds=2", "--resume", "--workers", "auto"]) == 0
    assert "workers 1, since a second one would lack a core" in " ".join(capsys.readouterr().out.split())
    assert load_yaml("run/config.yaml")["experiment"]["workers"] == "auto"
    assert main(["simulate", "run/config.yaml", "--workers", "auto", "-q"]) == 0
