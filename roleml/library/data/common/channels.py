"""The axis whose entries the option `normalize` scales separately: `channel_axis`, by default 1."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.shared.errors import option_error


def checked_axis(axis: int, sample_shape: Sequence[int]) -> int:
    """Return an axis of a batch as a number from 1. Raise ValueError if these samples lack it."""
    last = len(sample_shape)
    if not 1 <= abs(axis) <= last:
        raise option_error(
            "channel_axis",
            f"is {axis}, but a batch has the shape {_batch_shape(sample_shape)}; the samples are axis 0, "
            f"and the last axis is {last}, or -1",
        )
    return axis % (last + 1)


def by_channel(x: Array, axis: int) -> Array:
    """Return a batch as a matrix with one column for each channel."""
    axis = checked_axis(axis, x.shape[1:])
    return np.moveaxis(x, axis, -1).reshape(-1, x.shape[axis])


def require_channel_axis(schema: Schema, options: DataOptions) -> None:
    """Raise ValueError if the option `channel_axis` is set, and the schema's scales are not for that axis."""
    axis = options.channel_axis
    if axis is None:
        return
    if schema.inputs or not schema.shape:
        raise option_error(
            "channel_axis", "is for arrays, and not for tables, texts or raw batches; remove it"
        )
    if not schema.mean:
        raise option_error(
            "channel_axis", "has no effect without scales; add 'normalize: true', or remove it"
        )
    if checked_axis(axis, schema.shape) != checked_axis(schema.channel_axis, schema.shape):
        raise option_error(
            "channel_axis",
            f"is {axis}, but the schema or the stored model has scales for axis {schema.channel_axis}; "
            "remove it",
        )


def may_have_channels_last(shape: Sequence[int]) -> bool:
    """Return True if the last axis of samples with this shape may have their channels, not the first one.

    With two axes, either may be the steps. With more, such as an image's, the channels are fewer than pixels.
    """
    return len(shape) == 2 or (len(shape) > 2 and shape[0] >= shape[-1])


def unclear_axis_error(shape: Sequence[int]) -> str:
    """Return the error that `normalize` cannot tell which axis of such samples has the channels."""
    return (
        f"'normalize' cannot tell which axis of {_batch_shape(shape)} has the channels; if the last axis has "
        "the sensors or colours, write 'channel_axis: -1'. Otherwise, write 'channel_axis: 1'"
    )


def _batch_shape(sample_shape: Sequence[int]) -> str:
    return f"({', '.join(['samples', *map(str, sample_shape)])})"
