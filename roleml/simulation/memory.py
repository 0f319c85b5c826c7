"""The memory that a simulation needs, and the number of workers and clients that fit."""

from __future__ import annotations

import logging
import sys

from roleml.core.builders.errors import ConfigError, Problem
from roleml.library.models.footprint import Footprint
from roleml.shared.resources import available_bytes, own_bytes
from roleml.shared.units import size

__all__ = [
    "PLENTY_BYTES",
    "available_bytes",
    "count_fitting_clients",
    "is_plenty_for",
    "own_bytes",
    "plan_clients_at_once",
    "refuse_workers",
]

logger = logging.getLogger("roleml.simulation")

#: More than a worker needs for its imports. With less memory for each, one is measured first.
PLENTY_BYTES = 1 << 30


def is_plenty_for(workers: int) -> bool:
    """Return True if the available memory surely suffices for the imports of this number of workers."""
    return available_bytes() >= workers * PLENTY_BYTES


def count_fitting_clients(client_bytes: int, free_bytes: float) -> int:
    """Return the number of clients that may train at a time, which is at least 1.

    Each gets twice its `client_bytes`, since the size of its activations is unknown.
    """
    return int(min(max(free_bytes / (2 * client_bytes), 1), sys.maxsize))


def plan_clients_at_once(footprint: Footprint, workers: int, idle_bytes: float) -> int:
    """Return the number of clients that each worker may train at a time. Warn if not even one fits.

    Args:
        idle_bytes: the memory that the models of idle clients may take.
    """
    free_bytes = available_bytes()
    least_bytes = footprint.server_bytes + workers * footprint.client_bytes
    if least_bytes > free_bytes:
        remedies = ["train only a part of the model, such as adapters"]
        if workers > 1:
            remedies.append("use fewer workers")
        if footprint.optimizer_bytes:
            remedies.append(f"use SGD without momentum ({size(workers * footprint.optimizer_bytes)} less)")
        logger.warning(
            "this run will probably run out of memory: with %s of weights, it needs at least %s, and %s are "
            "free; %s, or give the machine or container more memory",
            size(footprint.params_bytes),
            size(least_bytes),
            size(free_bytes),
            ", ".join(remedies),
        )
    spare_bytes = free_bytes - footprint.server_bytes - idle_bytes
    return count_fitting_clients(footprint.client_bytes, spare_bytes / workers)


def refuse_workers(workers: int, needed_bytes: int) -> None:
    """Raise ConfigError if `workers` processes of `needed_bytes` each do not fit. One runs already."""
    available = available_bytes()
    if (workers - 1) * needed_bytes <= available:
        return
    most = 1 + int(available // needed_bytes)
    text = (
        f"there is not enough memory for {workers} workers: without models and data, each needs "
        f"{needed_bytes / 1e6:.0f} MB, and {available / 1e6:.0f} MB are free; use at most {most}"
    )
    raise ConfigError(Problem(("experiment", "workers"), text, ConfigError))
