"""The faults. Each one damages a world with constant calls, and then repairs the damage."""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from dataclasses import dataclass

import pytest

from tests.actors import DEADLINE_S
from tests.broker.cluster import cluster, isolate, reunite, running_nodes
from tests.broker.node import Node, NoDiskError
from tests.faults.proxy import Proxy
from tests.faults.world import Worker, World, is_frozen

__all__ = ["FAULTS", "Fault"]


@dataclass(frozen=True)
class Fault:
    """A fault. `strike` blocks until the fault is over, and returns its start time (monotonic clock)."""

    name: str
    strike: Callable[[World], float]
    #: Services may fail. Only allowed if the process that may have started them is gone.
    services_may_fail: bool = False
    #: Tasks may run twice. Only allowed if a process that had started them is gone.
    tasks_may_repeat: bool = False
    #: part of `make test`
    short: bool = False
    #: part of `make test-long`
    long: bool = False
    #: number of runs in `make faults`
    runs: int = 3
    #: the cluster node that the caller connects to; the callees use the first one
    caller_node: int = 0
    #: prepares the broker before anyone connects, until the end; yields this node, or a replacement
    condition: Callable[[Node], AbstractContextManager[Node]] = contextlib.nullcontext


Step = Callable[[World], object]

#: A flood has taken effect once this many messages have arrived. About 10,000 arrive per second.
FLOOD = 5000
#: size of the small disk for the broker that runs out of space
DISK_BYTES = 256 << 20
#: allowed growth of an actor's memory during a flood
FLOOD_BYTES = 128 << 20


def lasting(seconds: float, begin: Step, proof: Step, end: Step) -> Callable[[World], float]:
    """Return a fault that lasts this many seconds, counted from when its proof is true."""

    def strike(world: World) -> float:
        struck_s = time.monotonic()
        begin(world)
        try:
            world.took_effect(lambda: proof(world))
            threading.Event().wait(seconds)
        finally:
            end(world)
        return struck_s

    return strike


def at_once(*steps: Step) -> Callable[[World], float]:
    """Return a fault that is over after its last step. The steps themselves prove that it took effect."""

    def strike(world: World) -> float:
        struck_s = time.monotonic()
        for step in steps:
            step(world)
        return struck_s

    return strike


def kill_both(world: World) -> None:
    for worker in world.workers:
        world.kill(worker)
    for worker in world.workers:
        worker.start()


def stop_and_start(world: World) -> None:
    """Restart an actor like a system service: running handlers may finish, the next process does the rest."""
    worker = world.workers[0]
    worker.ends_by = signal.SIGTERM
    before = worker.pid
    worker.restart()
    world.took_effect(lambda: worker.pid != before)


def close_connections(world: World) -> None:
    closed = world.node.evaluate(
        'length([rabbit_networking:close_connection(Pid, "a fault")'
        " || Pid <- rabbit_networking:connections()])"
    )
    world.took_effect(lambda: closed >= 2 * (1 + len(world.workers)))


def close_connections_of_caller(world: World) -> None:
    closed = world.node.evaluate(
        'length([rabbit_networking:close_connection(Pid, "a fault")'
        " || [{pid, Pid}, {client_properties, Told}]"
        " <- rabbit_networking:connection_info_all([pid, client_properties]),"
        ' lists:keyfind(<<"actor">>, 1, Told) =:= {<<"actor">>, longstr, <<"caller">>}])'
    )
    world.took_effect(lambda: closed == 2)


def restart_broker(world: World) -> None:
    world.node.terminate()
    world.took_effect(lambda: not world.node.running)
    world.node.start()


def without_descriptors(world: World) -> None:
    """Close the connections of an actor, and leave it no file descriptors to reconnect for five seconds."""
    worker = world.workers[0]
    worker.tell("take descriptors")
    world.proxy.cut()
    world.took_effect(lambda: not world.connections_of(worker.name))
    world.proxy.mend()
    threading.Event().wait(5.0)
    assert not world.connections_of(worker.name)
    worker.tell("free descriptors")


def turn_clock(*ways: str) -> Step:
    """Return a step that moves the clock of an actor by an hour for each of ``ways``, while calls go on."""

    def step(world: World) -> None:
        worker, shift_s = world.workers[0], 0
        for way in ways:
            worker.tell(f"clock {way}")
            shift_s += {"forward": 3600, "back": -3600}[way]
            told_s = world.caller.call(worker.role, "clock")
            world.took_effect(lambda told_s=told_s, shift_s=shift_s: abs(told_s - time.time() - shift_s) < 60)
            world.wait_for_answers(5, time.monotonic())

    return step


