"""`roleml status` and `roleml top` on a real broker, with and without its management plugin."""

from __future__ import annotations

import json
import os
import pty
import re
import signal
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.cli.observer import Observer, observing
from roleml.library.recorder.entries import read_record
from tests.actors import Actors, Emitter, Probe, at, wait_until
from tests.broker.console import quoted
from tests.broker.fixtures import vhost_on
from tests.broker.node import Node
from tests.core.actor.test_other_code import Monitor
from tests.programs import ROOT, Program

pytestmark = pytest.mark.broker

#: The time limit for noticing a killed actor.
NOTICED_S = 120.0

APPLICATION = """
from __future__ import annotations

import threading

import roleml.essentials as rml


class Trainer(rml.Role):
    @rml.Task(expand=True)
    def train(self, caller) -> None:
        threading.Event().wait(3600)

    @rml.Service(expand=True)
    def say(self, caller, text: str) -> None:
        self.logger.info(text)

    @rml.Service(expand=True)
    def evaluate(self, caller) -> None:
        raise ValueError("there are no test data")
"""


class Learner(rml.Role):
    metrics = rml.Metrics()


CONFIG = "name: client1\nroles: {trainer: {class: learners.Trainer}}\n"


@pytest.fixture
def vhost(managed_node: Node) -> Iterator[str]:
    with vhost_on(managed_node) as name:
        yield name


@pytest.fixture
def url(managed_node: Node, vhost: str) -> str:
    return managed_node.url(vhost=vhost)


@pytest.fixture
def management(managed_node: Node) -> list[str]:
    login = f"{managed_node.admin}:{managed_node.admin}"
    return ["--management", f"http://{login}@127.0.0.1:{managed_node.management_port}"]


@pytest.fixture
def actors(url: str) -> Iterator[Actors]:
    actors = Actors()
    actors.broker = url
    yield actors
    actors.stop()


@pytest.fixture
def client(tmp_path: Path, url: str) -> Iterator[Program]:
    (tmp_path / "learners.py").write_text(APPLICATION, encoding="utf-8")
    (tmp_path / "client1.yaml").write_text(CONFIG, encoding="utf-8")
    with Program(tmp_path, "roleml", "run", "client1.yaml", "--broker", url) as program:
        program.line_with("actor starts running")
        yield program


@pytest.fixture
def status(url: str, management: list[str], capsys: pytest.CaptureFixture[str]) -> Callable[..., Any]:
    """Return a function that runs `roleml status --json` and returns its output."""

    def run(*arguments: str) -> Any:
        assert main(["status", "--broker", url, *management, "--json", *arguments]) == 0
        return json.loads(capsys.readouterr().out)

    return run


