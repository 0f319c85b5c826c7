"""Supervision of child processes."""

from __future__ import annotations

import multiprocessing
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any, NoReturn

import pytest

from roleml.shared.children import Children
from roleml.shared.process_tree import is_running
from roleml.shared.signals import SIGKILL, signal_name

pytestmark = pytest.mark.cold_starts

SLEEP = "import time; time.sleep(600)"


def python(program: str) -> list[str]:
    return [sys.executable, "-u", "-c", program]


@pytest.fixture
def children() -> Iterator[Children]:
    made = Children()
    yield made
    made.stop()


def test_all_output_arrives_before_the_end(children: Children) -> None:
    out, err, ends = bytearray(), bytearray(), list[object]()
    for _ in range(2):  # the second process needs a new watcher
        children.run(
            "a",
            python("import sys; sys.stdout.write('x' * 300000); sys.stderr.write('no'); sys.exit(7)"),
            output=(out.extend, err.extend),
            on_end=lambda code: ends.append((code, len(out), bytes(err))),
        )
        children.wait_for(lambda: not children.running)
    assert ends == [(7, 300_000, b"no"), (7, 600_000, b"nono")]


def test_no_line_is_lost_if_a_process_ends_long_before_its_output_is_read(children: Children) -> None:
    program = "import os, time\nfor _ in range(200): os.write(1, b'x'); time.sleep(0.001)"
    out = bytearray()

    def read_after_end(data: bytes) -> None:
        while children.running[0].poll() is None:
            time.sleep(0.01)
        out.extend(data)

    children.run("a", python(program), output=(read_after_end, print))
    children.wait_for(lambda: not children.running)
    assert out == b"x" * 200


@pytest.mark.posix
def test_the_end_is_noticed_while_another_process_writes_to_the_pipe(children: Children) -> None:
    child = children.run("a", ["sh", "-c", "yes & exit 3"], output=(len, len))  # `yes` ends with its pipe
    children.wait_for(lambda: not children.running)
    assert child.exit_code == 3


def test_only_a_process_that_does_not_stop_is_killed(children: Children) -> None:
    out, reports = bytearray(), list[str]()
    program = "from roleml.shared.signals import *; receive_parent_signals(); " + SLEEP
    willing = children.run("a", python(program), output=(len, len))
    children.stop(600, report=reports.append)
    program = "import signal; signal.signal(signal.SIGTERM, signal.SIG_IGN); print(); " + SLEEP
    stubborn = children.run("b", python(program), output=(out.extend, len))
    children.wait_for(lambda: out)
    children.stop(0.01, report=reports.append)
    assert (willing.exit_code, stubborn.exit_code) == (-signal.SIGTERM, -SIGKILL)
    assert reports == ["terminating b: still running after 0.01 s"]


def test_a_process_that_is_told_to_stop_can_clean_up(children: Children) -> None:
    program = """
from roleml.shared.interruptions import Interruption, StopSignals
from roleml.shared.waiting import Milestone
try:
    with StopSignals():
        print("ready")
        Milestone().wait()
except Interruption as interruption:
    print("cleaned up")
    raise SystemExit(interruption.exit_code)
"""
    out = bytearray()
    child = children.run("a", python(program), output=(out.extend, print))
    children.wait_for(lambda: out.endswith(b"\n") or not children.running)
    children.stop(600)
    assert (child.exit_code, out.decode().splitlines()) == (143, ["ready", "cleaned up"])


def test_killing_a_group_kills_grandchildren(children: Children) -> None:
    grandchild = python("import os; print(os.getpid()); " + SLEEP)
    out = bytearray()
    program = f"import subprocess, sys; subprocess.run({grandchild!r}, stdout=sys.stdout)"
    child = children.run("a", python(program), output=(out.extend, print))
    children.wait_for(lambda: out.endswith(b"\n") or not children.running)
    assert is_running(int(out), "sleep")
    child.kill_group()
    children.wait_for(lambda: not children.running and not is_running(int(out), "sleep"))
    assert child.exit_code == -SIGKILL


