"""`Data` whose samples are windows of a table, or whose targets are their own inputs: see `series/`."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import cached_property, partial
from typing import Any

import numpy as np

from roleml.core.advisories import OptionalSearch
from roleml.library.data.batching.batches import Share
from roleml.library.data.common.batch_transform import BatchTransform
from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.rare_values import Take
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Input, Schema
from roleml.library.data.common.source import Source
from roleml.library.data.divided_data import Data
from roleml.library.data.preparation import Preparation
from roleml.library.data.series.cutting import require_table
from roleml.library.data.series.division import divide_windows
from roleml.library.data.series.encoded_rows import encoding_rows_once
from roleml.library.data.series.forecasts import Forecasts
from roleml.library.data.series.options import check_schema
from roleml.library.data.series.rare_series import RareAcrossSeries
from roleml.library.data.series.reconstruction import (
    SHARED_SCALES,
    ScaledByOwner,
    measure_own_scales,
    read_marks,
    without_rare_marks,
)
from roleml.library.data.series.schemas import series_schema
from roleml.library.data.series.seasonal import SeasonalWindows
from roleml.library.data.series.threshold_samples import MarkedRows, ThresholdSamples, choose_split
from roleml.library.data.series.timeline import count_disjoint_windows, spans
from roleml.library.data.series.usual_steps import UsualSteps
from roleml.library.data.series.window_source import NamedSeries, WindowSource, places_in_files
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.splits.parts import Parts
from roleml.library.data.splits.sample_hashes import checksum
from roleml.library.data.splits.site_rules import counted_indices
from roleml.library.data.splits.targets import Targets
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors, is_at_site, warn_owner


def divide(name: str, source: Source, options: DataOptions, stored_parts: Mapping[str, Any] | None) -> Data:
    """Return the `Data` of a source, in the class that the options need. See `Data` for the arguments."""
    if options.schema:
        check_schema(Schema.of(options.schema), options)
    if options.window or options.reconstructs:
        return SeriesData(name, source, options, stored_parts)
    return Data(name, source, options, stored_parts)


class GatheredTargets(Targets):
    """The targets of a forecast or a reconstruction. `y` has their shape, but only zeros, and no memory."""

    def __init__(self, name: str, source: Source, options: DataOptions) -> None:
        super().__init__(name, source, replace(options, task=None))
        self.task = "regression"

    def set_shape(self, shape: tuple[int, ...]) -> None:
        self.y = np.broadcast_to(np.float32(0), (len(self.usable), *shape))

    @property
    def has_value_columns(self) -> bool:
        return False  # `SeriesShare` counts their rare values among the rows

    def are_distributions(self, indices: Array, *, along_last: bool = False) -> bool:
        return False


class SeriesShare(Share):
    """The samples of one split or client, whose targets are gathered with each batch."""

    #: None if the targets are the inputs
    forecasts: Forecasts | None = None
    #: the name of the split
    part = "all"

    def read(self, positions: Sequence[int] | Array) -> tuple[Array, Array]:
        indices = self.indices[np.asarray(positions, int)]
        x = self.take_inputs(indices)
        return x, x.copy() if self.forecasts is None else self.forecasts(indices)

    def marks(self) -> Array | None:
        """Return the `read_marks` of these samples, or None without the option `anomalies`."""
        marks = self.data.marks
        return None if marks is None else without_rare_marks(marks[self.indices])


class SeriesData(Data):
    """The result of `read` with `window`, or for a reconstruction."""

    source: TableSource

    def __init__(
        self, name: str, source: Source, options: DataOptions, stored_parts: Mapping[str, Any] | None = None
    ) -> None:
        table = source if isinstance(source, WindowSource) else require_table(source, "reconstruct")
        super().__init__(name, table, options, stored_parts)
        if isinstance(self.targets, GatheredTargets):
            self.targets.set_shape(self.schema.target_shape)
        self.forecasts = None
        if isinstance(table, WindowSource) and options.horizon:
            self.forecasts = Forecasts.of(table, self.schema)
        column = table.column_named(options.anomalies)
        #: the `read_marks` of all samples, or None without the option `anomalies`
        self.marks = None if column is None else read_marks(table, column)
        #: the results of `own_inputs`, and the owner of each sample. All copies of these data share both.
        self._own_inputs: dict[tuple[int | None, str | None], list[Input]] = {}
        self._owners = self._number_owners() if options.reconstructs else None
        if self._series_share_scales_unasked():
            self.warnings.append(SHARED_SCALES)

    def _with_splits(self, splits: Array, note: str) -> Data:
        other = super()._with_splits(splits, note)
        assert isinstance(other, SeriesData)
        other._own_inputs = {}
        other._owners = other._number_owners()
        return other

    def _read_targets(self) -> Targets:
        if self.options.horizon or self.options.reconstructs:
            return GatheredTargets(self.name, self.source, self.options)
        return super()._read_targets()

    def _parts_for(self, options: DataOptions, splits: Array | None = None) -> Parts:
        if isinstance(self.source, WindowSource):
            return divide_windows(self.source, self.targets, options)
        return super()._parts_for(options, splits)

    @property
    def _is_split_in_time(self) -> bool:
        if isinstance(self.source, WindowSource):  # each window ends at a row of its own, which has its label
            return self.options.group is None
        return super()._is_split_in_time

    def _assigned_indices(self, part: str, client: int | str | None) -> Array:
        indices = super()._assigned_indices(part, client)
        if part == "train" and self.options.window and floors().least_rows > 1:
            floors().require_disjoint_windows(len(indices))  # the rule for rows would give the wrong advice
        invented = self.source.has_invented_target if isinstance(self.source, WindowSource) else None
        if part == "all" and invented is not None:  # an evaluation tests these samples
            return np.asarray(indices[~invented[indices]])
        return indices

    @cached_property
    def usual_steps(self) -> UsualSteps | None:
        """The steps between the rows of the series, if these have times and are not resampled."""
        return UsualSteps.of_source(self.source) if isinstance(self.source, WindowSource) else None

    @property
    def preparation(self) -> Preparation:
        return replace(super().preparation, usual_steps=self.usual_steps)

    def _infer_schema(self) -> Schema:
        options = self.options
        return series_schema(
            super()._infer_schema(),
            window=options.window or 0,
            horizon=options.horizon or 0,
            reconstructs=options.reconstructs,
            resample=options.resample,
        )

    def _make_share(self, part: str, client: int | str | None) -> Share:
        if isinstance(self.targets, GatheredTargets):
            share = self._share_with_gathered_targets(part, client)
        else:
            share = super()._make_share(part, client)
        site = floors()
        if part == "train" and self.options.window and site.least_rows > 1:
            length = self.options.window + (self.options.horizon or 0)
            site.require_disjoint_windows(count_disjoint_windows(share.indices, length, site.least_rows))
        if part == "train":
            self.warn_site_of_marked_rows()
        share.take_inputs = encoding_rows_once(share.take_inputs, share.indices)
        return share

    def _share_with_gathered_targets(self, part: str, client: int | str | None) -> Share:
        indices = self.indices(part, client)
        number = self._client_number(client) if self.clients else None
        transform = BatchTransform(self.schema, part, self.options)
        share = SeriesShare(self._take, indices, None, self.schema, transform, data=self, client=number)
        share.part = part
        share.forecasts = self.forecasts
        counted = self._counted(part, client)
        if self._owners is not None:
            share.take_inputs = self._reader_of_all_owners(part)
        elif self.forecasts is not None and len(counted):
            share.take_inputs = self.source.without_rare_values(self._take, counted)
            share.forecasts = self.forecasts.without_rare_values(counted)
        return share

    def _counted(self, part: str, client: int | str | None) -> Array:
        """Return the samples among which `min_count` looks for rare values, or none without that rule."""
        if floors().least_rows == 1:
            return np.empty(0, int)
        return counted_indices(self.parts, part, client, self.indices(part, client))

    def seasonal_windows(self, part: str, client: int | None) -> SeasonalWindows:
        """Return a forecast's windows in a split, after the replacements of a site's rule `min_count`."""
        forecasts = self.forecasts
        assert forecasts is not None
        schema = self.schema
        of_targets = replace(schema, inputs=schema.inputs[-len(schema.target) :])
        read_past = self.source.encoder(of_targets, replace(self.options, normalize=False))
        counted = self._counted(part, client)
        if len(counted):
            read_past = self.source.without_rare_values(read_past, counted)
            forecasts = forecasts.without_rare_values(counted)
        return SeasonalWindows(self.indices(part, client), schema.window, read_past, forecasts)

    def labels(self, indices: Array) -> Array:
        if self.forecasts is not None:
            return self.forecasts(indices)
        if self._owners is not None:
            return self._reader_of_all_owners("all")(indices)
        return super().labels(indices)

    @cached_property
    def leaks(self) -> list[str]:
        return []  # the search compares labelled rows that were split at random

    @property
    def beginning(self) -> dict[str, Any] | None:
        """The number of `rows`, and a `checksum` that stays the same while the series only grow.

        It is None unless each series is split in time.
        """
        source = self.source
        options = self.options
        if not isinstance(source, WindowSource) or options.group or not options.share("test"):
            return None
        digest = hashlib.sha256(repr((options.test, options.share("validation"))).encode())
        first = np.flatnonzero(source.is_first)
        digest.update(checksum(source, first).encode())
        if source.times is not None:
            digest.update(source.times[first].tobytes())
        return {"checksum": digest.hexdigest()[:16], "rows": len(source.order)}

    def times_of_split(self, part: str) -> dict[str, list[float]]:
        """Return the first and the last time of a split's rows in each series, by a hash of its name.

        Without a time column, these are the numbers of the rows in their files.
        """
        source = self.source
        assert isinstance(source, WindowSource)
        positions = np.flatnonzero(source.row_parts == PARTS.index(part))
        if not len(positions):
            return {}
        times = places_in_files(source, positions)[1] if source.times is None else source.times[positions]
        series = list(spans(source.series[positions]))
        names = source.series_names(positions[[span.start for span in series]])
        found: dict[str, list[float]] = {}
        for key, span in zip(group_keys(names).tolist(), series, strict=True):
            ends = [*found.get(f"{key:x}", ()), float(times[span.start]), float(times[span.stop - 1])]
            found[f"{key:x}"] = [min(ends), max(ends)]
        return found

    # The clients' own scales

    def _number_owners(self) -> Array:
        """Return each sample's client. The clients that are held out follow those that train.

        Raises:
            ValueError: the data name several clients, but not for all held-out samples.
        """
        if self.parts.natural and len(self.clients) > 1:
            for part in ("validation", "test"):
                if not all(self.source.owners[self.parts.indices(part)]):
                    raise ValueError(
                        f"each client has its own scaling, but some rows of the {part} set have no client; "
                        "pass a file for each client, or name a column as 'by'"
                    )
        owners = np.zeros(len(self.source.parts), np.int32)
        for number in range(len(self.clients)):
            owners[self.parts.indices("all", number)] = number
        for number, name in enumerate(self.parts.held_out, len(self.clients)):
            owners[self.source.owners == name] = number
        return owners

    def _series_share_scales_unasked(self) -> bool:
        """Return True if `group` gives several series one calibration, and `calibrate` does not agree."""
        if self.options.group is None:
            return False
        if self._owners is None or self.options.series is None or self.options.calibrate is not None:
            return False
        assert isinstance(self.source, WindowSource)
        samples = self.parts.indices("all")
        series = self.source.named_series.numbers[samples]
        # If RoleML has divided the data, `predict` uses one calibration for all clients.
        owners = self._owners[samples] if self.parts.natural else np.zeros_like(series)
        pairs = np.unique(np.column_stack([owners, series]), axis=0)
        return len(pairs) > len(np.unique(owners))

    @property
    def calibrated_series(self) -> NamedSeries | None:
        """The series that have their own scales and thresholds, or None if the clients have them."""
        if self.options.calibrate != "series":
            return None
        assert isinstance(self.source, WindowSource)
        return self.source.named_series

    def of_series(self, indices: Array, series: str | None) -> Array:
        """Return the samples among `indices` that belong to one of the `calibrated_series`, or all."""
        if series is None:
            return indices
        assert self.calibrated_series is not None
        names, numbers = self.calibrated_series
        return np.asarray(indices[numbers[indices] == names.index(series)])

    def own_indices(self, part: str, client: int | None) -> Array:
        """Return a client's samples in a split, without those that it tests for clients that are held out."""
        indices = self.indices(part, client)
        if client is None or self._owners is None:
            return indices
        return np.asarray(indices[self._owners[indices] == client])

    def own_inputs(self, owner: int | None, series: str | None = None) -> list[Input]:
        """Return the input columns with the scales of a client's training rows, or of all with None.

        The numbers after those of `clients` stand for the clients that are held out, with all their rows.
        With `series`, only the rows of that one among the `calibrated_series` count.
        """
        if (owner, series) not in self._own_inputs:
            if owner is None or owner < len(self.clients):
                indices = self.indices("train", owner)
            else:
                indices = np.intersect1d(self.indices("all"), np.flatnonzero(self._owners == owner))
            indices = self.of_series(indices, series)
            if not len(indices):
                indices = self.of_series(self._samples_instead_of_training(owner, series), series)
            across = None if series is None else self._rare_across_series("train", owner)
            read = None if across is None else across.read
            self._own_inputs[owner, series] = measure_own_scales(
                self.source, self.schema.inputs, indices, read
            )
        return self._own_inputs[owner, series]

    def _samples_instead_of_training(self, owner: int | None, series: str | None) -> Array:
        """Return the samples that give the scales for a client, or its series, without training samples."""
        if series is None:
            return self.indices("all")
        if self.parts.natural:  # the series of other clients are other machines
            return self.parts.indices("all", owner)
        training = self.parts.indices("train")
        return training if len(self.of_series(training, series)) else self.parts.indices("all")

    def own_reader(self, part: str, owner: int | None) -> Take:
        """Return a function that reads samples of a split with the scales of `own_inputs`."""
        if self.calibrated_series is None:
            return self._scaled_reader(part, owner, None)
        names, numbers = self.calibrated_series
        return ScaledByOwner(
            numbers, lambda number: self._scaled_reader(part, owner, names[number]), self.schema.shape
        )

    def _scaled_reader(self, part: str, owner: int | None, series: str | None) -> Take:
        schema = replace(self.schema, inputs=self.own_inputs(owner, series))
        take = self.source.encoder(schema, self.options)
        counted = self._counted_of_owner(part, owner)
        if series is None:
            return self.source.without_rare_values(take, counted) if len(counted) else take
        across = self._rare_across_series(part, owner)
        return take if across is None else across.replace_in_series(take, self.of_series(counted, series))

    def _counted_of_owner(self, part: str, owner: int | None) -> Array:
        return self._counted(part, owner if owner is not None and owner < len(self.clients) else None)

    def _rare_across_series(self, part: str, owner: int | None) -> RareAcrossSeries | None:
        """Return the changes of a site's `min_count` that all of a client's series share, if it applies."""
        if floors().least_rows == 1:
            return None
        if (part, owner) not in self._across_series:
            assert isinstance(self.source, WindowSource)
            counted = self._counted_of_owner(part, owner)
            encoder = self.source.encoder(replace(self.schema, inputs=self.own_inputs(owner)), self.options)
            found = RareAcrossSeries.find(self.source, encoder, counted) if len(counted) else None
            self._across_series[part, owner] = found
        return self._across_series[part, owner]

    @cached_property
    def _across_series(self) -> dict[tuple[str, int | None], RareAcrossSeries | None]:
        return {}

    def _reader_of_all_owners(self, part: str) -> Take:
        """Return a function that reads each sample of a split with the scales of its own client."""
        assert self._owners is not None
        if not self.clients:
            return self.own_reader(part, None)
        return ScaledByOwner(self._owners, partial(self.own_reader, part), self.schema.shape)

    # The samples of the thresholds

    def threshold_samples(
        self, client: int | None, series: str | None, *, leaves_site: bool = False
    ) -> ThresholdSamples:
        """Return the samples whose scores give the threshold of a client or its series, or of all with None.

        `leaves_site` is True if the hub gets a result that depends on that threshold.
        """
        validation, training = self._validation_and_training(client, series)
        if self.options.threshold_without_anomalies:
            return self._marked_rows.choose_normal(validation, training, leaves_site=leaves_site)
        return choose_split(validation, training)

    def _validation_and_training(self, client: int | None, series: str | None) -> tuple[Array, Array]:
        validation = self.of_series(self.indices("validation", client), series)
        training = self.of_series(self.indices("train", client), series)
        return validation, training

    def trained_series(self, client: int | None) -> list[str]:
        """Return the names of those `calibrated_series` that have training samples of a client, or of any."""
        assert self.calibrated_series is not None
        names, numbers = self.calibrated_series
        return [names[number] for number in np.unique(numbers[self.indices("train", client)]).tolist()]

    @cached_property
    def _marked_rows(self) -> MarkedRows:
        assert self.marks is not None
        return MarkedRows(self.source, self.marks)

    @property
    def threshold_warnings(self) -> list[str]:
        """The distinct warnings that too few samples without a marked row remain for a threshold."""
        return self._warnings_of_marked_rows if self.options.threshold_without_anomalies else []

    @cached_property
    def _warnings_of_marked_rows(self) -> list[str]:
        warnings = []
        with OptionalSearch("the samples of the threshold for marked rows"):
            for client in range(len(self.clients)) if self.clients else [None]:
                for series in [None] if self.calibrated_series is None else self.trained_series(client):
                    samples = self._validation_and_training(client, series)
                    warnings.append(self._marked_rows.threshold_warning(*samples))
        return list(dict.fromkeys(filter(None, warnings)))

    def warn_site_of_marked_rows(self) -> None:
        """At a site, write the `threshold_warnings` to its own log. Elsewhere, do nothing."""
        if is_at_site():
            for warning in self.threshold_warnings:
                warn_owner(warning)
