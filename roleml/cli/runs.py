"""`roleml runs`: lists the runs of a folder."""

from __future__ import annotations

import argparse
import json
from typing import Any

from roleml.cli.hub.submitted import list_runs
from roleml.cli.hub.user import add_login
from roleml.shared.usage import CommandError

__all__ = ["register", "run"]

DESCRIPTION = """\
List the recorded runs in and below a folder, the newest last: state, rounds, best metric, and the settings
that differ. 'roleml report', 'compare' and 'logs' take the id of a run, its folder, or the word 'last'.
With --broker, list the runs that you have submitted to a hub."""


def register(commands: Any) -> None:
    """Add `runs` to the command line."""
    parser = commands.add_parser(
        "runs",
        help="list recorded runs",
        description=DESCRIPTION,
        epilog="exit codes: 0 success; 2 there is no such folder or run; 3 the hub cannot be reached",
    )
    add = parser.add_argument
    add(
        "folder",
        metavar="FOLDER",
        nargs="?",
        default=".",
        help="folder to search, or one run (default: this folder)",
    )
    add(
        "--json",
        action="store_true",
        help="print all about each run as JSON: settings, code, versions, result",
    )
    add_login(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the runs, and return the exit code."""
    from roleml.runs.finding import find_folder, runs_in
    from roleml.runs.listing import table

    if arguments.broker is not None or arguments.name is not None:
        return list_runs(arguments)
    folder = find_folder(arguments.folder)
    if not folder.is_dir():
        raise CommandError(f"{folder} is a file; name a folder or a run")
    runs = runs_in(folder)
    if arguments.json:
        print(json.dumps([{"folder": str(each.folder), **each.to_json()} for each in runs], indent=2))
    else:
        print(table(runs) if runs else "there are no runs yet; 'roleml simulate CONFIG' records one")
    return 0
