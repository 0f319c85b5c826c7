"""The serializer that writes a torch model's parameters as a safetensors file."""

from __future__ import annotations

import logging
from typing import IO, Any

import torch
from safetensors.torch import save

logger = logging.getLogger("roleml.models")


def write_safetensors(model: Any, file: IO[bytes]) -> None:
    """Write the parameters of a torch model, as `get_params` returns them, in the format safetensors.

    The format is for dense tensors. Anything else, such as the extra state of a module, is left out with a
    warning. In a configuration, this is `serializer: safetensors`.
    """
    params = model.get_params()
    stored = {
        name: value.detach().cpu().contiguous().clone()
        for name, value in params.items()
        if _can_be_stored(value)
    }
    omitted = params.keys() - stored.keys()
    if omitted:
        logger.warning(
            "the file of the model lacks %s, as safetensors can only store dense tensors; to load the file, "
            "use update_params",
            ", ".join(sorted(omitted)),
        )
    file.write(save(stored, metadata={"format": "pt"}))


def _can_be_stored(value: Any) -> bool:
    """Tell whether a value is a dense tensor with a dtype that safetensors supports."""
    if not isinstance(value, torch.Tensor) or value.layout is not torch.strided:
        return False
    try:
        save({"": torch.empty(0, dtype=value.dtype)})
    except KeyError:  # a type such as complex128
        return False
    return True
