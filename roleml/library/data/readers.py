"""The table of the readers that recognise their own data.

What none of them recognises is read as a table, a folder of images, or arrays and datasets.

A new format with named columns needs only a row in `FORMATS` of `tables/formats.py`. For any other kind of
data, write one file with the two functions of a `Reader`, and add a row to `READERS`. Training, checkpoints
and `predict` then work with it. Start from `tests/federated/record_files.py`, a complete example that leaves
its inputs on disk.

- `recognises` is asked before the readers of tables and images. It must also recognise what `predict` gets,
  such as a single file of a store.
- `read` gets a `Piece` for each path or object, also from a list of clients, a folder, or `test`. It returns
  `Source("samples", take, labels, *Source.places(pieces, sizes))`, or a subclass. `Source.places` gives each
  sample the split and the client of its piece. Keep the samples in the same order each time, since a
  checkpoint stores their indices.
- `take(indices)` returns one array of float32, or int64 for tokens, with samples of any one shape. Its
  indices have any order, and may be empty. Several threads may call it. Where `loader_workers` are not
  forked, they need a `take` that can be pickled.
- The labels are numbers, or names in an array of objects. The task is guessed from them, unless the user or
  the source sets `task`. `predict` sets `options.target` to False, and needs no labels.
- A plain `Source` is enough for samples in memory. `reads_on_demand` allows `loader_workers`,
  `describe_inputs` adds lines to the summary, and `own_sampler` draws the batches.
- Before a run, the search for copies reads each sample once, unless there are more than 200 million numbers.
  A resume compares a checksum of the `fingerprints`, which are up to 1,000 samples by default. For a path, it
  also compares the files (`runs/input_files.py`).
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from roleml.library.data.builtin.cifar_10.reader import is_cifar, read_cifar
from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.leaf import is_leaf, read_leaf


class Reader(NamedTuple):
    """A kind of data, and the function that reads it."""

    #: the word for such data in messages, in the plural
    name: str
    #: gets the `Path` of an existing file or folder, or any object of the user's; it must be quick
    recognises: Callable[[Any], bool]
    #: gets all recognised paths or objects, each with its client and part, and returns their samples
    read: Callable[[Sequence[Piece], ReadOptions], Source]


READERS = [
    Reader("files of LEAF", is_leaf, read_leaf),
    Reader("CIFAR files", is_cifar, read_cifar),
]


def reader_of(content: Any) -> Reader | None:
    """Return the first reader that recognises a path or an object, if any does."""
    return next((reader for reader in READERS if reader.recognises(content)), None)
