"""Deployments on a broker that keeps the tasks of offline actors."""

from __future__ import annotations

import threading
from pathlib import Path

import pytest

import roleml.essentials as rml
from tests.actors import DEADLINE_S, Actors, at, in_thread, wait_until
from tests.library.conductor.test_conductor import Group, workers
from tests.library.conductor.test_later_experiments import Lab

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


class Endless(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.begun: list[int] = []

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID, number: int) -> None:
        self.begun.append(number)
        while number:
            rml.check_cancelled()
            threading.Event().wait(0.02)


@pytest.mark.parametrize(("resumes", "flag"), [(True, "--fresh"), (False, "")])
def test_the_stored_tasks_of_a_power_cut_do_not_run_in_the_next_deployment(
    managed_actors: Actors, tmp_path: Path, caplog: pytest.LogCaptureFixture, resumes: bool, flag: str
) -> None:
    lab = Lab(managed_actors, tmp_path, caplog)
    file = lab.write("server", roles={"server": {"role": f"{__name__}.Endless"}})
    lab.boot("server")
    lab.type(f"configure {file}")
    for number in range(1, 7):  # more than RabbitMQ sends ahead at first
        lab.conductor.call_task(at("server/role"), "work", {"number": number})
    lab.switch_off("server", "conductor")
    lab.start_conductor()
    lab.boot("server")
    if resumes:
        lab.type(f"attach {file}")
        wait_until(lambda: len(lab.made["server"].roles["role"].begun) == 6)
    lab.type(f"configure {file} {flag}")
    lab.type("call server/role work number=0")
    assert lab.made["server"].roles["role"].begun == [0]
