"""The exchanges, queues and routing keys on the broker, and the steps that declare them.

The management pages show the names, and the permissions of provisioned users depend on them. Names of actors
and roles have no dots, so they can be extracted from a name. `observers` describes the one exception.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Generator, Iterable, Mapping
from functools import partial
from typing import Any, NamedTuple

import pika.channel

from roleml.messaging.envelope import Address, Envelope, Kind
from roleml.messaging.filters import OPAQUE, Filters
from roleml.messaging.observers import owner_of
from roleml.messaging.rabbitmq.headers import stamp_headers
from roleml.messaging.rabbitmq.steps import ChannelSteps, Steps, one, together

CALL = "rml.call"
"""The topic exchange for messages to one actor."""
PRESENCE = "rml.presence"
"""The topic exchange for presence."""

#: The key, at each of these two, of the notice that the other one was deleted with all its bindings.
REBIND_KEY = "rml.rebind"

#: The end of the name of each `waiting_exchange`.
WAITING = ".@waiting"

#: The endpoint of an actor's native role. It has no queues: its few requests go to the inbox.
OWN_ENDPOINT = "actor"

#: The version of the names, keys and arguments in this file. Actors with different versions cannot
#: communicate.
LAYOUT = 3

#: Time in seconds after which the broker deletes an unused queue. Never change a value without the name of
#: the queue: the broker refuses to declare an existing queue with other arguments.
SERVICES_EXPIRES_S = 600
TASKS_EXPIRES_S = 7 * 24 * 3600
WILLS_EXPIRES_S = 60
#: The number of redeliveries after which the broker drops a message: practically never. (RabbitMQ 3 treats a
#: negative value as 0.) The ledger dead-letters tasks that kill their process.
NO_DELIVERY_LIMIT = 2**31 - 1


class Endpoint(NamedTuple):
    """The channels of one role."""

    services: tuple[str, ...] = ()
    tasks: tuple[str, ...] = ()

    def channels_of(self, kind: Kind) -> tuple[str, ...]:
        """Return its tasks, or else its services."""
        return self.tasks if kind is Kind.TASK else self.services


class Binding(NamedTuple):
    """A binding of the queue of a process."""

    exchange: str
    key: str = ""
    arguments: tuple[tuple[str, str], ...] = ()


# names


def user_of(application: str, actor: str) -> str:
    """Return the broker user of an actor. The application is a vhost; users belong to the whole broker."""
    return f"{application}.{owner_of(actor)}"


def request_queue(actor: str, endpoint: str, kind: Kind) -> str:
    """Return the queue for the services or the tasks of a role."""
    return inbox_queue(actor) if endpoint == OWN_ENDPOINT else f"q.{actor}.{endpoint}.{kind.value}s"


def queue_of(request: Envelope) -> str:
    """Return the queue through which a request reaches its actor."""
    actor, endpoint = request.target
    return (
        inbox_queue(actor) if request.kind is Kind.CONTROL else request_queue(actor, endpoint, request.kind)
    )


def consumer_tag(actor: str, endpoint: str, kind: Kind) -> str:
    """Return the name of the consumer of a `request_queue`."""
    return f"{actor}:inbox" if endpoint == OWN_ENDPOINT else f"{actor}/{endpoint}:{kind.value}s"


def labelled_tag(tag: str, label: str) -> str:
    """Add the ``label`` of a broker URL to the name of a consumer, within AMQP's limit of 255 bytes."""
    if not label:
        return tag
    return f"{tag} for {label}".encode()[:255].decode(errors="ignore")


def inbox_queue(actor: str) -> str:
    """Return the queue for replies and requests to the actor itself. Its consumer owns the actor's name."""
    return f"q.{actor}.@inbox"


def name_exchange(actor: str) -> str:
    """Return the exchange in front of the process of an actor. On a cluster, it is the lock on its name."""
    return f"x.{actor}.@name"


def waiting_exchange(actor: str) -> str:
    """Return the exchange with the marks of those who wait for an actor's first events: see `roll_call`."""
    return f"x.{owner_of(actor)}{WAITING}"


