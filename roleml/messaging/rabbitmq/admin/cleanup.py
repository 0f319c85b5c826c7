"""Find and delete the objects that actors leave on a broker: queues, exchanges, and waiting tasks."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

import pika
import pika.exceptions

from roleml.messaging.codec import Codec
from roleml.messaging.envelope import Address, Answer, Envelope, Failure, FailureKind, Kind
from roleml.messaging.exceptions import MsgConnectionError
from roleml.messaging.rabbitmq import topology
from roleml.messaging.rabbitmq.admin.sync_connection import SyncChannel, SyncConnection, connect
from roleml.messaging.rabbitmq.errors import NOT_FOUND, reply_code
from roleml.messaging.rabbitmq.headers import MalformedError, envelope_of, headers_of
from roleml.messaging.rabbitmq.url import BrokerURL

if TYPE_CHECKING:  # the process of a run starts faster without the client for HTTP
    from roleml.messaging.rabbitmq.admin.management import ManagementAPI

_OWNED = re.compile(r"[qx]\.(?P<actor>[A-Za-z0-9_-]+)\..+")
#: queues whose messages must not be deleted by accident: tasks, dead-lettered tasks, and stored values
_KEPT = re.compile(r"q\.[^.]+\.(.+\.tasks|@dead|@shelf\..+)")
#: RabbitMQ's message about a missing object
_MISSING = re.compile("no (queue|exchange) ")
#: the routing key that is bound while an actor is connected
_CONNECTED = re.compile(re.escape(topology.process_key("ACTOR")).replace("ACTOR", "([A-Za-z0-9_-]+)"))
#: the same in the first layout of queues
_CONNECTED_EARLIER = re.compile(r"to\.([A-Za-z0-9_-]+)\.@alive")


@dataclass
class Leftovers:
    """The queues and exchanges of one actor."""

    actor: str
    connected: bool = False
    queues: list[str] = field(default_factory=list)
    #: names of queues that are replicated in a cluster
    replicated: set[str] = field(default_factory=set)
    exchanges: list[str] = field(default_factory=list)

    @property
    def task_queues(self) -> list[str]:
        """The queues for tasks and for dead-lettered tasks. Before you delete one, `count_messages`."""
        return [name for name in self.queues if _KEPT.fullmatch(name)]

    def delete(self, api: ManagementAPI, vhost: str, *, tasks: bool) -> None:
        """Delete the queues and exchanges, including waiting tasks if `tasks` is true.

        Raises:
            MsgConnectionError: the broker refuses, for example because a queue has new tasks or a consumer.
                Earlier deletions are not undone.
        """
        for name in self.queues:
            careful = {"if-unused": "true"}
            if _KEPT.fullmatch(name) and not tasks:
                careful["if-empty"] = "true"
            if name in self.replicated:  # these queues do not support conditions
                careful = {}
            api.delete("queues", vhost, name, **careful)
        for name in self.exchanges:
            api.delete("exchanges", vhost, name)


def connected_actors(api: ManagementAPI, vhost: str) -> set[str]:
    """Return the names of the connected actors. Raises the errors of `ManagementAPI.get`."""
    return set(connected_layouts(api, vhost))


def connected_layouts(api: ManagementAPI, vhost: str) -> dict[str, bool]:
    """Return the connected actors, with true for those that have our layout of queues, and can be called."""
    keys = [each.get("routing_key", "") for each in api.get("bindings", vhost, columns=("routing_key",))]
    matches = (_CONNECTED.fullmatch(key) or _CONNECTED_EARLIER.fullmatch(key) for key in keys)
    return {match[1]: match.re is _CONNECTED for match in matches if match}


def connected_processes(api: ManagementAPI, vhost: str) -> dict[str, Mapping[str, Any]]:
    """Return the properties of connected processes, by their first actor. The broker lists them late."""
    found = {}
    for connection in api.get("vhosts", vhost, "connections"):
        told = connection.get("client_properties") or {}
        if told.get("product") == "RoleML":
            found[str(told.get("connection_name", connection["name"])).split(" ")[0]] = told
    return found


def leftovers(api: ManagementAPI, vhost: str) -> dict[str, Leftovers]:
    """Return the queues and exchanges of all actors, even connected ones. Raises like `ManagementAPI.get`."""
    found = {actor: Leftovers(actor, connected=True) for actor in connected_actors(api, vhost)}
    for queue in api.get("queues", vhost, columns=("name", "type")):
        if match := _OWNED.fullmatch(queue["name"]):
            of_actor = found.setdefault(match["actor"], Leftovers(match["actor"]))
            of_actor.queues.append(queue["name"])
            if queue.get("type") == "quorum":
                of_actor.replicated.add(queue["name"])
    for exchange in api.get("exchanges", vhost, columns=("name",)):
        if exchange["name"].endswith(topology.WAITING):  # it ends with its last follower, or its user
            continue
        if match := _OWNED.fullmatch(exchange["name"]):
            of_actor = found.setdefault(match["actor"], Leftovers(match["actor"]))
            of_actor.exchanges.append(exchange["name"])
    return found


#: Time for the broker to notice that the process of an actor has ended.
GONE_AFTER_S = 2.0
POLL_S = 0.02

#: role names by actor
Roles = Mapping[str, Iterable[str]]


def count_messages(url: BrokerURL, queues: Iterable[str]) -> dict[str, int]:
    """Return the number of waiting messages in each queue that has some.

    The queues themselves are asked, since the numbers of the management API may be missing or late. That
    keeps the queues from expiring, so call this only if you are about to delete them.

    Raises:
        MsgConnectionError: a number is unknown, because the broker cannot be reached, or refuses.
    """
    with Session(url) as session:
        return {queue: number for queue in queues if (number := session.messages_in(queue))}


def count_tasks(url: BrokerURL, roles: Roles) -> Counter[str]:
    """Return the number of waiting messages for each role. Chunks of large tasks are also counted.

    Raises:
        MsgConnectionError: the broker cannot be reached, or refuses.
    """
    counted: Counter[str] = Counter()
    with Session(url) as session:
        for actor, its_roles in roles.items():
            session.is_gone(actor)  # only then are the messages of a killed actor in their queues again
            for role in its_roles:
                queue = topology.request_queue(actor, role, Kind.TASK)
                counted[f"{actor}/{role}"] = session.messages_in(queue)
    return +counted


def give_up_tasks(url: BrokerURL, roles: Roles, reason: str) -> Counter[str]:
    """Delete the queues for tasks of these roles, and answer each task that waits there with an error.

    Connected actors are skipped. Returns the number of deleted tasks for each role.

    Raises:
        MsgConnectionError: the broker cannot be reached, or refuses.
    """
    given_up: Counter[str] = Counter()
    with Session(url) as session:
        for actor, its_roles in roles.items():
            if not session.is_gone(actor):
                continue
            for role in its_roles:
                queue = topology.request_queue(actor, role, Kind.TASK)
                tasks = {session.refuse(each, reason) for each in session.messages(queue)}
                given_up[f"{actor}/{role}"] = len(tasks - {None})  # some tasks have two copies
                session.channel.queue_delete(queue)
    return +given_up


def delete_actors(url: BrokerURL, roles: Roles, events: Iterable[tuple[Address, str]]) -> None:
    """Delete the queues and event exchanges of actors that will not return, without the management API.

    Raises:
        MsgConnectionError: the broker cannot be reached, or refuses.
    """
    queues = set()
    for actor, its_roles in roles.items():
        kinds = (Kind.SERVICE, Kind.TASK)
        queues |= {topology.inbox_queue(actor), topology.dead_queue(actor)}
        queues |= {topology.request_queue(actor, role, kind) for role in its_roles for kind in kinds}
    exchanges = []
    for source, channel in events:
        exchanges += [topology.filter_exchange(source, channel), topology.event_exchange(source, channel)]
    with Session(url) as session:
        session.channel.delete_all(queues, exchanges)


class Session:
    """A short connection. It raises ``MsgConnectionError`` if the broker refuses an operation."""

    def __init__(self, url: BrokerURL) -> None:
        self._url = url
        self._connection: SyncConnection
        self.channel: SyncChannel

    def __enter__(self) -> Session:
        self._connection = connect(self._url, "tasks")
        try:
            self.channel = self._connection.channel()
        except pika.exceptions.AMQPError as error:
            self._connection.close()
            raise MsgConnectionError(f"lost the connection to {self._url}: {error}") from error
        return self

    def __exit__(self, _: object, error: BaseException | None, __: object) -> None:
        self._connection.close()
        if isinstance(error, pika.exceptions.AMQPError):
            raise MsgConnectionError(f"{self._url} refused: {error}") from error

    def messages_in(self, queue: str) -> int:
        """Return the number of waiting messages. It is 0 if the queue does not exist."""
        declared = self._declared(queue)
        if declared is None:
            return 0
        count = int(declared.message_count)
        if count == 0 and self._next(queue) is not None:  # a replicated queue counts 0 if it is slow
            self.channel.close()  # requeues the message
            self.channel = self._connection.channel()
            count = 1
        return count

    def messages(self, queue: str) -> Iterator[Any]:
        """Yield the properties of all waiting messages. They are requeued at the end of the session."""
        if self._declared(queue) is not None:
            while (properties := self._next(queue)) is not None:
                yield properties

    def _next(self, queue: str) -> Any:
        return self.channel.basic_get(queue)[1]

    def _declared(self, queue: str) -> Any:
        """Return the numbers of messages and consumers of a queue, or None if it does not exist."""
        return self._ask("queue_declare", queue)

    def _ask(self, declare: str, name: str) -> Any:
        """Return what the broker tells about an object, or None if it does not exist."""
        try:
            return getattr(self.channel, declare)(name, passive=True).method
        except pika.exceptions.ChannelClosedByBroker as e:
            self.channel = self._connection.channel()
            # A queue on a node that is down is not found either, but it exists.
            if reply_code(e) != NOT_FOUND or not _MISSING.search(e.reply_text):
                raise
            return None

    def is_gone(self, actor: str) -> bool:
        """Wait until an actor is disconnected. Return false if it remains connected."""
        end_s = time.monotonic() + GONE_AFTER_S
        while self._is_connected(actor):
            if time.monotonic() > end_s:
                return False
            time.sleep(POLL_S)
        return True

    def _is_connected(self, actor: str) -> bool:
        if self._url.on_cluster:  # a replicated queue counts no consumers if it is slow
            return self._ask("exchange_declare", topology.name_exchange(actor)) is not None
        declared = self._declared(topology.inbox_queue(actor))
        return declared is not None and declared.consumer_count > 0

    def refuse(self, properties: Any, reason: str) -> tuple[Address, str] | None:
        """If a message is a task, reply with an error, and return its caller and id."""
        try:
            task = envelope_of(properties.headers)
        except MalformedError:  # a chunk, or not a message of RoleML
            return None
        if task.kind is not Kind.TASK:
            return None
        answer = Envelope(Kind.RESULT, task.id, task.target, task.source, task.channel, answer=Answer.FAILURE)
        failure = Failure(FailureKind.FAILED, f"{task.where} was not run: {reason}", "", "")
        self.channel.basic_publish(
            topology.CALL,
            topology.call_key(answer),
            Codec().encode(failure.parts()).to_frame(),
            pika.BasicProperties(headers=headers_of(answer), user_id=self._url.user, delivery_mode=2),
        )
        return task.source, task.id
