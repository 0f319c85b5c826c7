"""File locks, with the same tests on each system."""

from __future__ import annotations

import subprocess
import sys
import threading
from pathlib import Path

import pytest

from roleml.shared.file_locks import lock_file

pytestmark = pytest.mark.cold_starts


@pytest.fixture
def path(tmp_path: Path) -> Path:
    (tmp_path / "file").write_bytes(b"first\n")
    return tmp_path / "file"


def can_lock(path: Path, *, shared: bool) -> bool:
    with path.open("rb") as file:
        try:
            lock_file(file.fileno(), shared=shared, wait=False)
        except BlockingIOError:
            return False
    return True


@pytest.mark.parametrize("shared", [False, True])
def test_only_shared_locks_admit_each_other_and_closing_ends_a_lock(path: Path, shared: bool) -> None:
    with path.open("ab") as file:
        lock_file(file.fileno(), shared=shared)
        assert (can_lock(path, shared=True), can_lock(path, shared=False)) == (shared, False)
    assert can_lock(path, shared=False)


def test_others_can_read_and_write_a_locked_file(path: Path) -> None:
    with path.open("ab") as file:
        lock_file(file.fileno())
        with path.open("ab") as other:
            other.write(b"second\n")
        assert path.read_bytes() == b"first\nsecond\n"


def test_a_lock_is_awaited_until_its_holder_is_killed(path: Path) -> None:
    program = (
        "import sys; from roleml.shared.file_locks import lock_file; "
        "file = open(sys.argv[1], 'ab'); lock_file(file.fileno()); print(flush=True); input()"
    )
    command = [sys.executable, "-c", program, str(path)]
    with (
        subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder,
        path.open("ab") as file,
    ):
        assert holder.stdout.readline()
        waiter = threading.Thread(target=lock_file, args=[file.fileno()], daemon=True)
        waiter.start()
        waiter.join(0.05)
        assert waiter.is_alive()
        holder.kill()
        waiter.join()
        assert not can_lock(path, shared=True)
