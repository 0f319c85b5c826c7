"""Metrics over the samples of all clients that a mean of the clients' metrics cannot give, such as F1.

Each client counts its predictions in a tally. The sum of the tallies is the tally of all samples.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any

import numpy as np
import numpy.typing as npt

from roleml.library.caveats import HIDDEN_NUMBERS, HIDING_KINDS, CaveatKind
from roleml.library.floors import floors, has_effect, record_effect
from roleml.library.models.arrays import as_array, is_image_shape, one_hot_axis_of
from roleml.library.models.bases import Scoring
from roleml.library.models.turns import on_device
from roleml.shared.errors import option_error
from roleml.shared.intervals import OF_BASELINE, R2_REFERENCE
from roleml.shared.suggestions import did_you_mean

Array = npt.NDArray[Any]

OF_NUMBERS = ("mae", "rmse", "r2")
SCORES = ("f1", "precision", "recall", "auc", "confusion", "per_class", *OF_NUMBERS)
#: The scores if a class has a small total. It would follow from the other classes' rows, and from each ratio.
_HIDDEN = {
    **dict.fromkeys(HIDDEN_NUMBERS, math.nan),
    "confusion": None,
    "per_class": None,
}
#: For the AUC, probabilities are equal if their log-odds round to the same multiple of this step.
_STEP = 1 / 512
#: the numbers in a key of each table; a row that travels has the count after them
_KEYS = {"classes": 1, "pairs": 2, "hits": 3, "ranks": 3, "sums": 2, "baseline": 2}
#: the tables whose values are sums of numbers, with a column for each target
_OF_SUMS = ("sums", "baseline")
#: In a secure sum, all clients need the same bins for the AUC: this many on each side of even odds, each a
#: step of asinh(log-odds).
_BINS = 1024
_BIN_STEP = 1 / 128
_MOST_CLASSES = 100_000
#: The rows of the table "sums" are the count, |error|, error², y and y². This further row counts images.
_IMAGES = 5
#: the number of outputs that are counted at once, which limits the memory for a batch of masks
_BLOCK = 2**17
#: the share of a sum of squares that may be an error of rounding
_ROUNDING = 1e-14
#: the table of images of one shape, with the sums of error², y and y² of each pixel
PIXELS = "pixels"
PIXEL_ROWS = 3


def check_scores(names: Collection[str]) -> None:
    """Raise ValueError if a score is unknown, or if those of classification and regression are mixed."""
    for name in set(names) - set(SCORES):
        raise option_error("scores", f"has {name!r}{did_you_mean(str(name), SCORES, list_all_up_to=10)}")
    if len({name in OF_NUMBERS for name in names}) > 1:
        raise option_error("scores", "has metrics for classes and for a regression; keep one kind")


def require_scores(model: Any) -> None:
    """Raise ValueError if a model lacks the method `scores`."""
    if not isinstance(model, Scoring):
        raise option_error(
            "scores", f"needs a model with the method scores(x), which {type(model).__name__} lacks"
        )


def may_be_hidden(name: str) -> bool:
    """Return True for a score such as `f1`, once the hub of this run has hidden the totals of classes."""
    return name in _HIDDEN and any(map(has_effect, HIDING_KINDS))


def hide_scores_by_class(metrics: Mapping[str, Any]) -> dict[str, Any]:
    """Return metrics in which all that tell the totals of classes are hidden, and have no intervals."""
    kept = {name: value for name, value in metrics.items() if name.partition(".")[0] not in _HIDDEN}
    return kept | {name: value for name, value in _HIDDEN.items() if name in metrics}


class Tally:
    """Counts and sums from which the scores `names` follow.

    With two classes, `f1`, `precision`, `recall` and `auc` are those of the second. With more classes, or
    several labels, they are means over the classes that occur (macro). `mae`, `rmse` and `r2` are means over
    the columns of the target. All values of images, or of targets of several sizes, form one column.
    Only `r2` of images of one shape is the mean over their pixels, as in scikit-learn. That needs sums by
    pixel, which show the mean image. So messages and terms have them only on request.

    At a hub, the sites' rule `min_count` hides all these scores if the clients have too few rows of a class.
    """

    def __init__(self, names: Collection[str], *, by_pixel: bool = True) -> None:
        check_scores(names)
        self._names = names
        self._tables: dict[str, dict[tuple[int, ...], float]] = defaultdict(partial(defaultdict, float))
        #: the table "sums", with a column for each target
        self.__sums: Array = np.zeros((_IMAGES + 1, 0))
        self.__counts_pixels = by_pixel and "r2" in names
        self.__pixels: Array | None = None
        self.__is_of_clients = False

    def count(self, model: Any, data: Iterable[Any]) -> Tally:
        """Count the predictions of a model for batches `(x, y)`. Raises ValueError if they do not fit."""
        require_scores(model)
        with on_device(model):
            for x, y in data:
                if len(y):
                    self.count_batch(model, as_array(model.scores(x)).astype(float, copy=False), y)
        return self

    def count_batch(self, model: Any, scores: Array, y: Any) -> Tally:
        """Count the `scores` that a model has given for a batch with the labels `y`, like `count`."""
        if set(self._names) <= set(OF_NUMBERS):
            self._count_regression(scores, as_array(y))
        else:
            self._count_classification(model, scores, as_array(y))
        return self

    def count_baseline(self, errors: Array) -> None:
        """Count the errors of repeating a series' last value, with a column for each target."""
        sums = np.sum([np.ones_like(errors), abs(errors), errors**2], axis=1)
        self.add_own({"baseline": as_table_rows(sums)})

    def count_no_marks(self) -> None:
        """Add the AUC's tables with zeros, if no sample of a reconstruction has had a mark.

        A sum has only the terms that all clients have, so this client would cost the others their AUC.
        """
        if "auc" in self._names and not self._tables["classes"]:
            self._tables["classes"][2,] = 0
            self._tables["pairs"][0, 0] = 0
            self._tables["ranks"][0, 0, 0] = 0

    def to_message(self, *, with_pixels: bool = False) -> dict[str, Array]:
        """Return the counts that a client sends."""
        filled = {name: self._tables[name] for name in _KEYS if self._tables[name]}
        message = {name: np.array([(*key, count) for key, count in filled[name].items()]) for name in filled}
        if self.__sums.size:
            sums = self.__sums if self.__sums[_IMAGES].any() else self.__sums[:_IMAGES]
            message["sums"] = as_table_rows(sums)
        if with_pixels and self.__pixels is not None:
            message[PIXELS] = self.__pixels
        return message

    def add(self, message: Any) -> None:
        """Add the counts of a client. Raises ValueError, and adds nothing, if they are malformed."""
        if not isinstance(message, Mapping) or not all(map(_is_valid_table, message.items())):
            raise ValueError("the answer has no valid counts for 'scores'")
        self.__is_of_clients = True
        self.add_own(message)

    def add_own(self, message: Mapping[str, Array]) -> None:
        """Add the counts of another tally of the same owner, which need no check and are never hidden."""
        for name, rows in message.items():
            if name == PIXELS:
                self._add_pixels(rows)
                continue
            if name == "sums":
                kinds, columns = rows[:, :2].astype(int).T
                sums = np.zeros((_IMAGES + 1, columns.max(initial=-1) + 1))
                np.add.at(sums, (kinds, columns), rows[:, 2])
                self._add_sums(sums)
                continue
            for *key, count in rows.tolist():
                self._tables[name][tuple(map(int, key))] += count

    def to_terms(self, *, with_pixels: bool = False) -> dict[str, Array]:
        """Return the counts for a secure sum, in arrays whose shapes depend only on the model."""
        size = max((size for (size,) in self._tables["classes"]), default=0)
        shapes = {"pairs": (size, size), "hits": (size, 2, 2), "ranks": (size, 2, 2 * _BINS)}
        terms = {}
        for name, rows in self.to_message().items():
            keys = rows[:, :-1].astype(int).T
            if name == "ranks":
                keys[2] = _BINS + np.rint(np.arcsinh(keys[2] * _STEP) / _BIN_STEP)
            table: Array = np.zeros(
                shapes.get(name, keys.max(axis=1) + 1), float if name in _OF_SUMS else int
            )
            np.add.at(table, tuple(keys), rows[:, -1].astype(table.dtype))
            terms[f"tally.{name}"] = table
        if with_pixels and self.__pixels is not None:  # a plain sum has only the terms of all clients
            terms[f"tally.{PIXELS}{self.__pixels.shape}"] = self.__pixels
        return terms

    def add_terms(self, total: Mapping[str, Array]) -> Tally:
        """Add the sum of the clients' `to_terms`. Raises ValueError if it is malformed."""
        tables = {name: total[f"tally.{name}"] for name in _KEYS if f"tally.{name}" in total}
        for name, table in tables.items():
            self.add({name: np.column_stack([np.argwhere(table), table[table != 0]]).astype(float)})
        for name, table in total.items():
            if name.startswith(f"tally.{PIXELS}"):
                self.add({PIXELS: table})
        return self

    def scores(self) -> dict[str, Any]:
        """Return the scores by name, or `{}` without samples."""
        if self._tables["classes"]:
            found = self._classification_scores()
        else:
            found = self._regression_scores()
        return {name: found[name] for name in self._names if name in found}

    def explained_scores(self) -> dict[str, Any]:
        """Return the `scores`, with an entry for a caveat if `r2` of images lacks the sums by pixel.

        A forecast also gets its baseline's scores. `mae.baseline` is always among them, and marks a forecast.
        """
        scores = self.scores()
        for name, value in self._baseline_scores().items():
            if name in scores or name == "mae":
                scores[name + OF_BASELINE] = value
        if "r2" in scores and self.__sums[_IMAGES].any() and self._complete_pixels() is None:
            scores[R2_REFERENCE] = "the mean of all pixels"
        return scores

    def _baseline_scores(self) -> dict[str, float]:
        """Return `mae` and `rmse` of the errors in `count_baseline`, or `{}` without any."""
        table = self._tables["baseline"]
        columns = [column for (kind, column), count in table.items() if kind == 0 and count > 0]
        if not columns:
            return {}
        count, absolute, squared = np.array(
            [[table.get((kind, at), 0) for at in columns] for kind in range(3)]
        )
        return {"mae": float(np.mean(absolute / count)), "rmse": float(np.sqrt(abs(squared) / count).mean())}

    def baseline_rmse(self) -> float | None:
        """Return the `rmse` of always predicting the mean image, or the means of several targets.

        Return None if `r2` rests on a single mean, so that this value follows from the scores.
        """
        sums = self.__sums
        pixels = self._complete_pixels()
        if pixels is not None:
            _, mean, mean_square = pixels / sums[_IMAGES].sum()
            return math.sqrt((mean_square - mean**2).clip(0).mean())
        if sums.shape[1] < 2 or self._has_one_column():
            return None
        count, _, _, y, y2 = sums[:_IMAGES]
        return float(np.sqrt((y2 / count - (y / count) ** 2).clip(0)).mean())

    def _has_one_column(self) -> bool:
        """Tell whether the targets are images or have several sizes, so that all values form one column."""
        sums = self.__sums
        return bool(sums[_IMAGES].any() or (sums[0] != sums[0, 0]).any())

    def _count_regression(self, predicted: Array, y: Array) -> None:
        """Add a batch's errors and targets to the sums from which MAE, RMSE and R2 follow."""
        if predicted.size != y.size:
            raise option_error("scores", f"has {', '.join(self._names)}, but the model predicts classes")
        if not is_image_shape(y.shape[1:]):
            self._add_sums(_error_sums(predicted.reshape(len(y), -1), y.reshape(len(y), -1)))
            return
        outputs = predicted.reshape(-1, 1)
        targets = y.reshape(-1, 1)
        for start in range(0, y.size, _BLOCK):
            self._add_sums(_error_sums(outputs[start : start + _BLOCK], targets[start : start + _BLOCK]))
        self.__sums[_IMAGES, :1] += len(y)
        if self.__counts_pixels:
            for output, target in zip(predicted.reshape(y.shape), y, strict=True):
                image = target.astype(float)
                self._add_pixels(np.stack([(output - image) ** 2, image, image**2]))

    def _add_pixels(self, pixels: Array) -> None:
        """Add to the table of pixels. Images of another shape than the first leave it incomplete."""
        if self.__pixels is None:
            self.__pixels = pixels.copy()
        elif self.__pixels.shape == pixels.shape:
            self.__pixels += pixels

    def _complete_pixels(self) -> Array | None:
        """Return the table of pixels if it has all counted values."""
        pixels = self.__pixels
        count, _, squared, _, y2, images = self.__sums.sum(axis=1)
        if pixels is None or images * pixels[0].size != count:
            return None
        return pixels if math.isclose(pixels[0].sum() + pixels[2].sum(), squared + y2) else None

    def _add_sums(self, sums: Array) -> None:
        """Add to the table "sums", and widen it if necessary."""
        width = sums.shape[1]
        if width > self.__sums.shape[1]:
            self.__sums = np.hstack([self.__sums, np.zeros((len(sums), width - self.__sums.shape[1]))])
        self.__sums[:, :width] += sums

    def _count_classification(self, model: Any, chances: Array, y: Array) -> None:
        """Count a model's probabilities for a batch against the labels `y`, except for its `ignore_index`."""
        ignored = getattr(model, "ignore_index", None)
        if (chances < 0).any() or (chances > 1).any():
            raise option_error("scores", f"has {', '.join(self._names)}, but the model predicts numbers")
        if chances.size == len(y):
            chances = np.column_stack([1 - chances.ravel(), chances.ravel()])
        # a mask may lack its one channel
        if y.size == chances.size:
            y = y.reshape(chances.shape)
            axis = one_hot_axis_of(model, chances)
            if axis is not None:
                y = y.argmax(axis=axis)
                chances = np.moveaxis(chances, axis, 1)
        size = chances.shape[1]
        self._tables["classes"][size,] += len(y)
        if y.shape == chances.shape:
            y = np.moveaxis(y, 1, -1).reshape(-1, size)
        else:
            y = y.ravel()
        chances = np.moveaxis(chances, 1, -1).reshape(-1, size)
        if len(chances) != len(y):
            raise option_error(
                "scores", f"needs a prediction for each label, and gets {len(chances)} for {len(y)}"
            )
        step = max(_BLOCK // size, 1)
        for start in range(0, len(y), step):
            self._count_rows(np.nan_to_num(chances[start : start + step]), y[start : start + step], ignored)

    def _count_rows(self, chances: Array, y: Array, ignored: int | None) -> None:
        """Count rows of probabilities. `y` has a class for each row, or a row of labels."""
        classes = np.arange(chances.shape[1])
        if y.ndim == 2:
            true = y > 0.5
            self._count_keys("hits", classes, true, chances > 0.5)
        else:
            counted = (y >= 0) & (y < len(classes))
            if ignored is not None:
                counted &= y != ignored
            chances = chances[counted]
            y = y[counted]
            true = y[:, None] == classes
            self._count_keys("pairs", y, chances.argmax(axis=1))
        if "auc" in self._names:
            odds = np.log(chances + 1e-300) - np.log(1 - chances + 1e-300)
            self._count_keys("ranks", classes, true, np.round(odds / _STEP))

    def _count_keys(self, name: str, *keys: Array) -> None:
        """Count each tuple of the broadcast arrays `keys` in the table `name`."""
        columns = np.array([each.ravel() for each in np.broadcast_arrays(*keys)], int)
        if not columns.size:
            return
        lowest = columns.min(axis=1, keepdims=True)
        columns -= lowest
        shape = tuple(columns.max(axis=1) + 1)
        codes, counts = np.unique(np.ravel_multi_index(tuple(columns), shape), return_counts=True)
        found = np.array(np.unravel_index(codes, shape)) + lowest
        for key, count in zip(found.T.tolist(), counts.tolist(), strict=True):
            self._tables[name][tuple(key)] += count

    def _regression_scores(self) -> dict[str, Any]:
        """Return MAE, RMSE and R2, as means over the targets, or `{}` without samples."""
        sums = self.__sums
        if not sums.size:
            return {}
        if self._has_one_column():
            sums = sums.sum(axis=1, keepdims=True)
        count, absolute, squared, y, y2 = sums[:_IMAGES]
        pixels = self._complete_pixels()
        if pixels is None:
            r2 = _r2(count, squared, y, y2, rounding=_ROUNDING)
        else:  # each image adds an error of rounding, which must not make a constant background vary
            images = sums[_IMAGES]
            rounding = _ROUNDING + images.item() * np.finfo(float).eps
            r2 = _r2(images, *pixels, rounding=rounding).mean().reshape(1)
        each = absolute / count, np.sqrt(squared / count), r2
        return dict(zip(OF_NUMBERS, np.mean(each, axis=1).tolist(), strict=True))

    def _classification_scores(self) -> dict[str, Any]:
        """Return precision, recall, F1, AUC, the confusion matrix, and the scores of each class."""
        classes, pairs, hits = (self._tables[name] for name in ("classes", "pairs", "hits"))
        (size,) = max(classes, key=classes.__getitem__)
        every = range(size)
        if pairs:
            known = [(*key, count) for key, count in pairs.items() if key[0] in every and key[1] in every]
            labels, answers, counts = np.array(known, int).reshape(-1, 3).T
            right = np.bincount(labels, counts * (labels == answers), size).astype(int)
            totals = samples = np.bincount(labels, counts, size).astype(int)
            predicted = np.bincount(answers, counts, size).astype(int)
            confusion: Array = np.zeros((size, 0), int)
            if "confusion" in self._names:  # for a vocabulary, it would take gigabytes
                confusion = np.zeros((size, size), int)
                confusion[labels, answers] = counts
        else:
            confusion = np.array(
                [[[hits[at, true, said] for said in (0, 1)] for true in (0, 1)] for at in every], int
            )
            right = confusion[:, 1, 1]
            samples = confusion[:, 1].sum(1)
            predicted = confusion[..., 1].sum(1)
            totals = confusion.sum(axis=-1)
        if self.__is_of_clients and ((totals > 0) & (totals < floors().least_total)).any():
            record_effect(CaveatKind.SMALL_TOTALS_HIDDEN)
            if samples.all():
                return dict(_HIDDEN)
            # the result must still tell which classes were not tested at all
            rows = [None if count else row for row, count in zip(confusion.tolist(), samples, strict=True)]
            return {**_HIDDEN, "confusion": rows}
        by_class = {
            "precision": right / np.maximum(predicted, 1),
            "recall": right / np.maximum(samples, 1),
            "f1": 2 * right / np.maximum(samples + predicted, 1),
        }
        if pairs and size == 2:
            counted = [1]
        else:
            counted = np.flatnonzero(samples + predicted).tolist()
        areas = self._auc_by_class()
        return {
            **{name: _mean_or_nan(values[counted]) for name, values in by_class.items()},
            "auc": _mean_or_nan([areas[at] for at in counted if at in areas]),
            "confusion": confusion.tolist(),
            "per_class": {
                name: values.tolist() for name, values in (by_class | {"samples": samples}).items()
            },
        }

    def _auc_by_class(self) -> dict[int, float]:
        """Return the area under the ROC curve of each class that has samples for and against it."""
        ranks: dict[int, dict[int, list[float]]] = defaultdict(lambda: defaultdict(lambda: [0.0, 0.0]))
        for (at, true, rank), count in self._tables["ranks"].items():
            ranks[at][rank][bool(true)] += count
        areas: dict[int, float] = {}
        for at, counts in ranks.items():
            others, own = np.array([counts[rank] for rank in sorted(counts)]).T
            if others.any() and own.any():
                areas[at] = (own * (others.cumsum() - others / 2)).sum() / (own.sum() * others.sum())
        return areas


def as_table_rows(sums: Array) -> Array:
    """Return a matrix as a table that travels, with a row `(kind, column, sum)` for each entry."""
    return np.column_stack([*np.indices(sums.shape).reshape(2, -1), sums.ravel()])


def _r2(count: Array, squared: Array, y: Array, y2: Array, *, rounding: float) -> Array:
    """Return the R2 of each target from its sums. A spread below the share `rounding` of `y2` counts as 0."""
    spread = y2 - y**2 / count
    varies = spread > rounding * y2
    # as in scikit-learn, a constant target has 1 if it is met exactly, and else 0
    return np.where(varies, 1 - squared / np.where(varies, spread, 1), squared == 0)


def _error_sums(predicted: Array, y: Array) -> Array:
    """Return the table "sums" for predictions and targets with a row for each sample."""
    y = y.astype(float)
    error = predicted - y
    return np.asarray(np.sum([np.ones_like(y), abs(error), error**2, y, y**2, np.zeros_like(y)], axis=1))


def _is_valid_table(item: tuple[Any, Any]) -> bool:
    """Return True if a pair of a name and an array, from a client's tally, has well-formed counts."""
    name, rows = item
    if name == PIXELS:
        is_table = isinstance(rows, np.ndarray) and rows.dtype == np.float64 and rows.ndim > 1
        return is_table and len(rows) == PIXEL_ROWS and bool(np.isfinite(rows).all())
    if name not in _KEYS or not isinstance(rows, np.ndarray) or rows.shape[1:] != (_KEYS[name] + 1,):
        return False
    if rows.dtype != np.float64 or not np.isfinite(rows).all():
        return False
    if name in _OF_SUMS:  # each column has a row, so a small message cannot claim a large table
        return bool(((rows[:, :2] >= 0) & (rows[:, :2] < (_IMAGES + 1, len(rows)))).all())
    counts = ((rows[:, -1] >= 0) & (rows[:, -1] < 2**40)).all()
    return bool(counts and ((rows[:, 0] >= (name == "classes")) & (rows[:, 0] < _MOST_CLASSES)).all())


def _mean_or_nan(values: Any) -> float:
    if len(values):
        return float(np.mean(values))
    return math.nan
