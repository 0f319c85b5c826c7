"""Runs of one's own roles at a hub, on real processes: their end, their record, and their crashes."""

from __future__ import annotations

import signal

import pytest
import yaml

from roleml.hub.common.status_text import explain_state
from roleml.library.recorder.entries import RECORD, read_record
from roleml.library.recorder.record import gaps_of
from tests.broker.fixtures import vhost_on
from tests.hub.ending_runs import marks, write_run
from tests.hub.live_world import Application, logs_of, stored_run
from tests.hub.world import world_on, write
from tests.programs import run_program

pytestmark = pytest.mark.extra  # signatures

SITES = ["pi1", "pi2"]
RESULT = {"result": "center/role"}


@pytest.fixture(scope="module")
def shared_world(broker_node, tmp_path_factory):
    folder = tmp_path_factory.mktemp("live")
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, folder, SITES) as world:
        yield world


@pytest.fixture
def world(shared_world):
    programs = shared_world.programs
    shared_world.start_all(
        *(name for name in ("hub", *SITES) if name not in programs or programs[name].poll() is not None)
    )
    yield shared_world
    client = shared_world.clients.get("alice")
    if client is not None:
        for run in client.overview().runs:
            client.stop_run(run.number)
        client.base.stop()
        del shared_world.clients["alice"]


def game(folder, seed, held=()):
    roles = {"center": "Referee", "player1": "Player", "player2": "Player"}
    return Application(folder, roles, held, experiment={**RESULT, "seed": seed}, wait_for_members_s=60)


def test_a_list_ends_with_its_last_run_and_has_its_simulations_result_and_a_whole_record(world, tmp_path):
    app = game(tmp_path / "app", seed=5, held=["player2"])
    number = world.submit(app.file)
    view = world.seen(number, lambda view: view.awaited_runs == ["player2/role"])
    assert "waiting for run() of player2/role" in explain_state(view)
    app.release("player2")
    run = stored_run(world, number)
    folder = world.result(number)
    entries = {(each.source.actor_name, each.step) for each in read_record(folder / RECORD)}
    assert entries == {(actor, step) for actor in ("center", "player1", "player2") for step in range(200)}
    assert not gaps_of(folder)
    (first,), (second,) = app.traces("draws-player1"), app.traces("draws-player2")
    assert all(one != other for one, other in zip(first, second, strict=True))

    code, output = run_program(app.folder, "roleml", "simulate", "app.yaml", "-o", "simulated")
    assert code == 0, output
    assert f'"sum": {run["result"]["sum"]}' in (app.folder / "simulated/run.json").read_text()


@pytest.mark.long
def test_a_second_run_has_the_new_code_and_no_message_of_the_first_and_its_seed_decides(world, tmp_path):
    app = game(tmp_path / "app", seed=5)
    (app.folder / "leave-a-task").touch()

    def edition_of_run(remembered):
        number = world.submit(app.file)
        world.until(lambda: len(app.traces("remembered")) >= remembered)
        return stored_run(world, number)["result"]["edition"]

    first_run = world.submit(app.file)
    world.seen(first_run, lambda view: view.awaited_work and app.traces("remembered"))
    world.client().stop_run(first_run)
    module = app.folder / "live_roles.py"
    module.write_text(module.read_text().replace('EDITION = "first"', 'EDITION = "second"'))
    assert edition_of_run(2) == "second"
    app.file.write_text(app.file.read_text().replace("seed: 5", "seed: 6"))
    edition_of_run(3)
    assert app.traces("remembered") == ["first", "second", "second"]
    first, same_seed, other_seed = app.traces("draws-player1")
    assert first == same_seed
    assert set(first).isdisjoint(other_seed)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("failing", "role"), [("center", "Failing"), ("worker1", "Failing"), ("worker1", "FailingQuitter")]
)
def test_a_failed_run_method_fails_the_run_although_another_goes_on(world, tmp_path, failing, role):
    roles = {"center": "Sleeper", "worker1": "Sleeper", failing: role}
    app = Application(tmp_path / "app", roles, held=roles.keys() - {failing})
    view = world.ended(world.submit(app.file))
    assert app.traces("began").count(failing) <= 1
    assert view.state == "failed"
    state, cause, *_ = explain_state(view)
    assert state == f"failed: run() of {failing}/role failed"
    assert cause.startswith(
        "hub: the sensor"
        if failing == "center"
        else "pi1: the sensor is missing [ValueError at live_roles.py:"
    )
    if role == "Failing":
        assert "Traceback" in (world.folder / f"roleml-hub/runs/{view.number}/logs.jsonl").read_text()


