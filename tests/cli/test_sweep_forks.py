"""The runs of a sweep are forks of a server, and cannot be told from runs in new interpreters."""

from __future__ import annotations

import gzip
import json
import signal
import sys
from pathlib import Path
from typing import Any

import psutil
import pytest

from tests.actors import wait_until
from tests.programs import ROOT, Program, run_program

pytestmark = [pytest.mark.posix, pytest.mark.slow, pytest.mark.cold_starts]

CAN_FORK = sys.platform == "linux"
SERVER = "roleml.cli.sweep.fork_server"
ROLES = """
import atexit, gzip, json, os, random, signal, sys, tempfile, time, uuid
from pathlib import Path

os.environ["OPENBLAS_NUM_THREADS"] = "2"

import numpy as np
import threadpoolctl
import roleml.essentials as rml

AT_IMPORT = [os.getpid(), random.random(), np.random.random()]
left_open = []


class Rows:
    def __init__(self, name):
        self.name, self.open = name, open

    def __del__(self):
        with self.open(self.name, "w") as file:
            file.write("all rows")


class Probe(rml.Role, rml.Runnable):
    metrics = rml.Metrics()

    def __init__(self, does="describe"):
        super().__init__()
        self.does = does

    def run(self):
        getattr(self, self.does)()
        self.metrics.log(0, accuracy=1.0)

    def describe(self):
        sys.left_open = open(f"unclosed-{self.ctx.seed}.txt", "w")
        sys.left_open.write("the last line")
        left_open.append(gzip.open(f"unclosed-{self.ctx.seed}.gz", "wt"))
        left_open[0].write("the last line")
        left_open.append(tempfile.TemporaryDirectory(prefix="scratch", dir="."))
        atexit.register(print, "at the exit")
        seen = {
            "place": [os.getcwd(), sys.argv, sys.path, sys.modules["__main__"].__spec__.name],
            "variables": {name: value for name, value in os.environ.items() if name != "ROLEML_FORK"},
            "files": sorted(os.listdir("/dev/fd")),
            "streams": [(it.encoding, it.errors, it.line_buffering) for it in (sys.stdout, sys.stderr)],
            "threads": [each["num_threads"] for each in threadpoolctl.threadpool_info()],
            "leads_session": os.getsid(0) == os.getpid(),
        }
        self.tell(seen=seen, own=[*AT_IMPORT, os.getpid()])
        os.environ["LEFT_BEHIND"] = "1"

    def keep_destructor(self):
        Probe.rows = Rows(f"rows-{self.ctx.seed}.txt")  # a class is a cycle, so only a collection frees this
        self.tell()

    def draw(self):
        import sklearn.neural_network, torch

        torch.optim.SGD([torch.zeros(1)])
        self.tell(seen=[time.time(), uuid.uuid4().hex, os.urandom(4).hex()])

    def tick(self):
        self.tell(seen=[time.time(), uuid.uuid4().hex, sys.path])

    def exit(self):
        os._exit(7)

    def die(self):
        os.kill(os.getpid(), signal.SIGKILL)

    def block(self):
        Path(f"blocks-{self.ctx.seed}").touch()
        while not Path("go-on").exists():
            time.sleep(0.01)

    def tell(self, **facts):
        is_forked = any(each in ("roleml.cli.sweep.fork_server", "serve_forks") for each in sys.orig_argv)
        print("facts:", json.dumps({"is_forked": is_forked, **facts}))
"""
TORCH_MODEL = """
import sys

WAS_PRELOADED = "torch" in sys.modules

import json, multiprocessing, os, numpy, torch

secret = multiprocessing.current_process().authkey.hex()
OWN = [numpy.random.random(), torch.rand(1, dtype=float).item(), secret]


def small():
    print("facts:", json.dumps({"was_preloaded": WAS_PRELOADED, "own": OWN}))
    return torch.nn.Linear(64, 10)
"""


def write_probe(folder: Path, does: str, first_line: str = "", **experiment: Any) -> None:
    (folder / "probe.py").write_text(first_line + ROLES, encoding="utf-8")
    actor = {"name": "a", "roles": {"probe": {"class": "probe.Probe", "options": {"does": does}}}}
    (folder / "app.yaml").write_text(json.dumps({"profiles": [actor], "experiment": experiment}))


def sweep(folder: Path, *flags: str, **variables: str) -> list[dict[str, Any]]:
    """Return what each of two runs has seen."""
    arguments = ["sweep", "app.yaml", "--seeds", "2", "--jobs", "1", "--again", "-o", "swept", *flags]
    code, output = run_program(folder, "roleml", *arguments, **variables)
    assert code == 0, output
    return [facts_in((folder / f"swept/seed={seed}/run.log").read_text()) for seed in (0, 1)]


def facts_in(output: str) -> dict[str, Any]:
    return json.loads(output.partition("facts:")[2].splitlines()[0])


def test_a_forked_run_sees_the_same_as_a_new_interpreter_and_shares_nothing(tmp_path: Path) -> None:
    write_probe(tmp_path, "describe")
    new = sweep(tmp_path, ROLEML_FORK="0")
    forked = sweep(tmp_path)
    assert [run["is_forked"] for run in new + forked] == [False, False, CAN_FORK, CAN_FORK]
    assert [run["seen"] for run in forked] == [run["seen"] for run in new]
    first, second = (run["own"] for run in forked)
    assert first[0] == first[-1]  # the run itself has imported the module
    assert set(first).isdisjoint(second)
    assert (tmp_path / "unclosed-1.txt").read_text() == "the last line"
    assert gzip.decompress((tmp_path / "unclosed-1.gz").read_bytes()) == b"the last line"
    assert not list(tmp_path.glob("scratch*"))
    assert (tmp_path / "swept/seed=1/run.log").read_text().endswith("at the exit\n")


