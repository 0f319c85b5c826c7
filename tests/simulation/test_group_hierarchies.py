"""In a simulation's groups, a role with mixins and overrides answers as it does in an actor."""

from __future__ import annotations

import pytest

import roleml.essentials as rml
from roleml.core.actor.checkpoints import Checkpoints
from roleml.library.rounds.clients.pool import ClientPool
from roleml.library.trainers.epoch import EpochTrainer
from roleml.simulation.groups import choice
from tests.core.role.hierarchies import build_hierarchy
from tests.simulation.test_groups import configuration, groups, simulate, with_role

__all__ = ["groups"]


@pytest.mark.parametrize("keeps_checkpoints", [False, True])
@pytest.mark.parametrize("seed", range(3))
def test_a_call_gives_the_result_of_a_plain_loop(groups, monkeypatch, tmp_path, seed, keeps_checkpoints):
    cls, channels = build_hierarchy(seed, EpochTrainer, channel_count=16)
    monkeypatch.setattr(choice, "may_be_edited", lambda _: False)  # only the library's trainers join groups
    saved, serve = set(), Checkpoints.serve

    def record_saves(self, name, work, *, save, task, **options):
        if save:
            saved.add(task.channel)
        return serve(self, name, work, save=save, task=task, **options)

    monkeypatch.setattr(Checkpoints, "serve", record_saves)

    class Asker(rml.Role):
        asks_only_pools = True

        @rml.Task(expand=True)
        def run(self, _):
            pool, results = ClientPool(self), []
            for channel in channels:
                with pool.calls(channel.name) as calls:
                    calls.ask(dict.fromkeys(pool.all(), rml.Message(channel.args, channel.payloads)))
                    results.append([answer.value for answer in calls.until(rml.Deadline())])
            return results

    config = with_role(configuration(clients=2), "coordinator", Asker)
    config["roles"]["client.*"]["trainer"]["class"] = cls
    section = {"actor": {"checkpoint": str(tmp_path)}} if keeps_checkpoints else {}
    assert simulate(config, **section).result == [[channel.result] * 2 for channel in channels]
    assert groups
    assert saved == {channel.name for channel in channels if channel.saves and keeps_checkpoints}