def process_queue(actor: str, boot: str) -> str:
    """Return the queue for events, presence and chunks, which the actors of a process share.

    It is named after the first of them, and belongs to one connection, whose id ``boot`` is.
    """
    return f"q.{actor}.@process.{boot}"


def wills_queue(actor: str, boot: str) -> str:
    """Return the queue for the last wills of the actors of a process."""
    return f"q.{owner_of(actor)}.@wills.{boot}"


def dead_queue(actor: str) -> str:
    """Return the queue for dead-lettered tasks."""
    return f"q.{actor}.@dead"


def event_exchange(source: Address, channel: str) -> str:
    """Return the exchange of an event channel."""
    return f"x.{source[0]}.{source[1]}.{channel}"


def filter_exchange(source: Address, channel: str) -> str:
    """Return the exchange behind that one, for subscribers with conditions."""
    return f"{event_exchange(source, channel)}.where"


# routing keys


def call_key(envelope: Envelope) -> str:
    """Return the key of a message with one addressee.

    Each channel of a role has its own key, so the broker returns messages for missing channels.
    """
    actor, endpoint = envelope.target
    kind = envelope.kind
    if kind is Kind.SERVICE and endpoint != OWN_ENDPOINT:
        return f"to.{actor}.{endpoint}.service.{envelope.channel}"
    if kind is Kind.TASK or kind is Kind.CANCEL:
        if endpoint == OWN_ENDPOINT:
            return f"to.{actor}.{endpoint}.task"
        return f"to.{actor}.{endpoint}.task.{envelope.channel}"
    return f"to.{actor}.@inbox"


def request_key(actor: str, endpoint: str, kind: Kind, channel: str) -> str:
    """Return the key of a request. The tasks of the actor's own role share one, since a binding is slow."""
    key = f"to.{actor}.{endpoint}.{kind.value}"
    return key if endpoint == OWN_ENDPOINT else f"{key}.{channel}"


def request_routes(actor: str, endpoints: Mapping[str, Endpoint]) -> list[tuple[str, str]]:
    """Return the queue and the key of each binding for the requests and replies to an actor."""
    routes = [(inbox_queue(actor), inbox_key(actor))]
    for name, endpoint in endpoints.items():
        services = () if name == OWN_ENDPOINT else endpoint.services
        for kind, channels in ((Kind.SERVICE, services), (Kind.TASK, endpoint.tasks)):
            queue = request_queue(actor, name, kind)
            routes += [(queue, request_key(actor, name, kind, each)) for each in channels]
    return list(dict.fromkeys(routes))


def inbox_key(actor: str) -> str:
    return f"to.{actor}.@inbox"


def process_key(actor: str) -> str:
    """Return the key for pings and chunks of service requests. It is bound while the actor is connected."""
    return f"to.{actor}.@process"


def unbound_key(actor: str) -> str:
    """Return a key that no actor binds. Unless the broker returns its message, there is a foreign binding."""
    return f"to.{actor}.@nobody"


def dead_key(actor: str) -> str:
    return f"to.{actor}.@dead"


def wills_key(queue: str) -> str:
    """Return the key of a `wills_queue`."""
    return f"to.{queue.removeprefix('q.')}"


def presence_key(actor: str, state: str) -> str:
    return f"{owner_of(actor)}.{state}"


def is_task_key(key: str) -> bool:
    """Return true for the keys of tasks, and of their chunks."""
    words = key.split(".", 5)
    position = 4 if len(words) > 4 and words[2].startswith("@") else 3  # the name of a session has a dot
    return words[position : position + 1] == [Kind.TASK.value]


# bindings of the process's queue


def presence_binding(actor: str) -> Binding:
    return Binding(PRESENCE, presence_key(actor, "*"))


def event_bindings(source: Address, channel: str, filters: Filters) -> list[Binding]:
    """Return one binding for all events, or one for each filter and for events that no filter can judge."""
    if filters is None:
        return [Binding(event_exchange(source, channel))]
    where = filter_exchange(source, channel)
    wanted = [dict(each) for each in sorted(filters, key=sorted)]
    if wanted:
        wanted.append({OPAQUE: "1"})
    return [Binding(where, "", (("x-match", "all"), *sorted(stamp_headers(each).items()))) for each in wanted]


