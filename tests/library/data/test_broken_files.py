"""The note that names the file on which a user's reader or dataset has failed."""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml.library.data import read


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    for number in range(8):
        (tmp_path / f"scan{number}").write_text("broken" if number == 5 else "1")
    return tmp_path


def in_list(path: str) -> Any:
    return [float(file.read_text()) for file in Path(path).iterdir()]


def in_nested_dict(path: str) -> Any:
    return [{file: float(file.read_text()) for file in each.iterdir()} for each in [Path(path)]]


def in_generator(path: str) -> Any:
    return sum(float(file.read_text()) for file in Path(path).iterdir())


class Clips:
    def __init__(self, path: str) -> None:
        self.folder = Path(path)

    def __len__(self) -> int:
        return 20

    def __getitem__(self, index: int) -> Any:
        return np.array([float(file.read_text()) for file in self.folder.iterdir()]), index % 2


class ClipsWithHandle(Clips):
    """A dataset whose second attempt fails in another way."""

    def __getitem__(self, index: int) -> Any:
        folder = vars(self).pop("folder")
        return np.array([float(file.read_text()) for file in folder.iterdir()]), index % 2


def test_reading_an_item_again_does_not_replace_its_error(folder: Path) -> None:
    with pytest.raises(ValueError, match="could not convert"):
        read(folder, reader=ClipsWithHandle)


@pytest.mark.parametrize("reader", [in_list, in_nested_dict, in_generator, Clips])
def test_the_file_in_a_comprehension_is_named(folder: Path, reader: Any) -> None:
    tools = list(map(sys.monitoring.get_tool, range(6)))
    with pytest.raises(ValueError, match="could not convert") as raised:
        read(folder, reader=reader)
    assert raised.value.__notes__[-1] == f"the failed code was probably reading {folder / 'scan5'}"
    assert list(map(sys.monitoring.get_tool, range(6))) == tools
    assert not any(sys.monitoring.get_events(tool) for tool in (3, 4) if tools[tool] is None)
