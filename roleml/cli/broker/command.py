"""`roleml broker`: its actions, each of which has a module."""

from __future__ import annotations

from typing import Any

from roleml.cli.broker import forget, load, provision, updown


def register(commands: Any) -> None:
    """Add `broker` to the command line."""
    parser = commands.add_parser("broker", help="start, stop or set up a RabbitMQ broker")
    actions = parser.add_subparsers(title="actions", metavar="ACTION", dest="action", required=True)
    updown.register(actions)
    load.register(actions)
    forget.register(actions)
    provision.register(actions)
