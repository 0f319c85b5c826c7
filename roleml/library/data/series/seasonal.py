"""The seasonal baseline of a forecast, which repeats the last values of each window cyclically.

Their number is the lag. With the lag 24, hourly readings are forecast by the same hour of the window's last
day. The lag 1 repeats the last value.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

import numpy as np

from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array, blocks
from roleml.library.data.series.forecasts import Forecasts

_MOST_WINDOWS = 1000
#: Trying all lags takes `window * horizon` differences for each window. Long windows are therefore fewer.
_MOST_DIFFERENCES = 2**28
_FEWEST_WINDOWS = 50
#: the windows that are read at once
_BLOCK = 128


@dataclass(frozen=True)
class SeasonalWindows:
    """Some windows of a forecast, with the past and the future of their targets."""

    indices: Array
    window: int
    #: returns the targets' unscaled values in some windows, as `(windows, steps, targets)`
    read_past: Take
    forecasts: Forecasts

    def choose_lags(self) -> Array:
        """Return each target's lag with the least absolute error on a sample of these windows.

        Of equally good lags, the shortest wins.
        """
        horizon = self.forecasts.horizon
        count = np.clip(_MOST_DIFFERENCES // (self.window * horizon), _FEWEST_WINDOWS, _MOST_WINDOWS)
        # Equal distances could meet the same hour of each day.
        sample = np.sort(np.random.default_rng(0).permutation(self.indices)[:count])
        errors = np.zeros((self.window, self.forecasts.values.shape[1]))
        for past, future in self._read(sample):
            for lag in range(1, self.window + 1):
                repeated = past[:, np.arange(horizon) % lag - lag]
                errors[lag - 1] += np.abs(repeated - future).sum(axis=(0, 1))
        return np.asarray(errors.argmin(axis=0) + 1)

    def error_sums(self, lags: Array) -> Array:
        """Return the rows count, absolute error and squared error, with a column for each target's lag."""
        steps = np.arange(self.forecasts.horizon)[:, None] % lags - lags
        sums = np.zeros((3, len(lags)))
        for past, future in self._read(self.indices):
            errors = past[:, steps, np.arange(len(lags))] - future
            sums += np.sum([np.ones_like(errors), np.abs(errors), errors**2], axis=(1, 2))
        return sums

    def _read(self, indices: Array) -> Iterator[tuple[Array, Array]]:
        for block in blocks(indices, _BLOCK):
            future = self.forecasts(block).reshape(len(block), self.forecasts.horizon, -1)
            yield self.read_past(block).astype(float), future.astype(float)
