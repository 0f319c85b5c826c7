"""Actors whose roles have child processes, over RabbitMQ and in simulations."""

from __future__ import annotations

import json
import os
import signal
from contextlib import contextmanager, suppress

import psutil
import pytest

from tests.actors import DEADLINE_S, Probe, at, in_thread, wait_until
from tests.forking_roles import Buffer, in_fork
from tests.programs import Program, run_program

pytestmark = [
    pytest.mark.cold_starts,
    pytest.mark.filterwarnings("ignore:.*multi-threaded:DeprecationWarning"),
]

PARENT = at("edge/parent")
REFUSAL = "a forked process cannot use the connections of its parent's actor"


@pytest.fixture
def probe(actors, broker_url):
    actors.broker = broker_url
    yield actors.start("centre", {"probe": Probe()}).roles["probe"]
    actors.stop()


@contextmanager
def edge(folder, url):
    (folder / "edge.yaml").write_text("{name: edge, roles: {parent: tests.forking_roles.Parent}}")
    with Program(folder, "roleml", "run", "edge.yaml", ROLEML_BROKER=url) as program:
        program.line_with("in service")
        yield program


def worker_of(program):
    """Return the id of the worker once it sleeps.

    In a fork of a thread other than the main one, Python can miss a signal that interrupts no system call.
    """
    worker = psutil.Process(int(program.line_with("worker ").split()[-1]))
    wait_until(lambda: worker.status() == psutil.STATUS_SLEEPING)
    return worker.pid


def test_a_child_is_refused_its_parents_connections_and_leaves_them_working(actors, probe, caplog):
    buffer = Buffer()
    store = actors.start("store", {"remote-buffer": buffer})
    probe.subscribe(buffer.id, "news", probe.note)
    for attempt in (
        lambda: probe.call(buffer.id, "take"),
        lambda: probe.call_task(buffer.id, "double", {"number": 1}),
        lambda: str(probe.call_group([buffer.id], "take")),
        lambda: buffer.subscribe(probe.id, "news", print),
        store.wait,
        actors.make("unstarted").start,
    ):
        assert REFUSAL in in_fork(attempt)

    def emit_and_stop():
        for number in range(3):
            buffer.news.emit({"number": number})
        return caplog.text.count("cannot leave a forked process"), buffer.table(), store.stop()

    assert in_fork(emit_and_stop) == (1, {"a": 1}, True)
    buffer.news.emit({"number": 9})
    assert probe.next()[1] == {"number": 9}
    assert probe.call(buffer.id, "take") == 1


def test_a_child_builds_an_actor_of_its_own(actors, probe):
    actors.start("store", {"buffer": Buffer()})

    def ask():
        with actors.start(f"child-{os.getpid()}", {"probe": Probe()}) as own:
            return own.roles["probe"].call(at("store/buffer"), "take")

    assert [in_fork(ask), in_fork(ask), probe.call(at("store/buffer"), "take")] == [1, 2, 3]


def test_sigterm_ends_a_child_as_in_plain_python(probe, broker_url, tmp_path):
    with edge(tmp_path, broker_url):
        assert probe.call_task(PARENT, "terminate").result(DEADLINE_S) == [-signal.SIGTERM]


def test_a_killed_actor_is_replaced_while_its_worker_lives(probe, broker_url, tmp_path):
    with edge(tmp_path, f"{broker_url}?heartbeat=3000") as first:
        task = probe.call_task(PARENT, "executor")
        worker = worker_of(first)
    try:
        (tmp_path / "again").touch()
        with edge(tmp_path, broker_url):
            assert task.result(DEADLINE_S) == 7
    finally:
        os.kill(worker, signal.SIGKILL)


