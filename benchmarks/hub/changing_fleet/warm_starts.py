"""The program that stands for `python` at the sites. It forks their processes from a warm parent.

The imports of a thousand starts would take longer than all else. `roleml.shared.fork_server` has the method.
"""

from __future__ import annotations

import contextlib
import os
import shlex
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import psutil

from benchmarks import ROOT
from benchmarks.hub.changing_fleet.perceptron import SITE
from roleml.hub.execution.job import BROKER
from tests.warm import stand_in

#: The file that gets a line with the site and the process id at each start of a run's process.
STARTS = "starts.txt"
#: the modules that `roleml join` and the process of a run import, with those that these import
MODULES = [
    "cryptography.hazmat.backends.openssl.backend",
    "encodings.cp437",
    "encodings.idna",
    "encodings.utf_8_sig",
    "numpy.ma",
    "roleml.cli.main",
    "roleml.hub.at_site.program",
    "roleml.hub.execution.process",
    "roleml.library.algorithms",
    "roleml.library.data.divided_data",
    "roleml.library.data.generic.counting",
    "roleml.library.secure.client",
    "roleml.library.secure.identity",
    "roleml.library.secure.role",
    "roleml.library.trainers.own_train",
    "roleml.library.trainers.local_training",
    "roleml.library.trainers.summing",
    "roleml.messaging.rabbitmq.transport",
]
_PARENT = f"""
import os
import {", ".join(MODULES)}
from roleml.hub.site_rules.censor import Censor
from roleml.shared.build import version_with_commit
from tests.warm import server

version_with_commit()  # it asks Git, and keeps the answer
Censor().text("")  # it learns the phrases of all imported modules
# Linux divides the processors among sessions. With one each, the sites would starve the hub and the broker.
os.setsid = os.setpgrp
server.PACKAGES = server.ROLEML_MODULES = []
server.move_into_huge_pages = lambda: None  # they would change the measured memory
server.main()
"""
_PYTHON = """#!/bin/bash
if [ -n "${broker}" ]; then
    echo "${site} $$" >> {starts}
    {broker}=${{{broker}/:{port}\\//:{relay_port}/}}
    exec {of_runs} "$@"
fi
exec {warm} "$@"
"""


@contextlib.contextmanager
def warm_parent(folder: Path, environment: dict[str, str]) -> Iterator[psutil.Process]:
    """Yield the parent of all processes that the program of `write_python` starts warm."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as door:
        door.bind(os.fspath(folder / stand_in.WITH_ROLEML))
        parent = subprocess.Popen(
            [sys.executable, "-c", _PARENT, ROOT, str(door.fileno())],
            stdin=subprocess.PIPE,  # it ends after this closes
            pass_fds=[door.fileno()],
            cwd=ROOT,
            env=environment,
            start_new_session=True,
        )
    with parent:
        try:
            yield psutil.Process(parent.pid)
        finally:
            parent.kill()  # it would wait for any process that a site has left behind


def write_python(folder: Path, port: int, relay_port: int, *, cold_starts: bool) -> Path:
    """Write the program, and return its path. It lets the process of a run connect through the relay.

    With `cold_starts`, each process of a run is a new interpreter, as on a real site.
    """
    warm = shlex.join([sys.executable, "-IS", stand_in.__file__, str(folder)])
    file = folder / "python"
    text = _PYTHON.format(
        broker=BROKER,
        site=SITE,
        starts=shlex.quote(str(folder / STARTS)),
        port=port,
        relay_port=relay_port,
        warm=warm,
        of_runs=shlex.quote(sys.executable) if cold_starts else warm,
    )
    file.write_text(text, encoding="utf-8")
    file.chmod(0o755)
    (folder / STARTS).touch()
    return file
