"""Augmentation of an image together with its mask or target image. Needs the extra `vision`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from roleml.library.data.sources import Array, extra
from roleml.shared.errors import option_error

__all__ = ["has_pixels", "together", "unpaired"]

#: the names of torchvision's transforms that move pixels
_MOVING = re.compile("Flip|Crop|Rotation|Affine|Perspective|Elastic|ZoomOut")
#: these move pixels too, and refuse masks
_POLICIES = re.compile("Augment|AugMix")


def has_pixels(sample: tuple[int, ...], label: tuple[int, ...]) -> bool:
    """Tell by their shapes whether the label of a sample is an image of the same scene."""
    if min(len(sample), len(label)) < 2:
        return False
    is_scaled = sample[-2] * label[-1] == sample[-1] * label[-2] and min(label[-2:]) > 4  # not boxes
    return is_scaled or sample[-2:] == label[-2:]


def together(transforms: Sequence[Any], x: Array, y: Array, *, is_mask: bool) -> tuple[Array, Array]:
    """Return a sample and its target, moved in the same way. Colours and noise change only the sample."""
    torch = extra("torch", "vision", "a transform")
    image = torch.tensor(x)
    target = torch.tensor(y)
    for transform in transforms:
        if not _is_v2(transform):
            image = transform(image)
            continue
        kinds = extra("torchvision.tv_tensors", "vision", "a transform")
        moves = any(_MOVING.search(name) or "Resize" in name for name in _names(transform))
        kind = kinds.Image if moves and not is_mask else kinds.Mask  # a mask is not interpolated
        image, target = transform(kinds.Image(image), kind(target))
    image = np.asarray(image)
    target = np.asarray(target)
    return image.reshape(image.shape[-x.ndim :]), target.reshape(target.shape[-y.ndim :])


def unpaired(transforms: Sequence[Any], augmenting: int) -> list[str]:
    """Return warnings for transforms that get no target. The first `augmenting` ones are those of `augment`.

    Raises:
        ValueError: a transform of `augment` moves the pixels of the samples alone.
    """
    warnings = []
    for at, transform in enumerate(transforms):
        names = list(_names(transform))
        moves = any(map(_MOVING.search, names))
        if at >= augmenting:
            if moves:
                warnings.append(
                    f"'transforms' has {names[0]}, which leaves the targets; 'augment' moves both"
                )
        elif any(map(_POLICIES.search, names)) or (moves and not _is_v2(transform)):
            raise option_error(
                "augment",
                f"has {names[0]}, which would move the samples and not their targets; use single "
                "transforms of torchvision.transforms.v2, or transform both in your dataset",
            )
        elif not _is_v2(transform):
            warnings.append(
                f"'augment' has {names[0]}, which gets the samples without their targets; if it moves "
                "pixels, transform both in your dataset"
            )
    return warnings


def _is_v2(transform: Any) -> bool:
    return any(each.__module__.startswith("torchvision.transforms.v2") for each in type(transform).__mro__)


def _names(transform: Any) -> Iterator[str]:
    """Yield the name of a transform, and of those inside it."""
    yield getattr(transform, "__name__", type(transform).__name__)
    for each in getattr(transform, "transforms", ()):
        yield from _names(each)
