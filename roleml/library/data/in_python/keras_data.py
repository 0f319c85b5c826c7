"""The kinds of data that Keras's `fit` takes. Neither Keras nor TensorFlow is imported."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import count
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.models.arrays import as_array, leaves

NO_WEIGHTS = (
    "RoleML does not train with sample weights, as in (x, y, weights); pass (x, y) and weight the classes in "
    "the loss, or train in a 'script'"
)
NO_SEVERAL_INPUTS = (
    "RoleML does not give several inputs to a Keras model, as in ([a, b], y); join them in one array that "
    "the model slices, or train in a 'script'. For a torch module, pass TensorDataset(a, b, y)"
)
_READ_ONCE = (
    "a single PyDataset or tf.data.Dataset is read once and then divided, so its random augmentation is the "
    "same in each epoch; to read it in each epoch, pass a list with one for each client"
)


class KerasSamples:
    """A stream with the single samples of a `PyDataset`, or of a batched `tf.data.Dataset`."""

    def __init__(self, batches: Any) -> None:
        """Read the first batch. Raises ValueError unless it has one input, and at most one target."""
        self._batches = batches
        with rng_state.seeded("data"):
            first = batches[0] if _is_py_dataset(batches) else next(batches.as_numpy_iterator())
        x, *targets = _arrays_in(first)
        self.batch_size = len(x)
        self.has_target = bool(targets)

    @property
    def is_endless(self) -> bool:
        """True if the data declare that they have no end."""
        if _is_py_dataset(self._batches):
            return self._batches.num_batches is None
        return int(self._batches.cardinality()) == -1

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        for batch in self._epoch():
            yield from zip(*_arrays_in(batch), strict=True)

    def _epoch(self) -> Iterator[Any]:
        """Yield the batches of one epoch, between the hooks that Keras calls."""
        batches = self._batches
        if not _is_py_dataset(batches):
            yield from batches.as_numpy_iterator()
            return
        batches.on_epoch_begin()
        for number in count() if self.is_endless else range(batches.num_batches):
            yield batches[number]
        batches.on_epoch_end()


def samples_of_batches(batches: Any) -> Any:
    """Return `KerasSamples`, or one array if the batches end and have no target, as for a prediction."""
    samples = KerasSamples(batches)
    if samples.has_target or samples.is_endless:
        return samples
    return np.stack([x for (x,) in samples])


def is_keras_dataset(data: Any) -> bool:
    """Return True for a `PyDataset` or a `tf.data.Dataset`."""
    return _is_py_dataset(data) or hasattr(type(data), "as_numpy_iterator")


def has_keras_batches(data: Any) -> bool:
    """Return True for a `PyDataset`, and for a `tf.data.Dataset` whose elements are batches."""
    if _is_py_dataset(data):
        return True
    if not is_keras_dataset(data):
        return False
    first = next(data.as_numpy_iterator(), None)
    shapes: list[Any] = [getattr(value, "shape", ()) for value in leaves(first)]
    if not shapes or not all(shapes) or len({shape[0] for shape in shapes}) > 1:
        return False
    if all(spec.shape[0] is None for spec in leaves(data.element_spec)):
        return True
    # with `drop_remainder`, the size is fixed, like the height of one image and its mask
    return len(shapes[0]) > 3 or (len(shapes[0]) > 1 and shapes[0][1:2] != shapes[-1][1:2])


def warnings_for_single_pass(pieces: Sequence[Piece], options: DataOptions) -> list[str]:
    """Warn of Keras's batches for training that are not streamed. Raise ValueError for endless ones."""
    unstreamed = [piece for piece in pieces if isinstance(piece.content, KerasSamples)]
    if any(piece.content.is_endless for piece in unstreamed):
        raise ValueError(
            "an endless PyDataset or tf.data.Dataset cannot be divided or tested on; let it end, or pass a "
            "list with one for each client, and add 'local_steps'"
        )
    is_divided = options.clients and any(piece.part in (None, "train") for piece in unstreamed)
    return [_READ_ONCE] if is_divided else []


def refuse_weights_and_several_inputs(data: Any, options: DataOptions) -> None:
    """Raise ValueError for the arrays `(x, y, weights)` or `([a, b], y)`, and for such data of clients."""
    if options.target is not None or options.columns or options.raw:
        return
    client_count = 1
    if type(data) in (list, dict) and data and options.clients is None:
        client_count = len(data)
        data = next(iter(data.values() if isinstance(data, dict) else data))
    if type(data) is not tuple or len(data) not in (2, 3) or not getattr(data[1], "shape", ()):
        return
    x, y, *weights = data
    samples = y.shape[0]
    if samples <= client_count:  # a long list has items, and not clients
        return
    if isinstance(x, list | tuple | dict) and len(x) < samples:
        shapes = [getattr(each, "shape", ()) for each in (x.values() if isinstance(x, dict) else x)]
        is_table = isinstance(x, dict) and all(len(shape) == 1 for shape in shapes)
        if shapes and not is_table and all(shape[:1] == (samples,) for shape in shapes):
            raise ValueError(NO_SEVERAL_INPUTS)
    has_weights = weights and getattr(weights[0], "shape", ()) == getattr(x, "shape", ())[:1] == (samples,)
    if has_weights and (client_count == 1 or as_array(weights[0]).dtype.kind == "f"):
        raise ValueError(NO_WEIGHTS)


def _is_py_dataset(data: Any) -> bool:
    return any(
        base.__name__ == "PyDataset" and base.__module__.startswith("keras.") for base in type(data).__mro__
    )


def _arrays_in(batch: Any) -> list[Any]:
    """Return copies of a batch's input and target, since a dataset may fill the same arrays again."""
    fields = [each for each in batch if each is not None] if isinstance(batch, tuple | list) else [batch]
    if len(fields) > 2:
        raise ValueError(NO_WEIGHTS)
    has_several_inputs = isinstance(fields[0], tuple | list | Mapping)
    if has_several_inputs:
        raise ValueError(NO_SEVERAL_INPUTS)
    has_several_targets = isinstance(fields[-1], tuple | Mapping)
    if has_several_targets:
        raise ValueError("the batches have several targets; join them in one array, or train in a 'script'")
    return [as_array(each).copy() for each in fields]
