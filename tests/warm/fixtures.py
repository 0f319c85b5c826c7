"""The fixture `warm_starts`: programs start without the seconds of importing torch and scikit-learn.

It replaces `sys.executable`. Programs that start with it, and their children, are forked from a server that
has imported these packages. Each is a process with its own folder, environment, streams and signals, and
imports RoleML itself. But its id is not that of the process that was started, it has no controlling terminal,
and all programs hash texts alike. So tests of start-up, imports, memory, process ids and seeds do not use it.

The fixture `warm_clock` forks the runs on the virtual clock, with RoleML already imported. These runs share
the addresses of their objects, so tests that a seed repeats a run do not use it.
"""

from __future__ import annotations

import contextlib
import multiprocessing.spawn
import os
import shlex
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.programs import ROOT
from tests.warm.stand_in import VIRTUAL_CLOCK

HERE = Path(__file__).parent


@contextlib.contextmanager
def fork_server(*arguments: str | Path, **variables: str) -> Iterator[str]:
    """Run a server with these arguments of Python, and yield the folder with its socket."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    with tempfile.TemporaryDirectory(prefix="roleml-warm-") as folder:  # the path of a socket must be short
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"{folder}/socket")
            listener.listen()
            server = subprocess.Popen(
                [sys.executable, *arguments, str(listener.fileno())],
                stdin=subprocess.PIPE,
                pass_fds=[listener.fileno()],
                env=environment | variables,
                start_new_session=True,  # so that it can end the programs after Ctrl-C
            )
        with server:
            yield folder
            server.kill()


@pytest.fixture(scope="session")
def warm_python() -> Iterator[str]:
    """The path of a stand-in for `python`. Its folder also has one for `roleml`."""
    if sys.platform != "linux":  # on macOS, the system's libraries do not survive a fork
        yield sys.executable
        return
    with fork_server(HERE / "server.py") as folder:
        stand_in = shlex.join([sys.executable, "-IS", str(HERE / "stand_in.py"), folder])
        script = shlex.quote(str(Path(sys.executable).with_name("roleml")))
        for name, command in {"python": stand_in, "roleml": f"{stand_in} {script}"}.items():
            Path(folder, name).write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
            Path(folder, name).chmod(0o755)
        yield f"{folder}/python"


@pytest.fixture
def warm_starts(warm_python: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    real = multiprocessing.spawn.get_executable()
    monkeypatch.setenv("OMP_NUM_THREADS", "1")  # as when the server imported the packages
    monkeypatch.setattr(sys, "executable", warm_python)
    multiprocessing.set_executable(warm_python)
    yield
    multiprocessing.set_executable(real)


@pytest.fixture(scope="session")
def warm_clock_server() -> Iterator[str]:
    arguments = ("-S", ROOT / "roleml/virtual/start.py", "tests.warm.clock_server", "serve")
    with fork_server(*arguments, PYTHONPATH=str(ROOT), PYTHONHASHSEED="0") as folder:
        yield folder


@pytest.fixture
def warm_clock(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if sys.platform == "linux":
        folder = request.getfixturevalue("warm_clock_server")
        command = ("-IS", str(HERE / "stand_in.py"), folder, VIRTUAL_CLOCK)
        monkeypatch.setattr("roleml.simulation.virtual.caller._COMMAND", command)
