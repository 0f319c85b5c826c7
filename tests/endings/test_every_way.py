"""The contract of all ways to run an application: exit code 0 means that the work was done and stored."""

from __future__ import annotations

import json
import re

import pytest

from tests.broker.fixtures import vhost_on
from tests.endings import ways
from tests.endings.situations import COUNT
from tests.endings.ways import Application, Stage
from tests.hub.world import world_on

pytestmark = [pytest.mark.system, pytest.mark.slow]

IN_ONE_PROCESS = [ways.simulate, ways.virtual, ways.commands, ways.own_deployment, ways.run, ways.hosted]
IN_SEVERAL_PROCESSES = [ways.workers, ways.remote_workers, ways.processes, ways.batch]
#: `make test` has quicker tests of these in `tests/hub/test_endings.py`.
AT_A_HUB = [ways.hub, ways.hub_with_commands]
#: These have the same ending as another way, so `make test` runs them only in the first situations.
SIMILAR = [ways.virtual, ways.own_deployment, ways.workers, ways.remote_workers, ways.processes]


def marks_of(way, long):
    if way in AT_A_HUB:
        return [pytest.mark.long, pytest.mark.broker, pytest.mark.extra]
    return [pytest.mark.long] if way in long else []


def in_each_way(*, but=(), long=SIMILAR):
    rows = [
        pytest.param(way, id=way.__name__, marks=marks_of(way, long))
        for way in IN_ONE_PROCESS + IN_SEVERAL_PROCESSES + AT_A_HUB
        if way not in but
    ]
    return pytest.mark.parametrize("way", rows)


@pytest.fixture(scope="module")
def world(broker_node, tmp_path_factory):
    with (
        vhost_on(broker_node) as vhost,
        world_on(broker_node, vhost, tmp_path_factory.mktemp("hub"), ["pi1"]) as world,
    ):
        world.start_all("hub", "pi1")
        yield world


@pytest.fixture
def run(way, tmp_path, request):
    def run(*names, flags=()):
        return way(Stage(Application(*names), tmp_path, request.getfixturevalue, flags))

    return run


@in_each_way(long=())
def test_all_events_of_the_first_actor_are_handled_and_their_metrics_recorded(run, way):
    ended = run("Emits", "Listens")
    assert (ended.code, ended.marks("done")) == (0, COUNT), ended.output
    if way not in (ways.run, ways.hosted):  # these keep no record
        assert ended.recorded("accuracy") == list(range(COUNT))


@in_each_way(long=())
def test_a_failed_event_handler_fails_the_run(run):
    ended = run("Emits", "FailsOnEvents")
    assert ended.code == 1, ended.output
    assert "/sink.on_made failed on" in ended.output
    assert "ZeroDivisionError" in ended.output


@pytest.mark.first_rows(3)
@in_each_way(long=())
def test_a_model_is_written_after_the_last_task_that_nobody_awaits(run):
    ended = run("SendsTasks", "Learns", "save")
    assert ended.code == 0, ended.output
    assert (ended.folder / "model.bin").read_bytes() == bytes(range(COUNT))


@in_each_way()
@pytest.mark.parametrize("source", ["SubmitsJobs", "ChainsCallbacks"])
def test_jobs_and_callbacks_are_finished(run, source):
    ended = run(source)
    assert (ended.code, ended.marks("done")) == (0, COUNT), ended.output


@in_each_way()
def test_a_failed_task_that_nobody_reads_fails_the_run(run):
    ended = run("IgnoresFailure")
    assert ended.code == 1, ended.output
    assert re.search(r"the task \w+/sink.divide failed", ended.output)
    assert "\\n" not in ended.output


@in_each_way()
@pytest.mark.parametrize("source", ["ReadsFailure", "CancelsTask"])
def test_a_failure_that_was_read_and_a_cancelled_task_do_not(run, source):
    ended = run(source)
    assert ended.code == 0, ended.output


@in_each_way(but=[ways.hosted])
def test_without_strictness_a_failed_handler_does_not(run):
    ended = run("Emits", "FailsOnEvents", flags=["--no-strict"])
    assert ended.code == 0, ended.output
    assert "ZeroDivisionError" in ended.output


@pytest.mark.first_rows(2)
@in_each_way(but=[ways.hosted])
def test_a_failed_run_method_does_not_wait_for_its_endless_task(run):
    ended = run("Fails")
    assert ended.code == 1, ended.output
    assert "ZeroDivisionError" in ended.output


