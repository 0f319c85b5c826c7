"""The files, the environment and the ports of a private RabbitMQ node."""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from roleml.messaging.rabbitmq.private.server import Server

HERE = "127.0.0.1"

#: These are below the ports that the system gives to clients. Otherwise, a client that reconnects while the
#: node is down could get the node's port, and even connect to itself.
PORTS = range(15_000, 32_000)


@dataclass(frozen=True)
class Ports:
    """The ports of a node, on this machine only: for actors, other nodes, browsers, and its port mapper."""

    amqp: int
    distribution: int
    management: int
    epmd: int


@dataclass(frozen=True)
class NodeFiles:
    """A folder with all files of one node. The node ignores /etc/rabbitmq and the user's settings.

    ``settings`` are lines of rabbitmq.conf. They override the default ones, which restrict the node to this
    machine. ``more_lines`` are inserted before them, unchanged. Nothing is written before `write` is called.
    """

    server: Server
    folder: Path
    name: str
    ports: Ports
    cookie: str
    plugins: Sequence[str] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    more_lines: str = ""

    def write(self) -> None:
        """Write the node's configuration. Existing data is kept."""
        for name in ("data", "log", "plugins", "generated"):
            (self.folder / name).mkdir(parents=True, exist_ok=True)
        for name, text in {
            "environment.conf": "",
            "advanced.config": "[].\n",
            "enabled_plugins": f"[{','.join(self.plugins)}].\n",
            "rabbitmq.conf": self.configuration(),
        }.items():
            (self.folder / name).write_text(text)
        cookie = self.folder / ".erlang.cookie"
        if not cookie.exists():
            cookie.touch(0o600)
            cookie.write_text(self.cookie)
            cookie.chmod(0o400)

    def configuration(self) -> str:
        """Return the text of rabbitmq.conf."""
        settings = {
            "listeners.tcp.1": f"{HERE}:{self.ports.amqp}",
            "disk_free_limit.absolute": "10MB",
            "log.file.level": "info",
            "log.console": "false",
        }
        if "rabbitmq_management" in self.plugins:
            settings["management.tcp.ip"] = HERE
            settings["management.tcp.port"] = str(self.ports.management)
        lines = [f"{key} = {value}\n" for key, value in (settings | dict(self.settings)).items()]
        return self.more_lines + "".join(lines)

    def environment(self) -> dict[str, str]:
        """Return the complete environment for the programs of the node."""
        folder = self.server.inside(self.folder)
        return {
            "PATH": f"{os.environ.get('PATH', '')}:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin",
            "HOME": str(folder),
            "LANG": "C.UTF-8",
            "ERL_CRASH_DUMP_BYTES": "0",
            "ERL_EPMD_PORT": str(self.ports.epmd),
            "ERL_EPMD_ADDRESS": HERE,
            # Makes the script replace itself with the server, so that our child process is the Erlang
            # machine.
            "RUNNING_UNDER_SYSTEMD": "true",
            "RABBITMQ_CONF_ENV_FILE": str(folder / "environment.conf"),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_USE_LONGNAME": "false",
            "RABBITMQ_NODE_IP_ADDRESS": HERE,
            "RABBITMQ_NODE_PORT": str(self.ports.amqp),
            "RABBITMQ_DIST_PORT": str(self.ports.distribution),
            "RABBITMQ_CTL_DIST_PORT_MIN": str(PORTS.start),
            "RABBITMQ_CTL_DIST_PORT_MAX": str(PORTS.stop),
            "RABBITMQ_BASE": str(folder),
            "RABBITMQ_MNESIA_BASE": str(folder / "data"),
            "RABBITMQ_MNESIA_DIR": str(folder / "data/node"),
            "RABBITMQ_FEATURE_FLAGS_FILE": str(folder / "data/feature_flags"),
            "RABBITMQ_LOG_BASE": str(folder / "log"),
            "RABBITMQ_LOGS": str(folder / "log/node.log"),
            "RABBITMQ_PID_FILE": str(folder / "pid"),
            "RABBITMQ_PLUGINS_EXPAND_DIR": str(folder / "plugins"),
            "RABBITMQ_GENERATED_CONFIG_DIR": str(folder / "generated"),
        }

    def epmd_command(self) -> list[str]:
        """Return the command for Erlang's port mapper in the foreground.

        Otherwise, Erlang starts it as a daemon, which continues after the node has stopped.
        """
        program = self.server.command("/usr/bin/epmd") if self.server.root else ["epmd"]
        return [*program, "-port", str(self.ports.epmd), "-address", HERE]

    def said(self, lines: int = 100) -> str:
        """Return the last lines of the node's output, which is in the file ``output``, and of its log."""
        parts = []
        for file in ("output", "log/node.log"):
            if (path := self.folder / file).exists():
                parts += [f"--- {file}", *path.read_text(errors="replace").splitlines()[-lines:]]
        return "\n".join(parts)


def free_ports(count: int) -> list[int]:
    """Return ports that are currently unused."""
    ports: list[int] = []
    while len(ports) < count:
        port = secrets.choice(PORTS)  # with `random`, programs with the same seed would get the same ports
        if is_free(port) and port not in ports:
            ports.append(port)
    return ports


def is_free(port: int) -> bool:
    """Tell whether a node could listen at this port."""
    with contextlib.suppress(OSError), socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # as Erlang does
        probe.bind((HERE, port))
        return True
    return False


def speaks_amqp(port: int) -> bool:
    """Tell whether a broker responds at this port."""
    with contextlib.suppress(OSError), socket.create_connection((HERE, port), timeout=5.0) as connection:
        connection.sendall(b"AMQP\x00\x00\x09\x01")
        return connection.recv(1) == b"\x01"
    return False
