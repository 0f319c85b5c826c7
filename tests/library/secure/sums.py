"""A secure sum without roles: the test carries the messages."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any

import numpy as np
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey

from roleml.library.secure.ciphers import KeyPair
from roleml.library.secure.client import ClientSide
from roleml.library.secure.identity import Identity
from roleml.library.secure.messages import digest
from roleml.library.secure.server import ServerSide
from roleml.library.secure.vector import Arrays, fields_of


class Sum:
    """Clients with random values, and a record of all requests and answers by phase and client."""

    def __init__(self, count: int, *, signed: bool = True, bits: int = 64, size: int = 5) -> None:
        self.names = [f"client{number}/trainer" for number in range(count)]
        random, most = np.random.default_rng(count), 2 ** (bits - 1) // count
        self.values: dict[str, Arrays] = {
            name: {"counts": random.integers(-most, most, size), "loss": random.normal(size=2) * [1e-3, 1e20]}
            for name in self.names
        }
        keys = {name: Ed25519PrivateKey.from_private_bytes(digest(name)) for name in self.names}
        trusted = {name.split("/")[0]: key.public_key().public_bytes_raw() for name, key in keys.items()}
        self.clients = {}
        for name, key in keys.items():
            identity = Identity(key.private_bytes_raw(), trusted) if signed else None
            self.clients[name] = ClientSide(name, fields_of(self.values[name]), bits, 2, identity)
        self.receipts = {name: client.receipt for name, client in self.clients.items()}
        self.requests: dict[str, Mapping[str, Any]] = {}
        self.answers: dict[str, dict[str, Any]] = {}

    def swap(self, name: str, key: str = "for_masks") -> Sum:
        """Replace a client's key on its way to the server."""
        other: Any = {key: KeyPair(os.urandom(32)).public}
        self.receipts[name] = replace(self.receipts[name], keys=self.receipts[name].keys._replace(**other))
        return self

    def call(self, name: str, phase: str, **changes: Any) -> Any:
        """Give a client the server's request, with changes."""
        own = {"arrays": self.values[name]} if phase == "mask" else {}
        return getattr(self.clients[name], phase)(**{**own, **self.requests[phase][name], **changes})

    def run(
        self,
        leaving: Mapping[str, int] | None = None,
        until: str = "",
        change: Callable[[str, str, Any], Any] = lambda phase, name, answer: answer,
    ) -> Arrays:
        """Return the sum. `leaving` has the number of clients that leave in a phase: the first by name."""
        self.server = ServerSide(self.receipts)
        for phase in self.server.phases():
            self.requests[phase.name], answers = phase.requests, self.answers.setdefault(phase.name, {})
            if phase.name == until:
                return {}
            for name in sorted(phase.requests)[(leaving or {}).get(phase.name, 0) :]:
                answers[name] = change(phase.name, name, self.call(name, phase.name))
                phase.take(name, answers[name])
        return self.server.result()