@pytest.mark.first_rows(2)
@in_each_way()
def test_a_full_disk_fails_even_a_run_that_is_not_strict(run, way):
    ended = run(
        "SendsTasks", "Learns", "save_on_full_disk", flags=[] if way is ways.hosted else ["--no-strict"]
    )
    assert ended.code == 1, ended.output
    assert "/sink.model is not saved" in ended.output


@pytest.mark.first_rows(1)
@in_each_way(but=[ways.commands, ways.hub_with_commands, ways.run])
def test_a_run_method_may_stop_its_actor_while_its_tasks_run_elsewhere(run):
    ended = run("StopsItsActor")
    assert (ended.code, ended.marks("returned"), ended.marks("done")) == (0, 1, COUNT), ended.output


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("flags", [(), ("--processes",)], ids=str)
def test_a_run_method_that_stops_its_actor_beside_commands_is_awaited(tmp_path, double_url, flags):
    stage = Stage(Application("StopsItsActor"), tmp_path, None, flags)
    config = stage.run_configuration(commands=["call board2/sink keep x=0"])
    ended = stage.roleml("simulate", config, "--broker", double_url)
    assert (ended.code, ended.marks("returned"), ended.marks("done")) == (0, 1, COUNT), ended.output


@pytest.mark.parametrize("way", [ways.run])
def test_a_run_method_may_stop_the_only_actor(run):
    ended = run("StopsItsActor")
    assert (ended.code, ended.marks("returned")) == (0, 1), ended.output


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("way", [ways.commands, ways.hosted])
def test_a_stop_method_that_outlasts_its_run_method_is_finished_and_judged(run):
    ended = run("FailsLateInStop")
    assert (ended.code, ended.marks("stopped")) == (1, 1), ended.output
    assert "ZeroDivisionError" in ended.output


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("way", "flags"), [(ways.processes, []), (ways.batch, ["--restart", "on-failure"])])
def test_a_process_that_dies_in_its_last_handler_fails_the_run(run, flags):
    ended = run("Emits", "DiesOnEvents", flags=flags)
    assert ended.code == 1, ended.output
    assert "board1 ended with exit code 1 before it could confirm" in ended.output


@pytest.mark.first_rows(1)
@in_each_way(but=[ways.commands, ways.hub_with_commands, ways.run])
def test_a_run_method_that_stops_its_actor_before_its_jobs_fails_the_run(run):
    ended = run("DropsJobs")
    assert ended.code == 1, ended.output
    assert "wait for their futures, or cancel them" in ended.output


@pytest.mark.parametrize("way", [ways.virtual])
def test_an_element_of_a_crashed_actor_fails_the_run(run, tmp_path):
    (tmp_path / "devices.yaml").write_text("board1: {running: [[0, 1], [60, null]]}")
    ended = run("Waits", "Learns", "save", flags=["--devices", "devices.yaml"])
    assert ended.code == 1, ended.output
    assert re.search("board1/sink.model is not saved: .* crashed", " ".join(ended.output.split()))


@pytest.mark.parametrize("way", [ways.virtual])
def test_a_returned_run_method_that_a_restart_repeats_is_not_awaited(run, tmp_path):
    (tmp_path / "devices.yaml").write_text("board1: {running: [[0, 0.5], [1, null]]}")
    ended = run("Waits", "RunsOnce", flags=["--devices", "devices.yaml"])
    assert (ended.code, ended.marks("repeated")) == (0, 1), ended.output


@pytest.mark.parametrize("way", [ways.virtual])
def test_the_duration_of_a_run_includes_the_work_of_its_ending(run):
    run_folder = next(run("SendsTasks").folder.glob("runs/*"))
    seconds = json.loads((run_folder / "outcome.json").read_text())["seconds"]
    assert seconds == pytest.approx(COUNT * 0.3, rel=0.05)  # simulated seconds, so this is no measurement


@pytest.mark.long
@in_each_way(but=[ways.virtual])
def test_a_model_may_take_long_to_write(run):
    ended = run("SendsTasks", "Learns", "save_slowly")
    assert ended.code == 0, ended.output
    assert (ended.folder / "model.bin").read_bytes() == bytes(range(COUNT))


@in_each_way(long=[way for way in IN_ONE_PROCESS + IN_SEVERAL_PROCESSES if way is not ways.virtual])
def test_an_endless_chain_is_named(run, way):
    ended = run("Emits", "Rebounds")
    assert ended.code == (0 if way is ways.hosted else 1), ended.output
    assert "rebound" in ended.output
    assert "await it in run()" in ended.output
