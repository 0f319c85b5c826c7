"""Deployments on a broker that keeps the tasks of offline actors."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.actors import DEADLINE_S, Actors, in_thread
from tests.library.conductor.test_conductor import Group, workers

pytestmark = [pytest.mark.one_try("the order of starting"), pytest.mark.broker]


def test_a_deployment_does_not_wait_for_an_offline_actor_of_the_last_one(
    managed_actors: Actors, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    group = Group(managed_actors)
    for name in ("a", "broken"):
        group.add(name)
    group.conductor.configure(workers(tmp_path, a="Worker", broken="Worker"))
    group.made["broken"].stop()
    in_thread(group.conductor.configure, workers(tmp_path, a="Server")).result(DEADLINE_S)
    assert group.conductor.cli.execute("call a/worker run") == 1
    assert "broken may still have the roles of the last deployment" in caplog.text
