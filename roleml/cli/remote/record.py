"""`roleml record`: records the metrics of a running application."""

from __future__ import annotations

import argparse
import sys
import time
from contextlib import ExitStack
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import positive
from roleml.cli.launch import add_expected, add_management, add_observing
from roleml.cli.surveying import surveyor_of
from roleml.cli.watching import announce, write_report
from roleml.hosting.foreground import telling
from roleml.runs.folder import RUNS, new_run_folder
from roleml.runs.run import Run
from roleml.shared.interruptions import Interruption
from roleml.shared.system_errors import require_writable
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.core.context import RoleInstanceID
    from roleml.library.recorder.recording import Recording
    from roleml.monitoring.survey import Surveyor


DESCRIPTION = """\
Record the metrics that running roles log, until Ctrl-C, and create a report of them (report.html). Actors
that start later are recorded, too, but their first metrics only if CONFIG names their roles. The actors are
found through the broker's management plugin, or through CONFIG."""

EXIT_CODES = """\
exit codes: 0 stopped by Ctrl-C, SIGTERM or --for; 2 usage error; 3 the broker cannot be reached, or the
actors are unknown: enable the management plugin, or name a configuration"""

#: The interval at which to check for new actors.
LOOK_S = 2.0


def register(commands: Any) -> None:
    """Add `record` to the command line."""
    parser = commands.add_parser(
        "record", help="record the metrics of running roles", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add_expected(parser)
    add(
        "-o",
        "--output",
        metavar="FOLDER",
        type=Path,
        help="folder for the run; an earlier recording there is continued (default: a new folder in runs/)",
    )
    add(
        "-f",
        "--format",
        dest="formats",
        metavar="NAME",
        action="append",
        help="output format: jsonl, csv, tensorboard or mlflow; may be repeated (default: jsonl and csv)",
    )
    add("--for", dest="seconds", metavar="SECONDS", type=positive, help="stop after this time")
    add_observing(parser)
    add_management(parser)
    parser.set_defaults(run=run)


@telling("roleml record")
def run(arguments: argparse.Namespace) -> int:
    """Record the metrics, and return the exit code."""
    from roleml.cli.observer import (
        check_owner,
        observer_name,
        reachable_broker,
        stop_signals,
        under_name,
    )
    from roleml.library.recorder.recording import Recording
    from roleml.library.recorder.writers import DEFAULT_FORMATS, FORMATS
    from roleml.shared.suggestions import did_you_mean

    formats = arguments.formats or list(DEFAULT_FORMATS)
    for name in formats:
        if name not in FORMATS:
            raise CommandError(f"unknown format {name!r}{did_you_mean(name, FORMATS)}")
    expected, sources = _read_configured(arguments.config)
    broker = reachable_broker(arguments.broker)
    name = arguments.name or observer_name()
    folder = arguments.output or new_run_folder(RUNS, "record")
    require_writable(folder)
    with stop_signals() as signals, Run.begin_or_resume(folder, "record") as own, ExitStack() as stack:
        announce(own)
        with signals.postponed():
            recording = stack.enter_context(
                under_name(name, lambda free: Recording(broker, folder, formats, name=free))
            )
        try:
            actor = recording.actor
            check_owner(actor, name)
            recording.expect(sources)
            surveyor = surveyor_of(name, actor.reports_of, arguments, expected)
            _follow(recording, surveyor, arguments.seconds)
        except Interruption:
            signals.hold()
        recording.finish()
    print(f"{recording.entries} entries of {len(recording.sources)} roles: {folder}")
    if "jsonl" in formats:
        write_report(folder)
    return 0


def _read_configured(config: str | None) -> tuple[list[str], list[RoleInstanceID]]:
    """Return the actors of a configuration, and their roles that may log metrics.

    A role whose class cannot be imported on this machine is included.

    Raises:
        CommandError: the file cannot be read.
    """
    if config is None:
        return [], []
    from roleml.core.context import RoleInstanceID
    from roleml.core.role.metrics import METRICS
    from roleml.experiments.checks.files import read_or_refuse

    check = read_or_refuse(config)
    sources = [
        RoleInstanceID(actor.name, name)
        for actor in check.actors_with_roles.values()
        for name, role in actor.roles.items()
        if role.cls is None or METRICS in role.cls.events
    ]
    return list(check.actors), sources


def _follow(recording: Recording, surveyor: Surveyor, seconds: float | None) -> None:
    end_s = None if seconds is None else time.monotonic() + seconds
    known = 0
    while end_s is None or time.monotonic() < end_s:
        recording.follow(surveyor.connected())
        if len(recording.sources) != known:
            known = len(recording.sources)
            print(f"recording {known} roles; stop with Ctrl-C", file=sys.stderr, flush=True)
        left_s = LOOK_S if end_s is None else min(LOOK_S, max(0.0, end_s - time.monotonic()))
        time.sleep(left_s)
