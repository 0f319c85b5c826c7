"""`roleml logs`: shows the logs of all actors in one place."""

from __future__ import annotations

import argparse
import logging
import math
import queue
import sys
import tempfile
import time
from collections.abc import Collection, Iterable
from contextlib import AbstractContextManager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, positive
from roleml.cli.launch import add_management, add_observing
from roleml.cli.status.invitation import url_or_invitation
from roleml.cli.surveying import expected_actors, surveyor_of
from roleml.hosting.foreground import telling
from roleml.messaging.exceptions import MsgConnectionError
from roleml.runs.log_times import log_time
from roleml.shared.interruptions import Interruption
from roleml.shared.paths import exists, is_dir
from roleml.shared.printable import printable, strict_json
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.cli.remote.listeners import LogListener
    from roleml.core.actor.actor import BaseActor
    from roleml.library.recorder.logs import LogLine
    from roleml.monitoring.survey import Surveyor


DESCRIPTION = """\
Show the logs of running actors until Ctrl-C. The logs come through the broker, so this works without access
to the actors' machines. Each actor sends at most 50 lines per second, and reports how many it dropped. The
actors are found through the broker's management plugin, or a configuration. With a recorded run, show its
saved log instead. With the number of a run at a hub, show its log and its prints, until the run has ended."""

EXIT_CODES = """\
exit codes: 0 --count or --for was reached; 2 usage error; 3 the broker cannot be reached, or the actors are
unknown: enable the management plugin, or name a configuration; 130 interrupted"""

#: The interval at which to check for new actors.
LOOK_S = 2.0
#: The time that new actors have to report whether they forward their logs.
ANSWER_S = 1.0


