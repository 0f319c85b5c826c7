"""The progress of a submitted run, as lines for its submitter."""

from __future__ import annotations

import tempfile
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from time import monotonic
from typing import Protocol

from roleml.hub.at_user.client import HubClient
from roleml.hub.at_user.downloads import RunLog, RunWarnings, follow_with_last_prints
from roleml.hub.at_user.own_transfers import transfer_interval_s
from roleml.hub.common.delivery import UNDELIVERABLE
from roleml.hub.common.messages import OPEN, SLOW_TO_START, RunView
from roleml.hub.common.reasons import display_reason
from roleml.hub.common.status_text import describe_places, explain_state, progress_cells
from roleml.library.caveats import SiteAbsence
from roleml.library.recorder.logs import PRINTS
from roleml.library.recorder.progress import BATCHES_S, LEAST_SHARE
from roleml.library.recorder.transfers import transfer_lines
from roleml.messaging.exceptions import MsgConnectionError

#: The interval at which the logs of a run are searched for new warnings.
LOGS_S = 2.0
#: the reasons for an absence that are part of a fleet's daily life
_PASSING = {
    each.value for each in (SiteAbsence.OFFLINE, SiteAbsence.PAUSED, SiteAbsence.UNDECIDED, SiteAbsence.BUSY)
}


class Say(Protocol):
    """A function that shows a message to the submitter: its first line, and details below it."""

    def __call__(self, *lines: str) -> None: ...


def watch(client: HubClient, number: int, say: Say) -> RunView:
    """Show each change of a run, its prints, warnings and awaited sites. Return its final state."""
    view = None
    has_seen_it_open = False
    shown_status: object = ()
    shown_position = ""
    shown_lines: list[str] = []
    shown_hosts: dict[str, str] = {}
    shown_prints = 0
    logs_due_s = 0.0
    batches_due_s = 0.0
    transfers_due_s = 0.0
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as folder:
        warnings = RunWarnings(client, number, Path(folder))
        prints = RunLog(client, number, Path(folder), PRINTS)
        for view in follow_with_last_prints(client, number):
            if view is None:
                if shown_status is not None:
                    say("the hub is offline; the run continues when it is back")
                shown_status = None
                shown_lines = []
                continue
            has_seen_it_open |= view.state in OPEN
            if view.hosts != shown_hosts and (places := describe_places(view)):
                say(places)
            shown_hosts = view.hosts
            if view.printed_lines != shown_prints:
                with suppress(MsgConnectionError):  # the next turn says so
                    for printed in prints.read_new(view):
                        say(f"{printed.actor} | {printed.text.expandtabs()}")
                    shown_prints = view.printed_lines
            # the warnings of a failed run would repeat its error
            if view.state != "failed" and (view.state not in OPEN or monotonic() > logs_due_s):
                with suppress(MsgConnectionError):  # the next turn says so
                    for line in warnings.read_new(view):
                        say(line)
                logs_due_s = monotonic() + LOGS_S
            status = _status_of(view)
            shows_batches = view.batches and monotonic() > batches_due_s
            if status != shown_status or view.position != shown_position or shows_batches:
                batches_due_s = monotonic() + max(BATCHES_S, LEAST_SHARE * view.seconds)
                lines = _progress_lines(view, explains=status != shown_status)
                if lines != shown_lines:
                    say(*lines)
                shown_lines = lines
            if view.transfers and monotonic() > transfers_due_s:
                transfers_due_s = monotonic() + transfer_interval_s(view.seconds)
                for line in transfer_lines(view.transfers):
                    say(line)
            shown_status = status
            shown_position = view.position
    assert view is not None
    if view.delivery.startswith(UNDELIVERABLE):
        say(view.delivery)
    elif view.held_back:
        say(f"warning: {display_reason(view.delivery)}")
    elif view.delivery:  # right after the end, its count would always be zero
        news = (
            "the model is ready, and the sites are downloading it"
            if has_seen_it_open
            else display_reason(view.delivery)
        )
        say(news, "'roleml runs --broker' shows how many sites have it")
    return view


def _status_of(view: RunView) -> object:
    """Return the facts whose change deserves an explanation. An open run's sites come and go all day."""
    sites: object = (view.present, view.refusals)
    if view.fleet is not None:
        sites = (set(view.refusals.values()), view.fleet.absent.keys() - _PASSING)
    return (view.state, view.reason, view.hanging, _delays(view), sites, view.awaited_runs, view.awaited_work)


def _delays(view: RunView) -> dict[str, str]:
    """Return the machines that are paused or slow to start, with their reasons. The hub may be among them."""
    return {name: why for name, why in view.waiting.items() if why.startswith(("paused", SLOW_TO_START))}


def _progress_lines(view: RunView, *, explains: bool) -> list[str]:
    """Return a line with a run's state and position. With `explains`, add the causes of a delay or error."""
    head = "  ".join(filter(None, [view.state, *progress_cells(view), view.batches and f"({view.batches})"]))
    lacks_sites = view.fleet.absent if view.fleet else view.present < len(view.hosts)
    awaits = view.awaited_runs or view.awaited_work
    is_unusual = view.reason or view.refusals or view.hanging or lacks_sites or awaits
    if not (explains and (is_unusual or _delays(view))):
        return [head]
    if view.state == "finished":  # its processes end by themselves
        view = replace(view, waiting={}, delivery="")
    details = explain_state(view, warnings=view.state == "failed")
    details = [line for line in details if line not in transfer_lines(view.transfers)]  # `watch` says them
    if view.reason and head == view.state:  # the first detail begins with the state
        return details
    return [head, *details]
