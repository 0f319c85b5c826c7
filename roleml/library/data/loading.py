"""The way of samples to the model: order, batches, transforms, and reading ahead."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from typing import Any

import numpy as np

from roleml.library.data.batches import combine, sampler_for
from roleml.library.data.options import BatchOptions, listed
from roleml.library.data.schema import Schema
from roleml.library.data.sources import Array, extra
from roleml.library.data.views import DatasetBatchView, identity
from roleml.shared.errors import noted
from roleml.shared.importing import load_definition
from roleml.shared.suggestions import did_you_mean

__all__ = ["Batches", "Finish", "Share"]


class Finish:
    """The last steps for the samples of a part: augmentation, other transforms, and normalisation."""

    def __init__(self, schema: Schema, part: str, options: BatchOptions) -> None:
        own = options.transforms.get(part) if isinstance(options.transforms, Mapping) else options.transforms
        given = [*(listed(options.augment) if part == "train" else ()), *listed(own)]
        self._transforms, self._schema = list(map(_transform, given)), schema

    def __call__(self, x: Array) -> Array:
        if self._transforms:
            x = np.stack([self._transformed(sample) for sample in x])
        if self._schema.mean:
            scales = (self._schema.mean, self._schema.std)
            mean, std = np.array(scales).reshape(2, -1, *[1] * (x.ndim - 2))
            x = ((x - mean) / np.where(std, std, 1)).astype(np.float32)
        return np.ascontiguousarray(x)  # torch keeps the order in memory, and 'view' fails on any other

    def _transformed(self, sample: Array) -> Array:
        tensor = extra("torch", "vision", "a transform").tensor(sample)
        with noted(f"'augment' and 'transforms' get each sample as a tensor of the shape {sample.shape}"):
            for transform in self._transforms:
                tensor = transform(tensor)
        return np.asarray(tensor)


class Share:
    """The samples of a part or a client, which are read as they are needed. Item `i` is `(x, y)`."""

    #: the `Data` that the samples belong to
    data: Any = None

    def __init__(
        self, take: Callable[[Array], Array], indices: Array, y: Array, schema: Schema, finish: Finish
    ) -> None:
        self._take, self.indices, self.y, self.schema, self.finish = take, indices, y, schema, finish
        #: the names of the classes; a label is a position in this list
        self.classes = schema.classes

    def __len__(self) -> int:
        return len(self.indices)

    def __getitem__(self, index: int) -> tuple[Any, Any]:
        x, y = self.read([index])
        return self.finish(x)[0], y[0]

    def read(self, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        """Return samples as they are before `finish`, and their labels."""
        return self._take(self.indices[positions]), self.y[positions]


class Batches(DatasetBatchView):
    """The batches `(x, y)` of a share. Only the part for training is shuffled, or loses its last batch."""

    dataset: Share

    def __init__(self, share: Share, part: str, options: BatchOptions, client: int | None, seed: int) -> None:
        training = part == "train"
        super().__init__(
            share,
            batch_size=options.batch_size,
            drop_last=training and options.drop_last,
            combiner=combine,
            index_sampler=sampler_for(client, seed, shuffle=training and options.shuffle),
        )
        self.joins_single = training and not options.drop_last
        self.prefetch = options.prefetch

    def _batches(self) -> Iterator[Any]:
        if self.modifier is not identity or self.combiner is not combine:
            return super()._batches()
        share, batches = self.dataset, self._index_batches()
        read = _ahead(share.read, batches, self.prefetch) if self.prefetch else map(share.read, batches)
        # transforms draw from the generator of torch, as dropout does, so they run in the model's thread
        return ((share.finish(x), y) for x, y in read)


def _ahead(read: Callable[[Any], Any], batches: Iterable[Any], count: int) -> Iterator[Any]:
    """Yield the batches in their order, while a thread reads the next ones."""
    pending: deque[Future[Any]] = deque()
    with ThreadPoolExecutor(1, "roleml-prefetch") as pool:
        for batch in batches:
            pending.append(pool.submit(read, batch))
            if len(pending) > count:
                yield pending.popleft().result()
        while pending:
            yield pending.popleft().result()


def _transform(given: Any) -> Any:
    """Return the transform for an object, a name, or `{RandomCrop: {size: 32, padding: 4}}`."""
    if callable(given):
        return given
    if not isinstance(given, str) and not (isinstance(given, Mapping) and len(given) == 1):
        raise ValueError(f"{given!r} is not a transform; write a name, or {{RandomCrop: {{size: 32}}}}")
    name, arguments = (given, {}) if isinstance(given, str) else next(iter(given.items()))
    if "." in name:
        found = load_definition(name)
    else:
        known = vars(extra("torchvision.transforms.v2", "vision", f"the transform {name}"))
        if name not in known:
            raise ValueError(f"torchvision has no transform {name!r}{did_you_mean(name, known)}")
        found = known[name]
    if not isinstance(found, type) and not arguments:
        return found
    with noted(f"this is the transform {name}"):
        return found(**arguments) if isinstance(arguments, Mapping) else found(arguments)