# arguments of queues


def arguments(role: str, kind: str, expires_s: int | None = None) -> dict[str, Any]:
    """Return the arguments of a queue. The broker ignores the ``x-rml-`` ones, but shows them in its pages.

    The type is always set, since a vhost may have another default. Only classic queues have exclusive
    consumers, which lock the names of actors.
    """
    shown: dict[str, Any] = {"x-rml-role": role, "x-rml-kind": kind, "x-rml-version": LAYOUT}
    shown["x-queue-type"] = "classic"
    return shown if expires_s is None else shown | {"x-expires": expires_s * 1000}


def labelled(declared: dict[str, Any], label: str) -> dict[str, Any]:
    """Add the ``label`` of a broker URL to the arguments of a queue."""
    return {"x-rml-label": label, **declared} if label else declared


def durable_arguments(role: str, kind: str, expires_s: int | None, *, on_cluster: bool) -> dict[str, Any]:
    """Let the nodes of a cluster replicate a queue, so that it outlives any of them."""
    declared = arguments(role, kind, expires_s)
    if on_cluster:
        declared |= {"x-queue-type": "quorum", "x-delivery-limit": NO_DELIVERY_LIMIT}
    return declared


def request_arguments(endpoint: str, kind: Kind, *, on_cluster: bool = False) -> dict[str, Any]:
    expires_s = SERVICES_EXPIRES_S if kind is Kind.SERVICE else TASKS_EXPIRES_S
    return durable_arguments(endpoint, kind.value, expires_s, on_cluster=on_cluster)


def inbox_arguments(*, on_cluster: bool = False) -> dict[str, Any]:
    return durable_arguments("@actor", "inbox", TASKS_EXPIRES_S, on_cluster=on_cluster)


def process_arguments() -> dict[str, Any]:
    return arguments("@process", "process")


def wills_arguments() -> dict[str, Any]:
    """Let wills expire as soon as they are requeued, and dead-letter them to the watchers of the actor."""
    dying = {"x-message-ttl": 0, "x-dead-letter-exchange": PRESENCE}
    return arguments("@process", "wills", WILLS_EXPIRES_S) | dying


# steps


def check_shared_exchanges(channel: pika.channel.Channel) -> Steps:
    """Fail unless the exchanges exist that all actors share."""
    yield together(*[partial(channel.exchange_declare, each, passive=True) for each in (CALL, PRESENCE)])


def _declare(
    channel: pika.channel.Channel, queue: str, arguments: dict[str, Any], old: Collection[str]
) -> Callable[..., Any]:
    """Return the operation that declares a durable queue, or only checks that it exists if it is ``old``."""
    return partial(channel.queue_declare, queue, passive=queue in old, durable=True, arguments=arguments)


def declare_inbox(
    channel: pika.channel.Channel, actor: str, *, on_cluster: bool, old: Collection[str] = (), label: str = ""
) -> Generator[Callable[..., Any], Any, int]:
    """Declare the inbox, unless it is among the ``old`` queues. Return the number of messages in it."""
    queue = inbox_queue(actor)
    declared = yield together(
        _declare(channel, queue, labelled(inbox_arguments(on_cluster=on_cluster), label), old),
        partial(channel.queue_bind, queue, CALL, inbox_key(actor)),
        partial(channel.queue_declare, queue, passive=True),
    )
    return int(declared.method.message_count)


def take_name(actor: str, boot: str) -> ChannelSteps:
    """Declare the exchange that locks the name of an actor for the process with this boot id."""
    # This is the only argument that RabbitMQ compares with an existing exchange. Its value has no other
    # effect.
    owner = {"alternate-exchange": f"{name_exchange(actor)}.{boot}"}
    return one("exchange_declare", name_exchange(actor), "fanout", auto_delete=True, arguments=owner)


