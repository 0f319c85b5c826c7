"""`roleml prometheus`, scraped over HTTP."""

from __future__ import annotations

import signal
import socket
import urllib.request
from collections.abc import Iterable
from pathlib import Path
from typing import Any
from unittest.mock import create_autospec

import pytest
from prometheus_client import CollectorRegistry, Metric, generate_latest
from prometheus_client.parser import text_string_to_metric_families
from prometheus_client.registry import Collector

import roleml.essentials as rml
from roleml.cli.main import main
from roleml.cli.prometheus.collector import ApplicationCollector, CleaningCollector, families
from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.survey import Backlog, Sight, Survey, Surveyor
from tests.actors import Actors, Probe
from tests.programs import Program

Samples = dict[tuple[str, frozenset[tuple[str, str]]], float]


def samples(text: str) -> Samples:
    """Parse the text like Prometheus, and return the value for each name with its labels."""
    return {
        (sample.name, frozenset(sample.labels.items())): sample.value
        for family in text_string_to_metric_families(text)
        for sample in family.samples
    }


def value(found: Samples, name: str, /, **labels: str) -> float:
    return found[name, frozenset(labels.items())]


def scrape(metrics: Iterable[Metric]) -> str:
    """Return the text that the command would serve for these metrics."""

    class Given(Collector):
        def collect(self) -> Any:
            return metrics

    registry = CollectorRegistry()
    registry.register(CleaningCollector(Given()))
    return generate_latest(registry).decode()


def exposed(survey: Survey) -> Samples:
    return samples(scrape(families(survey)))


class Server(rml.Role):
    done = rml.Event()

    @rml.Service(expand=True)
    def add(self, _: rml.RoleInstanceID, a: int) -> int:
        self.done.emit()
        return a + 1

    @rml.Service(expand=True)
    def fail(self, _: rml.RoleInstanceID) -> None:
        raise ValueError("no")


def test_the_metrics_of_actors_match_their_reports() -> None:
    actors, probe = Actors(), Probe()
    try:
        server = actors.start("server", {"server": Server()})
        caller = actors.start("caller", {"probe": probe})
        for _ in range(3):
            probe.call(rml.RoleInstanceID("server", "server"), "add", {"a": 1})
        with pytest.raises(rml.HandlerError):
            probe.call(rml.RoleInstanceID("server", "server"), "fail")
        sights = {
            actor.profile.name: Sight(actor.profile.name, "online", actor.report())
            for actor in (server, caller)
        }
    finally:
        actors.stop()
    found = exposed(Survey(sights, None, 0.0))
    assert value(found, "roleml_actor_online", actor="server") == 1
    labels = {"actor": "server", "role": "server"}
    assert value(found, "roleml_role_ready", **labels) == 1
    assert value(found, "roleml_failures_total", **labels) == 1
    assert value(found, "roleml_emitted_events_total", channel="done", **labels) == 3
    assert value(found, "roleml_handling_seconds_count", channel="add", **labels) == 3
    assert value(found, "roleml_handling_seconds_bucket", channel="add", le="100.0", **labels) == 3
    assert value(found, "roleml_handling_seconds_sum", channel="add", **labels) > 0
    target = {"actor": "caller", "role": "probe", "target": "server/server"}
    assert value(found, "roleml_calls_total", channel="add", **target) == 3
    assert value(found, "roleml_link_bytes_total", actor="caller", target="server") > 0


def test_messages_that_nobody_awaits_are_exported_even_for_an_actor_that_is_not_listed() -> None:
    found = exposed(Survey({}, None, 0.0, unawaited={"pod/worker": 4}))
    assert value(found, "roleml_queue_unawaited", actor="pod", role="worker") == 4


def test_each_number_of_a_report_has_its_metric() -> None:
    actors = Actors()
    try:
        report = actors.start("a", {"server": Server()}).report()
    finally:
        actors.stop()
    report["roles"]["server"]["executing"] = 2
    pending = [{"kind": "service", "target": "b/role.add", "for_s": for_s} for for_s in (1.0, 9.0)]
    report |= {
        "waiting": 3,
        "redelivered": 4,
        "rejected": {"forged": 5},
        "sent": {"messages": 6, "nbytes": 7},
    }
    report |= {"arriving": [{"nbytes": 3}, {"nbytes": 5}], "waiting_for": pending}
    found = exposed(Survey({"a": Sight("a", "online", report)}, None, 0.0))
    assert value(found, "roleml_executing", actor="a", role="server") == 2
    assert value(found, "roleml_rejected_messages_total", actor="a", reason="forged") == 5
    expected = {
        "calls_unanswered": 3,
        "redelivered_messages_total": 4,
        "sent_messages_total": 6,
        "sent_bytes_total": 7,
        "arriving_bytes": 8,
        "calls_unanswered_seconds": 9,
    }
    assert {name: value(found, f"roleml_{name}", actor="a") for name in expected} == expected


