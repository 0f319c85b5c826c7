"""`roleml call`: calls a service or a task once."""

from __future__ import annotations

import argparse
from collections.abc import Sequence
from typing import Any

from roleml.cli.command import positive
from roleml.cli.launch import add_observing
from roleml.hosting.foreground import telling
from roleml.shared.printable import printable, strict_json
from roleml.shared.usage import CommandError

DESCRIPTION = """\
Call a service or task of a running role, and print its result. Write arguments as name=value. Values are
YAML, such as 3, 0.5, true, [1, 2] or text."""

EXIT_CODES = """\
exit codes: 0 success; 1 the call failed; 2 usage error; 3 the broker cannot be reached; 130 interrupted"""


def register(commands: Any) -> None:
    """Add `call` to the command line."""
    parser = commands.add_parser(
        "call", help="call a service or task of a role", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add("target", metavar="TARGET", help="actor/role, such as server/coordinator")
    add("channel", metavar="CHANNEL", help="the name of the service or task, such as run")
    add("arguments", metavar="NAME=VALUE", nargs="*", help="arguments of the call")
    add_observing(parser)
    add("--task", action="store_true", help="call a task, not a service")
    add(
        "--payload",
        metavar="NAME=VALUE",
        action="append",
        default=[],
        help="payload of the call; may be repeated",
    )
    add("--timeout", metavar="SECONDS", type=positive, help="time to wait for the result of a task")
    add("--json", action="store_true", help="print the result as JSON")
    parser.set_defaults(run=run)


@telling("roleml call")
def run(arguments: argparse.Namespace) -> int:
    """Make the call, print the result, and return the exit code."""
    from roleml.cli.observer import Observer, observing, target_of

    if arguments.timeout is not None and not arguments.task:
        raise CommandError("--timeout works only with --task; remove it: a call of a service always ends")
    target = target_of(arguments.target)
    args, payloads = values_of(arguments.arguments), values_of(arguments.payload)
    observer = Observer()
    with observing(arguments.broker, observer, name=arguments.name):
        if arguments.task:
            task = observer.call_task(target, arguments.channel, args, payloads)
            try:
                result = task.result(arguments.timeout)
            except KeyboardInterrupt:
                task.cancel()
                raise
        else:
            result = observer.call(target, arguments.channel, args, payloads)
    if arguments.json:
        print(strict_json(result, whole=True))
    elif result is not None:
        print(printable(str(result), indent=""))
    return 0


def values_of(texts: Sequence[str]) -> dict[str, Any]:
    """Parse `name=value` pairs. Raises CommandError if one is invalid."""
    from roleml.shared.yaml_files import named_values

    try:
        return named_values(texts)
    except ValueError as error:
        raise CommandError(str(error)) from error