@pytest.mark.long
def test_a_forked_run_calls_the_destructors_of_objects_in_cycles(tmp_path: Path) -> None:
    write_probe(tmp_path, "keep_destructor")
    assert [run["is_forked"] for run in sweep(tmp_path)] == [CAN_FORK] * 2
    assert [(tmp_path / f"rows-{seed}.txt").read_text() for seed in (0, 1)] == ["all rows"] * 2


@pytest.mark.extra
def test_runs_with_preloaded_libraries_draw_their_own_numbers_and_secrets(tmp_path: Path) -> None:
    (tmp_path / "net.py").write_text(TORCH_MODEL, encoding="utf-8")
    (tmp_path / "app.yaml").write_text("federated: {model: net.small, data: digits, clients: 2, rounds: 1}")
    first, second = sweep(tmp_path)
    assert not CAN_FORK or first["was_preloaded"]
    assert set(first["own"]).isdisjoint(second["own"])


@pytest.mark.long
@pytest.mark.extra
@pytest.mark.parametrize(
    ("does", "first_line"),
    [
        ("tick", ""),
        pytest.param("draw", "import torch, sklearn.neural_network", marks=pytest.mark.long),
    ],
)
def test_a_replay_has_the_times_ids_and_secrets_of_a_forked_run(
    tmp_path: Path, does: str, first_line: str
) -> None:
    write_probe(tmp_path, does, first_line, clock="virtual", seeded_noise=True)
    forked = sweep(tmp_path)[1]
    code, output = run_program(tmp_path, "roleml", "simulate", "swept/seed=1/config.yaml")
    assert code == 0, output
    assert forked == facts_in(output) | {"is_forked": CAN_FORK}


@pytest.mark.long
@pytest.mark.parametrize(
    "at_start",
    [
        "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()",
        "device = open('/dev/zero', 'rb')",  # as the driver of a GPU does
        "sys.modules['roleml.runs.report.page'] = None",
    ],
)
def test_runs_start_anew_if_the_server_must_not_fork_or_fails(tmp_path: Path, at_start: str) -> None:
    write_probe(tmp_path, "tick")
    (tmp_path / "site").mkdir()
    (tmp_path / "site/sitecustomize.py").write_text(f"import sys\nif {SERVER!r} in sys.orig_argv: {at_start}")
    runs = sweep(tmp_path, PYTHONPATH=f"{ROOT}:{tmp_path / 'site'}")
    assert [run["is_forked"] for run in runs] == [False, False]


@pytest.mark.long
def test_a_launcher_gets_a_new_interpreter(tmp_path: Path) -> None:
    write_probe(tmp_path, "tick")
    assert [run["is_forked"] for run in sweep(tmp_path, "--launcher", "env")] == [False, False]


def test_a_run_that_exits_or_is_killed_fails_alone(tmp_path: Path) -> None:
    write_probe(tmp_path, "tick")
    code, output = run_program(tmp_path, "roleml", "sweep", "app.yaml", "--set", "does=exit,die,tick")
    assert code == 1, output
    assert ["does=exit,seed=0 failed" in output, "does=die,seed=0 failed" in output] == [True, True]
    assert (
        facts_in((tmp_path / "runs/sweep-app/does=tick,seed=0/run.log").read_text())["is_forked"] == CAN_FORK
    )


def have_ended(processes: list[psutil.Process]) -> bool:
    def has_ended(process: psutil.Process) -> bool:
        try:
            return process.status() == psutil.STATUS_ZOMBIE
        except psutil.NoSuchProcess:
            return True

    return all(map(has_ended, processes))


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("clock", ["real", pytest.param("virtual", marks=pytest.mark.extra)])
@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])
def test_the_runs_and_the_servers_end_with_their_sweep(tmp_path: Path, clock: str, number: int) -> None:
    write_probe(tmp_path, "block", clock=clock)
    with Program(tmp_path, "roleml", "sweep", "app.yaml", "--seeds", "2", "--jobs", "2") as program:
        wait_until(lambda: len(list(tmp_path.glob("blocks-*"))) == 2, 120)
        process = psutil.Process(program.pid)
        below = process.children(recursive=True)
        assert any(SERVER in each.cmdline() for each in below) == CAN_FORK
        process.send_signal(number)
        assert program.end() == {signal.SIGINT: 130, signal.SIGKILL: -9}[number], program.text
        wait_until(lambda: have_ended(below), 60)
    states = [json.loads(file.read_text())["state"] for file in tmp_path.glob("runs/*/*/run.json")]
    assert states == ["interrupted"] * 2


@pytest.mark.long
def test_a_sweep_outlives_its_server(tmp_path: Path) -> None:
    write_probe(tmp_path, "block")
    with Program(tmp_path, "roleml", "sweep", "app.yaml", "--seeds", "2", "--jobs", "1") as program:
        wait_until((tmp_path / "blocks-0").exists, 120)
        for child in psutil.Process(program.pid).children():
            if SERVER in child.cmdline():
                child.kill()
        (tmp_path / "go-on").touch()
        assert program.end() == 0, program.text
