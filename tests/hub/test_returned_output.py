"""The way of prints, versions and files from a site's supervisor to the hub's folder, without a broker."""

from __future__ import annotations

import json
import logging
import os
import shutil
from dataclasses import fields
from pathlib import Path
from types import SimpleNamespace

import pytest

from roleml.core.context import RoleInstanceID
from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.hub.at_hub import run_requests
from roleml.hub.at_hub.role import Hub
from roleml.hub.at_hub.store import Folder, Store
from roleml.hub.at_hub.views import run_view
from roleml.hub.at_site import courier
from roleml.hub.at_site.courier import Courier
from roleml.hub.common.messages import Assignment, CheckIn
from roleml.hub.common.signatures import public_key
from roleml.hub.common.submission import Study, Submission
from roleml.hub.execution import supervisor
from roleml.hub.execution.job import IMPORTED, Job
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.rules import Rules
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from roleml.library.recorder.logs import read_logs
from tests.hub.execution.test_supervisor import URL, Machine

pytestmark = pytest.mark.extra  # signatures

#: each rule that keeps a run's output at its site, as it is written in the site's file
RULES = {
    "min_count": 5,
    "columns": ["age"],
    "requires": ["noise"],
    "epsilon": 3,
    "max_seconds": 60,
    "approve": True,
    "ask_to_trust": True,
    "environment": {"ROLEML_IDENTIFIERS": "withhold"},
    "sites": ["north", "south"],
    "verify_keys": False,
    "works_for": ["bob"],
    "trusts": {},
}
#: These keys only allow something that another rule forbids.
PERMISSIONS = {"allow_identifiers", "allow_user_weights", "report_data_problems"}


class Lab:
    """A hub with one run, and the site `north` with a stand-in for the run's process."""

    def __init__(self, folder: Path, machine: Machine) -> None:
        self.folder, self.machine = folder, machine
        self.trusts = {"alice": public_key(folder / "keys", "alice")}
        self.set_rules()
        self.messages: list[str] = []
        self.is_offline = self.loses_answers = False
        self.fault = ""
        self.start_hub()
        self.start_site()

    def set_rules(self, **rules) -> None:
        self.machine.settings = read_settings(DeviceSettings, None, **{"trusts": self.trusts, **rules})

    def start_hub(self) -> None:
        settings = HubSettings(admins=["alice"])
        self.hub = Hub(lambda: settings, Store([Folder(self.folder / "queue")]), self.folder / "runs")
        self.hub.restore()
        self.state = self.hub._hub

    def start_site(self) -> None:
        machine = self.machine
        machine.parts = Supervisor("north", URL, machine.folder, lambda: machine.settings, lambda: self.fault)
        machine.parts.reclaim_folders()
        self.courier = Courier(machine.parts, self.call)

    def call(self, service, arguments, caller="north"):
        if self.is_offline:
            raise HandlerError("the hub is offline")
        self.messages.append(service)
        getattr(self.hub, service.replace("-", "_"))(RoleInstanceID(caller, "device"), **arguments)
        if self.loses_answers and len(self.messages) % 2:
            raise HandlerError("the connection is lost")

    def begin(self, signer: str | None = "alice", **fleet) -> Path:
        """Start the run's process, and return its `$run/`."""
        config = {"profiles": [{"name": "w1"}], "roles": {"w1": {"r": "app.R"}}, "fleet": fleet}
        public_key(self.folder / "keys", "mallory")
        key = signer and self.folder / "keys" / f"{signer}.key"
        packed = Submission.of(Study("app", config, ["w1"]), key).pack()
        run_requests.submit(self.state, "alice", packed)
        self.ticket.hosts = {"w1": "north"}
        (self.folder / "runs" / "1").mkdir(parents=True)
        self.hub._advance(has_news=True)
        self.machine.parts.want([(Assignment(1, "alice", self.ticket.token, self.ticket.hosts), packed)])
        self.machine.parts.tend()
        self.process = self.machine.started[-1]
        return Path(Job.read(self.process.folder).results)

    @property
    def ticket(self):
        return self.state.schedule.tickets[1]

    def end(self) -> None:
        (self.process.folder / IMPORTED).write_text('{"numpy": "2.6.1"}')
        self.machine.want()
        self.machine.end(0)
        self.machine.after(0)

    def send(self) -> None:
        for _ in range(100):
            self.courier.send_next()

    def files(self) -> dict[str, bytes]:
        """Return the files that the submitter gets."""
        caller = RoleInstanceID("alice", "observer")
        return {name: self.hub.read_file(caller, 1, name, 0) for name in self.hub.list_files(caller, 1)}

    def prints(self) -> list[tuple[str, str]]:
        return [(line.actor, line.text) for line in read_logs(self.folder / "returned/1/prints.jsonl")]

    def warnings(self) -> list[str]:
        return run_view(self.state.schedule, self.ticket, 0).warnings


