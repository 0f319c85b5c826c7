"""Data of any source, with their parts and clients. `DataOptions` lists the options."""

from __future__ import annotations

import copy
import logging
import os
from collections.abc import Iterator, Mapping
from contextlib import nullcontext
from dataclasses import fields, replace
from functools import cached_property
from pathlib import Path
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.cache import Cache
from roleml.library.data.decisions import decisions_from_text
from roleml.library.data.description import describe
from roleml.library.data.divisions import error_of_division, warnings_of_division
from roleml.library.data.leaks import leaks
from roleml.library.data.loading import Batches, Finish, Share
from roleml.library.data.options import PARTS, STORED_DECISIONS, BatchOptions, DataOptions, ReadOptions
from roleml.library.data.parts import Parts
from roleml.library.data.preparation import Preparation
from roleml.library.data.reader_choice import open_source
from roleml.library.data.sample_hashes import checksum
from roleml.library.data.schema import Schema, moments
from roleml.library.data.shown_warnings import not_warning
from roleml.library.data.site_rules import enough_rows, require_client
from roleml.library.data.sources import LEFT_OUT, Array, Quoting, Source, blocks, some
from roleml.library.data.tables.inputs import inputs_of
from roleml.library.data.tables.source import TableSource
from roleml.library.data.targets import Targets
from roleml.library.floors import floors
from roleml.shared.errors import option_error
from roleml.shared.named import Named, with_objects

__all__ = ["Data", "batches", "not_warning", "read", "read_configured", "shared", "table"]

logger = logging.getLogger("roleml.data")