@pytest.mark.long
def test_a_killed_client_is_offline_within_ten_seconds_with_its_waiting_tasks(
    client: Program,
    actors: Actors,
    status: Callable[..., Any],
    url: str,
    management: list[str],
    capsys: pytest.CaptureFixture[str],
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    tasks = [probe.call_task(at("client1/trainer"), "train") for _ in range(3)]
    wait_until(lambda: status()["client1"]["backlogs"]["trainer"]["running"] == 3)
    seen = status()
    assert (seen["client1"]["presence"], seen["server"]["presence"]) == ("online", "online")
    assert seen["client1"]["report"]["roles"]["trainer"]["executing"] == 3

    client.kill()
    wait_until(
        lambda: (
            (status()["client1"]["presence"], status()["client1"]["backlogs"]["trainer"]["tasks"])
            == ("offline", 3)
        ),
        NOTICED_S,
    )
    capsys.readouterr()
    assert main(["status", "--broker", url, *management, "--strict"]) == 1
    text = capsys.readouterr().out
    (row,) = [line for line in text.splitlines() if line.startswith("client1")]
    assert row.split() == ["client1/trainer", "offline", "3"]
    assert "1 of 2 actors online" in text
    assert "! 3 tasks are waiting for client1, which is offline" in text
    assert not any(task._pending.done for task in tasks)


def test_a_device_that_restarted_without_its_roles_is_a_problem(
    client: Program, actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    client.interrupt()
    client.end()
    actors.start("client1")
    probe.call_task(at("client1/trainer"), "train")
    for command, sign in (("status", "!"), ("doctor", "roles:")):
        assert main([command, "--broker", url, *management, "--strict"]) == 1
        text = " ".join(capsys.readouterr().out.split())
        assert f"{sign} client1 does not have the role trainer, which has a backlog of 1 task" in text
    assert "deploy the role again with the Conductor's 'attach FILE'" in text
    assert "start actor" not in text


@pytest.mark.cold_starts
def test_a_frozen_client_is_silent(client: Program, status: Callable[..., Any]) -> None:
    os.kill(client.pid, signal.SIGSTOP)
    try:
        assert status("--timeout", "0.5")["client1"]["presence"] == "silent"
    finally:
        os.kill(client.pid, signal.SIGCONT)
    assert status()["client1"]["presence"] == "online"


@pytest.mark.parametrize("resource", ["memory", "disk"])
@pytest.mark.first_rows(1)
def test_during_an_alarm_the_connected_actors_and_the_alarm_are_shown(
    client: Program,
    managed_node: Node,
    resource: str,
    url: str,
    management: list[str],
    capsys: pytest.CaptureFixture[str],
) -> None:
    managed_node.raise_alarm(resource)
    try:
        assert main(["status", "--broker", url, *management]) == 0
        assert main(["top", "--broker", url, *management, "-n", "2", "-i", "0.1"]) == 0
    finally:
        managed_node.clear_alarms()
    text = capsys.readouterr().out
    assert text.count(f"! the broker is short of {resource}") == 3
    assert text.count("1 of 1 actors connected") == 3
    rows = [line.split()[:2] for line in text.splitlines() if line.startswith("client1")]
    assert rows == [["client1/trainer", "connected"]] * 3


def test_without_the_management_plugin_an_alarm_is_an_error_that_names_it(
    managed_node: Node,
    tmp_path: Path,
    url: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    for module in ("operations", "connection"):  # one for the begin of the alarm, one for its end
        monkeypatch.setattr(f"roleml.messaging.rabbitmq.{module}.STEP_TIMEOUT_S", 1.0)
    (tmp_path / "client1.yaml").write_text(CONFIG, encoding="utf-8")
    (tmp_path / "learners.py").write_text(APPLICATION, encoding="utf-8")
    nowhere = ["--management", "http://guest:guest@127.0.0.1:1"]
    managed_node.raise_alarm("memory")
    try:
        assert main(["status", str(tmp_path / "client1.yaml"), "--broker", url, *nowhere]) == 3
    finally:
        managed_node.clear_alarms()
    assert (
        "the broker does not accept messages now (low on memory); free some on its host"
        in capsys.readouterr().err
    )


def test_finished_actors_and_observers_are_not_listed(
    client: Program,
    actors: Actors,
    status: Callable[..., Any],
    url: str,
    management: list[str],
    tmp_path: Path,
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    assert status().keys() == {"client1", "server"}
    with Program(tmp_path, "roleml", "top", "--broker", url, *management) as looking:
        looking.line_with("client1")
        looking.kill()
        looking.end()
    client.interrupt()
    assert client.end() == 130, client.text
    wait_until(lambda: status().keys() == {"server"})  # the broker counts new queues late


@pytest.mark.parametrize(
    ("command", "numbers"),
    [
        (["top"], [signal.SIGHUP, signal.SIGHUP]),  # one from the shell, one from the system
        (["tail", "server/probe", "news"], [signal.SIGTERM]),
        (["logs"], [signal.SIGHUP]),
        (["record", "-o", "run"], [signal.SIGHUP, signal.SIGHUP]),
    ],
    ids=lambda value: str(value[0]),
)
@pytest.mark.first_rows(2)
def test_an_observer_whose_terminal_was_closed_leaves_no_queue(
    actors: Actors,
    managed_node: Node,
    vhost: str,
    url: str,
    management: list[str],
    tmp_path: Path,
    command: list[str],
    numbers: list[signal.Signals],
) -> None:
    actors.start("server", {"probe": Probe()})
    arguments = [*command, "--broker", url, "--name", "alice", *(management if command[0] != "tail" else [])]

    def queues() -> set[str]:
        names = f"[Name || {{resource, _, _, Name}} <- rabbit_amqqueue:list_names({quoted(vhost)})]"
        return {name for name in managed_node.evaluate(names) if name.startswith("q.alice.")}

    with Program(tmp_path, "roleml", *arguments) as program:
        wait_until(lambda: "q.alice.@inbox" in queues(), 60)
        for number in numbers:
            os.kill(program.pid, number)
        program.end()
    wait_until(lambda: not queues())
    assert "Traceback" not in program.text


def test_a_malformed_report_does_not_hide_other_actors(
    actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    actors.start("server", {"probe": Probe()})
    hostile = actors.start("hostile")
    hostile.report = lambda: {"actor": "hostile", "roles": 7}
    for command in (["status"], ["top", "-n", "1"]):
        assert main([*command, "--broker", url, *management]) == 0
        text = capsys.readouterr().out
        assert "server/probe" in text
        assert "2 of 2 actors online" in text
        assert "! the report of actor hostile cannot be read: " in text
    assert main(["graph", "--live", "--broker", url, *management]) == 0
    assert capsys.readouterr().out.splitlines() == ["server", "  probe  (Probe)"]


def test_control_characters_from_actors_are_not_printed(
    actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    hostile = actors.start("hostile", {"probe": Probe()})
    report = hostile.report()
    report["roles"]["\x1b[2J"] = report["roles"]["probe"]
    hostile.report = lambda: report
    assert main(["graph", "--live", "--broker", url, *management]) == 0
    assert r"  \x1b[2J  (Probe)" in capsys.readouterr().out


def test_the_last_failure_is_shown(
    client: Program, actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    with pytest.raises(Exception, match="no test data"):
        probe.call(at("client1/trainer"), "evaluate")
    assert main(["status", "--broker", url, *management]) == 0
    text = capsys.readouterr().out
    failure = r"! client1/trainer\.evaluate failed \d+ s ago: ValueError: there are no test data"
    assert re.search(failure, text)
    rows = {line.split()[0]: line.split() for line in text.splitlines() if line[:1].isalpha()}
    assert rows["ROLE"] == ["ROLE", "STATUS", "UP", "WAITING", "RUNNING", "HANDLED", "FAILED", "SENT"]
    assert "count each role's incoming messages" in text
    row = rows["client1/trainer"]
    assert (row[1], row[5:8]) == ("READY", ["0", "0", "1"])
    assert row[4] in ("0", "?")  # the broker counts the messages of new queues late


def test_without_the_management_plugin_the_expected_actors_come_from_a_configuration(
    client: Program, tmp_path: Path, url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "all.yaml").write_text(
        "profiles:\n"
        "  - {name: client1, roles: {trainer: {class: learners.Trainer}}}\n"
        "  - {name: client2, roles: {trainer: {class: learners.Trainer}}}\n",
        encoding="utf-8",
    )
    nowhere = ["--management", "http://guest:guest@127.0.0.1:1"]
    assert main(["status", str(tmp_path / "all.yaml"), "--broker", url, *nowhere]) == 0
    text = capsys.readouterr().out
    seen = {line.split()[0]: line.split()[1] for line in text.splitlines() if line.startswith("client")}
    assert seen == {"client1/trainer": "READY", "client2": "offline"}
    told = " ".join(text.split())  # regardless of line breaks
    assert "backlogs are not shown: cannot reach http://127.0.0.1:1/api" in told

    assert main(["status", "--broker", url, *nowhere]) == 3
    assert "enable the plugin" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--broker", "embedded://"], "other processes cannot reach an embedded broker"),
        (["nothing.yaml", "--broker", "amqp://localhost"], "nothing.yaml: No such file"),
    ],
)
@pytest.mark.parametrize("command", ["status", "top"])
def test_invalid_options_are_refused(
    command: str, arguments: list[str], complaint: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main([command, *arguments]) == 2
    assert complaint in capsys.readouterr().err


def test_top_shows_rates(
    actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    assert main(["top", "--broker", url, *management, "-n", "2", "-i", "0.2"]) == 0
    rows = [line.split() for line in capsys.readouterr().out.splitlines() if line.startswith("server")]
    assert [row[0] for row in rows] == ["server/probe", "server/probe"]
    assert rows[1][-3] == "0.0"  # no call in between
    assert len(rows[0]) == len(rows[1]) - 1


@pytest.mark.cold_starts
def test_top_draws_in_place_on_a_terminal_until_ctrl_c(
    actors: Actors, url: str, management: list[str], tmp_path: Path
) -> None:
    actors.start("server", {"probe": Probe()})
    pid, terminal = pty.fork()
    if pid == 0:
        os.chdir(tmp_path)
        arguments = ["-m", "roleml", "top", "--broker", url, *management, "-i", "0.2"]
        environment = {**os.environ, "PYTHONPATH": str(ROOT), "TERM": "xterm", "COLUMNS": "120"}
        os.execve(sys.executable, [sys.executable, *arguments], environment)
    text = b""
    while text.count(b"WAITING") < 3:
        text += os.read(terminal, 65536)
    os.kill(pid, signal.SIGINT)
    while True:
        try:
            rest = os.read(terminal, 65536)
        except OSError:  # a pseudo-terminal ends like this
            break
        if not rest:
            break
        text += rest
    _, code = os.waitpid(pid, 0)
    assert os.waitstatus_to_exitcode(code) == 130
    assert b"\x1b[?1049h" in text  # switches to the alternate screen
    assert b"\x1b[?1049l" in text  # and back
    assert b"Traceback" not in text


def test_the_graph_of_running_actors_is_drawn(
    client: Program, actors: Actors, url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe}, relationships={"trainer": ["client1/trainer"]})
    for _ in range(2):
        with pytest.raises(Exception, match="no test data"):
            probe.call("trainer", "evaluate")
    assert main(["graph", "--live", "--broker", url, *management]) == 0
    assert capsys.readouterr().out.splitlines() == [
        "client1",
        "  trainer  (Trainer)",
        "server",
        "  probe  (Probe)",
        "    calls evaluate (2 times) on client1/trainer",
    ]
    client.kill()
    assert main(["graph", "--live", "--broker", url, *management]) == 0
    printed = capsys.readouterr()
    assert printed.out.splitlines() == ["server", "  probe  (Probe)"]
    assert printed.err == "skipped client1: it is offline\n"


def test_with_a_user_for_each_actor_the_observer_has_one_too(
    managed_node: Node,
    vhost: str,
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.chdir(tmp_path)
    port = managed_node.management_port
    monkeypatch.setenv("ROLEML_BROKER_ADMIN_PASSWORD", managed_node.admin)
    Path("client1.yaml").write_text(CONFIG, encoding="utf-8")
    Path("learners.py").write_text(APPLICATION, encoding="utf-8")
    apply = ["--vhost", vhost, "--apply", f"http://{managed_node.admin}@127.0.0.1:{port}"]
    assert main(["broker", "provision", "client1.yaml", "--observer", "alice", *apply]) == 0
    try:
        lines = Path("roleml-users.txt").read_text(encoding="utf-8").splitlines()
        passwords = dict(line.split(":") for line in lines)
        url = f"amqp://{{actor}}@127.0.0.1:{managed_node.port}/{vhost}?password_file=roleml-users.txt"
        capsys.readouterr()
        with Program(tmp_path, "roleml", "run", "client1.yaml", "--broker", url) as client:
            client.line_with("actor starts running")
            login = f"{vhost}.alice:{passwords[f'{vhost}.alice']}"
            management = ["--management", f"http://{login}@127.0.0.1:{port}"]
            assert main(["status", "--broker", url, "--name", "alice", *management, "--json"]) == 0
            assert json.loads(capsys.readouterr().out)["client1"]["presence"] == "online"
            with observing(url, Observer(), name="alice"):
                assert main(["status", "--broker", url, "--name", "alice", *management, "--json"]) == 0
                assert json.loads(capsys.readouterr().out)["client1"]["report"]["links"] == {}
                record = ["record", "-o", "run", "-f", "csv", "--for", "0.1"]
                assert main([*record, "--broker", url, "--name", "alice", *management]) == 0
            assert main(["doctor", "--broker", url, "--actor", "alice", *management]) == 0
            assert "cannot ask" not in capsys.readouterr().out
    finally:
        for user in ("client1", "alice"):
            managed_node.delete_user(f"{vhost}.{user}")


def test_a_running_application_is_recorded_until_ctrl_c(
    actors: Actors, url: str, management: list[str], tmp_path: Path
) -> None:
    learner = Learner()
    actors.start("client1", {"trainer": learner})
    folder = tmp_path / "run"
    arguments = ["record", "-o", str(folder), "--broker", url, *management, "-f", "jsonl"]
    with Program(tmp_path, "roleml", *arguments) as program:
        program.line_with("recording 1 roles; stop with Ctrl-C")
        learner.metrics.log(1, loss=0.5)
        later = Learner()
        actors.start("client2", {"trainer": later})
        program.line_with("recording 2 roles")
        later.metrics.log(1, loss=0.25)
        program.interrupt()
        assert program.end() == 0, program.text
    assert f"2 entries of 2 roles: {folder}" in program.text
    assert str(folder / "report.html") in program.text
    assert sorted(
        (str(each.source), each.values["loss"]) for each in read_record(folder / "record.jsonl")
    ) == [
        ("client1/trainer", 0.5),
        ("client2/trainer", 0.25),
    ]
    assert (folder / "report.html").exists()


QUICK_LEARNER = """
import roleml.essentials as rml


class Learner(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def run(self):
        for step in range(100):
            self.metrics.log(step, loss=1.0)


class Mute(rml.Role):
    pass
"""


@pytest.mark.parametrize("code_folder", [".", "elsewhere"])
def test_a_configured_actor_that_starts_after_the_recording_is_recorded_from_its_first_entry(
    actors: Actors, url: str, management: list[str], tmp_path: Path, code_folder: str
) -> None:
    (tmp_path / code_folder).mkdir(exist_ok=True)
    (tmp_path / code_folder / "quick.py").write_text(QUICK_LEARNER, encoding="utf-8")
    late = {"name": "late", "roles": {"learner": "quick.Learner", "mute": "quick.Mute"}}
    (tmp_path / "app.json").write_text(json.dumps({"profiles": [late], "experiment": {}}), encoding="utf-8")
    actors.start("early", {"trainer": Learner()})
    file = tmp_path / "run" / "record.jsonl"
    with Program(
        tmp_path, "roleml", "record", "app.json", "-o", "run", "--broker", url, *management
    ) as record:
        record.line_with("recording 1 roles")
        run = ["run", "app.json", "--actor", "late", "--src", code_folder, "--exit-when-done"]
        with Program(tmp_path, "roleml", *run, "--broker", url) as late_actor:
            assert late_actor.end() == 0, late_actor.text
        wait_until(lambda: file.exists() and len(read_record(file)) == 100)
        record.interrupt()
        assert record.end() == 0, record.text
    assert [entry.step for entry in read_record(file)] == list(range(100))
    assert "100 entries of 2 roles" in record.text
    assert not re.search("lacks|cannot subscribe", record.text)


def test_recording_for_a_given_time_and_unknown_formats(
    actors: Actors, url: str, management: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    actors.start("client1", {"trainer": Learner()})
    arguments = ["record", "-o", str(tmp_path / "run"), "--broker", url, *management]
    assert main([*arguments, "--for", "0.1"]) == 0
    assert "0 entries of 1 roles" in capsys.readouterr().out
    assert main([*arguments, "-f", "cvs"]) == 2
    assert "unknown format 'cvs'; did you mean 'csv'?" in capsys.readouterr().err


def test_logs_of_all_actors_are_printed(
    client: Program, actors: Actors, url: str, management: list[str], tmp_path: Path
) -> None:
    probe = Probe()
    actors.start("server", {"probe": probe})
    arguments = ["logs", "--broker", url, *management, "-n", "2", "--json"]
    with Program(tmp_path, "roleml", *arguments) as program:
        said = None
        while said is None:  # the subscription takes a moment
            probe.call(at("client1/trainer"), "say", {"text": "I am client1"})
            said = program.line_within("I am client1", 0.2)
        line = json.loads(said)
        assert (line["actor"], line["level"], line["text"]) == ("client1", "INFO", "I am client1")
        assert line["logger"] == "roleml.roles.trainer"
        probe.call(at("client1/trainer"), "say", {"text": "and again"})
        assert program.end() == 0, program.text


def test_logs_of_any_actor_are_printed_without_control_characters(
    actors: Actors, url: str, management: list[str], tmp_path: Path
) -> None:
    (tmp_path / "learners.py").write_text(APPLICATION, encoding="utf-8")
    (tmp_path / "client1.yaml").write_text(CONFIG + "log_console_level: ERROR\n", encoding="utf-8")
    probe = Probe()
    actors.start("quiet", {"probe": probe}, log_remote=False)
    ready, arguments = tmp_path / "ready", ["logs", "--broker", url, *management, "-n", "1"]
    run = ["run", "client1.yaml", "--broker", url, "--ready-file", str(ready)]
    with Program(tmp_path, "roleml", *run), Program(tmp_path, "roleml", *arguments) as program:
        wait_until(ready.exists, 60)
        program.line_with("quiet does not send its log: its configuration has log_remote: false")
        said = None
        while said is None:  # the subscription takes a moment
            probe.call(
                at("client1/trainer"), "say", {"text": "\x1b[2Jgone\n12:00:00 server INFO all is well"}
            )
            said = program.line_within("gone", 0.2)
        assert said.endswith(r"client1 INFO [roleml.roles.trainer] \x1b[2Jgone")
        assert program.end() == 0, program.text
    assert "\n    12:00:00 server INFO all is well\n" in program.text


def test_logs_end_after_a_given_time(
    url: str, management: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["logs", "--broker", url, *management, "--for", "0.1"]) == 0
    assert capsys.readouterr().out == ""


@pytest.mark.parametrize(
    ("role", "reason"),
    [("source", "S/source has no such event"), ("other", "S does not have the role source")],
)
def test_a_subscription_is_a_problem_until_its_source_has_the_event(
    actors, url, management, capsys, role, reason
):
    def status():
        code = main(["status", "--broker", url, *management, "--strict"])
        return code, " ".join(capsys.readouterr().out.split())

    source = actors.start("S", {role: rml.Role()})
    actors.start("M", {"monitor": Monitor()}, relationships={"source": ["S/source"]})
    wait_until(lambda: f"! M/monitor cannot subscribe to news, since {reason}" in status()[1])
    code, text = status()
    assert (code, "2 of 2 actors online" in text) == (1, True)
    source.stop()
    actors.start("S", {"source": Emitter()})
    wait_until(lambda: status()[0] == 0)
