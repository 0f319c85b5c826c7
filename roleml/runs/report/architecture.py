"""A drawing of a run's architecture: its actors, and the traffic between them.

It follows from the counted bytes alone, so it works for any roles. A tree, such as a server or a hierarchy,
is drawn from left to right. Any other graph, such as that of gossip, is drawn on a circle.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field

from roleml.runs.natural_order import in_order
from roleml.runs.pages.charts import text
from roleml.shared.units import counted, size

#: A tree has about so many rows. Beyond that, the members with the least traffic share one.
MOST_ROWS = 24
#: the number of actors on a circle, and of the edges between them
MOST_ON_CIRCLE = 100
MOST_EDGES = 400
#: With more edges on a circle, only their widths and their tooltips tell the bytes.
MOST_LABELLED_EDGES = 16

_LONGEST_LABEL = 20
#: sizes in pixels
_ROW_HEIGHT = 28
_EDGE_LENGTH = 180
_CHARACTER_WIDTH = 8
_WIDEST_EDGE = 5
#: On a narrow screen, a drawing shrinks to this share of its size. Beyond that, it scrolls sideways.
_SMALLEST_SCALE = 0.7

Point = tuple[float, float]


class TrafficGraph:
    """The actors that have exchanged bytes, as an undirected graph."""

    def __init__(self, links: Iterable[tuple[str, str, int]], name_of: Callable[[str], str]) -> None:
        """`links` has a sender, a receiver and their bytes. `name_of` gives the label of an actor."""
        self.name_of = name_of
        #: by sender and receiver; a pair that has sent in one direction has 0 for the other
        self.sent: dict[str, dict[str, int]] = defaultdict(lambda: defaultdict(int))
        for source, target, nbytes in links:
            if source != target:
                self.sent[source][target] += nbytes
                self.sent[target][source] += 0

    def between(self, one: str, other: str) -> int:
        """Return the bytes that two neighbours have exchanged, in both directions together."""
        return self.sent[one][other] + self.sent[other][one]

    def parents_from(self, start: str) -> dict[str, str]:
        """Search breadth first. Return each reachable actor's predecessor, the nearest actors first."""
        parents = {start: start}
        queue = [start]
        for actor in queue:
            for neighbour in in_order(self.sent[actor]):
                if neighbour not in parents:
                    parents[neighbour] = actor
                    queue.append(neighbour)
        return parents

    def walk(self, actors: Sequence[str]) -> list[str]:
        """Order some actors depth first, so that neighbours follow each other, as all do in a ring."""
        remaining = set(actors)
        stack = list(reversed(actors))
        ordered = []
        while stack:
            actor = stack.pop()
            if actor in remaining:
                remaining.remove(actor)
                ordered.append(actor)
                stack += reversed(in_order(remaining.intersection(self.sent[actor])))
        return ordered

    def root(self) -> str | None:
        """Return the actor in the middle of the graph if that is a shallow tree, or else None."""
        reached = self.parents_from(in_order(self.sent)[0])
        edge_count = sum(map(len, self.sent.values())) // 2
        if len(reached) < len(self.sent) or edge_count >= len(self.sent):
            return None
        one_end = list(reached)[-1]
        parents = self.parents_from(one_end)
        longest_path = [list(parents)[-1]]
        while longest_path[-1] != one_end:
            longest_path.append(parents[longest_path[-1]])
        if len(longest_path) > 9:  # a chain of peers would not fit across the page
            return None
        return longest_path[len(longest_path) // 2]


def architecture_html(links: Iterable[tuple[str, str, int]], name_of: Callable[[str], str]) -> str:
    """Draw the actors and their traffic, or return "" without any. See `TrafficGraph` for the arguments."""
    graph = TrafficGraph(links, name_of)
    if not graph.sent:
        return ""
    root = graph.root()
    if root is None:
        return _draw_circle(graph)
    return _draw_tree(_Branch(name_of(root), members=_branches_below(graph, root, root, MOST_ROWS)))


@dataclass
class _Branch:
    """An actor of a tree, or several that share a row, with the bytes from its parent and back."""

    label: str
    received: int = 0
    sent: int = 0
    members: Sequence[_Branch] = field(default_factory=list)

    @property
    def rows(self) -> int:
        """The number of rows that this branch needs, which is one for each leaf."""
        return sum(member.rows for member in self.members) or 1

    @property
    def depth(self) -> int:
        """The number of levels below this branch."""
        return max((member.depth + 1 for member in self.members), default=0)

    @property
    def longest_label(self) -> int:
        """The number of characters of the longest label in this branch."""
        return max([len(self.label), *(member.longest_label for member in self.members)])

    @property
    def most_bytes(self) -> int:
        """The largest traffic on any edge of this branch."""
        return max([self.received + self.sent, *(member.most_bytes for member in self.members)])


def _branches_below(graph: TrafficGraph, actor: str, parent: str, rows: int) -> list[_Branch]:
    """Return the subtrees of an actor, without its `parent`, so that they need at most so many `rows`."""
    members = in_order(graph.sent[actor].keys() - {parent})
    others: list[str] = []
    if len(members) > rows:
        busiest = sorted(members, key=lambda member: -graph.between(actor, member))
        members = in_order(busiest[: rows // 2])
        others = busiest[rows // 2 :]
    branches = []
    for member in members:
        below = _branches_below(graph, member, actor, (rows - bool(others)) // len(members))
        branches.append(
            _Branch(graph.name_of(member), graph.sent[actor][member], graph.sent[member][actor], below)
        )
    if others:
        label = f"{len(others):,} more" if members else counted(len(others), "actor")
        received = sum(graph.sent[actor][other] for other in others)
        sent = sum(graph.sent[other][actor] for other in others)
        branches.append(_Branch(label, received, sent))
    return branches


def _draw_tree(root: _Branch) -> str:
    """Draw a tree from left to right, with the bytes of both directions above each edge."""
    edges = []
    nodes = []
    most_bytes = root.most_bytes
    label_width = _CHARACTER_WIDTH * (min(root.longest_label, _LONGEST_LABEL) + 1)
    column_width = label_width + _EDGE_LENGTH

    def draw(branch: _Branch, x: float, first_row: int) -> Point:
        """Draw a branch whose box begins at `x`. Return the point at which its parent's edge ends."""
        y = (first_row + branch.rows / 2) * _ROW_HEIGHT + 8
        nodes.append(f'<rect x="{x}" y="{y - 11}" width="{label_width}" height="22" rx="6"/>')
        nodes.append(_label(branch.label, f'x="{x + label_width / 2}" y="{y}" text-anchor="middle"'))
        row = first_row
        for member in branch.members:
            end_x, end_y = draw(member, x + column_width, row)
            path = f"M{x + label_width} {y}h20V{end_y}H{end_x}"
            tooltip = _describe_traffic(branch.label, member.label, member.received, member.sent)
            edges.append(_edge(path, (member.received + member.sent) / most_bytes, tooltip))
            nodes.append(
                _bytes_label((end_x - 78, end_y - 11), f"{size(member.received)} → ← {size(member.sent)}")
            )
            row += member.rows
        return x, y

    draw(root, 1, 0)
    width = root.depth * column_width + label_width + 2
    caption = "Each edge shows the bytes sent to the right, and the bytes sent back."
    return _figure([*edges, *nodes], width, root.rows * _ROW_HEIGHT + 8, caption)


def _draw_circle(graph: TrafficGraph) -> str:
    """Draw any graph with its actors on a circle. Of a large one, draw those nearest to the first actor."""
    actors = in_order(graph.sent)
    caption = (
        "The width of an edge shows its bytes in both directions together. Hover over it to see each "
        "direction."
    )
    if len(actors) > MOST_ON_CIRCLE:
        caption += f" Shown: {MOST_ON_CIRCLE} of {len(actors):,} actors, around {graph.name_of(actors[0])}."
        nearest_first = dict.fromkeys([*graph.parents_from(actors[0]), *actors])
        actors = in_order(list(nearest_first)[:MOST_ON_CIRCLE])
    radius = min(260, 90 + 8 * len(actors))
    longest_label = min(_LONGEST_LABEL, max(len(graph.name_of(actor)) for actor in actors))
    is_crowded = len(actors) > 20
    centre_x = radius + 20 + _CHARACTER_WIDTH * longest_label
    centre_y = centre_x if is_crowded else radius + 30
    places = {}
    nodes = []
    for index, actor in enumerate(graph.walk(actors)):
        angle = math.tau * (index / len(actors) - 0.25)
        places[actor] = (
            round(centre_x + radius * math.cos(angle)),
            round(centre_y + radius * math.sin(angle)),
        )
        nodes.append(_node_on_circle(graph.name_of(actor), places[actor], angle, is_crowded=is_crowded))
    pairs = [(one, other) for one in actors for other in graph.sent[one] if one < other and other in places]
    if len(pairs) > MOST_EDGES:
        caption += f" Shown: the {MOST_EDGES} busiest of {len(pairs):,} edges."
        pairs = sorted(pairs, key=lambda pair: -graph.between(*pair))[:MOST_EDGES]
    return _figure([*_chords(graph, pairs, places), *nodes], 2 * centre_x, 2 * centre_y, caption)


def _node_on_circle(name: str, place: Point, angle: float, *, is_crowded: bool) -> str:
    """Draw a dot with a name outside the circle. In a crowded circle, the name points outwards."""
    x, y = place
    is_left = math.cos(angle) < -0.01
    anchor = "end" if is_left else "start"
    transform = f"translate({x + 15 * math.cos(angle):.0f} {y + 15 * math.sin(angle):.0f})"
    if is_crowded:
        transform += f" rotate({math.degrees(angle) + 180 * is_left:.0f})"
    elif abs(math.cos(angle)) <= 0.01:
        anchor = "middle"
    return f'<circle cx="{x}" cy="{y}" r="5"/>' + _label(
        name, f'transform="{transform}" text-anchor="{anchor}"'
    )


def _chords(graph: TrafficGraph, pairs: Sequence[tuple[str, str]], places: Mapping[str, Point]) -> list[str]:
    """Draw a straight edge between each pair of actors, with its bytes if there are few edges."""
    most_bytes = max(graph.between(*pair) for pair in pairs)
    edges = []
    labels = []
    for one, other in pairs:
        x, y = places[one]
        end_x, end_y = places[other]
        nbytes = graph.between(one, other)
        tooltip = _describe_traffic(
            graph.name_of(one), graph.name_of(other), graph.sent[one][other], graph.sent[other][one]
        )
        thinning = min(1.0, math.sqrt(MOST_LABELLED_EDGES / len(pairs)))
        edges.append(_edge(f"M{x} {y}L{end_x} {end_y}", thinning * nbytes / most_bytes, tooltip))
        if len(pairs) <= MOST_LABELLED_EDGES:
            along = 0.4 if len(pairs) > len(places) else 0.5  # opposite edges cross in their middles
            labels.append(_bytes_label((x + along * (end_x - x), y + along * (end_y - y)), size(nbytes)))
    return [*edges, *labels]


def _describe_traffic(one: str, other: str, forth_bytes: int, back_bytes: int) -> str:
    """Return the tooltip of an edge, such as "server to north: 2.0 MB; back: 0.5 MB"."""
    return f"{one} to {other}: {size(forth_bytes)}; back: {size(back_bytes)}"


def _edge(path: str, share: float, tooltip: str) -> str:
    """Draw an SVG path, whose width grows with its `share` of the largest traffic."""
    width = 0.7 + (_WIDEST_EDGE - 0.7) * share
    return f'<path d="{path}" stroke-width="{width:.1f}"><title>{text(tooltip)}</title></path>'


def _label(name: str, attributes: str) -> str:
    """Draw an actor's name as SVG text. A long one is cut, and is whole in its tooltip."""
    if len(name) <= _LONGEST_LABEL:
        return f"<text {attributes}>{text(name)}</text>"
    return f"<text {attributes}>{text(name[: _LONGEST_LABEL - 1])}…<title>{text(name)}</title></text>"


def _bytes_label(centre: Point, label: str) -> str:
    """Draw the traffic of an edge as small SVG text."""
    x, y = centre
    return f'<text class="bytes" x="{x:.0f}" y="{y:.0f}">{label}</text>'


def _figure(shapes: Iterable[str], width: int, height: int, caption: str) -> str:
    """Wrap SVG shapes in a drawing of this size in pixels, which adapts to a narrow screen."""
    return (
        f'<div class="wide"><svg class="architecture" width="{width}" height="{height}" '
        f'viewBox="0 0 {width} {height}" style="min-width:{_SMALLEST_SCALE * width:.0f}px">{"".join(shapes)}'
        f'</svg></div><p class="faint">{text(caption)}</p>'
    )