class Data:
    """Samples with their labels, parts and clients, as `read` returns them.

    A `part` is `train`, `validation`, `test` or `all`. A `client` is a number from 0, a name, or None.
    """

    def __init__(
        self, name: str, source: Source, options: DataOptions, stored_parts: Mapping[str, Any] | None = None
    ) -> None:
        self.name = name
        self.source = source
        self.options = options
        self.targets = targets = Targets(name, source, options)
        self.warnings = [*source.warnings, *targets.warnings]
        self._division_error: tuple[str, str] | None = None
        if stored_parts is None:
            self.parts = self._divide()
        else:
            self.parts = Parts.of(stored_parts, targets.usable)
        #: the names of the clients; empty if the samples are not divided
        self.clients = self.parts.clients
        if options.schema:
            self.schema = Schema.of(options.schema)
        else:
            self.schema = self._measure()
        self._take = self.preparation.encoder(source)
        self.warnings += getattr(self._take, "warnings", [])
        shape = self._shape()
        if self.schema.shape not in ((), shape):
            raise ValueError(
                f"the samples of {name} have the shape {shape}, and the others {self.schema.shape}"
            )
        self.schema = replace(self.schema, shape=shape)
        self._unfit = self._why_unfit()

    def require_division(self) -> None:
        """Raise ValueError if the labels do not allow `alpha` or `classes_per_client`.

        Reading does not raise it, since only a trial of the model may tell which field has the labels.
        """
        if self._division_error is not None:
            raise option_error(*self._division_error)

    def indices(self, part: str = "train", client: int | str | None = None) -> Array:
        """Return the positions of samples in the source."""
        if client is not None and self.clients:
            self.require_division()
            require_client(self.parts, client)
        indices = self.parts.indices(part, client)
        if floors().least_rows == 1:
            return indices
        has_classes = self.targets.task == "classification" and self.targets.y.ndim == 1
        classes = self.targets.y if has_classes else None
        return enough_rows(indices, part, classes, self.parts.indices("train", client))

    def size(self, part: str = "train", client: int | str | None = None) -> int:
        """Return the number of samples."""
        return len(self.indices(part, client))

    def share(self, part: str = "train", client: int | str | None = None) -> Share:
        """Return samples as a dataset. Raises ValueError if the part is empty, or a file lacks a column."""
        if self._unfit:
            raise ValueError(self._unfit)
        if not len(self.parts.indices(part)) and (part == "train" or not self.options.share(part)):
            if part == "train":
                hint = ""
            else:
                hint = f"; add '{part}: 0.1' to the options of all parts"
            raise ValueError(f"{self.name} has no {self.source.noun} in the part {part!r}{hint}")
        is_device = bool(self.options.schema) and not self.clients  # its log goes to others
        for warning in (*self.warnings, *self._of_transforms()):
            if is_device and isinstance(warning, Quoting):
                warning = warning.unquoted
            warn_once(logger, warning)
        indices = self.indices(part, client)
        finish = Finish(self.schema, part, self.options)
        share = Share(self._take, indices, self.targets.y[indices], self.schema, finish)
        share.data = self
        share.datasets = self.source.datasets
        return share

    def batches(self, part: str = "train", client: int | str | None = None) -> Batches:
        """Return samples in batches `(x, y)` of arrays."""
        share = self.share(part, client)
        if part == "train" and client is None:
            self.log_leaks()
        if isinstance(client, str):
            client = self.clients.index(client)
        return Batches(share, part, self.options, client, self.options.seed)

    def sample(self, size: int) -> Any:
        """Return the first samples for training as one batch. The random generators stay as they are."""
        options = replace(self.options, batch_size=size, prefetch=0)
        with rng_state.seeded("sample"):
            return next(iter(Batches(self.share("train"), "test", options, None, 0)))

    def arrays(self, part: str = "train", client: int | str | None = None) -> tuple[Array, Array]:
        """Return samples and labels as two arrays."""
        share = self.share(part, client)
        if not len(share):
            return np.empty((0, *self.schema.shape), np.float32), share.y
        return share.finish.pair(*share.read(np.arange(len(share))))

    @property
    def kinds(self) -> dict[str, str]:
        """The kind of each column of a table, except those that name clients and parts."""
        rows = self._rows()
        return {name: each.kind for name, each in rows.table.columns.items() if name not in rows.structure}

    def columns(self, part: str = "all", client: int | str | None = None) -> dict[str, Array]:
        """Return the columns of a table as they are: floats with NaN, or strings with None.

        Dates are days since 1970. A column that a file lacks has missing values there.
        """
        indices = self.indices(part, client)
        return {name: self._rows().table.values(name, indices) for name in self.kinds}

    @property
    def preparation(self) -> Preparation:
        """The way from new samples to the model's inputs."""
        options = self.options
        datasets = self.source.datasets
        if datasets is not None and datasets.raw:
            options = replace(options, raw=True, columns=list(datasets.layout.columns))
        if isinstance(self.source, TableSource):
            styles = self.source.styles
        else:
            styles = {}
        return Preparation(self.schema, options, bool(self.source.files), styles)

    def encode(self, samples: Any) -> Array:
        """Return new rows, images or arrays as the model gets them. They need no labels."""
        return self.preparation.encode(samples)

    def describe(self) -> list[tuple[str, str]]:
        """Return labelled lines that say what was understood, guessed and left out."""
        self.require_division()
        schema = self.schema
        if self.options.schema and len(schema.target_mean) == 1 and self.size():  # its mean is of other data
            schema = replace(schema, target_mean=[float(self.targets.y[self.indices()].mean(dtype=float))])
        notes = [*self.source.notes[:10], *self.targets.notes, *self._of_datasets(), *self.leaks]
        own = self.source.batch_size
        if own not in (None, self.options.batch_size):
            notes.append(f"the loader's batch size is not used; for its batches, add 'batch_size: {own}'")
        return [
            *describe(Path(self.name).name or self.name, self.source, schema, self.parts),
            *(("note", note) for note in notes),
            *(
                ("warning", warning)
                for warning in (*self.warnings, *self._of_transforms(), self._unfit)
                if warning
            ),
        ]

    @property
    def lacking_columns(self) -> str | None:
        """The warning of `describe` for files that lack inputs which other files have."""
        if isinstance(self.source, TableSource) and self.source.inputs:
            return self._unfit
        return None

    @cached_property
    def leaks(self) -> list[str]:
        """The notes on signs that the test score will be too good. They quote no cell."""
        return leaks(self.source, self.targets, self.parts, self.options)

    def log_leaks(self) -> None:
        """Warn of the `leaks` if these are the data of one machine, which has no summary to show them."""
        if self.clients and not self.options.schema:
            return
        for note in self.leaks:
            warn_once(logger, note)

    @property
    def test_checksum(self) -> str:
        """A short text that is equal for data with the same samples for testing."""
        return checksum(self.source, self.indices("test"))

    @property
    def checksum(self) -> str:
        """A short text that is equal for data with the same samples in the same order."""
        return checksum(self.source, np.arange(len(self.source.parts)))

    @property
    def decisions(self) -> dict[str, Any]:
        """The schema and the parts, with which a continued run reads these data: see `decisions.py`."""
        return {"schema": self.schema.to_dict(), "parts": self.parts.to_dict()}

    @property
    def given_parts(self) -> Array:
        """The part of each sample as the source defines it, or `LEFT_OUT` if the sample cannot be used."""
        return np.where(self.targets.usable, self.source.parts, LEFT_OUT)

    @property
    def holds_out_samples(self) -> bool:
        """True if samples for validation or testing were taken from the source's samples for training."""
        measured = np.concatenate([self.parts.indices(part, None) for part in ("validation", "test")])
        return bool((self.source.parts[measured] == PARTS.index("train")).any())

    def __deepcopy__(self, _: Any) -> Data:
        return self  # data never change, and configurations are copied for each client

    def _divide(self) -> Parts:
        source = self.source
        options = self.options
        self._division_error = error_of_division(self.targets, options)
        if self._division_error is None:
            self.warnings += warnings_of_division(self.targets, options)
        else:
            options = replace(options, alpha=None, classes_per_client=None)
        return Parts(
            self.targets.strata,
            options,
            classes=self.targets.task == "classification",
            given=self.given_parts,
            owners=source.owners,
            order=source.clients,
            groups=source.groups,
            times=source.times,
        )

    def _shape(self) -> tuple[int, ...]:
        """Return the shape of one sample, or `()` if raw samples have several."""
        if not self.source.raw:
            with rng_state.preserved() if self.source.datasets else nullcontext():
                transform = Finish(self.schema, "test", self.options)
                first_batch = self._take(self.indices("all")[:1])
                return transform(first_batch).shape[1:]
        shapes = self.source.datasets.shapes
        layout = self.source.datasets.layout
        if len(shapes) == len(layout.columns) == 1:
            return tuple(*shapes)
        return ()

    def _of_datasets(self) -> Iterator[str]:
        datasets = self.source.datasets
        if datasets is None:
            return
        layout = datasets.layout
        if datasets.raw or len(layout.keys) > 2:
            if layout.target:
                target = f"the target is {some(layout.target)}"
            else:
                target = "there is no target"
            yield (
                f"of the fields {some(layout.keys)}, the model gets {some(layout.columns)}, and {target}; "
                "else set 'columns' and 'target'"
            )
        if datasets.raw and self.schema.task != "custom" and not self.options.task:
            yield f"the target is read for {self.schema.task}; else set 'task'"
        if datasets.has_sampler(self.indices("train")):
            yield f"the {some(datasets.samplers)} draws from each client's training part, and not in tests"

    def _of_transforms(self) -> list[str]:
        options = self.options
        if self.source.raw:
            for name in ("augment", "transforms", "normalize"):
                if getattr(options, name):
                    raise option_error(name, "has no effect on raw batches; do this in the dataset")
        if not (options.augment or options.transforms) or self.targets.y.ndim < 3:
            return []
        return Finish(self.schema, "train", options).warnings(self.schema.shape, self.targets.y.shape[1:])

    def _rows(self) -> TableSource:
        if isinstance(self.source, TableSource):
            return self.source
        raise ValueError(f"{self.name} has {self.source.noun} without columns; pass a table")

    def _measure(self) -> Schema:
        source = self.source
        targets = self.targets
        train = self.indices("train" if self.size("train") else "all")
        if not len(train):
            raise ValueError(f"{self.name} has no {source.noun} that can be used: {some(self.warnings)}")
        schema = Schema(targets.task, targets.classes, target=source.target, samples=len(train))
        if targets.task == "regression":
            _, mean, std = moments(targets.y[block].reshape(len(block), -1) for block in blocks(train))
            schema = replace(schema, target_mean=mean, target_std=std)
        if isinstance(source, TableSource):
            return replace(schema, inputs=inputs_of(source, train, self.options))
        if self.options.normalize and source.noun != "texts" and not source.raw:
            samples = map(Finish(schema, "test", self.options), map(source.take, blocks(train, 64)))
            _, mean, std = moments(np.moveaxis(x, 1, -1).reshape(-1, x.shape[1]) for x in samples)
            schema = replace(schema, mean=mean, std=std)
        return schema

    def _why_unfit(self) -> str | None:
        """Return why a model cannot get the rows of a table, although its columns can be read."""
        source = self.source
        if not isinstance(source, TableSource):
            return None
        if not source.inputs:
            return (
                f"{self.name} has no inputs, only {some(self.kinds)}; set 'delimiter', 'columns' or 'files'"
            )
        gaps = []
        for grid in source.table.grids:
            lacking = sorted(set(source.inputs) - set(grid.names))
            if lacking:
                gaps.append(f"{grid.name} lacks the columns {some(lacking)}")
        advice = "add them, even if empty, or use 'rename' or 'ignore'"
        if gaps:
            return "; ".join([*gaps[:3], advice])
        return None


