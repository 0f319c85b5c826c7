"""Samples in objects: arrays, and datasets of torch and Hugging Face. They are not copied."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import nullcontext
from dataclasses import dataclass
from functools import partial
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.dataset_items import Layout, fields_of
from roleml.library.data.datasets import Datasets, plain
from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.sources import Array, Piece, Source, Store, blocks, name_of, some
from roleml.library.data.tables.formats import as_cell
from roleml.library.data.tables.source import TARGETS, read_tables
from roleml.library.models.arrays import as_array
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

__all__ = ["image_column", "is_itemised", "read_objects", "stored"]


@dataclass
class _Samples:
    size: int
    take: Callable[[Array], Any]
    labels: Any
    classes: list[str] | None = None
    owners: Any = None
    #: returns samples with their labels, if both have to come from one reading
    pairs: Callable[[Array], tuple[Any, list[Any]]] | None = None
    groups: Array | None = None
    times: Array | None = None


def read_objects(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Return the samples of pairs `(x, y)`, datasets and loaders. Floats become float32.

    Raises:
        ValueError: the samples have different shapes, or do not match their labels.
    """
    contents = [piece.content for piece in pieces]
    if options.raw:
        contents = list(map(_as_items, contents))
    itemised = [at for at, each in enumerate(contents) if _has_items(each, options)]
    if itemised:
        datasets = Datasets([contents[at] for at in itemised], options)
    else:
        datasets = None
    if (
        datasets is not None
        and datasets.raw
        and options.schema
        and options.target is False
        and not options.raw
    ):
        return _unlabelled(pieces, datasets, options)
    if datasets is not None and datasets.raw:
        if len(itemised) < len(pieces):
            raise ValueError("some of the data are not a dataset with a length; pass all in the same form")
        source = Source("samples", _refuse_arrays, datasets.raw_labels(), *_places(pieces, datasets.each))
    else:
        of_datasets = {at: _of_dataset(datasets, own) for own, at in enumerate(itemised) if datasets}
        found = [of_datasets.get(at) or _samples(each, options) for at, each in enumerate(contents)]
        source = _of_pairs(pieces, found, options)
        arrays = (each[0] for each in contents if isinstance(each, tuple))
        if not options.pixel_range and (any(map(_has_pixels, arrays)) or (datasets and datasets.has_pixels)):
            source.notes.append("the model gets the pixels as floats from 0 to 1; else set 'raw'")
    source.datasets = datasets
    if datasets is not None and datasets.missing:
        source.warnings.append(f"the items that are None are left out: {datasets.missing:,}")
    training = (piece.content for piece in pieces if piece.part in (None, "train"))
    source.batch_size = next((each.batch_size for each in training if hasattr(each, "batch_sampler")), None)
    if options.by and not pieces[0].client and source.owners[0] is None:
        raise option_error(
            "by", f"is {options.by!r}, but the data have no columns; pass a list of the clients' data"
        )
    return source


def _unlabelled(pieces: Sequence[Piece], datasets: Datasets, options: ReadOptions) -> Source:
    """Return new samples for a model that was trained on pairs."""

    def take(indices: Array) -> Array:
        return _stacked(next(iter(datasets.batch(indices)[0].values())), options)

    return Source("samples", take, None, *_places(pieces, datasets.each))


def _places(pieces: Sequence[Piece], contents: Sequence[Any]) -> tuple[Array, Array]:
    return Source.places(pieces, list(map(len, contents)))


def _refuse_arrays(_: Array) -> Array:
    raise ValueError("the items are not pairs of one array and one label; use a torch module, or a 'script'")