@pytest.mark.parametrize(
    ("channel", "args", "number"),
    [
        ("loader", {}, signal.SIGINT),
        ("executor", {"method": "fork"}, signal.SIGINT),
        ("executor", {"method": "forkserver"}, signal.SIGTERM),
        ("lasting", {}, signal.SIGINT),
        ("lasting", {"wraps": True}, signal.SIGINT),
        ("program", {}, signal.SIGTERM),
        ("tolerant", {}, signal.SIGTERM),
    ],
)
@pytest.mark.each_value("number")
def test_a_task_whose_worker_ends_with_the_stop_runs_in_the_next_process(
    probe, broker_url, tmp_path, channel, args, number
):
    with edge(tmp_path, broker_url) as first:
        task = probe.call_task(PARENT, channel, args)
        os.kill(worker_of(first), number)
        os.kill(first.pid, number)
        assert first.end() == 128 + number
    (tmp_path / "again").touch()
    with edge(tmp_path, broker_url) as second:
        assert task.result(DEADLINE_S) == 7
        for child in psutil.Process(second.pid).children(recursive=True):  # a lasting pool outlives a kill
            with suppress(psutil.NoSuchProcess):
                child.kill()


def test_a_task_with_children_that_is_cancelled_at_the_stop_silences_no_other_call(
    probe, broker_url, tmp_path
):
    with edge(tmp_path, broker_url) as program:
        service = in_thread(probe.call, PARENT, "supervise")
        program.line_with("waiting for the stop")
        program.terminate()
        assert service.result(DEADLINE_S) == 7


def test_a_death_without_a_stop_and_an_error_without_a_death_reach_the_caller(probe, broker_url, tmp_path):
    with edge(tmp_path, broker_url) as program:
        task = probe.call_task(PARENT, "executor")
        os.kill(worker_of(program), signal.SIGTERM)
        assert "BrokenProcessPool" in str(task.exception(DEADLINE_S))
        task = probe.call_task(PARENT, "wrong")
        program.line_with("waiting for the stop")
        program.terminate()
        assert "an error of its own" in str(task.exception(DEADLINE_S))


@pytest.mark.parametrize(
    ("options", "slow", "outcome"),
    [
        (["--workers", "1"], None, "outcome 1"),
        (["--workers", "2"], None, REFUSAL),
        (["--workers", "1"], "store", REFUSAL),
        (["--workers", "1"], "gpu.*", REFUSAL),
    ],
)
@pytest.mark.first_rows(2)
def test_a_child_in_a_simulation_gets_an_answer_or_an_error(tmp_path, options, slow, outcome):
    reader = {
        "roles": {"reader": "tests.forking_roles.Reader"},
        "relationships": {"buffer": ["store/buffer"]},
    }
    profiles = [
        {"name": "store", "roles": {"buffer": "tests.forking_roles.Buffer"}},
        {"name": "gpu", **reader},
        {"name": "gpu2", **reader},
    ]
    if slow:
        (tmp_path / "devices.yaml").write_text(f"{slow}: {{latency_ms: 5}}")
        options = [*options, "--devices", "devices.yaml"]
    (tmp_path / "app.json").write_text(json.dumps({"profiles": profiles}))
    code, text = run_program(tmp_path, "roleml", "simulate", "app.json", *options)
    assert code == 0, text
    assert text.count(outcome) == text.count("a line of the child") == 6, text
    assert ("reaches only its own copy" in text) == (outcome != REFUSAL)


@pytest.fixture
def green_folder(tmp_path):
    """A folder with an actor whose module calls gevent's `patch_all`."""
    (tmp_path / "green.py").write_text(
        "from tests.forking_roles import Buffer, Parent\nfrom gevent import monkey\nmonkey.patch_all()"
    )
    (tmp_path / "edge.yaml").write_text("{name: edge, roles: {buffer: green.Buffer, parent: green.Parent}}")
    return tmp_path


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("command", ["run", "batch"])
def test_a_late_patch_of_gevent_is_refused(broker_url, green_folder, command):
    code, text = run_program(green_folder, "roleml", command, "edge.yaml", ROLEML_BROKER=broker_url)
    assert code == 1
    assert "python -m gevent.monkey --module roleml" in " ".join(text.split())


def test_an_actor_serves_under_gevent(probe, broker_url, green_folder):
    command = ["gevent.monkey", "--module", "roleml"]
    with Program(green_folder, *command, "run", "edge.yaml", ROLEML_BROKER=broker_url) as program:
        program.line_with("in service")
        assert probe.call(at("edge/buffer"), "take") == 1
        large = bytes(3_000_000)
        assert probe.call_task(at("edge/buffer"), "double", payloads={"number": large}).result() == 2 * large
        program.terminate()
        assert program.end() == 128 + signal.SIGTERM
        assert "Traceback" not in program.text
