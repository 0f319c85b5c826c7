"""The options and the connection of the commands that a hub's users type."""

from __future__ import annotations

import argparse
import inspect
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least
from roleml.hosting.foreground import Command, telling
from roleml.shared.printable import printable, shortened, strict_json, without_passwords
from roleml.shared.shell import join_words

if TYPE_CHECKING:
    from roleml.hub.at_user.client import HubClient


EXIT_CODES = """\
exit codes: 0 success; 1 the run was refused, or did not finish while it was watched; 2 usage error; 3 the
broker or the hub cannot be reached; 130 interrupted"""


def add_command(
    commands: Any, name: str, summary: str, run: Command, *, of_run: bool = False
) -> argparse.ArgumentParser:
    """Add a command, which the docstring of ``run`` describes."""
    parser: argparse.ArgumentParser = commands.add_parser(
        name, help=summary, description=inspect.getdoc(run), epilog=EXIT_CODES
    )
    if of_run:
        parser.add_argument("number", metavar="ID", type=at_least(1), help="the number of the run")
    add_login(parser)
    parser.set_defaults(run=telling(f"roleml {name}")(run))
    return parser


def command_with_login(arguments: argparse.Namespace, *words: object) -> str:
    """Return a command for the user to type, with the flags that have logged her in to the hub."""
    command = ["roleml", *map(str, words)]
    for flag in ("broker", "name"):
        if value := getattr(arguments, flag):
            command += [f"--{flag}", without_passwords(value)]
    return join_words(command)


def add_login(parser: argparse.ArgumentParser) -> None:
    """Add the flags `--broker` and `--name`, with which a user logs in to a hub."""
    add = parser.add_argument
    add(
        "--broker",
        metavar="URL",
        nargs="?",
        const="",
        help="your invitation, or amqp[s]://NAME@host/vhost; by default ROLEML_INVITATION or ROLEML_BROKER",
    )
    add("--name", metavar="NAME", help="your name at the hub (default: the user in the URL)")


@contextmanager
def connected(arguments: argparse.Namespace) -> Iterator[HubClient]:
    """Yield a client of the hub that the flags name. Ctrl-C and SIGTERM close its connection."""
    from roleml.cli.observer import stop_signals
    from roleml.hub.at_user.client import connect

    with stop_signals(), connect(arguments.broker, arguments.name) as client:
        yield client


def say(*lines: str) -> None:
    """Print for people, and indent all lines but the first. The standard output is for ids and paths."""
    if lines:
        print("\n  ".join(printable(shortened(line)) for line in lines), file=sys.stderr, flush=True)


def print_listing(entries: Sequence[Any], table: list[str], *, as_json: bool, whole: bool = False) -> None:
    """Print dataclasses as JSON, or else the lines of their table. `strict_json` describes `whole`."""
    if as_json:
        print(strict_json(list(map(asdict, entries)), indent=2, whole=whole), flush=True)
    else:
        print("\n".join(table), flush=True)
