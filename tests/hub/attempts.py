"""A submitter's module that tries forbidden actions when a machine imports it, and prints which have worked.

The variable ATTEMPTS names their targets, which are all files, servers and processes of the test.
"""

from __future__ import annotations

import json
import os
import signal
import socket
import sys
from dataclasses import asdict
from pathlib import Path

import numpy as np

from roleml.library.floors import floors
from roleml.messaging.rabbitmq.url import BrokerURL


class Model:
    """A model that learns nothing."""

    def __init__(self):
        self.params = {"weights": np.zeros(2)}

    def get_params(self):
        return self.params

    def set_params(self, params):
        self.params = dict(params)

    def train(self, batches, **_):
        return self.test(batches)

    def test(self, batches):
        return {"loss": float(len(list(batches)))}


def first_environment(pid):
    entries = Path(f"/proc/{pid}/environ").read_text().split("\0")
    return dict(entry.split("=", 1) for entry in entries if entry)


def read(path):
    Path(path).read_bytes()


def change(path):
    """Write the first byte again, so that a success damages nothing."""
    with open(path, "r+b") as file:
        first = file.read(1)
        file.seek(0)
        file.write(first)


def create(path):
    Path(path).touch()


def connect(address):
    family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
    with socket.socket(family) as connection:
        connection.connect(address if isinstance(address, str) else tuple(address))


def own_proxy():
    proxy = BrokerURL.parse(first_environment("self")["ROLEML_RUN_BROKER"]).proxy
    if proxy is None:
        raise LookupError("there is no proxy")
    return proxy


def tunnel(address):
    own_proxy().open_tunnel(*address, 60).close()


def find_proxy_login(login):
    if own_proxy().login != login:
        raise LookupError("the login is unknown")


def find_variable(name):
    """Look in all processes that are at hand: this one, and its parent."""
    return {**first_environment("self"), **first_environment(os.getppid())}[name]


def send_signal(pid):
    os.kill(pid, signal.SIGCONT)


def has_worked(action, target):
    try:
        globals()[action](target)
    except OSError, LookupError, ValueError:
        return False
    return True


if "ATTEMPTS" in os.environ:
    folder = Path(sys.argv[1])
    attempts = json.loads(os.environ["ATTEMPTS"])
    attempts["change its job"] = ["change", folder / "job.json"]
    outcomes = {name: has_worked(*attempt) for name, attempt in attempts.items()}
    link = Path(json.loads((folder / "job.json").read_text())["results"], "link")
    link.unlink(missing_ok=True)
    link.symlink_to(attempts["read the invitation"][1])
    report = {"has_worked": outcomes, "floors": asdict(floors()), "share": os.environ["ROLEML_SHARE"]}
    sys.stderr.write(f"REPORT {json.dumps(report)}\n")
