"""The command line page of the manual lists all commands."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from roleml.cli.main import main

PAGE = Path(__file__).resolve().parents[2] / "docs/reference/cli.md"


def test_every_command_is_in_the_manual(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["--help"])
    commands = re.findall(r"^    ([a-z]+)  ", capsys.readouterr().out, re.MULTILINE)
    assert len(commands) > 15
    text = PAGE.read_text(encoding="utf-8")
    assert not [command for command in commands if f"`roleml {command}" not in text]


@pytest.mark.parametrize(
    ("command", "code"), [("", 0), ("train", 0), ("hub init", 0), ("broker up", 0), ("trian", 2)]
)
def test_help_prints_the_same_as_the_flag(
    command: str, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit):
        main([*command.split(), "--help"])
    expected = capsys.readouterr()
    with pytest.raises(SystemExit) as ended:
        main(["help", *command.split()])
    assert ended.value.code == code
    assert capsys.readouterr() == expected
