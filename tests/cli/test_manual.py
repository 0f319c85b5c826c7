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
