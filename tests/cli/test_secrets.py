"""Errors do not show a password that is in the wrong place."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.shared.printable import without_passwords

URL = f"amqp://me@lab:{'hidden@:/' * 8}@host/app"


@pytest.mark.parametrize("command", ["check", "run", "simulate", "broker provision"])
@pytest.mark.parametrize(
    "content",
    [
        f"name: a\nbroker: [{URL}]",
        f"{{name: a, broker:{URL}}}",
        f"profiles: [{{broker: {URL}}}]",
        "name: a\nbroker: me:hidden@host",
        "app.a:hidden\napp.b:hidden",
        "ROLEML_BROKER_PASSWORD=hidden",
    ],
    ids=["list", "key", "no name", "no scheme", "passwords", "environment"],
)
def test_a_wrong_file_is_explained_without_its_password(
    command: str, content: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (file := tmp_path / "a.yaml").write_text(content)
    assert main([*command.split(), str(file)]) in (1, 2)
    output = "".join(capsys.readouterr())
    assert "error" in output
    assert "hidden" not in output


@pytest.mark.parametrize("words", ["run a.yaml --brokr", "--broker", "run", "run a.yaml --stop-timeout"])
def test_a_wrong_command_is_explained_without_its_password(
    words: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="2"):
        raise SystemExit(main([*words.split(), URL]))
    output = capsys.readouterr().err
    assert "amqp://me@lab:...@host/app" in output
    assert "hidden" not in output


def test_forget_explains_that_it_cannot_use_the_url_of_actors(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["broker", "forget", "a", "--broker", "amqp://{actor}@host/app?password_file=none"]) == 2
    assert "URL of an administrator" in capsys.readouterr().err


def test_the_next_steps_of_a_training_do_not_show_the_password_of_its_broker(
    double_url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = ["--model", "mlp", "--clients", "2", "--rounds", "1", "-o", str(tmp_path)]
    assert main(["train", "digits", *options, "--broker", double_url]) == 0
    output = capsys.readouterr().out
    assert double_url not in output
    assert f"--broker {without_passwords(double_url)} --start-from" in output
