"""`roleml broker up` and `down`: start and stop a RabbitMQ for this machine, or for a study's sites."""

from __future__ import annotations

import argparse
import json
import os
import sys
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

from roleml.cli.broker.hosted import (
    TLS_PORT,
    chosen_endpoint,
    down_command,
    endpoint_lines,
    parse_host,
    renew_certificate,
)
from roleml.cli.broker.old_data import old_data_advice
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
from roleml.messaging.rabbitmq.private.endpoint import Endpoint
from roleml.messaging.rabbitmq.private.server import Server
from roleml.shared.posix import require_posix
from roleml.shared.printable import strict_json
from roleml.shared.text_files import read_text
from roleml.shared.usage import CommandError

DEFAULT_PORT = 5672
HIGHEST_PORT = 65535
#: The interval at which --foreground checks that the broker still runs.
WATCH_S = 2.0

UP = f"""\
Start a private RabbitMQ that only this machine can reach, and print its URL. It continues to run after this
command. It uses an installed rabbitmq-server, under your user and separate from the system's service, or else
a container of {IMAGE}. Data, log and password are in a folder that only you can read, and are used again at
the next start. If the broker is already running, nothing changes. If it has crashed, it starts again.

With --host, start a separate broker for a hub and its sites, which `roleml hub init` then uses. Other
machines can reach only its port for AMQP over TLS, and its administrator can log in only from this machine.
Repeat the command to renew the certificate: the broker keeps running, and the invitations stay valid."""

DOWN = """\
Stop the RabbitMQ that `roleml broker up` started. Its data is kept for the next start, unless you add
--delete."""


def register(actions: Any) -> None:
    """Add `up` and `down` to the actions of `roleml broker`."""
    parser = actions.add_parser("up", help="start a RabbitMQ, private or for sites", description=UP)
    add = parser.add_argument
    add("--host", type=parse_host, metavar="NAME",
        help="name or address under which to serve other machines, with TLS")  # fmt: skip
    add("--port", type=at_least(1), metavar="N",
        help=f"port for actors (default: {DEFAULT_PORT}; with --host, as before or {TLS_PORT})")  # fmt: skip
    add("--management", action="store_true",
        help=f"enable the management UI, at the port plus {MANAGEMENT_OFFSET}")  # fmt: skip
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
    add("--image", help=f"image of the container (default: {IMAGE}; with --host, the last one)")
    add("--foreground", action="store_true", help="keep running, and stop the broker at Ctrl-C or SIGTERM")
    add("--systemd", action="store_true", help="start nothing, and print a systemd unit for this command")
    _common(parser)
    parser.set_defaults(run=up)
    parser = actions.add_parser("down", help="stop it", description=DOWN)
    parser.add_argument("--delete", action="store_true", help="also delete all its data")
    parser.add_argument("--host", nargs="?", const=True, type=parse_host, metavar="NAME",
        help="stop the broker for other machines, and not the private one")  # fmt: skip
    _common(parser)
    parser.set_defaults(run=down)


