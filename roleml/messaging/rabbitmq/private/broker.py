"""A private RabbitMQ on this machine. It is started from an installed server, and stopped by its pids."""

from __future__ import annotations

import contextlib
import hashlib
import json
import shlex
import shutil
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any
from urllib.parse import quote, urlencode

from roleml.messaging.rabbitmq.private.endpoint import AUTHORITY, Endpoint
from roleml.messaging.rabbitmq.private.node import (
    HERE,
    NodeFiles,
    Ports,
    free_ports,
    is_free,
    raise_open_files_limit,
    speaks_amqp,
)
from roleml.messaging.rabbitmq.private.server import Server
from roleml.shared.children import Child, Children
from roleml.shared.errors import RoleMLError
from roleml.shared.paths import exists
from roleml.shared.posix import require_posix
from roleml.shared.process_tree import is_running
from roleml.shared.replacing import replace_secret

__all__ = [
    "ADMIN",
    "MANAGEMENT_OFFSET",
    "BrokerNotUpError",
    "PrivateBroker",
    "Running",
    "is_running",
    "taken",
    "url_of",
]

ADMIN = "roleml"
"""The administrator of a private broker."""
MANAGEMENT_OFFSET = 10_000
"""The distance from the port for actors to the one for browsers, as in RabbitMQ's own defaults."""

START_TIMEOUT_S = 120.0
STOP_TIMEOUT_S = 30.0


class BrokerNotUpError(RoleMLError):
    """The broker did not start. The message ends with the broker's output."""

    code = "RML-L004"


class _NodeEndedError(BrokerNotUpError):
    """A node has ended by itself, so a second start cannot interrupt its recovery."""


@dataclass(frozen=True)
class Running:
    """A running broker, as recorded in its file ``broker.json``."""

    url: str
    management: str | None
    folder: str
    processes: Mapping[str, int]
    """The pids, by a part of their command lines, in the order in which they are stopped."""
    container: str | None = None

    @staticmethod
    def read(file: Path) -> Running | None:
        """Return the record, or None if the file is missing or empty, as after a crash of the machine."""
        text = file.read_text() if exists(file) else ""
        return Running(**json.loads(text)) if text else None

    def write(self, file: Path) -> None:
        file.touch(0o600)  # the URL contains the password
        file.write_text(json.dumps(asdict(self), indent=1))


