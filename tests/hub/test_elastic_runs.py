"""Elastic runs on real processes: late sites, replaced sites, and seeded histories of faults."""

from __future__ import annotations

import random
import re
import signal
from collections import defaultdict
from contextlib import ExitStack, contextmanager

import pytest

from roleml.library.recorder.entries import RECORD, read_record
from roleml.shared.process_tree import status_fields
from tests.broker.fixtures import vhost_on
from tests.faults.proxy import Proxy
from tests.hub.live_world import Application, logs_of, stored_run
from tests.hub.world import world_on

pytestmark = [pytest.mark.extra, pytest.mark.long]  # signatures

SITES = ["pi1", "pi2", "pi3", "pi4"]
FLEET = {"elastic": True, "at_least": 1, "wait_s": 2}


@contextmanager
def world_with_lines(node, folder):
    """Yield a world, and a line for each site that the test can cut."""
    with ExitStack() as stack:
        vhost = stack.enter_context(vhost_on(node))
        lines = {name: stack.enter_context(Proxy(node.port)) for name in SITES}
        world = stack.enter_context(world_on(node, vhost, folder, SITES))
        for name, line in lines.items():
            world.urls[name] = world.urls[name].replace(f":{node.port}/", f":{line.port}/")
        world.vhost = vhost
        yield world, lines


def pool(folder, center="Mapper", **sections):
    roles = {"center": center, "worker1": "Squarer", "worker2": "Squarer"}
    return Application(folder / "app", roles, held=["center"], **{"fleet": FLEET, **sections})


def check_answers(app, jobs):
    answers = app.traces("answers")
    assert {answer["x"] for answer in answers} == set(range(jobs))
    assert all(answer["square"] == answer["x"] ** 2 for answer in answers)


def check_one_site_for_each_actor(app):
    """Assert that the centre has heard of no earlier place of an actor after a later one."""
    places = defaultdict(list)
    for actor, place in app.traces("greetings"):
        places[actor].append(tuple(place))
    assert places
    for heard in places.values():
        assert heard == sorted(heard)
        assert len(set(heard)) == len({moves for moves, _ in heard})


def test_a_late_site_and_a_spare_one_become_workers_while_the_centre_goes_on(breakable_node, tmp_path):
    app = pool(tmp_path, experiment={"result": "center/role"})
    with world_with_lines(breakable_node, tmp_path) as (world, _):
        world.start_all("hub", "pi1")
        number = world.submit(app.file)
        world.until(lambda: app.working_sites() == {"pi1"})
        assert world.seen(number, bool).reason == "there is no site yet for worker2"
        world.start_all("pi2")
        world.until(lambda: "pi2" in app.working_sites())
        world.start_all("pi3")
        world.end("pi1")
        world.until(lambda: "pi3" in app.working_sites())
        world.start_all("pi1")
        world.until(lambda: not list(tmp_path.glob("roleml-pi1/parts/*")))
        app.release("center")
        run = stored_run(world, number)
        assert world.ended(number).hosts == {"worker1": "pi3", "worker2": "pi2"}
        logged = {entry.step for entry in read_record(world.result(number) / RECORD)}
        world.until(lambda: not list(tmp_path.glob("roleml-*/parts/*")))
        left = breakable_node.list_queues(world.vhost) + breakable_node.list_exchanges(world.vhost)
        assert not [each for each in left if re.search(r"(hub|pi\d)\.@[0-9a-f]{8}\b", each["name"])]
    assert app.traces("began") == [0]
    check_answers(app, run["result"]["jobs"])
    assert logged >= {answer["x"] for answer in app.traces("answers") if answer["place"][1] != "pi1"}
    assert "worker1 has moved from pi1 to pi3" in logs_of(world, number)


