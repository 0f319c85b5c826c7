"""The fixture `warm_starts`: programs start without the seconds of importing torch and scikit-learn.

It replaces `sys.executable`. Programs that start with it, and their children, are forked from a server that
has imported these packages. Each is a process with its own folder, environment, streams and signals, and
imports RoleML itself. But its id is not that of the process that was started, it has no controlling terminal,
and all programs hash texts alike. So tests of start-up, imports, memory, process ids and seeds do not use it.
"""

from __future__ import annotations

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

HERE = Path(__file__).parent


@pytest.fixture(scope="session")
def warm_python() -> Iterator[str]:
    """The path of a stand-in for `python`. Its folder also has one for `roleml`."""
    if sys.platform != "linux":  # on macOS, the system's libraries do not survive a fork
        yield sys.executable
        return
    with tempfile.TemporaryDirectory(prefix="roleml-warm-") as folder:  # the path of a socket must be short
        stand_in = shlex.join([sys.executable, "-IS", str(HERE / "stand_in.py"), folder])
        script = shlex.quote(str(Path(sys.executable).with_name("roleml")))
        for name, command in {"python": stand_in, "roleml": f"{stand_in} {script}"}.items():
            Path(folder, name).write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
            Path(folder, name).chmod(0o755)
        with socket.socket(socket.AF_UNIX) as listener:
            listener.bind(f"{folder}/socket")
            listener.listen()
            server = subprocess.Popen(
                [sys.executable, HERE / "server.py", str(listener.fileno())],
                stdin=subprocess.PIPE,
                pass_fds=[listener.fileno()],
                env={name: value for name, value in os.environ.items() if name != "PYTHONPATH"},
                start_new_session=True,  # so that it can end the programs after Ctrl-C
            )
        with server:
            yield f"{folder}/python"
            server.kill()


@pytest.fixture
def warm_starts(warm_python: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    real = multiprocessing.spawn.get_executable()
    monkeypatch.setenv("OMP_NUM_THREADS", "1")  # as when the server imported the packages
    monkeypatch.setattr(sys, "executable", warm_python)
    multiprocessing.set_executable(warm_python)
    yield
    multiprocessing.set_executable(real)
