"""Tables as time series: their order, their splits and their windows; and learning without labels.

- `resampling.py` puts the rows on a regular grid.
- `timeline.py` has the arithmetic of splits and windows, and `cutting.py` makes a `WindowSource`.
- `reconstruction.py` has a client's own scales, and `rare_series.py` a site's rule for those of series.
- `new_rows.py` has the warnings of `predict`.
"""
