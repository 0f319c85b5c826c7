"""The graphs on which peers gossip."""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from itertools import combinations
from typing import Any

from roleml.shared.errors import option_error

GRAPHS = ("ring", "torus", "complete", "random")

Edge = tuple[int, int]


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
        edges = _circle(count, 1)
    elif graph == "torus":
        edges = _torus(count)
    elif graph == "random":
        edges = _random(count, degree, random.Random(seed))
    else:
        position = {name: i for i, name in enumerate(peers)}
        edges = [(position[a], position[b]) for a, b in graph if a in position and b in position]
    near = _near(count, edges)
    apart = sorted(set(range(count)) - _reached(near))
    if apart:
        raise option_error("graph", f"has no path from {peers[0]} to {peers[apart[0]]}; add an edge")
    return {peers[i]: [peers[j] for j in sorted(each)] for i, each in enumerate(near)}


def _circle(count: int, distance: int) -> list[Edge]:
    return [(i, (i + distance) % count) for i in range(count)]


def _torus(count: int) -> list[Edge]:
    rows = max(each for each in range(1, math.isqrt(count) + 1) if count % each == 0)
    if rows == 1:
        raise option_error("graph", f"is torus, and {count} peers do not fill rows and columns; try random")
    width = count // rows
    return [*_circle(count, width), *((i, i - i % width + (i + 1) % width) for i in range(count))]


def _random(count: int, degree: int, draw: random.Random) -> list[Edge]:
    """Begin with a regular graph, and exchange the ends of random edges. A circle keeps it connected."""
    if degree >= count:
        raise option_error("degree", f"is {degree}, and {count} peers allow at most {count - 1}")
    others = [edge for distance in range(2, degree // 2 + 1) for edge in _circle(count, distance)]
    others += [(i, i + count // 2) for i in range(count // 2 * (degree % 2))]
    near = _near(count, [*_circle(count, 1), *others])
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


def _near(count: int, edges: Sequence[Edge]) -> list[set[int]]:
    near: list[set[int]] = [set() for _ in range(count)]
    for a, b in edges:
        near[a] |= {b} - {a}
        near[b] |= {a} - {b}
    return near


def _reached(near: Sequence[set[int]]) -> set[int]:
    reached = {0}
    left = [0]
    while left:
        left += (new := near[left.pop()] - reached)
        reached |= new
    return reached
