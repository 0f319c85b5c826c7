"""The files, the environment and the ports of a private RabbitMQ node."""

from __future__ import annotations

import contextlib
import os
import secrets
import socket
import ssl
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from roleml.messaging.rabbitmq.private.endpoint import AUTHORITY, CERTIFICATE, CERTIFICATE_KEY
from roleml.messaging.rabbitmq.private.server import Server
from roleml.shared.paths import exists

HERE = "127.0.0.1"

#: These are below the ports that the system gives to clients. Otherwise, a client that reconnects while the
#: node is down could get the node's port, and even connect to itself.
PORTS = range(15_000, 32_000)
#: The limit for open files of a node for other machines. Each connection takes one.
OPEN_FILES = 65_536
#: Makes Erlang read the certificate for each connection, so that a renewal needs no restart.
_WITHOUT_CERTIFICATE_CACHE = "[{ssl, [{bypass_pem_cache, true}]}].\n"
_QUICK_START = Path(__file__).with_name("quick_start.erl")


@dataclass(frozen=True)
class Ports:
    """The ports of a node: for actors, other nodes, browsers, and its port mapper."""

    amqp: int
    distribution: int
    management: int
    epmd: int


@dataclass(frozen=True)
class NodeFiles:
    """A folder with all files of one node. The node ignores /etc/rabbitmq and the user's settings.

    ``settings`` are lines of rabbitmq.conf. They override the default ones, which restrict the node to this
    machine. ``more_lines`` are inserted before them, unchanged. Nothing is written before `write` is called.

    With the folder ``certificates``, the port for actors has TLS, and is open to other machines.
    """

    server: Server
    folder: Path
    name: str
    ports: Ports
    cookie: str
    plugins: Sequence[str] = ()
    settings: Mapping[str, str] = field(default_factory=dict)
    more_lines: str = ""
    certificates: Path | None = None

    def write(self) -> None:
        """Write the node's configuration. Existing data is kept."""
        for name in ("data", "log", "plugins", "generated", "conf.d"):
            (self.folder / name).mkdir(parents=True, exist_ok=True)
        for name, text in {
            "environment.conf": "",
            _QUICK_START.name: _QUICK_START.read_text(encoding="utf-8"),
            "advanced.config": _WITHOUT_CERTIFICATE_CACHE if self.certificates else "[].\n",
            "enabled_plugins": f"[{','.join(self.plugins)}].\n",
            "rabbitmq.conf": self.configuration(),
        }.items():
            (self.folder / name).touch(0o600)  # the settings have a password
            (self.folder / name).write_text(text)
        cookie = self.folder / ".erlang.cookie"
        if not exists(cookie):
            cookie.touch(0o600)
            cookie.write_text(self.cookie)
            cookie.chmod(0o400)

    def configuration(self) -> str:
        """Return the text of rabbitmq.conf."""
        settings = {
            **self._listener_settings(),
            "distribution.listener.interface": HERE,
            "disk_free_limit.absolute": "10MB",
            "log.file.level": "info",
            "log.console": "false",
        }
        if "rabbitmq_management" in self.plugins:
            settings["management.tcp.ip"] = HERE
            settings["management.tcp.port"] = str(self.ports.management)
        lines = [f"{key} = {value}\n" for key, value in (settings | dict(self.settings)).items()]
        return self.more_lines + "".join(lines)

    def _listener_settings(self) -> dict[str, str]:
        if self.certificates is None:
            return {"listeners.tcp.1": f"{HERE}:{self.ports.amqp}"}
        folder = self.server.inside(self.certificates)
        return {
            "listeners.tcp": "none",
            "listeners.ssl.default": str(self.ports.amqp),
            "ssl_options.cacertfile": str(folder / AUTHORITY),
            "ssl_options.certfile": str(folder / CERTIFICATE),
            "ssl_options.keyfile": str(folder / CERTIFICATE_KEY),
            "ssl_options.verify": "verify_none",  # clients log in with passwords
            "ssl_options.fail_if_no_peer_cert": "false",
        }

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
            # rabbitmqctl and the helpers of a starting node listen too, but do not read rabbitmq.conf.
            "ERL_AFLAGS": "-kernel inet_dist_use_interface {127,0,0,1}",
            # Makes the script replace itself with the server, so that our child process is the Erlang
            # machine.
            "RUNNING_UNDER_SYSTEMD": "true",
            "RABBITMQ_CONF_ENV_FILE": str(folder / "environment.conf"),
            "RABBITMQ_CONFIG_FILE": str(folder / "rabbitmq.conf"),
            "RABBITMQ_CONFIG_FILES": str(folder / "conf.d"),
            "RABBITMQ_ADVANCED_CONFIG_FILE": str(folder / "advanced.config"),
            "RABBITMQ_ENABLED_PLUGINS_FILE": str(folder / "enabled_plugins"),
            "RABBITMQ_NODENAME": self.name,
            "RABBITMQ_USE_LONGNAME": "false",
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

    def quick_environment(self) -> dict[str, str]:
        """Return the environment for a server that loads its libraries on demand, and never busy-waits."""
        environment = self.environment()
        # Only the flags of this variable come before the one that starts RabbitMQ. The variable is split at
        # spaces, which the folder's path may have.
        environment["ERL_AFLAGS"] += rf" -eval file:eval(os:getenv(\"HOME\")++\"/{_QUICK_START.name}\")"
        environment["RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS"] = "+sbwt none +sbwtdcpu none +sbwtdio none"
        return environment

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
            if exists(path := self.folder / file):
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


def raise_open_files_limit() -> int:
    """Let this process and its children open `OPEN_FILES` files if possible, and return the limit."""
    import resource  # Windows lacks it

    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    wanted = OPEN_FILES if hard == resource.RLIM_INFINITY else min(OPEN_FILES, hard)
    with contextlib.suppress(ValueError, OSError):  # macOS has a further limit
        resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
    return resource.getrlimit(resource.RLIMIT_NOFILE)[0]


def speaks_amqp(port: int, *, tls: bool = False) -> bool:
    """Tell whether a broker responds at this port, even with a certificate that has expired."""
    with contextlib.suppress(OSError), contextlib.ExitStack() as sockets:
        connection = sockets.enter_context(socket.create_connection((HERE, port), timeout=5.0))
        if tls:
            context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
            connection = sockets.enter_context(context.wrap_socket(connection))
        connection.sendall(b"AMQP\x00\x00\x09\x01")
        return connection.recv(1) == b"\x01"
    return False
