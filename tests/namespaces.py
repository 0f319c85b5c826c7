"""Machines for tests: Linux network namespaces on one bridge, without a route to any real network."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from roleml.shared.process_tree import is_running
from tests.programs import ROOT

HUB_NAME = "hub.example.org"
#: A command after these words has an ordinary user id, and no capabilities.
WITHOUT_ROOT = ["unshare", "--user", "--map-user=1000", "--map-group=1000"]


class Machine:
    """A network namespace, which the process `pid` holds, and the home folder of its user."""

    def __init__(self, pid: int, home: Path, terminals: ExitStack) -> None:
        self.pid = pid
        self.home = home
        self.enter = ["nsenter", f"--target={pid}", "--user", "--mount", "--net", "--preserve-credentials"]
        self._terminals = terminals
        home.mkdir()

    def configure(self, script: str) -> None:
        """Run commands as the administrator of the namespace."""
        subprocess.run([*self.enter, "sh", "-ec", script], check=True)

    def start(self, command: str, output: int | None = None) -> subprocess.Popen[str]:
        """Start a command of the user. By default, pytest captures its output."""
        path = f"{Path(sys.executable).parent}:{os.environ['PATH']}"
        own = {"HOME": str(self.home), "XDG_DATA_HOME": "", "PATH": path, "PYTHONPATH": str(ROOT)}
        process = subprocess.Popen(
            [*self.enter, *WITHOUT_ROOT, "sh", "-ec", f"cd; exec {command}"],
            env=os.environ | own,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self._terminals.enter_context(process)
        self._terminals.callback(process.terminate)
        return process

    def run(self, command: str, code: int = 0) -> str:
        """Run a command of the user, which must end with this exit code. Return its output."""
        process = self.start(command, subprocess.PIPE)
        text, _ = process.communicate()
        assert process.returncode == code, text
        return text

    def listening_sockets(self) -> list[tuple[str, int]]:
        """Return the address and port of each TCP socket that listens on this machine.

        UDP is left out, since a starting RabbitMQ has such a socket for some seconds, on a random port.
        """
        places = [line.split()[3].rpartition(":") for line in self.run("ss -Hltn").splitlines()]
        return [(address, int(port)) for address, _, port in places]


class Network(ExitStack):
    """A machine `hub`, which all machines know as `HUB_NAME`, and further ones. Tests need `cold_starts`."""

    def __init__(self, folder: Path) -> None:
        super().__init__()
        self._folder = folder
        self._count = 0

    def add_hub(self) -> Machine:
        self._hub = self._add("hub", ["unshare", "--user", "--map-root-user", "--mount", "--net"])
        hosts = self._folder / "hosts"
        hosts.write_text(f"127.0.0.1 localhost {os.uname().nodename}\n192.0.2.1 {HUB_NAME}\n")
        self._hub.configure(
            f"mount --bind '{hosts}' /etc/hosts; ip link add lan type bridge;"
            "ip address add 192.0.2.1/24 dev lan; ip link set lan address 02:00:00:00:00:01 up"
        )
        return self._hub

    def add_site(self, name: str) -> Machine:
        site = self._add(name, [*self._hub.enter, "unshare", "--net"])
        self._hub.configure(
            f"ip link add {name} type veth peer name eth0 netns {site.pid}; ip link set {name} master lan up"
        )
        site.configure(f"ip address add 192.0.2.{self._count}/24 dev eth0; ip link set eth0 up")
        return site

    def _add(self, name: str, unshare: Sequence[str]) -> Machine:
        command = [*unshare, "sh", "-ec", "ip link set lo up; echo; exec cat"]
        holder = self.enter_context(subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        assert holder.stdout is not None
        assert holder.stdout.readline(), "this test needs iproute2 and user namespaces: see CONTRIBUTING.md"
        self._count += 1
        machine = Machine(holder.pid, self._folder / name, self)
        self.callback(_end_brokers, machine.home)
        return machine


def _end_brokers(home: Path) -> None:
    """Kill the brokers that a machine's user has started, which is faster than to stop them."""
    for file in home.glob(".local/share/roleml/*/broker.json"):
        for word, pid in json.loads(file.read_text())["processes"].items():
            with suppress(ProcessLookupError):
                if is_running(pid, word):
                    os.kill(pid, signal.SIGKILL)