@pytest.mark.cold_starts  # SIGSTOP must reach the site itself
def test_a_replaced_site_is_refused_and_calls_to_absent_actors_are_lost(breakable_node, tmp_path):
    app = pool(tmp_path, center="Caller")

    def call(answers):
        (app.folder / "call").touch()
        world.until(lambda: len(app.traces("called")) >= answers)

    with world_with_lines(breakable_node, tmp_path) as (world, lines):
        world.start_all("hub", "pi1")
        number = world.submit(app.file)
        world.until(lambda: app.traces("greetings"))
        call(2)
        assert sorted(app.traces("called")) == [["worker1", "pi1"], ["worker2", "lost"]]
        world.start_all("pi2")
        world.until(lambda: ["worker2", [0, "pi2"]] in app.traces("greetings"))

        # The site's process outlives its replacement, since its supervisor is frozen.
        world.programs["pi1"].send_signal(signal.SIGSTOP)
        lines["pi1"].cut()
        call(4)  # the task for worker1 waits at the broker, until the hub gives up its site
        assert sorted(app.traces("called")[2:]) == [["worker1", "lost"], ["worker2", "pi2"]]
        world.start_all("pi3")
        world.until(lambda: ["worker1", [1, "pi3"]] in app.traces("greetings"))
        lines["pi1"].mend()
        world.until(lambda: ["worker1", [0, "pi1"]] in app.traces("refused"))

        # It later takes the same actor again, in a new part.
        world.programs["pi1"].send_signal(signal.SIGCONT)
        world.end("pi3")
        world.until(lambda: ["worker1", [2, "pi1"]] in app.traces("greetings"))
        call(6)
        assert sorted(app.traces("called")[4:]) == [["worker1", "pi1"], ["worker2", "pi2"]]
        app.release("center")
        stored_run(world, number)
    check_one_site_for_each_actor(app)


def test_only_the_first_process_waits_for_a_member_without_a_site(breakable_node, tmp_path):
    roles = {"center": "Sleeper", "worker1": "Stoppable", "worker2": "Stoppable"}
    app = Application(tmp_path / "app", roles, held=["center"], fleet=FLEET, wait_for_members_s=10_000)
    with world_with_lines(breakable_node, tmp_path) as (world, _):
        world.start_all("hub", "pi1")
        number = world.submit(app.file)
        world.seen(number, lambda view: view.awaited_runs)
        assert not app.traces("began")
        world.start_all("pi2")
        world.until(lambda: app.traces("began"))
        world.end("pi2")
        world.end("hub")
        app.release("center")
        world.start_all("hub")
        stored_run(world, number)
    assert app.traces("began") == ["center", "center"]


@pytest.mark.one_try("reconnection")
@pytest.mark.parametrize("seed", range(20))
def test_an_elastic_pool_ends_with_the_right_results_whatever_happens(breakable_node, tmp_path, seed):
    draws = random.Random(seed)
    app = pool(tmp_path, experiment={"result": "center/role"})
    with world_with_lines(breakable_node, tmp_path) as (world, lines):
        running = SITES[: draws.randint(1, 3)]
        world.start_all("hub", *running)
        number = world.submit(app.file)
        cut = []

        def await_work():
            before = len(app.traces("answers"))
            world.until(lambda: app.working_sites(before) & set(running) or "ended" in world.log("hub"))
            assert "ended" not in world.log("hub"), world.log("hub")

        def start_site():
            name = draws.choice([name for name in SITES if name not in running])
            if name in cut:
                cut.remove(name)
                lines[name].mend()
            else:
                world.start_all(name)
            running.append(name)

        def lose_site(how):
            hosts = world.seen(number, bool).hosts.values()
            name = draws.choice([name for name in running if name in hosts])
            running.remove(name)
            if how == "cut":
                cut.append(name)
                lines[name].cut()
            else:
                world.end(name, signal.SIGKILL if how == "kill" else signal.SIGTERM)
            if not running:
                start_site()
            if draws.random() < 0.7:  # otherwise, the next fault comes before the hub has decided
                world.seen(number, lambda view: name not in view.hosts.values() or name in view.reason)

        for _ in range(5):
            await_work()
            fault = draws.choice(["kill", "cut", "stop", "late", "late", "process", "hub", "broker"])
            if fault in ("kill", "cut", "stop") and len(running) > 1:
                lose_site(fault)
            elif fault == "process":
                name = draws.choice(["hub", *running])
                for pid in world.processes(name):
                    world.kill(name, pid)
                    # its last trace must not count as the work of its successor
                    world.until(lambda pid=pid: not status_fields(pid))
            elif fault == "hub":
                world.end("hub")
                world.start_all("hub")
            elif fault == "broker":
                breakable_node.kill()
                breakable_node.start()
            elif len(running) < len(SITES):
                start_site()
        await_work()
        for name in cut:
            lines[name].mend()
        app.release("center")
        run = stored_run(world, number)
    check_answers(app, run["result"]["jobs"])
    check_one_site_for_each_actor(app)
