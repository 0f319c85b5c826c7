"""Gaussian noise that protects people.

The random bits come from the operating system, since an attacker can predict NumPy's generators after a few
values. The noise and the values under it are multiples of the same power of two: the last bits of a sum of
ordinary floating-point numbers can reveal the value under the noise (Mironov, "On Significance of the Least
Significant Bits for Differential Privacy", CCS 2012).
"""

from __future__ import annotations

import math
import os
from typing import Any

import numpy as np
import numpy.typing as npt

#: the number of values to process at a time, so that temporary arrays fit in the processor's cache
BLOCK = 1 << 16
#: Sums are multiples of the standard deviation / 2**30, rounded to a power of two. This is too fine to matter
#: for the result, and coarse enough to hide the rounding errors of 64-bit numbers.
GRID_BITS = 30


def add_noise(values: npt.NDArray[Any], deviation: float) -> npt.NDArray[Any]:
    """Return a row of numbers plus Gaussian noise with the given standard deviation."""
    grid = 2.0 ** (math.frexp(deviation)[1] - GRID_BITS)
    noisy = np.empty(values.shape, values.dtype)
    for start in range(0, len(values), BLOCK):
        part = values[start : start + BLOCK]
        total = _normal(len(part))
        total *= deviation / grid
        np.rint(total, out=total)
        # towards zero, so that the values do not become larger than they were clipped to
        total += np.trunc(part.astype(np.float64) / grid)
        total *= grid
        noisy[start : start + BLOCK] = total
    return noisy


def _normal(size: int) -> npt.NDArray[np.float64]:
    """Return normally distributed numbers: Box and Muller, Ann. Math. Statist. 29(2), 1958.

    64 random bits for each number reach values up to 9.5, beyond which there is 1 in 10**20.
    """
    half = (size + 1) // 2
    bits = np.frombuffer(os.urandom(16 * half), np.uint64)
    radius = bits[:half] + 0.5
    radius *= 2.0**-64
    np.log(radius, out=radius)
    radius *= -2
    np.sqrt(radius, out=radius)
    angle = bits[half:] * (2 * np.pi * 2.0**-64)
    normal = np.empty(2 * half)
    np.cos(angle, out=normal[:half])
    np.sin(angle, out=normal[half:])
    normal.reshape(2, half)[:] *= radius
    return normal[:size]


def length(values: npt.NDArray[Any]) -> float:
    """Return the Euclidean norm of a row, in 64 bits whatever the type of its numbers."""
    parts = (values[start : start + BLOCK].astype(np.float64) for start in range(0, len(values), BLOCK))
    return math.sqrt(math.fsum(float(part @ part) for part in parts))
