"""`roleml prometheus`: serves the metrics of all actors of an application at one address."""

from __future__ import annotations

import argparse
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from importlib.util import find_spec
from typing import TYPE_CHECKING, Any, NamedTuple

from roleml.cli.command import at_least
from roleml.cli.hub.user import connected
from roleml.cli.launch import add_expected, add_surveying
from roleml.cli.status.invitation import chosen_invitation, url_or_invitation
from roleml.cli.surveying import surveying
from roleml.hosting.foreground import telling
from roleml.shared.extras import install_command
from roleml.shared.interruptions import Interruption
from roleml.shared.usage import CommandError
from roleml.shared.waiting import Milestone

if TYPE_CHECKING:
    from prometheus_client.registry import Collector


DESCRIPTION = """\
Serve the metrics of a running application to Prometheus: calls, durations, bytes, backlogs, redeliveries and
failures of each actor and role. The actors reply through the broker, so Prometheus needs access to this
process only. The actors are found through the broker's management plugin, or a configuration.

With an invitation in place of CONFIG or URL, serve the sites and runs of a hub, as far as 'roleml status'
shows them to its holder."""

EXIT_CODES = """\
exit codes: 130 interrupted; 143 stopped by SIGTERM; 2 usage error, the port is in use, or the invitation has
been revoked; 3 the broker cannot be reached, the actors ignore this login, or they are unknown: enable the
management plugin, or name a configuration"""


class _Source(NamedTuple):
    """The origin of the metrics."""

    collector: Collector
    #: blocks for as long as the collector can work
    wait: Callable[[], None]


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
    add_surveying(parser, broker_type=url_or_invitation)
    parser.set_defaults(run=run)


@telling("roleml prometheus")
def run(arguments: argparse.Namespace) -> int:
    """Serve until stopped, and return the exit code."""
    if find_spec("prometheus_client") is None:
        raise CommandError(f"this needs prometheus-client: {install_command('prometheus')}")

    try:
        with _collecting(arguments) as source:
            _serve(source, arguments)
    except Interruption as interruption:
        return interruption.exit_code
    return 0


@contextmanager
def _collecting(arguments: argparse.Namespace) -> Iterator[_Source]:
    """Yield the source that `status` would show. Raise errors now, not at a scrape."""
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.monitoring.logins import IgnoredLoginError

    invitation = chosen_invitation(arguments)
    with ExitStack() as stack:
        if invitation:
            yield stack.enter_context(_collecting_from_hub(invitation, arguments, may_be_offline=True))
            return
        try:
            source = stack.enter_context(_collecting_from_actors(arguments))
        except (MsgConnectionError, CommandError) as error:  # a hub's users may not survey the broker
            if arguments.config is not None or isinstance(error, IgnoredLoginError):
                raise
            try:
                source = stack.enter_context(_collecting_from_hub(arguments.broker, arguments))
            except MsgConnectionError, CommandError:
                raise error from None
        yield source


@contextmanager
def _collecting_from_actors(arguments: argparse.Namespace) -> Iterator[_Source]:
    from roleml.cli.prometheus.collector import ApplicationCollector

    with surveying(arguments) as surveyor:
        surveyor.look(arguments.timeout)
        yield _Source(ApplicationCollector(surveyor, arguments.timeout), Milestone().wait)


@contextmanager
def _collecting_from_hub(
    broker: str | None, arguments: argparse.Namespace, *, may_be_offline: bool = False
) -> Iterator[_Source]:
    """Yield the hub at `broker`, which is a URL or the path of an invitation."""
    from roleml.cli.prometheus.hub_collector import HubCollector, visible_overview
    from roleml.core.logs import configure_logging
    from roleml.hub.common.login import user_login
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.rabbitmq.admin.tls import certificate_ends
    from roleml.messaging.rabbitmq.url import BrokerURL

    name, url = user_login(broker, arguments.name)
    configure_logging(name, console_level="WARNING")
    with connected(argparse.Namespace(broker=broker, name=arguments.name)) as client:
        try:
            visible_overview(client)
        except MsgConnectionError:
            if not may_be_offline:
                raise
        certificates = partial(certificate_ends, BrokerURL.parse(url, name))
        collector = HubCollector(partial(visible_overview, client), certificates, arguments.timeout)
        yield _Source(collector, client.wait_while_logged_in)


def _serve(source: _Source, arguments: argparse.Namespace) -> None:
    from prometheus_client import CollectorRegistry, start_http_server

    from roleml.cli.prometheus.collector import CleaningCollector

    registry = CollectorRegistry()
    registry.register(CleaningCollector(source.collector))
    try:
        server, thread = start_http_server(arguments.port, arguments.address, registry)
    except OSError as error:
        where = f"{arguments.address}:{arguments.port}"
        raise CommandError(f"cannot listen on {where}: {error.strerror}; choose another --port") from error
    try:
        print(f"http://{arguments.address}:{server.server_port}/metrics", flush=True)
        source.wait()
    finally:
        server.shutdown()
        server.server_close()
        thread.join()
