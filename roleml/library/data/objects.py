"""Samples in objects: arrays, and datasets of torch and Hugging Face. They are not copied."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np

from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, Piece, Source, Store, blocks, name_of, some
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.source import TARGETS
from roleml.library.models.arrays import as_array
from roleml.shared.suggestions import did_you_mean

__all__ = ["image_column", "read_objects", "stored"]


@dataclass
class _Samples:
    size: int
    take: Callable[[Array], Any]
    labels: Any
    classes: list[str] | None = None
    owners: Any = None


def read_objects(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Return the samples of pairs `(x, y)`, datasets and loaders. Floats become float32.

    Raises:
        ValueError: the samples have different shapes, or do not match their labels.
    """
    found = [_samples(piece.content, options) for piece in pieces]
    sizes, filled = [each.size for each in found], [each for each in found if each.size]
    begins = np.cumsum([0, *sizes])
    if not filled:
        raise ValueError("the data have no samples")

    def take(indices: Array) -> Array:
        where = np.searchsorted(begins, indices, side="right") - 1
        own = [
            _stacked(found[at].take(indices[where == at] - begins[at]), options) for at in np.unique(where)
        ]
        _check_shapes(each.shape[1:] for each in own)
        return own[0] if len(own) == 1 else np.concatenate(own)[np.argsort(np.argsort(where, kind="stable"))]

    first = take(begins[:-1][np.array(sizes) > 0])
    labels = None if filled[0].labels is None else np.concatenate([_labels(each) for each in filled])
    noun = "texts" if first.dtype == object else "images" if first.ndim == 4 else "samples"
    source = Source(noun, take, labels, *Source.places(pieces, sizes))
    training = (piece.content for piece in pieces if piece.part in (None, "train"))
    source.batch_size = next((each.batch_size for each in training if hasattr(each, "batch_sampler")), None)
    if labels is not None and labels.dtype == object:
        source.classes = list({name: None for each in filled for name in each.classes or ()}) or None
    if filled[0].owners is not None:
        source.owners = np.array([name_of(owner) for each in filled for owner in each.owners], object)
    elif options.by and not pieces[0].client:
        raise ValueError(
            f"'by' is {options.by!r}, but the data have no columns; pass a list of the clients' data"
        )
    return source


def image_column(dataset: Any) -> str | None:
    """Return the column with the images of a Hugging Face dataset, if there is one."""
    features = dataset.features if hasattr(dataset, "column_names") and hasattr(dataset, "features") else {}
    return next((name for name, kind in (features or {}).items() if type(kind).__name__ == "Image"), None)


def stored(batches: Iterable[tuple[Any, Any]], options: ReadOptions) -> tuple[Array, list[Any]]:
    """Read batches once, and return all samples and labels. Many samples stay in a temporary file."""
    texts: list[str] = []
    labels: list[Any] = []
    first = None
    with Store() as store:
        for samples, y in batches:
            x = _stacked(samples, options)
            first = x if first is None else first
            _check_shapes((first.shape[1:], x.shape[1:]))
            labels.extend(map(_plain, y))
            if x.dtype == object:
                texts.extend(x)
            else:
                store.add(x.astype(first.dtype, casting="same_kind").tobytes())
        if first is None or texts:
            return np.array(texts, object), labels
        return store.array(first.dtype).reshape(-1, *first.shape[1:]), labels


def _samples(data: Any, options: ReadOptions) -> _Samples:
    if isinstance(data, tuple):
        return _pair(*data)
    if hasattr(data, "shape") and not hasattr(data, "column_names"):
        return _pair(data, None)
    if isinstance(data, list) and (not data or isinstance(data[0], str)):
        return _pair(data, None)
    if column := image_column(data):
        return _of_hugging_face(data, column, options)
    if hasattr(data, "batch_sampler"):
        return _of_loader(data, options)
    streams = any(each.__name__ == "IterableDataset" for each in type(data).__mro__)
    if not streams and hasattr(data, "__getitem__") and hasattr(data, "__len__"):
        return _of_dataset(data, options)
    if not hasattr(data, "__iter__"):
        raise ValueError(f"a {type(data).__name__} is not data; pass a path, (x, y), a table or a dataset")
    return _pair(*stored((([x], [y]) for x, y in (_split(item, options) for item in data)), options))


def _pair(x: Any, y: Any) -> _Samples:
    size = x.shape[0] if hasattr(x, "shape") else len(x)
    if y is not None and size != len(y):
        raise ValueError(f"there are {size} samples x, but {len(y)} labels y")
    if hasattr(x, "tocsr"):  # a sparse matrix
        rows = x.tocsr()
        return _Samples(size, lambda indices: rows[indices].toarray(), y)
    if not hasattr(x, "shape"):
        return _Samples(size, lambda indices: [x[at] for at in indices.tolist()], y)
    array = as_array(x)
    for block in blocks(np.arange(size if array.dtype.kind == "f" else 0)):
        if len(wrong := np.argwhere(~np.isfinite(array[block]))):
            raise ValueError(
                f"sample {block[wrong[0, 0]]} of x has NaN or infinity; replace such values, or pass a "
                "DataFrame, whose missing values are filled in"
            )
    return _Samples(size, array.__getitem__, y)