@pytest.mark.posix
def test_a_failed_start_leaves_nothing_open(children: Children, tmp_path: Path) -> None:
    before = set(os.listdir("/dev/fd"))
    with pytest.raises(ChildProcessError) as raised:
        children.run("a", [str(tmp_path / "missing")], output=(len, len))
    assert len(os.listdir("/dev/fd")) <= len(before)
    assert raised.match("cannot start a process for a: .*missing: No such file")


def test_no_process_starts_without_a_watcher(children: Children, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: object) -> NoReturn:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr(threading.Thread, "start", refuse)
    with pytest.raises(ChildProcessError, match="ulimit -u"):
        children.run("a", python(SLEEP), output=(len, len))
    assert not children.running


def test_ctrl_c_during_a_start_does_not_lose_the_process(
    children: Children, monkeypatch: pytest.MonkeyPatch
) -> None:
    create = subprocess.Popen

    def interrupted(*arguments: Any, **options: Any) -> object:
        process = create(*arguments, **options)
        signal.raise_signal(signal.SIGINT)
        return process

    monkeypatch.setattr(subprocess, "Popen", interrupted)
    with pytest.raises(KeyboardInterrupt):
        children.run("a", python(SLEEP), output=(len, len))
    assert [child.name for child in children.running] == ["a"]


def test_errors_of_callbacks_do_not_end_the_supervision(
    children: Children, caplog: pytest.LogCaptureFixture
) -> None:
    def fail(_: object) -> NoReturn:
        raise OSError("the disk is full")

    child = children.run("a", python("print()"), output=(fail, fail), on_end=fail)
    children.wait_for(lambda: not children.running)
    assert child.exit_code == 0
    assert "the disk is full" in caplog.text


@pytest.mark.posix
@pytest.mark.parametrize(("word", "end"), [("read", signal.SIGTERM), ("another program", SIGKILL)])
def test_an_adopted_process_is_stopped_unless_its_pid_was_reused(
    children: Children, word: str, end: int
) -> None:
    with subprocess.Popen(
        ["sh", "-c", "echo; read line"], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        children.adopt(process.pid, word)
        children.stop(600)
        process.kill()
        assert process.wait() == -end


def test_each_signal_has_a_name() -> None:
    assert [signal_name(-9), signal_name(-40)] == ["SIGKILL", "SIG40"]


@pytest.mark.posix
def test_last_messages_are_read_and_a_pipe_that_others_keep_open_is_closed(children: Children) -> None:
    class Process:
        """A process that ends at once, and whose own child has inherited its pipes."""

        pid, exitcode = 2**30, 0  # no process has this id

        def __init__(self, args: Any, **_: object) -> None:
            inherited.extend(os.dup(pipe.fileno()) for pipe in args)
            for number in range(3):
                args[0].send(number)

        def start(self) -> None: ...

    inherited, messages = list[int](), list[int]()
    context: Any = SimpleNamespace(Process=Process)
    child = children.call(
        "a", print, context=context, process_name="a", on_message=messages.append, on_output=len, on_end=id
    )
    children.wait_for(lambda: not children.running)
    for descriptor in inherited:
        os.close(descriptor)
    assert child.control is not None
    assert (messages, child.control.closed) == ([0, 1, 2], True)


class PressesCtrlC:
    """A function for a new process. Pickling it, which is a part of that process's start, sends SIGINT."""

    def __call__(self, control: Any, _output: Any) -> None:
        control.send(signal.getsignal(signal.SIGINT) is signal.SIG_IGN)

    def __reduce__(self) -> tuple[Any, ...]:
        signal.raise_signal(signal.SIGINT)
        return PressesCtrlC, ()


@pytest.mark.posix
def test_ctrl_c_during_a_start_reaches_the_parent_and_never_the_child(children: Children) -> None:
    is_ignored = list[bool]()
    with pytest.raises(KeyboardInterrupt):
        children.call(
            "a",
            PressesCtrlC(),
            context=multiprocessing.get_context("spawn"),
            process_name="a",
            on_message=is_ignored.append,
            on_output=len,
            on_end=id,
        )
    (child,) = children.running
    child.send_signal(signal.SIGINT)  # while Python starts
    children.wait_for(lambda: not children.running)
    assert (child.exit_code, is_ignored) == (0, [True])
