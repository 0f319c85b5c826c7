from __future__ import annotations

import os
import random
import re
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.core.actor.actor import Actor
from roleml.core.context import ActorProfile, Context, RoleInstanceID
from roleml.core.role.exceptions import HandlerError
from roleml.core.role.types import Message, TaskInvocation
from roleml.shared.process_tree import status_fields
from tests.actors import DEADLINE_S, wait_until
from tests.programs import Program, run_program, write_application

TWO = """\
profiles:
- name: host
  roles: {echo: application.Echo}
- name: client
  relationships: {echo: host/echo}
  roles: {asker: application.Asker}
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    write_application(tmp_path)
    (tmp_path / "two.yaml").write_text(TWO)
    return tmp_path


def write_actors(folder: Path, **classes: str) -> str:
    """Write a list of actors with one role each, and return its name."""
    lines = [f"- {{name: {name}, roles: {{a: application.{cls}}}}}\n" for name, cls in classes.items()]
    (folder / "actors.yaml").write_text("profiles:\n" + "".join(lines))
    return "actors.yaml"


def refused(capsys: pytest.CaptureFixture[str], *arguments: object) -> str:
    assert main(["batch", *map(str, arguments)]) == 2
    return capsys.readouterr().err


# actors in processes


def test_the_actors_of_a_file_run_in_processes_and_end_when_they_are_done(
    folder: Path, broker_url: str
) -> None:
    code, text = run_program(
        folder, "roleml", "batch", "two.yaml", "--broker", broker_url, "--exit-when-done"
    )
    assert code == 0, text
    assert "client | asked and answered\n" in text
    for line in text.splitlines():
        assert re.match(r"(host  |client) \| ", line), line
    for name in ("host  ", "client"):
        assert re.search(rf"{name} \| .* actor now stopped", text)
    # the order of the file, after all have been built
    assert text.index("(echo) is READY") < text.index("(asker) is READY")
    assert text.rindex("working directory is") < text.index("actor starts running")


def test_common_keys_override_those_in_the_files_of_the_actors(folder: Path, broker_url: str) -> None:
    (folder / "host.yaml").write_text(
        "name: host\nroles: {echo: application.Echo}\nlog_console_level: DEBUG\n"
    )
    (folder / "client.yaml").write_text(
        "name: client\nrelationships: {echo: host/echo}\nroles: {asker: application.Asker}\n"
    )
    (folder / "common.yaml").write_text(f"broker: {broker_url}\nlog_console_level: DISABLED\n")
    code, text = run_program(
        folder, "roleml", "batch", "host.yaml", "client.yaml", "-c", "common.yaml", "--exit-when-done"
    )
    assert code == 0, text
    assert text == "client | asked and answered\n"


def test_one_actor_needs_no_broker_between_processes(folder: Path) -> None:
    actors = write_actors(folder, only="Quitter")
    code, text = run_program(folder, "roleml", "batch", actors)
    assert code == 0, text
    assert f"only | in {folder}" in text
    assert "roleml batch: only ended with exit code 0" in text


DRAWING = """\
profiles:
- {name: one, roles: {a: application.Drawing}, %s}
experiment: {seed: 7, actor: {log_console_level: DISABLED}, devices: {one: {speed: 2}}}
"""


@pytest.mark.parametrize(("own", "seed"), [("address: here", 7), ("seed: 8", 8)])
def test_the_section_experiment_applies_to_all_actors_of_a_list(folder: Path, own: str, seed: int) -> None:
    (folder / "list.yaml").write_text(DRAWING % own)
    code, text = run_program(folder, "roleml", "batch", "list.yaml", "--exit-when-done")
    assert code == 0, text
    unused, drawn = text.splitlines()
    assert drawn == f"one | drew {random.Random(seed).random()} with seed {seed}"
    assert "list.yaml:3:61: 'devices' has no effect here; only 'roleml simulate' uses it" in unused


def test_an_invalid_section_experiment_is_refused(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (folder / "list.yaml").write_text("profiles: [{name: one}]\nexperiment: {sed: 7}\n")
    assert "list.yaml:2:14: experiment.sed: unknown key 'sed'" in refused(capsys, folder / "list.yaml")


# the end of a run


def test_ctrl_c_stops_all_actors_gracefully(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Patient", b="Patient")
    with Program(folder, "roleml", "batch", actors, "--broker", broker_url) as program:
        for _ in "ab":
            program.line_with("| pid")
        program.interrupt()
        assert program.end() == 130, program.text
    assert "roleml batch: stopping all actors" in program.text
    assert program.text.count("actor now stopped") == 2
    assert "Traceback" not in program.text


def test_a_process_that_dies_is_reported_at_once_with_its_exit_code(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Patient", b="Patient")
    with Program(folder, "roleml", "batch", actors, "--broker", broker_url) as program:
        lines = [program.line_with("| pid") for _ in "ab"]
        (pid,) = [line.rpartition(" ")[2] for line in lines if line.startswith("b")]
        os.kill(int(pid), signal.SIGKILL)
        program.line_with("roleml batch: b was ended by SIGKILL")
        program.terminate()
        assert program.end() == 128 + signal.SIGKILL, program.text
    assert program.text.count("actor now stopped") == 1


def test_an_actor_that_does_not_stop_is_killed(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Stuck", b="Patient")
    with Program(folder, "roleml", "batch", actors, "--broker", broker_url, "--stop-timeout", "2") as program:
        for _ in "ab":
            program.line_with("| pid")
        program.interrupt()
        assert program.end() == 130, program.text
    assert "roleml batch: terminating a: still running after 2 s" in program.text
    assert "b | " in program.text


def test_a_second_ctrl_c_ends_all_at_once(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Stubborn", b="Stubborn")
    with Program(
        folder, "roleml", "batch", actors, "--broker", broker_url, "--stop-timeout", "80"
    ) as program:
        for _ in "ab":
            program.line_with("| pid")
        program.interrupt()
        program.line_with("stopping all actors")
        program.interrupt()
        assert program.end() == 130, program.text


def test_an_actor_that_cannot_start_stops_the_others(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Patient", b="Unbuildable")
    code, text = run_program(folder, "roleml", "batch", actors, "--broker", broker_url)
    assert code == 1, text
    assert "b | error: " in text
    assert "there is no sensor" in text
    assert "roleml batch: b ended with exit code 1\n" in text
    assert "roleml batch: stopping the other actors" in text


def is_alive(pid: int) -> bool:
    """Return True if a process exists, and is not a zombie that waits for its parent."""
    return status_fields(pid)[:1] not in ([], [b"Z"])


@pytest.mark.cold_starts
def test_actors_end_when_the_process_that_started_them_ends(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Patient", b="Patient")
    with Program(folder, "roleml", "batch", actors, "--broker", broker_url) as program:
        pids = [int(program.line_with("| pid").rpartition(" ")[2]) for _ in "ab"]
        assert all(map(is_alive, pids))
        os.kill(program.pid, signal.SIGKILL)
        wait_until(lambda: not any(map(is_alive, pids)))


def test_a_failed_run_is_exit_code_1(folder: Path, broker_url: str) -> None:
    actors = write_actors(folder, a="Failing", b="Echo")
    code, text = run_program(folder, "roleml", "batch", actors, "--broker", broker_url, "--exit-when-done")
    assert code == 1, text
    assert "ValueError: the disk is full" in text


def test_an_unreachable_broker_is_exit_code_3(folder: Path) -> None:
    code, text = run_program(folder, "roleml", "batch", "two.yaml", "--broker", "amqp://127.0.0.1:9")
    assert code == 3
    assert "ended with exit code 3: the broker cannot be reached, or the name is in use" in text


def test_waiting_for_actors_without_runnable_roles_is_refused(folder: Path) -> None:
    actors = write_actors(folder, a="Echo")
    code, text = run_program(folder, "roleml", "batch", actors, "--exit-when-done")
    assert code == 2, text
    assert "no actor has a Runnable role" in text


# tasks that are still waiting on the broker


@pytest.fixture
def outside(broker_url: str) -> Iterator[Actor]:
    """An actor that is not part of the run."""
    with Actor(Context.build(ActorProfile("outside")), broker=broker_url) as actor:
        actor.start()
        yield actor


@pytest.mark.long
def test_waiting_tasks_are_deleted_after_a_run_and_their_callers_get_an_error(
    folder: Path, broker_url: str, outside: Actor
) -> None:
    batch = (
        "roleml",
        "batch",
        write_actors(folder, w="Worker"),
        "--broker",
        broker_url,
        "--stop-timeout",
        "1",
    )

    def call() -> TaskInvocation:
        return outside.call_task("x", RoleInstanceID("w", "a"), "work", Message.empty())

    with Program(folder, *batch) as program:
        program.line_with("(a) is READY")
        task = call()
        program.line_with("working for outside/x")
        program.interrupt()
        assert program.end() == 130, program.text
    assert "roleml batch: deleted unfinished tasks of this run (1 task for w/a)" in program.text
    with pytest.raises(HandlerError, match=r"w/a\.work was not run: the run of its actor has ended"):
        task.result(DEADLINE_S)

    with Program(folder, *batch, "--keep-tasks") as program:  # like a service
        program.line_with("(a) is READY")
        task = call()
        program.line_with("working for outside/x")
        program.interrupt()
        assert program.end() == 130, program.text
    # Its inbox may also have a message that it has handled and not acknowledged.
    remaining = r"roleml batch: tasks remain on the broker for the next run \(1 message for w/a[,)]"
    assert re.search(remaining, program.text), program.text

    alone = ("roleml", "run", "actors.yaml", "--actor", "w", "--broker", broker_url)
    with Program(folder, *alone) as program:  # also like a service
        program.line_with("roleml run: running tasks from an earlier run (")
        program.line_with("working for outside/x")
        program.interrupt()
        program.line_with("a second signal exits immediately")
        program.interrupt()
        assert program.end() == 130, program.text

    with Program(folder, *batch) as program:
        program.line_with("roleml batch: deleted the backlog of an earlier run (1 task for w/a)")
        program.line_with("(a) is READY")
        with pytest.raises(HandlerError, match="was not run"):
            task.result(DEADLINE_S)
        program.interrupt()
        assert program.end() == 130, program.text
    assert "working for" not in program.text


# errors in the input


def test_several_processes_need_a_broker(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    error = refused(capsys, folder / "two.yaml")
    assert "2 actors in separate processes cannot use the embedded broker" in error
    assert "(host, client)" in error
    assert "--broker amqp://" in error


def test_a_record_needs_a_broker(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    error = refused(capsys, folder / write_actors(folder, only="Quitter"), "-o", folder / "run")
    assert "--output and --ui need a broker that connects processes" in error


def test_two_actors_with_the_same_name_are_refused(folder: Path, capsys: pytest.CaptureFixture[str]) -> None:
    error = refused(capsys, folder / "two.yaml", folder / "two.yaml", "--broker", "amqp://localhost")
    assert "several actors are named 'client' and 'host'" in error


def test_all_errors_in_all_files_are_reported_at_once(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (folder / "wrong.yaml").write_text("profiles:\n- {name: a, sed: 1}\n- {roles: {}}\n")
    (folder / "common.yaml").write_text("seed: much\n")
    error = refused(capsys, folder / "two.yaml", folder / "wrong.yaml", "-c", folder / "common.yaml")
    assert "wrong.yaml:2:13: sed: unknown key" in error
    assert "wrong.yaml:3:3: " in error
    assert error.count("common.yaml:1:7: seed: ") == 1


def test_the_option_for_containers_is_not_available_yet(
    folder: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert "--containerize is not available yet" in refused(capsys, folder / "two.yaml", "--containerize")


LEAVING = """
import atexit, pathlib
import roleml.essentials as rml

