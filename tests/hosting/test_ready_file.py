"""The file for health checks exists exactly while the actor is in service."""

from __future__ import annotations

import os
import threading
from pathlib import Path

import pytest

from roleml.hosting import ready_file
from roleml.hosting.ready_file import prepare_ready_file, present_while
from tests.actors import wait_until


def test_the_file_of_an_earlier_process_is_removed(tmp_path: Path) -> None:
    file = tmp_path / "run" / "roleml" / "ready"
    prepare_ready_file(file)
    file.touch()
    prepare_ready_file(file)
    assert not file.exists()


def test_the_file_follows_the_actor_and_is_gone_at_the_end(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ready_file, "POLL_S", 0.005)
    file, ready = tmp_path / "ready", threading.Event()
    with present_while(ready.is_set, file):
        ready.set()
        wait_until(file.exists)
        ready.clear()
        wait_until(lambda: not file.exists())
        ready.set()
        wait_until(file.exists)
    assert not file.exists()


def test_the_file_is_renewed_while_another_thread_computes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(ready_file, "POLL_S", 0.005)
    monkeypatch.setattr(ready_file, "RENEW_S", 0.02)
    file, ended = tmp_path / "ready", threading.Event()

    def compute() -> None:
        while not ended.is_set():
            sum(range(1000))

    handler = threading.Thread(target=compute)
    with present_while(lambda: True, file):
        handler.start()
        try:
            wait_until(file.exists)
            for _ in range(2):
                os.utime(file, (0, 0))
                wait_until(lambda: file.stat().st_mtime > 0)
        finally:
            ended.set()
            handler.join()
