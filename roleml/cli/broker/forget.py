"""`roleml broker forget`: removes the queues and exchanges of actors that will not return."""

from __future__ import annotations

import argparse
from typing import TYPE_CHECKING, Any

from roleml.cli.launch import add_management, broker_url, rabbitmq_chosen
from roleml.shared.units import counted
from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.messaging.rabbitmq.admin.cleanup import Leftovers
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.url import BrokerURL


DESCRIPTION = """\
Delete the queues and exchanges of actors that will not return. Without this command, a broker keeps the task
queues of an actor for a week after it leaves, and its event exchanges for good if it was killed. The command
needs the broker's management plugin. It does not delete anything of a connected actor. If an actor has a
backlog of tasks, or if the command cannot count it, it needs --force, as the callers would wait forever."""

EXIT_CODES = """\
exit codes: 0 everything was deleted; 1 something was kept; 2 usage error, or the management plugin cannot be
reached"""


def register(actions: Any) -> None:
    """Add `forget` to the actions of `roleml broker`."""
    parser = actions.add_parser(
        "forget", help="delete the queues of lost actors", description=DESCRIPTION, epilog=EXIT_CODES
    )
    add = parser.add_argument
    add("actors", nargs="+", metavar="ACTOR", help="name of an actor")
    add(
        "--broker", metavar="URL", type=broker_url, help="amqp://user:password@host/vhost; else ROLEML_BROKER"
    )
    add_management(parser)
    add("--force", action="store_true", help="also delete its backlog and its dead-lettered tasks")
    add("-n", "--dry-run", action="store_true", help="show what would be deleted, but delete nothing")
    parser.set_defaults(run=run)


def run(arguments: argparse.Namespace) -> int:
    """Find and delete the leftovers, report them, and return the exit code."""
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.rabbitmq.admin.cleanup import Leftovers, leftovers
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI

    broker = rabbitmq_chosen(arguments.broker)
    try:
        api = ManagementAPI.beside(broker, arguments.management)
        found = leftovers(api, broker.vhost)
    except (ValueError, MsgConnectionError) as error:
        raise CommandError(str(error)) from error
    alone = False
    for name in dict.fromkeys(arguments.actors):
        of_actor = found.get(name, Leftovers(name))
        reason = _why_not(of_actor, api, broker, force=arguments.force, dry_run=arguments.dry_run)
        if not reason and not arguments.dry_run:
            try:
                of_actor.delete(api, broker.vhost, tasks=arguments.force)
            except MsgConnectionError as error:
                reason = f"cannot delete everything: {error}"
        alone = alone or bool(reason)
        print(f"{name}: {reason or _told(of_actor, dry_run=arguments.dry_run)}")
    return int(alone)


def _why_not(
    of_actor: Leftovers, api: ManagementAPI, broker: BrokerURL, *, force: bool, dry_run: bool
) -> str:
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.rabbitmq.admin.cleanup import count_messages

    if of_actor.connected:
        return "kept, as it is connected; stop it first"
    if force or not of_actor.task_queues:
        return ""
    try:
        lengths = api.queue_lengths(broker.vhost)
        tasks = {name: lengths[name] for name in of_actor.task_queues if lengths.get(name)}
        if not tasks and not dry_run:
            tasks = count_messages(broker, of_actor.task_queues)
    except MsgConnectionError as error:
        return f"kept, as it may have tasks, which cannot be counted: {error}. Delete them with --force"
    if not tasks:
        return ""
    kept = ", ".join(f"{count} in {name}" for name, count in sorted(tasks.items()))
    return f"kept, as it has tasks: {kept}; delete them with --force"


def _told(of_actor: Leftovers, *, dry_run: bool) -> str:
    if not of_actor.queues and not of_actor.exchanges:
        return "nothing to delete"
    if dry_run:
        return "would delete " + ", ".join([*sorted(of_actor.queues), *sorted(of_actor.exchanges)])
    return (
        f"deleted {counted(len(of_actor.queues), 'queue')} and {counted(len(of_actor.exchanges), 'exchange')}"
    )