@pytest.fixture
def lab(tmp_path, monkeypatch):
    machine = Machine(tmp_path / "north")
    machine.folder.mkdir()
    monkeypatch.setattr(supervisor, "Children", lambda: machine)
    monkeypatch.setattr(supervisor, "time", SimpleNamespace(monotonic=lambda: machine.now))
    monkeypatch.setattr(courier, "MESSAGE_BYTES", 100)
    return Lab(tmp_path, machine)


def leave_output(lab, **options):
    results = lab.begin(**options)
    lab.process.print(b"patient 7 has 41.2\n")
    (results / "rows.csv").write_text("7,41.2")
    lab.end()
    lab.send()
    return results


def test_a_site_that_trusts_the_code_and_has_no_rules_returns_prints_versions_and_files(lab):
    results = leave_output(lab)
    files = lab.files()
    assert files.keys() == {"prints.jsonl", "versions.jsonl", "sites/w1/rows.csv"}
    assert lab.prints() == [("w1", "patient 7 has 41.2")]
    assert json.loads(files["versions.jsonl"]) == {"machine": "north", "versions": {"numpy": "2.6.1"}}
    assert files["sites/w1/rows.csv"] == (results / "rows.csv").read_bytes()
    assert not list(lab.machine.folder.glob("outbox/*"))
    assert not lab.machine.parts.sending()


@pytest.mark.parametrize("rule", RULES)
def test_nothing_leaves_a_site_with_a_rule_but_its_console_has_the_prints(lab, rule, caplog):
    caplog.set_level(logging.INFO, "roleml.hub")
    has_keys = rule in ("sites", "verify_keys")  # which count even without their default of `min_count`
    lab.set_rules(**{rule: RULES[rule]}, **({"min_count": 1} if has_keys else {}))
    leave_output(lab)
    assert (lab.messages, lab.files()) == ([], {})
    assert "run 1 | patient 7 has 41.2" in caplog.messages


def test_each_rule_of_a_site_is_among_the_tested_ones():
    assert {each.name for each in fields(Rules)} <= RULES.keys() | PERMISSIONS


@pytest.mark.parametrize("signer", [None, "mallory"])
def test_nothing_leaves_without_the_trusted_signature(lab, signer):
    leave_output(lab, signer=signer)
    assert lab.messages == []


@pytest.mark.parametrize("rule", RULES)
def test_a_rule_that_comes_later_keeps_what_is_not_yet_sent(lab, rule):
    lab.is_offline = True
    results = leave_output(lab)
    lab.set_rules(**{rule: RULES[rule]})
    lab.is_offline = False
    lab.send()
    assert (lab.messages, lab.machine.parts.sending()) == ([], {})
    assert (results / "rows.csv").exists()


def test_nothing_leaves_while_the_rules_are_unknown_or_after_the_owners_stop(lab):
    lab.begin()
    lab.process.print(b"a\n")
    lab.fault = "its file of settings is invalid"
    lab.send()
    assert lab.machine.parts.sending()
    lab.fault = ""
    lab.machine.parts._record = SimpleNamespace(is_stopped=lambda _: True, count=lambda *_: None)
    lab.send()
    assert (lab.messages, lab.machine.parts.sending()) == ([], {})


def test_output_outlasts_restarts_of_the_hub_and_the_site_and_lost_answers(lab):
    results = lab.begin()
    content = {
        "empty": b"",
        "deep/er/model 12.30 \N{GREEK SMALL LETTER ALPHA}.bin": os.urandom(350),
        "b": b"b" * 130,
    }
    for name, data in content.items():
        (results / name).parent.mkdir(parents=True, exist_ok=True)
        (results / name).write_bytes(data)
    lab.process.print(b"first\n")
    lab.send()
    lab.is_offline = True
    lab.process.print(b"second\nthird\nlast")
    lab.end()
    lab.send()
    lab.start_hub()
    lab.start_site()
    lab.machine.want()
    lab.is_offline, lab.loses_answers = False, True
    while lab.messages.count("add-files") < 5:
        lab.courier.send_next()
    assert lab.files().keys() & {f"sites/w1/{name}" for name in content} == {"sites/w1/empty", "sites/w1/b"}
    lab.start_hub()
    lab.send()
    assert [text for _, text in lab.prints()] == ["first", "second", "third", "last"]
    assert {name: lab.files()[f"sites/w1/{name}"] for name in content} == content
    assert [each.name for each in (lab.folder / "returned").iterdir()] == ["1"]


