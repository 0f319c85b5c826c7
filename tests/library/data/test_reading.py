"""Data that is read once by all clients in a process, and by several processes."""

from __future__ import annotations

import errno
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import numpy as np
import pytest

from roleml.library.data.common.reading import read_once

pytestmark = pytest.mark.cold_starts

MODULE = """
import numpy as np
from roleml.library.data.common.reading import read_once

@read_once
def data(size, *, scale=1):
    with open("reads", "a") as reads:
        reads.write(f"{size} ")
    return {"x": np.arange(size) * scale, "name": "data", "empty": np.empty((0, 3))}
"""

PROGRAM = """
import re
from data_to_share import data
for size in (100_000, 100_000, 3):
    read = data(size, scale=2)
    assert read["x"].sum() == size * (size - 1) and read["name"] == "data" and read["empty"].shape == (0, 3)
address = data(100_000, scale=2)["x"].ctypes.data
for line in open("/proc/self/maps"):
    begin, end = (int(each, 16) for each in re.match("([0-9a-f]+)-([0-9a-f]+)", line).groups())
    if begin <= address < end:
        print(line.split()[-1])
data(100_000, scale=2)["x"][:] = 0  # wrong, and nobody else sees it
"""


def test_several_clients_read_a_file_once() -> None:
    reads = []

    @read_once
    def data(size: int) -> object:
        reads.append(size)
        return np.zeros(size)

    assert data(3) is data(3)
    assert data(3) is not data(4)
    assert reads == [3, 4]


@pytest.mark.posix
@pytest.mark.skipif(sys.platform != "linux", reason="/proc shows what memory is shared")
def test_several_processes_read_a_file_once_and_share_its_memory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "data_to_share.py").write_text(MODULE)
    shared = tmp_path / "shared"
    shared.mkdir()
    monkeypatch.setenv("ROLEML_SHARED_DATA", str(shared))
    root = Path(__file__).resolve().parents[3]
    monkeypatch.setenv("PYTHONPATH", str(root))
    files = [
        subprocess.run(
            [sys.executable, "-c", PROGRAM], cwd=tmp_path, stdout=subprocess.PIPE, check=True
        ).stdout
        for _ in range(2)
    ]
    assert files[0] == files[1]
    assert Path(files[0].decode().strip()).parent == shared
    assert (tmp_path / "reads").read_text() == "100000 3 "


def numbers_below(size: int) -> np.ndarray:
    return np.arange(size)


def test_a_file_system_without_locks_lets_each_process_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROLEML_SHARED_DATA", str(tmp_path))
    monkeypatch.setattr(
        "roleml.library.data.common.reading.lock_file",
        Mock(side_effect=OSError(errno.ENOLCK, "No locks available")),
    )
    assert read_once(numbers_below)(3).tolist() == [0, 1, 2]


def test_two_local_functions_with_one_name_keep_their_own_data(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("ROLEML_SHARED_DATA", str(tmp_path))
    first = read_once(lambda: np.zeros(1))
    second = read_once(lambda: np.ones(1))
    assert [first().item(), second().item()] == [0, 1]
