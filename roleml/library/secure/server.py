"""The server's decisions in one secure sum. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping
from typing import Any, NamedTuple

from roleml.library.secure.ciphers import KeyPair, mask_stream
from roleml.library.secure.graph import Graph
from roleml.library.secure.messages import (
    ForgeryError,
    Masked,
    Plan,
    Receipt,
    TooFewClientsError,
    digest,
    least_threshold,
)
from roleml.library.secure.shares import combine
from roleml.library.secure.vector import Arrays, Vector


class Phase(NamedTuple):
    """One exchange with the clients."""

    name: str
    #: for each client, the arguments of the method of `ClientSide` with this name
    requests: Mapping[str, Mapping[str, Any]]
    #: takes the answer of a client. Raises ValueError if it is invalid; the client has then left
    take: Callable[[str, Any], None]


class ServerSide:
    """One sum of the arrays that all clients have. Run each of the `phases`, and then take the `result`.

    All methods raise TooFewClientsError as soon as the sum is impossible.
    """

    def __init__(self, receipts: Mapping[str, Receipt], threshold: int = 2) -> None:
        every = list(receipts.values())
        # a client that demands more clients than there are will leave
        demands = (each.threshold for each in every if each.threshold <= len(every))
        threshold = max(threshold, least_threshold(len(every)), *demands)
        if len(every) < threshold:
            raise TooFewClientsError(f"a secure sum needs {threshold} clients, and has {len(every)}")
        fields = set.intersection(*(set(each.fields) for each in every))
        keys = {name: receipts[name].keys for name in sorted(receipts)}
        bits = sorted(each.bits for each in every)[len(every) // 2]
        self.plan = Plan(keys, tuple(sorted(fields)), bits, threshold)
        self.signed = any(each.signature for each in keys.values())
        self.survivors: dict[str, bytes] = {}
        """The clients in the sum, with the signatures of their masked values."""
        self._graph = Graph(self.plan)
        self._sum = Vector(self.plan.fields, bits)
        #: the answers to the other phases, by sender
        self._boxes: dict[str, Mapping[str, bytes]] = {}
        self._signatures: dict[str, bytes] = {}
        self._shares: dict[str, Mapping[str, bytes]] = {}

    def phases(self) -> Iterator[Phase]:
        """Yield each phase. Clients that have not answered when the next one is taken have left."""
        yield Phase("share", _same(self.plan.keys, plan=self.plan), self._take_boxes)
        left = self._left(self._boxes, "share")
        requests = {name: {"sharers": left, "boxes": self._boxes_for(name)} for name in left}
        yield Phase("mask", requests, self._take_masked)
        left = self._left(self.survivors, "mask")
        if self.signed:
            yield Phase("confirm", _same(left, survivors=self.survivors), self._take_signature)
            left = self._left(self._signatures, "confirm")
        signatures = dict(sorted(self._signatures.items())[: self.plan.threshold])
        requests = _same(left, survivors=sorted(self.survivors), signatures=signatures)
        yield Phase("unmask", requests, self._take_shares)
        self._left(self._shares, "unmask")

    def result(self) -> Arrays:
        """Remove the masks, and return the sum. Call it once. Raises ForgeryError if shares are wrong."""
        session = self._graph.session
        streams = []
        for name in self._boxes:
            holders = self._among(self._shares, name)[: self._graph.needed]
            secret = combine({self._graph.points[holder]: self._shares[holder][name] for holder in holders})
            if name in self.survivors:
                genuine = digest("seed", secret) == self.plan.keys[name].commitment
                masks = [(-1, secret)]
            else:  # the masks that it would have added cancel those of its neighbours
                pair = KeyPair(secret)
                genuine = pair.public == self.plan.keys[name].for_masks
                masks = [
                    (1 if name < other else -1, pair.agree(other, self.plan.keys[other].for_masks))
                    for other in self._among(self.survivors, name)
                ]
            if not genuine:
                raise ForgeryError(f"the shares of {name} do not give its secret: one of them was changed")
            streams += [(sign, mask_stream(each, session)) for sign, each in masks]
        self._sum.mask(streams)
        return self._sum.arrays(len(self.survivors))

    def _take_boxes(self, client: str, boxes: Any) -> None:
        self._boxes[client] = _one_for_each(boxes, set(self._graph.holders(client)) - {client})

    def _boxes_for(self, client: str) -> dict[str, bytes]:
        return {
            name: self._boxes[name][client] for name in self._among(self._boxes, client) if name != client
        }

    def _take_masked(self, client: str, masked: Any) -> None:
        if type(masked) is not Masked or type(masked.signature) is not bytes:
            raise ValueError("its answer has no masked values")
        self._sum.add(masked.words, masked.wide)
        self.survivors[client] = masked.signature

    def _take_signature(self, client: str, signature: Any) -> None:
        if type(signature) is not bytes:
            raise ValueError("its answer is not a signature")
        self._signatures[client] = signature

    def _take_shares(self, client: str, shares: Any) -> None:
        self._shares[client] = _one_for_each(shares, set(self._among(self._boxes, client)))

    def _among(self, clients: Collection[str], owner: str) -> list[str]:
        """Return those of the clients that hold shares of the owner."""
        return [name for name in self._graph.holders(owner) if name in clients]

    def _left(self, clients: Collection[str], phase: str) -> list[str]:
        """Return the clients that have answered in a phase, if they can complete the sum."""
        text = f"{len(clients)} of {len(self.plan.keys)} clients are left in the phase {phase!r}"
        if len(clients) < self.plan.threshold:
            raise TooFewClientsError(f"{text}, and the secure sum needs {self.plan.threshold}")
        lonely = any(len(self._among(clients, name)) < self._graph.needed for name in self._boxes)
        if lonely or not self._graph.connects(self.survivors or clients):
            raise TooFewClientsError(f"{text}, and too few of them are neighbours for a secure sum")
        return sorted(clients)


def _same(clients: Collection[str], **request: Any) -> dict[str, dict[str, Any]]:
    return dict.fromkeys(clients, request)


def _one_for_each(shares: Any, clients: set[str]) -> Mapping[str, bytes]:
    if isinstance(shares, dict) and shares.keys() == clients and set(map(type, shares.values())) <= {bytes}:
        return shares
    raise ValueError("its answer does not have a share for each neighbour")
