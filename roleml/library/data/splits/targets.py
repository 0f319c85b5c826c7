"""Inference of the task from the labels, and encoding of the labels as numbers."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence
from functools import cached_property
from itertools import compress

import numpy as np

from roleml.library.data.common.options import PARTS, ReadOptions, listed
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import name_of, normalise_typography, some
from roleml.library.floors import floors, record_rare_rows, warn_owner
from roleml.library.models.arrays import are_distributions, is_image_shape
from roleml.library.models.fields import IGNORED
from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit

#: YAML reads the names yes and no as true and false
_BOOLEAN_WORDS = {"yes": "true", "no": "false", "on": "true", "off": "false"}
#: larger whole numbers in raw batches are not taken for classes
_MAX_RAW_CLASSES = 10_000
#: more different whole numbers may well be a quantity, such as a count of days
_FEW_CLASSES = 20
#: a list of names or whole numbers, as Python and JSON write it
_LIST = re.compile(r"""\[(['"].*['"]|\d+(, \d+)*)?\]""")


def positions(names: Sequence[str], known: Sequence[str]) -> Array:
    """Return the index of each name in `known`, or -1 if it is absent.

    Without an exact match, other spellings count: `Cat` matches `cat`, and `01` matches `1`.
    """

    def normalise(name: str) -> str:
        """Normalise a name for loose matching: `Cat` gives `cat`, `01` gives `1`, and `yes` gives `true`."""
        if re.fullmatch(r"\d+(\.0+)?", name):
            return str(int(name.partition(".")[0]))
        return _BOOLEAN_WORDS.get(name.casefold(), normalise_typography(name).casefold())

    exact = {name: at for at, name in enumerate(known)}
    similar = {normalise(name): at for at, name in enumerate(known)}
    return np.array([exact.get(name, similar.get(normalise(name), -1)) for name in names], np.int64)


class Targets:
    """The task, the class names, and the encoded labels `y` of all samples.

    Unless the labels `are_whole`, `y` only stands for them: see `target_counts.py` and `Source.is_scanned`.

    Raises:
        ValueError: the labels do not fit the task or the classes.
    """

    def __init__(self, name: str, source: Source, options: ReadOptions) -> None:
        """Infer the task unless the options set it, and encode the labels of `source` as numbers in `self.y`.

        Samples without a label are marked as unusable. `name` stands for the data in messages.
        """
        schema = options.schema or {}
        size = len(source.parts)
        if source.target:
            self._where = f"the column {some(map(repr, source.target))} of {name}"
        else:
            self._where = name
        self._noun = source.noun
        self._listed_classes = list(map(name_of, schema.get("classes") or listed(options.classes)))
        if len(set(self._listed_classes)) < len(self._listed_classes):
            raise option_error("classes", f"has {Counter(self._listed_classes).most_common(1)[0][0]!r} twice")
        self.classes = self._listed_classes or source.classes or []
        self.notes: list[str] = []
        self.warnings: list[str] = []
        #: True for each sample that can be used
        self.usable = source.parts != LEFT_OUT
        #: a number for each sample that is equal for similar labels, by which samples are divided
        self.strata: Array = np.zeros(size, np.int32)
        self.y: Array = np.zeros(size, np.int64)
        #: the label that is not a class, if there is one
        self.ignored = options.ignore_index
        self._source = source
        #: the counts of large targets, or None
        self.counts = source.target_counts
        self.are_whole = self.counts is None and source.is_scanned
        task = schema.get("task") or options.task or source.task
        if source.raw:
            self._adopt_raw_labels(source.labels, task)
            return
        if source.labels is None:
            if options.task not in (None, "text") and options.target is not False:
                raise ValueError(f"{name} has no labels for {task}; name their column with 'target'")
            self.task: str = "text" if source.noun == "texts" else "none"
            return
        if source.labels.shape[1:] == (1,):
            labels = source.labels[:, 0]
        else:
            labels = source.labels
        if self.ignored is None and labels.ndim > 1 and labels.dtype.kind == "i" and task != "regression":
            if labels.min() == IGNORED and not _has_negative(labels):
                self.ignored = IGNORED
            else:
                self.ignored = None
        if self.ignored is not None:
            if task not in (None, "classification") or labels.dtype == object:
                raise option_error(
                    "ignore_index", f"needs the numbers of classes in {self._where}; remove it"
                )
            task = "classification"
        self.task = task or self._guess_task(labels[self.usable & _has_label(labels)])
        if self.task != "multilabel" or labels.ndim > 1:  # else an empty cell is an empty list
            self._drop_unlabelled(self.usable & ~_has_label(labels))
        encode = {"regression": self._encode_regression, "multilabel": self._encode_multilabel}.get(
            self.task, self._encode_classes
        )
        if self.task == "classification" and _are_soft(labels[self.usable]):
            self.notes.append(
                "the labels are probabilities, so each sample's class is the one with the highest value"
            )
            labels = np.eye(labels.shape[1])[labels.argmax(axis=1)]
        if len(source.target) > 1 and self.task == "multilabel":
            self.classes = source.target
        elif len(source.target) > 1 and self.task == "classification" and _is_one_hot(labels[self.usable]):
            self.classes = self.classes or source.target
            labels = np.array(source.target, object)[labels.argmax(axis=1)]
        if self._listed_classes and labels.ndim == 1 and floors().min_count > 1:
            self._drop_rare_unlisted_classes(labels)
        y, self.strata[self.usable] = encode(labels[self.usable])
        self.y = np.zeros((size, *y.shape[1:]), y.dtype)
        self.y[self.usable] = y
        if not source.is_scanned:
            self.strata[:] = 0
        elif self.task == "classification" and y.ndim == 1:
            is_class = y != self.ignored
            self._check_unseen_classes(name, source.parts[self.usable][is_class], y[is_class])

    @property
    def shape(self) -> tuple[int, ...]:
        """The shape of one sample's label."""
        return self.y.shape[1:] if self.counts is None else self.counts.shape

    @property
    def has_value_columns(self) -> bool:
        """True if a sample's target is one or more numbers or flags: no single class, text, image or mask."""
        if not self.are_whole or is_image_shape(self.shape):
            return False
        if self.task == "classification":
            return self.y.ndim == 2 and len(self._source.target) > 1
        return self.task in ("regression", "multilabel")

    def class_counts(self, indices: Array, class_count: int) -> Array:
        """Count each class in the labels of these samples. All counts are 0 if they are unknown."""
        y = self.y[indices]
        is_class = (y >= 0) & (y < class_count) & (y != self.ignored)
        if self.are_whole:
            return np.bincount(y[is_class].astype(int), minlength=class_count)
        counts = None if self.counts is None else self.counts.counts(indices, y.shape[-1])
        if counts is None:
            return np.zeros(class_count, int)
        weights = counts.reshape(y.shape)[is_class]
        return np.bincount(y[is_class].astype(int), weights, class_count).astype(int)

    def are_distributions(self, indices: Array, *, along_last: bool = False) -> bool:
        """Tell whether the labels of these samples are one-hot or soft, along their first or last axis."""
        if self.counts is not None:
            return self.counts.are_distributions(indices, along_last=along_last)
        y = self.y[indices]
        return are_distributions(y.reshape(-1, y.shape[-1]) if along_last else y)

    def encode_again(self, indices: Array, labels: Array) -> Array:
        """Encode the `labels` that a dataset has just returned for the samples `indices`, as numbers for the
        model.

        They may differ from the labels of the first scan, for example after random augmentation.

        Raises:
            ValueError: a label is not one of the classes.
        """
        assert self._source.labels is not None
        if self.counts is None and np.array_equal(labels, self._source.labels[indices]):
            return np.asarray(self.y[indices])
        return self.encode(labels)

    def encode(self, labels: Array) -> Array:
        """Encode the labels of a batch. Raise ValueError if one is not among the classes."""
        if not len(labels):
            return self.y[:0]
        if labels.shape[1:] == (1,):
            labels = labels[:, 0]
        if self.task != "classification":
            if labels.dtype != object:
                return labels.astype(np.float32)
            return self._multi_hot(labels)
        if labels.ndim > self.y.ndim:
            labels = labels.argmax(axis=1)
        if (
            self._keeps_numbers
            and labels.dtype.kind in "iu"
            and 0 <= labels.min() <= labels.max() < len(self.classes)
        ):
            return labels.astype(np.int64, copy=False)  # this saves sorting a mask
        values, codes = _unique(labels)
        numbers = positions(self._class_names(values), self.classes)
        ignored = self.ignored
        if ignored is None and not self._source.is_scanned:
            ignored = IGNORED
        for value in values[(numbers < 0) & (values != ignored)].tolist():
            raise ValueError(f"the dataset gives the new label {value!r}; list all labels as 'classes'")
        if ignored is not None:
            numbers[values == ignored] = ignored
        return np.asarray(numbers[codes])

    @cached_property
    def _keeps_numbers(self) -> bool:
        """True if the name of each class is its number."""
        return self.classes == list(map(str, range(len(self.classes))))

    def _adopt_raw_labels(self, labels: Array | None, task: str | None) -> None:
        """Record the labels of batches that bypass preprocessing, and infer the task from them if `task` is
        None.

        Classes are not renumbered. Labels that fit no known task give the task "custom", which has no
        scores.
        """
        self.task = "custom"
        if labels is None:
            if task not in (None, "custom"):
                raise option_error("task", f"is {task}, which needs one field of numbers as 'target'")
            return
        if labels.shape[1:] == (1,):
            labels = labels[:, 0]
        self.y = labels
        if self.ignored is None:
            self.ignored = IGNORED
        values = np.unique(labels[(labels != self.ignored) & (labels != IGNORED)])
        is_binary = bool(np.isin(values, (0, 1)).all())
        are_classes = (
            len(values) and values[0] >= 0 and values[-1] < _MAX_RAW_CLASSES and not (values % 1).any()
        )
        if task:
            self.task = task
        elif labels.dtype.kind != "f":
            self.task = "classification" if are_classes else "custom"
        elif not is_binary:
            self.task = "regression"
        elif labels.ndim == 1:
            self.task = "classification"
        else:
            self.task = "multilabel"
        if self.task == "regression":
            self.y, self.strata = self._encode_regression(labels)
        elif self.task == "multilabel":
            self.y, self.strata = self._encode_multilabel(labels)
        elif self.task == "classification":
            if not are_classes:
                raise ValueError("with 'raw', the labels stay as they are, so classes have to count from 0")
            self.classes = self.classes or list(map(str, range(max(2, int(values[-1]) + 1))))
            counted = np.where((labels == self.ignored) | (labels == IGNORED), 0, labels)
            self.strata = counted.reshape(len(labels), -1).max(axis=1).astype(np.int32)

    def _check_unseen_classes(self, name: str, parts: Array, y: Array) -> None:
        """Add a warning if the validation or test split has classes that the training split lacks.

        `parts` and `y` have each sample's split number and class, and `name` names the data. Raise
        ValueError instead if the splits share no class, which suggests different spellings.
        """
        trained = np.unique(y[parts == 0])
        for at, part in enumerate(PARTS):
            present = np.unique(y[parts == at])
            unseen = np.setdiff1d(present, trained)
            if not len(trained) or not len(unseen):
                continue
            message = (
                f"the split {part!r} of {name} has the classes {some(self.classes[at] for at in unseen)}"
            )
            if len(unseen) == len(present) and len(trained) > 1 and not self._listed_classes:
                advice = "use the same names in both, or name only the data for training"
                if self._may_be_quantity:
                    advice = f"if they are a quantity, write 'task: regression'. Otherwise, {advice}"
                raise ValueError(
                    f"{message}, but the training set has only {some(self.classes[at] for at in trained)}; "
                    f"{advice}"
                )
            self._warn_of_classes(f"{message}, which the training set lacks")

    @property
    def _may_be_quantity(self) -> bool:
        """True if the classes are more than two numbers, which neither the user nor the data have listed."""
        labels = self._source.labels
        are_numbers = labels is not None and labels.dtype != object
        return are_numbers and len(self.classes) > 2 and not (self._listed_classes or self._source.classes)

    def _warn_of_classes(self, text: str) -> None:
        """Add a warning that tells which classes occur. Under `min_count`, only the site's owner gets it."""
        if floors().min_count > 1:
            warn_owner(text)
        else:
            self.warnings.append(text)

    def _drop_rare_unlisted_classes(self, labels: Array) -> None:
        """Mark the samples of classes that the run does not list, and that `min_count` hides, as unusable.

        A submitter cannot know these classes. If no frequent class is listed, the list is simply wrong, and
        nothing is dropped: the error that follows must not depend on whether a guessed name occurs.
        """
        rows = np.flatnonzero(self.usable & _has_label(labels) & (labels != self.ignored))
        values, codes = _unique(labels[rows])
        if self.task == "classification":
            names_by_value = [{name} for name in self._class_names(values)]
        elif self.task == "multilabel" and labels.dtype == object:
            self._separator = _list_separator(set(values))
            names_by_value = list(map(self._parse_label_list, values))
        else:
            return
        counts = Counter[str]()
        for names, count in zip(names_by_value, np.bincount(codes), strict=True):
            counts.update(dict.fromkeys(names, count))
        rare = {name for name, count in counts.items() if count < floors().min_count}
        unlisted = set(compress(counts, positions(list(counts), self.classes) < 0))
        dropped = rare & unlisted
        if dropped and counts.keys() - rare - unlisted:
            is_dropped = np.array([not dropped.isdisjoint(names) for names in names_by_value])
            self.usable[rows[is_dropped[codes]]] = False
            record_rare_rows()

    def _drop_unlabelled(self, is_unlabelled: Array) -> None:
        """Mark the samples in this mask as unusable, and add a warning. Raise ValueError if none remain."""
        self.usable &= ~is_unlabelled
        if not self.usable.any():
            raise ValueError(f"{self._where} has no labels; choose another 'target'")
        if is_unlabelled.any():
            self.warnings.append(
                f"{self._noun} with no label in {self._where} were dropped ({is_unlabelled.sum():,} in total)"
            )

    def _guess_task(self, labels: Array) -> str:
        """Guess "classification", "regression" or "multilabel" from the labels, and add a note
        if in doubt.
        """
        if labels.ndim > 1:
            if labels.ndim == 2 and np.isin(labels, (0, 1)).all():
                return "multilabel"
            if labels.ndim > 2 and labels.dtype.kind != "f":
                task = "classification"
            else:
                task = "regression"
            if task == "regression" and (labels.dtype.kind != "f" or np.isin(labels, (0, 1)).all()):
                if labels.dtype.kind == "f":
                    other = "multilabel"
                else:
                    other = "classification"
                self.notes.append(
                    f"the labels are whole numbers, and the task is assumed to be {task}. To change this, "
                    f"write 'task: {other}'"
                )
            return task
        if labels.dtype == object:
            names = set(labels)
            lists = [re.split(" ?[|;] ?", name) for name in names - set(self.classes)]
            if any(count > 1 for count in Counter(entry for entries in lists for entry in entries).values()):
                return "multilabel"
            if not self.classes and _are_lists(names):
                return "multilabel"
            listing = next((name for name in sorted(names) if {name} != set(name.split()) <= names), None)
            if listing:
                self.notes.append(
                    f"{listing!r} is read as one class; if it is a list, write 'task: multilabel'"
                )
            if len(names) > max(20, len(labels) / 2) and not self.classes:
                raise ValueError(
                    f"{self._where} has {len(names):,} values in {len(labels):,} {self._noun}, which "
                    "are too many classes; choose another 'target', or set 'task'. For the answers of a "
                    "language model, name the column of the prompts as 'text', and write 'task: text'"
                )
            return "classification"
        values = np.unique(labels).astype(float)
        if self.classes or not len(values):
            return "classification"
        if (values % 1).any():
            return "regression"
        are_consecutive = values[0] in (0, 1) and values[-1] - values[0] < len(values)
        are_few = (len(values) <= _FEW_CLASSES and values[-1] - values[0] <= _FEW_CLASSES) or are_consecutive
        are_classes = len(values) <= 2 or (are_few and 2 * len(values) <= len(labels))
        if are_classes:
            task = "classification"
            other = "regression"
        else:
            task = "regression"
            other = "classification"
        is_plain = are_classes and are_consecutive and values[0] == 0 and len(values) <= _FEW_CLASSES
        if 2 < len(values) <= len(labels) / 2 and not is_plain:
            self.notes.append(
                f"the labels are whole numbers, and the task is assumed to be {task}. To change this, write "
                f"'task: {other}'"
            )
        return task

    def _encode_classes(self, labels: Array) -> tuple[Array, Array]:
        """Encode labels as class numbers from 0, and record the class names.

        Return the encoded labels, and one class code per sample for stratified splitting.
        """
        if _is_one_hot(labels):
            labels = labels.argmax(axis=1)
        values, codes = _unique(labels)
        if labels.dtype.kind == "f" and (values % 1).any() and len(values) > 20:
            raise ValueError(
                f"{self._where} has {len(values):,} numbers, such as {values[values % 1 > 0][0]:g}, "
                "which are too many classes; write 'task: regression'"
            )
        is_class = values != self.ignored
        names = self._class_names(values[is_class])
        if self.ignored is not None:
            self.notes.append(
                f"the label {self.ignored} is not a class, and has no scores; see 'ignore_index'"
            )
            if not self.classes and 0 <= self.ignored < len(names):  # no class may get its number
                self.classes = [*names[: self.ignored], str(self.ignored), *names[self.ignored :]]
        numbers = np.full(len(values), self.ignored or 0)
        numbers[is_class] = self._class_numbers(names)
        y = numbers[codes]
        codes = np.where(is_class[codes], codes, 0)
        if "NA" in names and not self._listed_classes:
            self._warn_of_classes(
                f"{self._where} has the class 'NA'; if it marks a missing value, write 'missing: [NA]'"
            )
        if len(self.classes) == 1:
            self._warn_of_classes(
                f"{self._where} has only the class {names[0]!r}, so any model scores perfectly"
            )
        elif labels.dtype != object and not self._listed_classes and not np.array_equal(y, labels):
            if self._source.target or self._source.files:
                hint = ""
            else:
                hint = ". To keep them unchanged, set 'raw'"
            self.notes.append(f"the model gets the labels {some(names)} as 0 to {len(names) - 1}{hint}")
        return y, codes.reshape(len(codes), -1).max(axis=1)

    def _class_names(self, values: Array) -> list[str]:
        """Return the class name for each label value.

        A number is an index into the known class names if these are words. Any other value is its own
        name.
        """
        names = list(map(name_of, values))
        if (
            values.dtype != object
            and self.classes
            and not any(class_name[-1].isdigit() for class_name in self.classes)
        ):
            by_number = {str(at): class_name for at, class_name in enumerate(self.classes)}
            names = [by_number.get(name, name) for name in names]
        return names

    def _class_numbers(self, names: list[str]) -> Array:
        """Return the class number of each name.

        If no classes are known yet, `names` become the classes. Raise ValueError for an unknown name, and
        add a warning for a listed class that does not occur.
        """
        self.classes = self.classes or names
        message = f"{self._where} has {len(self.classes):,} classes"
        check_limit("categories", len(self.classes), message, "choose another 'target' or 'task'")
        numbers = positions(names, self.classes)
        if (numbers < 0).any():
            raise ValueError(
                f"{self._where} has {self._noun} of {names[numbers.argmin()]!r}, which is not in 'classes' "
                f"({some(self.classes)})"
            )
        lacking = [name for at, name in enumerate(self._listed_classes) if at not in numbers]
        if lacking and self._source.is_scanned:
            self._warn_of_classes(f"{self._where} has no {self._noun} of the classes {some(lacking)}")
        return numbers

    def _encode_regression(self, labels: Array) -> tuple[Array, Array]:
        """Return regression targets as float32, and each sample's decile (0 to 9) for stratified division."""
        try:
            y = labels.astype(np.float32)
        except ValueError as error:
            raise ValueError(
                f"a regression needs numbers in {self._where} ({error}); change 'task'"
            ) from None
        self.classes = []
        first = y.reshape(len(y), -1)[:, 0]
        return y, np.searchsorted(np.quantile(first, np.arange(1, 10) / 10), first)

    def _encode_multilabel(self, labels: Array) -> tuple[Array, Array]:
        """Encode multilabel targets as a float32 array of 0 and 1, and record the class names.

        Also return a number per sample for stratified division: its rarest label, or 1 for a non-empty
        mask.
        """
        if labels.ndim > 2 and labels.dtype != object:  # masks, with a channel for each label
            shape = labels.shape[1:] if self.counts is None else self.counts.shape
            channels = shape[0] if len(shape) > 2 else 1
            default_names = list(map(str, range(channels))) if channels > 1 else ["1"]
            self.classes = self.classes or default_names
            return labels.astype(np.float32), np.array(labels.reshape(len(labels), -1).any(axis=1), np.int32)
        if labels.ndim == 2 and np.isin(labels, (0, 1)).all():
            self.classes = self.classes or list(map(str, range(labels.shape[1])))
            y = labels.astype(np.float32)
        elif labels.dtype != object:
            raise ValueError(f"'task: multilabel' needs names, or columns of 0 and 1, in {self._where}")
        else:
            cells = set(labels) - {None}
            self._separator = _list_separator(cells)
            self._class_numbers(sorted(set().union(*map(self._parse_label_list, cells))))
            y = self._multi_hot(labels)
        return y, (y / (y.sum(axis=0) + 1)).argmax(axis=1)  # the rarest label of each sample

    def _parse_label_list(self, cell: str) -> set[str]:
        """Return the class names in a multilabel cell, such as `sea|sun` or `['sea', 'sun']`."""
        return {name.strip(" []'\"") for name in cell.split(self._separator)} - {""}

    def _multi_hot(self, labels: Array) -> Array:
        """Encode cells that list class names, such as `sea|sun`, as a matrix with a 0/1 column per class."""
        lists = {cell: self._parse_label_list(cell) for cell in set(labels) - {None}}
        names = sorted(set().union(*lists.values()))
        numbers = dict(zip(names, positions(names, self.classes), strict=True))
        y = np.zeros((len(labels), len(self.classes)), np.float32)
        for row, cell in zip(y, labels, strict=True):
            row[[numbers[name] for name in lists.get(cell, ())]] = 1
        return y


def _unique(labels: Array) -> tuple[Array, Array]:
    """Return the different labels in sorted order, and the position of each label among them."""
    if labels.dtype != object:
        values = np.unique(labels)
        return values, np.searchsorted(values, labels)
    names = labels.ravel().tolist()
    places = {name: at for at, name in enumerate(sorted(set(names)))}
    codes = np.fromiter(map(places.__getitem__, names), np.intp, len(names))
    return np.array(list(places), object), codes.reshape(labels.shape)


def _list_separator(cells: set[str]) -> str | None:
    """Return the character between the class names in multilabel cells, or None for spaces."""
    if all(map(_LIST.fullmatch, cells)):
        return ","
    return next((separator for separator in "|;," if any(separator in cell for cell in cells)), None)


def _has_negative(labels: Array) -> bool:
    """Return True if any label is negative, apart from the padding label -100."""
    return bool(((labels < 0) & (labels != IGNORED)).any())


def _are_lists(names: set[str]) -> bool:
    """Guess whether label strings list several classes, as `['sea', 'sun']` and `sea, sun` do.

    A comma alone is not enough: `car, used` is one class, unless its words also occur alone or in other
    positions.
    """
    if all(map(_LIST.fullmatch, names)):
        return True
    lists = [re.split(", ?", name) for name in names if "," in name]
    first = {entries[0] for entries in lists}
    later = {entry for entries in lists for entry in entries[1:]}
    return any(set(entries) <= names for entries in lists) or any(
        not entry.isdecimal() for entry in first & later
    )


def _is_one_hot(labels: Array) -> bool:
    """Return True if the labels are a matrix of 0 and 1 with exactly one 1 in each row."""
    return bool(labels.ndim == 2 and np.isin(labels, (0, 1)).all() and (labels.sum(axis=1) == 1).all())


def _are_soft(labels: Array) -> bool:
    """Return True if each row of the labels has shares that add up to 1, and not only 0 and 1."""
    is_matrix = labels.ndim == 2 and labels.dtype.kind == "f"
    return is_matrix and are_distributions(labels) and not _is_one_hot(labels)


def _has_label(labels: Array) -> Array:
    """Return a mask of the samples whose labels are complete: not None, empty, NaN or infinite."""
    if labels.dtype == object:
        is_present = labels.astype(bool)
    else:
        is_present = np.isfinite(labels)
    return np.asarray(is_present.reshape(len(labels), -1).all(axis=1))