def flood(
    what: str,
    came: Callable[[World, Worker], int] = lambda _, worker: worker.runs_of("flood"),
    *,
    most_bytes: int = FLOOD_BYTES,
) -> Step:
    """Return a step in which a member of the application floods an actor with messages for five seconds."""

    def step(world: World) -> None:
        worker = world.workers[0]
        before_bytes = worker.peak_bytes
        with world.flooded(worker, what):
            world.took_effect(lambda: came(world, worker) > FLOOD)
            world.wait_for_answers(3, time.monotonic())
            threading.Event().wait(5.0)
        assert worker.peak_bytes - before_bytes < most_bytes

    return step


@contextlib.contextmanager
def impatient(node: Node) -> Iterator[Node]:
    """Make the broker requeue messages that stay unacknowledged for four seconds. It checks every second."""
    names = ("consumer_timeout", "channel_tick_interval")
    before = [node.evaluate(f"{{ok, Value}} = application:get_env(rabbit, {name}), Value") for name in names]
    for values in ((4000, 1000), before):
        for name, value in zip(names, values, strict=True):
            node.evaluate(f"ok = application:set_env(rabbit, {name}, {value})")
        if values != before:
            yield node


def outstay(world: World) -> None:
    """Run tasks that take several times longer than the broker waits for their acknowledgement."""
    taken_back = times_taken_back(world.node)
    tasks = [world.begin_task(worker, 20.0) for worker in world.workers]
    # RabbitMQ 4.3 applies the timeout only to replicated queues. A task still has to outlast it.
    if tuple(map(int, world.node.version().split(".")[:2])) < (4, 3):
        for number in range(1, 5):
            world.took_effect(lambda number=number: times_taken_back(world.node) >= taken_back + number)
    for task in tasks:
        task.result(DEADLINE_S)
        world.injected += 1


def times_taken_back(node: Node) -> int:
    return node.log(1_000_000).count("delivery acknowledgement on channel")


@contextlib.contextmanager
def on_a_small_disk(node: Node) -> Iterator[Node]:
    """Run the broker on a small disk, with RabbitMQ's default limit for free space."""
    with contextlib.ExitStack() as stack:
        settings = {"disk_free_limit.absolute": "50MB"}
        try:
            other = stack.enter_context(Node(node.server, data_bytes=DISK_BYTES, settings=settings))
        except NoDiskError as e:
            pytest.skip(str(e))
        yield other


def fill_disk(world: World) -> None:
    """Fill the disk of the broker with another file, wait, and delete that file."""
    assert world.node.folder is not None
    filler = world.node.folder / "data" / "filler"
    with filler.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while file.write(bytes(1 << 20)):
            threading.Event().wait(0.02)
    left = os.statvfs(filler.parent)
    world.took_effect(lambda: is_blocked(world) and left.f_bavail * left.f_frsize < 1 << 20)
    threading.Event().wait(5.0)
    filler.unlink()


def has_stopped(node: Node) -> bool:
    """Return true if the broker has stopped, even if its process still exists."""
    try:
        return not node.running or not node.evaluate("rabbit:is_running()")
    except OSError:
        return True


@contextlib.contextmanager
def in_a_cluster(node: Node) -> Iterator[Node]:
    """Replace the single node by a cluster of three."""
    with cluster(node.server) as first:
        yield first


def is_alone(world: World) -> bool:
    """Return true if the first node has stopped or is cut off, and the other two form a cluster.

    Since RabbitMQ 4.3, an isolated node does not stop. It keeps its connections, but stores nothing.
    """
    left = has_stopped(world.node) or running_nodes(world.node) == 1
    return left and all(running_nodes(other) == 2 for other in world.node.others)


NODE_KILLED = lasting(5.0, lambda w: w.node.kill(), is_alone, lambda w: w.node.start())


def isolated(seconds: float) -> Callable[[World], float]:
    return lasting(seconds, lambda w: isolate(w.node), is_alone, lambda w: reunite(w.node))


def limit(bytes_per_s: float | None) -> Step:
    def step(world: World) -> None:
        world.proxy.bytes_per_s = bytes_per_s

    return step


def frozen(seconds: float) -> Callable[[World], float]:
    return lasting(
        seconds,
        lambda w: w.workers[0].pause(),
        lambda w: w.workers[0].frozen,
        lambda w: w.workers[0].resume(),
    )


Network = Callable[[World], Proxy]


def of_callees(world: World) -> Proxy:
    return world.proxy


def of_caller(world: World) -> Proxy:
    return world.caller_proxy


def cut(seconds: float, network: Network = of_callees) -> Callable[[World], float]:
    return lasting(
        seconds,
        lambda w: network(w).cut(),
        lambda w: not network(w).connections,
        lambda w: network(w).mend(),
    )


def silent(seconds: float, network: Network = of_callees) -> Callable[[World], float]:
    return lasting(
        seconds,
        lambda w: network(w).freeze(),
        lambda w: network(w).held_bytes,
        lambda w: network(w).mend(),
    )


def alarm(resource: str) -> Callable[[World], float]:
    return lasting(3.0, lambda w: w.node.raise_alarm(resource), is_blocked, lambda w: w.node.clear_alarms())


