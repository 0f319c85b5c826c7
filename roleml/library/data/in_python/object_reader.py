"""The reader of Python objects: arrays, and datasets of torch and Hugging Face. They are not copied."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import accumulate, chain, islice
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.common.field_layout import FieldLayout, fields_of
from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Array, Piece, SpooledArray, blocks
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.in_python.dataset_items import is_array
from roleml.library.data.in_python.datasets import Datasets, ScanRules
from roleml.library.data.in_python.item_sources import PairSource, RawSource
from roleml.library.data.in_python.scans import label_without_tensor
from roleml.library.data.in_python.stacking import (
    as_label_array,
    gather,
    is_integer_image_batch,
    require_equal_shapes,
    stack_samples,
)
from roleml.library.data.tables.column_guesses import TARGETS
from roleml.library.data.tables.reader import read_tables
from roleml.library.models.arrays import as_array
from roleml.shared.errors import option_error
from roleml.shared.suggestions import did_you_mean

#: the number of entries of an array that are checked at once, since it may be a memory map
_CHECKED_ENTRIES = 1 << 20


@dataclass
class _Samples:
    """The samples of one array or dataset: their number, a function that reads them by index, and labels."""

    size: int
    take: Callable[[Array], Any]
    labels: Any
    classes: list[str] | None = None
    owners: Any = None
    groups: Array | None = None
    times: Array | None = None
    #: True if the samples are images that `stack_samples` scales
    has_pixels: bool = False
    #: the number of the object among the `Datasets`, if it is one of them
    dataset_index: int | None = None


def read_objects(
    pieces: Sequence[Piece],
    options: ReadOptions,
    rules: ScanRules | None = None,
    batch_size: int | None = None,
) -> Source:
    """Join `(x, y)` arrays, datasets and DataLoaders into one indexed collection of samples.

    Each piece is one such object, with its client and split. Floats become float32. `batch_size` is that of
    the objects for training, if they are no loaders and have one.

    Raises:
        ValueError: the samples have different shapes, or do not match their labels.
    """
    contents = [piece.content for piece in pieces]
    if options.raw:
        contents = list(map(_as_items, contents))
    itemised = [at for at, content in enumerate(contents) if _is_map_style(content, options)]
    rules = rules or ScanRules()
    if len(itemised) < len(pieces):  # the labels of arrays are whole, and all must have one form
        rules = replace(rules, needs_classes=True, counts_targets=False)
    if itemised:
        datasets = Datasets([pieces[at]._replace(content=contents[at]) for at in itemised], options, rules)
    else:
        datasets = None
    if datasets is not None and datasets.raw and _are_for_prediction(options):
        return _source_for_prediction(pieces, datasets, options)
    training = (piece.content for piece in pieces if piece.part in (None, "train"))
    loader_sizes = (content.batch_size for content in training if hasattr(content, "batch_sampler"))
    batch_size = batch_size or next(loader_sizes, None)
    field_options = {name for content in contents for name in _field_options_for(content, options)}
    source: Source
    if datasets is not None and datasets.raw:
        if len(itemised) < len(pieces):
            raise ValueError("some of the data are not a dataset with a length; pass all in the same form")
        source = RawSource(
            "samples",
            _refuse_arrays,
            datasets.raw_labels(),
            *_splits_and_clients(pieces, datasets.each),
            batch_size=batch_size,
            field_options=field_options,
            datasets=datasets,
        )
    else:
        of_datasets = {at: _wrap_dataset(datasets, number) for number, at in enumerate(itemised) if datasets}
        sample_sets = [
            of_datasets.get(at) or _wrap_object(content, options) for at, content in enumerate(contents)
        ]
        source = _concatenate_samples(pieces, sample_sets, options, datasets, batch_size, field_options)
        arrays = (content[0] for content in contents if isinstance(content, tuple))
        has_integers = any(map(is_integer_image_batch, arrays)) or (datasets and datasets.has_pixels)
        if has_integers and not options.pixel_range and options.scale_pixels is None:
            source.notes.append(
                "the model gets the pixels as floats from 0 to 1. To change this, set 'raw' or 'scale_pixels'"
            )
    if datasets is not None and datasets.missing:
        source.warnings.append(f"items that are None were skipped: {datasets.missing:,}")
    if options.by and not pieces[0].client and source.owners[0] is None:
        raise option_error(
            "by",
            f"is {options.by!r}, but the data have no columns; pass an array with each sample's client, or "
            "a list of the clients' data",
        )
    return source


def _field_options_for(data: Any, options: ReadOptions) -> list[str]:
    """Return the names of the options that select fields of an object. Arrays have no fields."""
    if isinstance(data, tuple) or (is_array(data) and not hasattr(data, "column_names")):
        return []
    column = None if is_itemised(data, options) else image_column(data)
    if column is None:
        return ["target", "columns" if options.columns else "text"]
    of_images = [name for name in ("columns", "files") if listed(getattr(options, name)) == [column]]
    return ["target", "by", *of_images]


def _are_for_prediction(options: ReadOptions) -> bool:
    """Return True if these options read samples without labels for a model that was trained on arrays."""
    if not options.schema or options.target is not False:
        return False
    return not options.raw and options.schema.get("task") != "custom"  # only raw batches have this task


def _source_for_prediction(pieces: Sequence[Piece], datasets: Datasets, options: ReadOptions) -> Source:
    """Wrap datasets without labels as samples for prediction.

    Each item's first input field is the sample.
    """

    def take(indices: Array) -> Array:
        """Read the dataset items with these indices, and return their first input field as one array."""
        return stack_samples(next(iter(datasets.batch(indices)[0].values())), options)

    return Source("samples", take, None, *_splits_and_clients(pieces, datasets.each))


def _splits_and_clients(pieces: Sequence[Piece], datasets: Sequence[Any]) -> tuple[Array, Array]:
    """Return two arrays with the split number and the client name of every sample in `datasets`.

    `pieces[i]` names the split and the client of `datasets[i]`.
    """
    return Source.places(pieces, list(map(len, datasets)))


def _refuse_arrays(_: Array) -> Array:
    """Always raise ValueError.

    This replaces the sample reader of datasets whose items cannot be one array.
    """
    raise ValueError("the items are not pairs of one array and one label; use a torch module, or a 'script'")


def _concatenate_samples(
    pieces: Sequence[Piece],
    sample_sets: Sequence[_Samples],
    options: ReadOptions,
    datasets: Datasets | None,
    batch_size: int | None,
    field_options: set[str],
) -> Source:
    """Join several sets of samples and labels into one collection that is read on demand.

    `pieces[i]` names the split and the client of `sample_sets[i]`. Raise ValueError if all are empty, or
    if their shapes differ.
    """
    sizes = [each.size for each in sample_sets]
    non_empty = [each for each in sample_sets if each.size]
    if not non_empty:
        raise ValueError("the data have no samples")
    bounds = [0, *accumulate(sizes)]
    take = partial(_take_joined, [each.take for each in sample_sets], bounds, options)
    first_indices = np.array(bounds[:-1])[np.array(sizes) > 0]
    make_source: Callable[..., Source] = Source
    if datasets is None:
        first = _first_sample(take, first_indices)
    else:
        numbers = [each.dataset_index for each in sample_sets]
        datasets.offsets = np.array([bounds[at] for at, number in enumerate(numbers) if number is not None])
        make_source = partial(
            PairSource,
            datasets=datasets,
            options=options,
            bounds=bounds,
            dataset_indices=numbers,
            class_names=[each.classes for each in sample_sets],
        )
        form = (datasets.layout, options.size, options.grey, options.white_level, str(options.pixel_range))
        if form not in datasets.findings:
            with rng_state.seeded("data"):
                datasets.findings[form] = datasets.workers().call(partial(_first_sample, take), first_indices)
        first = datasets.findings[form]
    labels = None
    if non_empty[0].labels is not None:
        label_arrays = [as_label_array(each.labels, each.classes) for each in non_empty]
        shapes = {each.shape[1:] for each in label_arrays}
        if len(shapes) > 1:
            raise ValueError(
                f"the labels have different shapes, {some(sorted(shapes), 3)}; give them the same form in "
                "all splits and clients"
            )
        labels = np.concatenate(label_arrays)
    if first.dtype == object:
        noun = "texts"
    elif first.ndim == 4:
        noun = "images"
    else:
        noun = "samples"
    classes = None
    if labels is not None and labels.dtype == object:
        classes = list({name: None for each in non_empty for name in each.classes or ()}) or None
    parts, owners = Source.places(pieces, sizes)
    if non_empty[0].owners is not None:
        owners = np.array([name_of(owner) for each in non_empty for owner in each.owners], object)
    return make_source(
        noun,
        take,
        labels,
        parts,
        owners,
        classes=classes,
        groups=_join_if_complete([each.groups for each in non_empty]),
        times=_join_if_complete([each.times for each in non_empty]),
        batch_size=batch_size,
        has_pixels=any(each.has_pixels for each in sample_sets),
        field_options=field_options,
        first_sample=first,
    )


def _take_joined(
    takes: Sequence[Callable[[Array], Any]], bounds: Sequence[int], options: ReadOptions, indices: Array
) -> Array:
    """Return samples of several objects as one array. `takes` has a function that reads each object."""
    return gather(bounds, indices, lambda at, positions: (stack_samples(takes[at](positions), options),))[0]


def _first_sample(take: Callable[[Array], Array], indices: Array) -> Array:
    """Return a batch with the first of these samples. Raise ValueError if another has another shape."""
    first = take(indices[:1])
    require_equal_shapes([first.shape[1:], *(take(at).shape[1:] for at in blocks(indices[1:], 1))])
    return first


def _join_if_complete(arrays: Sequence[Array | None]) -> Array | None:
    """Concatenate arrays, or return None if one is missing."""
    present = [array for array in arrays if array is not None]
    return np.concatenate(present) if len(present) == len(arrays) else None


def is_itemised(data: Any, options: ReadOptions) -> bool:
    """Return True if table-like data must be read item by item like a torch dataset, and not by column.

    This applies to a Hugging Face dataset with a custom transform. With the option `raw`, it applies to
    any list or Hugging Face dataset.
    """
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


def collect_batches(batches: Iterable[tuple[Any, Any]], options: ReadOptions) -> tuple[Array, list[Any]]:
    """Consume `(samples, labels)` batches, and return all samples as one array, and all labels as a list.

    A large array is backed by a temporary file.
    """
    texts: list[str] = []
    labels: list[Any] = []
    first = None
    with SpooledArray() as store:
        for samples, y in batches:
            x = stack_samples(samples, options)
            if first is None:
                first = x
            require_equal_shapes((first.shape[1:], x.shape[1:]))
            labels.extend(map(label_without_tensor, y))
            if x.dtype == object:
                texts.extend(x)
            else:
                store.add(x.astype(first.dtype, casting="same_kind").tobytes())
        if first is None or texts:
            return np.array(texts, object), labels
        return store.array(first.dtype).reshape(-1, *first.shape[1:]), labels


def _as_items(data: Any) -> Any:
    """Convert a tuple of arrays `(x, y)` to `[(x[0], y[0]), ...]`, with float32 for float64.

    Return other data unchanged.
    """
    if not isinstance(data, tuple):
        return data
    _wrap_arrays(*data)
    x, y = (array.astype(np.float32) if array.dtype == np.float64 else array for array in map(as_array, data))
    return list(zip(x, y, strict=True))


def _is_map_style(data: Any, options: ReadOptions) -> bool:
    """Return True for a map-style dataset, or a DataLoader that batches one.

    Arrays, lists of strings, streams and ordinary tables give False.
    """
    if hasattr(data, "batch_sampler"):
        return data.batch_sampler is not None and _has_indices(data.dataset)
    if hasattr(data, "column_names"):
        return is_itemised(data, options)
    has_arrays = isinstance(data, tuple) or is_array(data)
    is_texts = isinstance(data, list) and (not data or isinstance(data[0], str))
    return not has_arrays and not is_texts and _has_indices(data)


def _has_indices(data: Any) -> bool:
    """Return True if an object has `__getitem__` and `__len__`, and is not an `IterableDataset`."""
    is_stream = any(base.__name__ == "IterableDataset" for base in type(data).__mro__)
    return not is_stream and hasattr(data, "__getitem__") and hasattr(data, "__len__")


def _wrap_object(data: Any, options: ReadOptions) -> _Samples:
    """Give access by index to `(x, y)`, an unlabelled array, a Hugging Face image dataset, or a stream.

    A stream is read to its end. Raise ValueError for an object that is not iterable.
    """
    if isinstance(data, tuple):
        x, y = data
        if y is x and is_integer_image_batch(x):  # an autoencoder's target is its input
            y = stack_samples(x, options)
        return replace(_wrap_arrays(x, y), has_pixels=_has_pixels(x))
    column = image_column(data)
    if column:
        return _wrap_hugging_face_images(data, column, options)
    if is_array(data) or isinstance(data, list):
        return _wrap_arrays(data, None)
    if not hasattr(data, "__iter__"):
        raise ValueError(f"a {type(data).__name__} is not data; pass a path, (x, y), a table or a dataset")
    pairs = (_split_stream_item(item, options) for item in data)
    if not hasattr(data, "batch_sampler"):  # single samples become batches of one
        pairs = (([x], [y]) for x, y in pairs)
    first = list(islice(pairs, 1))
    samples = _wrap_arrays(*collect_batches(chain(first, pairs), options))
    return replace(samples, has_pixels=any(_has_pixels(x) for x, _ in first))


def _wrap_arrays(x: Any, y: Any) -> _Samples:
    """Give access by index to the samples `x`, an array, list or sparse matrix, with the labels `y` or None.

    Raise ValueError if the lengths differ, or if an array has NaN or infinity.
    """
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
    block_size = max(1, _CHECKED_ENTRIES // max(1, array[:1].size))
    for begin in range(0, size, block_size):
        is_finite = np.isfinite(array[begin : begin + block_size])
        if not is_finite.all():
            non_finite = np.argwhere(~is_finite)
            raise ValueError(
                f"sample {begin + non_finite[0, 0]} of x has NaN or infinity; replace such values, or pass a "
                "DataFrame, whose missing values are filled in"
            )
    return _Samples(size, array.__getitem__, y)


def _wrap_dataset(datasets: Datasets, dataset_index: int) -> _Samples:
    """Return the size, labels, class names and sample reader of one dataset among `datasets`."""
    pairs = partial(datasets.read_pairs, dataset_index)
    labels = datasets.labels[dataset_index]
    return _Samples(
        len(labels),
        partial(_inputs_of, pairs),
        labels,
        datasets.classes(dataset_index),
        has_pixels=datasets.has_pixels,
        dataset_index=dataset_index,
    )


def _inputs_of(pairs: Callable[[Array], tuple[Any, Any]], positions: Array) -> Any:
    return pairs(positions)[0]


def _wrap_hugging_face_images(dataset: Any, column: str, options: ReadOptions) -> _Samples:
    """Give access by index to the images in `column` of a Hugging Face dataset.

    The labels, clients, groups and times come from the columns that the options name.
    """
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
    samples = _Samples(
        len(dataset),
        lambda indices: dataset[indices.tolist()][column],
        labels,
        classes,
        owners,
        has_pixels=True,
    )
    keys = [*listed(options.group), *listed(options.time_column)]
    if keys:
        table = {name: list(dataset[name]) for name in keys}
        rows = read_tables(
            [Piece(table)],
            ReadOptions(
                target=False, group=options.group, time_column=options.time_column, dates=options.dates
            ),
        )
        samples.groups = rows.groups
        samples.times = rows.times
    return samples


def _split_stream_item(item: Any, options: ReadOptions) -> tuple[Any, Any]:
    """Return `(input, label)` from a stream's tuple or dict. Raise ValueError unless it has one of each."""
    fields = fields_of(item)
    layout = FieldLayout.of(list(fields), options)
    if (len(layout.columns), len(layout.target)) != (1, 1):
        raise ValueError(
            f"the items of the stream have the fields {some(fields)}; name one in 'target' and one in "
            "'columns', pass a dataset with a length, or read the stream in a 'script'"
        )
    return fields[layout.columns[0]], fields[layout.target[0]]


def _has_pixels(samples: Any) -> bool:
    """Return True for an array or a list of images that are Pillow's, or have whole numbers as pixels."""
    if not isinstance(samples, list) or not samples:
        return is_integer_image_batch(samples)
    first = samples[0]
    return hasattr(first, "getbands") or (is_array(first) and is_integer_image_batch(as_array(first)[None]))