@dataclass(frozen=True)
class PrivateBroker:
    """The nodes in one folder. Their data, logs and password are kept when they are stopped."""

    folder: Path

    @property
    def label(self) -> str:
        """The part of the node names that is unique to this folder."""
        return f"roleml-{hashlib.sha256(str(self.folder).encode()).hexdigest()[:8]}"

    @property
    def record(self) -> Path:
        return self.folder / "broker.json"

    def running(self) -> Running | None:
        """Return the broker if a node of it runs. Its port mapper outlives a crash, and does not count."""
        require_posix("the private broker")
        running = Running.read(self.record)
        nodes = [] if running is None else list(running.processes.items())[:-1]
        return running if any(is_running(pid, word) for word, pid in nodes) else None

    def silent_ports(self) -> list[int]:
        """Return the ports of those nodes of a running broker that have ended, or that do not answer."""
        from roleml.messaging.rabbitmq.url import BrokerURL  # imports pika

        running = self.running()
        if running is None:
            return []
        url = BrokerURL.parse(running.url)
        return [port for _, port in url.hosts if not speaks_amqp(port, tls=url.scheme == "amqps")]

    def has_private_data(self) -> bool:
        """Tell whether the folder has been used by a broker without TLS."""
        return exists(self.folder / "password") and not exists(self.folder / AUTHORITY)

    def tls_url(self, endpoint: Endpoint) -> str:
        """Return the administrator's URL of a broker for other machines. It works only on this machine."""
        options = urlencode(
            {"cafile": self.folder / AUTHORITY, "server_name": endpoint.host}, quote_via=quote
        )
        return f"amqps://{ADMIN}:{quote(self.password(), safe='')}@{HERE}:{endpoint.port}?{options}"

    def tls_node(self, server: Server, endpoint: Endpoint, configuration: str) -> NodeFiles:
        """Return the only node of a broker for other machines."""
        (node,) = self._nodes(server, [endpoint.port], ["rabbitmq_management"], configuration, None)
        return replace(
            node,
            # The data belong to a node's name. With a fixed name, the folder can move to another path.
            name="roleml-hub@localhost",
            settings={**node.settings, f"loopback_users.{ADMIN}": "true"},
            certificates=self.folder,
        )

    def password(self) -> str:
        """Return the administrator's password, which is created on the first call."""
        from roleml.messaging.rabbitmq.admin.permissions import new_password

        file = self.folder / "password"
        if not exists(file):
            self.folder.mkdir(parents=True, exist_ok=True, mode=0o700)
            replace_secret(file, new_password().encode())
        return file.read_text().strip()

    def start(
        self,
        server: Server,
        ports: Sequence[int],
        *,
        plugins: Sequence[str] = (),
        configuration: str = "",
        definitions: Mapping[str, Any] | None = None,
    ) -> Running:
        """Start a node for each port, and return when they accept connections. Several nodes form a cluster.

        ``configuration`` is text for rabbitmq.conf. ``definitions`` are loaded at each start, together with
        the administrator.

        Raises:
            BrokerNotUpError: a node took longer than two minutes, or ended both in the quick start and in
                the usual one. All nodes were stopped.
        """
        url = url_of(self.password(), ports, _vhosts(definitions or {})[0]["name"])
        return self._start_nodes(server, self._nodes(server, ports, plugins, configuration, definitions), url)

    def start_with_tls(self, server: Server, endpoint: Endpoint, configuration: str = "") -> Running:
        """Start a node for other machines, whose certificate is in the folder. Raises as `start`."""
        raise_open_files_limit()
        node = self.tls_node(server, endpoint, configuration)
        return self._start_nodes(server, [node], self.tls_url(endpoint))

    def _start_nodes(self, server: Server, nodes: Sequence[NodeFiles], url: str) -> Running:
        if self.running() is None:
            self.stop()  # the port mapper of a broker that has crashed
        self.folder.chmod(0o700)
        for node in nodes:
            node.write()
            _write_rabbitmqctl(node)
        try:
            return self._launch(server, nodes, url, NodeFiles.quick_environment)
        except _NodeEndedError:  # the quick start may not suit this release of RabbitMQ, or a plugin
            for node in nodes:
                (node.folder / "output").replace(node.folder / "quick-start-output")
            return self._launch(server, nodes, url, NodeFiles.environment)

    def _launch(
        self,
        server: Server,
        nodes: Sequence[NodeFiles],
        url: str,
        environment_of: Callable[[NodeFiles], Mapping[str, str]],
    ) -> Running:
        """Start the processes of nodes whose files are written, and record them. Raises as `start`."""
        children = Children()
        with contextlib.ExitStack() as unless_recorded:  # without the record, nobody could stop them
            unless_recorded.callback(children.stop)
            epmd = _spawn(children, nodes[0], nodes[0].epmd_command(), nodes[0].environment(), "epmd")
            command = server.command("rabbitmq-server")
            others = [_spawn(children, node, command, environment_of(node)) for node in nodes]
            _wait_until_up(children, nodes, others)
            pids = {
                f"-home {server.inside(node.folder)} ": process.pid
                for node, process in zip(nodes, others, strict=True)
            }
            pids[f"-port {nodes[0].ports.epmd}"] = epmd.pid
            management = None
            if "rabbitmq_management" in nodes[0].plugins:
                management = f"http://{HERE}:{nodes[0].ports.management}"
            running = Running(url, management, str(self.folder), pids)
            running.write(self.record)
            unless_recorded.pop_all()
        return running

    def stop(self) -> bool:
        """Stop the processes gracefully, and keep the data. Return whether a node was running."""
        require_posix("the private broker")
        running, was_running = Running.read(self.record), self.running() is not None
        if running is None or not running.processes:
            return False
        *nodes, epmd = running.processes.items()
        children = Children()
        for processes in (nodes, [epmd]):
            for word, pid in processes:
                children.adopt(pid, word)
            children.stop(STOP_TIMEOUT_S)
        self.record.unlink()
        return was_running

    def delete(self) -> None:
        """Remove the folder of a stopped broker. Other folders are not removed."""
        if exists(self.folder / "password"):
            shutil.rmtree(self.folder)

    def _nodes(
        self,
        server: Server,
        ports: Sequence[int],
        plugins: Sequence[str],
        configuration: str,
        definitions: Mapping[str, Any] | None,
    ) -> list[NodeFiles]:
        names = [f"{self.label}-{number}@localhost" for number in range(1, len(ports) + 1)]
        settings = {"default_user": ADMIN, "default_pass": self.password()}
        if definitions is not None:
            file = self.folder / "definitions.json"
            file.touch(0o600)
            file.write_text(json.dumps(_with_admin(definitions, self.password()), indent=1))
            settings = {"load_definitions": str(server.inside(file))}
        if len(names) > 1:
            settings["cluster_formation.peer_discovery_backend"] = "classic_config"
            for number, name in enumerate(names, 1):
                settings[f"cluster_formation.classic_config.nodes.{number}"] = name
        epmd, *distribution = free_ports(1 + len(names))
        return [
            NodeFiles(
                server,
                self.folder / f"node{number}",
                name,
                Ports(port, distribution[number - 1], port + MANAGEMENT_OFFSET, epmd),
                cookie=hashlib.sha256(self.password().encode()).hexdigest(),
                plugins=plugins,
                settings=settings,
                more_lines=configuration,
            )
            for number, (name, port) in enumerate(zip(names, ports, strict=True), 1)
        ]