_sources: Cache[Source] = Cache()
_divided: Cache[Data] = Cache()
_READING = [each.name for each in fields(ReadOptions)]
_BATCHING = {each.name for each in fields(BatchOptions)} - {"transforms"}


def read(source: Any, **options: Any) -> Data:
    """Read and divide data. Files are read once in a process, and again if they have changed.

    Args:
        source: the path of images, a table, or a folder of them; `(x, y)`; a table of pandas or polars; a
            dataset of torch or Hugging Face; `digits` or `mnist`. For clients that are already apart, a list
            or a mapping of sources, or a function of the client's number.
        options: see `DataOptions`.

    Raises:
        FileNotFoundError: a path does not exist.
        ValueError: the data cannot be read, are ambiguous, or do not fit an option.
    """
    return _read(source, options, anew=not isinstance(source, str | os.PathLike))


def shared(source: Any, **options: Any) -> Data:
    """Return data as `read` does, but read an object only once for all clients of a process."""
    return _read(source, options, anew=False)


def read_configured(reading: Mapping[str, Any]) -> Data:
    """Return the data for the arguments of a dataset in a configuration: its `source`, and its options."""
    options = dict(reading)
    source = options.pop("source", None)
    if isinstance(with_objects(source), Data):  # these data have their seed
        options.pop("seed", None)
    return shared(source, **options)


