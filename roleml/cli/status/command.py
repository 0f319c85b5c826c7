"""`roleml status` and `roleml top`: show the state of all actors, once or repeatedly."""

from __future__ import annotations

import argparse
import shutil
import time
from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least, positive
from roleml.cli.hub.user import connected, say
from roleml.cli.launch import add_expected, add_surveying
from roleml.cli.status.invitation import certificates_of, chosen_invitation, overview_for, url_or_invitation
from roleml.cli.surveying import expected_actors, surveying, surveyor_of
from roleml.hosting.foreground import telling
from roleml.shared.interruptions import Interruption
from roleml.shared.printable import strict_json
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.hub.common.messages import Overview
    from roleml.monitoring.survey import Survey

__all__ = ["expected_actors", "register", "run_status", "run_top", "surveying", "surveyor_of"]

SOURCES = """\
The broker's management plugin tells which actors exist, and the backlog of each role. The actors report the
rest. With a configuration, the command works without the plugin."""

STATUS = f"""\
Show the actors of an application: who is online, the status and backlog of each role, and the last errors.
With a hub, also show its sites, your runs, and the sites that they are waiting for. An invitation, in
place of CONFIG or URL, shows the part of the hub that its holder may see.
{SOURCES}"""

TOP = f"""\
Show the same as `roleml status`, with rates, and refresh it until Ctrl-C. {SOURCES}"""

STATUS_CODES = """\
exit codes: 0 success; 1 with --strict, an actor is not online, a run has lacked its quorum for a minute,
run() of a role has failed, tasks wait for a missing role, a handler is slow, a clock or a version differs, a
certificate expires soon, a hub or site has a fault such as a full disk, or the broker has an alarm; 2 usage
error; 3 the broker cannot be reached, the actors ignore this login, or they are unknown: enable the
management plugin, or name a configuration"""

TOP_CODES = """\
exit codes: 0 success; 2 usage error; 3 as for status; 130 interrupted"""


def register(commands: Any) -> None:
    """Add `status` and `top` to the command line."""
    status = commands.add_parser(
        "status", help="show actors, roles and their backlog", description=STATUS, epilog=STATUS_CODES
    )
    add_expected(status)
    add_surveying(status, broker_type=url_or_invitation)
    status.add_argument(
        "--strict", action="store_true", help="exit code 1 if an actor is not online, or has a problem"
    )
    status.add_argument("--json", action="store_true", help="print all data as JSON")
    status.set_defaults(run=run_status)
    top = commands.add_parser("top", help="show the same, live", description=TOP, epilog=TOP_CODES)
    add_expected(top)
    add_surveying(top, broker_type=url_or_invitation)
    top.add_argument(
        "-i", "--interval", metavar="SECONDS", type=positive, default=2.0, help="default: %(default)s"
    )
    top.add_argument("-n", "--number", metavar="N", type=at_least(1), help="stop after this many updates")
    top.set_defaults(run=run_top)


@telling("roleml status")
def run_status(arguments: argparse.Namespace) -> int:
    """Survey the actors once, print the result, and return the exit code."""
    from roleml.cli.status.table import LEGEND, lines
    from roleml.hub.common.messages import HUB
    from roleml.hub.common.status_text import status_lines
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.monitoring.logins import IgnoredLoginError

    invitation = chosen_invitation(arguments)
    if invitation:
        return _print_hub(overview_for(invitation, arguments.name), arguments, invitation)
    try:
        with surveying(arguments) as surveyor:
            survey = surveyor.look(arguments.timeout)
        overview = _overview(arguments) if "hub" in survey.reports.get(HUB, {}).get("roles", ()) else None
    except Interruption as interruption:
        return interruption.exit_code
    except IgnoredLoginError:  # a hub would ignore it too
        raise
    except MsgConnectionError, CommandError:  # the users of a hub need no right to survey the broker
        if arguments.config is not None or (overview := _overview(arguments)) is None:
            raise
        return _print_hub(overview, arguments, arguments.broker)
    if arguments.json:
        actors = asdict(survey)["actors"]
        if overview is not None:
            actors[HUB] |= asdict(overview)
        print(strict_json(actors, indent=2))
    else:
        # the width is 0 without a terminal, which means no limit
        print("\n".join(lines(survey, width=shutil.get_terminal_size((0, 0)).columns)))
        if survey.reports:
            print(LEGEND)
        if overview is not None:
            print("", *status_lines(overview), sep="\n")
    if not arguments.strict:
        return 0
    hub_causes = _hub_causes(overview, certificates={}) if overview else []  # the survey has those
    return _report_causes([*_survey_causes(survey), *hub_causes])


