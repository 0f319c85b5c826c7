"""The supervisor of a machine's parts, with stand-ins for its processes and its clock."""

from __future__ import annotations

import errno
import json
import logging
import signal
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from roleml.hosting.foreground import NO_BROKER
from roleml.hub.common.checksums import machine_secret
from roleml.hub.common.messages import HUB, LOCKED_OUT, Activity, Assignment, from_mapping
from roleml.hub.common.site_use import SANDBOX, Use
from roleml.hub.common.submission import Study, Submission
from roleml.hub.execution import supervisor as module
from roleml.hub.execution.job import (
    AT_LIMIT,
    BROKER,
    DECLARED,
    END,
    JOB,
    NO_SPACE,
    SUBMISSION,
    Job,
    read_assignment,
)
from roleml.hub.execution.login_watch import LoginWatch
from roleml.hub.execution.pool_marks import PoolMarks
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.run_files import personal_model_folder, scores_file
from roleml.hub.site_rules.settings import DeviceSettings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.hub.ui.record_tables import run_details
from roleml.messaging.envelope import Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.errors import Limit
from roleml.messaging.server import Cancellation, Request
from roleml.runs.run import Run
from roleml.shared.signals import SIGKILL

URL = "amqp://north:secret@127.0.0.1:1/study"
ONE, TWO = Assignment(1, "alice", "one", {"client1": "north"}), Assignment(2, "bob", "two", {"a": "north"})


class Process:
    def __init__(self, pid: int, output: Any, environment: dict[str, str], folder: str) -> None:
        self.pid, self.environment, self.folder = pid, environment, Path(folder)
        self.write, self.print = output
        self.exit_code: int | None = None
        self.signals: list[int] = []

    def send_signal(self, number: int) -> None:
        self.signals.append(number)

    def kill_group(self) -> None:
        self.signals.append(SIGKILL)

    def report(self, state: str, **fields: Any) -> None:
        self.write(json.dumps(asdict(Activity(state, **fields))).encode() + b"\n")


class Machine:
    """The processes, the clock, the disk and the broker of a supervisor."""

    def __init__(self, folder: Path) -> None:
        self.folder, self.now, self.free = folder, 1000.0, 1e12
        self.settings = DeviceSettings(name="north", broker=URL)
        self.started: list[Process] = []
        self.deleted: list[Any] = []
        self.stops: list[float] = []
        self.error: Exception | None = None

    def begin(self, *runs: Assignment, name: str = "north") -> None:
        self.parts = Supervisor(name, URL, self.folder, lambda: self.settings)
        self.want(*runs)

    def want(self, *runs: Assignment) -> None:
        self.parts.want([(each, each.token.encode()) for each in runs])
        self.parts.tend()

    def after(self, seconds: float) -> None:
        self.now += seconds
        self.parts.tend()

    def end(self, code: int) -> None:
        self.started[-1].exit_code = code
        self.after(0)

    def run(self, name: str, command: list[str], **options: Any) -> Process:
        if self.error:
            raise self.error
        self.started.append(Process(len(self.started), **options))
        return self.started[-1]

    def stop(self, seconds: float) -> None:
        self.stops.append(seconds)

    def delete(self, _: object, *names: Any) -> None:
        if self.error:
            raise self.error
        self.deleted.append(names)


@pytest.fixture
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Machine]:
    machine = Machine(tmp_path)
    monkeypatch.setattr(module, "Children", lambda: machine)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: machine.now))
    monkeypatch.setattr(module, "delete_actors", machine.delete)
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=machine.free))
    yield machine
    monkeypatch.undo()


def test_nothing_is_removed_before_the_hub_has_answered(machine: Machine) -> None:
    (machine.folder / "parts" / "one").mkdir(parents=True)
    Supervisor("north", URL, machine.folder, lambda: machine.settings).tend()
    assert (machine.folder / "parts" / "one").exists()


