"""The refusal of features that need POSIX, on a Windows that is only pretended."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.shared import posix
from roleml.shared.children import Children
from roleml.shared.usage import CommandError

pytestmark = pytest.mark.cold_starts


@pytest.fixture(autouse=True)
def windows(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(posix, "sys", SimpleNamespace(platform="win32"))
    monkeypatch.chdir(tmp_path)
    Path("a.yaml").write_text("profiles: [{name: a}]\nroles: {}\nexperiment: {commands: []}")


@pytest.mark.parametrize(
    ("command", "feature"),
    [
        ("simulate a.yaml --workers 2", "the option 'workers'"),
        ("simulate a.yaml --clock virtual", "the virtual clock"),
        ("simulate a.yaml --processes --broker embedded://", "--processes"),
        ("train digits --script own.py", "the option 'script'"),
        ("sweep a.yaml --seeds 2", "a sweep"),
        ("hub --broker embedded://", "a hub"),
        ("join --broker embedded://", "a site"),
    ],
)
def test_a_command_names_the_feature_and_wsl_before_it_writes_anything(
    command: str, feature: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(command.split()) == 2
    assert f"{feature} needs Linux or macOS; on Windows, run RoleML in WSL" in capsys.readouterr().err
    assert [path.name for path in Path().iterdir()] == ["a.yaml"]


def test_no_other_feature_starts_a_supervised_process() -> None:
    with pytest.raises(CommandError, match=r"a process for client1 needs Linux .* WSL"):
        Children().run("client1", [sys.executable, "-V"], output=Path("log"))


def test_simulating_and_submitting_import_nothing_that_windows_lacks() -> None:
    program = """
import signal, subprocess, sys
sys.modules.update(fcntl=None, resource=None)
del signal.SIGHUP, signal.SIGKILL, signal.SIGUSR1
import roleml.cli.main, roleml.cli.hub.owner, roleml.federated.training, roleml.federated.on_sites
import roleml.hub.ui.servers, roleml.simulation.command_line
"""
    subprocess.run([sys.executable, "-c", program], check=True)