def _of_pairs(pieces: Sequence[Piece], found: Sequence[_Samples], options: ReadOptions) -> Source:
    sizes = [each.size for each in found]
    filled = [each for each in found if each.size]
    begins = np.cumsum([0, *sizes])
    if not filled:
        raise ValueError("the data have no samples")

    def gathered(indices: Array, read: Callable[[int, Array], tuple[Array, ...]]) -> list[Array]:
        where = np.searchsorted(begins, indices, side="right") - 1
        places = sorted(set(where.tolist()))
        if len(places) == 1:
            return list(read(places[0], indices - begins[places[0]]))
        own = [read(at, indices[where == at] - begins[at]) for at in places]
        _check_shapes(each[0].shape[1:] for each in own)
        order = np.argsort(np.argsort(where, kind="stable"))
        return [np.concatenate(each)[order] for each in zip(*own, strict=True)]

    def take(indices: Array) -> Array:
        return gathered(indices, lambda at, own: (_stacked(found[at].take(own), options),))[0]

    def read_pairs(at: int, own: Array) -> tuple[Array, Array]:
        pairs = found[at].pairs
        if pairs is None:
            assert labels is not None
            return _stacked(found[at].take(own), options), labels[begins[at] + own]
        x, y = pairs(own)
        return _stacked(x, options), _labels(y, found[at].classes)

    def take_pairs(indices: Array) -> tuple[Array, Array]:
        x, y = gathered(indices, read_pairs)
        return x, y

    with rng_state.seeded("data") if any(each.pairs for each in found) else nullcontext():
        first = take(begins[:-1][np.array(sizes) > 0])
    labels = None
    if filled[0].labels is not None:
        of_pieces = [_labels(each.labels, each.classes) for each in filled]
        shapes = {each.shape[1:] for each in of_pieces}
        if len(shapes) > 1:
            raise ValueError(
                f"the labels have different shapes, {some(sorted(shapes), 3)}; give them the same form in "
                "all parts and clients"
            )
        labels = np.concatenate(of_pieces)
    if first.dtype == object:
        noun = "texts"
    elif first.ndim == 4:
        noun = "images"
    else:
        noun = "samples"
    source = Source(noun, take, labels, *Source.places(pieces, sizes))
    if labels is not None and any(each.pairs for each in found):
        source.take_pairs = take_pairs
    if labels is not None and labels.dtype == object:
        source.classes = list({name: None for each in filled for name in each.classes or ()}) or None
    if filled[0].owners is not None:
        source.owners = np.array([name_of(owner) for each in filled for owner in each.owners], object)
    for name in ("groups", "times"):
        if all(getattr(each, name) is not None for each in filled):
            setattr(source, name, np.concatenate([getattr(each, name) for each in filled]))
    return source


def is_itemised(data: Any, options: ReadOptions) -> bool:
    """Tell whether a table is read item by item: a raw one, or one of Hugging Face with a transform."""
    if options.raw:
        return isinstance(data, list) or hasattr(data, "with_format")
    if not hasattr(data, "with_format") or options.raw is False or options.by or options.text:
        return False
    if options.group or options.time_column:
        return False
    return bool(data.format["type"] == "custom")


def image_column(dataset: Any) -> str | None:
    """Return the column with the images of a Hugging Face dataset, if there is one."""
    if hasattr(dataset, "column_names") and hasattr(dataset, "features"):
        features = dataset.features
    else:
        features = {}
    return next((name for name, kind in (features or {}).items() if type(kind).__name__ == "Image"), None)


def stored(batches: Iterable[tuple[Any, Any]], options: ReadOptions) -> tuple[Array, list[Any]]:
    """Read batches once, and return all samples and labels. Many samples stay in a temporary file."""
    texts: list[str] = []
    labels: list[Any] = []
    first = None
    with Store() as store:
        for samples, y in batches:
            x = _stacked(samples, options)
            if first is None:
                first = x
            _check_shapes((first.shape[1:], x.shape[1:]))
            labels.extend(map(plain, y))
            if x.dtype == object:
                texts.extend(x)
            else:
                store.add(x.astype(first.dtype, casting="same_kind").tobytes())
        if first is None or texts:
            return np.array(texts, object), labels
        return store.array(first.dtype).reshape(-1, *first.shape[1:]), labels


def _as_items(data: Any) -> Any:
    """Return a pair `(x, y)` as a list of pairs."""
    if not isinstance(data, tuple):
        return data
    _pair(*data)
    x, y = (each.astype(np.float32) if each.dtype == np.float64 else each for each in map(as_array, data))
    return list(zip(x, y, strict=True))


def _has_items(data: Any, options: ReadOptions) -> bool:
    """Tell whether data are a dataset with indices, or a loader that makes batches of one."""
    if hasattr(data, "batch_sampler"):
        return data.batch_sampler is not None and _has_indices(data.dataset)
    if hasattr(data, "column_names"):
        return is_itemised(data, options)
    is_array = isinstance(data, tuple) or hasattr(data, "shape")
    is_texts = isinstance(data, list) and (not data or isinstance(data[0], str))
    return not is_array and not is_texts and _has_indices(data)


def _has_indices(data: Any) -> bool:
    streams = any(each.__name__ == "IterableDataset" for each in type(data).__mro__)
    return not streams and hasattr(data, "__getitem__") and hasattr(data, "__len__")


