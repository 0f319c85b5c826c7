"""Augmentation of an image together with its mask or target image. Needs the extra `vision`."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array, extra
from roleml.shared.errors import option_error

#: the names of torchvision's transforms that move pixels
_GEOMETRIC_TRANSFORMS = re.compile("Flip|Crop|Rotation|Affine|Perspective|Elastic|ZoomOut")
#: these move pixels too, and refuse masks
_POLICIES = re.compile("Augment|AugMix")


def is_image_target(sample_shape: tuple[int, ...], label_shape: tuple[int, ...]) -> bool:
    """Guess from their shapes whether a sample's label is an image of the same scene, such as a mask."""
    if min(len(sample_shape), len(label_shape)) < 2:
        return False
    is_scaled = (
        sample_shape[-2] * label_shape[-1] == sample_shape[-1] * label_shape[-2] and min(label_shape[-2:]) > 4
    )  # not boxes
    return is_scaled or sample_shape[-2:] == label_shape[-2:]


def augment_with_target(
    transforms: Sequence[Any], x: Array, y: Array, *, is_mask: bool
) -> tuple[Array, Array]:
    """Apply transforms to the image `x`, and the same flips, crops and rotations to its target image `y`.

    Return both. Colours and noise change only `x`. With `is_mask`, the target is not interpolated.
    """
    torch = extra("torch", "vision", "a transform")
    image = torch.tensor(x)
    target = torch.tensor(y)
    for transform in transforms:
        if not _is_v2(transform):
            image = transform(image)
            continue
        tv_tensors = extra("torchvision.tv_tensors", "vision", "a transform")
        moves = any(
            _GEOMETRIC_TRANSFORMS.search(name) or "Resize" in name for name in _transform_names(transform)
        )
        target_type = (
            tv_tensors.Image if moves and not is_mask else tv_tensors.Mask
        )  # a mask is not interpolated
        image, target = transform(tv_tensors.Image(image), target_type(target))
    image = np.asarray(image)
    target = np.asarray(target)
    return image.reshape(image.shape[-x.ndim :]), target.reshape(target.shape[-y.ndim :])


def misalignment_error(transforms: Sequence[Any]) -> str:
    """Return the error that the option `transforms` would move images without their masks, or ""."""
    for transform in transforms:
        for name in _transform_names(transform):
            if _GEOMETRIC_TRANSFORMS.search(name) or _POLICIES.search(name):
                return (
                    f"'transforms' has {name}, which would move the samples and not their targets; use "
                    "'augment', which moves both, or transform both in your dataset"
                )
    return ""


def misalignment_warnings(augmentations: Sequence[Any]) -> list[str]:
    """Return warnings about transforms of `augment` that may move an image's pixels but not its mask's.

    Raises:
        ValueError: one of them is known to move the pixels of the samples alone.
    """
    warnings = []
    for transform in augmentations:
        names = list(_transform_names(transform))
        moves = any(map(_GEOMETRIC_TRANSFORMS.search, names))
        if any(map(_POLICIES.search, names)) or (moves and not _is_v2(transform)):
            raise option_error(
                "augment",
                f"has {names[0]}, which would move the samples and not their targets; use single "
                "transforms of torchvision.transforms.v2, or transform both in your dataset",
            )
        if not _is_v2(transform):
            warnings.append(
                f"'augment' has {names[0]}, which gets the samples without their targets; if it moves "
                "pixels, transform both in your dataset"
            )
    return warnings


def _is_v2(transform: Any) -> bool:
    """Return True if a transform's class, or one of its bases, is from `torchvision.transforms.v2`."""
    return any(base.__module__.startswith("torchvision.transforms.v2") for base in type(transform).__mro__)


def _transform_names(transform: Any) -> Iterator[str]:
    """Yield the name of a transform, and of those inside it."""
    yield getattr(transform, "__name__", type(transform).__name__)
    for inner in getattr(transform, "transforms", ()):
        yield from _transform_names(inner)
