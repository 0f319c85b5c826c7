"""The windows of a split for many batches. Each row is encoded once, instead of once for each window."""

from __future__ import annotations

from functools import cached_property, partial
from typing import NamedTuple

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.series.encoding import WindowEncoder
from roleml.library.data.series.reconstruction import ScaledByOwner
from roleml.library.data.series.timeline import covered_positions

#: One-hot rows are kept only if they need at most this many times the memory of compact ones.
_LARGEST_GROWTH = 4


def encoding_rows_once(take: Take, indices: Array) -> Take:
    """Return a faster function with the results of `take`. It keeps the rows of the samples `indices`."""
    if isinstance(take, WindowEncoder):
        return _EncodedWindows(take, indices)
    if isinstance(take, ScaledByOwner):
        return ScaledByOwner(take.owners, partial(_reader_of_owner, take, indices), take.shape)
    return take


def _reader_of_owner(take: ScaledByOwner, indices: Array, owner: int) -> Take:
    return encoding_rows_once(take.reader_of(owner), indices[take.owners[indices] == owner])


class _KeptRows(NamedTuple):
    """The encoded rows at the positions that some windows cover, which form contiguous stretches."""

    rows: Array
    #: the first position of each stretch
    firsts: Array
    #: the place in `rows` at which each stretch begins, and finally their number
    bounds: Array

    def places_of(self, starts: Array, window: int) -> Array | None:
        """Return the places in `rows` of the windows with these first positions, or None if one is absent."""
        stretches = self.firsts.searchsorted(starts, "right") - 1
        if (stretches < 0).any():
            return None
        places: Array = self.bounds[stretches] + starts - self.firsts[stretches]
        return places if (places + window <= self.bounds[stretches + 1]).all() else None


class _EncodedWindows:
    """A function like a `WindowEncoder` that keeps the encoded rows of the windows `indices`."""

    def __init__(self, encoder: WindowEncoder, indices: Array) -> None:
        self._encoder = encoder
        self._indices = indices
        self._is_compact = encoder.rows.width > _LARGEST_GROWTH * encoder.rows.compact_width
        self._has_read = False

    def __call__(self, indices: Array) -> Array:
        encoder = self._encoder
        if not self._has_read:  # a trial reads only one batch
            self._has_read = True
            return encoder(indices)
        places = self._kept.places_of(indices - (encoder.window - 1), encoder.window)
        if places is None:
            return encoder(indices)
        x = _gather_windows(self._kept.rows, places, encoder.window)
        if self._is_compact:
            x = encoder.rows.expand(x.reshape(-1, encoder.rows.compact_width))
        return encoder.as_windows(x, len(indices))

    @cached_property
    def _kept(self) -> _KeptRows:
        positions = covered_positions(self._indices, self._encoder.window)
        rows = self._encoder.compact_rows(positions)
        if not self._is_compact:
            rows = self._encoder.rows.expand(rows)
        begins = np.flatnonzero(np.diff(positions, prepend=-2) > 1)
        return _KeptRows(rows, positions[begins], np.append(begins, len(rows)))


def _gather_windows(rows: Array, starts: Array, window: int) -> Array:
    """Return a flat copy of the `window` contiguous rows from each of the `starts`."""
    # The view is not kept, since a pickle of it would have each window. `sliding_window_view` is too slow.
    shape = (max(len(rows) + 1 - window, 0), window * rows.shape[1])
    return np.asarray(np.ndarray(shape, rows.dtype, rows, strides=rows.strides)[starts])
