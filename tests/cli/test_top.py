"""`roleml top` with prepared surveys, and the live display of a run."""

from __future__ import annotations

import re
import sys
from contextlib import nullcontext
from types import SimpleNamespace

import pytest

from roleml.cli.main import main
from roleml.cli.progress.live import LiveDisplay
from roleml.cli.status import command
from roleml.monitoring.survey import Sight, Survey
from tests.cli.test_display import progress

ERASE_LINE, RED = "\x1b[2K", "\x1b[1;31m"


@pytest.fixture
def terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("NO_COLOR", "TTY_COMPATIBLE", "TTY_INTERACTIVE"):
        monkeypatch.delenv(name, raising=False)
    for name, value in {"FORCE_COLOR": "1", "TERM": "xterm", "COLUMNS": "100", "LINES": "40"}.items():
        monkeypatch.setenv(name, value)
    monkeypatch.setattr("roleml.cli.status.screen.can_draw", lambda _: True)


def top(monkeypatch: pytest.MonkeyPatch, sights: list[Sight], *options: str) -> list[float]:
    """Run the command with surveys that take half a second each, and return its pauses."""
    surveys, pauses = [], []

    def look(_: float) -> Survey:
        surveys.append(Survey({sight.name: sight for sight in sights}, None, 0.0))
        return surveys[-1]

    clock = SimpleNamespace(monotonic=lambda: 100 + len(surveys) / 2, sleep=pauses.append)
    monkeypatch.setattr(command, "surveying", lambda _: nullcontext(SimpleNamespace(look=look)))
    monkeypatch.setattr(command, "time", clock)
    assert main(["top", *options]) == 0
    return pauses


def test_the_time_of_a_survey_counts_towards_the_interval(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    assert top(monkeypatch, [Sight("a", "offline")], "-n", "3", "-i", "2") == [1.5, 1.5]
    said = capsys.readouterr().out
    assert len(re.findall(r"^\d\d:\d\d:\d\d\n0 of 1 actors online\n", said, re.MULTILINE)) == 3


@pytest.mark.parametrize(("silent", "more"), [(7, []), (10, ["  3 more lines: roleml status"])])
def test_at_most_eight_remarks_are_above_the_table(
    silent: int, more: list[str], monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    top(monkeypatch, [Sight(f"a{number}", "silent") for number in range(silent)], "-n", "1")
    lines = capsys.readouterr().out.splitlines()
    assert sum(line.startswith("! ") for line in lines) == 7
    assert [line for line in lines if "more lines" in line] == more


@pytest.mark.usefixtures("terminal")
def test_an_offline_actor_is_red_on_a_terminal(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    top(monkeypatch, [Sight("a", "offline")], "-n", "1")
    assert f"{RED}offline" in capsys.readouterr().out


@pytest.mark.usefixtures("terminal")
def test_the_display_of_a_run_is_replaced_and_gives_way_to_a_debugger(
    capsys: pytest.CaptureFixture[str],
) -> None:
    def cmdloop() -> None:  # the name of pdb's method
        show(progress(3))

    errors = sys.stderr
    with LiveDisplay() as show:
        show(progress(1))
        assert "1/30" in capsys.readouterr().err
        show(progress(2))
        assert ERASE_LINE in capsys.readouterr().err.partition("2/30")[0]
        cmdloop()
        said = capsys.readouterr().err
        assert ("3/30" in said, said.endswith(ERASE_LINE), sys.stderr) == (False, True, errors)
        show(progress(4))
    assert ERASE_LINE not in capsys.readouterr().err.rpartition("4/30")[2]
    assert sys.stderr is errors
