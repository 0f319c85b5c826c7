"""The temporary actor through which the command line calls and listens."""

from __future__ import annotations

import os
import re
import signal
import socket
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager

from roleml.cli.launch import chosen_broker
from roleml.core.actor.actor import BaseActor
from roleml.core.actor.native import NATIVE_ROLE_NAME
from roleml.core.context import ActorProfile, Context, RoleInstanceID
from roleml.core.logs import configure_logging
from roleml.core.role.base import Role
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.observers import OBSERVER_ROLE, new_session, owner_of
from roleml.messaging.rabbitmq.errors import name_refused, name_taken
from roleml.shared.interruptions import StopSignals, leave_at_once
from roleml.shared.posix import has_posix
from roleml.shared.usage import CommandError

ROLE = OBSERVER_ROLE
#: The time for the holder of a name to tell whether it is an observer.
OWNER_S = 2.0


class Observer(Role):
    """A role without channels, which only makes calls."""


@contextmanager
def observing(
    broker: str | None,
    role: Role,
    relationships: Mapping[str, Sequence[RoleInstanceID]] | None = None,
    name: str | None = None,
) -> Iterator[BaseActor]:
    """Run ``role`` on its own actor at a broker within this context. Yields the actor.

    Raises:
        CommandError: the broker does not connect processes.
        MsgConnectionError: the broker cannot be used.
        Interruption: see `stop_signals`.
    """
    url, name = reachable_broker(broker), name or observer_name()
    configure_logging(name, console_level="WARNING")

    def connect(as_name: str) -> BaseActor:
        return BaseActor(
            Context.build(ActorProfile(as_name), initial_relationships=relationships), broker=url
        )

    with stop_signals() as signals, ExitStack() as stack:
        with signals.postponed():  # the actor connects to the broker when it is created
            actor = under_name(name, connect)
            stack.callback(actor.stop)
            stack.callback(signals.hold)
        check_owner(actor, name)
        actor.add_role(ROLE, role)
        actor.start()
        yield actor


def under_name[T](name: str, connect: Callable[[str], T]) -> T:
    """Connect as ``name``, or as a session of it if the name is in use. Call `check_owner` next.

    The name itself comes first, since only a session needs a question to the name's owner.
    """
    try:
        return connect(name)
    except MsgConnectionError as error:
        if not name_refused(error):
            raise
    return connect(new_session(owner_of(name)))


def check_owner(actor: BaseActor, name: str) -> None:
    """Raise MsgConnectionError if ``actor`` shares ``name`` with an actor of the application."""
    if actor.profile.name != name:
        report = actor.reports_of([name], OWNER_S)[name]
        if isinstance(report, dict) and NATIVE_ROLE_NAME in report["roles"]:
            raise name_taken(name)


def stop_signals() -> StopSignals:
    """Return a context manager in which Ctrl-C, SIGTERM and a closed terminal raise `Interruption`.

    An observer can then leave the broker. Otherwise, it would stay connected for minutes. `nohup` is
    respected.
    """
    numbers = [signal.SIGINT, signal.SIGTERM]
    if has_posix() and signal.getsignal(signal.SIGHUP) is not signal.SIG_IGN:
        numbers.append(signal.SIGHUP)
    return StopSignals(_again, numbers)


def _again(number: int) -> None:
    if number in (signal.SIGINT, signal.SIGTERM):  # the shell and the system may both send SIGHUP
        leave_at_once(number)


def observer_name() -> str:
    """Return the default name of an observer."""
    host = re.sub(r"\W", "-", socket.gethostname())[:40]
    return f"observer-{host}-{os.getpid()}"


def reachable_broker(broker: str | None) -> str:
    """Return the broker to use. Raises CommandError if it does not connect processes."""
    url = chosen_broker(broker)
    if url.startswith(("embedded:", "disabled:")):
        raise CommandError(
            "other processes cannot reach an embedded broker; name a RabbitMQ with --broker "
            "amqp://user:password@host/vhost, or ROLEML_BROKER"
        )
    return url


def target_of(text: str) -> RoleInstanceID:
    """Parse `actor/role`. An actor alone means its native role. Raises CommandError for anything else."""
    actor, slash, role = text.partition("/")
    if not actor or (slash and not role) or "/" in role:
        raise CommandError(f"{text!r} is not a role instance: write actor/role, such as server/coordinator")
    return RoleInstanceID(actor, role or "actor")
