"""The file of a standing machine while it changes, and the reports of a run's process."""

from __future__ import annotations

import json
import math
import os
import sys
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.at_hub import program as hub_program
from roleml.hub.at_site import program as standing
from roleml.hub.common.messages import Activity, Assignment, from_mapping
from roleml.hub.execution import activity
from roleml.hub.execution.activity import Reporter
from roleml.hub.execution.job import NO_LOGIN, Job
from roleml.hub.execution.supervisor import Supervisor
from roleml.hub.site_rules.rules import Sandbox
from roleml.hub.site_rules.run_files import personal_model_folder
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq.errors import name_taken
from roleml.shared.children import Children
from roleml.shared.resources import Usage
from roleml.shared.usage import CommandError

URL = "amqp://north@127.0.0.1:1"


@pytest.fixture
def stood_by(monkeypatch: pytest.MonkeyPatch) -> Mock:
    monkeypatch.setattr(standing, "stand_by", stand_by := Mock())
    monkeypatch.setattr(hub_program, "stand_by", stand_by)
    return stand_by


def test_a_device_follows_its_file_and_keeps_its_settings_while_that_is_wrong_or_empty(
    stood_by: Mock, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    file = tmp_path / "device.yaml"
    file.write_text(f"broker: {URL}\nmax_runs: 1")
    standing.run_device(file, labels=["gpu"])
    name, _, settings, *_ = stood_by.call_args.args
    assert (name, settings()) == ("north", DeviceSettings(URL, max_runs=1, name="north", labels=["gpu"]))
    for changed, (text, max_runs) in enumerate(
        [("max_runs: 2", 2), ("max_runs: 0", 2), ("", 2), ("{}", 4)], 1
    ):
        file.write_text(text)
        os.utime(file, (changed, changed))
        assert [settings().max_runs, settings().max_runs] == [max_runs] * 2
    file.unlink()
    assert settings().labels == ["gpu"]
    assert sum(each.startswith("pausing until") for each in caplog.messages) == 1


@pytest.mark.parametrize(
    "text",
    ["works_for: [bob", "work_for: [bob]", "hours:", "hours: []", "data: absent", "# nothing", "", None],
)
def test_a_machine_pauses_while_its_changed_file_is_invalid(
    stood_by: Mock, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, text: str | None
) -> None:
    monkeypatch.setattr(standing, "SAVING_S", 0)
    (file := tmp_path / "device.yaml").write_text("works_for: [alice]\nmin_free_mb: 0")
    standing.run_device(file, broker=URL)
    name, url, settings, *_, fault = stood_by.call_args.args
    parts = Supervisor(name, url, tmp_path, settings, fault)
    assert parts.paused() == ""
    file.write_text(text or "")
    os.utime(file, (1, 1))
    if text is None:
        file.unlink()
    assert (parts.paused(), settings().works_for) == ("its file of settings is invalid", ["alice"])
    file.write_text("works_for: [bob]\nmin_free_mb: 0")
    assert (parts.paused(), settings().works_for) == ("", ["bob"])


@pytest.mark.parametrize("change", ["a run", "a pause", "an outage"])
def test_only_a_machine_without_work_or_trouble_wakes_less_often(tmp_path: Path, change: str) -> None:
    fault = Mock(return_value="")
    parts = Supervisor("north", URL, tmp_path, lambda: DeviceSettings(name="north", min_free_mb=0), fault)
    resting = Assignment(1, "alice", "one", {"north": "north"}, rests=True)
    parts.want([(resting, b"")])
    parts.tend()
    pauses_s = [standing.TEND_S]
    for _ in range(20):
        pauses_s.append(standing.next_tend_pause_s(parts, pauses_s[-1]))
    assert pauses_s == sorted(pauses_s)
    assert (pauses_s[1] < 1, pauses_s[-1]) == (True, standing.IDLE_TEND_S)
    if change == "a run":
        parts.want([(replace(resting, rests=False), b"")])
        with patch.object(Children, "run", return_value=Mock(pid=1)):
            parts.tend()
    elif change == "a pause":
        fault.return_value = "its file of settings is invalid"
    else:
        parts.login.is_connected = False
    assert standing.next_tend_pause_s(parts, pauses_s[-1]) == standing.TEND_S


@pytest.mark.parametrize("empty", ["", " []", " null", "\n#  - alice"])
def test_an_empty_list_admits_nobody(tmp_path: Path, empty: str) -> None:
    (file := tmp_path / "file.yaml").write_text(f"works_for:{empty}")
    assert read_settings(DeviceSettings, file, works_for=None).works_for == []
    file.write_text(f"users:{empty}\ndevices:{empty}\nadmins: [carol]")
    hub = read_settings(HubSettings, file)
    assert (hub.is_user("alice"), hub.is_user("carol"), hub.is_device("north")) == (False, True, False)


def test_a_device_cannot_have_the_name_of_a_part_of_the_hub(stood_by: Mock) -> None:
    with pytest.raises(CommandError, match="a site cannot be named server"):
        standing.run_device(None, broker=URL, name="server")


def test_the_hub_is_a_machine_with_the_limits_of_its_file(stood_by: Mock) -> None:
    hub_program.run_hub(None, broker=URL, max_runs=7, users=["alice"])
    name, _, settings, *_ = stood_by.call_args.args
    assert (name, settings()) == ("hub", DeviceSettings(URL, max_runs=7, name="hub"))


def test_without_a_list_everybody_is_a_user_and_all_others_are_devices() -> None:
    names, listed = ["alice", "carol", "north", "south"], HubSettings(users=["alice"], admins=["carol"])
    assert [list(filter(each.is_user, names)) for each in (HubSettings(), listed)] == [names, names[:2]]
    found = [list(filter(each.is_device, names)) for each in (listed, replace(listed, devices=["north"]))]
    assert found == [["north", "south"], ["north"]]


@pytest.mark.parametrize(
    ("given", "error"),
    [({"script": "absent.py"}, "absent.py does not exist"), ({"data": "absent"}, "absent does not exist"),
     ({"trusts": {"alice": "abc"}}, "64 hexadecimal digits"), ({"hours": ["often"]}, "expected days, times")],
)  # fmt: skip
def test_a_missing_path_and_a_wrong_key_or_period_are_refused(given: Any, error: str) -> None:
    with pytest.raises((CommandError, ConfigError), match=error):
        read_settings(DeviceSettings, None, **given)


def reports(
    monkeypatch: pytest.MonkeyPatch, file: Path, *usage: tuple[float, float]
) -> tuple[int, list[Activity]]:
    """Let a process with a handler and 100 MB report every two seconds. Return its exit code and reports."""
    clock = iter(range(10, 99, 2))
    monkeypatch.setattr(activity, "time", SimpleNamespace(monotonic=clock.__next__, sleep=lambda _: None))
    figures = (Usage(seconds, megabytes * 10**6) for seconds, megabytes in usage)
    monkeypatch.setattr(activity, "usage_with_descendants", figures.__next__)
    monkeypatch.setattr(activity, "os", SimpleNamespace(write=os.write, _exit=sys.exit))
    with file.open("wb") as pipe:
        reporter = Reporter(pipe.fileno(), 100)
        report = {
            "actor": "a",
            "waiting_for": [],
            "roles": {"r": {"durations": {}}},
            "running": {"r": {"t": 99}},
        }
        reporter.actors.append(SimpleNamespace(report=lambda: report))
        with pytest.raises(SystemExit) as ended:
            reporter._watch()
    return ended.value.code, [
        from_mapping(Activity, json.loads(line)) for line in file.read_text().splitlines()
    ]


def test_a_process_reports_its_idle_time_until_it_needs_too_much_memory(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    code, told = reports(monkeypatch, tmp_path / "pipe", (5, 1), (5, 1), (5, 100), (7, 1), (7, 1), (7, 101))
    assert (code, [each.idle_s for each in told]) == (1, [2, 4, 0, 2, 2])
    assert (told[-1].state, told[-1].error) == (
        "failed",
        "the run needs 101 MB of memory, and may use 100 MB",
    )


def test_a_process_without_a_supervisor_kills_its_group(monkeypatch: pytest.MonkeyPatch) -> None:
    system = Mock(write=Mock(side_effect=BrokenPipeError), getpid=lambda: 7)
    monkeypatch.setattr(activity, "os", system)
    monkeypatch.setattr(activity, "kill_group", system.kill_group)
    Reporter(-1, None).leave(0)
    system.kill_group.assert_called_once_with(7)


def test_without_a_limit_a_machine_works_on_a_file_system_that_reports_no_space(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shutil.disk_usage", lambda _: SimpleNamespace(free=0))
    assert Supervisor("north", URL, tmp_path, lambda: DeviceSettings(min_free_mb=0)).paused() == ""


def test_a_site_outlasts_a_broker_without_users_and_stops_only_if_its_user_was_deleted(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    mocked = ("Supervisor", "Courier", "Device", "WaitingRuns", "start", "configure_logging")
    for name in (*mocked, "next_tend_pause_s"):
        monkeypatch.setattr(standing, name, Mock())
    monkeypatch.setattr(standing, "run_gracefully", lambda _, serve: serve(Mock(), Mock()))
    refused_s = iter([0, 30 * 86400, 0, math.inf])
    mailbox = Mock()
    type(mailbox.transport).login_refused_s = property(lambda _: next(refused_s))
    monkeypatch.setattr(standing, "mailbox_of", lambda _: mailbox)
    settings = DeviceSettings(URL, folder=str(tmp_path))
    assert standing.stand_by("north", URL, lambda: settings, None, Mock(), str) == NO_LOGIN
    assert list(refused_s) == []


def test_a_second_start_of_a_running_site_leaves_the_folders_of_its_sandboxes_alone(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    settings = DeviceSettings(URL, name="north", folder=str(tmp_path))
    part = tmp_path / "parts" / "token"
    mounted = personal_model_folder(tmp_path, "1")
    for folder in (part, mounted):
        folder.mkdir(parents=True)
    run = Assignment(1, "alice", "token")
    Job(run, replace(settings, sandbox=Sandbox()), str(tmp_path / "runs" / "1")).write(part)
    monkeypatch.setattr(standing, "configure_logging", Mock())
    monkeypatch.setattr(standing, "run_gracefully", Mock(side_effect=name_taken("north")))
    with pytest.raises(MsgConnectionError):
        standing.stand_by("north", URL, lambda: settings, None, Mock(), str)
    assert mounted.is_dir()

    monkeypatch.setattr(standing, "run_gracefully", lambda _, serve: serve(Mock(), Mock()))
    with pytest.raises(InterruptedError):
        standing.stand_by("north", URL, lambda: settings, None, Mock(side_effect=InterruptedError), str)
    assert not mounted.exists()
