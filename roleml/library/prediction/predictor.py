"""A trained model that takes raw samples, and answers with the names of classes."""

from __future__ import annotations

import copy
import logging
import math
import os
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import cached_property
from pathlib import Path
from types import MappingProxyType
from typing import Any

import numpy as np

from roleml.library.data.common.options import ReadOptions
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.schema import Schema
from roleml.library.data.data import read
from roleml.library.data.in_python.data_modules import samples_to_predict
from roleml.library.data.in_python.dataset_items import new_batches
from roleml.library.data.preparation import Preparation, has_column
from roleml.library.data.series.new_rows import with_latest
from roleml.library.data.series.reconstruction import anomaly_scores
from roleml.library.data.series_data import SeriesData
from roleml.library.export.subject import Answer, Subject, check_exportable
from roleml.library.models.arrays import as_array, as_labels
from roleml.library.models.turns import keep_on_device
from roleml.library.prediction.calibration import OWN, Calibration, has_scores, with_reference
from roleml.library.prediction.client_weights import WHERE_SITES_KEEP_MODELS
from roleml.library.prediction.ended_alarms import EndedAlarm
from roleml.library.prediction.row_names import cells_by_row, numbers_of_good_rows
from roleml.library.prediction.sample_order import follows_order_of_samples
from roleml.library.prediction.series import NewSeries, choose_calibration
from roleml.library.trees.forest import Forest
from roleml.shared.errors import option_error
from roleml.shared.extras import naming_extra

logger = logging.getLogger("roleml.data")

#: the limits for a block of samples that is prepared at once
_BLOCK_BATCHES, _BLOCK_NUMBERS = 64, 2_000_000
_NOT_BY_SAMPLE = (
    "the outputs do not have the samples in their first dimension, in the given order; if the module needs "
    "the batches of your collate_fn, pass a DataLoader. Otherwise, call the run's 'model' yourself"
)


