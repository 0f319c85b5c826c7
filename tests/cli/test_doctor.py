"""How `roleml doctor` joins and judges its findings. tests/broker/test_doctor.py provokes real ones."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from types import SimpleNamespace
from typing import Any

import pytest

from roleml.cli.main import main
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.observers import OBSERVER_ROLE, owner_of
from roleml.messaging.rabbitmq.admin.diagnostics import Finding
from roleml.monitoring.survey import Sight, Survey

COMMAND = ["doctor", "--broker", "amqp://app.alice:secret@127.0.0.1:9/app"]
NODE = Finding("ok", "node", "it is healthy")


@dataclass
class Broker:
    """The findings of the doctor over AMQP, in the management API, and in the reports of the actors."""

    probed: list[Finding] = field(default_factory=list)
    managed: Finding = NODE
    sights: dict[str, Sight] = field(default_factory=dict)
    refusal: str = ""
    asked_as: list[str] = field(default_factory=list)

    @contextmanager
    def surveying(self, arguments: Any) -> Iterator[Any]:
        self.asked_as.append(owner_of(arguments.name))
        if self.refusal:
            raise MsgConnectionError(self.refusal)
        yield SimpleNamespace(look=lambda _: Survey(self.sights, None, 0.0))


@pytest.fixture
def broker(monkeypatch: pytest.MonkeyPatch) -> Broker:
    broker = Broker()
    monkeypatch.setattr("roleml.messaging.rabbitmq.admin.diagnostics.probe", lambda *_: broker.probed)
    monkeypatch.setattr("roleml.monitoring.diagnosis.findings", lambda *_: [broker.managed])
    monkeypatch.setattr("roleml.monitoring.problems.problems", lambda _: [])
    monkeypatch.setattr("roleml.cli.doctor.command.surveying", broker.surveying)
    return broker


def subjects(capsys: pytest.CaptureFixture[str], *options: str) -> list[str]:
    capsys.readouterr()
    main([*COMMAND, "--json", *options])
    return [f"{each['level']} {each['subject']}" for each in json.loads(capsys.readouterr().out)]


@pytest.mark.parametrize(
    ("level", "subject", "code", "strict_code"),
    [("ok", "connection", 0, 0), ("warning", "limits", 0, 1), ("error", "limits", 1, 1),
     ("error", "connection", 3, 3)],
)  # fmt: skip
def test_the_exit_code_follows_the_worst_finding(
    broker: Broker, level: str, subject: str, code: int, strict_code: int
) -> None:
    broker.probed = [Finding(level, subject, "text")]
    assert (main(COMMAND), main([*COMMAND, "--strict"])) == (code, strict_code)


def test_a_remedy_is_printed_with_its_code(broker: Broker, capsys: pytest.CaptureFixture[str]) -> None:
    broker.probed = [Finding("warning", "limits", "too low", "raise them")]
    main(COMMAND)
    warning, remedy, node = capsys.readouterr().out.splitlines()
    assert warning.endswith(" limits: too low")
    assert remedy == "        -> raise them [RML-B006]"
    assert node.endswith(" node: it is healthy")


def test_the_actors_are_asked_as_the_owner_of_the_user(
    broker: Broker, capsys: pytest.CaptureFixture[str]
) -> None:
    broker.probed, broker.sights = [Finding("error", "limits", "")], {"a": Sight("a", "silent")}
    assert subjects(capsys) == ["error limits", "warning handlers", "ok node"]
    assert broker.asked_as == ["alice"]


def test_without_a_connection_only_a_named_management_api_is_asked(
    broker: Broker, capsys: pytest.CaptureFixture[str]
) -> None:
    broker.probed = [Finding("error", "connection", "")]
    assert subjects(capsys) == ["error connection"]
    assert subjects(capsys, "--management", "http://127.0.0.1:9") == ["error connection", "ok node"]
    assert broker.asked_as == []


def test_a_failed_survey_is_told_unless_the_missing_plugin_explains_it(
    broker: Broker, capsys: pytest.CaptureFixture[str]
) -> None:
    broker.refusal = "no right"
    assert subjects(capsys) == ["ok node", "warning connection"]
    broker.managed = Finding("warning", "management", "")
    assert subjects(capsys) == ["warning management"]


@pytest.mark.parametrize(("role", "finding"), [(OBSERVER_ROLE, "ok name"), ("trainer", "error name")])
def test_a_name_in_use_is_an_error_unless_an_observer_has_it(
    broker: Broker, role: str, finding: str, capsys: pytest.CaptureFixture[str]
) -> None:
    broker.probed = [Finding("error", "name", "")]
    broker.sights = {"alice": Sight("alice", "online", {"roles": {role: {}}})}
    assert subjects(capsys, "--actor", "alice") == [finding, "ok node"]