@pytest.mark.long
def test_a_value_that_is_no_result_fails_the_run(world, tmp_path):
    app = Application(tmp_path / "app", {"center": "Sleeper", "worker1": "Sleeper"}, experiment=RESULT)
    view = world.ended(world.submit(app.file))
    assert view.state == "failed"
    assert "cannot be the run's result: it is None" in view.refusals["hub"]


@pytest.mark.long
def test_a_returned_run_is_not_repeated_and_leaves_its_result_state_and_values(world, tmp_path):
    roles = {"center": "Publisher", "worker1": "Listener", "worker2": "Adopter"}
    app = Application(tmp_path / "app", roles, held=["worker1"], experiment=RESULT)
    number = world.submit(app.file)
    world.seen(number, lambda view: view.awaited_runs == ["worker1/role"] and len(app.traces("began")) == 3)
    for name in ("hub", *SITES):
        world.end(name)
    app.release("worker1")
    world.start_all("hub", "pi1")
    world.seen(number, lambda view: view.awaited_work == "the site pi2")  # no run() has waited for it
    world.start_all("pi2")
    assert stored_run(world, number)["result"] == {"published": 7}
    assert sorted(app.traces("began")) == ["center", "worker1", "worker1", "worker2"]
    assert app.traces("heard") == [{"version": 7, "array": [0, 1, 2, 3, 4], "answer": 42}]
    assert "run() of worker1/role was interrupted, and starts from scratch" in logs_of(world, number)


@pytest.mark.long
@pytest.mark.parametrize("how", [signal.SIGKILL, signal.SIGTERM])
def test_an_interrupted_run_begins_again_from_its_checkpoint(world, tmp_path, how):
    app = Application(tmp_path / "app", {"center": "Sleeper", "worker1": "Counter"}, held=["worker1"])
    number = world.submit(app.file)
    world.until(lambda: app.traces("steps") == [1])
    world.end("pi1", how)
    app.release("worker1")
    world.start_all("pi1")
    stored_run(world, number)
    assert (app.traces("steps"), app.traces("began")) == ([1, 2], ["center"])
    assert "interrupted" not in logs_of(world, number)


@pytest.mark.long
def test_a_run_ends_without_a_site_that_is_given_up_and_its_server_does_not_restart(world, tmp_path):
    roles = {"center": "Sleeper", "worker1": "Sleeper", "worker2": "Sleeper"}
    app = Application(tmp_path / "app", roles, held=roles, fleet={"at_least": 1, "wait_s": 1})
    number = world.submit(app.file)
    world.until(lambda: len(app.traces("began")) == 3)
    world.end("pi2")
    world.seen(number, lambda view: view.awaited_runs == ["center/role", "worker1/role"])
    app.release("center", "worker1")
    stored_run(world, number)
    assert len(app.traces("began")) == 3
    assert world.ended(number).reason == "it went on without pi2"
    assert "the run ends before run() of worker2/role has returned" in logs_of(world, number)


@pytest.mark.long
def test_a_run_ends_although_its_roles_stop_their_own_actors(world, tmp_path):
    app = Application(tmp_path / "app", {"center": "Quitter", "worker1": "Quitter"})
    stored_run(world, world.submit(app.file))
    assert sorted(app.traces("began")) == ["center", "worker1"]


@pytest.mark.long
def test_the_elements_of_a_returned_run_outlast_the_server(world, tmp_path):
    app = Application(tmp_path / "app", {"center": "Fitter", "worker1": "Asker"}, held=["worker1"])
    number = world.submit(app.file)
    world.seen(number, lambda view: view.awaited_runs == ["worker1/role"] and app.traces("began"))
    (server,) = world.processes("hub", number)
    world.kill("hub", server)
    world.until(lambda: server not in world.processes("hub", number))
    app.release("worker1")
    stored_run(world, number)
    assert app.traces("heard") == [42]


@pytest.mark.long
def test_a_restarted_server_does_not_wait_for_an_actor_that_has_stopped_itself(world, tmp_path):
    app = Application(tmp_path / "app", {"center": "Stopper", "worker1": "Stoppable"}, held=["center"])
    number = world.submit(app.file)
    world.until(lambda: app.traces("began") and app.traces("stopped"))
    (server,) = world.processes("hub", number)
    world.kill("hub", server)
    world.until(lambda: server not in world.processes("hub", number))
    app.release("center")
    stored_run(world, number)
    assert app.traces("began") == ["center", "center"]


