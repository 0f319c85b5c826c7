"""The augmentation, transforms and normalisation of a batch."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

import numpy as np

from roleml.library.data.common.mask_augmentation import (
    augment_with_target,
    is_image_target,
    misalignment_error,
    misalignment_warnings,
)
from roleml.library.data.common.options import DataOptions, listed
from roleml.library.data.common.reader_tools import Array, extra
from roleml.library.data.common.schema import Schema
from roleml.shared.errors import noted
from roleml.shared.importing import load_definition
from roleml.shared.suggestions import did_you_mean


class BatchTransform:
    """The last preprocessing steps for a batch: augmentation, other transforms, and normalisation."""

    def __init__(self, schema: Schema, part: str, options: DataOptions) -> None:
        """Build the transforms that the options set for the split `part`.

        Only "train" is augmented. `schema` has the means and standard deviations for normalisation.
        """
        if isinstance(options.transforms, Mapping):
            transforms = options.transforms.get(part)
        else:
            transforms = options.transforms
        augmentations = listed(options.augment) if part == "train" else []
        specs = [*augmentations, *listed(transforms)]
        self._transforms = list(map(_build_transform, specs))
        self.types = tuple(map(type, self._transforms))
        self._schema = schema
        #: torchvision's transforms of colours cut floats off at 1, so all transforms get pixels from 0 to 1
        self._white = options.white_level
        self._augment_count = len(specs) - len(listed(transforms))

    def pair(self, x: Array, y: Array) -> tuple[Array, Array]:
        """Transform and normalise the batch `x`, and return it with its labels `y`.

        If the labels are masks or target images, augmentation moves them together with their inputs.
        """
        if not self._augment_count or not is_image_target(x.shape[1:], y.shape[1:]):
            return self(x), y
        augmentations = self._transforms[: self._augment_count]
        other_transforms = self._transforms[self._augment_count :]
        is_mask = self._schema.task != "regression"
        samples = []
        labels = []
        for sample, label in zip(self._to_unit_range(x), y, strict=True):
            with noted(
                f"'augment' gets a sample of the shape {sample.shape} with its target of {label.shape}"
            ):
                moved = augment_with_target(augmentations, sample, label, is_mask=is_mask)
            samples.append(self._apply_transforms(moved[0], other_transforms))
            labels.append(moved[1])
        return self._normalise(self._from_unit_range(samples)), np.stack(labels)

    def warnings(self, sample_shape: tuple[int, ...], label_shape: tuple[int, ...]) -> list[str]:
        """Return warnings about transforms that may move an image's pixels but not those of its
        target mask.
        """
        if is_image_target(sample_shape, label_shape):
            return misalignment_warnings(self._transforms[: self._augment_count])
        return []

    def mask_error(self, sample_shape: tuple[int, ...], label_shape: tuple[int, ...]) -> str:
        """Return the error that `transforms` would move such samples without their target images, or ""."""
        if is_image_target(sample_shape, label_shape):
            return misalignment_error(self._transforms[self._augment_count :])
        return ""

    def __call__(self, x: Array) -> Array:
        """Apply the transforms to each sample of the batch `x`, and normalise the result."""
        if self._transforms:
            x = self._to_unit_range(x)
            x = self._from_unit_range([self._apply_transforms(sample, self._transforms) for sample in x])
        return self._normalise(x)

    def _to_unit_range(self, x: Array) -> Array:
        return x if self._white == 1 else x / self._white

    def _from_unit_range(self, samples: Sequence[Array]) -> Array:
        x = np.stack(samples)
        return x if self._white == 1 else x * self._white

    def _normalise(self, x: Array) -> Array:
        """Standardise each channel of a batch if the schema has means, and return a contiguous array."""
        if self._schema.mean:
            scales = (self._schema.mean, self._schema.std)
            later_axes = x.ndim - 1 - self._channel_axis(x)
            mean, std = np.array(scales).reshape(2, -1, *[1] * later_axes)
            x = ((x - mean) / np.where(std, std, 1)).astype(np.float32)
        return np.ascontiguousarray(x)  # torch keeps the order in memory, and 'view' fails on any other

    def _channel_axis(self, x: Array) -> int:
        """Return the axis with a batch's channels. Raise ValueError if it does not fit the scales."""
        schema = self._schema
        if schema.channel_axis == 1:
            return 1
        has_other_axes = schema.shape and x.ndim != len(schema.shape) + 1
        if has_other_axes or x.shape[schema.channel_axis] != len(schema.mean):
            raise ValueError(
                f"the samples have the shape {x.shape[1:]}, and the scales are for {schema.shape}, with the "
                f"channels on axis {schema.channel_axis} of a batch"
            )
        return schema.channel_axis % x.ndim

    def _apply_transforms(self, sample: Array, transforms: Sequence[Any]) -> Array:
        """Pass one sample through `transforms` as a torch tensor, and return the result as an array."""
        tensor = extra("torch", "vision", "a transform").tensor(sample)
        with noted(f"'augment' and 'transforms' get each sample as a tensor of the shape {sample.shape}"):
            for transform in transforms:
                tensor = transform(tensor)
        return np.asarray(tensor)


def _build_transform(spec: Any) -> Any:
    """Build a transform from a name, or from a mapping such as `{RandomCrop: {size: 32, padding: 4}}`.

    The name is one of torchvision, or a dotted import path. A callable is returned unchanged.
    """
    if callable(spec):
        return spec
    if not isinstance(spec, str) and not (isinstance(spec, Mapping) and len(spec) == 1):
        raise ValueError(f"{spec!r} is not a transform; write a name, or {{RandomCrop: {{size: 32}}}}")
    if isinstance(spec, str):
        name = spec
        arguments: Any = {}
    else:
        name, arguments = next(iter(spec.items()))
    if "." in name:
        definition = load_definition(name)
    else:
        known = vars(extra("torchvision.transforms.v2", "vision", f"the transform {name}"))
        if name not in known:
            raise ValueError(f"torchvision has no transform {name!r}{did_you_mean(name, known)}")
        definition = known[name]
    if not isinstance(definition, type) and not arguments:
        return definition
    with noted(f"this is the transform {name}"):
        if isinstance(arguments, Mapping):
            return definition(**arguments)
        return definition(arguments)