def _print_hub(overview: Overview, arguments: argparse.Namespace, broker: str | None) -> int:
    """Print only a hub's sites and runs, and return the exit code. `broker` is a URL or an invitation."""
    from roleml.hub.common.messages import HUB
    from roleml.hub.common.status_text import status_lines
    from roleml.monitoring.problems import certificate_warnings

    if arguments.json:
        print(strict_json({HUB: asdict(overview)}, indent=2))
    else:
        print("\n".join(status_lines(overview)))
    certificates = certificates_of(broker, arguments.name)
    for warning in certificate_warnings(certificates):
        say(f"warning: {warning}")
    if not arguments.strict:
        return 0
    return _report_causes(_hub_causes(overview, certificates))


def _overview(arguments: argparse.Namespace) -> Overview | None:
    """Return the sites and runs, if the broker has a hub that knows this user."""
    from roleml.messaging.exceptions import MsgConnectionError

    try:
        with connected(arguments) as client:
            return client.overview()
    except MsgConnectionError, CommandError:
        return None


def _report_causes(causes: list[str]) -> int:
    """Name the causes for which `--strict` fails, and return the exit code."""
    if not causes:
        return 0
    say("--strict fails, because:", *causes)
    return 1


def _survey_causes(survey: Survey) -> list[str]:
    """Return the problems of the actors and of their broker."""
    from roleml.hub.common.status_text import abbreviate_names
    from roleml.monitoring.problems import problems

    absent = [name for name, sight in survey.actors.items() if sight.presence != "online"]
    causes = [f"actors that are not online: {abbreviate_names(absent)}"] if absent else []
    if survey.short_of:
        causes.append(f"the broker is short of {' and '.join(survey.short_of)}")
    return causes + [problem.text for problem in problems(survey)]


def _hub_causes(overview: Overview, certificates: Mapping[str, float]) -> list[str]:
    """Return the problems of a hub that fail `--strict`. Machines with the same problem share a text."""
    from roleml.hub.common.health import Code, hub_problems
    from roleml.hub.common.messages import HUB
    from roleml.hub.common.status_text import MOST_CAUSES, abbreviate_names

    causes = []
    offline = []
    paused: dict[str, list[str]] = {}
    for problem in hub_problems(overview, certificates, time.time()):
        if not problem.code.fails_strict:
            continue
        if problem.code is Code.SITE_OFFLINE:
            offline.append(problem.site)
        elif problem.code in (Code.HUB_PAUSED, Code.SITE_PAUSED):
            paused.setdefault(problem.text.removeprefix("paused: "), []).append(problem.site or HUB)
        else:
            causes.append(problem.text)
    if offline:
        causes.append(f"sites that are offline: {abbreviate_names(offline)}")
    faults = [f"a fault has paused {abbreviate_names(names)}: {reason}" for reason, names in paused.items()]
    if faults[MOST_CAUSES:]:
        faults[MOST_CAUSES:] = ["other faults have paused further sites; 'roleml devices' lists them"]
    return causes + faults


@telling("roleml top")
def run_top(arguments: argparse.Namespace) -> int:
    """Survey the actors until interrupted, and return the exit code."""
    from roleml.cli.status.screen import screen

    if chosen_invitation(arguments):
        raise CommandError(
            "top shows actors, and takes no invitation; for a hub, use 'roleml status' or 'roleml ui'"
        )
    before: Survey | None = None
    left = arguments.number
    try:
        with surveying(arguments) as surveyor, screen() as draw:
            while left is None or left > 0:
                began_s = time.monotonic()
                survey = surveyor.look(arguments.timeout)
                draw(survey, before)
                before, left = survey, None if left is None else left - 1
                if left != 0:
                    time.sleep(max(0.0, began_s + arguments.interval - time.monotonic()))
    except Interruption as interruption:
        return interruption.exit_code
    return 0
