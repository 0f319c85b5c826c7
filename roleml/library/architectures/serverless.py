"""The base class of architectures whose clients are peers on a graph."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Annotated, Any, ClassVar

from roleml.library.architectures.active_peer import ActivePeer
from roleml.library.architectures.base import Architecture, RoundShape
from roleml.library.architectures.graphs import check_graph, neighbours_in
from roleml.library.architectures.peer import PEER
from roleml.library.architectures.round_peer import RoundObserver, RoundPeer
from roleml.library.architectures.setup import ClientNames, Setup
from roleml.library.architectures.turn_observer import TurnObserver
from roleml.library.mergers.robust import least_models
from roleml.library.rounds.clients.participation import Participation
from roleml.library.updates.pipeline import Pipeline
from roleml.library.updates.step import Stage
from roleml.shared.errors import option_error
from roleml.shared.options import Option
from roleml.shared.units import counted

GraphOption = Annotated[
    Any, Option("ring, torus, complete, random, or a list of edges, each of which is a pair of clients")
]


@dataclass(frozen=True)
class Serverless(Architecture):
    """A peer beside each client's trainer, and an observer that measures the peers' models."""

    graph: GraphOption = "complete"
    degree: Annotated[
        int | None, Option("the number of neighbours in a random graph; by default 4", minimum=2)
    ] = None

    peer_class: ClassVar[type[RoundPeer | ActivePeer]] = RoundPeer
    """Your subclass of `RoundPeer` or `ActivePeer`."""

    supports = frozenset({"client-algorithm", "merger", "rounding", "records"})
    reasons = {
        **dict.fromkeys(
            ("server-algorithm", "optimizer", "noise", "script", "downloads"), "it needs a server"
        ),
        **dict.fromkeys(("selection", "clip"), "it is for changes of a common model, and peers have none"),
        "secure-sum": "a peer has so few neighbours that their sum would not hide the individual models",
        "per-round": "each peer trains in each round",
    }
    sends_changes = False

    def __post_init__(self) -> None:
        check_graph(self.graph)
        super().__post_init__()
        if self.degree is not None and self.graph != "random":
            raise option_error("degree", "needs 'graph: random'")

    def peer_options(self) -> dict[str, Any]:
        """Return further arguments for the constructor of `peer_class`."""
        return {}

    def round_shape(self) -> RoundShape:
        return "turns" if issubclass(self.peer_class, ActivePeer) else "neighbours"

    def build(self, setup: Setup) -> dict[str, Any]:
        updates = setup.options.get("updates")
        merger = setup.options.get("merger")
        actors = setup.clients.actors
        if any(spec.cls.stage == Stage.CHANGE for spec in Pipeline(updates or [], merges=False).specs):
            raise ValueError(
                "the step delta is for changes of a common model, and peers have none; remove it"
            )
        if merger is not None and self.round_shape() == "turns":
            raise ValueError("without rounds, a peer has too few models for a robust merger; use rounds")
        graph = self._graph(setup)
        least = least_models(merger)
        if actors is None:
            near = {}
        else:
            near = checked_neighbours(actors, graph, merger)
        if actors is None and least > 3 and self.graph != "complete" and graph["degree"] < least - 1:
            raise ValueError(
                f"the run's merger needs {least - 1} neighbours; use a random graph of that degree"
            )
        role = setup.role(
            self.peer_class,
            updates=updates,
            merger=merger,
            graph=None if near else graph,
            **self.peer_options(),
        )
        own = {"limits_turns": "records" in setup.uses or None}
        self._check_participation(setup, near, least)
        observed_graph = None
        if "quorum" in setup.uses:
            if actors is None:
                observed_graph = graph
            else:
                observed_graph = {**graph, "peers": list(actors)}
        observer = self._observer_role(setup, updates=None, merger=None, graph=observed_graph, **own)
        peers = f"{ClientNames.ALL}/{PEER}"
        return {
            "profiles": [{"name": "observer"}],
            "roles": {
                ClientNames.ALL: {
                    "trainer": setup.trainer("observer"),
                    PEER: {**role, "callers": ["observer", peers]},
                },
                "observer": {"coordinator": {**observer, "callers": [peers]}},
            },
            "relationships": {name: {PEER: [f"{each}/{PEER}" for each in near[name]]} for name in near},
            "relationship_rules": {
                "observer": {"client": f"{ClientNames.ALL}/trainer", PEER: peers},
                **({} if near else {ClientNames.ALL: {PEER: peers}}),
            },
            "fleet": {"at_least": max(least, 2, graph["degree"] + 1 if self.graph == "random" else 0)},
        }

    def _observer_role(self, setup: Setup, **options: Any) -> dict[str, Any]:
        """Return the configuration of the observer that fits the peers."""
        if self.round_shape() == "turns":
            return TurnObserver.configured(setup, **options)
        return RoundObserver.configured(setup, **{**options, "limits_turns": None})

    def _check_participation(self, setup: Setup, neighbours: Mapping[str, list[str]], least: int) -> None:
        """Raise ValueError for a quorum or deadline that does not fit the mode, the graph or the merger.

        `least` is the number of models that the merger needs, which includes a peer's own.
        """
        for name in ("enough", "at_least", "deadline_s", "wait_for_lost"):
            if self.round_shape() == "turns" and setup.options.get(name):
                raise ValueError(f"without rounds, no peer waits for another; remove {name!r}, or use rounds")
        if neighbours:
            degree = min(map(len, neighbours.values()))
            Participation.from_options(setup.options).require_possible(degree, least - 1, "a neighbourhood")

    def _graph(self, setup: Setup) -> dict[str, Any]:
        """Return the arguments of `neighbours_in`, except for the peers."""
        graph = self.graph
        if not isinstance(graph, str):
            graph = [[setup.clients.actor_of(end) for end in edge] for edge in graph]
        return {
            "graph": graph,
            "degree": self.degree or (4 if graph in ("random", "torus") else 2),
            "seed": setup.seed,
        }


def checked_neighbours(peers: Sequence[str], graph: Mapping[str, Any], merger: Any) -> dict[str, list[str]]:
    """Work like `neighbours_in`. Also raise ValueError if a peer has too few neighbours for the merger."""
    near = neighbours_in(peers=peers, **graph)
    least = max(least_models(merger) - 1, 1)
    for peer in (peer for peer, each in near.items() if len(each) < least):
        if merger:
            needs = "the run's merger needs"
        else:
            needs = "gossip needs"
        raise ValueError(f"{peer} has {counted(len(near[peer]), 'neighbour')}, and {needs} {least}")
    return near