def left(name):
    pathlib.Path(name).write_text("")

atexit.register(left, "exit")

class TakenApart:
    def __del__(self, left=left):
        left("end")

class Leaving(rml.Role, rml.Runnable):
    apart = TakenApart()

    def run(self):
        print("without a line end", end="")
"""


@pytest.mark.cold_starts
def test_a_process_runs_its_exit_functions_but_does_not_finalize_the_interpreter(tmp_path: Path) -> None:
    (tmp_path / "leaving.py").write_text(LEAVING, encoding="utf-8")
    (tmp_path / "one.yaml").write_text("name: one\nroles: {leaving: {class: leaving.Leaving}}\n")
    code, said = run_program(tmp_path, "roleml", "batch", "one.yaml", "--exit-when-done")
    assert code == 0, said
    assert "without a line end" in said
    assert (tmp_path / "exit").exists()
    assert not (tmp_path / "end").exists()


ORPHAN = """
import multiprocessing, signal
from roleml.hosting import processes

processes.STOP_TIMEOUT_S = 0.2
signal.signal(signal.SIGTERM, signal.SIG_IGN)  # as if the actor could not stop
parent, control = multiprocessing.Pipe()
parent.close()
processes.follow_parent(control, processes.Milestone())
"""


@pytest.mark.cold_starts
def test_a_process_ends_after_its_parent_even_if_its_actor_cannot_stop(tmp_path: Path) -> None:
    (tmp_path / "orphan.py").write_text(ORPHAN, encoding="utf-8")
    code, said = run_program(tmp_path, "orphan")
    assert code == 1, said
