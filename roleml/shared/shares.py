"""Whole numbers from shares, such as 0.29 of 100 clients."""

from __future__ import annotations

import math

#: the relative error up to which a product counts as a whole number
ROUNDING = 1e-12


def share_of(count: int, share: float, *, up: bool = False) -> int:
    """Return a share of a number of things, rounded down to a whole number, or `up`.

    Most shares are not exact in binary, so 0.29 * 100 is 28.999999999999996. The result is 29 nevertheless.
    """
    product = count * share
    if math.isclose(product, round(product), rel_tol=ROUNDING):
        return round(product)
    return math.ceil(product) if up else math.floor(product)