class Predictor:
    """The model of a run, with the preparation of its data. Trees prepare their rows themselves.

    A `partial` model, as that of FedBN, does not predict: only the clients have trained some of its layers.
    A model of soft labels predicts such shares, or without `keeps_shares` the largest one's class.
    """

    calibrations: Mapping[str, Calibration] = MappingProxyType({})
    """For a model of reconstruction, each client's `scales` and `threshold` by its name.

    After `calibrate: series`, these are in a client's `series`, by their names.
    """
    threshold: float | None = None
    """The score above which `predict` flags an anomaly. By default, each client has its own."""
    #: the alarms that this delivered model, or one of the last week, has ended
    _ended_alarms: Sequence[EndedAlarm] = ()

    #: the `run`, the `checksum` of its weights, and any `client`, for an exported file
    _origin: Mapping[str, str] = MappingProxyType({})
    #: the value for the pickles up to 8cd27e4, which lack it
    _keeps_shares = False

    def __init__(
        self, model: Any, preparation: Preparation | None, *, partial: bool = False, keeps_shares: bool = True
    ) -> None:
        self._keeps_shares = keeps_shares
        self._model, self.preparation, self._partial = model, preparation, partial
        keep_on_device(model)

    @cached_property
    def model(self) -> Any:
        """The best model, of the kind that was given. Of scripts, it is a dict of arrays.

        A torch module that has learnt standardised numbers is the `module` of one that predicts real ones.
        """
        return self._model.unwrapped() if hasattr(self._model, "unwrapped") else self._model

    @property
    def classes(self) -> list[Any]:
        """The classes, in the order of `predict_proba`. A regression has none."""
        if isinstance(self._model, Forest):
            return list(as_labels(self._model.classes).tolist())
        if self.preparation is None:
            return []
        schema = self.preparation.schema
        if self._predicts_one_class and not schema.classes:  # soft labels
            return list(schema.target) if len(schema.target) > 1 else list(range(schema.outputs))
        return list(as_labels(schema.classes).tolist())

    @property
    def gives_answers(self) -> bool:
        """True for a language model that has learnt answers, and so predicts texts and has no scores."""
        if self.preparation is None or not hasattr(self._model, "generate_answers"):
            return False
        return self.preparation.schema.task == "text" and self.preparation.schema.conversations

    @property
    def answers_by_row(self) -> bool:
        """True for a model of windows or of reconstruction, whose answers name their rows."""
        schema = None if self.preparation is None else self.preparation.schema
        return schema is not None and bool(schema.window or schema.reconstructs)

    @property
    def _predicts_one_class(self) -> bool:
        return bool(getattr(self._model, "predicts_one_class", False))

    def predict(self, samples: Any, *, latest: int | None = None) -> list[Any]:
        """Return the classes, or the numbers, for new rows, image files, arrays or texts.

        If the outputs of a torch module are neither, return those of each sample, with lists for tensors.
        A language model that has learnt answers returns its answer to each prompt, row or list of messages.
        A line that `bad_lines` skips gets no prediction: `cells` tells the other rows apart.

        A model of windows returns a dict for each row that ends a whole window, sorted by series and time.
        It has the `row` from 0, its `series` and `time`, and the `prediction`. A model of reconstruction has
        a `score`, a `threshold` and the flag `anomaly` instead of the prediction.

        With `latest`, a model of windows answers only for so many of the latest rows of each series, or steps
        of `resample`, and reads only the end of a log. A row that ends no window gets no answer. An anomaly
        model then skips a last step that has fewer readings than usual, since that one is unfinished.
        """
        samples = self._with_latest(samples, latest)
        if self.answers_by_row:
            return [answer for answers, _ in self.answer_blocks(samples) for answer in answers]
        if self.gives_answers:
            preparation = self._preparation()
            blocks = preparation.blocks(samples, preparation.options.batch_size)
            return [answer for prompts in blocks for answer in self._model.generate_answers(prompts)]
        if not getattr(self._model, "has_scores", True):
            return [
                each for x, size in self._batches(samples) for each in _rows(self._model.outputs(x), size)
            ]
        return [each for scores in self.score_blocks(samples) for each in self.decide(scores)]

    def predict_proba(self, samples: Any, *, latest: int | None = None) -> Array:
        """Return an array with a row for each sample, and the probability of each of the `classes`.

        For `latest`, see `predict`.

        Raises:
            TypeError: the model predicts numbers or texts.
        """
        if not self.classes:
            raise TypeError("this run has no classes; use 'predict'")
        return self.scores(self._with_latest(samples, latest))

    def scores(self, samples: Any, *, latest: int | None = None) -> Array:
        """Return the probabilities of the classes, the predicted numbers, or the anomaly scores."""
        blocks = list(self.score_blocks(self._with_latest(samples, latest)))
        if blocks:
            return np.concatenate(blocks)
        schema = self._preparation().schema  # the latest rows end no window
        return np.empty(0 if schema.reconstructs else (0, *(schema.target_shape or [schema.outputs])))

    def _with_latest(self, samples: Any, latest: int | None) -> Any:
        has_windows = self.preparation is not None and bool(self.preparation.schema.window)
        return with_latest(samples, latest, has_windows=has_windows)

    def score_blocks(self, samples: Any) -> Iterator[Array]:
        """Yield the result of `scores` in blocks, so that the memory does not grow with the samples."""
        if self.gives_answers:
            raise TypeError("this run predicts texts, which have no scores; use 'predict'")
        if isinstance(self._model, Forest):
            if isinstance(samples, list) and samples and isinstance(samples[0], list):
                samples = np.array(samples, object)
            yield (self._model.predict_proba if self.classes else self._model.predict)(samples)
            return
        preparation = self._preparation()
        if self.answers_by_row:
            series = NewSeries(preparation, samples, self.calibrations)
            yield from (self._series_scores(x, at[0]) for at, x in series.blocks(_block_size(preparation)))
            return
        samples = samples_to_predict(samples)
        step, schema, done = preparation.options.batch_size, preparation.schema, 0
        if preparation.options.raw:
            for x, size in self._batches(samples):
                yield self._checked(as_array(self._model.scores(x)), size, schema, done)
                done += size
            return
        for x in preparation.blocks(samples, _block_size(preparation)):
            yield self._block(x, schema, step, done)
            done += len(x)

    def answer_blocks(
        self, samples: Any, *, only_calibrated: bool = False
    ) -> Iterator[tuple[list[dict[str, Any]], Array | None]]:
        """Yield the result of `predict` in blocks with their `scores`, if the model `answers_by_row`.

        With `only_calibrated`, a series that was never calibrated gets no answers, and causes no error.
        """
        preparation = self._preparation()
        series = NewSeries(preparation, samples, self.calibrations, only_calibrated=only_calibrated)
        self._warn_of_ended_alarms()
        for indices, x in series.blocks(_block_size(preparation)):
            scores = self._series_scores(x, indices[0]) if has_scores(self._model) else None
            if scores is None:
                answers = [{"prediction": each} for each in _rows(self._model.outputs(x), len(x))]
            elif preparation.schema.reconstructs:
                answers = list(map(self._flag, scores.tolist(), series.thresholds(indices), strict=True))
            else:
                answers = [{"prediction": each} for each in self.decide(scores)]
            yield (
                [place | answer for place, answer in zip(series.places(indices), answers, strict=True)],
                scores,
            )

    def _warn_of_ended_alarms(self) -> None:
        for alarm in self._ended_alarms:
            if alarm.is_recent:  # an application may use this object for months
                logger.warning("%s", alarm)

    def _series_scores(self, x: Array, before: int) -> Array:
        """Return the `scores` for a block of windows, or of rows to reconstruct."""
        preparation = self._preparation()
        schema = preparation.schema
        scores = self._block(x, schema, preparation.options.batch_size, before)
        if schema.reconstructs:
            return anomaly_scores(scores, x)
        return scores.reshape(len(x), *schema.target_shape) if schema.horizon else scores

    def _flag(self, score: float, own_threshold: float | None) -> dict[str, Any]:
        threshold = own_threshold if self.threshold is None else self.threshold
        return {
            "score": score,
            "threshold": threshold,
            "anomaly": threshold is not None and score > threshold,
        }

    def calibrate(self, reference: Any) -> None:
        """Measure a device's own scales and threshold, which `predict` then uses for all rows.

        `reference` has rows of its normal operation. 70% give the scales, and 30% the threshold.
        After `calibrate: series`, each series in these rows is measured, and the others keep their values.

        Raises:
            TypeError: the model has not learnt to reconstruct its inputs.
        """
        preparation = self._preparation()
        if not preparation.schema.reconstructs:
            raise TypeError("this run was trained with labels, so it needs no reference; remove that")
        rows, options = preparation.series_reading(reference)
        options = replace(options, by=None, validation=0.3, clients=None)
        if options.group is not None and options.series is None:  # a device may have a single group
            options = replace(options, group=None, series=options.group)
        if options.series is not None:
            options = replace(options, calibrate=preparation.options.calibrate)
        data = read(rows, **vars(options))
        if preparation.marks_column and has_column(data.source, preparation.marks_column):
            options = replace(options, anomalies=preparation.marks_column, threshold_without_anomalies=True)
            data = read(rows, **vars(options))
        assert isinstance(data, SeriesData)
        if data.lacking_columns:
            raise ValueError(data.lacking_columns)
        for warning in data.threshold_warnings:
            logger.warning("%s", warning)
        measured = self.measure_calibration(data)
        if options.series == "file" and len(measured.series) == 1:  # later rows are in other files
            measured = measured.for_series(None)
        self.calibrations = with_reference(self.calibrations, measured)

    def measure_calibration(self, data: SeriesData) -> Calibration:
        """Return the scales of a training set, and this model's threshold on the validation set."""
        return Calibration.measure(self._model, data)

    def export(self, file: str | os.PathLike[str], *, series: str | None = None) -> dict[str, Any]:
        """Write an ONNX file that takes raw columns by name, and gives the results of `predict`.

        This needs the extra `onnx`. It covers `mlp`, scikit-learn's linear models, torch and Lightning
        modules, and Keras models on the torch backend, on tables and windows.
        The file is compared with `predict`, and then replaced atomically.
        Return its contract, which its metadata also have: the inputs, the outputs, the window and the run.

        Args:
            file: a path that ends with `.onnx`.
            series: after `calibrate: series`, the series whose scales and threshold the file gets.

        Raises:
            ValueError: the model or a step of its preprocessing cannot be exported. No file has changed.
        """
        if Path(file).suffix.lower() != ".onnx":  # else the arguments of `predict` would destroy a table
            raise ValueError(f"{file} is not the name of an ONNX file; write one that ends with .onnx")
        subject = self._export_subject(None if series is None else str(series))
        self._warn_of_ended_alarms()
        with naming_extra():
            from roleml.library.export.onnx_file import write_onnx_file

            return write_onnx_file(subject, Path(file))

    def _export_subject(self, series: str | None) -> Subject:
        """Return the model for an export, with the scales and the threshold of one device or series."""
        check_exportable(self._model, self.preparation, can_predict=self._can_predict)
        preparation = self._preparation()
        if not has_scores(self._model):
            raise ValueError("the model's outputs are neither classes nor numbers; use 'predict'")
        if series is not None and preparation.options.calibrate != "series":
            raise option_error(
                "series", "is for a model that was trained with 'calibrate: series'; remove it"
            )
        schema = preparation.schema
        predictor = copy.copy(self)
        predictor.preparation = preparation.for_parsed_columns()
        if schema.reconstructs:
            calibration = choose_calibration(self.calibrations, series)
            schema = calibration.applied_to(schema)
            predictor.calibrations = {OWN: calibration}
            if self.threshold is None:
                predictor.threshold = calibration.threshold
        return Subject(
            self._model,
            preparation,
            schema,
            self._kind_of_answer(schema),
            self.classes,
            predictor.threshold if schema.reconstructs else None,
            {**self._origin, "series": series or ""},
            predictor.predict,
            predictor.scores,
        )

    def _kind_of_answer(self, schema: Schema) -> Answer:
        if schema.reconstructs:
            return "anomaly"
        if not self.classes or (not schema.classes and self._keeps_shares):
            return "numbers"
        return "labels" if schema.task == "multilabel" and not self._predicts_one_class else "class"

    def _preparation(self) -> Preparation:
        """Return the preparation of a model that can predict."""
        if self._partial:
            raise ValueError(
                "the clients kept some layers of this model, so the server's copy of those layers is "
                "untrained; name a simulated client, as in run.for_client(NAME), federated.load(..., "
                f"client=NAME) or --client NAME. On real sites, {WHERE_SITES_KEEP_MODELS}"
            )
        if self.preparation is None or not self._can_predict:
            raise TypeError("this run predicts neither classes nor numbers; use its 'model'")
        return self.preparation

    @property
    def _can_predict(self) -> bool:
        """True if a model with a `preparation` answers in `predict`."""
        if self.preparation is None:
            return False
        if self.gives_answers:
            return True
        return self.preparation.schema.task != "text" and hasattr(self._model, "scores")

    def _batches(self, samples: Any) -> Iterator[tuple[Any, int]]:
        """Yield the inputs of a torch module, each batch with its number of samples."""
        preparation = self._preparation()
        samples = samples_to_predict(samples)
        options = preparation.options
        if options.raw:
            samples = preparation.apply_reader(samples)
            yield from new_batches(samples, options.columns or [0], options.batch_size, self._check_order)
            return
        blocks = (x for x in preparation.blocks(samples, options.batch_size) if len(x))
        for number, x in enumerate(blocks):
            if number == 0:
                self._check_order(x.__getitem__, len(x))
            yield x, len(x)

    def _check_order(self, inputs_for: Callable[[Sequence[int]], Any], size: int) -> None:
        """Raise TypeError unless the module keeps the samples of a batch apart, in the first dimension."""
        if not follows_order_of_samples(lambda positions: self._outputs(inputs_for(positions)), size):
            raise TypeError(_NOT_BY_SAMPLE)

    def _outputs(self, x: Any) -> Any:
        return self._model.scores(x) if self._model.has_scores else self._model.outputs(x)

    def _block(self, x: Array, schema: Schema, step: int, before: int) -> Array:
        if not len(x):
            return np.empty((0, schema.outputs))
        scores = np.concatenate(
            [as_array(self._model.scores(x[start : start + step])) for start in range(0, len(x), step)]
        )
        return self._checked(scores, len(x), schema, before)

    def _checked(self, scores: Array, size: int, schema: Schema, before: int) -> Array:
        if len(scores) != size:
            raise TypeError(_NOT_BY_SAMPLE)
        for at in np.flatnonzero(np.isnan(scores).reshape(size, -1).any(axis=1)):  # else the first class
            raise ValueError(
                f"the model's output for sample {before + at} is NaN; check its values and their unit"
            )
        if schema.task == "classification" and scores.size == size and len(schema.classes) == 2:
            return np.column_stack([1 - scores.ravel(), scores.ravel()])  # one output, for the second class
        is_mask = scores.ndim > 2 and scores.size > size * len(schema.classes)
        return scores.reshape(size, -1) if schema.task == "multilabel" and not is_mask else scores

    def cells(self, file: str | os.PathLike[str], column: str) -> list[str]:
        """Return a column of a table as it is written, with a cell for each row that gets a prediction.

        If the model `answers_by_row`, each row has a cell, at the place that an answer names as its `row`.

        Raises:
            ValueError: the table lacks the column.
        """
        options = self._reading_options()
        cells = cells_by_row(Path(file), options, column)
        rows = None if self.answers_by_row else numbers_of_good_rows(Path(file), options)
        return list(cells.values()) if rows is None else [cells[row] for row in rows]

    def _reading_options(self) -> ReadOptions:
        """Return the options that find the header and the bad lines of a new table."""
        if self.preparation is None:
            return ReadOptions(**{**self._model.reading, "target": self._model.problem.target})
        if self.preparation.options.skips_bad_lines:
            return self.preparation.options_for_new_samples()
        return replace(self.preparation.options, schema=self.preparation.schema.to_dict())

    def decide(self, scores: Array) -> list[Any]:
        """Return the predictions for the result of `scores`."""
        labels = np.array(self.classes)
        has_learnt_numbers = self.preparation is not None and not self.preparation.schema.classes
        if not len(labels) or (
            has_learnt_numbers and self._keeps_shares and not isinstance(self._model, Forest)
        ):
            return [(row.item() if row.size == 1 else row.tolist()) for row in scores]
        is_multilabel = self.preparation is not None and self.preparation.schema.task == "multilabel"
        if is_multilabel and not self._predicts_one_class:
            if scores.ndim > 2:  # masks
                return list((scores > 0.5).astype(int).tolist())
            return [labels[row > 0.5].tolist() for row in scores]
        if scores.shape[1] > len(labels) and labels.tolist() == list(range(len(labels))):
            labels = np.arange(scores.shape[1])  # such as tokens that the data lack
        return list(labels[scores[:, : len(labels)].argmax(axis=1)].tolist())


