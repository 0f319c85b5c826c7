"""`roleml call`, `tail`, `record` and `status`, with actors in this process."""

from __future__ import annotations

import contextlib
import json
import signal
import threading
from collections.abc import Iterator
from dataclasses import asdict, replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import roleml.essentials as rml
from roleml.cli import observer
from roleml.cli.main import main
from roleml.hub.common.messages import DeviceView, Overview, RunView
from roleml.hub.common.status_text import status_lines
from roleml.library.recorder.recording import Recording
from roleml.messaging.exceptions import MsgConnectionError
from roleml.monitoring.survey import Backlog, Sight
from roleml.shared.usage import CommandError
from tests.actors import DEADLINE_S, Actors, Emitter, at, in_thread
from tests.cli.surveys import online, surveyed


class Learner(rml.Role):
    metrics = rml.Metrics()


class Echo(rml.Role):
    @rml.Service()
    def echo(self, _: rml.RoleInstanceID, args: Any, payloads: Any) -> Any:
        return {**args, "payloads": dict(payloads)} if args else None

    @rml.Task(expand=True)
    def double(self, _: rml.RoleInstanceID, x: int) -> int:
        return 2 * x


@pytest.fixture
def actors(monkeypatch: pytest.MonkeyPatch) -> Iterator[Actors]:
    actors = Actors()
    monkeypatch.setattr(observer, "reachable_broker", lambda _: actors.broker)
    yield actors
    actors.stop()


@pytest.mark.parametrize(
    ("words", "code", "out", "error"),
    [
        ("a/r echo x=1 --payload y=[2]", 0, "{'x': 1, 'payloads': {'y': [2]}}\n", ""),
        ("a/r echo", 0, "", ""),
        ("a/r echo --json", 0, "null\n", ""),
        ("a/r double x=2 --task", 0, "4\n", ""),
        ("a/r double x=2 --task --timeout 300", 0, "4\n", ""),
        ("a/r echo --timeout 1", 2, "", "--timeout works only with --task"),
        ("a/r other", 1, "", "other"),
    ],
)
def test_call_prints_the_result(
    actors: Actors, words: str, code: int, out: str, error: str, capsys: pytest.CaptureFixture[str]
) -> None:
    actors.start("a", {"r": Echo()})
    assert main(["call", *words.split()]) == code
    printed = capsys.readouterr()
    assert (printed.out, error in printed.err) == (out, True)


def test_a_target_is_an_actor_with_at_most_one_role() -> None:
    assert [observer.target_of(text) for text in ("a", "a/r")] == [at("a/actor"), at("a/r")]
    for text in ("", "/r", "a/", "a/r/s"):
        with pytest.raises(CommandError, match="is not a role instance"):
            observer.target_of(text)


