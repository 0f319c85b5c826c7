"""`roleml report`: creates the page of a run from its record."""

from __future__ import annotations

import argparse
import contextlib
import json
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
    parser.add_argument(
        "--trace",
        action="store_true",
        help="instead of the page, write the rounds and calls for ui.perfetto.dev (default file: trace.json)",
    )
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Create the page, print its path, and return the exit code."""
    from roleml.runs.finding import find_folder
    from roleml.runs.report.page import write

    folder = find_folder(arguments.folder)
    if arguments.trace and arguments.live:
        raise CommandError("a trace does not grow during the run; remove --live or --trace")
    try:
        if arguments.trace:
            print(write_trace(folder, arguments.output or folder / "trace.json"))
            return 0
        print(write(folder, arguments.output))
        if arguments.live:
            serve(folder)
    except OSError as error:
        raise CommandError(f"{error.filename or folder}: {error.strerror}") from error
    except ValueError as error:
        raise CommandError(str(error)) from error
    return 0


def write_trace(folder: Path, file: Path) -> Path:
    """Write the trace of the run in `folder` to `file`, and return that. Raises OSError or ValueError."""
    from roleml.runs.account.perfetto import trace_of
    from roleml.runs.account.stored import StoredAccount
    from roleml.runs.notes import RunNotes
    from roleml.shared.replacing import replace_text

    trace = trace_of(StoredAccount.read(folder), RunNotes.read(folder).name_of)
    if not trace["traceEvents"]:
        raise CommandError(
            f"{folder} has no recorded calls: its roles made none, or an earlier version ran it"
        )
    replace_text(file, json.dumps(trace) + "\n")
    return file


def serve(folder: Path) -> None:
    """Serve the page until Ctrl-C."""
    from roleml.runs.report.live import LivePage

    with LivePage(folder) as page:
        page.show()
        with contextlib.suppress(KeyboardInterrupt):
            Milestone().wait()