def _block_size(preparation: Preparation) -> int:
    """Return the number of samples to prepare at once, which is a multiple of the batch size."""
    step = preparation.options.batch_size
    batches = min(_BLOCK_BATCHES, _BLOCK_NUMBERS // (step * math.prod(preparation.schema.shape)))
    return step * max(1, batches)


def _rows(outputs: Any, size: int) -> list[Any]:
    """Return the outputs of each sample of a batch. Single numbers, such as a loss, are left out."""
    if (
        isinstance(outputs, list)
        and len(outputs) == size
        and all(isinstance(each, Mapping) for each in outputs)
    ):
        return [
            {key: as_array(value).tolist() for key, value in each.items()} for each in outputs
        ]  # detections
    if not isinstance(outputs, Mapping | tuple | list):
        if as_array(outputs).shape[:1] != (size,):
            raise TypeError(_NOT_BY_SAMPLE)
        return [row.item() if row.size == 1 else row.tolist() for row in as_array(outputs)]
    named = outputs.items() if isinstance(outputs, Mapping) else enumerate(outputs)
    own = {
        key: _rows(each, size)
        for key, each in named
        if isinstance(each, Mapping | tuple | list) or getattr(each, "shape", None)
    }
    if not own:
        raise TypeError(_NOT_BY_SAMPLE)
    rows = zip(*own.values(), strict=True)
    return [dict(zip(own, row, strict=True)) for row in rows] if isinstance(outputs, Mapping) else list(rows)
