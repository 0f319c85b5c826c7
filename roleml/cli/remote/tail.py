"""`roleml tail`: shows events as they arrive."""

from __future__ import annotations

import argparse
import queue
import time
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least
from roleml.cli.launch import add_observing
from roleml.hosting.foreground import telling
from roleml.shared.interruptions import Interruption
from roleml.shared.printable import printable, strict_json
from roleml.shared.waiting import take

if TYPE_CHECKING:
    from roleml.cli.remote.listeners import Arrival


DESCRIPTION = """\
Print the events of running roles until Ctrl-C. Roles that start later, or restart, are included. Only the
names of payloads are shown."""

EXIT_CODES = """\
exit codes: 0 --count was reached; 1 it failed; 2 usage error; 3 the broker cannot be reached; 130
interrupted"""


def register(commands: Any) -> None:
    """Add `tail` to the command line."""
    parser = commands.add_parser(
        "tail", help="print the events of running roles", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add("target", metavar="TARGET", help="actor/role, or several separated by commas")
    add("channels", metavar="EVENT", nargs="+", help="names of events, such as round-completed")
    add_observing(parser)
    add("-n", "--number", metavar="N", type=at_least(1), help="stop after this many events")
    add("--json", action="store_true", help="print one JSON object per line")
    parser.set_defaults(run=run)


@telling("roleml tail")
def run(arguments: argparse.Namespace) -> int:
    """Follow the events, print them, and return the exit code."""
    from roleml.cli.observer import observing, target_of
    from roleml.cli.remote.listeners import follower_of

    targets = [target_of(text) for text in arguments.target.split(",")]
    arrivals: queue.SimpleQueue[Arrival] = queue.SimpleQueue()
    follower = follower_of(arguments.channels, arrivals)
    try:
        with observing(arguments.broker, follower, {"followed": targets}, arguments.name):
            left = arguments.number
            while left is None or left > 0:
                _show(take(arrivals), as_json=arguments.json)
                left = None if left is None else left - 1
    except Interruption as interruption:
        return interruption.exit_code
    return 0


def _show(arrival: Arrival, *, as_json: bool) -> None:
    if as_json:
        line = {"time": time.time(), **arrival._asdict(), "args": dict(arrival.args)}
        print(strict_json(line, whole=True), flush=True)
        return
    args = ", ".join(f"{name}={_shown(value)}" for name, value in arrival.args.items())
    payloads = f" + {', '.join(arrival.payloads)}" if arrival.payloads else ""
    text = f"{time.strftime('%H:%M:%S')} {arrival.source} {arrival.channel}: {args}{payloads}"
    print(printable(text), flush=True)


def _shown(value: object) -> str:
    """Format a value like Python, but show the ids of roles in their short form."""
    from roleml.core.context import RoleInstanceID  # not needed by `roleml --help`

    if isinstance(value, RoleInstanceID):
        return str(value)
    if isinstance(value, list | tuple | set | frozenset):
        return f"[{', '.join(map(_shown, value))}]"
    return str(value)