def url_of(password: str, ports: Sequence[int], vhost: str = "/") -> str:
    """Return the broker URL for actors."""
    hosts = ",".join(f"{HERE}:{port}" for port in ports)
    path = "" if vhost == "/" else f"/{quote(vhost, safe='')}"
    return f"amqp://{ADMIN}:{quote(password, safe='')}@{hosts}{path}"


def taken(ports: Sequence[int], management: bool) -> list[int]:
    """Return those of the ports that are in use, including the ones for browsers."""
    wanted = [*ports, *(port + MANAGEMENT_OFFSET for port in ports if management)]
    return [port for port in wanted if not is_free(port)]


def _with_admin(definitions: Mapping[str, Any], password: str) -> dict[str, Any]:
    from roleml.messaging.rabbitmq.admin.permissions import password_hash

    user = {
        "name": ADMIN,
        "password_hash": password_hash(password),
        "hashing_algorithm": "rabbit_password_hashing_sha256",
        "tags": ["administrator"],
    }
    vhosts = _vhosts(definitions)
    rights = [
        {"user": ADMIN, "vhost": vhost["name"], "configure": ".*", "write": ".*", "read": ".*"}
        for vhost in vhosts
    ]
    return {
        **definitions,
        "vhosts": vhosts,
        "users": [*definitions.get("users", ()), user],
        "permissions": [*definitions.get("permissions", ()), *rights],
    }


def _vhosts(definitions: Mapping[str, Any]) -> list[dict[str, Any]]:
    return definitions.get("vhosts") or [{"name": "/"}]


def _write_rabbitmqctl(node: NodeFiles) -> None:
    """Write a program to the node's folder that calls rabbitmqctl for this node, for any user and folder."""
    environment = [f"{name}={value}" for name, value in node.environment().items()]
    file = node.folder / "rabbitmqctl"
    file.write_text(
        "#!/bin/sh\n"
        + shlex.join(["exec", "env", *environment, *node.server.command("rabbitmqctl")])
        + ' "$@"\n'
    )
    file.chmod(0o700)


def _spawn(
    children: Children,
    node: NodeFiles,
    command: list[str],
    environment: Mapping[str, str],
    output_name: str = "output",
) -> Child:
    try:
        return children.run(
            node.name, command, output=node.folder / output_name, environment=environment, folder="/"
        )
    except ChildProcessError as error:
        raise BrokerNotUpError(str(error)) from error


def _wait_until_up(children: Children, nodes: Sequence[NodeFiles], processes: Sequence[Child]) -> None:
    starting = list(nodes)

    def all_up() -> bool:
        for node, process in zip(nodes, processes, strict=True):
            if (code := process.exit_code) is not None:
                raise _NodeEndedError(f"{node.name} ended with {code} while starting\n{_why(node)}")
        starting[:] = [
            node for node in starting if not speaks_amqp(node.ports.amqp, tls=bool(node.certificates))
        ]
        return not starting

    if not children.wait_for(all_up, START_TIMEOUT_S):
        late = starting[0]
        raise BrokerNotUpError(f"{late.name} did not become ready within {START_TIMEOUT_S:g} s\n{_why(late)}")


def _why(node: NodeFiles) -> str:
    """Return the first errors of a node. The crash reports that follow only repeat them."""
    complaints = [
        text.strip()
        for line in (node.folder / "output").read_text(errors="replace").splitlines()
        if (text := line.partition("[error] ")[2].partition("> ")[2]).strip()
    ]
    shown = "\n".join(complaints[:10]) or node.said(30)
    return f"{shown}\nsee its output and log in {node.folder}"
