"""`roleml broker up` and `down`: start and stop a RabbitMQ that only this machine can reach."""

from __future__ import annotations

import argparse
import json
import os
import sys
from pathlib import Path
from typing import Any

from roleml.cli.command import at_least
from roleml.messaging.rabbitmq.private.broker import (
    ADMIN,
    MANAGEMENT_OFFSET,
    BrokerNotUpError,
    PrivateBroker,
    Running,
    taken,
)
from roleml.messaging.rabbitmq.private.container import IMAGE, ContainerBroker
from roleml.messaging.rabbitmq.private.server import Server
from roleml.shared.posix import require_posix
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError

DEFAULT_PORT = 5672

UP = f"""\
Start a private RabbitMQ that only this machine can reach, and print its URL. It continues to run after this
command. It uses an installed rabbitmq-server, under your user and separate from the system's service, or else
a container of {IMAGE}. Data, log and password are in a folder that only you can read, and are used again at
the next start. If the broker runs already, nothing changes. If it has crashed, it starts again."""

DOWN = """\
Stop the RabbitMQ that `roleml broker up` has started. Its data is kept for the next start, unless you add
--delete."""


def register(actions: Any) -> None:
    """Add `up` and `down` to the actions of `roleml broker`."""
    parser = actions.add_parser("up", help="start a private RabbitMQ", description=UP)
    add = parser.add_argument
    add(
        "--port",
        type=at_least(1),
        default=DEFAULT_PORT,
        metavar="N",
        help="port for actors (default: %(default)s)",
    )
    add("--management", action="store_true",
        help=f"enable the management pages, at the port plus {MANAGEMENT_OFFSET}")  # fmt: skip
    add("--nodes", type=at_least(1), default=1, metavar="N",
        help="number of cluster nodes, at this port and the next ones (default: %(default)s)")  # fmt: skip
    add("--config", type=Path, metavar="FILE", help="file with settings, such as brokers/rabbitmq.conf")
    add("--definitions", type=Path, metavar="FILE",
        help="definitions file to load, such as brokers/definitions.json")  # fmt: skip
    add(
        "--server",
        type=Path,
        metavar="FOLDER",
        help="folder of an unpacked RabbitMQ to use instead of the installed one",
    )
    add("--docker", action="store_true", help="use a container, even if RabbitMQ is installed")
    add("--shell", action="store_true",
        help='print the command that sets ROLEML_BROKER, for eval "$(roleml broker up --shell)"')  # fmt: skip
    add("--image", default=IMAGE, help="image of the container (default: %(default)s)")
    _common(parser)
    parser.set_defaults(run=up)
    parser = actions.add_parser("down", help="stop it", description=DOWN)
    parser.add_argument("--delete", action="store_true", help="also delete all its data")
    _common(parser)
    parser.set_defaults(run=down)


def _common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--folder",
        type=Path,
        metavar="FOLDER",
        help="folder for its data; one broker can run per folder (default: roleml/broker in XDG_DATA_HOME "
        "or in ~/.local/share)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of text")


def folder_of(arguments: argparse.Namespace) -> Path:
    """Return the chosen folder, or that of this user, so that `down` finds the broker from any folder."""
    if arguments.folder is not None:
        return Path(arguments.folder).resolve()
    try:
        home = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share"
    except RuntimeError as error:
        raise CommandError(
            "this user has no home folder: name a folder with --folder, or set HOME"
        ) from error
    return Path(home, "roleml", "broker").resolve()


