"""`roleml report`: creates the page of a run from its record."""

from __future__ import annotations

import argparse
import contextlib
from pathlib import Path
from typing import Any

from roleml.shared.usage import CommandError
from roleml.shared.waiting import Milestone

DESCRIPTION = """\
Create a report of a recorded run, as one self-contained HTML page: its result or failure, curves, a
timeline, participation, traffic, logs and configuration. Commands that record a run create the report, too.
Use this one to update it, or to watch a run of another program with --live."""


def register(commands: Any) -> None:
    """Add `report` to the command line."""
    parser = commands.add_parser(
        "report",
        help="create a report of a recorded run",
        description=DESCRIPTION,
        epilog="exit codes: 0 success; 2 there is no such run, or its record is damaged",
    )
    parser.add_argument(
        "folder",
        metavar="RUN",
        nargs="?",
        default="last",
        help="the folder or id of a run, or 'last' (default)",
    )
    parser.add_argument(
        "-o", "--output", type=Path, metavar="FILE", help="output file (default: report.html in the folder)"
    )
    parser.add_argument(
        "--live",
        action="store_true",
        help="open the report in the browser, where it grows during the run, until Ctrl-C",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Create the page, print its path, and return the exit code."""
    from roleml.runs.finding import find_folder
    from roleml.runs.report.page import write

    folder = find_folder(arguments.folder)
    try:
        print(write(folder, arguments.output))
        if arguments.live:
            serve(folder)
    except OSError as error:
        raise CommandError(f"{error.filename or folder}: {error.strerror}") from error
    except ValueError as error:
        raise CommandError(str(error)) from error
    return 0


def serve(folder: Path) -> None:
    """Serve the page until Ctrl-C."""
    from roleml.runs.report.live import LivePage

    with LivePage(folder) as page:
        page.show()
        with contextlib.suppress(KeyboardInterrupt):
            Milestone().wait()
