"""A program with a warm start behaves like any other."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from roleml.shared.process_tree import is_running
from roleml.simulation.virtual import caller
from tests.actors import wait_until
from tests.library.architectures.absent import rounds_of, simulate
from tests.programs import ROOT, Program
from tests.released.conftest import package_of  # noqa: F401  # a fixture
from tests.released.releases import LAST_RELEASE
from tests.warm import stand_in
from tests.warm.fixtures import start_programs_with

pytestmark = pytest.mark.cold_starts

DESCRIBE = """
import atexit, os, signal, sys, tempfile, threading, warnings

print(sys.argv, sys.path, __name__, os.getcwd(), os.environ["WORD"], oct(os.umask(0)), input(), "é")
print(sorted(os.listdir("/dev/fd")), signal.getsignal(signal.SIGINT), sys.stdout.errors)
print(tempfile.gettempdir())
try:
    warnings.warn("careful")
except UserWarning as error:
    print(error, file=sys.stderr)
atexit.register(print, "at the exit")
threading.Timer(0.01, print, ["in a thread"]).start()
sys.exit(3)
"""
WAIT = "import threading; print('waiting', flush=True); threading.Event().wait()"


@pytest.mark.parametrize("arguments", [["-m", "describe"], ["-c", DESCRIBE], ["-u", "{}/describe.py"]])
def test_a_program_sees_the_same_as_after_a_real_start(
    arguments: list[str], warm_python: str, tmp_path: Path
) -> None:
    (tmp_path / "describe.py").write_text(DESCRIBE, encoding="utf-8")
    environment = {**os.environ, "WORD": "one", "PYTHONPATH": "more", "PYTHONWARNINGS": "error"}
    environment |= {"PYTHONIOENCODING": "utf-8:replace", "TMPDIR": str(tmp_path)}
    real, warm = (
        subprocess.run(
            [python, *(each.format(tmp_path) for each in arguments), "two words"],
            input=b"a line\n",
            capture_output=True,
            cwd=tmp_path,
            env=environment,
            umask=0o027,
            check=False,
        )
        for python in (sys.executable, warm_python)
    )
    assert (real.returncode, real.stderr) == (3, b"careful\n")
    assert (warm.returncode, warm.stdout, warm.stderr) == (real.returncode, real.stdout, real.stderr)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM, signal.SIGKILL])
def test_a_signal_ends_the_program(number: signal.Signals, warm_python: str, tmp_path: Path) -> None:
    start_programs_with(warm_python)
    (tmp_path / "waiting.py").write_text(WAIT, encoding="utf-8")
    with Program(tmp_path, "waiting") as program:
        program.line_with("waiting")
        os.kill(program.pid, number)
        assert program.end() == -number


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux has fork servers")
def test_a_program_is_killed_with_its_watcher(warm_python: str) -> None:
    program = f"import os; print(os.getpid(), flush=True); {WAIT}"
    environment = {"OMP_NUM_THREADS": "1"}
    with subprocess.Popen([warm_python, "-c", program], stdout=subprocess.PIPE, env=environment) as started:
        process = psutil.Process(int(started.stdout.readline()))
        process.parent().kill()
        assert started.wait() == -signal.SIGKILL
        wait_until(lambda: not is_running(process.pid, "server.py"))


def test_programs_begin_with_numpy_but_draw_different_numbers(warm_python: str) -> None:
    numpy = "sys.modules['numpy']" if sys.platform == "linux" else "__import__('numpy')"
    draw = [warm_python, "-c", f"import random, sys; print(random.random(), {numpy}.random.random())"]
    drawn = [subprocess.check_output(draw, env={"OMP_NUM_THREADS": "1"}).split() for _ in range(2)]
    assert len({*drawn[0], *drawn[1]}) == 4


@pytest.mark.slow
def test_a_run_on_the_virtual_clock_is_the_same_as_after_a_real_start(warm_python, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    real = simulate("async", seconds=(10, 10, 23))
    start_programs_with(warm_python)
    warm = simulate("async", seconds=(10, 10, 23))
    assert (rounds_of(warm), warm.result, warm.seconds) == (rounds_of(real), real.result, real.seconds)


def test_a_run_on_the_virtual_clock_goes_to_its_own_server(monkeypatch, tmp_path):
    monkeypatch.setattr(os, "environ", {"OMP_NUM_THREADS": "1", "PYTHONHASHSEED": "0"})
    assert stand_in.choose_server(str(tmp_path), [*caller._COMMAND, "7"]) == stand_in.WITH_VIRTUAL_CLOCK


def test_only_a_warm_program_begins_with_roleml(warm_python):
    def begins_with_roleml(python, **variables):
        command = [python, "-c", "import sys; print('roleml.federated' in sys.modules)"]
        environment = {"OMP_NUM_THREADS": "1", "PYTHONPATH": str(ROOT), **variables}
        return subprocess.check_output(command, env=environment) == b"True\n"

    assert begins_with_roleml(warm_python) == (sys.platform == "linux")
    assert begins_with_roleml(warm_python, PYTHON="python3") == (sys.platform == "linux")
    assert not begins_with_roleml(warm_python, PYTHONHASHSEED="1")
    assert not begins_with_roleml(sys.executable)


@pytest.mark.parametrize(
    ("arguments", "folder", "path"),
    [("-m show", ".", "release"), ("-m show", "release", ""), ("release/show.py", ".", "")],
)
def test_a_program_imports_the_version_in_its_path(warm_python, tmp_path, arguments, folder, path):
    (tmp_path / "release/roleml").mkdir(parents=True)
    (tmp_path / "release/roleml/__init__.py").write_text("__version__ = 'released'")
    (tmp_path / "release/show.py").write_text("import roleml; print(roleml.__version__)")
    environment = {**os.environ, "PYTHONPATH": path}
    shown = subprocess.check_output([warm_python, *arguments.split()], cwd=tmp_path / folder, env=environment)
    assert shown == b"released\n"


@pytest.mark.slow
def test_a_program_of_the_last_release_begins_with_that_release(warm_python, package_of, tmp_path):  # noqa: F811
    program = "import sys; print('roleml.federated' in sys.modules); import roleml; print(roleml.__file__)"
    release = package_of(LAST_RELEASE)
    environment = {**os.environ, "PYTHONPATH": release}
    for folder, project, is_imported in [(tmp_path, release, sys.platform == "linux"), (ROOT, ROOT, False)]:
        shown = subprocess.check_output([warm_python, "-c", program], cwd=folder, env=environment, text=True)
        assert shown.splitlines() == [str(is_imported), f"{project}/roleml/__init__.py"]


@pytest.mark.parametrize("environment", [{}, {"OMP_NUM_THREADS": "1"}])
def test_numpy_has_as_many_threads_as_after_a_real_start(warm_python, environment):
    pools = "threadpoolctl.ThreadpoolController().select(user_api='blas').info()"
    program = f"import numpy, threadpoolctl; print(set(pool['num_threads'] for pool in {pools}))"
    real = subprocess.check_output([sys.executable, "-c", program], env=environment)
    assert subprocess.check_output([warm_python, "-c", program], env=environment) == real
