"""The form in which all readers return their samples.

The methods of `Source` are those for arrays and image files. Other kinds override what they do differently.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import KW_ONLY, dataclass, field, replace
from pathlib import Path
from typing import Any, ClassVar, Protocol

import numpy as np

from roleml.library.caveats import Caveat
from roleml.library.data.common.batch_transform import BatchTransform
from roleml.library.data.common.channels import by_channel
from roleml.library.data.common.field_layout import FieldLayout
from roleml.library.data.common.options import PARTS, DataOptions, ReadOptions
from roleml.library.data.common.pickling import SHARED_FROM_BYTES
from roleml.library.data.common.rare_values import Take, without_rare_numbers
from roleml.library.data.common.reader_tools import Array, Piece, blocks
from roleml.library.data.common.schema import Schema, moments
from roleml.library.data.common.strings import name_of
from roleml.library.data.common.target_counts import TargetCounts
from roleml.library.data.common.workers import Job, Workers
from roleml.library.models.arrays import as_array


class MissingItemError(ValueError):
    """An item is None, and no scan has left it out."""

    def __str__(self) -> str:
        return (
            "an item of the dataset is None; remove 'classes', so that RoleML scans the dataset and skips "
            "such items"
        )


class Selection(Protocol):
    """A `Share`, as its source sees it. A *position* counts in the share, and an *index* in the source."""

    indices: Array
    #: returns the inputs with these indices, before any transforms
    take_inputs: Take
    finish: BatchTransform

    @property
    def y(self) -> Array: ...

    def read(self, positions: Sequence[int] | Array) -> tuple[Array, Array]: ...

    def encode_read_labels(self, indices: Array, labels: Array) -> Array: ...


@dataclass
class Source:
    """All samples that a reader has found, before they are split and divided among clients.

    All clients of a process share one source, and read it from several threads.
    """

    #: the word for the samples in messages: `samples`, `images` or `texts`; `rows` is only for tables
    noun: str
    #: returns the samples with these indices, which may have any order, as one array
    take: Take
    #: the labels as the data have them: numbers with NaN, or names with None; see also `target_counts.py`
    labels: Array | None
    #: each sample's split as the data define it: 0 (training), 1 (validation), 2 (test), or `LEFT_OUT`
    parts: Array
    #: the name of each sample's client, or None
    owners: Array
    #: the columns that the labels come from
    target: list[str] = field(default_factory=list)
    #: the names of the classes, if the data define their order
    classes: list[str] | None = None
    #: the task, if the format defines it
    task: str | None = None
    #: the file of each sample, if the samples are image files
    files: list[Path] = field(default_factory=list)
    #: guesses that a user should check
    notes: list[str] = field(default_factory=list)
    #: samples that are left out, and other things that a user must know
    warnings: list[str] = field(default_factory=list)
    _: KW_ONLY
    #: for the options `group` and `time_column`: the `group_keys` of the samples, and their times with NaN
    groups: Array | None = None
    times: Array | None = None
    #: the size of the batches, if the samples for training came in a loader
    batch_size: int | None = None
    #: True if objects have images whose pixels the reader scales, as it does for all `files`
    has_pixels: bool = False
    #: the options that have selected fields of objects, such as "target"
    field_options: set[str] = field(default_factory=set)
    #: a batch with one sample, if the reader has kept one
    first_sample: Array | None = None
    #: `open_source` adds the names of the clients, if a list defines their order
    clients: list[str] = field(default_factory=list)
    #: the error for a training, if some clients may be meant as test data, or ""; `open_source` may add it
    held_out_error: str = ""
    #: the clients whose entry, file or folder has no samples; `open_source` adds them
    empty_clients: Sequence[str] = ()

    #: True if the batches bypass RoleML's preprocessing, and stay as the user's `collate_fn` makes them
    raw: ClassVar[bool] = False
    #: True if a sample may differ from one reading to the next, since the user's code makes it
    may_change: ClassVar[bool] = False

    @staticmethod
    def places(pieces: Sequence[Piece], sizes: Sequence[int] | int = 1) -> tuple[Array, Array]:
        """Return two arrays with each sample's split number (0 training, 1 validation, 2 test) and client
        name.

        Each piece is a file or object with a split and a client, and `sizes` has its number of samples.
        """
        parts = np.array([PARTS.index(piece.part or "train") for piece in pieces], np.int8)
        return parts.repeat(sizes), np.array([piece.client for piece in pieces], object).repeat(sizes)

    # Reading batches and single records

    @property
    def reads_on_demand(self) -> bool:
        """True if each pass may read files, so that its waiting is measured and workers can help."""
        return self.noun == "images" and bool(self.files)

    def encoder(self, schema: Schema, options: DataOptions) -> Take:
        """Return a function that reads samples by their indices as a model's inputs, before transforms."""
        return self.take

    def without_rare_values(self, encoder: Take, indices: Array) -> Take:
        """Return an encoder in which no input singles out a few of these samples: see `rare_values.py`."""
        if self.files or self.may_change:
            return encoder
        return without_rare_numbers(encoder, indices)

    def read_pairs(self, share: Selection, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        """Return the inputs at these positions, before transforms, and their encoded labels."""
        rows = np.asarray(positions) if len(positions) else np.empty(0, int)  # converted once, not twice
        return share.take_inputs(share.indices[rows]), share.y[rows]

    def read_labels(self, indices: Array, encode: Callable[[Array], Array]) -> Array:
        """Return the whole labels of these samples. `encode` preprocesses labels."""
        assert self.labels is not None
        return encode(self.labels[indices])

    def read_batch(self, share: Selection, positions: list[int]) -> Any:
        """Read one batch for `finish_batches`. This may run in a thread beside the training."""
        return share.read(positions)

    def finish_batches(self, share: Selection, batches: Iterator[Any]) -> Iterator[Any]:
        """Transform the results of `read_batch`, in the model's thread, and leave out empty ones."""
        return (share.finish.pair(x, y) for x, y in batches if len(y))

    def with_field_names(self, batches: Iterator[Any]) -> Iterator[Any]:
        """Let finished batches be read by the names of their fields, if these have names."""
        return batches

    def read_record(self, share: Selection, position: int) -> Any:
        """Return one finished sample with its label. Raise MissingItemError if it does not exist."""
        x, y = share.read([position])
        if not len(y):
            raise MissingItemError
        x, y = share.finish.pair(x, y)
        return x[0], y[0]

    def check_records(self, indices: Array) -> None:
        """Raise ValueError unless these samples are pairs of one shape, each drawn with the same chance."""

    def check_preprocessing(self, options: DataOptions) -> None:
        """Raise ValueError if the options ask for preprocessing that the batches do not get."""

    # Reading in worker processes

    def workers(self, indices: Array, options: ReadOptions) -> Workers:
        """Return the workers that the user has requested for the samples with these indices."""
        return Workers(options.loader_workers or 0)

    def read_in_worker(self, share: Selection, positions: list[int], *, transforms: bool) -> Any:
        """Read one batch, in a form that torch can send through shared memory and pin."""
        import torch

        pair = share.read(positions)
        if transforms and len(pair[1]):
            pair = share.finish.pair(*pair)
        return [
            torch.from_numpy(np.require(array, requirements=["C", "W"]))
            if array.nbytes >= SHARED_FROM_BYTES and array.dtype != object
            else array
            for array in pair
        ]

    def receive_batches(self, results: Iterator[Any], sizes: Iterable[int]) -> Iterator[Any]:
        """Convert the results of `read_in_worker` to batches. `sizes` are their requested sizes."""
        return ((as_array(x), as_array(y)) for x, y in results if len(y))

    # Drawing batches

    @property
    def is_random(self) -> bool:
        """True if reading a sample without workers may draw random numbers."""
        return False

    @property
    def is_streamed(self) -> bool:
        """True if the samples for training are only the first items of streams."""
        return False

    def notes_for_records(self) -> list[str]:
        """Return notes on the way in which record-level DP reads these samples."""
        return []

    @property
    def drops_last(self) -> bool:
        """True if the user's loader leaves out an incomplete last batch."""
        return False

    def own_sampler(self, indices: Array) -> Callable[..., Iterator[list[int]]] | None:
        """Return the source's own way to draw these samples for training, or None to have them shuffled.

        It is called as `draw(indices, batch_size, drop_last=...)`, and yields the positions of each batch.
        """
        return None

    def held_out_batch_size(self, indices: Array) -> int | None:
        """Return the batch size that these samples for validation or test bring along, if any."""
        return None

    # Describing the samples

    @property
    def is_scanned(self) -> bool:
        """False if each dataset's first label stands for all of its `labels`, which nothing has needed."""
        return True

    @property
    def target_counts(self) -> TargetCounts | None:
        """The counts of targets that are too large for `labels`, or None."""
        return None

    @property
    def layout(self) -> FieldLayout | None:
        """The fields of the samples, if these are the items of datasets."""
        return None

    @property
    def styles(self) -> Mapping[str, Any]:
        """The notation of the input columns that have numbers or dates, by their names."""
        return {}

    def measure_inputs(self, schema: Schema, train: Array, options: DataOptions) -> Schema:
        """Return `schema` with the scales of the inputs, as measured on the transformed samples `train`."""
        if not options.normalize or self.noun == "texts":
            return schema
        transform = BatchTransform(schema, "test", options)
        workers = self.workers(train, options)
        inputs: Iterator[Array] = map(self.take, blocks(train, 64))
        if workers.count:
            jobs = [Job(block, f"block {number}") for number, block in enumerate(blocks(train, 64))]
            inputs = workers.map(self.take, jobs)
        samples = map(transform, filter(len, inputs))
        axis = 1 if options.channel_axis is None else int(options.channel_axis)
        _, mean, std = moments(by_channel(x, axis) for x in samples)
        return replace(schema, mean=mean, std=std, channel_axis=axis)

    def sample_shape(self, preprocess_first: Callable[[], Array]) -> tuple[int, ...]:
        """Return the shape of a model's input, or `()` if it varies. The argument gives a batch of one."""
        return preprocess_first().shape[1:]

    def describe_inputs(self, schema: Schema) -> list[tuple[str, str]]:
        """Return further `(heading, text)` lines for the summary before a run."""
        return []

    def loading_notes(self, schema: Schema, train: Array, options: DataOptions) -> Iterable[str]:
        """Return the notes on how batches are made."""
        return []

    def prediction_warnings(self) -> list[str]:
        """Return what a user must know if these are new samples, such as lines that get no prediction."""
        return []

    def far_value_warnings(self, scales: Mapping[str, Sequence[float]]) -> list[str]:
        """Return warnings about columns that lie far from a model's means and standard deviations."""
        return []

    def held_out_caveats(self) -> list[Caveat]:
        """Return the caveats that apply if samples for validation or test come from those for training."""
        return []

    def inputs_error(self, data_name: str) -> str | None:
        """Return the reason why no model can get these samples, if there is one."""
        return self.lacking_columns()

    def lacking_columns(self) -> str | None:
        """Return a message that names the files which lack some input columns, if any do."""
        return None

    def column_kinds(self, data_name: str) -> dict[str, str]:
        """Return the type of each column by its name. Raise ValueError if the samples have no columns."""
        raise ValueError(f"{data_name} has {self.noun} without columns; pass a table")

    def column_values(self, name: str, indices: Array) -> Array:
        """Return the unscaled values of one of the columns in `column_kinds`."""
        raise KeyError(name)

    # Recognising the samples, and reading them in the same way again

    def fingerprints(self, indices: Array, chosen: Array) -> Iterator[Array]:
        """Yield arrays that identify the samples `indices` in a checksum. Only the `chosen` may be read."""
        if self.files:
            names_and_sizes = [(self.files[at].name, os.path.getsize(self.files[at])) for at in chosen]
            yield np.frombuffer(repr(names_and_sizes).encode(), np.uint8)
            return
        for x in map(self.take, blocks(chosen, 16)):
            yield np.array(list(map(name_of, x)), object) if x.dtype == object else x

    def flat_inputs(self, indices: Array) -> Array:
        """Return these samples as a matrix with one row for each, in which copies are searched."""
        return self.take(indices).reshape(len(indices), -1)

    def few_inputs(self, count: int) -> Array | None:
        """Return about `count` columns of `flat_inputs` for all samples, or None if that is not cheap."""
        return None

    def loading_decisions(self) -> dict[str, Any]:
        """Return what a continued run must know about the loading: see `decisions.py`."""
        return {}

    def prediction_options(self, options: DataOptions) -> DataOptions:
        """Return the options with which new samples are read like these."""
        return options
