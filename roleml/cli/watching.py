"""The options of commands that run an application, and show its progress while it runs."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from roleml.runs.folder import RUNS, TRACKERS, new_run_folder
from roleml.shared.stop_limit import stop_limit

if TYPE_CHECKING:
    from roleml.library.recorder.progress import OnProgress
    from roleml.runs.run import Run

__all__ = [
    "RUNS",
    "add_recording",
    "add_tracking",
    "add_watching",
    "announce",
    "new_run_folder",
    "record_folder",
    "watching",
    "write_report",
]


def add_recording(parser: argparse.ArgumentParser) -> None:
    """Add the option `--output` for the record of a run, and those of `add_watching`."""
    parser.add_argument(
        "-o",
        "--output",
        metavar="FOLDER",
        type=Path,
        help=(
            "folder for the run: settings, metrics, logs and report; an earlier run there is moved to a "
            "sibling folder"
        ),
    )
    add_watching(parser)


def add_watching(parser: argparse.ArgumentParser) -> None:
    """Add the options `--ui` and `--quiet`."""
    parser.add_argument(
        "--ui",
        action="store_true",
        help="open the report in the browser, where it updates during the run",
    )
    parser.add_argument("-q", "--quiet", action="store_true", help="do not show the progress")


def add_tracking(parser: argparse.ArgumentParser) -> None:
    """Add the option `--track`."""
    parser.add_argument(
        "--track",
        choices=TRACKERS,
        action="append",
        help="tracker that gets the settings, metrics, model and state of each run; may be repeated",
    )


def announce(run: Run) -> Path:
    """Say where an earlier run was moved, and whether this one continues. Return the folder to show."""
    from roleml.runs.finding import shown_path
    from roleml.runs.run import RESUME_WARNING

    folder = shown_path(run.folder)
    if run.earlier is not None:
        print(f"the earlier run of {folder} is now in {shown_path(run.earlier)}", file=sys.stderr)
    if run.resumed:
        changed = "; its code has changed since it began" if "+" in (run.code_hash or "") else ""
        print(f"continuing run {run.id} in {folder}{changed}", file=sys.stderr)
    elif "starts_from" in run.details:
        print(f"the new run {run.id} starts from the saved state", file=sys.stderr)
    if RESUME_WARNING in run.details:
        print(f"warning: {run.details[RESUME_WARNING]}", file=sys.stderr)
    return folder


def record_folder(arguments: argparse.Namespace) -> Path | None:
    """Return the folder for the record of a run: that of `--output`, or a new one if `--ui` needs one."""
    folder: Path | None = arguments.output
    return new_run_folder(RUNS) if folder is None and arguments.ui else folder


@contextmanager
def watching(arguments: argparse.Namespace, folder: Path | None) -> Iterator[OnProgress | None]:
    """Show a run during this context. Yields the function to call with its progress, if any."""
    from roleml.cli.progress.display import displayed

    with displayed(quiet=arguments.quiet) as on_progress:
        if not arguments.ui or folder is None:
            yield on_progress
            return
        from roleml.runs.report.live import LivePage

        with LivePage(folder) as page:
            page.show()
            yield on_progress


def write_report(folder: Path | None) -> None:
    """Write the report of a run that was recorded in `folder`, and print its path."""
    if folder is not None:
        with stop_limit.paused():
            from roleml.runs.report.page import write

            print(write(folder), file=sys.stderr)
