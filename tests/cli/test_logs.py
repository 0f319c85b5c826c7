"""`roleml logs` with prepared records and a clock. tests/broker/test_status.py follows real actors."""

from __future__ import annotations

import json
import queue
from contextlib import nullcontext
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.cli.main import main
from roleml.cli.remote import logs
from roleml.cli.remote.listeners import Lines
from roleml.library.recorder.logs import LogLine


class Application:
    """The actor `a` is connected, and `b` joins after a second. Only `a` sends its log."""

    def __init__(self) -> None:
        self.now_s = 100.0
        self.waiting: list[Lines] = []
        self.followed: list[str] = []

    def connected(self) -> list[str]:
        return ["a", "b"] if self.now_s > 101 else ["a"]

    def get(self, timeout: float) -> Lines:
        if self.waiting:
            return self.waiting.pop(0)
        self.now_s += timeout
        raise queue.Empty

    def get_nowait(self) -> Lines:
        return self.get(0)

    def add_to_relationship(self, name: str, member: object) -> None:
        self.followed.append(f"{name} {member} at {self.now_s:g}")

    def reports_of(self, names: Any, _: float) -> Any:
        return {name: {"log_remote": name == "a"} for name in names}


@pytest.fixture
def application(monkeypatch: pytest.MonkeyPatch) -> Application:
    app = Application()
    actor = Mock(reports_of=app.reports_of, ctx=SimpleNamespace(relationships=app))
    monkeypatch.setattr("roleml.cli.observer.observing", lambda *_, **__: nullcontext(actor))
    monkeypatch.setattr("roleml.cli.remote.listeners.LogListener", lambda: SimpleNamespace(arrived=app))
    monkeypatch.setattr(logs, "surveyor_of", lambda *_: app)
    monkeypatch.setattr(logs, "time", SimpleNamespace(monotonic=lambda: app.now_s))
    return app


def test_actors_that_join_are_followed_until_the_time_is_over(
    application: Application, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["logs", "--for", "5"]) == 0
    assert application.now_s == 105
    assert application.followed == ["logged a/actor at 100", "logged b/actor at 102"]
    assert capsys.readouterr().err.splitlines() == [
        "showing the logs of 1 actor; stop with Ctrl-C",
        "showing the logs of 2 actors; stop with Ctrl-C",
        "b does not send its log: its configuration has log_remote: false",
    ]


def test_only_lines_of_the_level_count_towards_the_number(
    application: Application, capsys: pytest.CaptureFixture[str]
) -> None:
    records = [LogLine(1.0, "b", level, "roleml", "text") for level in ("DEBUG", "INFO", "UNKNOWN")]
    application.waiting = [Lines("b", records, 7), Lines("b", records, 0)]
    assert main(["logs", "--actor", "b", "-n", "3", "--for", "5", "--json"]) == 0
    said = capsys.readouterr()
    assert [json.loads(line)["level"] for line in said.out.splitlines()] == ["INFO", "UNKNOWN", "INFO"]
    assert said.err.splitlines()[2:] == ["b dropped 7 lines"]
    assert (application.now_s, application.followed) == (100, ["logged b/actor at 100"])
