"""The serializer that writes the weights of a run's model as `model.npz`."""

from __future__ import annotations

import logging
from typing import IO, Any

import numpy as np

from roleml.library.models.arrays import as_array, is_numeric, named
from roleml.library.models.parameters import params_to_read

logger = logging.getLogger("roleml.recorder")


def write_npz(model: Any, file: IO[bytes]) -> None:
    """Write the arrays and tensors of `get_params` for `numpy.load`. A warning says if the model has more."""
    params = params_to_read(model) if hasattr(model, "get_params") else None
    entries = named(params) or {"params": params}
    if isinstance(params, dict) and not params:  # such as those of a script that has failed to start
        entries = {}
    arrays: dict[str, Any] = {name: as_array(value) for name, value in entries.items() if is_numeric(value)}
    if missing := sorted(entries.keys() - arrays.keys()):
        logger.warning("the file of the model lacks %s; give the element a 'serializer'", ", ".join(missing))
    np.savez(file, **arrays)
