"""The values that the server and the clients of a secure sum exchange, and its errors.

::

    RoleMLError
    |- TooFewClientsError    too many clients have left; another sum may succeed
    `- ForgeryError          a key, share or signature is not the one that a client has made
"""

from __future__ import annotations

import hashlib
import importlib.util
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from types import MappingProxyType
from typing import Any, NamedTuple

import msgpack

from roleml.core.context import RoleInstanceID
from roleml.messaging.codec import Codec, register_dataclass, register_named_tuple
from roleml.shared.errors import RoleMLError
from roleml.shared.extras import install_command

#: the size of a public key, a secret, a share and a digest
KEY_BYTES = 32


class TooFewClientsError(RoleMLError):
    """Too many clients have left a secure sum. Their values stay masked."""

    code = "RML-R020"

    lost: Collection[RoleInstanceID] = ()
    failed: Mapping[RoleInstanceID, str] = MappingProxyType({})
    #: the bytes that were transferred in vain
    nbytes = 0


class ForgeryError(RoleMLError):
    """A key, share or signature in a secure sum is not the one that a client has made."""

    code = "RML-R021"


@register_named_tuple
class Field(NamedTuple):
    """The public description of one array in a sum."""

    name: str
    shape: tuple[int, ...]
    whole: bool


@register_named_tuple
class PublicKeys(NamedTuple):
    """The keys that a client has made for one sum."""

    for_shares: bytes
    for_masks: bytes
    #: the digest of the seed of its own mask, with which the server detects wrong shares
    commitment: bytes
    #: the digest of the request that the client has answered: see `request_digest`
    request: bytes
    #: empty if the client has no signing key
    signature: bytes = b""

    def statement(self, client: str) -> bytes:
        """Return the text that the client signs."""
        return digest("keys", client, self.for_shares, self.for_masks, self.commitment, self.request)


@register_dataclass
@dataclass(frozen=True)
class Receipt:
    """A client's answer in place of the values that it holds for a sum."""

    keys: PublicKeys
    fields: tuple[Field, ...]
    bits: int
    threshold: int


@register_dataclass
@dataclass(frozen=True)
class Plan:
    """The clients and the settings of a sum. Clients with different plans cannot read each other's shares."""

    keys: dict[str, PublicKeys]
    fields: tuple[Field, ...]
    bits: int
    threshold: int

    def digest(self) -> bytes:
        """Return the identity of the sum. It is new each time, because the keys are."""
        return digest("plan", sorted(self.keys.items()), self.fields, self.bits, self.threshold)


@register_named_tuple
class Masked(NamedTuple):
    """The masked values of a client: see `Vector.packed`."""

    words: Any
    wide: bytes
    #: confirms with whom the client has masked
    signature: bytes


@register_dataclass
@dataclass(frozen=True)
class Alarm:
    """A client's answer if it has detected a forgery."""

    text: str


def digest(*values: Any) -> bytes:
    """Return the SHA-256 of strings, bytes, numbers and lists of them."""
    return hashlib.sha256(msgpack.packb(["roleml secure-sum 1", *values])).digest()


def request_digest(request: Any) -> bytes:
    """Return the SHA-256 of values that came in a message, such as a model and options."""
    return Codec().encode(request).digest()


def least_threshold(clients: int) -> int:
    """Return two thirds of the clients, rounded down, but at least a majority.

    A server gets both secrets of a client if two groups of this size confirm different lists of clients. The
    clients in both groups must help it. So a threshold t among n clients withstands 2t - n - 1 of them.
    """
    return max(2 * clients // 3, clients // 2 + 1, 2)


def require_cryptography() -> None:
    """Raise ModuleNotFoundError, with advice, if the package for secure sums is missing."""
    if importlib.util.find_spec("cryptography") is None:
        raise ModuleNotFoundError(f"secure sums need the extra 'secure': {install_command('secure')}")
