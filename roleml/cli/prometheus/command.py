"""`roleml prometheus`: serves the metrics of all actors of an application at one address."""

from __future__ import annotations

import argparse
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any

from roleml.cli.command import at_least
from roleml.cli.launch import add_expected, add_surveying
from roleml.cli.surveying import surveying
from roleml.hosting.foreground import telling
from roleml.shared.extras import install_command
from roleml.shared.interruptions import Interruption
from roleml.shared.usage import CommandError
from roleml.shared.waiting import Milestone

if TYPE_CHECKING:
    from roleml.monitoring.survey import Surveyor


DESCRIPTION = """\
Serve the metrics of a running application to Prometheus: calls, durations, bytes, backlogs, redeliveries and
failures of each actor and role. The actors reply through the broker, so Prometheus needs access to this
process only. The actors are found through the broker's management plugin, or a configuration."""

EXIT_CODES = """\
exit codes: 130 interrupted; 143 stopped by SIGTERM; 2 usage error, or the port is in use; 3 the broker cannot
be reached, the actors ignore this login, or they are unknown: enable the management plugin, or name a
configuration"""


def register(commands: Any) -> None:
    """Add `prometheus` to the command line."""
    parser = commands.add_parser(
        "prometheus", help="serve metrics to Prometheus", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add_expected(parser)
    add(
        "--port",
        type=at_least(0),
        default=9464,
        metavar="N",
        help="port to listen on; 0 chooses a free one (default: %(default)s)",
    )
    add("--address", default="127.0.0.1", metavar="HOST", help="address to listen on (default: %(default)s)")
    add_surveying(parser)
    parser.set_defaults(run=run)


@telling("roleml prometheus")
def run(arguments: argparse.Namespace) -> int:
    """Serve until stopped, and return the exit code."""
    if find_spec("prometheus_client") is None:
        raise CommandError(f"this needs prometheus-client: {install_command('prometheus')}")

    try:
        with surveying(arguments) as surveyor:
            surveyor.look(arguments.timeout)  # report errors now, not at the first scrape
            _serve(surveyor, arguments)
    except Interruption as interruption:
        return interruption.exit_code
    return 0


def _serve(surveyor: Surveyor, arguments: argparse.Namespace) -> None:
    from prometheus_client import CollectorRegistry, start_http_server

    from roleml.cli.prometheus.collector import ApplicationCollector

    registry = CollectorRegistry()
    registry.register(ApplicationCollector(surveyor, arguments.timeout))
    try:
        server, thread = start_http_server(arguments.port, arguments.address, registry)
    except OSError as error:
        where = f"{arguments.address}:{arguments.port}"
        raise CommandError(f"cannot listen on {where}: {error.strerror}; choose another --port") from error
    try:
        print(f"http://{arguments.address}:{server.server_port}/metrics", flush=True)
        Milestone().wait()
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
