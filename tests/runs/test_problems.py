"""Each problem is a `!` and fails `--strict` in status, has a remedy for doctor, and has a metric."""

from __future__ import annotations

import json
import ssl
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import roleml
import roleml.essentials as rml
from roleml.cli.main import main
from roleml.core.actor.actor import is_healthy
from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.diagnosis import silent_actors
from roleml.monitoring.problems import DAY_S, problems
from roleml.monitoring.survey import Backlog, Sight, Survey, Surveyor
from roleml.shared.build import build_id
from roleml.shared.certificates import first_end
from tests.actors import DEADLINE_S, Actors, Probe, at, wait_until
from tests.cli.test_missing_statistics import Pages
from tests.cli.test_prometheus import exposed, value

Strict = Callable[[Survey], tuple[int, list[str]]]


class Worker(rml.Role):
    def __init__(self) -> None:
        super().__init__()
        self.free = threading.Event()

    @rml.Task(expand=True)
    def work(self, _: rml.RoleInstanceID) -> None:
        self.free.wait(DEADLINE_S)
        raise ValueError("no data")


class Device:
    """An actor that sends the ``report`` of the test."""

    def __init__(self, actors: Actors) -> None:
        self.worker, self.probe = Worker(), Probe()
        actor = self.actor = actors.start("device", {"worker": self.worker})
        self.asking = actors.start("asking", {"probe": self.probe})
        self.real_report = actor.report
        self.report, self.ahead_s = actor.report(), 0.0
        actor.report = self._report

    def _report(self) -> Any:
        return self.report | ({"time": time.time() + self.ahead_s} if "time" in self.report else {})

    def survey(self, **backlogs: Backlog) -> Survey:
        report = self.asking.reports_of(["device"], DEADLINE_S)["device"]
        return Survey({"device": Sight("device", "online", report, backlogs)}, None, 0.0)


@pytest.fixture
def device() -> Iterator[Device]:
    actors = Actors()
    yield Device(actors)
    actors.stop()


