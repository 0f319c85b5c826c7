"""A cluster of three private nodes, configured like brokers/cluster.conf."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator, Mapping, Sequence

from roleml.messaging.rabbitmq.private.server import Server
from tests.actors import in_thread, wait_until
from tests.broker.console import quoted
from tests.broker.node import COOKIE, START_DEADLINE_S, Node

__all__ = ["cluster", "isolate", "reunite", "running_nodes"]

#: The minority of a partitioned cluster stops, so both halves never serve clients at the same time.
PARTITIONS = {"cluster_partition_handling": "pause_minority"}


@contextlib.contextmanager
def cluster(server: Server, plugins: Sequence[str] = ()) -> Iterator[Node]:
    """Yield the first of three nodes. It knows the others, and its URL lists all three."""
    with contextlib.ExitStack() as stack:
        first = stack.enter_context(Node(server, plugins=plugins, settings=PARTITIONS))
        others = [
            Node(server, plugins=plugins, settings=PARTITIONS | joining(first), epmd_port=first.epmd_port)
            for _ in range(2)
        ]
        for node in others:
            stack.callback(node.stop)
        for starting in [in_thread(node.start) for node in others]:
            starting.result(START_DEADLINE_S)
        first.others = tuple(others)
        wait_until(lambda: all(running_nodes(node) == 3 for node in (first, *others)), START_DEADLINE_S)
        yield first


def joining(first: Node) -> Mapping[str, str]:
    return {
        "cluster_formation.peer_discovery_backend": "classic_config",
        "cluster_formation.classic_config.nodes.1": first.name,
    }


def running_nodes(node: Node) -> int:
    """Return how many nodes of the cluster run, as seen by this node."""
    found: int = node.evaluate(
        "length(case erlang:function_exported(rabbit_nodes, list_running, 0) of"
        " true -> rabbit_nodes:list_running(); false -> rabbit_nodes:all_running() end)"
    )
    return found


def isolate(node: Node) -> None:
    """Cut a node off from the rest of its cluster, and prevent new connections in both directions."""
    for other in node.others:
        name = f"binary_to_atom({quoted(other.name)})"
        node.evaluate(f"true = erlang:set_cookie({name}, isolated), erlang:disconnect_node({name}), ok")


def reunite(node: Node) -> None:
    """Let an isolated node connect to the others again."""
    for other in node.others:
        node.evaluate(f"true = erlang:set_cookie(binary_to_atom({quoted(other.name)}), '{COOKIE}'), ok")
