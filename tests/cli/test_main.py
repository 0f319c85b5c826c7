from __future__ import annotations

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

import roleml
from roleml.cli.demo.options import TRAINING_DIGITS
from roleml.cli.main import main, parser
from roleml.library.data.builtin.digits import DigitsDataset
from tests.released.flags import parsers

pytestmark = pytest.mark.cold_starts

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
    assert capsys.readouterr().out.startswith(f"roleml {roleml.__version__}+")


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
@pytest.mark.first_rows(1)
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


def test_the_help_lists_each_command_once_and_those_for_beginners_first(
    capsys: pytest.CaptureFixture[str],
) -> None:
    listed = re.findall(r"^    ([a-z]+)  ", asked_wrongly(capsys), re.MULTILINE)
    assert sorted(listed) == sorted(each.prog[7:] for each in parsers(parser()) if each.prog.count(" ") == 1)
    assert listed[:2] == ["demo", "train"]


def test_no_help_calls_a_site_a_standing_device() -> None:
    for each in parsers(parser()):
        each.add_all_flags()
        assert not re.search(r"standing\s+(device|site)", each.format_help(), re.IGNORECASE), each.prog


def test_each_help_fits_a_terminal_and_breaks_no_word(monkeypatch: pytest.MonkeyPatch) -> None:
    for each in parsers(parser()):
        each.add_all_flags()
        monkeypatch.setenv("COLUMNS", "1000")
        words = each.format_help().split()
        monkeypatch.setenv("COLUMNS", "80")
        assert each.format_help().split() == words
        assert [line for line in each.format_help().splitlines() if len(line) > 80] == []


@pytest.mark.parametrize(
    ("line", "command", "end"),
    [
        ("trian digits", "", "unknown command 'trian'; did you mean 'train'?"),
        ("xyzzy", "", "'roleml --help' lists the commands"),
        ("--verison", "", "did you mean --version?"),
        ("--seed 3 train", "", "as in 'roleml COMMAND --seed'"),
        ("broker upp", " broker", "did you mean 'up'?"),
        ("broker up --prot=1", " broker up", "arguments: --prot=1; did you mean --port?"),
        ("train digits --roudns 3", " train", "did you mean --rounds?"),
        ("train digits -rounds 3", " train", "did you mean --rounds?"),
        ("train digits --batch_size 3", " train", "did you mean --batch-size?"),
        ("train digits --learning-rate 1", " train", "did you mean --lr?"),
        ("train digits --xyzzy", " train", "'roleml train --help' lists the options"),
        ("train digits --rounds 3 4", " train", "unrecognized arguments: 4"),
        ("predict --modle mlp", " predict", "did you mean --model?"),
        ("simulate a.yaml --rounds 3", " simulate", "write --set rounds=VALUE"),
    ],
)
def test_a_misspelt_word_gets_a_suggestion_and_the_usage_of_its_own_command(
    line: str, command: str, end: str, capsys: pytest.CaptureFixture[str]
) -> None:
    first, *_, last = asked_wrongly(capsys, *line.split()).splitlines()
    assert first.startswith(f"usage: roleml{command} ")
    assert last.startswith(f"roleml{command}: error: ")
    assert last.endswith(end)


@pytest.mark.parametrize("command", ["train digits --model mlp", "stats rows.csv"])
def test_a_training_shows_a_sign_of_life_before_it_imports_numpy(command: str) -> None:
    code = (
        "import sys; from roleml.cli.main import main\n"
        "sys.addaudithook(lambda event, of: event == 'import' and of[0] == 'numpy' and sys.exit(7))\n"
        f"main({command.split()})"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False)
    assert (done.returncode, done.stderr) == (7, "reading the data ...\n")


def test_the_broker_of_a_training_is_an_option(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.chdir(tmp_path)
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        url = f"amqp://me@127.0.0.1:{closed.getsockname()[1]}"
        monkeypatch.setenv("ROLEML_BROKER", "embedded://")
        assert main(["train", "digits", "--model", "mlp", "--broker", url.replace("@", ":x@")]) == 3
    assert f"cannot connect to {url}" in capsys.readouterr().err
