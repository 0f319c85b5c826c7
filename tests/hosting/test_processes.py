"""The order in which actors' processes start, restart and end, with stand-ins for the processes."""

from __future__ import annotations

import signal
from collections.abc import Callable
from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from roleml.cli.main import main
from roleml.core.actor.last_steps import Closing, Look
from roleml.hosting import processes as module
from roleml.hosting.processes import explained
from roleml.runs.run import Run
from roleml.shared.interruptions import Interruption
from roleml.shared.yaml_files import save_yaml

RETURNED = "returned", ("main", None)
IDLE = Look([], [], [], [], 0, "", {}, {})


class System:
    """Processes that build and start at once. Each wait takes a second, and plays the next of `events`."""

    def __init__(self) -> None:
        self.now = 0.0
        self.alive: dict[str, Any] = {}
        self.events: list[Any] = []
        self.history: list[str] = []
        self.runnables = {"a": {"main": False}, "b": {}}
        self.stop_code = 128 + signal.SIGTERM

    def call(self, name: str, function: Any, *, on_message: Any, on_end: Any, **_: Any) -> Any:
        def send(order: tuple[Any, ...]) -> None:
            if order == ("start",):
                self.history.append(f"start {name} at {self.now:g}")
                on_message(("started", None))
            elif order[0] == "open":
                on_message(("opened", self.runnables[name]))
            elif name in self.alive:
                on_message(("stepped", {"look": IDLE, "close": Closing([])}[order[0]]))

        def end(code: int) -> None:
            process.exit_code = code
            on_end(code)

        process = SimpleNamespace(send=send, exit_code=None)
        self.launch = function.args[0]
        self.alive[name] = on_message, end
        on_message(("built", 0))
        return process

    def wait_for(self, condition: Callable[[], object]) -> None:
        while not condition():
            self.now += 1
            assert self.now < 100, "the run waits for nothing"
            match self.events.pop(0) if self.events else None:
                case name, int(code):
                    self.alive.pop(name)[1](code)
                case name, message:
                    self.alive[name][0](message)
                case BaseException() as error:
                    raise error

    def stop(self, *timeouts_s: float, report: object) -> None:
        self.history.append(f"stop {''.join(self.alive)} at {self.now:g}")
        while self.alive:
            self.alive.popitem()[1][1](self.stop_code)


@pytest.fixture
def system(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> System:
    system = System()
    monkeypatch.setattr(module, "Children", lambda: system)
    monkeypatch.setattr(module, "time", SimpleNamespace(monotonic=lambda: system.now))
    monkeypatch.setattr("roleml.hosting.batch.RunTasks", Mock())
    monkeypatch.setattr("roleml.hosting.batch.recording_of", lambda *_: nullcontext(Mock()))
    monkeypatch.chdir(tmp_path)
    save_yaml(Path("actors.yaml"), {"profiles": [{"name": "a"}, {"name": "b"}]})
    return system


def batch(options: str = "") -> int:
    return main(f"batch actors.yaml --broker amqp://127.0.0.1:1 {options}".split())


@pytest.mark.parametrize(
    ("events", "options", "code", "end"),
    [
        ([("b", 0), ("a", RETURNED), ("a", 0)], "", 0, "stop  at 3"),
        ([("b", 3), ("a", 2)], "", 3, "stop  at 2"),
        ([("a", -signal.SIGKILL), ("b", 0)], "", 137, "stop  at 2"),
        ([("a", RETURNED)], "--exit-when-done", 0, "stop ab at 1"),
        ([("a", ("returned", ("main", "ValueError")))], "--exit-when-done", 1, "stop ab at 1"),
        ([("a", 0)], "--exit-when-done", 0, "stop b at 1"),
        ([("a", 3)], "--exit-when-done", 3, "stop b at 1"),
    ],
)
def test_a_batch_has_the_exit_code_of_its_first_failure(
    system: System, events: Any, options: str, code: int, end: str
) -> None:
    system.events = list(events)
    assert (batch(options), system.history) == (code, ["start a at 0", "start b at 0", end])


def test_a_batch_without_a_runnable_role_cannot_be_done(
    system: System, capsys: pytest.CaptureFixture[str]
) -> None:
    system.runnables["a"] = {}
    assert batch("--exit-when-done") == 2
    assert "no actor has a Runnable role" in capsys.readouterr().err


@pytest.mark.parametrize(("options", "resume"), [("", None), ("--checkpoint saved", True)])
def test_an_actor_restarts_after_a_pause_from_its_checkpoint_but_not_in_a_stop(
    system: System, options: str, resume: bool | None, capsys: pytest.CaptureFixture[str]
) -> None:
    system.events, system.stop_code = [("a", 1), None, None, ("a", RETURNED)], 4
    assert batch(f"--restart always --exit-when-done --stop-timeout 5 {options}") == 4
    assert system.history[2:] == ["start a at 2", "stop ba at 4"]
    assert (system.launch.config.get("resume"), system.launch.stop_timeout_s) == (resume, 4)
    assert capsys.readouterr().err.splitlines() == [
        "roleml batch: a ended with exit code 1; restarting it in 0.1 s",
        "roleml batch: a ended with exit code 4",
        "roleml batch: b ended with exit code 4",
    ]


@pytest.mark.parametrize(("code", "state"), [(0, "complete"), (1, "failed"), (143, "interrupted")])
def test_the_run_of_a_batch_ends_as_its_actors_do(system: System, code: int, state: str) -> None:
    system.events = [("a", code), ("b", 0)]
    assert (batch("-o run"), Run.read(Path("run")).state) == (code, state)


def test_an_interruption_is_announced_and_is_no_failure_of_an_actor(
    system: System, capsys: pytest.CaptureFixture[str]
) -> None:
    system.events = [Interruption(signal.SIGINT)]
    batch()
    assert system.history[-1] == "stop ab at 1"
    assert (
        capsys.readouterr().err
        == "roleml batch: stopping all actors; a second signal ends them immediately\n"
    )


def test_the_end_of_a_process_is_explained() -> None:
    assert list(map(explained, (0, -signal.SIGKILL, 2))) == [
        "ended with exit code 0",
        "was ended by SIGKILL",
        "ended with exit code 2: its configuration is wrong",
    ]


def test_a_signal_does_not_break_off_the_stop_of_a_batch(system: System) -> None:
    def stop(*timeouts_s: float, report: object) -> None:
        signal.raise_signal(signal.SIGTERM)
        System.stop(system, report=report)

    system.events, system.stop = [("a", RETURNED)], stop
    assert (batch("--exit-when-done"), system.alive) == (143, {})
