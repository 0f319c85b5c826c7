"""The delivered model that a site tests beside a new one, so that the hub can hold back a worse one."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, nullcontext
from importlib.util import find_spec
from typing import Any

import numpy as np

from roleml.library.data.batching.batches import Batches, Share
from roleml.library.data.common.schema import Schema
from roleml.library.data.series.reconstruction import anomaly_scores
from roleml.library.data.series.window_source import sample_keys
from roleml.library.data.series_data import SeriesShare
from roleml.library.data.splits.holdout import NO_GROUP
from roleml.library.data.splits.targets import positions
from roleml.library.data.tables.table_source import TableSource
from roleml.library.floors import floors
from roleml.library.models.arrays import as_array
from roleml.library.models.sent_weights import path_of_sent
from roleml.library.models.turns import on_device
from roleml.library.prediction.saved import predictor_of
from roleml.library.scoring.paired import paired_terms, terms_without_samples
from roleml.library.scoring.tally import Array
from roleml.shared.importing import importing_from

#: the folder among a signed run's files with the modules of the model in use, if these have changed since
EARLIER_CODE = "model_in_use_code"


class ModelInUse:
    """A trainer's element `model_in_use`.

    Args:
        weights: the name of the sent file with the model's weights.
        description: the parts of the model's `predictor.json` that build it, except for its `schema`.
        code: `{"class": NAME}` if the model is code. A site judges each name under the key `class`.
        is_required: False if a site that cannot compare the models still reports the new one's scores.
    """

    def __init__(
        self,
        weights: str,
        description: Mapping[str, Any],
        schema: Mapping[str, Any],
        code: Mapping[str, str] | None = None,
        is_required: bool = True,
    ) -> None:
        self.is_required = is_required
        self._weights = weights
        self._description = {**description, "schema": schema}
        self._classes = Schema.of(schema).classes
        self._code = None if code is None else code["class"]

    def compare(self, new_model: Any, test_set: Batches, own_data: Batches | None) -> dict[str, Array]:
        """Test both models on the same samples, and return the site's `paired_terms`.

        `own_data` has all samples with the preprocessing of the model in use, if that differs. A site
        whose samples are nearly all known anomalies adds nothing to the comparison.

        Raises:
            ValueError: a model cannot be tested on these samples, or too few remain.
        """
        own_test_set = test_set
        schema = test_set.dataset.schema
        is_paired = _are_normal(test_set.dataset)
        has_anomalies = not is_paired.all()
        if own_data is not None:
            is_paired &= np.isin(_last_rows(test_set.dataset), _last_rows(own_data.dataset))
        if not is_paired.all():
            kept = _with_enough_left_out(np.flatnonzero(is_paired), len(is_paired))
            if has_anomalies and len(kept) < floors().least_rows:
                return terms_without_samples(metric_of(schema))
            test_set = _subset(test_set, kept)
            own_test_set = test_set
        if own_data is not None:
            own_test_set = _subset(own_data, _places_of(_last_rows(test_set.dataset), own_data.dataset))

        new = _values_by_sample(new_model, schema.classes, test_set, test_set)
        with self._loaded() as model:
            in_use = _values_by_sample(model, self._classes, own_test_set, test_set)
        return paired_terms(metric_of(schema), new, in_use, _groups(test_set.dataset))

    @contextmanager
    def _loaded(self) -> Iterator[Any]:
        """Build the model. Within the block, its own modules hide the new model's."""
        earlier_code = find_spec(EARLIER_CODE)  # only a site that trusts the run has unpacked it
        folders = list(earlier_code.submodule_search_locations or ()) if earlier_code else []
        with importing_from(folders) if folders else nullcontext():
            predictor = predictor_of(path_of_sent(self._weights), self._description, self._code)
            yield predictor._model


def metric_of(schema: Schema) -> str:
    """Return the metric by which two models of a task are compared."""
    if schema.reconstructs:
        return "reconstruction error"
    return "mae" if schema.task == "regression" else "accuracy"


def _are_normal(share: Share) -> Array:
    """Return False for each sample that is a known anomaly, on which a good model has a large error."""
    marks = share.marks() if isinstance(share, SeriesShare) else None
    return np.ones(len(share), bool) if marks is None else np.asarray(marks != 1)


def _last_rows(share: Share) -> Array:
    """Return a number for each sample that is the same in each reading. A window has its last row's."""
    source = share.sample_source
    if source.is_streamed:
        raise ValueError("the model in use has other preprocessing, and a stream cannot be read in two ways")
    return sample_keys(source, share.indices) if isinstance(source, TableSource) else share.indices


def _with_enough_left_out(kept: Array, samples: int) -> Array:
    """Shorten `kept`, so that the difference from the test of all samples has the rows of `min_count`."""
    return kept[: max(samples - floors().least_rows, 0)]


def _places_of(rows: Array, share: Share) -> Array:
    """Return the positions of the samples in a share that end with these rows."""
    own_rows = _last_rows(share)
    order = np.argsort(own_rows)
    return np.asarray(order[np.searchsorted(own_rows, rows, sorter=order)])


def _subset(batches: Batches, places: Array) -> Batches:
    share = batches.dataset
    return Batches(share.subset(places), "test", share.data.options, None, 0)


def _groups(share: Share) -> Array | None:
    """Return a key for each sample that is equal within a group, or a block of windows. None without any."""
    if share.sample_source.groups is None:
        return None
    keys = share.sample_source.groups[share.indices]
    return np.where(keys == NO_GROUP, -1 - np.arange(len(keys)), keys)


def _values_by_sample(model: Any, classes: list[str], inputs: Batches, labelled: Batches) -> Array:
    """Return each sample's value of `metric_of`, for a model with these classes.

    The model gets the samples of `inputs`. `labelled` has the same samples, with the run's labels.
    """
    schema = labelled.dataset.schema
    # each class of the model as a label of the test set, or -1
    labels = positions(classes, schema.classes)
    if inputs is labelled:
        batches = iter(inputs)
    else:
        batches = ((x, y) for (x, _), (_, y) in zip(inputs, labelled, strict=True))
    values = [np.empty(0)]
    with on_device(model), np.errstate(all="ignore"):
        for x, y in batches:
            if len(y):
                outputs = as_array(model.scores(x)).astype(float)
                if schema.reconstructs:
                    values.append(anomaly_scores(outputs, as_array(x)))
                else:
                    values.append(_values_of_batch(outputs, as_array(y), schema.task, labels))
    return np.concatenate(values)


def _values_of_batch(outputs: Array, y: Array, task: str, labels: Array) -> Array:
    """Return each sample's mean absolute error, or the share of its labels that are predicted correctly."""
    if np.isnan(outputs).any():
        raise ValueError("the comparison with the model in use failed because a model's output is NaN")
    if task == "classification" and outputs.size == y.size:  # one output, for the second class
        outputs = np.stack([1 - outputs.reshape(y.shape), outputs.reshape(y.shape)], axis=1)
    if task == "classification":
        outputs = labels[outputs[:, : len(labels)].argmax(axis=1)]
    if outputs.size != y.size:
        raise ValueError("the comparison with the model in use needs a prediction for each label")
    outputs = outputs.reshape(len(y), -1)
    y = y.reshape(outputs.shape)
    if task == "regression":
        values = abs(outputs - y)
    elif task == "multilabel":
        values = (outputs > 0.5) == (y > 0.5)
    else:
        values = outputs == y
    return np.asarray(values.mean(axis=1))
