"""The advice on a missing login at a hub, and on one that a simulation takes for its broker."""

from __future__ import annotations

from pathlib import Path
from typing import NoReturn

import pytest

from roleml.cli.main import main
from roleml.messaging.exceptions import MsgConnectionError

URL, HINT = "amqp://alice@broker.invalid/study", "ROLEML_BROKER has chosen this broker"


@pytest.mark.parametrize(
    ("exported", "words", "code", "has_hint"),
    [(URL, [], 3, True), (f"{URL}?password_file=users", [], 2, True), (URL, ["--broker", URL], 3, False)],
)
def test_a_simulation_says_that_the_environment_has_chosen_its_broker(
    exported: str,
    words: list[str],
    code: int,
    has_hint: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    def refuse(*_: object, broker: str, **__: object) -> NoReturn:
        raise MsgConnectionError(f"cannot connect to {broker}: the user name or the password is wrong")

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("ROLEML_BROKER", exported)
    monkeypatch.setattr("roleml.simulation.command_line.launch", refuse)
    Path("users").write_text("study.alice:a\nstudy.bob:b\n")
    Path("a.yaml").write_text("profiles: [{name: a}]\nroles: {a: {selector: random-selector}}")
    assert main(["simulate", "a.yaml", *words]) == code
    told = capsys.readouterr().err
    assert ("password" in told, HINT in told) == (True, has_hint)


@pytest.mark.parametrize("command", ["deliver 1", "devices", "stop 1", "devices --broker"])
def test_a_user_without_a_login_is_asked_for_her_invitation(
    command: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    for name in ("ROLEML_BROKER", "ROLEML_INVITATION"):
        monkeypatch.delenv(name, raising=False)
    assert main(command.split()) == 2
    told = capsys.readouterr().err
    assert "add --broker NAME.invitation, or set ROLEML_INVITATION" in told
    assert "amqp" not in told