def test_a_moved_site_returns_the_files_of_an_ended_run(lab):
    (lab.begin() / "rows.csv").write_text("7,41.2")
    lab.end()
    lab.machine.folder = lab.machine.folder.rename(lab.folder / "moved")
    lab.start_site()
    lab.machine.want()
    lab.send()
    assert lab.files()["sites/w1/rows.csv"] == b"7,41.2"


def test_a_restarted_hub_knows_which_absent_site_has_unsent_output(lab):
    def check_in():
        lab.state.schedule.check_in("north", CheckIn(sending=lab.machine.parts.sending()), lab.state.now())
        lab.hub._bookkeeper.advance(has_news=False)

    def absent_senders_after_restart():
        lab.start_hub()
        return run_view(lab.state.schedule, lab.ticket, 0).sending_later

    lab.begin()
    run_requests.stop_run(lab.state, "alice", 1)
    lab.end()
    check_in()
    assert absent_senders_after_restart() == ["north"]
    lab.send()
    check_in()
    assert absent_senders_after_restart() == []


def test_prints_that_the_hub_cannot_store_cost_no_later_output(lab):
    results = lab.begin(max_files_mb=0.001)
    obstacle = lab.folder / "returned/1/prints.jsonl"
    obstacle.mkdir(parents=True)
    lab.process.print(b"lost\n")
    lab.send()
    obstacle.rmdir()
    lab.process.print(b"later\n")
    for name, nbytes in {"large": 2000, "small": 1}.items():
        (results / name).write_bytes(bytes(nbytes))
    lab.end()
    lab.send()
    assert lab.prints() == [("w1", "later")]
    assert lab.files().keys() == {"prints.jsonl", "versions.jsonl", "sites/w1/small"}
    (warning,) = lab.warnings()
    assert "the hub cannot store all of its output" in warning
    assert f"not fetched from {results}: 1 file" in warning


def test_files_above_the_limit_stay_and_the_run_says_where(lab):
    results = lab.begin(max_files_mb=0.001)
    for name, nbytes in {"large": 900, "small": 200, "tiny": 1}.items():
        (results / name).write_bytes(bytes(nbytes))
    lab.end()
    lab.send()
    assert lab.files().keys() == {"versions.jsonl", "sites/w1/small", "sites/w1/tiny"}
    lab.start_hub()
    (warning,) = lab.warnings()
    assert warning.startswith(f"north: not fetched from {results}: 1 file (900 B)")
    assert "'max_files_mb' in 'fleet'" in warning


def test_links_special_files_odd_names_and_the_owners_tracebacks_stay(lab, tmp_path):
    results = lab.begin()
    (tmp_path / "home").mkdir()
    (tmp_path / "home" / "secret").write_text("secret")
    (results / "to-file").symlink_to(tmp_path / "home" / "secret")
    (results / "to-folder").symlink_to(tmp_path / "home")
    os.mkfifo(results / "pipe")
    for name in ("errors.log", "line\nbreak", "..\\up", "kept"):
        (results / name).write_text("text")
    lab.end()
    lab.send()
    assert lab.files().keys() == {"versions.jsonl", "sites/w1/kept"}
    assert lab.warnings()[0].endswith("links, and files that are special, unreadable or oddly named (5)")


def piece(name, size=1, offset=0, data=b"x"):
    return {"name": name, "size": size, "offset": offset, "data": data}


@pytest.mark.parametrize(
    "pieces",
    [
        *([piece(name)] for name in ("../../x", "a/../../x", "", "a//b", "C:x", "..\\x", "a\0", "n" * 256)),
        [piece("x", size=1001)],
        [piece("x", data=b"xx")],
        [piece("x", offset=-1)],
        [piece("x", size=9), piece("x", size=9, offset=8)],
    ],
)
def test_the_hub_refuses_a_wrong_name_or_size_of_a_file(lab, pieces):
    lab.begin(max_files_mb=0.001)
    with pytest.raises(CallerError):
        lab.call("add-files", {"token": lab.ticket.token, "pieces": pieces})
    assert lab.files() == {}
    assert not list(lab.folder.rglob("x"))
    assert lab.warnings()[0].startswith("north: the hub cannot store all of its output")


def test_the_hub_refuses_an_absolute_path_and_counts_the_limit_over_all_messages(lab, tmp_path):
    lab.begin(max_files_mb=0.001)
    lab.call("add-files", {"token": lab.ticket.token, "pieces": [piece("a", 600, data=bytes(600))]})
    for wrong in (piece(str(tmp_path / "x")), piece("b", 600, data=bytes(600))):
        with pytest.raises(CallerError):
            lab.call("add-files", {"token": lab.ticket.token, "pieces": [wrong]})
    assert (lab.files().keys(), (tmp_path / "x").exists()) == ({"sites/w1/a"}, False)


