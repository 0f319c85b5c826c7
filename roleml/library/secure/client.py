"""A client's decisions in one secure sum. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Mapping

from roleml.library.secure.ciphers import KeyPair, mask_stream, sealed, unsealed
from roleml.library.secure.graph import Graph
from roleml.library.secure.identity import Identity
from roleml.library.secure.messages import (
    KEY_BYTES,
    Field,
    ForgeryError,
    Masked,
    Plan,
    PublicKeys,
    Receipt,
    digest,
    least_threshold,
)
from roleml.library.secure.shares import new_secret, split
from roleml.library.secure.vector import Arrays, Vector

KEY = "the key in its name"


class ClientSide:
    """The secrets of a client for one sum.

    Each phase runs once, in order, and none runs after a failed one. A phase raises ForgeryError if a message
    of another client is not genuine, and ValueError if the server asks for more than the protocol allows.
    """

    def __init__(
        self,
        name: str,
        fields: tuple[Field, ...],
        bits: int,
        threshold: int,
        identity: Identity | None,
        request: bytes = bytes(KEY_BYTES),
    ) -> None:
        self._name, self._identity = name, identity
        self._seed, self._mask_secret = new_secret(), new_secret()
        self._for_shares, self._for_masks = KeyPair(new_secret()), KeyPair(self._mask_secret)
        keys = PublicKeys(
            self._for_shares.public, self._for_masks.public, digest("seed", self._seed), request
        )
        signed = keys._replace(signature=self._sign(keys.statement(name)))
        self.receipt = Receipt(signed, fields, bits, threshold)
        self._next = "share"
        #: the secret in common with each neighbour, which encrypts shares
        self._common: dict[str, bytes] = {}
        #: of each neighbour: the share of its seed, followed by the share of its key for masks
        self._shares: dict[str, bytes] = {}

    def share(self, plan: Plan) -> dict[str, bytes]:
        """Return the encrypted shares for each neighbour."""
        self._begin("share")
        self._check(plan)
        graph = self._graph = Graph(plan)
        self._fields, self._threshold = plan.fields, plan.threshold
        holders = graph.holders(self._name)
        self._neighbours = {name: plan.keys[name] for name in holders if name != self._name}
        if self._identity is not None and self._identity.relies_on_hosts:
            # a hub could start this site a second time as a distant client, to have two lists confirmed
            for name in sorted(plan.keys.keys() - holders):
                self._check_keys(name, plan.keys[name])
        for name, keys in self._neighbours.items():
            self._check_keys(name, keys)
            self._common[name] = self._for_shares.agree(name, keys.for_shares)
        points = [graph.points[name] for name in holders]
        of_seed, of_key = (split(secret, points, graph.needed) for secret in (self._seed, self._mask_secret))
        shares = {name: seed + key for name, seed, key in zip(holders, of_seed, of_key, strict=True)}
        self._shares[self._name] = shares.pop(self._name)
        self._next = "mask"
        return {name: sealed(shares[name], self._common[name], graph.session, self._name) for name in shares}

    def _check(self, plan: Plan) -> None:
        own = self.receipt
        if self._identity is not None:
            self._identity.require_known(plan.keys)
        if (listed := plan.keys.get(self._name)) != own.keys:
            if listed is not None:
                self._verify(self._name, listed.signature, listed.statement(self._name), KEY)
            # no forgery: a task that is delivered again after a restart makes new keys
            raise ValueError("the sum does not have the latest keys of this client")
        least = max(own.threshold, least_threshold(len(plan.keys)))
        if not least <= plan.threshold <= len(plan.keys):
            raise ValueError(f"the threshold is {plan.threshold} of {len(plan.keys)}; the least is {least}")
        if plan.bits != own.bits or len(set(plan.fields) & set(own.fields)) != len(plan.fields):
            raise ValueError("the sum has other arrays than this client")

    def _check_keys(self, client: str, keys: PublicKeys) -> None:
        self._verify(client, keys.signature, keys.statement(client), KEY)
        # a forger could ask all others for zeros, and the sum would be the values of this client
        if self._identity is not None and keys.request != self.receipt.keys.request:
            raise ForgeryError(
                f"{client} has answered another request than {self._name}: a message was forged, or the "
                "server gives its clients different models or options, which signing keys forbid"
            )

    def mask(self, arrays: Arrays, sharers: Collection[str], boxes: Mapping[str, bytes]) -> Masked:
        """Return the masked arrays. `boxes` has the shares of all neighbours among the `sharers`."""
        self._begin("mask")
        self._sharers, session = self._enough(sharers, self._graph.points), self._graph.session
        if boxes.keys() != self._sharers & self._neighbours.keys():
            raise ValueError("the shares do not belong to this client's neighbours")
        streams = [(1, mask_stream(self._seed, session))]
        for name, box in boxes.items():
            self._shares[name] = unsealed(box, self._common[name], session, name)
            secret = self._for_masks.agree(name, self._neighbours[name].for_masks)
            streams.append((1 if self._name < name else -1, mask_stream(secret, session)))
        vector = Vector(self._fields, self.receipt.bits)
        vector.fill(arrays, len(self._sharers))
        vector.mask(streams)
        self._next = "unmask" if self._identity is None else "confirm"
        return Masked(*vector.packed(), self._sign(self._statement("sharers", self._sharers)))

    def confirm(self, survivors: Mapping[str, bytes]) -> bytes:
        """Sign the list of the clients in the sum. Each is given with the signature of its `Masked`."""
        self._begin("confirm")
        self._confirmed = self._enough(survivors, self._sharers)
        # a neighbour that was told of fewer clients has fewer masks than the graph promises
        statement = self._statement("sharers", self._sharers)
        for name in sorted(self._confirmed & self._neighbours.keys()):
            self._verify(name, survivors[name], statement, "this list of clients")
        self._next = "unmask"
        return self._sign(self._statement("survivors", self._confirmed))

    def unmask(self, survivors: Collection[str], signatures: Mapping[str, bytes]) -> dict[str, bytes]:
        """Return one share for each neighbour, and never both: together, they would reveal its values."""
        self._begin("unmask")
        summed = self._enough(survivors, self._sharers)
        if self._identity is not None:
            if summed != self._confirmed or len(signatures.keys() & summed) < self._threshold:
                raise ValueError("too few clients have confirmed this list of clients")
            statement = self._statement("survivors", summed)
            for name in sorted(signatures.keys() & summed):
                self._verify(name, signatures[name], statement, "this list of clients")
        return {
            name: both[:KEY_BYTES] if name in summed else both[KEY_BYTES:]
            for name, both in self._shares.items()
        }

    def _begin(self, phase: str) -> None:
        expected, self._next = self._next, ""
        if phase != expected:
            raise ValueError(f"the phase {phase!r} is out of order")

    def _enough(self, clients: Collection[str], among: Collection[str]) -> frozenset[str]:
        """Return the clients that are left, if their sum hides this one."""
        left = frozenset(clients)
        if self._name not in left or not left.issubset(among):
            raise ValueError("the list of clients does not follow from the last phase's list")
        if len(left) < self._threshold or not self._graph.connects(left):
            raise ValueError(f"these {len(left)} clients are too few to hide each other")
        return left

    def _statement(self, subject: str, clients: Collection[str]) -> bytes:
        return digest(subject, self._graph.session, sorted(clients))

    def _sign(self, statement: bytes) -> bytes:
        return b"" if self._identity is None else self._identity.sign(statement)

    def _verify(self, client: str, signature: bytes, statement: bytes, subject: str) -> None:
        if self._identity is not None:
            self._identity.verify(client, signature, statement, subject)
