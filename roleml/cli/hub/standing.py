"""`roleml hub` and `roleml join`: the programs that stand by for submitted runs."""

from __future__ import annotations

import argparse
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from roleml.hosting.foreground import telling
from roleml.shared.usage import CommandError

__all__ = ["register", "run_hub", "run_join"]

HUB = """\
Keep the queue of submitted runs, give them devices, and run their servers. After a restart, all runs
continue. The file lists the users and the devices; changes of it apply at once."""

JOIN = """\
Let this machine stand by for the runs of a hub. Its file says whom it works for, which code may run, when it
is free, and how much a run may use; changes of it apply at once. Without a file, it works for all users of
the hub, but only with the classes of RoleML's library."""

EXIT_CODES = "exit codes: 1 failure; 2 usage error; 3 the broker cannot be reached; 130, 143 stopped"


def register(commands: Any) -> None:
    """Add `hub` and `join` to the command line."""
    hub = commands.add_parser(
        "hub", help="queue runs for standing devices", description=HUB, epilog=EXIT_CODES
    )
    join = commands.add_parser(
        "join", help="stand by as a device of a hub", description=JOIN, epilog=EXIT_CODES
    )
    for add in (hub.add_argument, join.add_argument):
        add("file", metavar="FILE", type=Path, nargs="?", help="the settings; options replace its keys")
        add("--broker", metavar="URL", help="amqp[s]://NAME@host/vhost")
        add("--folder", metavar="FOLDER", help="folder for checkpoints and results (default: roleml-NAME)")
        add("--data", metavar="PATH", help="the data of this machine")
        add(
            "--allow",
            metavar="PATTERN",
            action="append",
            help="installed classes that unsigned runs may use, such as 'my_app.*'",
        )
        add(
            "--ready-file", metavar="FILE", type=Path, help="a file that exists while the broker is connected"
        )
    add = join.add_argument
    add("--name", metavar="NAME", help="name of this device, or {host} (default: the user in the URL)")
    add("--label", metavar="WORD", dest="labels", action="append", help="a word that runs can ask for")
    add("--script", metavar="FILE", help="train with this script, which uses federated.rounds()")
    add(
        "--accept-keys",
        metavar="FINGERPRINT",
        help="accept new and changed keys of other sites, if all keys have this fingerprint",
    )
    hub.set_defaults(run=run_hub)
    join.set_defaults(run=run_join)


@telling("roleml hub")
def run_hub(arguments: argparse.Namespace) -> int:
    from roleml.hub import standing

    if find_spec("numpy") is None:
        raise CommandError("the server of each run needs NumPy: pip install 'roleml[numpy]'")
    return standing.run_hub(**_options(arguments))


@telling("roleml join")
def run_join(arguments: argparse.Namespace) -> int:
    from roleml.hub import standing

    return standing.run_device(**_options(arguments, "name", "labels", "script", "accept_keys"))


def _options(arguments: argparse.Namespace, *more: str) -> dict[str, Any]:
    return {
        key: getattr(arguments, key)
        for key in ("file", "ready_file", "broker", "folder", "data", "allow", *more)
    }