def is_blocked(world: World) -> bool:
    """Return true if the broker blocks a connection that publishes."""
    return any(row["state"] == "blocked" for row in world.node.list_connections())


KILLED = lasting(
    1.5, lambda w: w.workers[0].kill(), lambda w: w.workers[0].killed, lambda w: w.workers[0].start()
)
BROKER_KILLED = lasting(1.0, lambda w: w.node.kill(), lambda w: not w.node.running, lambda w: w.node.start())
BROKER_FROZEN = lasting(
    3.0, lambda w: w.node.pause(), lambda w: is_frozen(w.node.pid), lambda w: w.node.resume()
)
SLOW = lasting(5.0, limit(2e6), lambda w: w.proxy.slowed_bytes, limit(None))


def restart_twice(world: World) -> None:
    """Kill an actor twice. After a third time, a task that ran each time would be dead-lettered."""
    for _ in range(2):
        world.kill(world.workers[0])
        world.workers[0].start()


#: for faults that may kill a process in the middle of a handler
KILLS = {"services_may_fail": True, "tasks_may_repeat": True}
#: for faults that may lose a request or its payload
LOSES = {"services_may_fail": True}

FAULTS = [
    Fault("kill -9 of an actor, which is started again", KILLED, **KILLS, short=True, runs=10),
    Fault(
        "SIGTERM of an actor, which is started again", at_once(stop_and_start), **LOSES, long=True, runs=10
    ),
    Fault("kill -9 of all callees at once", at_once(kill_both), **KILLS),
    Fault("an actor is killed twice in a row", at_once(restart_twice), **KILLS),
    Fault("an actor is frozen for 3 s", frozen(3.0), long=True),
    Fault("an actor is frozen for a minute", frozen(60.0), **KILLS, runs=1),
    Fault("the broker is restarted", at_once(restart_broker), **LOSES, long=True),
    Fault("kill -9 of the broker", BROKER_KILLED, **LOSES, long=True),
    Fault("the broker is frozen for 3 s", BROKER_FROZEN),
    Fault("the broker closes all connections", at_once(close_connections), **LOSES, long=True),
    Fault("the network is cut for 3 s", cut(3.0), **LOSES, long=True),
    Fault("the network is cut for 20 s", cut(20.0), **LOSES, runs=1),
    Fault("the network loses everything for 5 s", silent(5.0)),
    Fault("the network loses everything for 45 s", silent(45.0), **KILLS, runs=1),
    Fault("a network of 2 MB/s for 5 s", SLOW),
    Fault("the network of the caller is cut for 3 s", cut(3.0, of_caller), **LOSES),
    Fault("the network of the caller is cut for 20 s", cut(20.0, of_caller), **LOSES, runs=1),
    Fault("the network of the caller loses everything for 5 s", silent(5.0, of_caller)),
    Fault("the network of the caller loses everything for 45 s", silent(45.0, of_caller), **LOSES, runs=1),
    Fault(
        "the broker closes the connections of the caller",
        at_once(close_connections_of_caller),
        **LOSES,
        long=True,
    ),
    Fault("no file descriptors left to connect again, 5 s", at_once(without_descriptors), **LOSES),
    Fault(
        "a member floods an actor with garbage for 5 s",
        at_once(flood("garbage", lambda world, worker: world.rejected(worker))),
    ),
    Fault(
        "a member floods an actor with services for 5 s",
        at_once(flood("services")),
    ),
    Fault(
        "a member floods an actor with tasks for 5 s",
        # The broker delivers all tasks at once, so the process grows with its backlog.
        at_once(flood("tasks", most_bytes=4 * FLOOD_BYTES)),
    ),
    Fault(
        "the clock of an actor jumps by an hour, ahead and behind",
        at_once(turn_clock("forward", "back", "back", "forward")),
    ),
    Fault("an alarm for memory, 3 s", alarm("memory"), long=True),
    Fault("an alarm for disk, 3 s", alarm("disk")),
    Fault("the disk of the broker is full for 5 s", at_once(fill_disk), condition=on_a_small_disk),
    Fault("kill -9 of a node of three", NODE_KILLED, **LOSES, condition=in_a_cluster),
    Fault(
        "kill -9 of the node of the callees, not of the caller",
        NODE_KILLED,
        **LOSES,
        condition=in_a_cluster,
        caller_node=1,
    ),
    Fault(
        "a node of three is cut off from the others for 5 s", isolated(5.0), **LOSES, condition=in_a_cluster
    ),
    Fault(
        "a node of three is cut off from the others for 45 s",
        isolated(45.0),
        **LOSES,
        runs=1,
        condition=in_a_cluster,
    ),
    Fault("tasks of 20 s where consumer_timeout is 4 s", at_once(outstay), runs=1, condition=impatient),
]
