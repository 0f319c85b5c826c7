"""A file of a later format is refused: it is neither misread nor replaced."""

from __future__ import annotations

import json
import zlib
from dataclasses import asdict
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.cli.main import main
from roleml.hub.at_hub.key_directory import KeyDirectory
from roleml.hub.at_hub.role import Hub
from roleml.hub.at_hub.store import Folder, State, Store
from roleml.hub.at_site import program as standing
from roleml.hub.at_site.device import Device
from roleml.hub.common.formats import checked_content
from roleml.hub.common.login import user_login
from roleml.hub.common.messages import Assignment
from roleml.hub.common.record import Line, Record
from roleml.hub.common.submission import Study, Submission, _encode
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.budget import Charge, Ledger
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_device_keys, read_settings
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.shared.usage import CommandError

LATER = "has format 2, and this version of RoleML reads only format 1; install the later version"
URL = "amqp://north@127.0.0.1:1/study"
LOGIN = f"broker: {URL}\npassword: secret\n"
LATER_LINE = json.dumps({"format": 2, "event": "stopped", "number": 1}) + "\n"
STUDY = Study("study", {"profiles": [{"name": "c1"}]}, ["c1"])


@pytest.fixture(autouse=True)
def in_folder(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(standing, "configure_logging", Mock())
    monkeypatch.setattr(standing, "run_gracefully", Mock(side_effect=AssertionError("the machine starts")))


def write(name: str, content: str | bytes) -> None:
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_bytes(content.encode() if isinstance(content, str) else content)


def all_files() -> dict[Path, bytes]:
    return {file: file.read_bytes() for file in Path().rglob("*") if file.is_file()}


def queue(**content: Any) -> bytes:
    return zlib.compress(json.dumps(content).encode())


@pytest.mark.parametrize("number", [2, 0, "1", 1.5, True, None])
def test_only_the_number_1_is_a_known_format(number: Any) -> None:
    assert checked_content({"format": 1, "a": 2}, "file") == checked_content({"a": 2}, "file") == {"a": 2}
    with pytest.raises(CommandError, match=f"file has format {number!r}, and"):
        checked_content({"format": number}, "file")


@pytest.mark.parametrize(
    ("command", "name", "content"),
    [
        ("join a.yaml", "a.yaml", "format: 2\nlabels: [gpu]\nnew_rule: 1"),
        ("check a.yaml", "a.yaml", "format: 2\nlabels: [gpu]"),
        ("runs a.yaml --record", "a.yaml", "format: 2\nfolder: site"),
        ("hub a.yaml", "a.yaml", "format: 2\ndevices: [north]"),
        ("broker provision a.yaml --vhost study", "a.yaml", "format: 2\ndevices: [north]"),
        ("runs --broker alice.invitation", "alice.invitation", f"format: 2\n{LOGIN}"),
        ("hub init study --devices north --users alice", "study/hub.yaml", "format: 2"),
        ("hub init study --devices north --users alice", "study/north.invitation", "format: 2"),
        ("hub init study --devices north --users alice", "study/alice.invitation", "format: 2"),
        ("hub init study --devices north --users alice --device-file a.yaml", "a.yaml", "format: 2"),
        ("join north.yaml", "site/site-record.jsonl", LATER_LINE),
        ("join north.yaml", "site/parts/token/job.json", '{"format": 2}'),
        ("runs site", "site/site-record.jsonl", LATER_LINE),
        ("runs site --approve 1", "site/site-record.jsonl", LATER_LINE),
        ("stop 1 --device site", "site/site-record.jsonl", LATER_LINE),
        ("runs hub --record", "hub/hub-record.jsonl", LATER_LINE),
    ],
)
def test_a_command_names_the_file_of_a_later_format_and_changes_nothing(
    command: str, name: str, content: str, capsys: pytest.CaptureFixture[str]
) -> None:
    write("north.yaml", f"{LOGIN}folder: site")
    write(name, content)
    before = all_files()
    assert main(command.split()) == 2
    assert f"{name} {LATER}" in " ".join("".join(capsys.readouterr()).split())
    assert all_files() == before


def test_settings_and_invitations_may_name_format_1() -> None:
    write("a.yaml", f"format: 1\n{LOGIN}")
    write("b.yaml", LOGIN)
    for cls in (DeviceSettings, HubSettings):
        assert read_settings(cls, Path("a.yaml")) == read_settings(cls, Path("b.yaml"))
    assert user_login("a.yaml") == user_login("b.yaml")
    assert "format" not in read_device_keys(Path("a.yaml"))  # these keys are copied into invitations


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("first/queue", queue(format=2)),
        ("second/queue", queue(format=2)),
        ("keys.json", '{"format": 2, "keys": {}}'),
        ("hub-record.jsonl", LATER_LINE),
    ],
    ids=["first copy", "second copy", "keys", "record"],
)
def test_a_hub_does_not_start_with_a_file_of_a_later_format(name: str, content: str | bytes) -> None:
    for copy in ("first", "second"):
        write(f"{copy}/queue", queue(revision=3))
    write(name, content)
    before = all_files()
    hub = Hub(HubSettings, Store([Folder(Path("first")), Folder(Path("second"))]), Path("runs"))
    with pytest.raises(CommandError, match=LATER):
        hub.restore()
    assert all_files() == before