def test_offline_actors_have_the_metrics_of_the_broker() -> None:
    gone = Sight("c1", "offline", None, {"trainer": Backlog(services=1, tasks=2, running=3)}, dead_lettered=4)
    found = exposed(Survey({"c1": gone}, None, 0.0))
    assert value(found, "roleml_actor_online", actor="c1") == 0
    assert value(found, "roleml_queue_waiting", actor="c1", role="trainer", kind="task") == 2
    assert value(found, "roleml_queue_waiting", actor="c1", role="trainer", kind="service") == 1
    assert value(found, "roleml_tasks_unfinished", actor="c1", role="trainer") == 3
    assert value(found, "roleml_tasks_dead_lettered", actor="c1") == 4
    without = exposed(Survey({"c1": gone}, "no plugin", 0.0))
    assert {name for name, _ in without} == {"roleml_actor_online"}


def test_a_broker_that_does_not_answer_is_a_metric_and_is_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    surveyor, refused = create_autospec(Surveyor, instance=True), MsgConnectionError("connection refused")
    surveyor.look.side_effect = [refused, refused, Survey({"a": Sight("a", "offline")}, None, 0.0), refused]
    registry = CollectorRegistry()
    registry.register(ApplicationCollector(surveyor, 1.0))
    scrapes = [samples(generate_latest(registry).decode()) for _ in range(4)]
    assert [value(each, "roleml_survey_failed") for each in scrapes] == [1, 1, 0, 1]
    assert {name for name, _ in scrapes[0]} == {"roleml_survey_failed", "roleml_survey_seconds"}
    assert value(scrapes[2], "roleml_actor_online", actor="a") == 0
    assert caplog.messages == ["no metrics of actors: connection refused"] * 2


def test_it_serves_metrics_until_it_is_stopped(broker_url: str, tmp_path: Path) -> None:
    actors = Actors()
    actors.broker = broker_url
    (tmp_path / "all.yaml").write_text("profiles: [{name: server, roles: {}}, {name: gone, roles: {}}]\n")
    nowhere = ["--management", "http://guest:guest@127.0.0.1:1"]
    try:
        actors.start("server", {"server": Server()})
        arguments = ["prometheus", "all.yaml", "--port", "0", "--broker", broker_url, *nowhere]
        with Program(tmp_path, "roleml", *arguments) as program:
            address = program.line_with("http://")
            for _ in range(2):
                with urllib.request.urlopen(address, timeout=200) as response:
                    found = samples(response.read().decode())
                assert value(found, "roleml_actor_online", actor="server") == 1
                assert value(found, "roleml_actor_online", actor="gone") == 0
                assert value(found, "roleml_survey_seconds") > 0
            program.interrupt()
            assert program.end() == 128 + signal.SIGINT, program.text
            assert "Traceback" not in program.text
    finally:
        actors.stop()


def test_an_earlier_actors_reason_that_is_not_utf_8_does_not_fail_the_scrape(
    broker_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    wait = {"role": "server", "channel": "", "reason": "caf\udce9.csv", "for_s": 9.0, "lacks_quorum": False}
    monkeypatch.setattr("roleml.core.actor.reports.describe_waits", lambda *_: [wait])
    actors = Actors()
    actors.broker = broker_url
    (tmp_path / "all.yaml").write_text("profiles: [{name: lab, roles: {}}]\n")
    nowhere = ["--management", "http://guest:guest@127.0.0.1:1"]
    try:
        actors.start("lab", {"server": Server()})
        arguments = ["prometheus", "all.yaml", "--port", "0", "--broker", broker_url, *nowhere]
        with (
            Program(tmp_path, "roleml", *arguments) as program,
            urllib.request.urlopen(program.line_with("http://"), timeout=200) as response,
        ):
            found = samples(response.read().decode())
    finally:
        actors.stop()
    assert value(found, "roleml_actor_online", actor="lab") == 1
    assert value(found, "roleml_wait_seconds", actor="lab", role="server", reason=r"caf\udce9.csv") == 9


def test_a_port_in_use_is_refused(
    broker_url: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    config = tmp_path / "all.yaml"
    config.write_text("profiles: [{name: server, roles: {}}]\n")
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = str(taken.getsockname()[1])
        nowhere = ["--management", "http://guest:guest@127.0.0.1:1"]
        assert main(["prometheus", str(config), "--port", port, "--broker", broker_url, *nowhere]) == 2
    assert f"cannot listen on 127.0.0.1:{port}: Address already in use" in capsys.readouterr().err


def test_the_error_for_a_missing_package_says_how_to_install_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setattr("roleml.cli.prometheus.command.find_spec", lambda name: None)
    assert main(["prometheus", "--broker", "amqp://localhost"]) == 2
    assert "pip install 'roleml[prometheus]'" in capsys.readouterr().err
