"""`roleml submit` and `roleml watch`: queue a run at a hub, and follow it. `roleml key`: sign it."""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, setting
from roleml.cli.hub.user import add_command, connected, say
from roleml.hosting.foreground import telling
from roleml.messaging.exceptions import MsgConnectionError

if TYPE_CHECKING:
    from roleml.hub.at_user.client import HubClient
    from roleml.hub.at_user.packing import Draft
    from roleml.hub.common.messages import RunView
    from roleml.hub.common.submission import Submission


#: The time for the devices to accept or refuse a run, before `submit` returns without their answer.
ANSWER_S = 20.0
#: The interval at which `watch` looks for new warnings.
LOGS_S = 2.0


def register(commands: Any) -> None:
    """Add `submit`, `watch` and `key` to the command line."""
    add = add_command(commands, "submit", "queue a run for standing devices", run_submit).add_argument
    add("file", metavar="FILE", type=Path, help="the file that `roleml simulate` runs")
    add(
        "--sign",
        metavar="KEY",
        type=Path,
        default=os.environ.get("ROLEML_SIGN"),
        help="send your modules too, signed with this file of `roleml key` (default: ROLEML_SIGN)",
    )
    add(
        "--purpose",
        metavar="TEXT",
        default="",
        help="what the run is for; owners read it before they approve",
    )
    add("--set", metavar="NAME=VALUE", type=setting, action="append", default=[], help="change a setting")
    add("--devices", metavar="PATTERN", help="a regular expression for the names of the devices")
    add("--label", metavar="WORD", dest="labels", action="append", help="a label that each device must have")
    add("--at-least", metavar="N", type=at_least(1), help="the least number of devices")
    add("--share", action="store_true", default=None, help="share devices with runs that allow it too")
    add(
        "--study",
        metavar="ID",
        type=at_least(1),
        nargs="?",
        const=0,
        help="take the columns, categories and scales from a study of all devices, or from the earlier "
        "study ID (default: a new study, if the data are not here, or if 'mlp' would get their categories)",
    )
    add("--watch", action="store_true", help="show the progress until the run ends")
    add_command(commands, "watch", "follow a submitted run", run_watch, of_run=True)
    key = commands.add_parser("key", help="make a key for signing runs", description=run_key.__doc__)
    key.add_argument("user", metavar="NAME", help="your name at the hub")
    key.add_argument("--folder", type=Path, default=Path("keys"), help="default: %(default)s")
    key.set_defaults(run=run_key)


def run_submit(arguments: argparse.Namespace) -> int:
    """Queue a run at the hub, print its id and the refusals of devices, and return. The run needs nothing
    more from this machine. The options for devices replace the keys of the file's section 'fleet'.
    If a study of the devices has to find the columns first, the command waits for that study.
    """
    from roleml.hub.at_user.packing import Draft
    from roleml.hub.common.status_text import state_and_refusals

    fleet = {key: getattr(arguments, key) for key in ("devices", "labels", "at_least", "share")}
    settings = {name: values[0] if len(values) == 1 else values for name, values in arguments.set}
    draft = Draft.read(arguments.file, arguments.sign, settings, fleet, arguments.purpose)
    submission = _without_study(draft) if arguments.study is None else None
    with connected(arguments) as client:
        if submission is None or submission.study.short:
            from roleml.cli.hub.study import completed, studied_schema  # needs NumPy
            from roleml.hub.at_user.schema_study import OWN_SCHEMA

            follow = partial(_follow, client)
            if submission is not None:
                submission = completed(client, draft, submission, follow)
            elif (schema := studied_schema(client, draft, arguments.study, follow)) is not None:
                submission = draft.with_schema(schema).submission()
            else:
                say(
                    "the study has not finished, so nothing is trained; remove the cause, and submit again",
                    f"to do without a study, {OWN_SCHEMA}",
                )
                return 1
        number = client.submit(submission)
        if number is None:
            say("the hub is offline; the broker stores the run, which gets its id when the hub is back")
            return 3 if arguments.watch else 0
        with _going_on(number):
            print(number, flush=True)
            if arguments.watch:
                return _watch(client, number)
            view = client.wait(number, lambda view: not view.undecided, ANSWER_S)
    state, *refusals = state_and_refusals(view)
    say(f"run {number} {state}", *refusals)
    return 1 if view.state in ("refused", "failed") else 0