def batches(
    source: Any, part: str = "train", client: int | str | None = None, seed: int = 0, **options: Any
) -> Batches:
    """Return a part of some data in batches, or one client's share of it. In a configuration, this is `data`.

    The arguments are those of `read`, and `source` may be its result. All clients of a process share one
    division, so call `read` again after you have changed an object in place.
    """
    if not isinstance(source, Data):  # else they have their seed
        options["seed"] = seed
    if client is None:
        data = read(source, **options)
    else:
        data = shared(source, **options)
    return data.batches(part, client)


def table(
    file: Any, part: str = "train", client: int | str | None = None, seed: int = 0, **options: Any
) -> Batches:
    """Return the rows of a table in batches: see `batches`."""
    return batches(file, part, client, seed, **options)


def _read(source: Any, given: dict[str, Any], *, anew: bool) -> Data:
    token = source.token if isinstance(source, Named) else None
    source = with_objects(source)
    given = with_objects(given)
    given = dict(given)
    decided = given.pop(STORED_DECISIONS, None)
    decisions = _checked_decisions(decided, source)
    if "schema" in decisions:
        given["schema"] = decisions["schema"]
    if isinstance(source, Data):
        data = source
        options = DataOptions.checked({**vars(source.options), **given})
        for name in given.keys() - _BATCHING:
            used_value = getattr(data.options, name)
            if given[name] is not used_value and given[name] != used_value:
                raise ValueError(f"the data are already read and divided; pass {name!r} to 'read'")
    else:
        options = DataOptions.checked(given)
        is_path = isinstance(source, str | os.PathLike)
        name = os.fspath(source) if is_path else "the data"
        reading = [token, *(getattr(options, each) for each in _READING)]
        if not (is_path and os.path.exists(source)):  # a function is called for each client
            reading.append(options.clients)
        sources = [source, options.test, options.validation]
        known_as = token and [token, *sources[1:]]  # the source may be a list with a part for each client
        samples = _sources.get(
            sources, reading, lambda: open_source(source, options), anew=anew, known_as=known_as
        )
        dividing = {key: value for key, value in vars(options).items() if key not in _BATCHING}
        parts = decisions.get("parts")
        data = _divided.get(samples, [dividing, decided], lambda: Data(name, samples, options, parts))
    data = copy.copy(data)
    data.options = options
    return data


def _checked_decisions(text: str | None, source: Any) -> Mapping[str, Any]:
    """Return the decisions of a continued run. Raises ValueError where they must not or cannot be used."""
    if text is None:
        return {}
    if floors().active:  # else the submitter of a run could choose the rows of a test
        raise option_error(STORED_DECISIONS, "is for continued simulations, and a site divides its own data")
    if isinstance(source, Data):
        raise ValueError(  # noqa: TRY004  # the type is right, and the content is not
            "the data that you have read have other columns, samples or parts than it began with; pass the "
            "source itself, without 'read'"
        )
    return decisions_from_text(text)
