"""The serializer that writes a torch model's parameters as a safetensors file."""

from __future__ import annotations

import json
import logging
import struct
from collections.abc import Mapping
from typing import IO, Any

import torch
from safetensors.torch import save

from roleml.library.models.parameters import params_to_read
from roleml.messaging.codec.torch import memory_of

logger = logging.getLogger("roleml.models")

#: the start of a file: the size of its JSON header, which is padded to a multiple of the same 8 bytes
_HEADER_SIZE = struct.Struct("<Q")


def write_safetensors(model: Any, file: IO[bytes]) -> None:
    """Write the parameters of a torch model, as `get_params` returns them, in the format safetensors.

    A plain `torch.nn.Module` gives its `state_dict`. The format is for dense tensors. Anything else, such as
    the extra state of a module, is left out with a warning. In a configuration, this is
    `serializer: safetensors`.
    """
    is_plain_module = isinstance(model, torch.nn.Module) and not hasattr(model, "get_params")
    params = model.state_dict() if is_plain_module else params_to_read(model)
    stored = {name: value for name, value in params.items() if _can_be_stored(value)}
    omitted = params.keys() - stored.keys()
    if omitted:
        logger.warning(
            "the file of the model lacks %s, as safetensors can only store dense tensors; to load the file, "
            "use update_params",
            ", ".join(sorted(omitted)),
        )
    _write_tensors(stored, file)


def _write_tensors(tensors: Mapping[str, torch.Tensor], file: IO[bytes]) -> None:
    """Write the bytes of `safetensors.torch.save`, straight from the memory of one tensor after the other.

    That function copies the model twice, and `save_file` takes neither an open file nor tied weights. So the
    package only makes the header, with the order of the tensors and the names of their types.
    """
    empty = {name: torch.empty(0, dtype=tensor.dtype) for name, tensor in tensors.items()}
    header = json.loads(save(empty, metadata={"format": "pt"})[_HEADER_SIZE.size :])
    names = [name for name in header if name in tensors]
    offset = 0
    for name in names:
        tensor = tensors[name]
        header[name].update(shape=list(tensor.shape), data_offsets=[offset, offset + tensor.nbytes])
        offset += tensor.nbytes
    text = json.dumps(header, separators=(",", ":"), ensure_ascii=False).encode()
    text += b" " * (-len(text) % _HEADER_SIZE.size)
    file.write(_HEADER_SIZE.pack(len(text)) + text)
    for name in names:
        file.write(memory_of(tensors[name]))


def _can_be_stored(value: Any) -> bool:
    """Tell whether a value is a dense tensor with a dtype that safetensors supports."""
    if not isinstance(value, torch.Tensor) or value.layout is not torch.strided:
        return False
    try:
        save({"": torch.empty(0, dtype=value.dtype)})
    except KeyError:  # a type such as complex128
        return False
    return True