def up(arguments: argparse.Namespace) -> int:
    """Start the broker, unless it is running, and show its URL."""
    require_posix("the private broker")
    broker = PrivateBroker(folder_of(arguments))
    running = broker.running() or ContainerBroker(broker).running()
    if silent := broker.silent_ports():
        print(
            f"roleml broker up: the broker in {broker.folder} runs, but no node answers at port "
            f"{', '.join(map(str, silent))}. Stop it with 'roleml broker down{folder_option(arguments)}', "
            "and start it again; its data is kept",
            file=sys.stderr,
        )
        return 1
    if running is not None:
        show(arguments, running, "is running already")
        return 0
    ports = list(range(arguments.port, arguments.port + arguments.nodes))
    server = None if arguments.docker else choose_server(arguments.server)
    if occupied := taken(ports, arguments.management or server is None):
        raise CommandError(
            f"port {occupied[0]} is in use, perhaps by another RabbitMQ: choose one with --port, "
            f"such as --port {arguments.port + 1000}"
        )
    try:
        if server is not None:
            running = broker.start(
                server,
                ports,
                plugins=["rabbitmq_management"] if arguments.management else [],
                configuration=read(arguments.config),
                definitions=read_definitions(arguments.definitions),
            )
        else:
            running = start_container(arguments, broker)
    except BrokerNotUpError as error:
        print(f"roleml broker up: {error}", file=sys.stderr)
        return 1
    show(arguments, running, "is up")
    return 0


def choose_server(folder: Path | None) -> Server | None:
    """Return the server in the folder; without a folder, the installed one, or None."""
    if folder is None:
        return Server.installed()
    try:
        return Server.at(folder)
    except FileNotFoundError as error:
        raise CommandError(f"--server: {error}") from error


def start_container(arguments: argparse.Namespace, broker: PrivateBroker) -> Running:
    container = ContainerBroker(broker)
    if not container.possible():
        raise CommandError(
            "neither RabbitMQ nor Docker is available. Install RabbitMQ: 'apt-get install "
            "rabbitmq-server' on Debian and Ubuntu, 'brew install rabbitmq' on macOS; for other "
            "systems, see https://www.rabbitmq.com/docs/download"
        )
    if arguments.nodes > 1 or arguments.config or arguments.definitions:
        raise CommandError("--nodes, --config and --definitions need an installed RabbitMQ, not a container")
    return container.start(arguments.port, arguments.image)


def down(arguments: argparse.Namespace) -> int:
    """Stop the broker. It is not an error if there is none."""
    broker = PrivateBroker(folder_of(arguments))
    container = ContainerBroker(broker)
    stopped = broker.stop() or container.stop()
    if arguments.delete:
        container.delete()
        broker.delete()
    if arguments.json:
        print(json.dumps({"stopped": stopped, "folder": str(broker.folder), "deleted": arguments.delete}))
    elif stopped:
        kept = "deleted its data" if arguments.delete else f"kept its data in {broker.folder}"
        print(f"stopped; {kept}")
    else:
        print(f"no broker runs in {broker.folder}")
    return 0


def show(arguments: argparse.Namespace, running: Running, how: str) -> None:
    """Print how to reach the broker, as text or as JSON."""
    if arguments.json:
        shown = {"url": running.url, "management": running.management, "folder": running.folder}
        print(json.dumps({**shown, "pids": list(running.processes.values()), "container": running.container}))
        return
    export = f"export ROLEML_BROKER='{running.url}'"
    if arguments.shell:
        print(export)
        lines = [f"RabbitMQ {how}, and ROLEML_BROKER says where"]
    else:
        lines = [f"RabbitMQ {how}, for programs on this machine:\n\n  {export}\n"]
    if running.management is not None:
        password = PrivateBroker(Path(running.folder)).password()
        lines.append(f"management: {running.management}, user {ADMIN}, password {password}")
    lines.append(f"stop it:    roleml broker down{folder_option(arguments)}")
    print("\n".join(lines), file=sys.stderr if arguments.shell else sys.stdout)


def folder_option(arguments: argparse.Namespace) -> str:
    return "" if arguments.folder is None else f" --folder {arguments.folder}"


def read(file: Path | None) -> str:
    if file is None:
        return ""
    try:
        return read_text(file).rstrip("\n") + "\n"
    except OSError as error:
        raise CommandError(f"cannot read {file}: {error.strerror}") from error
    except ValueError as error:
        raise CommandError(str(error)) from error


def read_definitions(file: Path | None) -> dict[str, Any] | None:
    """Return the definitions in a file. Raises CommandError if it has none."""
    if file is None:
        return None
    try:
        definitions = json.loads(read(file))
    except ValueError as error:
        raise CommandError(f"{file} is not valid JSON: {error}") from error
    if not isinstance(definitions, dict):
        raise CommandError(f"{file} must contain a mapping of vhosts, policies and other definitions")
    return definitions
