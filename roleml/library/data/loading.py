"""The way of samples to the model: order, batches, transforms, and reading ahead."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import nullcontext
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.library.data.batches import combine, sampler_for
from roleml.library.data.mask_augmentation import has_pixels, together, unpaired
from roleml.library.data.options import BatchOptions, listed
from roleml.library.data.schema import Schema
from roleml.library.data.sources import Array, extra
from roleml.library.data.views import DatasetBatchView, identity
from roleml.library.floors import floors
from roleml.library.models.fields import NamedPair
from roleml.shared.errors import noted, option_error
from roleml.shared.importing import load_definition
from roleml.shared.suggestions import did_you_mean

__all__ = ["Batches", "Finish", "Share"]


class Finish:
    """The last steps for the samples of a part: augmentation, other transforms, and normalisation."""

    def __init__(self, schema: Schema, part: str, options: BatchOptions) -> None:
        if isinstance(options.transforms, Mapping):
            own = options.transforms.get(part)
        else:
            own = options.transforms
        augmentations = listed(options.augment) if part == "train" else []
        given = [*augmentations, *listed(own)]
        self._transforms = list(map(_transform, given))
        self._schema = schema
        self._augmenting = len(given) - len(listed(own))

    def pair(self, x: Array, y: Array) -> tuple[Array, Array]:
        """Return samples and labels. `augment` moves a mask or a target image together with its input."""
        if not self._augmenting or not has_pixels(x.shape[1:], y.shape[1:]):
            return self(x), y
        first = self._transforms[: self._augmenting]
        rest = self._transforms[self._augmenting :]
        is_mask = self._schema.task != "regression"
        samples = []
        labels = []
        for sample, label in zip(x, y, strict=True):
            with noted(
                f"'augment' gets a sample of the shape {sample.shape} with its target of {label.shape}"
            ):
                moved = together(first, sample, label, is_mask=is_mask)
            samples.append(self._transformed(moved[0], rest))
            labels.append(moved[1])
        return self._normalised(np.stack(samples)), np.stack(labels)

    def warnings(self, shape: tuple[int, ...], labels: tuple[int, ...]) -> list[str]:
        """Return the transforms that may move the pixels of samples, and not those of their targets."""
        if has_pixels(shape, labels):
            return unpaired(self._transforms, self._augmenting)
        return []

    def __call__(self, x: Array) -> Array:
        if self._transforms:
            x = np.stack([self._transformed(sample, self._transforms) for sample in x])
        return self._normalised(x)

    def _normalised(self, x: Array) -> Array:
        if self._schema.mean:
            scales = (self._schema.mean, self._schema.std)
            mean, std = np.array(scales).reshape(2, -1, *[1] * (x.ndim - 2))
            x = ((x - mean) / np.where(std, std, 1)).astype(np.float32)
        return np.ascontiguousarray(x)  # torch keeps the order in memory, and 'view' fails on any other

    def _transformed(self, sample: Array, transforms: Sequence[Any]) -> Array:
        tensor = extra("torch", "vision", "a transform").tensor(sample)
        with noted(f"'augment' and 'transforms' get each sample as a tensor of the shape {sample.shape}"):
            for transform in transforms:
                tensor = transform(tensor)
        return np.asarray(tensor)


class Share:
    """The samples of a part or a client, which are read as they are needed. Item `i` is `(x, y)`."""

    #: the `Data` that the samples belong to
    data: Any = None
    #: the `Datasets` whose items the samples are
    datasets: Any = None

    def __init__(
        self, take: Callable[[Array], Array], indices: Array, y: Array, schema: Schema, finish: Finish
    ) -> None:
        self._take = take
        self.indices = indices
        self.y = y
        self.schema = schema
        self.finish = finish
        #: the names of the classes; a label is a position in this list
        self.classes = schema.classes

    def __len__(self) -> int:
        return len(self.indices)

    def __getitem__(self, index: int) -> tuple[Any, Any]:
        x, y = self.finish.pair(*self.read([index]))
        return x[0], y[0]

    def read(self, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        """Return samples as they are before `finish`, and their labels."""
        indices = self.indices[positions]
        if self.datasets is None or self.data.source.take_pairs is None:
            return self._take(indices), self.y[positions]
        x, labels = self.data.source.take_pairs(indices)
        return x, self.data.targets.again(indices, labels)

    def check_records(self) -> None:
        """Raise ValueError unless batches can be drawn from single records, each with the same chance."""
        if self.datasets is not None and self.datasets.has_sampler(self.indices):
            raise option_error(
                "of",
                f"is records, which draws each record with the same chance, and the loader has the "
                f"sampler {self.datasets.samplers[0]}; remove the sampler, and weight the loss instead",
            )
        if self.datasets is not None and self.datasets.raw:
            raise option_error(
                "of",
                "is records, which needs items that are pairs of one array and one label, all of the "
                "same shape; pad the samples in the dataset, or protect whole clients",
            )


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
        self.is_for_training = training
        self.joins_single = training and not options.drop_last
        self.prefetch = options.prefetch
        #: a last batch with fewer samples belongs to the one before it
        self.__least = floors().least_rows if training else 1
        if training:
            floors().require_batches(options.batch_size)
        datasets = share.datasets
        self.__is_drawn = training and datasets is not None and datasets.has_sampler(share.indices)
        #: True if a pass draws numbers from the global generators
        self.is_random = self.__is_drawn or bool(datasets is not None and datasets.is_random)
        #: random items of the other parts are the same in each pass, so that tests can be compared
        self.__is_fixed = self.is_random and not training

    @property
    def number_of_batches(self) -> int:
        if not self.__is_drawn:
            rest = len(self) % self.batch_size
            is_joined = self.joins_single and len(self) > self.batch_size and 1 < rest < self.__least
            return super().number_of_batches - is_joined
        with rng_state.preserved():
            return sum(1 for _ in self._index_batches())

    def _index_batches(self) -> Iterator[list[int]]:
        share = self.dataset
        batches: Iterator[list[int]]
        if self.__is_drawn:
            batches = iter(share.datasets.drawn(share.indices, self.batch_size, drop_last=self.drop_last))
        else:
            batches = super()._index_batches()
        if self.__least == 1:
            return batches
        found = list(batches)
        if len(found) > 1 and len(found[-1]) < self.__least:
            found[-2:] = [found[-2] + found[-1]]
        return iter(found)

    def _batches(self) -> Iterator[Any]:
        if self.modifier is not identity or self.combiner is not combine:
            return super()._batches()
        share = self.dataset
        batches = self._index_batches()
        if self.prefetch:
            read = _ahead(self.__read, batches, self.prefetch)
        else:
            read = map(self.__read, batches)
        if share.datasets is not None and share.datasets.raw:
            return read
        # transforms draw from the generator of torch, as dropout does, so they run in the model's thread
        pairs = (share.finish.pair(x, y) for x, y in read)
        if share.datasets is None:
            return pairs
        layout = share.datasets.layout
        if 0 in layout.keys:  # the items are tuples, whose fields have no names
            return pairs
        return (NamedPair.of(pair, (*layout.columns, *layout.target)) for pair in pairs)

    def __read(self, positions: list[int]) -> Any:
        share = self.dataset
        with rng_state.seeded(f"item {share.indices[positions[0]]}") if self.__is_fixed else nullcontext():
            if share.datasets is not None and share.datasets.raw:
                return share.datasets.batch(share.indices[positions])
            return share.read(positions)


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
    if isinstance(given, str):
        name = given
        arguments: Any = {}
    else:
        name, arguments = next(iter(given.items()))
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
        if isinstance(arguments, Mapping):
            return found(**arguments)
        return found(arguments)
