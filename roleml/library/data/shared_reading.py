"""The choice of `ClientBatches` for a group of clients. Groups without the library's data need no NumPy."""

from __future__ import annotations

import sys
from dataclasses import replace

from roleml.core.role.elements import ElementImplementation


def with_shared_reading(implementation: ElementImplementation) -> ElementImplementation:
    """Let the clients of a group read and check their data once, if they use the constructor `data`."""
    data_module = sys.modules.get("roleml.library.data.data")
    if data_module is None or implementation.constructor is not data_module.batches:
        return implementation
    from roleml.library.data.client_batches import ClientBatches  # needs NumPy

    return replace(implementation, constructor=ClientBatches())