@pytest.fixture
def strict(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Strict:
    """Return a function that gives the exit code and the warnings of `status --strict` for a survey."""

    def run(survey: Survey) -> tuple[int, list[str]]:
        surveyor = SimpleNamespace(look=lambda _: survey)
        monkeypatch.setattr("roleml.cli.status.command.surveying", lambda _: nullcontext(surveyor))
        monkeypatch.setenv("COLUMNS", "1000")
        code = main(["status", "--strict"])
        return code, [line[2:] for line in capsys.readouterr().out.splitlines() if line.startswith("! ")]

    return run


def codes(survey: Survey) -> list[str]:
    return [each.code for each in problems(survey) if each.remedy]


def test_a_healthy_actor_has_no_problem(device: Device, strict: Strict) -> None:
    survey = device.survey(worker=Backlog(tasks=5), removed=Backlog())
    assert strict(survey) == (0, [])
    assert value(exposed(survey), "roleml_version_differs", actor="device") == 0
    assert value(exposed(survey), "roleml_clock_offset_seconds", actor="device") == pytest.approx(0, abs=1)


def test_strict_fails_for_a_silent_actor(strict: Strict) -> None:
    assert strict(Survey({"frozen": Sight("frozen", "silent")}, None, 0.0))[0] == 1


@pytest.mark.parametrize("short_of", [[], ["memory"], ["disk"]])
def test_each_alarm_has_a_metric(short_of: list[str], strict: Strict) -> None:
    survey = Survey({}, None, 0.0, short_of)
    assert strict(survey)[0] == len(short_of)
    for resource in ("memory", "disk"):
        assert value(exposed(survey), "roleml_broker_alarm", resource=resource) == (resource in short_of)


@pytest.mark.parametrize("error", [None, "ValueError: no data"])
def test_a_failed_run_is_a_problem(device: Device, strict: Strict, error: str | None) -> None:
    class Job(rml.Role, rml.Runnable):
        def run(self) -> None:
            if error:
                raise ValueError("no data")

    actor, failed = device.actor, error is not None
    actor.add_role("job", Job())
    actor.start_role("job")
    wait_until(lambda: not device.real_report()["roles"]["job"]["run"]["running"])
    device.report = device.real_report()
    survey = device.survey()
    code, warnings = strict(survey)
    assert (code, warnings[:1]) == (failed, [f"run() of device/job has failed: {error}"] * failed)
    assert codes(survey) == ["RML-B021"] * failed
    assert value(exposed(survey), "roleml_run_failed", actor="device", role="job") == failed
    assert is_healthy(actor) != failed
    actor.stop_role("job")
    assert is_healthy(actor)


def test_tasks_for_a_missing_role_are_a_problem(device: Device, strict: Strict) -> None:
    survey = device.survey(lost=Backlog(tasks=2))
    assert strict(survey) == (1, ["device does not have the role lost, which has a backlog of 2 tasks"])
    assert value(exposed(survey), "roleml_tasks_without_role", actor="device", role="lost") == 2
    assert codes(device.survey(lost=Backlog(tasks=None))) == ["RML-B016"]


@pytest.mark.parametrize(
    ("runs", "usual_s", "for_s", "slow"),
    [(3, 2.0, 20.0, True), (3, 2.0, 19.0, False), (2, 2.0, 99.0, False), (9, 0.001, 0.5, False)],
)
def test_a_handler_is_slow_after_ten_times_its_usual_time(
    device: Device, strict: Strict, runs: int, usual_s: float, for_s: float, slow: bool
) -> None:
    done = {"number": runs, "seconds": runs * usual_s, "buckets": [0] * 6 + [runs]}
    device.report["roles"]["worker"]["durations"]["work"] = done
    device.report["running"]["worker"]["work"] = for_s
    survey, labels = device.survey(), {"actor": "device", "role": "worker", "channel": "work"}
    assert strict(survey) == (slow, ["device/worker.work has run for 20 s, but usually takes 2.000 s"] * slow)
    assert codes(survey) == ["RML-B017"] * slow
    assert value(exposed(survey), "roleml_handler_slow", **labels) == slow
    assert value(exposed(survey), "roleml_handler_running_seconds", **labels) == for_s


def test_a_handler_is_reported_as_running_until_it_fails(device: Device) -> None:
    task = device.probe.call_task(at("device/worker"), "work")
    wait_until(lambda: device.real_report()["running"]["worker"].get("work", 0) > 0)
    device.worker.free.set()
    with pytest.raises(rml.HandlerError):
        task.result(DEADLINE_S)
    assert device.real_report()["running"]["worker"] == {}


@pytest.mark.parametrize(("ahead_s", "side"), [(7200, "ahead of"), (-7200, "behind")])
def test_another_clock_is_a_problem(device: Device, strict: Strict, ahead_s: float, side: str) -> None:
    device.ahead_s = ahead_s
    survey = device.survey()
    code, (warning,) = strict(survey)
    assert (code, codes(survey)) == (1, ["RML-B018"])
    assert f"s {side} this machine's clock" in warning
    offset_s = value(exposed(survey), "roleml_clock_offset_seconds", actor="device")
    assert offset_s == pytest.approx(ahead_s, abs=DEADLINE_S)


@pytest.mark.parametrize(("key", "level"), [("build", "warning"), ("version", "error")])
def test_another_build_or_version_is_a_problem(device: Device, strict: Strict, key: str, level: str) -> None:
    device.report[key] = "0123"
    survey = device.survey()
    code, (warning,) = strict(survey)
    assert (code, [each.level for each in problems(survey)]) == (1, [level])
    assert "0123: device" in warning
    assert value(exposed(survey), "roleml_version_differs", actor="device") == 1


@pytest.mark.parametrize(
    ("version", "level"),
    [
        ("2.0.0.dev1234+g2fab5f2", "warning"),
        ("2.99.0", "warning"),
        ("1.5.0", "error"),
        ("20.0.0", "error"),
    ],
)
def test_only_an_incompatible_version_is_an_error(device: Device, version: str, level: str) -> None:
    device.report["version"] = version
    (finding,) = problems(device.survey())
    assert finding.level == level
    assert version in finding.text


@pytest.mark.parametrize(("version", "levels"), [("1.0.0", []), ("2.0.0", []), ("3.0.0", ["error"])])
def test_another_implementation_needs_only_our_protocol(
    device: Device, version: str, levels: list[str]
) -> None:
    device.report |= {"version": version, "implementation": "my-actor 0.1"}
    assert [each.level for each in problems(device.survey())] == levels


def test_an_actor_whose_report_lacks_optional_fields_is_shown(device: Device, strict: Strict) -> None:
    for key in ("build", "time", "certificate_ends_at", "running"):
        del device.report[key]
    device.report["links"] = {"server": 7}
    code, (warning,) = strict(device.survey())
    assert code == 1
    assert f"({roleml.__version__}: device;" in warning
    found = exposed(device.survey())
    assert value(found, "roleml_role_ready", actor="device", role="worker") == 1
    assert [number for (name, _), number in found.items() if name == "roleml_link_bytes_total"] == [7]
    assert "roleml_clock_offset_seconds" not in {name for name, _ in found}


def test_an_actor_of_33384f8_is_shown_as_connected(strict: Strict) -> None:
    pages = Pages({}, messages_ready=0)
    pages.get("bindings")[0]["routing_key"] = "to.on.@alive"
    survey = Surveyor("cli", lambda actors, _: dict.fromkeys(actors), pages, "app").look(1.0)
    assert survey.actors["on"].presence == "connected"
    assert strict(survey) == (1, ["on runs an earlier version of RoleML, which this one cannot call"])


def test_the_build_depends_only_on_the_code(tmp_path: Path) -> None:
    for folder, code in {"a": b"x = 1\n", "b": b"x = 1\r\n", "c": b"x = 2\n"}.items():
        (tmp_path / folder / "part").mkdir(parents=True)
        (tmp_path / folder / "part/module.py").write_bytes(code)
    assert build_id(tmp_path / "a") == build_id(tmp_path / "b") != build_id(tmp_path / "c")


@pytest.mark.parametrize(
    ("days", "when"), [(14.1, ""), (13.9, "expires in 13.9 days"), (-2, "expired 2.0 days ago")]
)
def test_a_certificate_is_a_problem_for_its_last_14_days(
    device: Device, strict: Strict, days: float, when: str
) -> None:
    end = device.report["certificate_ends_at"] = time.time() + days * DAY_S
    survey = Survey(device.survey().actors, None, 0.0, certificates={"broker b:5671": end})
    warnings = [f"the certificate of {holder} {when}" for holder in ("broker b:5671", "actor device") if when]
    assert strict(survey) == (bool(when), warnings)
    assert codes(survey) == ["RML-B019"] * len(warnings)
    left_s = value(exposed(survey), "roleml_certificate_remaining_seconds", holder="actor device")
    assert left_s == pytest.approx(days * DAY_S, abs=3600)


@pytest.mark.parametrize("days", [3, 20_000])  # dates after 2049 have another format
def test_the_end_of_a_certificate_is_the_one_that_openssl_reads(tmp_path: Path, days: int) -> None:
    def openssl(words: str) -> str:
        return subprocess.check_output(["openssl", *words.split()], cwd=tmp_path, text=True).strip()

    file = tmp_path / "a.pem"
    assert first_end(str(file)) is None
    openssl(f"req -x509 -newkey ed25519 -nodes -keyout a.key -out a.pem -subj /CN=a -days {days}")
    end = ssl.cert_time_to_seconds(openssl("x509 -in a.pem -noout -enddate").partition("=")[2])
    assert first_end(str(file)) == end
    file.write_text("-----BEGIN CERTIFICATE-----\nAAAA\n-----END CERTIFICATE-----\n")
    assert first_end(str(file)) is None


def test_an_actor_that_is_lost_twice_is_offline_since_the_second_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now = SimpleNamespace(s=0, answer=None)
    monkeypatch.setattr("roleml.monitoring.survey.time", SimpleNamespace(monotonic=lambda: now.s))
    surveyor, lost = Surveyor("cli", lambda *_: {"on": now.answer}, Pages({}), "app"), MsgConnectionError()
    gone_s = []
    for at_s, is_online in [(0, True), (10, False), (15, False), (20, True), (100, False), (107, False)]:
        now.s, now.answer = at_s, {} if is_online else lost
        gone_s.append(surveyor.look(1.0).actors["on"].gone_s)
    assert gone_s == [None, 0, 5, None, 0, 7]


def test_an_observer_that_leaves_during_a_survey_is_not_listed() -> None:
    pages = Pages({}, messages_ready=0)
    pages.get("bindings").append({"routing_key": "to.alice.@process"})
    surveyor = Surveyor("cli", lambda actors, _: dict.fromkeys(actors, MsgConnectionError()), pages, "app")
    assert list(surveyor.look(1.0).actors) == ["on"]


def test_doctor_names_a_silent_actor() -> None:
    survey = Survey({"frozen": Sight("frozen", "silent"), "off": Sight("off", "offline")}, None, 0.0)
    assert [each.text for each in silent_actors(survey)] == ["frozen is connected, but does not reply"]


def test_an_idle_actor_that_was_online_is_listed_until_it_is_forgotten() -> None:
    pages = Pages({}, messages_ready=0)
    pages.get("bindings").append({"routing_key": "to.idle.@process"})
    pages.get("queues").append({"name": "q.idle.worker.tasks", "messages_ready": 0})
    report: Any = {}
    surveyor = Surveyor("cli", lambda actors, _: dict.fromkeys(actors, report), pages, "app")
    assert surveyor.look(1.0).actors["idle"].presence == "online"
    pages.get("bindings").pop()
    assert surveyor.look(1.0).actors["idle"].presence == "offline"
    pages.get("queues").pop()
    assert "idle" not in surveyor.look(1.0).actors


def test_status_has_both_names_for_dead_lettered_tasks(
    strict: Strict, capsys: pytest.CaptureFixture[str]
) -> None:
    strict(Survey({"a": Sight("a", "offline", dead_lettered=4)}, None, 0.0))
    main(["status", "--json"])
    actor = json.loads(capsys.readouterr().out)["a"]
    assert actor["dead_lettered"] == 4
