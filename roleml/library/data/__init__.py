"""Data: reading it, dividing it among clients, and making batches.

`read` lets a reader turn the user's paths or objects into one `Source`. `Data` assigns its samples to splits
and clients. A `Share` has the indices of one split or client, and `Batches` chooses their order, seeds and
workers. Both let the source do the reading.

- `data.py` has `read` and its caches. `divided_data.py` has `Data`, whose method `share` logs the warnings
  about the data. Trials use `data.silenced()`.
- `pieces.py` expands lists, mappings and folders into pieces, and `reader_choice.py` calls their reader.
  `readers.py` says how to add one.
- `tables/`, `image_files/` and `in_python/` read tables, images on disk, and the user's objects. `common/`
  has what they share.
- `series/` cuts tables into windows, and `series_data.py` has the subclass of `Data` that gathers their
  targets.
- `splits/` assigns labels, splits and clients, and `leaks.py` has the notes on doubtful splits.
  `array_options.py` applies a `by` or `group` that is an array, or a key of an `.npz` file.
- `batching/` makes the batches.
- `preparation.py` reads new samples for `predict`, with the same readers.
- `generic/` has the tutorial's datasets, views and samplers, and `builtin/` the ready-made datasets.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from roleml.exports import export_lazily

# `make schema` writes the rest of this file from the table in roleml/exports.py.

if TYPE_CHECKING:
    from roleml.library.data.batching.array_views import combine
    from roleml.library.data.builtin.digits import DigitsDataset, MNIST5kDataset
    from roleml.library.data.common.reading import read_once
    from roleml.library.data.data import read
    from roleml.library.data.divided_data import Data
    from roleml.library.data.generic.bases import Dataset, IterableDataset
    from roleml.library.data.generic.templates import XYDataset
    from roleml.library.data.generic.views import DatasetView, DatasetViewFactory

__all__ = [
    "Data",
    "Dataset",
    "DatasetView",
    "DatasetViewFactory",
    "DigitsDataset",
    "IterableDataset",
    "MNIST5kDataset",
    "XYDataset",
    "combine",
    "read",
    "read_once",
]

export_lazily(__name__)
