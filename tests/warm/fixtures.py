"""A pytest plugin for warm starts: programs start without the seconds of importing torch and RoleML.

It replaces `sys.executable` for each test and its fixtures. Programs that start with it, and their children,
are forked from a server that has done the imports: see `roleml.shared.fork_server`. Each is a process with
its own folder, environment, streams and signals. The last release has servers of its own. A program with any
other version of RoleML in its `PYTHONPATH` imports that one itself.

A warm start differs from a cold one, so the following tests need the mark `cold_starts`:

- Tests of imports, start-up and memory, since a program begins with all modules of its server.
- Tests that use process ids, SIGSTOP, process groups or a terminal. The process that a test starts is only a
  stand-in, which passes the usual signals on to the program.
- Tests that a seed repeats a run, since all programs hash texts alike, and share the addresses of objects.
- Tests of the words that a site's censor lets through, since it learns them from the imported modules.

If several tests share a fixture that starts programs, mark their whole file. If you suspect a warm start,
run pytest with `--cold-starts`. A warm start hides missing imports, so each command also needs a row in
`tests/cli/test_cold_starts.py`.
"""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import shlex
import socket
import subprocess
import sys
import tempfile
from functools import cached_property
from pathlib import Path
from typing import Any

import pytest

from tests.programs import ROOT
from tests.warm import stand_in

HERE = Path(__file__).parent
#: On macOS, the system's libraries do not survive a fork.
CAN_FORK = sys.platform == "linux"
#: This program waits for the first stand-in, and then becomes the server. So an unused one costs nothing.
ON_DEMAND = """
import os, select, sys
if sys.stdin not in select.select([sys.stdin, int(sys.argv[-1])], [], [])[0]:
    os.execv(sys.executable, [sys.executable, *sys.argv[1:]])
"""


class ForkServers(contextlib.ExitStack):
    """The servers of one run of pytest. They end when it closes this stack.

    Args:
        shared_folder: in a worker of pytest-xdist, the `folder` of the process that has started it.
    """

    def __init__(self, shared_folder: str | None) -> None:
        super().__init__()
        self.cold_python = sys.executable
        self._shared_folder = shared_folder
        self._environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        self._has_imported = False

    @cached_property
    def folder(self) -> Path:
        """The folder with the sockets, and with stand-ins for `python` and `roleml`."""
        if Path(self.cold_python).with_name(stand_in.WITH_ROLEML).is_socket():
            return Path(self.cold_python).parent  # a test has started this pytest, and shares its servers
        if self._shared_folder is not None:
            return Path(self._shared_folder)

        # The path of a socket must be short.
        folder = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="roleml-warm-"))).resolve()
        if CAN_FORK:
            self._start_servers(folder)
            self._write_stand_ins(folder)
        return folder

    @property
    def warm_python(self) -> str:
        """The path of the stand-in for `python`."""
        return str(self.folder / "python") if CAN_FORK else self.cold_python

    def wait_for_imports(self) -> None:
        """Return when the main server is ready, so that its imports do not use up a deadline of a test."""
        if not self._has_imported:
            subprocess.run([self.warm_python, "-c", ""], env=self._environment, check=True)
            self._has_imported = True

    def _write_stand_ins(self, folder: Path) -> None:
        python = shlex.join([self.cold_python, "-IS", stand_in.__file__, str(folder)])
        script = shlex.quote(str(Path(self.cold_python).with_name("roleml")))
        for name, command in {"python": python, "roleml": f"{python} {script}"}.items():
            (folder / name).write_text(f'#!/bin/sh\nexec {command} "$@"\n', encoding="utf-8")
            (folder / name).chmod(0o755)

    def _start_servers(self, folder: Path) -> None:
        self._start_server(folder / stand_in.WITHOUT_ROLEML, [HERE / "server.py", ""])
        last_release = folder / stand_in.LAST_RELEASE_FOLDER
        for project, name, name_with_clock in [
            (ROOT, stand_in.WITH_ROLEML, stand_in.WITH_VIRTUAL_CLOCK),
            (last_release, stand_in.WITH_LAST_RELEASE, stand_in.WITH_CLOCK_OF_LAST_RELEASE),
        ]:
            self._start_server(folder / name, [HERE / "server.py", project])
            clock = ["-S", project / "roleml" / stand_in.CLOCK_START, "tests.warm.clock_server", "serve"]
            self._start_server(folder / name_with_clock, clock, PYTHONPATH=f"{project}{os.pathsep}{ROOT}")

    def _start_server(self, address: Path, arguments: list[str | Path], **variables: str) -> None:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as door:
            door.bind(str(address))
            server = subprocess.Popen(
                [self.cold_python, "-IS", "-c", ON_DEMAND, *arguments, str(door.fileno())],
                stdin=subprocess.PIPE,
                pass_fds=[door.fileno()],
                cwd=ROOT,
                env=self._environment | variables | {"PYTHONHASHSEED": "0"},  # so that a failure repeats
                start_new_session=True,  # so that it can end the programs after Ctrl-C
            )
        self.enter_context(server)
        self.callback(server.kill)


_SERVERS = pytest.StashKey[ForkServers]()


def start_programs_with(python: str) -> None:
    sys.executable = python
    multiprocessing.set_executable(python)


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--cold-starts", action="store_true", help="start each program in a new interpreter")


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "cold_starts: each of its programs starts in a new interpreter")
    config.stash[_SERVERS] = ForkServers(getattr(config, "workerinput", {}).get("warm_folder"))


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Let all workers of pytest-xdist use the same servers, so that each server imports only once."""
    node.workerinput["warm_folder"] = str(node.config.stash[_SERVERS].folder)


@pytest.hookimpl(tryfirst=True)  # before the fixtures, which may start programs too
def pytest_runtest_setup(item: pytest.Item) -> None:
    servers = item.config.stash[_SERVERS]
    if item.get_closest_marker("cold_starts") or item.config.getoption("cold_starts"):
        start_programs_with(servers.cold_python)
        return
    start_programs_with(servers.warm_python)
    if item.get_closest_marker("system"):
        servers.wait_for_imports()


def pytest_unconfigure(config: pytest.Config) -> None:
    with config.stash[_SERVERS] as servers:
        start_programs_with(servers.cold_python)


@pytest.fixture
def warm_python(pytestconfig: pytest.Config) -> str:
    """The stand-in for `python`, for a test that has the mark `cold_starts` and needs both kinds of start."""
    return pytestconfig.stash[_SERVERS].warm_python


@pytest.fixture(scope="session")
def warm_folder(pytestconfig: pytest.Config) -> Path:
    """The folder of the servers. All workers share it, as does a pytest that a test starts."""
    return pytestconfig.stash[_SERVERS].folder