def register(commands: Any) -> None:
    """Add `logs` to the command line."""
    parser = commands.add_parser(
        "logs",
        help="show the logs of running actors, or of a run",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add(
        "config",
        metavar="RUN|CONFIG",
        nargs="?",
        help="recorded run (its folder, its id, or 'last'); the number of a run at a hub; or a configuration "
        "with the actors to expect",
    )
    add("--actor", metavar="NAME", action="append", help="show only this actor; may be repeated")
    add(
        "--level",
        choices=["DEBUG", "INFO", "WARNING", "ERROR"],
        default="INFO",
        help="lowest level to show; DEBUG needs actors that log at this level (default: %(default)s)",
    )
    add("-n", "--number", metavar="N", type=at_least(1), help="stop after this many lines")
    add("--for", dest="seconds", metavar="SECONDS", type=positive, help="stop after this time")
    add("--json", action="store_true", help="print one JSON object per line")
    add_observing(parser, broker_type=url_or_invitation)
    add_management(parser)
    parser.set_defaults(run=run)


@telling("roleml logs")
def run(arguments: argparse.Namespace) -> int:
    """Follow the logs, print them, and return the exit code."""
    from roleml.cli.observer import observing
    from roleml.cli.remote.listeners import LogListener

    if _names_run_at_hub(arguments):
        _follow_at_hub(int(arguments.config), arguments)
        return 0
    named = Path(arguments.config or "")
    if arguments.config and (
        is_dir(named) or not (exists(named) or named.suffix.lower() in (".yaml", ".yml"))
    ):
        _show_saved(arguments)
        return 0
    if arguments.broker and "://" not in arguments.broker:
        raise CommandError("an invitation shows the log of one run; add its number, as in 'roleml logs 7'")
    listener, expected = LogListener(), expected_actors(arguments)
    try:
        with observing(arguments.broker, listener, name=arguments.name) as actor:
            surveyor = surveyor_of(
                arguments.name or actor.profile.name, actor.reports_of, arguments, expected
            )
            _follow(actor, surveyor, listener, arguments)
    except Interruption as interruption:
        return interruption.exit_code
    return 0


def _names_run_at_hub(arguments: argparse.Namespace) -> bool:
    """Return True for a number, unless it names a recorded run here, and there is no --broker."""
    from roleml.runs.finding import find_folder

    if not (arguments.config or "").isdecimal():
        return False
    if not arguments.broker:
        with suppress(CommandError):
            find_folder(arguments.config)
            return False
    return True


def _follow_at_hub(number: int, arguments: argparse.Namespace) -> None:
    """Show the log and the prints of a submitted run, until it ends, or a limit of the flags is reached."""
    from roleml.cli.hub.user import connected, say
    from roleml.hub.at_user.downloads import RunLog, follow_with_last_prints
    from roleml.hub.common.status_text import state_and_refusals
    from roleml.library.recorder.logs import LOGS, PRINTS

    end_s = time.monotonic() + (arguments.seconds or math.inf)
    left = arguments.number or sys.maxsize
    with connected(arguments) as client, tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        view = client.view(number)
        logs = [RunLog(client, number, Path(folder), name) for name in (LOGS, PRINTS)]
        for latest in follow_with_last_prints(client, number):
            lines = []
            if latest is not None:
                view = latest
                for log in logs:
                    with _unless_offline(is_last=view.ended is not None):
                        lines += log.read_new(view, sys.maxsize)
            left -= _show(_of_chosen_actors(lines, arguments), arguments, left)
            if left <= 0 or time.monotonic() >= end_s:
                break
    state, *refusals = state_and_refusals(view)
    say(f"run {number} {state}", *refusals, *(f"warning: {text}" for text in view.warnings))


def _unless_offline(*, is_last: bool) -> AbstractContextManager[object]:
    """Return a context that ignores an offline hub, if a later attempt will follow."""
    return nullcontext() if is_last else suppress(MsgConnectionError)


def _of_chosen_actors(lines: Iterable[LogLine], arguments: argparse.Namespace) -> list[LogLine]:
    return sorted(each for each in lines if not arguments.actor or each.actor in arguments.actor)


def _show_saved(arguments: argparse.Namespace) -> None:
    from roleml.library.recorder.logs import LOGS, PRINTS, read_logs
    from roleml.runs.finding import find_folder
    from roleml.runs.run import Run

    saved = Run.read(find_folder(arguments.config))
    lines = [line for name in (LOGS, PRINTS) for line in read_logs(saved.folder / name, sys.maxsize)]
    _show(_of_chosen_actors(lines, arguments), arguments, arguments.number, virtual=saved.is_virtual)
    state = f"{saved.state}: {saved.reason}" if saved.reason else saved.state
    print(printable(f"run {saved.id} in {saved.folder}: {state}", indent=""), file=sys.stderr)


def _follow(
    actor: BaseActor, surveyor: Surveyor, listener: LogListener, arguments: argparse.Namespace
) -> None:
    from roleml.core.context import RoleInstanceID  # not needed by `roleml --help`

    now = time.monotonic()
    end_s, look_s = None if arguments.seconds is None else now + arguments.seconds, now
    left, followed = arguments.number, set[str]()
    while (left is None or left > 0) and (end_s is None or now < end_s):
        if now >= look_s:
            new = set(arguments.actor or surveyor.connected()) - followed
            for name in new:
                actor.ctx.relationships.add_to_relationship("logged", RoleInstanceID(name, "actor"))
            followed |= new
            if new:
                _tell_who(actor, new, len(followed))
            look_s = now + LOOK_S
        try:
            lines = listener.arrived.get(timeout=max(0.0, min(look_s, end_s or look_s) - now))
        except queue.Empty:
            pass
        else:
            shown = _show(lines.records, arguments, left)
            if lines.dropped:
                print(f"{lines.actor} dropped {lines.dropped} lines", file=sys.stderr, flush=True)
            left = None if left is None else left - shown
        now = time.monotonic()


def _tell_who(actor: BaseActor, new: Collection[str], number: int) -> None:
    print(f"showing the logs of {counted(number, 'actor')}; stop with Ctrl-C", file=sys.stderr, flush=True)
    for name, report in actor.reports_of(new, ANSWER_S).items():
        if isinstance(report, dict) and not report["log_remote"]:
            text = f"{name} does not send its log: its configuration has log_remote: false"
            print(text, file=sys.stderr, flush=True)


def _show(
    lines: Iterable[LogLine], arguments: argparse.Namespace, most: int | None, *, virtual: bool = False
) -> int:
    lowest = logging.getLevelName(arguments.level)
    records = [each for each in lines if _importance(each.level) >= lowest][:most]
    for record in records:
        if arguments.json:
            print(strict_json(record._asdict()), flush=True)
        else:
            at = log_time(record.time, virtual=virtual)
            text = f"{at} {record.actor} {record.level} [{record.logger}] {record.text}"
            print(printable(text, indent="    "), flush=True)
    return len(records)


def _importance(level: str) -> int:
    number = logging.getLevelName(level)  # a string if the level is unknown here
    return number if isinstance(number, int) else logging.INFO
