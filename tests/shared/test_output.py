"""Output whose reader has gone."""

from __future__ import annotations

import os
import sys

import pytest

from roleml.shared.output import NOBODY_READS, surviving_its_reader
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
