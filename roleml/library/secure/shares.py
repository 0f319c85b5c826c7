"""Secret shares: Shamir, "How to Share a Secret", Communications of the ACM 22(11), 1979."""

from __future__ import annotations

import math
import secrets
from collections.abc import Iterable, Mapping
from functools import lru_cache

from roleml.library.secure.messages import KEY_BYTES

#: the largest prime that fits into 32 bytes
PRIME = 2**256 - 189


def new_secret() -> bytes:
    """Return a secret that can be split, from the operating system's random generator."""
    return _bytes(secrets.randbelow(PRIME))


def split(secret: bytes, points: Iterable[int], needed: int) -> list[bytes]:
    """Return a share for each of the positive `points`. Fewer than `needed` shares reveal nothing."""
    coefficients = [*(secrets.randbelow(PRIME) for _ in range(needed - 1)), int.from_bytes(secret, "big")]
    shares = []
    for point in points:
        value = 0
        for coefficient in coefficients:
            value = value * point + coefficient
        shares.append(_bytes(value))
    return shares


def combine(shares: Mapping[int, bytes]) -> bytes:
    """Return the secret of shares, given by their points. With too few shares, the result is random."""
    terms = zip(_weights(tuple(shares)), shares.values(), strict=True)
    return _bytes(sum(weight * int.from_bytes(share, "big") for weight, share in terms))


@lru_cache(maxsize=4)
def _weights(points: tuple[int, ...]) -> list[int]:
    """Return the values of Lagrange's polynomials at 0."""
    product = math.prod(points)
    return [
        product // point * pow(math.prod(other - point for other in points if other != point), -1, PRIME)
        for point in points
    ]


def _bytes(number: int) -> bytes:
    return (number % PRIME).to_bytes(KEY_BYTES, "big")
