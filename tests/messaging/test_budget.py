"""Waiting bodies share one budget, and beyond it one file."""

from __future__ import annotations

import errno
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from roleml.messaging import budget
from roleml.messaging.budget import Budget, SpilledBody, copy_within_budget, within_budget
from roleml.messaging.codec import Body, Codec
from roleml.messaging.exceptions import DecodeError
from roleml.shared import spool

codec = Codec()


@pytest.fixture(autouse=True)
def _new_spool(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv(spool.FOLDER, str(tmp_path))
    monkeypatch.setenv(spool.FROM_MB, "0.1")
    monkeypatch.setattr(spool, "_has_warned", False)
    monkeypatch.setattr(spool, "_is_in_memory", lambda _: False)
    monkeypatch.setattr(spool, "_sizes", {})
    monkeypatch.setattr(spool, "_current_file", spool._CurrentFile())
    monkeypatch.setattr(budget, "MEMORY", Budget(25_000))
    monkeypatch.setattr(budget, "FILES", Budget(2))
    spool.spool_settings.cache_clear()
    yield
    spool.spool_settings.cache_clear()


def body_of(number: int, nbytes: int = 10_000) -> Body:
    return codec.encode(np.full(nbytes, number % 256, np.uint8)).snapshot()


def bytes_on_disk() -> list[int]:
    return [os.fstat(file.fileno()).st_size for file in spool._sizes]


def test_bodies_beyond_the_budget_go_to_disk_until_others_have_left() -> None:
    bodies = [within_budget(body_of(number)) for number in range(4)]
    assert [isinstance(each, SpilledBody) for each in bodies] == [False, False, True, True]
    for number, waiting in enumerate(bodies):
        original = body_of(number)
        assert (waiting.nbytes, waiting.buffer_bytes) == (original.nbytes, 10_000)
        assert (waiting.to_frame(), waiting.digest()) == (original.to_frame(), original.digest())
        assert codec.decode(waiting).tolist() == [number] * 10_000
    del bodies, waiting
    assert (budget.MEMORY.used, bytes_on_disk()) == (0, [])


@pytest.mark.parametrize("nbytes", [10_000, 30_000])
def test_a_body_that_many_actors_share_counts_once(nbytes: int) -> None:
    shared = body_of(1, nbytes)
    assert len({within_budget(shared) for _ in range(50)}) == 1


@pytest.mark.parametrize(("nbytes", "files"), [(20_000, 1), (110_000, 3)])
def test_many_copies_need_few_files_and_ignore_later_changes(nbytes: int, files: int) -> None:
    array, copies = np.zeros(nbytes, np.uint8), []
    for number in range(250):
        array[:] = number
        copies.append(copy_within_budget(codec.encode(array)))
    assert len(bytes_on_disk()) == files
    assert [int(codec.decode(each).sum()) for each in copies] == [number * nbytes for number in range(250)]


@pytest.mark.parametrize("cause", ["limit", "no spool", "full disk"])
def test_without_room_on_disk_nothing_is_lost(
    cause: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    if cause == "full disk":
        monkeypatch.setattr(spool.shutil, "disk_usage", lambda _: type("Usage", (), {"free": 50_000}))
    else:
        monkeypatch.setenv(spool.LIMIT_MB, "0.05" if cause == "limit" else "0")
    array, bodies = np.zeros(10_000, np.uint8), []
    for number in range(20):
        array[:] = number
        bodies.append(
            copy_within_budget(codec.encode(array)) if number % 2 else within_budget(body_of(number))
        )
    assert sum(bytes_on_disk()) <= 50_000
    assert [codec.decode(each)[-1] for each in bodies] == list(range(20))
    assert caplog.text.count("stay in memory") == (cause != "no spool")


def test_a_failing_disk_is_an_error_of_decoding(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: Any) -> bytes:
        raise OSError(errno.EIO, "Input/output error")

    body = within_budget(body_of(1, 30_000))
    monkeypatch.setattr(spool._SharedFile, "read", fail)
    with pytest.raises(DecodeError, match="temporary file"):
        codec.decode(body)


@settings(suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.tuples(st.integers(0, 4), st.none() | st.binary(max_size=40))))
def test_records_keep_their_content_and_reuse_freed_space(steps: list[tuple[int, bytes | None]]) -> None:
    """Each step appends to a record, or frees it."""
    records: dict[int, spool.SpoolRecord] = {}
    expected: dict[int, bytes] = {}
    most_bytes = 0
    for name, data in steps:
        if data is None:
            records.pop(name, None)
            expected.pop(name, None)
        else:
            records.setdefault(name, spool.SpoolRecord()).append(data)
            expected[name] = expected.get(name, b"") + data
        most_bytes = max(most_bytes, sum(map(len, expected.values())))
        assert {name: bytes(record.read()) for name, record in records.items()} == expected
        assert sum(bytes_on_disk()) == sum(spool._sizes.values()) <= most_bytes


def test_a_forked_child_leaves_the_records_of_its_parent_alone(monkeypatch: pytest.MonkeyPatch) -> None:
    first, last = spool.spool_record([b"first"]), spool.spool_record([b"last"])
    assert first is not None
    monkeypatch.setattr(spool.os, "getpid", lambda: -1)
    del last
    assert bytes_on_disk() == [len(b"firstlast")]
    with pytest.raises(OSError, match="parent"):
        first.append(b"more")
