"""The systemd units of the hub and of a site: late mounts, and the variables of the shell."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

import pytest

from roleml.cli import systemd
from roleml.cli.main import main
from roleml.hub.execution.job import NO_LOGIN

LOGIN = "broker: amqp://north@127.0.0.1:1/study\npassword: secret\n"


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Work in a folder beside four mounted file systems, in a shell without variables."""
    table = ["/dev/a / ext4 rw 0 0"]
    for name in ("my share", "my", "disk", "code"):
        (tmp_path / name).mkdir()
        escaped = str(tmp_path.resolve() / name).replace(" ", r"\040")
        table.append(f"server:/export {escaped} nfs4 rw 0 0")
    (tmp_path / "mounts").write_text("\n".join(table))
    monkeypatch.setattr(systemd, "MOUNT_TABLE", tmp_path / "mounts")
    monkeypatch.setattr(os, "environ", {"USER": "owner"})
    monkeypatch.chdir(tmp_path)
    Path("site.yaml").write_text(LOGIN)


def values_of(unit: str, key: str) -> list[str]:
    return [line.removeprefix(f"{key}=") for line in unit.splitlines() if line.startswith(f"{key}=")]


def awaited_mounts(unit: str) -> list[str]:
    """Return the names of the mount points that the unit checks before it starts the program."""
    commands = list(map(shlex.split, values_of(unit, "ExecStartPre")))
    assert {program for program, _ in commands} <= {"mountpoint"}
    return [str(Path(path).relative_to(Path(systemd.MOUNT_TABLE).resolve().parent)) for _, path in commands]


@pytest.mark.parametrize("command", ["join", "hub"])
def test_a_unit_starts_again_after_its_data_were_missing(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("patients.csv").touch()
    assert main([command, "site.yaml", "--data", "patients.csv", "--systemd"]) == 0
    unit = capsys.readouterr().out
    Path("patients.csv").unlink()
    (start,) = values_of(unit, "ExecStart")
    code = main(shlex.split(start)[3:])
    assert "patients.csv does not exist" in capsys.readouterr().err
    assert str(code) not in " ".join(values_of(unit, "RestartPreventExitStatus")).split()
    assert values_of(unit, "Restart") == ["always"]
    assert values_of(unit, "StartLimitIntervalSec") == ["0"]


@pytest.mark.parametrize(
    ("command", "keys", "expected"),
    [
        ("join", "", []),
        ("join", "data: my share", ["my share"]),
        ("join", "data: {a: link/patients.csv, b: disk}", ["disk", "my share"]),
        ("join", "script: code/train.py", ["code"]),
        ("join", "folder: disk/not/yet/made", ["disk"]),
        ("hub", "folder: disk/hub\ndata: my share", ["disk", "my share"]),
    ],
)
def test_a_unit_does_not_start_on_an_empty_mount_point(
    command: str, keys: str, expected: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    Path("my share/patients.csv").touch()
    Path("code/train.py").touch()
    Path("link").symlink_to("my share")
    Path("site.yaml").write_text(LOGIN + keys)
    assert main([command, "site.yaml", "--systemd"]) == 0
    assert awaited_mounts(capsys.readouterr().out) == expected


def test_a_unit_waits_for_its_file_and_for_the_default_folder(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("site.yaml").rename("code/site.yaml")
    monkeypatch.chdir("disk")
    assert main(["hub", "../code/site.yaml", "--systemd"]) == 0
    assert awaited_mounts(capsys.readouterr().out) == ["code", "disk"]


@pytest.mark.parametrize("command", ["join", "hub"])
def test_a_unit_gets_the_variables_of_runs_and_no_secret(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    os.environ.update(
        ROLEML_DEVICE="cuda:0,cuda:1",
        CUDA_VISIBLE_DEVICES="",  # this hides all GPUs
        HF_HOME='/srv/100% "my" $models\\',
        http_proxy="http://proxy.example:3128",
        https_proxy="me:hidden@proxy.example:3128",
        HF_ENDPOINT="https://mirror.example?token=hidden",
        HF_TOKEN="hidden",
        ROLEML_PICKLE_KEY="hidden",
        ROLEML_BROKER_ADMIN_PASSWORD="hidden",
    )
    assert main([command, "site.yaml", "--systemd"]) == 0
    unit, warning = capsys.readouterr()
    assert shlex.split(" ".join(values_of(unit, "Environment"))) == [
        "ROLEML_DEVICE=cuda:0,cuda:1",
        "CUDA_VISIBLE_DEVICES=",
        'HF_HOME=/srv/100%% "my" $models\\',
        "http_proxy=http://proxy.example:3128",
    ]
    assert "hidden" not in unit + warning
    assert "it does not get HF_TOKEN, HF_ENDPOINT, https_proxy" in warning


def test_the_unit_of_a_broker_finds_a_rabbitmq_from_conda(capsys: pytest.CaptureFixture[str]) -> None:
    os.environ["PATH"] = "/home/owner/my conda/bin:/usr/bin"
    assert main(["broker", "up", "--host", "hub.example", "--folder", "disk", "--systemd"]) == 0
    (variables,) = values_of(capsys.readouterr().out, "Environment")
    assert shlex.split(variables) == ["PATH=/home/owner/my conda/bin:/usr/bin"]


def test_a_unit_does_not_restart_a_removed_site() -> None:
    assert values_of(systemd.unit(["join"]), "RestartPreventExitStatus") == [str(NO_LOGIN)]


def test_systemd_expands_nothing_in_a_command() -> None:
    (start,) = values_of(systemd.unit(["join", "${HOME} %h\r\n"]), "ExecStart")
    assert start.endswith(r' -m roleml join "$${HOME} %%h\r\n"')
