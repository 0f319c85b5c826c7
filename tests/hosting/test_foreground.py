"""An actor in the foreground: its broker, its exit code, and the words for its errors."""

from __future__ import annotations

import argparse
import errno
import os
from pathlib import Path

import pytest

from roleml.hosting.batch import check_forms, recording_of
from roleml.hosting.foreground import RunFailedError, describe, exit_code, telling
from roleml.hosting.launch import BROKER_VARIABLE, Launch, broker_chosen, chosen_broker
from roleml.messaging.exceptions import DecodeError, MsgConnectionError
from roleml.shared.usage import CommandError


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (CommandError("wrong"), 2, "wrong"),
        (MsgConnectionError("away"), 3, "away"),
        (DecodeError("garbled"), 1, "garbled"),
        (KeyboardInterrupt("x"), 130, "KeyboardInterrupt: x"),
        (OSError(errno.EIO, "broken", "f"), 1, "cannot use f: broken"),
        (OSError("plain"), 1, "OSError: plain"),
        (RunFailedError("x", KeyError(1)), 1, "run() of role x failed: KeyError: 1"),
    ],
)
def test_each_kind_of_error_has_its_code_and_words(error: BaseException, code: int, text: str) -> None:
    assert (exit_code(error), describe(error)) == (code, text)


def test_a_command_prints_its_errors_but_leaves_those_of_its_user(capsys: pytest.CaptureFixture[str]) -> None:
    @telling("program")
    def command(arguments: argparse.Namespace) -> int:
        raise arguments.error

    assert command(argparse.Namespace(error=MsgConnectionError("away"))) == 3
    assert "program: error: away\n" in capsys.readouterr().err
    with pytest.raises(CommandError):
        command(argparse.Namespace(error=CommandError("wrong")))


@pytest.mark.parametrize("before", [None, "embedded://before"])
@pytest.mark.parametrize("url", [None, "embedded://chosen"])
def test_a_broker_is_chosen_only_within_the_context(
    before: str | None, url: str | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv(BROKER_VARIABLE, before or "")
    if before is None:
        monkeypatch.delenv(BROKER_VARIABLE)
    with broker_chosen(url):
        assert chosen_broker(None, "disabled://") == (url or before or "disabled://")
        assert chosen_broker("embedded://typed") == "embedded://typed"
    assert os.environ.get(BROKER_VARIABLE) == before


def test_modules_are_in_the_source_or_else_in_the_working_folder() -> None:
    bare = Launch({})
    working = bare.changed(workdir="work")
    launches = [bare, working, working.changed(src="src"), working.changed(workdir=None)]
    assert [each.source for each in launches] == [".", "work", "src", "work"]


def test_a_mistake_that_several_actors_share_is_told_once() -> None:
    with pytest.raises(CommandError) as raised:
        check_forms([Launch({"name": "a", "sed": 1}), Launch({"name": "b", "sed": 1, "rols": {}})])
    assert [str(raised.value).count(f"{key}: ") for key in ("sed", "rols")] == [1, 1]
    assert raised.value.__notes__[0].startswith("[RML-C")


@pytest.mark.parametrize("broker", ["embedded://", "disabled://"])
def test_a_process_without_a_shared_broker_cannot_be_recorded(broker: str, tmp_path: Path) -> None:
    with pytest.raises(CommandError, match="need a broker that connects processes"):
        recording_of([Launch({"name": "a"}, broker=broker)], tmp_path, None)
