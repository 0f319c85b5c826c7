from __future__ import annotations

import os
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import roleml
from roleml.cli.demo.options import TRAINING_DIGITS
from roleml.cli.main import main
from roleml.library.data.digits import DigitsDataset

CONFIG = str(Path(__file__).resolve().parents[2] / "examples" / "fedavg" / "config.yaml")


def asked_wrongly(capsys: pytest.CaptureFixture[str], *arguments: str) -> str:
    with pytest.raises(SystemExit) as raised:
        main(arguments)
    assert raised.value.code == 2
    return capsys.readouterr().err


def test_version_is_the_package_version(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as raised:
        main(["--version"])
    assert raised.value.code == 0
    assert capsys.readouterr().out == f"roleml {roleml.__version__}\n"


def test_a_user_without_a_home_folder_can_use_the_commands(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    def unknown(_: int) -> None:
        raise KeyError("uid not found")

    monkeypatch.delenv("HOME", raising=False)
    monkeypatch.delenv("XDG_DATA_HOME", raising=False)
    monkeypatch.setattr("pwd.getpwuid", unknown)
    with pytest.raises(SystemExit) as raised:
        main(["--version"])
    assert raised.value.code == 0
    assert main(["broker", "down"]) == 2
    assert "no home folder: name a folder with --folder, or set HOME" in capsys.readouterr().err
    assert main(["broker", "down", "--folder", str(tmp_path)]) == 0


def test_help_lists_the_commands(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    assert "demo" in capsys.readouterr().out


def test_the_error_for_an_unknown_command_lists_the_known_ones(capsys: pytest.CaptureFixture[str]) -> None:
    error = asked_wrongly(capsys, "demmo")
    assert "demmo" in error
    assert "demo" in error.replace("demmo", "")


@pytest.mark.parametrize(
    ("arguments", "said"),
    [
        (["--clients", "0"], "argument --clients: must be at least 1, not 0"),
        (["--clients", "few"], "argument --clients: expected a whole number, not 'few'"),
        (["--rounds", "-3"], "argument --rounds: must be at least 1, not -3"),
        (["--epochs", "1.5"], "argument --epochs: expected a whole number, not '1.5'"),
        (["--select-ratio", "1.2"], "argument --select-ratio: must be above 0 and at most 1"),
        (["--select-ratio", "nan"], "argument --select-ratio: must be above 0 and at most 1"),
        (["--alpha", "0"], "argument --alpha: must be above 0, not 0"),
        (["--alpha", "inf"], "argument --alpha: must be finite, not inf"),
        (["--seed", "-1"], "argument --seed: must be at least 0, not -1"),
    ],
)
def test_the_error_for_an_option_out_of_range_has_the_range(
    capsys: pytest.CaptureFixture[str], arguments: list[str], said: str
) -> None:
    assert said in asked_wrongly(capsys, "demo", *arguments)


def test_more_clients_than_digits_are_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert len(DigitsDataset("train")) == TRAINING_DIGITS
    assert main(["demo", "--clients", str(TRAINING_DIGITS + 1)]) == 2
    assert "--clients 1438 is too high: each client needs a training digit" in capsys.readouterr().err


def test_the_error_for_a_ratio_that_selects_no_client_has_the_smallest_valid_one(
    capsys: pytest.CaptureFixture[str],
) -> None:
    assert main(["demo", "--clients", "4", "--select-ratio", "0.1"]) == 2
    error = capsys.readouterr().err
    assert "--select-ratio 0.1 of 4 clients selects nobody" in error
    assert "at least 0.25" in error


@pytest.mark.parametrize("arguments", [["graph", CONFIG], ["explain", "RML-C008"], ["completion", "bash"]])
def test_a_command_ends_when_its_output_is_closed(arguments: list[str]) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with os.fdopen(writing, "w") as stream:
        command = [sys.executable, "-m", "roleml", *arguments]
        done = subprocess.run(
            command, stdout=stream, stderr=subprocess.PIPE, text=True, timeout=200, check=False
        )
    assert done.stderr == ""
    assert done.returncode == 141


def test_without_arguments_the_commands_are_listed(capsys: pytest.CaptureFixture[str]) -> None:
    assert "train a model on your data" in " ".join(asked_wrongly(capsys).split())


@pytest.mark.parametrize("command", ["status", "top"])
def test_a_broker_that_does_not_run_is_not_taken_for_one_without_management(
    command: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        place = f"me:secret@127.0.0.1:{closed.getsockname()[1]}"
        assert main([command, "--broker", f"amqp://{place}", "--management", f"http://{place}"]) == 3
    error = capsys.readouterr().err
    assert "check that the broker is running there" in error
    assert "plugin" not in error
