"""The checkpoints that a kill would leave, without the seconds of starting another process."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from roleml.library.rounds.coordinating import BaseCoordinator

#: Within a round, the clients have saved their answers, and the coordinator has not saved their mean.
BETWEEN_ROUNDS = "killed-between-rounds"
WITHIN_ROUND = "killed-within-round"


@contextmanager
def copying_checkpoints(folder: str, *, after_round: int) -> Iterator[None]:
    """Copy a run's checkpoints to `BETWEEN_ROUNDS` after a round, and to `WITHIN_ROUND` in the next one."""
    save = BaseCoordinator.save_checkpoint

    def drafts(_: str, names: list[str]) -> list[str]:
        return [name for name in names if name.startswith(".") or not name.endswith((".checkpoint", ".json"))]

    def save_and_copy(role: BaseCoordinator) -> None:
        if role._progress.rounds_done == after_round + 1:
            shutil.copytree(folder, WITHIN_ROUND, ignore=drafts)
        save(role)
        if role._progress.rounds_done == after_round:
            shutil.copytree(folder, BETWEEN_ROUNDS, ignore=drafts)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(BaseCoordinator, "save_checkpoint", save_and_copy)
        yield
