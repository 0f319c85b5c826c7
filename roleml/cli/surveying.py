"""A surveyor from the options of a command, for all commands that look at running actors."""

from __future__ import annotations

import argparse
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from functools import cache, partial
from typing import TYPE_CHECKING

from roleml.shared.usage import CommandError

if TYPE_CHECKING:
    from roleml.core.actor.actor import BaseActor
    from roleml.core.actor.reports import Report
    from roleml.messaging.exceptions import MessagingError
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.url import BrokerURL
    from roleml.monitoring.survey import Ask, Surveyor


@contextmanager
def surveying(arguments: argparse.Namespace) -> Iterator[Surveyor]:
    """Yield a surveyor. It connects to the broker as an actor when it first has an actor to ask.

    A broker that is short of memory or disk space does not accept new actors, but its management API still
    responds.

    Raises:
        CommandError: the broker or the configuration cannot be used.
        MsgConnectionError: the broker or its management API cannot be reached.
        Interruption: a signal requested the end, or the terminal was closed.
    """
    from roleml.cli.observer import Observer, observer_name, observing, stop_signals
    from roleml.messaging.exceptions import MsgConnectionError
    from roleml.messaging.rabbitmq.admin.sync_connection import connect

    expected, name = expected_actors(arguments), arguments.name or observer_name()
    with stop_signals(), ExitStack() as stack:

        @cache
        def observer() -> BaseActor:
            return stack.enter_context(observing(arguments.broker, Observer(), name=name))

        def ask(actors: Collection[str], timeout_s: float) -> Mapping[str, Report | MessagingError | None]:
            unasked = _without_sessions(observer().profile.name, actors, arguments)
            return {
                **unasked,
                **observer().reports_of([each for each in actors if each not in unasked], timeout_s),
            }

        try:
            yield surveyor_of(name, ask, arguments, expected)
        except MsgConnectionError:
            # The errors of the management API blame its plugin or its password, also if no broker runs.
            connect(_broker_of(name, arguments)[0], "status").close()
            raise


def surveyor_of(name: str, ask: Ask, arguments: argparse.Namespace, expected: Sequence[str]) -> Surveyor:
    """Return a surveyor that acts as the actor ``name``. Raises CommandError if the broker cannot be used."""
    from roleml.messaging.rabbitmq.admin.tls import certificate_ends
    from roleml.messaging.rabbitmq.topology import user_of
    from roleml.monitoring.survey import Surveyor

    url, api = _broker_of(name, arguments)
    certificates, has_own_user = partial(certificate_ends, url), url.user == user_of(url.vhost, name)
    return Surveyor(name, ask, api, url.vhost, expected, certificates, has_own_user=has_own_user)


def _without_sessions(
    name: str, actors: Collection[str], arguments: argparse.Namespace
) -> dict[str, MessagingError]:
    """Return an error for each actor that would reject the session ``name`` as a forged sender."""
    from roleml.messaging.exceptions import MessagingError, MsgConnectionError
    from roleml.messaging.observers import owner_of
    from roleml.messaging.rabbitmq.admin.cleanup import connected_processes

    if name == owner_of(name):
        return {}
    url, api = _broker_of(name, arguments)
    try:
        processes = connected_processes(api, url.vhost) if url.identity_of(name) else {}
    except MsgConnectionError:  # the survey reports this
        return {}
    text = f"runs an earlier build of RoleML, which only answers the first observer named {owner_of(name)}"
    earlier = [each for each in actors if each in processes and "build" not in processes[each]]
    return {each: MessagingError(f"{each} {text}") for each in earlier}


def _broker_of(name: str, arguments: argparse.Namespace) -> tuple[BrokerURL, ManagementAPI]:
    from roleml.cli.observer import reachable_broker
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI
    from roleml.messaging.rabbitmq.url import BrokerURL

    try:
        url = BrokerURL.parse(reachable_broker(arguments.broker), name)
        api = ManagementAPI.beside(url, arguments.management)
    except ValueError as error:
        raise CommandError(str(error)) from error
    return url, api


def expected_actors(arguments: argparse.Namespace) -> list[str]:
    """Return the actors in the configuration, if there is one. Raises CommandError if it cannot be read."""
    if arguments.config is None:
        return []
    from roleml.experiments.checks.files import read_or_refuse

    return list(read_or_refuse(arguments.config).actors)