def _without_study(draft: Draft) -> Submission | None:
    """Return the submission, or None if only a study of the devices can give its schema."""
    from roleml.core.builders.errors import ConfigError
    from roleml.hub.common.submission import NoSampleError

    try:
        return draft.submission()
    except ConfigError as error:
        if not isinstance(error.__cause__, NoSampleError):
            raise
        return None


def run_watch(arguments: argparse.Namespace) -> int:
    """Show the progress and the warnings of a submitted run until it ends. After Ctrl-C, the run goes on."""
    with connected(arguments) as client, _going_on(arguments.number):
        return _watch(client, arguments.number)


@telling("roleml key")
def run_key(arguments: argparse.Namespace) -> int:
    """Make a private key for `roleml submit --sign`, unless it exists. Print the line with which a device
    or the hub trusts it, and then runs any code of yours.
    """
    from roleml.hub.common.signatures import public_key

    print(f"trusts: {{{arguments.user}: '{public_key(arguments.folder, arguments.user)}'}}")
    say(f"the private key is {arguments.folder / arguments.user}.key; give only the line above to others")
    return 0


def _follow(client: HubClient, number: int) -> RunView | None:
    """Print the news of a run until it has ended, and return its last state."""
    from roleml.hub.at_user.downloads import RunWarnings
    from roleml.hub.common.messages import OPEN
    from roleml.hub.common.status_text import explain_state, progress_cells

    shown: object = ()
    view, position, logs_at_s = None, "", 0.0
    with tempfile.TemporaryDirectory() as folder:
        warnings = RunWarnings(client, number, Path(folder))
        for view in client.follow(number):
            # the warnings of a failed run would repeat its error
            if view and view.state != "failed" and (view.state not in OPEN or monotonic() > logs_at_s):
                with suppress(MsgConnectionError):  # the next turn says so
                    for line in warnings.new(view):
                        say(line)
                logs_at_s = monotonic() + LOGS_S
            status = view and (view.state, view.reason, view.present, view.hanging, view.refusals)
            if view is None and status != shown:
                say("the hub is offline; the run continues when it is back")
            elif view is not None and (status, view.position) != (shown, position):
                unusual = view.reason or view.refusals or view.hanging or view.present < len(view.hosts)
                lines = (
                    explain_state(view, warnings=view.state == "failed")
                    if unusual and status != shown
                    else []
                )
                head = "  ".join(filter(None, [view.state, *progress_cells(view)]))
                if lines and view.reason and head == view.state:  # the first remark begins with the state
                    head = lines.pop(0)
                say(head, *lines)
                position = view.position
            shown = status
    return view


def _watch(client: HubClient, number: int) -> int:
    from roleml.hub.at_user.downloads import REPORTED, RunCopy, result_lines

    while (view := _follow(client, number)) is not None and view.state == "finished":
        with tempfile.TemporaryDirectory() as folder, suppress(MsgConnectionError):  # then follow it again
            if RunCopy(client, number, Path(folder), REPORTED).update(view):
                say(*result_lines(Path(folder)))
            break
    if view is not None and view.hosts:
        say(f"its results: roleml fetch {number}")
    return 0 if view is not None and view.state == "finished" else 1


@contextmanager
def _going_on(number: int) -> Iterator[None]:
    try:
        yield
    except KeyboardInterrupt:
        say(f"run {number} goes on; to stop it: roleml stop {number}")
        raise
