"""`roleml runs`: lists the runs of a folder, of a hub, or of a site."""

from __future__ import annotations

import argparse
from typing import Any

from roleml.cli.command import at_least
from roleml.cli.hub import owner
from roleml.cli.hub.submitted import list_runs
from roleml.cli.hub.user import add_login, say
from roleml.hosting.foreground import telling
from roleml.shared.paths import is_dir
from roleml.shared.printable import strict_json
from roleml.shared.shell import quote_path
from roleml.shared.usage import CommandError

DESCRIPTION = """\
List the recorded runs in and below a folder, the newest last: state, rounds, best metric, and the settings
that differ. 'roleml report', 'compare' and 'logs' take the id of a run, its folder, or the word 'last'.
With --broker, list the runs that you have submitted to a hub. For the file or the folder of a site,
list its audit log: who ran what on which data, and the runs that wait for its owner's approval."""


def register(commands: Any) -> None:
    """Add `runs` to the command line."""
    parser = commands.add_parser(
        "runs",
        help="list recorded runs",
        description=DESCRIPTION,
        epilog="exit codes: 0 success; 1 a trial failed; 2 no such folder or run; 3 the hub is unreachable",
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
    add("--record", action="store_true", help="list each event in the audit log of a site or a hub")
    add("--all", action="store_true", help="also list the older runs of a hub, or all runs of a site in full")
    owner.add_decisions(add)
    add("--delete", metavar="ID", type=at_least(1), help="as an admin, delete an ended run from the hub")
    add_login(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Print the runs, and return the exit code."""
    from roleml.runs.finding import find_folder, runs_in
    from roleml.runs.listing import table

    _require_one_action(arguments)
    if arguments.broker is not None or arguments.name is not None or arguments.delete is not None:
        return _at_hub(arguments)
    folder = find_folder(arguments.folder)
    devices = owner.records_in(folder)
    if not (is_dir(folder) or devices or arguments.record):
        raise CommandError(f"{folder} is a file; name a folder or a run")
    runs = runs_in(folder) if is_dir(folder) else []
    is_device = len(devices) == 1 and (devices[0].parent == folder or not runs)
    if arguments.record or _owner_flag(arguments) or is_device:
        return _of_record(argparse.Namespace(**{**vars(arguments), "folder": folder}))
    if arguments.json:
        from roleml.runs.json_values import with_non_finite_numbers

        listed = [{"folder": each.folder, **each.to_json()} for each in runs]
        for entry in listed:
            entry["result"] = with_non_finite_numbers(entry["result"])
        print(strict_json(listed, indent=2))
    else:
        print(table(runs) if runs else "there are no runs yet; 'roleml simulate CONFIG' records one")
        for file in devices:
            say(f"the runs of a site: roleml runs {quote_path(file.parent)}")
    return 0


def _require_one_action(arguments: argparse.Namespace) -> None:
    """Raise CommandError for flags that exclude each other. argparse could not wrap so long a group."""
    actions = {"record": "--record", **owner.DECISIONS, "delete": "--delete"}
    given = [flag for key, flag in actions.items() if getattr(arguments, key) not in (None, False)]
    if len(given) > 1:
        raise CommandError(f"{' and '.join(given)} are separate steps; give one of them")


def _owner_flag(arguments: argparse.Namespace) -> str:
    """Return the given flag that only a site's owner uses, or an empty text."""
    return next((flag for key, flag in owner.DECISIONS.items() if getattr(arguments, key) is not None), "")


@telling("roleml runs")
def _at_hub(arguments: argparse.Namespace) -> int:
    flag = _owner_flag(arguments)
    if flag or (arguments.delete is not None and arguments.folder != "."):
        raise CommandError(
            f"{flag or '--approve'} is for the folder of a site, and --delete for a hub; "
            "remove the other arguments"
        )
    return list_runs(arguments)


@telling("roleml runs")
def _of_record(arguments: argparse.Namespace) -> int:
    from roleml.hub.common.record import Record

    if not arguments.record:
        return owner.decide_or_list(arguments.folder, arguments)
    record = Record(owner.only_record(arguments.folder, of_hubs=True))
    return owner.print_lines(record.lines(), record.faults(), as_json=arguments.json)
