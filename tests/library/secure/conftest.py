from __future__ import annotations

import math
from collections.abc import Iterator
from pathlib import Path

import pytest

from roleml.library.secure.identity import write_keys
from tests.actors import Actors


@pytest.fixture
def actors(monkeypatch: pytest.MonkeyPatch) -> Iterator[Actors]:
    monkeypatch.setattr(
        "roleml.library.rounds.clients.answers.MAYBE_BUSY_S", math.inf
    )  # a lost client is dead
    yield (actors := Actors())
    actors.stop()


@pytest.fixture
def others() -> Iterator[Actors]:
    """Actors on a second broker, for a run to compare with."""
    yield (actors := Actors())
    actors.stop()


@pytest.fixture
def keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The folder with the signing keys of 50 clients."""
    write_keys(folder := tmp_path / "keys", [f"client{number}" for number in range(50)])
    monkeypatch.setenv("ROLEML_KEYS", str(folder))
    return folder