@pytest.mark.long
def test_a_run_method_beside_the_conductor_is_awaited(world, tmp_path):
    app = Application(tmp_path / "app", {"worker1": "Sleeper"}, held=["conductor"])
    role = {"role": {"class": "live_roles.Sleeper", "options": {"out": str(app.folder)}}}
    config = {"profiles": [{"name": "worker1"}], "roles": {"worker1": role, "conductor": role}}
    number = world.submit(write(app.file, config))
    world.seen(number, lambda view: view.awaited_runs == ["conductor/role"])
    app.release("conductor")
    stored_run(world, number)


def held_at_its_end(world, folder, on_site="Keeper", *, commands, **options):
    """Submit a run whose unread tasks wait while the file `hold` exists. Return its view at that point."""
    (folder / "hold").touch()
    at_hub = "Sender" if commands else "RunningSender"
    number = world.submit(write_run(folder, at_hub, on_site, commands=commands, devices="pi1", **options))
    return world.seen(number, lambda view: view.awaited_work and marks(folder, "began"))


@pytest.mark.long
def test_an_endless_task_keeps_its_run_waiting_and_is_named_until_the_run_is_stopped(world, tmp_path):
    number = held_at_its_end(world, tmp_path, commands=True).number
    advice = f"for the task board1/role.keep; 'roleml stop {number}' stops the run"
    watch = world.command("alice", "watch", str(number))
    watch.line_with(f"its end waits {advice}")
    assert (
        f"its end waits {advice}"
        in run_program(tmp_path, "roleml", "status", "--broker", world.urls["alice"])[1]
    )
    log = world.folder / f"roleml-hub/runs/{number}/logs.jsonl"
    world.until(lambda: advice in log.read_text())
    world.client().stop_run(number)
    assert world.ended(number).state == "stopped"


@pytest.mark.long
@pytest.mark.parametrize("commands", [True, False])
def test_the_ending_waits_for_a_site_that_dies_and_says_so(world, tmp_path, commands):
    number = held_at_its_end(world, tmp_path, "Owner", commands=commands, serializer="save_slowly").number
    world.end("pi1")
    view = world.seen(number, lambda view: view.awaited_work == "the site pi1" and "pi1" in view.waiting)
    assert f"its end waits for the site pi1; 'roleml stop {number}' stops the run" in explain_state(view)
    (tmp_path / "hold").unlink()
    world.start_all("pi1")
    stored_run(world, number)
    assert marks(tmp_path, "kept") == 4


@pytest.mark.long
@pytest.mark.parametrize("commands", [True, False])
def test_a_site_that_returns_without_its_element_fails_the_run(world, tmp_path, commands):
    (tmp_path / "hold").touch()
    at_hub = "EmittingHolder" if commands else "RunningEmittingHolder"
    file = write_run(tmp_path, at_hub, "Owner", commands=commands, devices="pi1", serializer="save_slowly")
    number = world.submit(file)
    world.until(lambda: marks(tmp_path, "changed"))
    world.end("pi1")
    (tmp_path / "hold").unlink()
    world.seen(number, lambda view: view.awaited_work == "the site pi1")
    world.start_all("pi1")
    assert explain_state(world.ended(number))[:2] == [
        "failed: not all of its work was done and stored",
        "pi1: element board1/role.model is not saved: its process has restarted, and no checkpoint had the "
        "element",
    ]


@pytest.mark.long
def test_a_run_ends_with_a_warning_if_a_site_stays_away_after_its_run_method(world, tmp_path):
    roles = {"center": "Sleeper", "worker1": "Sleeper", "worker2": "Sleeper"}
    app = Application(tmp_path / "app", roles, held=["center"])
    number = world.submit(app.file)
    world.seen(number, lambda view: view.awaited_runs == ["center/role"] and len(app.traces("began")) == 3)
    world.end("pi2")
    app.release("center")
    stored_run(world, number)
    outcome = (world.result(number) / "outcome.json").read_text()
    assert "pi2 is away, so it cannot tell whether a handler of worker2 has failed" in outcome


@pytest.mark.long
def test_the_ending_waits_for_a_site_until_the_hub_gives_it_up(world, tmp_path):
    roles = {"center": "Sleeper", "worker1": "Sleeper", "worker2": "Sleeper"}
    app = Application(tmp_path / "app", roles, held=["center"], fleet={"at_least": 1, "wait_s": 20})
    number = world.submit(app.file)
    world.seen(number, lambda view: view.awaited_runs == ["center/role"] and len(app.traces("began")) == 3)
    world.end("pi2")
    app.release("center")
    world.seen(number, lambda view: view.awaited_work == "the site pi2")
    stored_run(world, number)
    assert world.ended(number).reason == "it went on without pi2"
    assert len(app.traces("began")) == 3