def test_a_process_gets_its_job_in_files_and_the_password_only_in_its_environment(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(machine.folder)
    monkeypatch.setenv("ROLEML_BROKER", "embedded://")
    machine.settings = replace(machine.settings, threads=3, environment={"ROLEML_KEYS": "keys"})
    machine.begin(ONE)
    machine.after(5)
    (process,), results = machine.started, machine.folder / "runs" / "1"
    job = from_mapping(Job, json.loads((process.folder / JOB).read_text()))
    assert job == Job(
        ONE, replace(machine.settings, broker=None), str(results), machine_secret(machine.folder)
    )
    assert ((process.folder / SUBMISSION).read_bytes(), results.is_dir()) == (b"one", True)
    names = [BROKER, "ROLEML_BROKER", "ROLEML_KEYS", "OMP_NUM_THREADS", "MKL_NUM_THREADS"]
    assert list(map(process.environment.get, names)) == [URL, None, str(Path.cwd() / "keys"), "3", "3"]


def test_a_report_can_neither_fill_the_memory_nor_overflow_a_float(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "MOST_REPORT_BYTES", 10)
    machine.begin(ONE)
    machine.started[0].write(b"x" * 11)
    machine.started[0].report("running", nbytes=5)
    with pytest.raises(ValueError, match="too large"):
        machine.started[0].report("running", nbytes=10**400)
    machine.after(1)
    assert machine.parts.activities() == {"one": Activity("running", nbytes=5)}


def test_the_last_whole_report_counts_and_other_output_is_logged(
    machine: Machine, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.INFO, "roleml.hub")
    machine.begin(ONE)
    machine.started[0].write(b'{"position": "1"}\n{"position": "2"}\n{"posit')
    assert machine.parts.activities() == {"one": Activity(position="2")}
    machine.started[0].write(b'ion": "3"}\n')
    assert machine.parts.activities() == {"one": Activity(position="3")}
    machine.started[0].print(b"a\nb\n")
    logged = [each.message for each in caplog.records if each.name == "roleml.hub"]
    assert logged == ["run 1 of alice has the process 0", "run 1 | a", "run 1 | b"]


def test_the_output_of_a_process_keeps_its_levels(machine: Machine, caplog: pytest.LogCaptureFixture) -> None:
    machine.begin(ONE)
    caplog.set_level(logging.INFO, "roleml.hub")
    caplog.clear()
    levels = {
        "2027-01-03 02:00:00,123 WARNING | [roleml.data] rows were dropped": "WARNING",
        "a line that says ERROR | in passing": "INFO",
        "2027-01-03 02:00:01,000   ERROR | [roleml.role] it failed": "ERROR",
        "    with a second line": "ERROR",
        "warning, not sent: a rare class": "WARNING",
        "not sent in full: trainer.train raised ValueError": "ERROR",
        "Traceback (most recent call last):": "ERROR",
        '  File "model.py", line 3, in fit': "ERROR",
        "MemoryError: the cause": "ERROR",
        "a later line": "INFO",
    }
    machine.started[0].print("".join(f"{line}\n" for line in levels).encode())
    assert [each.levelname for each in caplog.records] == list(levels.values())


@pytest.mark.parametrize(
    ("state", "silent_s", "idle_s"), [("running", 5, 2), ("running", 6, 8), ("starting", 6, 2)]
)
def test_the_silence_of_a_running_process_counts_as_idle(
    machine: Machine, state: str, silent_s: float, idle_s: float
) -> None:
    machine.begin(ONE)
    machine.started[0].report(state, idle_s=2)
    machine.after(silent_s)
    assert machine.parts.activities() == {"one": Activity(state, idle_s=idle_s)}


@pytest.mark.parametrize(
    ("state", "code", "after"),
    [("failed", 1, "failed"), ("finished", 0, "finished"), ("failed", NO_BROKER, "starting"),
     ("finished", NO_BROKER, "finished"), ("running", -9, "starting")],
)  # fmt: skip
def test_a_process_has_a_successor_unless_it_has_finished_or_failed_by_its_own_fault(
    machine: Machine, state: str, code: int, after: str
) -> None:
    machine.begin(ONE)
    machine.started[0].report(state, position="round 2")
    assert machine.parts.activities()["one"].state == state.replace("failed", "running")
    machine.started[0].write(b"{half a line")
    machine.end(code)
    assert machine.parts.activities() == {"one": Activity(after, position="round 2")}
    assert machine.started[0].signals == [SIGKILL]  # for the processes that it has started
    machine.after(0.5)
    assert len(machine.started) == 1
    machine.after(0.5)
    assert len(machine.started) == 1 + (after == "starting")
    if after == "starting":
        machine.started[1].report("running")
        assert machine.parts.activities() == {"one": Activity("running")}


@pytest.mark.parametrize(
    ("code", "lives_s", "error"),
    [(-9, 599, "its process died 5 times (SIGKILL, usually because memory ran out)"),
     (137, 1, "its process died 5 times (SIGKILL, usually because memory ran out)"),
     (-11, 1, "its process died 5 times (SIGSEGV, a segmentation fault in compiled code)"),
     (0, 1, "its process died 5 times (exit code 0)"),
     (AT_LIMIT[Limit.EXCHANGES], 1, "its process died 5 times (the broker's limit of exchanges is reached)"),
     (-9, 600, ""), (NO_BROKER, 1, "")],
)  # fmt: skip
def test_a_part_fails_when_five_processes_in_a_row_die_early(
    machine: Machine, code: int, lives_s: float, error: str
) -> None:
    machine.begin(ONE)
    for _ in range(5):
        assert machine.parts.activities()["one"].error == ""
        machine.after(lives_s)
        machine.end(code)
        machine.after(1)
    assert (machine.parts.activities()["one"].error, len(machine.started)) == (error, 5 if error else 6)


@pytest.mark.parametrize(("name", "patience_s"), [("north", 2), (HUB, 20)])
def test_an_ended_run_is_told_then_killed_and_leaves_before_the_next_begins(
    machine: Machine, name: str, patience_s: float
) -> None:
    machine.begin(ONE, name=name)
    machine.want(TWO)
    machine.after(patience_s)
    assert [each.signals for each in machine.started] == [[END]]
    machine.after(0.5)
    assert [each.signals for each in machine.started] == [[END, SIGKILL]]
    machine.end(-9)
    assert machine.started[0].folder.exists()
    machine.after(0)
    assert list(machine.parts.activities()) == ["two"]
    assert [each.folder.exists() for each in machine.started] == [False, True]


def test_a_changed_assignment_gets_a_new_process(machine: Machine) -> None:
    machine.begin(ONE)
    machine.want(replace(ONE, waits=False))
    assert machine.started[0].signals == [signal.SIGTERM]
    machine.end(143)
    machine.after(1)
    machine.after(100)
    job = json.loads((machine.started[1].folder / JOB).read_text())
    assert (job["assignment"]["waits"], machine.started[1].signals) == (False, [])


def test_changed_rules_get_a_new_process(machine: Machine) -> None:
    machine.begin(ONE)
    machine.settings = replace(machine.settings, labels=["gpu"])
    machine.after(1)
    assert machine.started[0].signals == []
    machine.settings = replace(machine.settings, min_count=10)
    machine.after(1)
    assert machine.started[0].signals == [signal.SIGTERM]


def test_a_full_disk_pauses_a_run_and_is_not_its_fault(machine: Machine) -> None:
    machine.free = 200e6
    machine.begin(ONE)
    machine.free -= 1
    assert machine.parts.paused() == "its disk has less than 200 MB free"
    machine.started[0].report("failed", error="no space")
    machine.end(1)
    machine.after(10)
    assert (len(machine.started), machine.parts.activities()) == (1, {"one": Activity()})
    machine.free = 1e9
    machine.after(0)
    machine.free = 0
    machine.after(0)
    assert machine.started[1].signals == [signal.SIGTERM]


def test_a_machine_is_paused_outside_of_its_hours(machine: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(DeviceSettings, "is_free", lambda *_: False)
    machine.settings = replace(machine.settings, hours=["sat", "sun"])
    machine.begin(ONE)
    assert (machine.parts.paused(), machine.started) == ("it works sat, sun", [])


def test_a_machine_has_no_more_processes_than_its_file_allows(machine: Machine) -> None:
    machine.settings = replace(machine.settings, max_runs=1)
    machine.begin(ONE, TWO)
    machine.end(-9)
    machine.after(1)
    assert [each.folder.name for each in machine.started] == ["one", "one"]


def test_the_log_has_the_error_of_a_failed_part(machine: Machine, caplog: pytest.LogCaptureFixture) -> None:
    machine.begin(ONE)
    machine.started[0].report("failed", error="the run needs 69 MB of memory")
    machine.end(1)
    errors = [each.message for each in caplog.records if each.levelname == "ERROR"]
    assert errors == ["run 1 has failed here: the run needs 69 MB of memory"]


def test_a_process_that_cannot_start_fails_its_part(machine: Machine) -> None:
    machine.error = OSError(errno.EIO, "broken")
    machine.begin(ONE)
    machine.parts.close()
    assert machine.parts.activities() == {"one": Activity("failed", "broken")}


def test_closing_ends_the_processes_with_their_children(machine: Machine) -> None:
    machine.begin(ONE, TWO)
    machine.parts.close()
    assert (machine.stops, [each.signals for each in machine.started]) == ([2], [[SIGKILL]] * 2)


def test_the_queues_of_an_earlier_process_are_deleted_once_the_broker_answers(machine: Machine) -> None:
    folder = machine.folder / "parts" / "old"
    folder.mkdir(parents=True)
    (folder / DECLARED).write_text("a trainer \na trainer done\na native \nb hal")
    machine.error = MsgConnectionError("away")
    machine.begin()
    machine.error = None
    machine.after(59)
    assert folder.exists()
    machine.after(1)
    assert machine.deleted == [({"a": {"trainer", "native"}}, {(("a", "trainer"), "done")})]
    assert not folder.exists()


def test_the_record_gets_the_bytes_of_all_processes_and_its_owner_needs_no_hub_to_stop_them(
    machine: Machine,
) -> None:
    record, sent = SiteRecord(machine.folder), Submission.of(Study("study", {}, []))
    record.verdict(ONE, sent, Use(), asks=False)
    machine.parts = Supervisor("north", URL, machine.folder, lambda: machine.settings, record=record)
    machine.want(ONE)
    for nbytes in (100, 105, 200, 210):
        machine.started[0].report("running", nbytes=nbytes)
        machine.after(11)
    machine.end(-9)
    machine.after(2)
    machine.started[1].report("running", nbytes=7)
    SiteRecord(machine.folder).stop(1)
    machine.after(0)
    assert machine.started[1].signals == [END]
    machine.end(0)
    machine.after(5)
    assert [each.nbytes for each in record.lines() if each.event == "sent"] == [100, 200, 210, 217]
    assert (len(machine.started), record.runs()[0].state) == (2, "stopped")


@pytest.mark.parametrize("asks", [False, True])
def test_a_run_leaves_its_sandbox_only_after_the_site_has_judged_it_again(
    machine: Machine, asks: bool
) -> None:
    record, sent = SiteRecord(machine.folder), Submission.of(Study("study", {}, []))
    record.verdict(ONE, sent, Use(signed=True, protection=[SANDBOX]), asks=False)
    machine.parts = Supervisor("north", URL, machine.folder, lambda: machine.settings, record=record)
    machine.want(ONE)  # the settings have lost the rule while the hub is offline
    assert machine.started == []
    record.verdict(ONE, sent, Use(signed=True), asks=asks)
    machine.after(1)
    assert len(machine.started) == (0 if asks else 1)
    if asks:
        record.approve("1")
        record.verdict(ONE, sent, Use(signed=True), asks=True)
        machine.after(1)
        assert len(machine.started) == 1


@pytest.mark.parametrize("record_is_lost", [False, True])
def test_a_reused_number_never_leads_to_the_files_of_another_submission(
    machine: Machine, record_is_lost: bool
) -> None:
    record = SiteRecord(machine.folder)
    machine.parts = Supervisor("north", URL, machine.folder, lambda: machine.settings, record=record)
    for name in ("diabetes", "stroke", "asthma"):
        if record_is_lost and name == "stroke":
            record.file.unlink()
        run = replace(ONE, token=name)
        record.verdict(run, Submission.of(Study(name, {"name": name}, [])), Use(), asks=False)
        machine.want(run)
        job = Job.read(machine.started[-1].folder)
        for file in (
            personal_model_folder(machine.folder, job.run_id) / "model.npz",
            scores_file(machine.folder, job.run_id),
            Path(job.results, "errors.log"),
        ):
            file.parent.mkdir(parents=True, exist_ok=True)
            file.write_text(name)
        machine.want()
        machine.end(0)
        machine.after(0)
    for run_id, name in {"1": "diabetes", "1.2": "stroke", "1.3": "asthma"}.items():
        for file in ("models/run-{}/model.npz", "scores/run-{}.json", "runs/{}/errors.log"):
            assert (machine.folder / file.format(run_id)).read_text() == name
        assert name in (machine.folder / "submitted" / run_id / "config.yaml").read_text()
    reopened = SiteRecord(machine.folder)
    details = dict(run_details(reopened, reopened.find("1.2")))
    assert Path(details["local model"], "model.npz").read_text() == "stroke"
    assert [Path(details[label]).read_text() for label in ("site scores", "tracebacks")] == ["stroke"] * 2


def test_a_record_that_cannot_be_written_uses_up_no_ids(machine: Machine) -> None:
    record, sent = SiteRecord(machine.folder), Submission.of(Study("study", {}, []))
    with patch.object(record, "add", side_effect=OSError("full")), pytest.raises(OSError, match="full"):
        record.verdict(ONE, sent, Use(), asks=False)
    record.verdict(ONE, sent, Use(), asks=False)
    assert record.id_of(ONE) == "1"


def test_a_machine_that_cannot_log_in_again_ends_its_processes_until_it_is_back(
    machine: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    machine.begin(ONE)
    with monkeypatch.context() as patched:
        patched.setattr(LoginWatch, "refusal_while_away", LOCKED_OUT)
        machine.after(1)
        assert (machine.started[0].signals, machine.parts.paused()) == ([signal.SIGTERM], "")
        machine.end(143)
        machine.after(100)
        assert len(machine.started) == 1
    machine.after(0)
    assert len(machine.started) == 2


@pytest.mark.parametrize("has_moved", [False, True])
@pytest.mark.parametrize(("has_ended", "servers"), [(False, 1), (True, 0)])
def test_a_run_that_has_ended_without_a_server_gets_a_last_one(
    machine: Machine, has_ended: bool, servers: int, has_moved: bool
) -> None:
    machine.begin(ONE, name=HUB)
    with Run.begin(machine.folder / "runs" / "1") as run:
        killed = (run.folder / "run.json").read_bytes()
    if not has_ended:
        (run.folder / "run.json").write_bytes(killed)
    if has_moved:
        part = machine.folder / "parts" / "one"
        replace(Job.read(part), results=str(machine.folder / "earlier place" / "runs" / "1")).write(part)
    machine.begin(name=HUB)
    assert (machine.folder / "parts" / "one" / module.STOPPED).exists() == bool(servers)
    machine.end(-9)
    machine.after(5)
    assert (len(machine.started) - 1, list(machine.folder.glob("parts/*"))) == (servers, [])


@pytest.mark.parametrize(
    "files",
    [
        {"actors.json": '{"began": 1e300}'},
        {"actors.json": "{}", "config.yaml": "experiment: 1"},
        {"run.json": "{}", ".lock/file": ""},
    ],
)
def test_the_hub_outlives_the_damaged_results_of_a_run(machine: Machine, files: dict[str, str]) -> None:
    machine.begin(ONE, name=HUB)
    for name, text in files.items():
        file = machine.folder / "runs" / "1" / name
        file.parent.mkdir(exist_ok=True)
        file.write_text(text)
    machine.begin(name=HUB)
    assert (len(machine.started), list(machine.folder.glob("parts/*"))) == (1, [])


LIVE = replace(ONE, is_live=True)


def test_the_process_of_a_live_run_reads_changes_of_other_sites_without_a_restart(machine: Machine) -> None:
    machine.begin(LIVE)
    hosts = {"client1": "north", "client2": "west"}
    changed = replace(LIVE, hosts=hosts, moves={"client2": 1}, given_up=["west"], min_counts={"west": 5})
    machine.want(changed)
    (process,) = machine.started
    assert (process.signals, vars(read_assignment(process.folder))) == ([], vars(changed))


@pytest.mark.parametrize("was_off", [False, True])
@pytest.mark.parametrize("place", ["client1", "client2"])
def test_a_site_that_gets_an_actor_after_it_has_lost_one_begins_anew(
    machine: Machine, place: str, was_off: bool
) -> None:
    machine.begin(LIVE)
    checkpoint = machine.started[0].folder / "client1.checkpoint"
    checkpoint.touch()
    again = replace(LIVE, hosts={"client1": "west", place: "north"}, moves={"client1": 2})
    if was_off:
        machine.begin(again)
    else:
        machine.want(again)
        assert machine.started[0].signals == [END]
        machine.end(0)
        machine.after(0)
    machine.after(0)
    assert (len(machine.started), checkpoint.exists()) == (2, False)
    machine.after(5)
    assert not machine.started[1].signals


def serve_job(machine: Machine, work: Any, *, of_pool: bool = True) -> None:
    """Let the latest process run a handler."""
    owner = "process" if of_pool else ""
    cancellation = Cancellation(("center", "search"), ("client1", "worker"), "trial", "", owner)
    request = Request(Kind.TASK, ("center", "search"), ("client1", "worker"), "trial", None)
    PoolMarks(machine.started[-1].folder).run_handler(request._replace(cancellation=cancellation), work)


def die_in_job(machine: Machine, *, of_pool: bool = True) -> None:
    """Let the latest process die in a handler. The next process must not inherit its mark."""

    def die() -> None:
        machine.end(-SIGKILL)
        machine.after(module.RESTART_S)
        assert not PoolMarks(machine.started[-1].folder).is_in_job or machine.parts.activities()["one"].error
        raise SystemExit

    with pytest.raises(SystemExit):
        serve_job(machine, die, of_pool=of_pool)


def test_a_crash_in_a_job_is_not_blamed_on_the_site_while_other_jobs_succeed(machine: Machine) -> None:
    machine.begin(ONE)
    for _ in range(3):
        serve_job(machine, lambda: None)
        for _ in range(module.MOST_CRASHES_IN_JOBS - 1):
            die_in_job(machine)
    assert machine.parts.activities() == {"one": Activity()}
    die_in_job(machine)
    error = machine.parts.activities()["one"].error
    assert error.startswith("its process died 30 times in jobs, and no job succeeded (SIGKILL")


@pytest.mark.parametrize("when", ["at its start", "after a job", "in another task"])
def test_a_site_that_crashes_outside_of_jobs_is_given_up(machine: Machine, when: str) -> None:
    machine.begin(ONE)
    die_in_job(machine)
    for _ in range(module.MOST_CRASHES):
        assert machine.parts.activities() == {"one": Activity()}
        if when == "after a job":
            serve_job(machine, lambda: None)
        if when == "in another task":
            die_in_job(machine, of_pool=False)
        else:
            machine.end(1)
            machine.after(module.RESTART_S)
    assert machine.parts.activities()["one"].error.startswith("its process died 5 times")


def fill_disk_with_draft(machine: Machine, code: int) -> None:
    """Let the latest process fill the disk with a file that its end removes."""
    before = machine.free
    if code != NO_SPACE:  # the supervisor notices it first
        machine.free = 1e6
        machine.after(0)
        assert machine.started[-1].signals == [signal.SIGTERM]
    machine.free = before
    machine.end(code)
    machine.after(module.RESTART_S)


@pytest.mark.parametrize("code", [NO_SPACE, 128 + signal.SIGTERM])
@pytest.mark.parametrize("remedy", ["more space", "another run"])
def test_a_run_that_fills_the_disk_twice_keeps_the_site_paused(
    machine: Machine, code: int, remedy: str
) -> None:
    machine.free = 400e6
    machine.begin(ONE)
    fill_disk_with_draft(machine, code)
    assert (len(machine.started), machine.parts.paused()) == (2, "")
    fill_disk_with_draft(machine, code)
    machine.after(10 * module.STABLE_S)
    reason = "its disk has no room for the files of its run, which needs at least 510 MB free"
    assert (len(machine.started), machine.parts.paused()) == (2, reason)
    assert machine.parts.activities() == {"one": Activity()}
    if remedy == "more space":
        machine.free = 510e6
    else:
        machine.want(TWO)
    machine.after(0)
    assert (len(machine.started), machine.parts.paused()) == (3, "")


def test_a_disk_that_others_have_filled_needs_only_its_reserve_again(machine: Machine) -> None:
    machine.begin(ONE)
    for _ in range(3):
        machine.free = 100e6
        machine.after(0)
        machine.end(128 + signal.SIGTERM)
        machine.free = 200e6
        machine.after(module.RESTART_S)
    assert (len(machine.started), machine.parts.paused()) == (4, "")
