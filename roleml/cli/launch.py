"""The actors to run, as read from configuration files and changed by the command line."""

from __future__ import annotations

import argparse
import logging
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, positive
from roleml.hosting.launch import DEFAULT_ENTRIES, Launch, Profiling, broker_chosen, chosen_broker
from roleml.shared.suggestions import did_you_mean
from roleml.shared.usage import CommandError, reading

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.url import BrokerURL
    from roleml.shared.yaml_files import KeyPath, Marks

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

logger = logging.getLogger("roleml.cli")


def add_expected(parser: argparse.ArgumentParser) -> None:
    """Add the argument for the expected actors."""
    parser.add_argument(
        "config",
        metavar="CONFIG",
        nargs="?",
        help="configuration of an actor, a list of actors, or a run; shows which actors to expect",
    )


def add_observing(parser: argparse.ArgumentParser) -> None:
    """Add the options of commands that temporarily run an actor."""
    add = parser.add_argument
    add("--broker", metavar="URL", type=broker_url, help="amqp://user:password@host/vhost")
    add(
        "--name",
        metavar="NAME",
        help="name of this actor at the broker (default: observer-<host>-<process id>)",
    )


def add_surveying(parser: argparse.ArgumentParser) -> None:
    """Add the options of commands that request reports from all actors."""
    add_observing(parser)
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


# files


def read_launch(path: str | os.PathLike[str]) -> Launch:
    """Return the actor that a file configures. Raises the same errors as `read_launches`."""
    document, marks = _read(path)
    _require_mapping(document, marks)
    return Launch(document, marks)


def read_launches(path: str | os.PathLike[str], common: str | os.PathLike[str] | None = None) -> list[Launch]:
    """Return the actors of a file: a configuration of one actor, or a list of them under `profiles`.

    The entries of the mapping in `common` replace those of each actor. In a list, each actor gets the seed
    and the other keys of the section `experiment`, unless it has its own.

    Raises:
        CommandError: a file is missing or is not YAML, or its section `experiment` has errors.
        TypeError: a value that must be a mapping or a list is not one.
    """
    from roleml.core.builders.errors import Problems, WrongTypeError

    document, marks = _read(path)
    _require_mapping(document, marks)
    found: list[tuple[Mapping[str, Any], Marks]] = [(document, marks)]
    if "profiles" in document:
        profiles = document["profiles"]
        if not isinstance(profiles, list) or not profiles:
            problems = Problems(marks)
            problems.add(("profiles",), "expected a list of actor configurations", WrongTypeError)
            problems.raise_if_any()
        _warn_of_run(document, marks)
        shared = _of_all_actors(document, marks)
        for index, profile in enumerate(profiles):
            _require_mapping(profile, marks, ("profiles", index))
        found = [
            ({**shared, **profile}, marks.below(("profiles", index)))
            for index, profile in enumerate(profiles)
        ]  # fmt: skip
    if common is not None:
        shared, shared_marks = _read(common)
        _require_mapping(shared, shared_marks)
        found = [({**config, **shared}, marks.overlaid(shared_marks)) for config, marks in found]
    return [Launch(config, marks) for config, marks in found]


def _of_all_actors(document: Mapping[str, Any], marks: Marks) -> Mapping[str, Any]:
    """Return the keys that the section `experiment` adds to every actor."""
    section = document.get("experiment")
    if section is None:
        return {}
    from roleml.core.builders.errors import ConfigError
    from roleml.simulation.keys import check_section, shared_keys

    try:
        check_section(section, marks)
    except ConfigError as error:
        raise CommandError(str(error), of=error) from error
    for key in section:
        if key not in ("seed", "actor"):
            place = marks.key(("experiment", key))
            logger.warning("%s: %r has no effect here; only 'roleml simulate' uses it", place, key)
    return shared_keys(section)


def _warn_of_run(document: Mapping[str, Any], marks: Marks) -> None:
    """Warn that the roles of a run configuration are not used for the actors that it lists."""
    from roleml.library.conductor.types import RUN, TEMPLATE

    unused = ({*RUN.fields, *TEMPLATE.fields} - {"profiles", "experiment", "fixed"}) & set(document)
    if unused:
        first = min(unused, key=list(document).index)
        logger.warning(
            "%s: %r has no effect here, as there is no Conductor: the actors start as configured "
            "under 'profiles'; run the whole configuration with 'roleml simulate'",
            marks.key((first,)),
            first,
        )


def _read(path: str | os.PathLike[str]) -> tuple[Any, Marks]:
    from roleml.shared.yaml_files import load_yaml_with_marks  # not needed by `roleml --help`

    with reading(path):
        return load_yaml_with_marks(path)


def _require_mapping(value: Any, marks: Marks, path: KeyPath = ()) -> None:
    from roleml.core.builders.errors import require_mapping

    require_mapping(value, marks, path)


def choose(launches: Sequence[Launch], name: str | None, path: object) -> Launch:
    """Return the actor with this name, or the only one. Raises CommandError if there is none."""
    names = [launch.name for launch in launches]
    if name is not None:
        for launch in launches:
            if launch.name == name:
                return launch
        raise CommandError(f"{path} has no actor named {name!r}{did_you_mean(name, names)}")
    if len(launches) > 1:
        raise CommandError(
            f"{path} has {len(launches)} actors ({', '.join(names)}): choose one with --actor NAME, or run "
            "all of them with 'roleml batch'"
        )
    return launches[0]


# arguments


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
