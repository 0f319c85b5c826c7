"""The options that several commands have in common: brokers, checkpoints, and the actors to run."""

from __future__ import annotations

import argparse
import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, positive
from roleml.experiments.checks.launches import choose, read_launch, read_launches
from roleml.hosting.launch import DEFAULT_ENTRIES, Launch, Profiling, broker_chosen, chosen_broker
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.url import BrokerURL

__all__ = [
    "DEFAULT_ENTRIES",
    "Launch",
    "Profiling",
    "add_arguments",
    "add_expected",
    "add_management",
    "add_observing",
    "add_surveying",
    "broker_chosen",
    "broker_url",
    "choose",
    "chosen_broker",
    "profiling_of",
    "rabbitmq_chosen",
    "read_launch",
    "read_launches",
    "refuse_containers",
    "with_arguments",
]


def add_expected(parser: argparse.ArgumentParser) -> None:
    """Add the argument for the expected actors."""
    parser.add_argument(
        "config",
        metavar="CONFIG",
        nargs="?",
        help="configuration of an actor, a list of actors, or a run; shows which actors to expect",
    )


def add_observing(
    parser: argparse.ArgumentParser, *, broker_type: Callable[[str], str] | None = None
) -> None:
    """Add the options of commands that temporarily run an actor. `broker_type` replaces `broker_url`."""
    add = parser.add_argument
    add("--broker", metavar="URL", type=broker_type or broker_url, help="amqp://user:password@host/vhost")
    add(
        "--name",
        metavar="NAME",
        help="name of this actor at the broker (default: observer-<host>-<process id>)",
    )


def add_surveying(
    parser: argparse.ArgumentParser, *, broker_type: Callable[[str], str] | None = None
) -> None:
    """Add the options of commands that request reports from all actors."""
    add_observing(parser, broker_type=broker_type)
    add_management(parser)
    parser.add_argument(
        "--timeout",
        metavar="SECONDS",
        type=positive,
        default=5.0,
        help="time for actors to reply (default: %(default)s)",
    )


def add_management(parser: argparse.ArgumentParser) -> None:
    """Add the option for the address of the management pages."""
    parser.add_argument(
        "--management",
        metavar="URL",
        help="management API of the broker, http[s]://user:password@host:port (default: the broker's "
        "host and user, its port plus 10000, and TLS if the broker's URL starts with amqps)",
    )


def rabbitmq_chosen(url: str | None, actor: str = "") -> BrokerURL:
    """Return the broker to use, for commands that need RabbitMQ. Raises CommandError for other brokers."""
    from roleml.messaging.rabbitmq.url import BrokerURL

    chosen = chosen_broker(url, "")
    if not chosen.startswith(("amqp://", "amqps://")):
        raise CommandError(
            "this command needs a RabbitMQ broker: add --broker amqp://user:password@host/vhost, or "
            "set ROLEML_BROKER"
        )
    if "{actor}" in chosen and not actor:
        raise CommandError(
            "the broker URL has {actor}, but this command does not run as an actor: add --broker with the "
            "URL of an administrator; for doctor, --actor NAME is enough"
        )
    try:
        return BrokerURL.parse(chosen, actor)
    except ValueError as error:
        raise CommandError(str(error)) from error


def add_arguments(parser: argparse.ArgumentParser, *, profiling_entries: int = DEFAULT_ENTRIES) -> None:
    """Add the options that are common to running one actor and running several."""
    add = parser.add_argument
    add(
        "-w",
        "--workdir",
        metavar="FOLDER",
        help="working directory of the actor; overrides the configuration",
    )
    add(
        "-s",
        "--src",
        metavar="FOLDER",
        help="folder to import the actor's classes from; overrides the configuration",
    )
    add(
        "--broker",
        metavar="URL",
        type=broker_url,
        help="message broker, such as amqp://user:password@host/vhost; overrides the environment "
        "variable ROLEML_BROKER, which overrides the configuration",
    )
    add_checkpoints(parser)
    add("-p", "--profiling", action="store_true", help="record a trace with viztracer")
    add(
        "-ps",
        "--profiling-save-path",
        metavar="FOLDER",
        default="profiling",
        help="folder for profiler-<actor>.json (default: %(default)s)",
    )
    add(
        "-pe",
        "--profiling-entries",
        metavar="N",
        type=at_least(1),
        default=profiling_entries,
        help="number of entries that the tracer keeps (default: %(default)s)",
    )
    add("--containerize", action="store_true", help=argparse.SUPPRESS)


def add_checkpoints(parser: argparse.ArgumentParser) -> None:
    """Add the options for the checkpoint folder, and for resuming from checkpoints."""
    parser.add_argument(
        "--checkpoint",
        metavar="FOLDER",
        help="folder for checkpoints, one file per actor; overrides the configuration",
    )
    parser.add_argument(
        "--resume",
        action="store_true",
        help="continue from the last checkpoint; an actor without one starts from the beginning",
    )


def checkpoints_of(arguments: argparse.Namespace) -> dict[str, Any]:
    """Return the keys of an actor's configuration for these options.

    The folder is relative to the current one, not to the actor's working directory.
    """
    keys: dict[str, Any] = {}
    if arguments.checkpoint is not None:
        keys["checkpoint"] = os.path.abspath(arguments.checkpoint)
    if arguments.resume:
        keys["resume"] = True
    return keys


def broker_url(text: str) -> str:
    """Parse an option that is a broker URL, for any known transport."""
    from roleml.messaging.transport import check_url

    try:
        # individual secrets of actors can only be checked when the actor is known
        check_url(text, "" if "{actor}" in text else "check")
    except (ValueError, OSError) as error:
        raise argparse.ArgumentTypeError(str(error)) from error
    return text


def refuse_containers(arguments: argparse.Namespace) -> None:
    """Raise CommandError if containers are requested."""
    if arguments.containerize:
        raise CommandError(
            "--containerize is not available yet; run the actor without it, or in your own image"
        )


def profiling_of(arguments: argparse.Namespace) -> Profiling | None:
    """Return the profiling settings. Their folder is relative to the current one, not to the actor's."""
    if not arguments.profiling:
        return None
    return Profiling(Path(arguments.profiling_save_path).absolute(), arguments.profiling_entries)


def with_arguments(launch: Launch, arguments: argparse.Namespace) -> Launch:
    """Return the launch with the common options applied."""
    changed = launch.changed(workdir=arguments.workdir, src=arguments.src, **checkpoints_of(arguments))
    return replace(changed, broker=arguments.broker, profiling=profiling_of(arguments))