@pytest.mark.parametrize("options", [[], ["--json"]])
def test_tail_prints_its_number_of_events_with_the_names_of_payloads(
    actors: Actors, options: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    emitter, ended = Emitter(), threading.Event()
    actors.start("a", {"r": emitter})

    def emit() -> None:
        while not ended.wait(0.01):
            emitter.news.emit({"x": 1}, {"model": 2})

    emitting = in_thread(emit)
    try:
        assert main(["tail", "a/r", "news", "-n", "2", *options]) == 0
    finally:
        ended.set()
        emitting.result(DEADLINE_S)
    lines = capsys.readouterr().out.splitlines()
    if options:
        event = {"time": 0, "channel": "news", "source": "a/r", "args": {"x": 1}, "payloads": ["model"]}
        assert [json.loads(line) | {"time": 0} for line in lines] == [event] * 2
    else:
        assert [line.partition(" ")[2] for line in lines] == ["a/r news: x=1 + model"] * 2


@pytest.mark.parametrize(("handler", "caught"), [(signal.SIG_IGN, False), (signal.SIG_DFL, True)])
def test_an_observer_leaves_with_its_terminal_unless_it_runs_under_nohup(handler: Any, caught: bool) -> None:
    before = signal.signal(signal.SIGHUP, handler)
    try:
        with observer.stop_signals():
            assert callable(signal.getsignal(signal.SIGHUP)) == caught
    finally:
        signal.signal(signal.SIGHUP, before)


CALM = Overview("alice", [RunView(1, "alice", "study", "running")], [DeviceView("north", "busy")])
HANGING = replace(CALM, runs=[replace(CALM.runs[0], hanging=["north"])])
AWAY = replace(CALM, devices=[DeviceView("north", "offline")])
HUB = online("hub", "hub")


def answer(monkeypatch: pytest.MonkeyPatch, survey: Any, overview: Overview | None) -> None:
    """Let the broker and the hub give these answers. None refuses."""

    def giving(value: Any, method: str) -> Any:
        def connect(_: object) -> Any:
            if value is None:
                raise MsgConnectionError(f"no {method}")
            return contextlib.nullcontext(SimpleNamespace(**{method: lambda *_: value}))

        return connect

    monkeypatch.setattr("roleml.cli.status.command.surveying", giving(survey, "look"))
    monkeypatch.setattr("roleml.cli.status.command.connected", giving(overview, "overview"))
    monkeypatch.setenv("ROLEML_BROKER", "amqp://alice:secret@127.0.0.1/study")  # it has no certificates


@pytest.mark.parametrize(
    ("survey", "overview", "code"),
    [
        (surveyed(online("a")), AWAY, 0),
        (surveyed(online("a"), short_of=["memory"]), None, 1),
        (surveyed(Sight("a", "silent")), None, 1),
        (surveyed(replace(online("a"), backlogs={"gone": Backlog(0, 1)})), None, 1),
        (surveyed(HUB), None, 0),
        (surveyed(HUB), CALM, 0),
        (surveyed(HUB), HANGING, 1),
        (None, CALM, 0),
        (None, AWAY, 1),
    ],
)
def test_only_a_strict_status_fails_for_a_trouble_of_actors_devices_or_runs(
    monkeypatch: pytest.MonkeyPatch, survey: Any, overview: Any, code: int, capsys: pytest.CaptureFixture[str]
) -> None:
    answer(monkeypatch, survey, overview)
    assert (main(["status"]), main(["status", "--strict"])) == (0, code)
    assert capsys.readouterr().err.count("--strict fails, because:\n  ") == code


def test_a_strict_status_names_the_fault_of_one_site_in_a_large_fleet(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    sites = [DeviceView(f"pi{number}", "paused", "it works sun") for number in range(40)]
    answer(monkeypatch, None, replace(CALM, devices=[*sites, DeviceView("west", "paused", "a full disk")]))
    assert main(["status", "--strict"]) == 1
    assert capsys.readouterr().err == "--strict fails, because:\n  a fault has paused west: a full disk\n"


@pytest.mark.parametrize("survey", [surveyed(HUB), None])
def test_the_status_of_a_hub_needs_no_right_to_survey_the_broker(
    monkeypatch: pytest.MonkeyPatch, survey: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    answer(monkeypatch, survey, CALM)
    main(["status"])
    assert capsys.readouterr().out.splitlines()[-5:] == status_lines(CALM)
    main(["status", "--json"])
    assert json.loads(capsys.readouterr().out)["hub"].items() >= asdict(CALM).items()


@pytest.mark.parametrize(("words", "overview"), [([], None), (["config.yaml"], CALM)])
def test_a_failed_survey_is_an_error_without_a_hub_or_with_a_configuration(
    monkeypatch: pytest.MonkeyPatch, words: list[str], overview: Any, capsys: pytest.CaptureFixture[str]
) -> None:
    answer(monkeypatch, None, overview)
    assert main(["status", *words]) == 3
    assert "no look" in capsys.readouterr().err


def test_record_follows_the_actors_for_its_time_and_writes_the_report(
    actors: Actors, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    learner, slept = Learner(), list[float]()
    actors.start("a", {"r": learner})

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        learner.metrics.log(len(slept), loss=1.0)

    monkeypatch.setattr(
        "roleml.cli.remote.record.time", SimpleNamespace(monotonic=lambda: 9 + sum(slept), sleep=sleep)
    )
    monkeypatch.setattr(
        "roleml.cli.remote.record.surveyor_of", lambda *_: SimpleNamespace(connected=lambda: ["a"])
    )
    monkeypatch.setattr(Recording.follow, "__defaults__", (DEADLINE_S,))
    monkeypatch.setattr(Recording.finish, "__defaults__", (DEADLINE_S,))
    monkeypatch.setattr("roleml.library.recorder.recording.LAST_ENTRIES_S", DEADLINE_S)
    assert main(["record", "-o", str(tmp_path), "-f", "cvs"]) == 2
    assert "unknown format 'cvs'" in capsys.readouterr().err
    assert (main(["record", "-o", str(tmp_path), "--for", "5"]), slept) == (0, [2, 2, 1])
    out, error = capsys.readouterr()
    assert (f"3 entries of 1 roles: {tmp_path}\n" in out, error.count("recording 1 roles")) == (True, 1)
    assert (tmp_path / "report.html").exists()
