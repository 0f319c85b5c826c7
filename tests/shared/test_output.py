"""Output whose reader has gone."""

from __future__ import annotations

import os
import sys
from unittest.mock import Mock

import pytest

from roleml.shared.output import NOBODY_READS, fitted, surviving_its_reader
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
    assert fitted(f"{line}\nend", Mock(isatty=lambda: True)).split("\n") == [*lines, "end"]
    assert fitted(line, Mock(isatty=lambda: False)) == line