def test_a_site_writes_only_as_its_own_actor_and_only_into_its_own_run(lab):
    lab.begin()
    lines = [{"time": 1.0, "actor": "center", "text": "hello"}]
    for token, caller in ((lab.ticket.token, "south"), ("other", "north")):
        with pytest.raises(CallerError, match="no such signed run"):
            lab.call("add-prints", {"token": token, "lines": lines}, caller)
    lab.call("add-prints", {"token": lab.ticket.token, "lines": lines})
    assert lab.prints() == [("w1", "hello")]


def test_the_hub_takes_no_output_for_an_unsigned_run(lab):
    lab.begin(signer=None)
    with pytest.raises(CallerError, match="no such signed run"):
        lab.call("add-files", {"token": lab.ticket.token, "pieces": [piece("model.pkl")]})
    assert lab.files() == {}


def submit_another(lab, user):
    config = {"profiles": [{"name": "w1"}], "roles": {"w1": {"r": "app.Other"}}}
    packed = Submission.of(Study("other", config, ["w1"]), lab.folder / "keys" / "alice.key").pack()
    return lab.state.schedule.tickets[run_requests.submit(lab.state, user, packed)]


def test_repeated_lines_are_stored_once_although_another_run_prints_between(lab):
    lab.begin()
    other = submit_another(lab, "alice")
    other.hosts = {"w1": "north"}
    for ticket in (lab.ticket, other, lab.ticket):
        lab.call("add-prints", {"token": ticket.token, "lines": [{"time": 1.0, "actor": "", "text": "a"}]})
    assert lab.prints() == [("w1", "a")]


def test_a_hub_that_has_lost_its_queue_gives_nobody_the_output_of_an_earlier_run(lab):
    leave_output(lab)
    for name in ("queue", "runs"):
        shutil.rmtree(lab.folder / name)
    lab.start_hub()
    assert submit_another(lab, "bob").number == 2


def test_the_run_says_where_its_files_stay_if_the_site_cannot_read_one(lab):
    results = lab.begin()
    (results / "model").write_bytes(bytes(350))
    lab.end()
    while "add-files" not in lab.messages:
        lab.courier.send_next()
    (results / "model").write_bytes(b"")
    lab.send()
    (warning,) = lab.warnings()
    assert warning.startswith(f"north: not all is fetched from {results}: ")
    assert "model has become shorter" in warning
    assert not lab.machine.parts.sending()


@pytest.mark.parametrize(("rules", "names"), [({}, ["asked", "other"]), ({"min_count": 5}, ["asked"])])
def test_the_checksum_of_a_site_with_a_rule_covers_only_the_data_that_the_run_asks_for(lab, rules, names):
    data = {name: lab.folder / name for name in ("asked", "other")}
    for folder in data.values():
        folder.mkdir()
    lab.set_rules(data={name: str(folder) for name, folder in data.items()}, **rules)
    lab.begin()
    study = Study("app", {"fleet": {"data": "local/asked"}}, ["w1"])
    assert Job.read(lab.process.folder).data_of(study) == [str(data[name]) for name in names]


def test_only_the_submitter_reads_the_output_and_it_is_deleted_with_the_run(lab):
    leave_output(lab)
    with pytest.raises(CallerError, match="bob has no run 1"):
        lab.hub.read_file(RoleInstanceID("bob", "observer"), 1, "prints.jsonl", 0)
    run_requests.stop_run(lab.state, "alice", 1)
    run_requests.delete_run(lab.state, "alice", 1)
    assert not list(lab.folder.glob("returned/*"))


@pytest.mark.parametrize(
    ("rules", "code", "cause"),
    [
        ({}, -9, "SIGKILL, usually because memory ran out"),
        ({}, -11, "SIGSEGV at app.py:7, a segmentation fault in compiled code"),
        ({}, 139, "SIGSEGV at app.py:7, a segmentation fault in compiled code"),
        ({"min_count": 5}, -11, "SIGSEGV, a segmentation fault in compiled code"),
        ({}, 5, "exit code 5"),
    ],
)
def test_the_submitter_reads_the_site_and_the_cause_of_a_death(lab, rules, code, cause):
    lab.set_rules(**rules)
    lab.begin()
    if "SIGSEGV" in cause:
        stack = [Path("ctypes.py"), lab.process.folder / "code" / "app.py"]
        frames = "".join(f'  File "{file}", line 7 in f\n' for file in stack)
        lab.process.print(f"Fatal Python error: Segmentation fault\n\n{frames}".encode())
    lab.machine.end(code)
    lab.machine.want()  # the hub may have ended the run before it hears of the cause
    lab.state.schedule.check_in("north", CheckIn(crashes=lab.machine.parts.crashes), 0)
    assert lab.warnings() == [f"the process of w1 on north died ({cause})"]
