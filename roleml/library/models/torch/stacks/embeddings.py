"""Embedding lookups for stacked training, which computes many clients' models at once with `vmap`.

`vmap` joins the tables of all clients into one. So `padding_idx` would hold only for the first client, and an
index outside of a client's table would read the table of another client.
"""

from __future__ import annotations

from typing import Any

import torch
from torch.nn import functional
from torch.overrides import TorchFunctionMode

#: An index that is outside of any table.
_INVALID_INDEX = 2**40


class SeparateEmbeddings(TorchFunctionMode):
    """A context in which each client of a stack looks up its embeddings as it does by itself."""

    def __torch_function__(self, func: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        """Run a torch function, but replace embedding lookups with versions that are right under `vmap`."""
        return EMBEDDINGS.get(func, func)(*args, **(kwargs or {}))


def _functional_embedding(
    input: torch.Tensor, weight: torch.Tensor, padding_idx: int | None = None, *args: Any, **kwargs: Any
) -> torch.Tensor:
    """Work like `functional.embedding`, but keep `padding_idx` and the bounds check right under `vmap`."""
    is_valid = (input >= 0) & (input < len(weight))
    indices = torch.where(is_valid, input.long(), _INVALID_INDEX)
    vectors = functional.embedding(indices, weight, None, *args, **kwargs)
    if padding_idx is None:
        return vectors
    is_padding = indices == padding_idx % len(weight)
    return torch.where(is_padding.unsqueeze(-1), vectors.detach(), vectors)


def _native_embedding(
    weight: torch.Tensor,
    indices: torch.Tensor,
    padding_idx: int = -1,
    scale_grad_by_freq: bool = False,
    sparse: bool = False,
) -> torch.Tensor:
    """Work like `torch.embedding`, but keep `padding_idx` and the bounds check right under `vmap`."""
    padding = padding_idx if padding_idx >= 0 else None
    return _functional_embedding(
        indices, weight, padding, scale_grad_by_freq=scale_grad_by_freq, sparse=sparse
    )


#: The functions of torch that look up embeddings, each with its replacement.
EMBEDDINGS: dict[Any, Any] = {functional.embedding: _functional_embedding, torch.embedding: _native_embedding}
