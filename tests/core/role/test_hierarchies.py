"""A call of a role with mixins, overrides and decorators gives the same result wherever the role runs."""

from __future__ import annotations

import pytest

from roleml.core.context import RoleInstanceID
from roleml.core.role.base import Role
from tests.actors import DEADLINE_S, Actors, Probe
from tests.core.role.hierarchies import build_hierarchy

WORKER = RoleInstanceID("B", "worker")


class Saved(Role):
    saves = 0

    def state_dict(self):
        self.saves += 1
        return {}

    def load_state_dict(self, state): ...


def test_a_direct_call_gives_the_result_of_a_plain_loop() -> None:
    for seed in range(150):
        cls, channels = build_hierarchy(seed, Role)
        for channel in channels:
            handler = getattr(cls(), channel.name)
            assert handler(WORKER, channel.args, channel.payloads) == channel.result, (seed, channel.name)


@pytest.mark.parametrize("keeps_checkpoints", [False, True])
@pytest.mark.parametrize("seed", range(8))
def test_a_call_through_the_broker_does_too(actors: Actors, tmp_path, seed, keeps_checkpoints) -> None:
    cls, channels = build_hierarchy(seed, Saved)
    worker, probe = cls(), Probe()
    actors.start("B", {"worker": worker}, checkpoint=tmp_path if keeps_checkpoints else None)
    actors.start("A", {"probe": probe})
    for channel in channels:
        saves = worker.saves
        task = probe.call_task(WORKER, channel.name, channel.args, channel.payloads)
        assert task.result(DEADLINE_S) == channel.result
        assert (worker.saves > saves) == (keeps_checkpoints and channel.saves)
        assert probe.base.parameters("probe", [WORKER], channel.name) == [channel.announced]
