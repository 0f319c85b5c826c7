"""The architecture `gossip`. Its algorithms are in `gossip_rounds.py` and `gossip_push.py`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Annotated, Any, Literal, cast

from roleml.core.role.channels import Event
from roleml.library.architectures.base import RoundShape
from roleml.library.architectures.compat import CompatibleObserver, CompatiblePeer
from roleml.library.architectures.compat_peer import ReleasedPeer
from roleml.library.architectures.gossip_ages import AGE_WITH_MERGER
from roleml.library.architectures.gossip_push import PushingPeer
from roleml.library.architectures.gossip_rounds import AveragingPeer
from roleml.library.architectures.peer import PEER
from roleml.library.architectures.round_peer import RoundObserver
from roleml.library.architectures.serverless import GraphOption, Serverless, checked_neighbours
from roleml.library.architectures.setup import Setup
from roleml.library.architectures.turn_observer import TurnObserver
from roleml.library.rounds.round import Round
from roleml.shared.errors import option_error
from roleml.shared.options import Option

__all__ = ["PEER", "Gossip", "GossipObserver", "Peer", "checked_neighbours"]


class _PeerFactory:
    """The `__new__` of `Peer`. In that class itself, it would hide the signature that lists the options."""

    def __new__(cls, *_: Any, **__: Any) -> Any:
        return object.__new__(GossipPeer if cls is Peer else cls)


class Peer(ReleasedPeer, _PeerFactory):
    """The one name under which sites and checkpoints know a peer. Calling it makes a `GossipPeer`.

    A subclass gets only the behaviour of `ReleasedPeer`. For a new method, see `RoundPeer` and `ActivePeer`.
    """

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "send-offer"), ("peer", "deliver"))

    honours = ("min_count", "columns", "requires", "epsilon")
    """All rules of a site: a peer reads no data, and gets only what its trainer sends to any other caller."""

    turn_completed = Event()
    """Declared for the check of configurations. Only a `GossipPeer` emits it."""

    def __init__(
        self,
        updates: Sequence[Any] = (),
        merger: Any = None,
        graph: Mapping[str, Any] | None = None,
        *,
        by_age: bool = False,
    ) -> None:
        """`GraphPeer` and `Gossip` explain the options."""
        if by_age:  # a `GossipPeer` does not pass it on
            raise option_error("by_age", "does not work in a subclass of gossip.Peer; remove it")
        super().__init__(updates=updates, merger=merger, graph=graph)


class GossipPeer(CompatiblePeer, PushingPeer, AveragingPeer, Peer):
    """A peer for both modes."""

    indirect_calls = Peer.indirect_calls


class GossipObserver(CompatibleObserver):
    """An observer for both modes."""

    indirect_calls: Sequence[tuple[str, str]] = (("peer", "train"), ("peer", "mix"), ("peer", "take-turn"))

    def __init__(
        self,
        in_rounds: bool = True,
        limits_turns: bool = False,
        graph: Mapping[str, Any] | None = None,
        **options: Any,
    ) -> None:
        """`in_rounds` is False for `mode: push`. `TurnObserver` and `RoundObserver` explain the rest."""
        super().__init__(limits_turns=limits_turns, graph=graph, **options)
        self.in_rounds = in_rounds

    def train_round(self, this: Round) -> None:
        if self.in_rounds:
            RoundObserver.train_round(self, this)
        else:
            TurnObserver.train_round(self, this)


@dataclass(frozen=True)
class Gossip(Serverless):
    """Peers on a graph."""

    graph: GraphOption = "ring"
    mode: Annotated[
        Literal["rounds", "push"],
        Option(
            "with 'push', no peer waits: each trains at its own pace, and passes its model to one neighbour"
        ),
    ] = "rounds"
    by_age: Annotated[
        bool,
        Option("weigh each model by the samples that it has been trained on; for peers that are often away"),
    ] = field(default=False, kw_only=True)

    peer_class = cast("type[GossipPeer]", Peer)

    def peer_options(self) -> dict[str, Any]:
        return {"by_age": True} if self.by_age else {}

    def round_shape(self) -> RoundShape:
        return "turns" if self.mode == "push" else "neighbours"

    def build(self, setup: Setup) -> dict[str, Any]:
        if self.by_age and "merger" in setup.uses:
            raise option_error("by_age", AGE_WITH_MERGER)
        return super().build(setup)

    def describe(self, setup: Setup) -> str:
        shape = {"complete": "the complete graph", "random": f"a random graph of degree {self.degree or 4}"}
        if isinstance(self.graph, str):
            where = shape.get(self.graph, f"a {self.graph}")
        else:
            where = "the given edges"
        if self.mode == "rounds":
            does = "averages with its neighbours"
        else:
            does = "passes its model to a neighbour"
        if self.by_age:
            does += ", weighted by model age"
        return f"peers on {where}; each trains and {does}; the result is their mean model"

    def _observer_role(self, setup: Setup, **options: Any) -> dict[str, Any]:
        return GossipObserver.configured(setup, in_rounds=self.mode == "rounds", **options)
