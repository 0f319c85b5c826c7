"""Restarts of processes by `roleml batch`."""

from __future__ import annotations

import argparse
import errno
import os
import random
import signal
from multiprocessing.context import SpawnProcess
from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hosting.restarts import FIRST_PAUSE_S, LONGEST_PAUSE_S, STEADY_S, RestartPolicy, Restarts
from tests.programs import Program, run_program, write_application


def pauses(policy: str, *ends: tuple[int, float]) -> list[float | None]:
    """Return the pauses before restarts for processes with these exit codes and running times."""
    restarts = Restarts(RestartPolicy.of(policy))
    return [restarts.pause_s(code, ran_s) for code, ran_s in ends]


def test_the_policy_and_the_exit_code_decide_about_a_restart() -> None:
    well, badly = (0, 1.0), (-9, 1.0)
    assert pauses("no", well, badly) == [None, None]
    assert pauses("on-failure", well, badly) == [None, FIRST_PAUSE_S]
    assert pauses("always", well, badly) == [FIRST_PAUSE_S, 2 * FIRST_PAUSE_S]
    assert pauses("on-failure:2", badly, badly, badly) == [FIRST_PAUSE_S, 2 * FIRST_PAUSE_S, None]


def test_the_pause_grows_up_to_a_minute_and_is_reset_after_a_long_run() -> None:
    badly, steadily = (1, 0.5), (1, STEADY_S)
    *growing, last, first = pauses("on-failure", *[badly] * 50, steadily)
    assert growing == sorted(growing, key=float)  # type: ignore[arg-type]  # all of them are numbers
    assert (last, first) == (LONGEST_PAUSE_S, FIRST_PAUSE_S)


def test_the_number_of_restarts_is_limited_however_long_the_processes_run() -> None:
    assert pauses("on-failure:3", *[(1, STEADY_S)] * 4) == [FIRST_PAUSE_S] * 3 + [None]


@pytest.mark.parametrize("text", ["never", "on-failure:", "on-failure:0", "always:3", "on-failure:x"])
def test_an_invalid_policy_is_refused(text: str) -> None:
    with pytest.raises(argparse.ArgumentTypeError, match="on-failure:3 or always"):
        RestartPolicy.of(text)


LIST = """\
profiles:
- {name: client, roles: {a: application.Patient}, checkpoint: saved}
- {name: host, roles: {a: application.Patient}}
"""


@pytest.fixture
def folder(tmp_path: Path) -> Path:
    write_application(tmp_path)
    return tmp_path


def test_a_killed_actor_is_restarted_and_does_not_count_as_a_failure(folder: Path, broker_url: str) -> None:
    (folder / "list.yaml").write_text(LIST)
    batch = ("roleml", "batch", "list.yaml", "--broker", broker_url, "--restart", "on-failure")
    with Program(folder, *batch) as program:
        pids = [program.line_with("| pid") for _ in range(2)]
        (pid,) = [line.rpartition(" ")[2] for line in pids if line.startswith("client")]
        for _ in range(2):
            os.kill(int(pid), signal.SIGKILL)
            program.line_with("roleml batch: client was ended by SIGKILL; restarting it in 0.")
            pid = program.line_with("client | pid").rpartition(" ")[2]
        program.interrupt()
        assert program.end() == 130, program.text
    assert program.text.count("actor now stopped") == 2


def test_a_restarted_actor_continues_from_its_checkpoint(folder: Path) -> None:
    (folder / "one.yaml").write_text(
        "name: one\nroles: {c: application.Counting, q: application.Quitter}\ncheckpoint: saved\n"
    )
    with Program(folder, "roleml", "batch", "one.yaml", "--restart", "always") as program:
        for life in range(1, 4):
            program.line_with(f"life {life}")
        program.interrupt()
        assert program.end() == 130, program.text


DRAWING = """
import os, random
import roleml.essentials as rml

class Drawing(rml.Role, rml.Runnable):
    def __init__(self):
        super().__init__()
        self.built_with = random.random()

    def run(self):
        with open("draws", "a") as file:
            print(self.ctx.start_number, self.built_with, random.random(), file=file)
        if self.ctx.start_number == 0:
            os._exit(7)
"""


def test_a_restarted_actor_is_built_alike_and_then_draws_new_numbers(folder: Path) -> None:
    (folder / "drawing.py").write_text(DRAWING)
    (folder / "one.yaml").write_text("name: one\nseed: 3\nroles: {d: drawing.Drawing}\n")
    words = "roleml batch one.yaml --restart on-failure:1 --exit-when-done".split()
    code, output = run_program(folder, *words)
    assert code == 0, output
    first, second = map(str.split, (folder / "draws").read_text().splitlines())
    undisturbed = random.Random(3)
    assert first == ["0", str(undisturbed.random()), str(undisturbed.random())]
    assert second[:2] == ["1", first[1]]
    assert second[2] != first[2]


def write_dying(folder: Path) -> None:
    (folder / "dying.py").write_text(
        "import os\nimport roleml.essentials as rml\n\n"
        "class Dying(rml.Role, rml.Runnable):\n    def run(self):\n        os._exit(7)\n"
    )
    (folder / "one.yaml").write_text("name: one\nroles: {d: dying.Dying}\n")


def test_an_actor_is_not_restarted_after_too_many_failures(folder: Path) -> None:
    write_dying(folder)
    code, text = run_program(folder, "roleml", "batch", "one.yaml", "--restart", "on-failure:2")
    assert code == 7, text
    assert text.count("one ended with exit code 7; restarting it") == 2
    assert "one ended with exit code 7\n" in text


@pytest.fixture
def one_process(folder: Path, monkeypatch: pytest.MonkeyPatch) -> list[SpawnProcess]:
    """The started processes, on a system that refuses all after the first."""
    started, start = list[SpawnProcess](), SpawnProcess.start

    def start_first(process: SpawnProcess) -> None:
        if started:
            raise OSError(errno.EMFILE, "Too many open files")
        start(process)
        started.append(process)

    monkeypatch.setattr(SpawnProcess, "start", start_first)
    monkeypatch.chdir(folder)
    return started


def test_a_process_that_cannot_be_created_ends_the_batch(
    one_process: list[SpawnProcess], double_url: str, capsys: pytest.CaptureFixture[str]
) -> None:
    Path("list.yaml").write_text(LIST)
    assert main(["batch", "list.yaml", "--broker", double_url, "--quiet"]) == 1
    reason = "error: cannot start a process for host: Too many open files; raise the limit with 'ulimit -n'"
    assert reason in capsys.readouterr().err
    assert [process.is_alive() for process in one_process] == [False]


@pytest.mark.usefixtures("one_process")
def test_a_restart_without_a_process_counts_as_a_failure(capsys: pytest.CaptureFixture[str]) -> None:
    write_dying(Path())
    assert main(["batch", "one.yaml", "--restart", "on-failure:3", "--quiet"]) == 1
    assert capsys.readouterr().err.count("cannot start a process for one") == 3
