"""The graphs on which peers gossip."""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from itertools import combinations
from typing import Any

from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

GRAPHS = ("ring", "torus", "complete", "random")

Edge = tuple[int, int]


def check_graph(graph: Any) -> None:
    """Raise ValueError unless an option `graph` is ring, torus, complete, random, or a list of pairs."""
    if isinstance(graph, list | tuple):
        is_valid = all(isinstance(edge, list | tuple) and len(edge) == 2 for edge in graph)
    else:
        is_valid = graph in GRAPHS
    if not is_valid:
        hint = did_you_mean(str(graph), GRAPHS, list_all_up_to=4)
        raise option_error("graph", f"is {graph!r}, not a name or edges such as [[1, 2], [2, 3]]{hint}")


def neighbours_in(graph: Any, peers: Sequence[str], degree: int, seed: int) -> dict[str, list[str]]:
    """Return each peer's neighbours. `graph` is one of `GRAPHS`, or a list of pairs of peers.

    In a `random` graph, each peer has `degree` neighbours; one has one fewer if both numbers are odd.

    Raises:
        ValueError: the graph does not fit the peers, or does not connect all of them.
    """
    count = len(peers)
    if graph == "complete":
        edges = list(combinations(range(count), 2))
    elif graph == "ring":
        edges = _ring_edges(count, 1)
    elif graph == "torus":
        edges = _torus_edges(count)
    elif graph == "random":
        edges = _random_regular_edges(count, degree, random.Random(seed))
    else:
        position = {name: i for i, name in enumerate(peers)}
        edges = [(position[a], position[b]) for a, b in graph if a in position and b in position]
    near = _adjacency_sets(count, edges)
    apart = sorted(set(range(count)) - _reachable_from_first(near))
    if apart:
        raise option_error("graph", f"has no path from {peers[0]} to {peers[apart[0]]}; add an edge")
    return {peers[i]: [peers[j] for j in sorted(each)] for i, each in enumerate(near)}


def _ring_edges(count: int, distance: int) -> list[Edge]:
    """Return the edges that join each of `count` nodes on a ring to the one `distance` places further."""
    return [(i, (i + distance) % count) for i in range(count)]


def _torus_edges(count: int) -> list[Edge]:
    """Return the edges of the squarest torus with `count` nodes. Raises ValueError for a prime."""
    rows = max(each for each in range(1, math.isqrt(count) + 1) if count % each == 0)
    if rows == 1:
        raise option_error("graph", f"is torus, and {count} peers do not fill rows and columns; try random")
    width = count // rows
    return [*_ring_edges(count, width), *((i, i - i % width + (i + 1) % width) for i in range(count))]


def _random_regular_edges(count: int, degree: int, draw: random.Random) -> list[Edge]:
    """Return the edges of a connected random graph whose `count` nodes have `degree` neighbours."""
    if degree >= count:
        raise option_error("degree", f"is {degree}, and {count} peers allow at most {count - 1}")
    others = [edge for distance in range(2, degree // 2 + 1) for edge in _ring_edges(count, distance)]
    others += [(i, i + count // 2) for i in range(count // 2 * (degree % 2))]
    near = _adjacency_sets(count, [*_ring_edges(count, 1), *others])
    for _ in range(10 * len(others)):
        i = draw.randrange(len(others))
        j = draw.randrange(len(others))
        (a, b) = others[i]
        (c, d) = draw.sample(others[j], 2)
        if len({a, b, c, d}) == 4 and d not in near[a] and b not in near[c]:
            for one, old, new in ((a, b, d), (b, a, c), (c, d, b), (d, c, a)):
                near[one] ^= {old, new}
            others[i] = (a, d)
            others[j] = (c, b)
    order = draw.sample(range(count), count)
    return [(order[a], order[b]) for a, each in enumerate(near) for b in each]


def _adjacency_sets(count: int, edges: Sequence[Edge]) -> list[set[int]]:
    """Return the set of neighbours of each of `count` nodes, without loops."""
    near: list[set[int]] = [set() for _ in range(count)]
    for a, b in edges:
        near[a] |= {b} - {a}
        near[b] |= {a} - {b}
    return near


def _reachable_from_first(near: Sequence[set[int]]) -> set[int]:
    """Return the nodes that have a path to node 0, given each node's neighbours."""
    reached = {0}
    left = [0]
    while left:
        left += (new := near[left.pop()] - reached)
        reached |= new
    return reached
