"""`roleml broker load`: loads vhosts, policies and other definitions from a file into a running broker."""

from __future__ import annotations

import argparse
import contextlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

from roleml.cli.broker.updown import read_definitions
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.admin.permissions import Provision


ADMIN_PASSWORD = "ROLEML_BROKER_ADMIN_PASSWORD"

DESCRIPTION = f"""\
Load a definitions file (vhosts, policies, exchanges, queues) into a RabbitMQ, through its management plugin.
Existing entries with the same names are replaced. The administrator's password comes from the URL or from the
environment variable {ADMIN_PASSWORD}."""


def register(actions: Any) -> None:
    """Add `load` to the actions of `roleml broker`."""
    parser = actions.add_parser("load", help="load a definitions file", description=DESCRIPTION)
    parser.add_argument(
        "file", type=Path, metavar="FILE", help="definitions file, such as brokers/definitions.json"
    )
    parser.add_argument("--to", required=True, metavar="URL", help="http[s]://user@host:15672")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Read the file, and apply it."""
    definitions = read_definitions(arguments.file)
    assert definitions is not None
    apply(arguments.to, definitions)
    print(
        f"loaded {arguments.file}: {', '.join(f'{len(each)} {kind}' for kind, each in definitions.items())}"
    )
    return 0


@contextlib.contextmanager
def administering(url: str) -> Iterator[ManagementAPI]:
    """Provide the management API. Raises CommandError if the broker cannot be reached or refuses access."""
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI

    try:
        yield ManagementAPI(url, password=os.environ.get(ADMIN_PASSWORD))
    except (ValueError, MsgConnectionError) as e:
        raise CommandError(str(e)) from e


def require_topic_permissions(api: ManagementAPI, provision: Provision) -> None:
    """Raise CommandError if the broker would drop the permissions that separate these users."""
    first_user = provision.user_of(next(iter(provision.passwords)))
    if not api.keeps_topic_permissions(provision.vhost, first_user):
        raise CommandError(
            f"the broker at {api} does not keep topic permissions, so each actor or site could read the "
            "calls of all others; nothing was changed. Use RabbitMQ"
        )


def apply(url: str, definitions: dict[str, Any]) -> None:
    """Add definitions to a broker, and replace existing ones. Raises the same errors as `administering`."""
    with administering(url) as api:
        api.import_definitions(definitions)