def _common(parser: argparse.ArgumentParser) -> None:
    parser.add_argument(
        "--folder",
        type=Path,
        metavar="FOLDER",
        help="folder for its data; one broker can run per folder (default: roleml/broker in XDG_DATA_HOME "
        "or in ~/.local/share; with --host, roleml/hub-broker)",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object instead of text")


def folder_of(arguments: argparse.Namespace) -> Path:
    """Return the chosen folder, or that of this user, so that `down` finds the broker from any folder."""
    if arguments.folder is not None:
        return Path(arguments.folder).resolve()
    return default_folder(for_sites=bool(arguments.host))


def default_folder(*, for_sites: bool) -> Path:
    """Return this user's folder for the broker of --host, or for the private one."""
    try:
        home = os.environ.get("XDG_DATA_HOME") or Path.home() / ".local" / "share"
    except RuntimeError as error:
        raise CommandError(
            "this user has no home folder: name a folder with --folder, or set HOME"
        ) from error
    return Path(home, "roleml", "hub-broker" if for_sites else "broker").resolve()


def up(arguments: argparse.Namespace) -> int:
    """Start the broker, unless it is running, and show its URL."""
    require_posix("the private broker")
    broker = PrivateBroker(folder_of(arguments))
    running = running_broker(broker)
    endpoint = chosen_endpoint(arguments, broker.folder, is_running=running is not None)
    if arguments.systemd:
        return _print_unit(arguments, broker.folder)
    valid_until = endpoint and renew_certificate(broker, endpoint)
    how = "is up" if running is None else "is already running"
    try:
        if silent := broker.silent_ports():
            raise BrokerNotUpError(
                f"the broker in {broker.folder} runs, but no node answers at port "
                f"{', '.join(map(str, silent))}. Stop it with '{down_command(arguments)}', "
                "and start it again; its data is kept"
            )
        if endpoint is None:
            running = running or _start_private(arguments, broker)
        elif running is None:
            running = _start_for_sites(arguments, broker, endpoint)
        else:
            endpoint.write(broker.folder)
    except BrokerNotUpError as error:
        advice = old_data_advice(
            str(error),
            broker.folder,
            down_command(arguments),
            for_sites=endpoint is not None,
            is_default=arguments.folder is None,
        )
        print(f"roleml broker up: {advice or error}", file=sys.stderr)
        return 1
    if endpoint and valid_until and not arguments.json:
        print(f"RabbitMQ {how}, for other machines at amqps://{endpoint}\n")
        print(*endpoint_lines(arguments, running, endpoint, valid_until), sep="\n")
    else:
        show(arguments, running, how)
    return _stay_in_foreground(broker) if arguments.foreground else 0


def running_broker(broker: PrivateBroker) -> Running | None:
    """Return the record of a folder's broker if it runs, with or without a container."""
    return broker.running() or ContainerBroker(broker).running()


def _start_private(arguments: argparse.Namespace, broker: PrivateBroker) -> Running:
    port = arguments.port or DEFAULT_PORT
    ports = list(range(port, port + arguments.nodes))
    server = None if arguments.docker else choose_server(arguments.server)
    _require_free(ports, management=arguments.management or server is None)
    if server is None:
        return start_container(arguments, broker)
    return broker.start(
        server,
        ports,
        plugins=["rabbitmq_management"] if arguments.management else [],
        configuration=read(arguments.config),
        definitions=read_definitions(arguments.definitions),
    )


def _start_for_sites(arguments: argparse.Namespace, broker: PrivateBroker, endpoint: Endpoint) -> Running:
    """Start the broker of --host, and store its endpoint. By default, a container keeps its last image."""
    image = arguments.image or endpoint.image
    wants_container = arguments.docker or (image and arguments.server is None)
    server = None if wants_container else choose_server(arguments.server)
    _require_free([endpoint.port], management=True)
    if server is None:
        image = image or IMAGE
        running = _available_container(broker).start_with_tls(image, endpoint, read(arguments.config))
    else:
        image = None
        running = broker.start_with_tls(server, endpoint, read(arguments.config))
    replace(endpoint, image=image).write(broker.folder)
    return running


def _require_free(ports: list[int], *, management: bool) -> None:
    """Raise CommandError unless the broker can listen at these ports, and at those of its management."""
    highest = HIGHEST_PORT - MANAGEMENT_OFFSET if management else HIGHEST_PORT
    if ports[-1] > highest:
        raise CommandError(f"port {ports[-1]} is too high: choose one up to {highest} with --port")
    if occupied := taken(ports, management):
        reason = "or needs a privilege" if occupied[0] < 1024 else "perhaps by another RabbitMQ"
        raise CommandError(
            f"port {occupied[0]} is in use, {reason}: choose one with --port, "
            f"such as --port {ports[0] + 1000}"
        )


def _print_unit(arguments: argparse.Namespace, folder: Path) -> int:
    """Print a unit that repeats this command. It names the folder, since a service has no XDG_DATA_HOME."""
    from roleml.cli.systemd import unit

    if arguments.host is None:
        raise CommandError("--systemd is for a broker that serves other machines; add --host NAME")
    words = ["broker", "up", "--foreground", "--folder", str(folder)]
    for name in ("host", "port", "config", "server", "image"):
        if value := getattr(arguments, name):
            words += [f"--{name}", str(value)]
    if arguments.docker:
        words.append("--docker")
    # RabbitMQ and Erlang may be outside of systemd's own PATH, as those of conda-forge are.
    print(unit(words, [folder], further_variables=["PATH"]), end="")
    return 0


def _stay_in_foreground(broker: PrivateBroker) -> int:
    """Wait until the broker ends, which is a failure, or until a signal, which stops the broker."""
    from roleml.cli.observer import stop_signals

    try:
        with stop_signals():
            sys.stdout.flush()
            while running_broker(broker):
                time.sleep(WATCH_S)
    finally:
        if not broker.stop():
            ContainerBroker(broker).stop()
    print(f"roleml broker up: the broker has ended; its log is in {broker.folder}", file=sys.stderr)
    return 1


def choose_server(folder: Path | None) -> Server | None:
    """Return the server in the folder; without a folder, the installed one, or None."""
    if folder is None:
        return Server.installed()
    try:
        return Server.at(folder)
    except FileNotFoundError as error:
        raise CommandError(f"--server: {error}") from error


def _available_container(broker: PrivateBroker) -> ContainerBroker:
    container = ContainerBroker(broker)
    if not container.possible():
        raise CommandError(
            "neither RabbitMQ nor Docker is available. Install RabbitMQ: 'apt-get install "
            "rabbitmq-server' on Debian and Ubuntu, 'brew install rabbitmq' on macOS; for other "
            "systems, see https://www.rabbitmq.com/docs/download"
        )
    return container


def start_container(arguments: argparse.Namespace, broker: PrivateBroker) -> Running:
    container = _available_container(broker)
    if arguments.nodes > 1 or arguments.config or arguments.definitions:
        raise CommandError("--nodes, --config and --definitions need an installed RabbitMQ, not a container")
    return container.start(arguments.port or DEFAULT_PORT, arguments.image or IMAGE)


def down(arguments: argparse.Namespace) -> int:
    """Stop the broker. It is not an error if there is none."""
    broker = PrivateBroker(folder_of(arguments))
    endpoint = Endpoint.read(broker.folder) if isinstance(arguments.host, str) else None
    if endpoint and arguments.host not in endpoint.hosts:
        raise CommandError(f"the broker in {broker.folder} is for {endpoint.host}, not {arguments.host}")
    container = ContainerBroker(broker)
    stopped = broker.stop() or container.stop()
    if arguments.delete:
        container.delete()
        broker.delete()
    if arguments.json:
        print(
            strict_json(
                {"stopped": stopped, "folder": str(broker.folder), "deleted": arguments.delete}, whole=True
            )
        )
    elif stopped:
        kept = "deleted its data" if arguments.delete else f"kept its data in {broker.folder}"
        print(f"stopped; {kept}")
    else:
        print(f"no broker runs in {broker.folder}")
        if not (arguments.host or arguments.folder) and Endpoint.read(default_folder(for_sites=True)):
            print("to stop the broker of a study, use: roleml broker down --host", file=sys.stderr)
    return 0


def show(arguments: argparse.Namespace, running: Running, how: str) -> None:
    """Print how to reach the broker, as text or as JSON."""
    if arguments.json:
        shown = {"url": running.url, "management": running.management, "folder": running.folder}
        print(
            strict_json(
                {**shown, "pids": list(running.processes.values()), "container": running.container},
                whole=True,
            )
        )
        return
    export = f"export ROLEML_BROKER='{running.url}'"
    if arguments.shell:
        print(export)
        lines = [f"RabbitMQ {how}, and ROLEML_BROKER now holds its URL"]
    else:
        lines = [f"RabbitMQ {how}, for programs on this machine:\n\n  {export}\n"]
    if running.management is not None:
        password = PrivateBroker(Path(running.folder)).password()
        lines.append(f"management: {running.management}, user {ADMIN}, password {password}")
    lines.append(f"stop it:    {down_command(arguments)}")
    print("\n".join(lines), file=sys.stderr if arguments.shell else sys.stdout)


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
