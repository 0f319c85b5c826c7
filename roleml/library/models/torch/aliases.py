"""Tensors of a module that share their memory, such as a decoder's weight that is the encoder's transpose."""

from __future__ import annotations

from typing import NamedTuple

import torch
from torch import nn


class Alias(NamedTuple):
    """A layer's parameter, buffer or attribute that is a view of another parameter or buffer."""

    layer: nn.Module
    name: str
    tensor: torch.Tensor
    base: torch.Tensor


def aliases_in(module: nn.Module) -> list[Alias]:
    """Find the tensors of a module that are views of one of its parameters or buffers, such as `w.T`.

    The same tensor object under a second name does not count.
    """
    by_memory: dict[int, list[tuple[nn.Module, str, torch.Tensor, bool]]] = {}
    for layer in module.modules():
        registered = dict((*layer.named_parameters(recurse=False), *layer.named_buffers(recurse=False)))
        for name, value in (*registered.items(), *vars(layer).items()):
            if not isinstance(value, torch.Tensor):
                continue
            address = address_of(value)
            if address is not None:
                by_memory.setdefault(address, []).append((layer, name, value, name in registered))
    aliases = []
    for group in by_memory.values():
        if len(group) == 1:
            continue
        bases = [tensor for _, _, tensor, is_registered in group if is_registered and _is_dense(tensor)]
        bases.sort(key=lambda tensor: -tensor.numel())
        for layer, name, tensor, _ in group:
            base = next((candidate for candidate in bases if _contains(candidate, tensor)), tensor)
            if base is not tensor:
                aliases.append(Alias(layer, name, tensor, base))
    return aliases


def aliased_ids(module: nn.Module) -> set[int]:
    """Return the `id` of each tensor in a module that is a view of another one, or the base of a view.

    Such tensors must keep their memory, since new memory would separate them.
    """
    return {id(tensor) for alias in aliases_in(module) for tensor in (alias.tensor, alias.base)}


def address_of(tensor: torch.Tensor) -> int | None:
    """Return the address of a tensor's storage, or None for empty, sparse and subclassed tensors."""
    if type(tensor) not in (torch.Tensor, nn.Parameter) or tensor.layout is not torch.strided:
        return None
    try:
        return tensor.untyped_storage().data_ptr() or None
    except RuntimeError:  # such as a tensor within `torch.vmap`
        return None


def _storage_range(tensor: torch.Tensor) -> range:
    """Return the range of storage indices from a tensor's first element to its last."""
    last = sum((size - 1) * stride for size, stride in zip(tensor.shape, tensor.stride(), strict=True))
    return range(tensor.storage_offset(), tensor.storage_offset() + last + 1)


def _is_dense(tensor: torch.Tensor) -> bool:
    """Tell whether a tensor has no gaps, so that a copy of it has the same layout."""
    return len(_storage_range(tensor)) == tensor.numel()


def _contains(base: torch.Tensor, tensor: torch.Tensor) -> bool:
    """Tell whether `tensor` lies within `base`, and has its dtype. Both must use the same storage."""
    if base.dtype != tensor.dtype or not tensor.numel():
        return False
    return (
        _storage_range(base).start <= _storage_range(tensor).start
        and _storage_range(tensor).stop <= _storage_range(base).stop
    )
