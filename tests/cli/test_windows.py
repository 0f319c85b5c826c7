"""The refusal of features that need POSIX, on a Windows that is only pretended."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.shared import posix

pytestmark = pytest.mark.cold_starts


@pytest.fixture(autouse=True)
def windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(posix, "sys", SimpleNamespace(platform="win32"))
    monkeypatch.chdir(tmp_path)
    Path("a.yaml").write_text(
        "profiles: [{name: a}]\nroles: {}\nexperiment: {commands: [], clock: real, workers: 1}"
    )


@pytest.mark.parametrize(
    ("command", "feature"),
    [
        ("simulate a.yaml --workers 2", "the option 'workers'"),
        ("simulate a.yaml --clock virtual", "the virtual clock"),
        ("train digits --script own.py", "the option 'script'"),
        ("sweep a.yaml --seeds 2 --clock virtual", "the virtual clock"),
        ("sweep a.yaml --set experiment.clock=real,virtual", "the virtual clock"),
        ("sweep a.yaml --set experiment.workers=1,2", "the option 'workers'"),
        ("hub --broker embedded://", "a hub"),
        ("join --broker embedded:// --name north --script a.yaml", "a site with the key 'script'"),
    ],
)
def test_a_command_names_the_feature_and_wsl_before_it_writes_anything(
    command: str, feature: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(command.split()) == 2
    assert f"{feature} needs Linux or macOS; on Windows, run RoleML in WSL" in capsys.readouterr().err
    assert [path.name for path in Path().iterdir()] == ["a.yaml"]


@pytest.mark.parametrize(
    ("keys", "flags", "error"),
    [
        ("sandbox: true", [], "the rule 'sandbox' needs Linux; on Windows, run RoleML in WSL"),
        (f"launcher: '\"{sys.executable}\"'", [], "the key 'launcher' needs Linux or macOS; on Windows, run"),
        ("labels: [gpu]", ["--systemd"], "Windows has no systemd; use the Task Scheduler"),
    ],
    ids=["sandbox", "launcher", "systemd"],
)
def test_a_site_refuses_what_it_cannot_honour_before_it_writes_anything(
    keys: str, flags: list[str], error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("a.yaml").write_text(keys, encoding="utf-8")
    assert main(["join", "a.yaml", "--broker", "embedded://", "--name", "north", *flags]) == 2
    assert error in capsys.readouterr().err
    assert [path.name for path in Path().iterdir()] == ["a.yaml"]


def test_the_doctor_does_not_pass_a_file_that_the_site_would_refuse(
    capsys: pytest.CaptureFixture[str],
) -> None:
    Path("a.yaml").write_text("{name: north, broker: 'embedded://', script: a.yaml}")
    assert main(["doctor", "a.yaml"]) == 2
    assert "a site with the key 'script' needs Linux or macOS" in capsys.readouterr().err


def test_simulating_submitting_and_sites_import_nothing_that_windows_lacks() -> None:
    program = """
import signal, subprocess, sys
sys.modules.update(fcntl=None, resource=None)
del signal.SIGHUP, signal.SIGKILL, signal.SIGUSR1
import roleml.cli.main, roleml.cli.hub.owner, roleml.federated.training, roleml.federated.on_sites
import roleml.hub.ui.servers, roleml.simulation.command_line, roleml.hub.at_site.program
import roleml.hub.execution.process, roleml.simulation.sweep.pool
"""
    subprocess.run([sys.executable, "-c", program], check=True)
