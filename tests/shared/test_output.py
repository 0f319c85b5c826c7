"""Output to terminals, to code pages, and to a reader that has gone."""

from __future__ import annotations

import errno
import io
import os
import sys
from unittest.mock import Mock

import pytest

from roleml.hosting.console import Console
from roleml.shared import output
from roleml.shared.output import (
    NOBODY_READS,
    can_draw,
    fitted,
    is_closed_pipe,
    surviving_its_reader,
    use_utf8_streams,
)
from tests.actors import DEADLINE_S, in_thread


@pytest.mark.parametrize("buffering", [1, -1], ids=["at a write", "at a flush"])
@pytest.mark.parametrize("in_main_thread", [True, False])
def test_only_the_main_thread_ends_when_nobody_reads(
    buffering: int, in_main_thread: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    with open(writing, "w", buffering, encoding="utf-8") as stream, monkeypatch.context() as patch:
        patch.setattr(sys, "stdout", stream)
        with surviving_its_reader():
            if in_main_thread:
                with pytest.raises(SystemExit) as raised:
                    print("lost", flush=buffering < 0)  # noqa: T201
                assert raised.value.code == NOBODY_READS
            else:
                in_thread(print, "lost", flush=buffering < 0).result(DEADLINE_S)
            assert os.path.samestat(os.fstat(writing), os.stat(os.devnull))
        assert sys.stdout is stream


@pytest.mark.parametrize(
    ("line", "lines"),
    [
        ("short", ["short"]),
        ("by all  a label of two words, too", ["by all  a label of two", "        words, too"]),
        ("error: write a name such as my_app.CNN", ["error: write a name such as", "  my_app.CNN"]),
        (
            "rounds  3 of fedavg, with well-known clients",
            ["rounds  3 of fedavg, with", "        well-known clients"],
        ),
        (
            "next  roleml train 'my own data' --model mlp",
            ["next  roleml train \\", "      'my own data' \\", "      --model mlp"],
        ),
    ],
)
def test_lines_break_between_words_only_in_a_terminal(
    line: str, lines: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("COLUMNS", "28")
    monkeypatch.setattr(output, "has_posix", lambda: True)
    assert fitted(f"{line}\nend", Mock(isatty=lambda: True)).split("\n") == [*lines, "end"]
    assert fitted(line, Mock(isatty=lambda: False)) == line


@pytest.fixture
def on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "has_posix", lambda: False)


def redirected_on_windows() -> io.TextIOWrapper:
    return io.TextIOWrapper(io.BytesIO(), encoding="cp1252", newline="\n", write_through=True)


@pytest.mark.usefixtures("on_windows")
@pytest.mark.parametrize("start", ["", '$env:PYTHONPATH="my app"; '])
def test_a_command_stays_whole_on_windows(start: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "28")
    line = f'next  {start}roleml train "my own data" --model mlp'
    assert fitted(line, Mock(isatty=lambda: True)) == line


@pytest.mark.parametrize(
    ("has_posix", "terminal", "draws"),
    [(True, "", False), (True, "xterm", True), (False, "", True), (False, "dumb", False)],
)
def test_only_windows_draws_without_the_name_of_a_terminal(
    has_posix: bool, terminal: str, draws: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "has_posix", lambda: has_posix)
    monkeypatch.setenv("TERM", terminal)
    assert can_draw(Mock(isatty=lambda: True)) == draws
    assert not can_draw(Mock(isatty=lambda: False))


def test_an_invalid_argument_means_a_closed_pipe_only_on_windows(monkeypatch: pytest.MonkeyPatch) -> None:
    error = OSError(errno.EINVAL, "Invalid argument")
    monkeypatch.setattr(output, "has_posix", lambda: True)
    assert not is_closed_pipe(error)
    monkeypatch.setattr(output, "has_posix", lambda: False)
    assert is_closed_pipe(error)
    assert not is_closed_pipe(OSError(errno.ENOSPC, "No space left on device"))


def test_only_letters_outside_of_the_code_page_are_escaped() -> None:
    assert fitted("γ-GT in µg", redirected_on_windows()) == r"\u03b3-GT in µg"
    assert fitted("γ-GT in µg", io.StringIO()) == "γ-GT in µg"


def test_the_console_of_several_processes_escapes_such_letters() -> None:
    stream = redirected_on_windows()
    Console(["north"], stream).feed("north", "γ-GT\n".encode())
    assert stream.buffer.getvalue() == b"north | \\u03b3-GT\n"


@pytest.mark.usefixtures("on_windows")
@pytest.mark.parametrize(("chosen", "encoding"), [("", "utf-8"), ("cp1252", "cp1252")])
def test_commands_write_utf8_on_windows_unless_the_user_has_chosen(
    chosen: str, encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    streams = {name: redirected_on_windows() for name in ("stdin", "stdout", "stderr")}
    with monkeypatch.context() as patch:
        patch.setenv("PYTHONIOENCODING", chosen)
        for name, stream in streams.items():
            patch.setattr(sys, name, stream)
        use_utf8_streams()
    assert {stream.encoding for stream in streams.values()} == {encoding}