def bind_process(channel: pika.channel.Channel, actor: str, queue: str, *, on_cluster: bool) -> Steps:
    """Bind the queue of a process to the messages for an actor.

    If the node of the queue is lost, RabbitMQ 4 keeps the bindings, and refuses matching messages. So there
    is an exchange in between, which can be deleted with its bindings.
    """
    key = process_key(actor)
    if not on_cluster:
        yield partial(channel.queue_bind, queue, CALL, key)
        return
    yield together(
        partial(channel.queue_bind, queue, name_exchange(actor)),
        partial(channel.exchange_bind, name_exchange(actor), CALL, key),
    )


def unbind_process(
    channel: pika.channel.Channel, actor: str, queue: str, *, on_cluster: bool
) -> Callable[..., Any]:
    """Return the operation that undoes `bind_process`."""
    if on_cluster:
        return partial(channel.exchange_delete, name_exchange(actor))
    return partial(channel.queue_unbind, queue, CALL, process_key(actor))


def bind_endpoint(
    channel: pika.channel.Channel,
    actor: str,
    name: str,
    endpoint: Endpoint,
    before: Endpoint,
    *,
    on_cluster: bool,
    old: Collection[str] = (),
    label: str = "",
) -> Steps:
    """Declare the queues for services and tasks of a role, unless they are among the ``old`` queues.

    There is a key for each channel. These keys replace those of ``before``.
    """
    operations: list[Callable[..., Any]] = []
    for kind, channels, outdated in (
        (Kind.SERVICE, endpoint.services, before.services),
        (Kind.TASK, endpoint.tasks, before.tasks),
    ):
        own = name == OWN_ENDPOINT
        if own and kind is Kind.SERVICE:
            continue
        queue = request_queue(actor, name, kind)
        keys = {request_key(actor, name, kind, each) for each in channels}
        gone = {request_key(actor, name, kind, each) for each in outdated} - keys
        operations += [partial(channel.queue_unbind, queue, CALL, key) for key in sorted(gone)]
        if keys and not own:
            declared = labelled(request_arguments(name, kind, on_cluster=on_cluster), label)
            operations.append(_declare(channel, queue, declared, old))
        operations += [partial(channel.queue_bind, queue, CALL, key) for key in sorted(keys)]
    if operations:
        yield together(*operations)


def declare_event(source: Address, name: str) -> ChannelSteps:
    """Declare the exchange of an event channel, and a second one for subscribers with conditions."""
    exchange, where = event_exchange(source, name), filter_exchange(source, name)

    def steps(channel: pika.channel.Channel) -> Steps:
        yield together(
            partial(channel.exchange_declare, exchange, "fanout", durable=True),
            partial(channel.exchange_declare, where, "headers", durable=True),
            partial(channel.exchange_bind, where, exchange, ""),
        )

    return steps


def declare_with_mark(queue: str, mark: Binding) -> ChannelSteps:
    """Declare a `waiting_exchange`, and bind a queue to it. The broker deletes it with its last binding."""

    def steps(channel: pika.channel.Channel) -> Steps:
        yield together(
            partial(channel.exchange_declare, mark.exchange, "headers", auto_delete=True),
            partial(channel.queue_bind, queue, mark.exchange, mark.key, dict(mark.arguments)),
        )

    return steps


def delete_events(channel: pika.channel.Channel, source: Address, event_names: Iterable[str]) -> Steps:
    exchanges = []
    for name in event_names:
        exchanges += [filter_exchange(source, name), event_exchange(source, name)]
    if exchanges:
        yield together(*[partial(channel.exchange_delete, each) for each in exchanges])


def declare_dead_queue(
    channel: pika.channel.Channel, actor: str, *, on_cluster: bool, old: Collection[str] = (), label: str = ""
) -> Steps:
    queue, declared = dead_queue(actor), durable_arguments("@actor", "dead", None, on_cluster=on_cluster)
    yield together(
        _declare(channel, queue, labelled(declared, label), old),
        partial(channel.queue_bind, queue, CALL, dead_key(actor)),
    )