@pytest.mark.parametrize("number", [{}, {"format": 1}])
def test_files_with_the_number_1_and_without_a_number_have_the_same_meaning(number: dict[str, int]) -> None:
    write("queue", queue(**number, last_deleted=7))
    assert Store([Folder(Path())]).load()[0] == State(last_deleted=7)
    write("budget.json", json.dumps({**number, "runs": {"run": {"data": {"a": "/a"}, "epsilon": 2}}}))
    assert Ledger(Path()).spent("a", "/a") == 2
    write("record", json.dumps({**number, "event": "ended", "number": 3}) + "\n")
    assert Record(Path("record")).lines() == [Line("ended", 3)]
    write("keys.json", json.dumps({**number, "north": "a" * 64}))
    assert KeyDirectory(Path("keys.json")).offer(HubSettings())[0] == {"north": "a" * 64}


def test_a_device_may_have_the_name_format() -> None:
    KeyDirectory(Path("keys.json")).record("format", "1" * 64)
    assert KeyDirectory(Path("keys.json")).offer(HubSettings())[0] == {"format": "1" * 64}


def test_a_budget_of_a_later_format_is_not_unspent(capsys: pytest.CaptureFixture[str]) -> None:
    write("budget.json", '{"format": 2, "runs": {}, "spent": {"a": 8}}')
    write("site-record.jsonl", "")
    before, ledger = all_files(), Ledger(Path())
    with pytest.raises(ValueError, match=f"its file budget.json {LATER}"):
        ledger.spent("a", "/a")
    with pytest.raises(ValueError, match=LATER):
        ledger.store("run", Charge({"a": "/a"}, 1))
    assert all_files() == before
    assert main(["runs", "."]) == 0
    assert "spent epsilon is not known, since its file budget.json has format 2" in capsys.readouterr().err


def test_a_running_device_stops_its_work_when_a_later_version_adds_to_its_record() -> None:
    record, run = SiteRecord(Path()), Assignment(1, "alice", "token")
    supervisor = Supervisor("north", URL, Path(), DeviceSettings, record=record)
    device = Device(DeviceSettings, supervisor, record=record)
    device._submissions = {run.token: Submission.of(STUDY).pack()}
    device._judged = {run.token: device._judge(DeviceSettings(name="north"), run)}
    assert device._verdict(DeviceSettings(), run) == ""
    assert not supervisor._is_stopped(run)
    with record.file.open("a") as file:
        file.write(LATER_LINE)
    before = all_files()
    assert device._verdict(DeviceSettings(), run).startswith("its record has a later format")
    assert supervisor._is_stopped(run)
    with pytest.raises(CommandError, match=f"line 2 of site-record.jsonl {LATER}"):
        record.add(Line("ended", 1))
    assert all_files() == before


def test_a_submission_of_a_later_format_is_not_unpacked() -> None:
    later_study = Submission(_encode({**asdict(STUDY), "format": 2})).pack()
    later_wrapping = _encode({**asdict(Submission.of(STUDY)), "format": 2})
    for packed in (later_study, later_wrapping):
        with pytest.raises(ValueError, match=f"the submission {LATER}"):
            Submission.unpack(packed)
