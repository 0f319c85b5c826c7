"""`roleml graph`: draws the connections between actors, of a configuration or of a running application."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.launch import add_surveying
from roleml.cli.surveying import surveying
from roleml.hosting.foreground import telling
from roleml.shared.printable import printable
from roleml.shared.replacing import replace_text
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.runs.topology import Topology


DESCRIPTION = """\
Draw the actors of a configuration, their roles, and the connections between roles: calls, events, and other
relationships. Calls are found in the code where it names the relationship and the channel. Actors of one kind
are drawn as one. The modules that the configuration names are imported, but nothing runs.

With --live, draw the running actors, with the number of their calls, and their subscriptions. The actors are
found through the broker's management plugin, or a configuration."""

EXIT_CODES = """\
exit codes: 0 success; 1 the configuration has errors, and the valid part was drawn; 2 usage error, or the
configuration cannot be read; 3 with --live, as for roleml status"""


def register(commands: Any) -> None:
    """Add `graph` to the command line."""
    parser = commands.add_parser(
        "graph",
        help="draw the roles and the connections between them",
        description=DESCRIPTION,
        epilog=EXIT_CODES,
    )
    add = parser.add_argument
    add("config", metavar="CONFIG", nargs="?", help="configuration of an actor, a list of actors, or a run")
    add(
        "-f",
        "--format",
        choices=["text", "mermaid", "dot", "svg"],
        default="text",
        help="output format; svg needs Graphviz (default: %(default)s)",
    )
    add("-o", "--output", type=Path, metavar="FILE", help="output file (default: standard output)")
    add("--live", action="store_true", help="draw the running actors of a broker")
    add_surveying(parser)
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Draw the graph, and return the exit code."""
    if arguments.live:
        return _run_live(arguments)
    from roleml.experiments.checks.files import read_or_refuse
    from roleml.experiments.checks.topology import Topology

    if arguments.config is None:
        raise CommandError("nothing to draw: name a configuration, or use --live for the running actors")
    check = read_or_refuse(arguments.config)
    _write(Topology.of(check.actors_with_roles), arguments)
    mistakes = len(check.findings.errors)
    if mistakes:
        print(
            f"the configuration has {counted(mistakes, 'error')}; list them with: "
            f"roleml check {arguments.config}",
            file=sys.stderr,
        )
    return 1 if mistakes else 0


@telling("roleml graph")
def _run_live(arguments: argparse.Namespace) -> int:

    from roleml.runs.topology import Topology

    with surveying(arguments) as surveyor:
        survey = surveyor.look(arguments.timeout)
    reports = {name: sight.report for name, sight in survey.actors.items() if sight.report is not None}
    for name in survey.actors.keys() - reports.keys():
        print(f"skipped {name}: it is {survey.actors[name].presence}", file=sys.stderr)
    _write(Topology.live(reports), arguments)
    return 0


def _write(topology: Topology, arguments: argparse.Namespace) -> None:
    from roleml.cli.graph import draw

    drawn = getattr(draw, arguments.format)(topology)
    if arguments.output is None:
        print(printable(drawn, indent=""))
    else:
        replace_text(arguments.output, drawn + "\n")
