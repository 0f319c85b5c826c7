"""`roleml doctor`: checks that a broker meets the needs of actors, and finds problems of connected actors."""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.launch import add_management, broker_url, rabbitmq_chosen
from roleml.cli.surveying import surveying
from roleml.hosting.foreground import NO_BROKER
from roleml.shared.interruptions import Interruption
from roleml.shared.printable import printable, strict_json
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.admin.diagnostics import Finding
    from roleml.messaging.rabbitmq.url import BrokerURL
    from roleml.monitoring.survey import Survey


DESCRIPTION = """\
Check a RabbitMQ broker. The command tests what actors need: connection, permissions, and messages of all
sizes. The broker's management plugin also shows alarms, queues without a consumer, and actors with different
versions of RoleML. The actors report missing roles, slow handlers, their clocks and their certificates. Each
finding says how to fix it. Nothing remains on the broker.

With an invitation, check the whole path to its hub: the file, the proxy, TLS, the login, and the hub."""

EXIT_CODES = """\
exit codes: 0 no errors (there may be warnings); 1 errors, or warnings with --strict; 2 usage error;
3 no connection to the broker"""

#: The time for actors to send their reports.
ANSWER_S = 5.0

_SIGNS = {"ok": "ok     ", "warning": "warning", "error": "ERROR  "}


def register(commands: Any) -> None:
    """Add `doctor` to the command line."""
    parser = commands.add_parser(
        "doctor", help="check a broker for problems", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add("invitation", metavar="INVITATION", type=Path, nargs="?", help="the file of a site, user or hub")
    add(
        "--broker",
        metavar="URL",
        type=_url_or_file,
        help="amqp://user:password@host/vhost; else ROLEML_BROKER",
    )
    add_management(parser)
    add("--actor", metavar="NAME", help="also check whether an actor with this name can connect")
    add("--strict", action="store_true", help="treat warnings as errors")
    add("--json", action="store_true", help="print the findings as a JSON list")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Examine the broker, print the findings, and return the exit code."""
    findings = _choose_checks(arguments)
    try:
        found = []
        for finding in findings:
            found.append(finding)
            if not arguments.json:
                _show(finding)
    except Interruption as interruption:
        return interruption.exit_code
    except ValueError as error:
        raise CommandError(str(error)) from error
    if arguments.json:
        print(strict_json([{"code": each.code, **asdict(each)} for each in found], indent=2))
    if any((finding.level, finding.subject) == ("error", "connection") for finding in found):
        return NO_BROKER
    bad = {"error", "warning"} if arguments.strict else {"error"}
    return 1 if any(finding.level in bad for finding in found) else 0


def _url_or_file(text: str) -> str | Path:
    """Parse `--broker`, which takes an invitation too, as it does in the commands for a hub."""
    return Path(text) if os.path.isfile(text) else broker_url(text)


def _choose_checks(arguments: argparse.Namespace) -> Iterator[Finding]:
    """Return the findings about the invitation, if there is one, and otherwise those about the broker."""
    target = arguments.invitation or arguments.broker
    if not isinstance(target, Path):
        return _examine(rabbitmq_chosen(target, arguments.actor or ""), arguments)
    if (arguments.invitation and arguments.broker) or arguments.actor or arguments.management:
        raise CommandError("an invitation has the whole login; remove --broker, --actor and --management")
    from roleml.cli.doctor.invitation import examine_invitation

    return examine_invitation(target)


def _examine(broker: BrokerURL, arguments: argparse.Namespace) -> Iterator[Finding]:
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.observers import OBSERVER_ROLE
    from roleml.messaging.rabbitmq.admin.diagnostics import Finding, probe
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.admin.tls import certificate_ends
    from roleml.monitoring.diagnosis import findings, silent_actors
    from roleml.monitoring.logins import REMEDY, IgnoredLoginError
    from roleml.monitoring.problems import IgnoredLoginFinding, notable_waits, problems
    from roleml.monitoring.survey import Survey

    failed, name_in_use = set(), None
    for finding in probe(broker, arguments.actor):
        if finding.level == "error":
            failed.add(finding.subject)
        if (finding.level, finding.subject) == ("error", "name"):
            name_in_use = finding  # the survey tells by whom
        else:
            yield finding
    survey, unasked = None, None
    if failed <= {"name", "limits"}:
        try:
            survey = _survey(broker, arguments)
        except IgnoredLoginError as error:
            text = f"could not ask the actors: {error.cause}"
            yield IgnoredLoginFinding("warning", "connection", text, REMEDY)
        except MsgConnectionError as error:
            unasked = error
    survey = survey or Survey({}, None, 0.0, certificates=certificate_ends(broker))
    if name_in_use is not None:
        report = survey.reports.get(arguments.actor)
        shared = Finding("ok", "name", f"{arguments.actor!r} is an observer, and others may share its name")
        yield shared if report and list(report["roles"]) == [OBSERVER_ROLE] else name_in_use
    yield from problems(survey)
    yield from (Finding("ok", "waits", wait.describe()) for wait in notable_waits(survey))
    yield from silent_actors(survey)
    if "connection" in failed and arguments.management is None:
        return
    found = list(findings(ManagementAPI.beside(broker, arguments.management), broker.vhost, survey))
    yield from found
    if unasked is not None and all(each.subject != "management" for each in found):
        remedy = "use the broker user of an observer, and name it with --actor"
        if "limits" in failed:
            remedy = "raise the limit that is named above, and repeat this command"
        yield Finding("warning", "connection", f"cannot ask the actors for their reports: {unasked}", remedy)


def _survey(broker: BrokerURL, arguments: argparse.Namespace) -> Survey:
    """Ask the actors. With the user of an actor, use a session, which leaves its name and inbox alone."""

    from roleml.messaging.observers import new_session

    application, _, actor = broker.user.rpartition(".")
    owner = actor if application == broker.vhost else arguments.actor
    name = new_session(owner) if owner else None
    with surveying(argparse.Namespace(**vars(arguments), config=None, name=name)) as surveyor:
        return surveyor.look(ANSWER_S)


def _show(finding: Finding) -> None:
    print(printable(f"{_SIGNS[finding.level]} {finding.subject}: {finding.text}", indent=" " * 8))
    if finding.remedy:
        print(printable(f"        -> {finding.remedy} [{finding.code}]"))