def _samples(data: Any, options: ReadOptions) -> _Samples:
    if isinstance(data, tuple):
        x, y = data
        if y is x and _has_pixels(x):  # an autoencoder's target is its input
            y = _stacked(x, options)
        return _pair(x, y)
    column = image_column(data)
    if column:
        return _of_hugging_face(data, column, options)
    if hasattr(data, "shape") or isinstance(data, list):
        return _pair(data, None)
    if not hasattr(data, "__iter__"):
        raise ValueError(f"a {type(data).__name__} is not data; pass a path, (x, y), a table or a dataset")
    pairs = (_split(item, options) for item in data)
    if not hasattr(data, "batch_sampler"):  # single samples become batches of one
        pairs = (([x], [y]) for x, y in pairs)
    return _pair(*stored(pairs, options))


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
    if array.dtype.kind != "f":
        return _Samples(size, array.__getitem__, y)
    for block in blocks(np.arange(size)):
        wrong = np.argwhere(~np.isfinite(array[block]))
        if len(wrong):
            raise ValueError(
                f"sample {block[wrong[0, 0]]} of x has NaN or infinity; replace such values, or pass a "
                "DataFrame, whose missing values are filled in"
            )
    return _Samples(size, array.__getitem__, y)


def _of_dataset(datasets: Datasets, at: int) -> _Samples:
    pairs = partial(datasets.pairs, at)
    labels = datasets.labels[at]
    return _Samples(len(labels), lambda indices: pairs(indices)[0], labels, datasets.classes(at), pairs=pairs)


def _of_hugging_face(dataset: Any, column: str, options: ReadOptions) -> _Samples:
    dataset = dataset.with_format(None)
    keys = [*listed(options.by), *listed(options.group), *listed(options.time_column)]
    names = [name for name in dataset.column_names if name not in (column, *keys)]
    target = listed(options.target) or [name for name in names if name in TARGETS][:1] or names[-1:]
    for name in {*target, *keys} - set(dataset.column_names):
        raise ValueError(f"the dataset has no column {name!r}{did_you_mean(name, names)}")
    columns = [list(dataset[name]) for name in target]
    if len(columns) > 1:
        labels: Any = np.column_stack(columns)
    else:
        labels = next(iter(columns), None)
    if len(target) == 1:
        classes = getattr(dataset.features[target[0]], "names", None)
    else:
        classes = None
    owners = dataset[options.by] if options.by else None
    found = _Samples(len(dataset), lambda indices: dataset[indices.tolist()][column], labels, classes, owners)
    keys = [*listed(options.group), *listed(options.time_column)]
    if keys:
        table = {name: list(dataset[name]) for name in keys}
        rows = read_tables(
            [Piece(table)],
            ReadOptions(
                target=False, group=options.group, time_column=options.time_column, dates=options.dates
            ),
        )
        found.groups = rows.groups
        found.times = rows.times
    return found


def _split(item: Any, options: ReadOptions) -> tuple[Any, Any]:
    """Return the sample and the label in an item of a stream."""
    fields = fields_of(item)
    layout = Layout.of(list(fields), options)
    if (len(layout.columns), len(layout.target)) != (1, 1):
        raise ValueError(
            f"the items of the stream have the fields {some(fields)}; name one in 'target' and one in "
            "'columns', pass a dataset with a length, or read the stream in a 'script'"
        )
    return fields[layout.columns[0]], fields[layout.target[0]]


def _labels(given: Any, classes: list[str] | None) -> Array:
    """Return labels as numbers, or as names with None for missing ones."""
    try:
        labels = as_array(given)
        if labels.dtype == object:
            given = [np.nan if each is None else each for each in labels.tolist()]
            labels = np.array(given)
    except ValueError:  # lists of different lengths
        return np.array(list(map(as_cell, given)), object)
    if labels.dtype.kind not in "fiub":
        if labels.ndim == 1:
            names = map(name_of, labels)
        elif labels.shape[1:] == (1,):
            names = map(as_cell, labels[:, 0])
        else:
            names = map(as_cell, labels)
        return np.array([None if name in ("", "nan", "<NA>") else name for name in names], object)
    if classes and labels.ndim == 1:
        labels = np.array([*classes, None], object)[np.nan_to_num(labels, nan=-1).astype(int)]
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
    if x.ndim == 1:
        x = x[:, None]
    if _has_pixels(x):
        if x.dtype == np.uint16:
            deep = options.pixel_range
        else:
            deep = None
        black, white = np.array(deep or (0, np.iinfo(x.dtype).max), np.float32)
        x = ((x - black) / (white - black)).clip(0, 1)
    try:
        return x.astype(np.int64 if x.dtype.kind in "iu" else np.float32, copy=False)
    except (TypeError, ValueError) as error:
        raise ValueError(f"x needs numbers ({error}); pass a DataFrame, which may have categories") from None


def _has_pixels(x: Any) -> bool:
    """Tell whether samples are images of whole numbers in one array."""
    return getattr(x, "ndim", 0) > 2 and as_array(x[:1]).dtype in (np.uint8, np.uint16)


def _check_shapes(shapes: Iterable[tuple[int, ...]]) -> None:
    found = set(shapes)
    if len(found) > 1:
        raise ValueError(f"the samples have different shapes, {some(sorted(found), 3)}; resize or pad them")