def _of_dataset(dataset: Any, options: ReadOptions) -> _Samples:
    size, labels = len(dataset), getattr(dataset, "targets", None)
    unchanged = type(dataset).__module__.startswith("torchvision.") and not dataset.target_transform
    if labels is None or not unchanged:  # else the labels are known without reading the images
        labels = [_plain(_split(dataset[at], options)[1]) for at in range(size)]
    classes = list(map(name_of, getattr(dataset, "classes", ()))) if unchanged else None
    return _Samples(
        size, lambda indices: [_split(dataset[at], options)[0] for at in indices.tolist()], labels, classes
    )


def _of_loader(loader: Any, options: ReadOptions) -> _Samples:
    """Return the samples of a DataLoader. One that selects or changes samples is read once."""
    from torch.utils import data

    whole = type(loader.sampler) in (data.SequentialSampler, data.RandomSampler)
    if whole and loader.batch_size and loader.collate_fn is data.default_collate:
        return _samples(loader.dataset, options)
    return _pair(*stored((_split(batch, options) for batch in loader), options))


def _of_hugging_face(dataset: Any, column: str, options: ReadOptions) -> _Samples:
    dataset = dataset.with_format(None)
    names = [name for name in dataset.column_names if name not in (column, options.by)]
    target = listed(options.target) or [name for name in names if name in TARGETS][:1] or names[-1:]
    for name in {*target, *listed(options.by)} - set(dataset.column_names):
        raise ValueError(f"the dataset has no column {name!r}{did_you_mean(name, names)}")
    columns = [list(dataset[name]) for name in target]
    labels = np.column_stack(columns) if len(columns) > 1 else next(iter(columns), None)
    classes = getattr(dataset.features[target[0]], "names", None) if len(target) == 1 else None
    owners = dataset[options.by] if options.by else None
    return _Samples(len(dataset), lambda indices: dataset[indices.tolist()][column], labels, classes, owners)


def _split(item: Any, options: ReadOptions) -> tuple[Any, Any]:
    """Return the sample and the label in an item of a dataset."""
    if isinstance(item, Mapping):
        target = [name for name in listed(options.target) or (*TARGETS, "y") if name in item][:1]
        inputs = listed(options.columns or options.text) or [name for name in item if name not in target]
        if not target or len(inputs) != 1 or inputs[0] not in item:
            raise ValueError(
                f"the items have the keys {some(item)}; name one in 'target' and one in 'columns'"
            )
        return item[inputs[0]], item[target[0]]
    if not isinstance(item, tuple | list) or len(item) != 2:
        raise ValueError("each item of the dataset must be a pair of a sample and its label")
    return item[0], item[1]


def _plain(label: Any) -> Any:
    if not hasattr(label, "shape"):
        return label
    return as_array(label) if label.shape else label.item()


def _labels(samples: _Samples) -> Array:
    """Return labels as numbers, or as names with None for missing ones."""
    given = samples.labels
    try:
        labels = as_array(given)
        if labels.dtype == object:
            given = [np.nan if each is None else each for each in labels.tolist()]
            labels = np.array(given)
    except ValueError:  # lists of different lengths
        return np.array(list(map(as_cell, given)), object)
    if labels.dtype.kind not in "fiub":
        names = map(as_cell, labels[:, 0] if labels.shape[1:] == (1,) else labels)
        names = map(name_of, labels) if labels.ndim == 1 else names
        return np.array([None if name in ("", "nan", "<NA>") else name for name in names], object)
    if samples.classes and labels.ndim == 1:
        labels = np.array([*samples.classes, None], object)[np.nan_to_num(labels, nan=-1).astype(int)]
    return labels


def _stacked(samples: Any, options: ReadOptions) -> Array:
    if isinstance(samples[0], str):
        return np.array(list(map(str, samples)), object)
    if hasattr(samples[0], "getbands"):
        from roleml.library.data.pixels import as_pixels  # needs Pillow

        samples = [as_pixels(image, options) for image in samples]
    if not hasattr(samples, "shape"):
        samples = list(map(as_array, samples))
        _check_shapes(each.shape for each in samples)
    x = as_array(samples)
    x = x[:, None] if x.ndim == 1 else x
    if x.ndim > 2 and x.dtype in (np.uint8, np.uint16):  # images
        deep = options.pixel_range if x.dtype == np.uint16 else None
        black, white = np.array(deep or (0, np.iinfo(x.dtype).max), np.float32)
        x = ((x - black) / (white - black)).clip(0, 1)
    try:
        return x.astype(np.int64 if x.dtype.kind in "iu" else np.float32, copy=False)
    except (TypeError, ValueError) as error:
        raise ValueError(f"x needs numbers ({error}); pass a DataFrame, which may have categories") from None


def _check_shapes(shapes: Iterable[tuple[int, ...]]) -> None:
    if len(found := set(shapes)) > 1:
        raise ValueError(f"the samples have different shapes, {some(sorted(found), 3)}; resize or pad them")