@pytest.mark.long
def test_a_run_with_commands_ends_once_the_hub_gives_up_the_site_that_its_ending_awaits(world, tmp_path):
    (tmp_path / "hold").touch()
    file = write_run(tmp_path, "Holder", "Waiter", commands=True, at_least=1, wait_s=20)
    config = yaml.safe_load(file.read_text())
    config["profiles"].append({"name": "board2"})
    config["roles"]["board2"] = config["roles"]["board1"]
    number = world.submit(write(file, config))
    world.until(lambda: marks(tmp_path, "ran") and (tmp_path / "ran.mark").read_text() == "xx")
    world.end("pi2")
    (tmp_path / "hold").unlink()
    world.seen(number, lambda view: view.awaited_work == "the site pi2")
    stored_run(world, number)
    assert world.ended(number).reason == "it went on without pi2"


@pytest.mark.long
def test_a_restarted_server_waits_for_the_tasks_of_the_one_before(world, tmp_path):
    number = held_at_its_end(world, tmp_path, commands=False).number
    (server,) = world.processes("hub", number)
    world.kill("hub", server)
    world.seen(number, lambda view: not view.awaited_work)
    world.seen(number, lambda view: view.awaited_work)
    (tmp_path / "hold").unlink()
    stored_run(world, number)
    assert marks(tmp_path, "kept") == 4


@pytest.mark.long
def test_the_run_method_of_a_restarted_site_begins_while_the_commands_go_on(world, tmp_path):
    (tmp_path / "hold").touch()
    number = world.submit(write_run(tmp_path, "Holder", "Waiter", commands=True, devices="pi1"))
    world.until(lambda: marks(tmp_path, "ran"))
    world.kill("pi1", *world.processes("pi1", number))
    world.until(lambda: (tmp_path / "ran.mark").read_text() == "xx")
    (tmp_path / "hold").unlink()
    stored_run(world, number)


@pytest.mark.long
@pytest.mark.parametrize(("flags", "expected"), [([], 1), (["--no-strict"], 0)])
def test_a_failed_handler_fails_submit_unless_it_is_not_strict(world, tmp_path, flags, expected):
    write_run(tmp_path, "Source", "Divider", commands=True)
    words = [
        "app.yaml",
        "--watch",
        "--sign",
        str(world.folder / "keys/alice.key"),
        "--broker",
        world.urls["alice"],
    ]
    code, output = run_program(tmp_path, "roleml", "submit", *words, *flags)
    assert code == expected, output
    assert "board1/role.on_made failed on server/role.made: ZeroDivisionError" in output
    assert ("pi1: board1/role.on_made failed" in output) == bool(expected)


@pytest.mark.long
@pytest.mark.parametrize("commands", [False, True])
def test_a_run_method_that_is_in_a_call_to_a_restarting_hub_begins_again(world, tmp_path, commands):
    app = Application(tmp_path / "app", {"center": "Parameters", "worker1": "Puller"}, held=["center"])
    if commands:
        profiles = yaml.safe_load(app.file.read_text())["profiles"]
        config = {
            "profiles": [{"name": each["name"]} for each in profiles],
            "roles": {each["name"]: each["roles"] for each in profiles},
            "relationships": {"worker1": {"center": ["center/role"]}},
            "experiment": {"commands": ["call center/role work"]},
        }
        write(app.file, config)
    number = world.submit(app.file)
    world.until(lambda: app.traces("pulls"))
    world.end("hub", signal.SIGTERM)
    world.start_all("hub")
    world.until(lambda: len(app.traces("pulls")) == 2)
    app.release("center")
    stored_run(world, number)
    assert app.traces("steps") == [1, 2]


@pytest.mark.long
def test_only_the_jobs_that_crash_their_worker_fail_and_each_process_draws_new_numbers(world, tmp_path):
    app = Application(tmp_path / "app", {"center": "Estimator", "worker1": "Sampler"}, experiment=RESULT)
    run = stored_run(world, world.submit(app.file))
    assert run["result"] == {"outcomes": [0, 1, "lost", "lost", 4, 5]}
    starts, built_with, of_python, of_numpy = zip(*app.traces("draws"), strict=True)
    assert starts == (0, 0, 0, 1, 2, 3, 4, 5, 6, 6)
    assert [len(set(each)) for each in (built_with, of_python, of_numpy)] == [1, 10, 10]
