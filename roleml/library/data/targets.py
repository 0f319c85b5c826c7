"""The task that labels define, and the labels as the numbers that a model gets."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Sequence

import numpy as np

from roleml.library.data.options import PARTS, ReadOptions, listed
from roleml.library.data.sources import LEFT_OUT, Array, Source, as_typed, name_of, some
from roleml.library.models.fields import IGNORED
from roleml.shared.errors import option_error
from roleml.shared.limits import check_limit

__all__ = ["Targets", "positions"]

#: YAML reads the names yes and no as true and false
_SAME = {"yes": "true", "no": "false", "on": "true", "off": "false"}
#: larger whole numbers in raw batches are not taken for classes
_MOST_CLASSES = 10_000
#: a list of names or whole numbers, as Python and JSON write it
_LIST = re.compile(r"""\[(['"].*['"]|\d+(, \d+)*)?\]""")


def positions(names: Sequence[str], known: Sequence[str]) -> Array:
    """Return the position of each name in `known`, or -1. `Cat` is `cat` and `01` is 1, unless both occur."""

    def plain(name: str) -> str:
        if re.fullmatch(r"\d+(\.0+)?", name):
            return str(int(name.partition(".")[0]))
        return _SAME.get(name.casefold(), as_typed(name).casefold())

    exact = {name: at for at, name in enumerate(known)}
    similar = {plain(name): at for at, name in enumerate(known)}
    return np.array([exact.get(name, similar.get(plain(name), -1)) for name in names], np.int64)


class Targets:
    """The labels of a source.

    Raises:
        ValueError: the labels do not fit the task or the classes.
    """

    def __init__(self, name: str, source: Source, options: ReadOptions) -> None:
        schema = options.schema or {}
        size = len(source.parts)
        if source.target:
            self._where = f"the column {some(map(repr, source.target))} of {name}"
        else:
            self._where = name
        self._noun = source.noun
        self._given = list(map(name_of, schema.get("classes") or listed(options.classes)))
        if len(set(self._given)) < len(self._given):
            raise option_error("classes", f"has {Counter(self._given).most_common(1)[0][0]!r} twice")
        self.classes = self._given or source.classes or []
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
        task = schema.get("task") or options.task or source.task
        if source.raw:
            self._take_raw(source.labels, task)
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
        self.task = task or self._guess(labels[self.usable & _present(labels)])
        if self.task != "multilabel" or labels.ndim > 1:  # else an empty cell is an empty list
            self._leave_out(self.usable & ~_present(labels))
        read = {"regression": self._numbers, "multilabel": self._several}.get(self.task, self._classes)
        if len(source.target) > 1 and self.task == "multilabel":
            self.classes = source.target
        elif len(source.target) > 1 and self.task == "classification" and _is_one_hot(labels[self.usable]):
            self.classes = self.classes or source.target
            labels = np.array(source.target, object)[labels.argmax(axis=1)]
        y, self.strata[self.usable] = read(labels[self.usable])
        self.y = np.zeros((size, *y.shape[1:]), y.dtype)
        self.y[self.usable] = y
        if self.task == "classification" and y.ndim == 1:
            counted = y != self.ignored
            self._compare_parts(name, source.parts[self.usable][counted], y[counted])

    def again(self, indices: Array, labels: Array) -> Array:
        """Return the labels that a dataset has just given for these samples, as the model gets them.

        Raises:
            ValueError: a label is not one of the classes.
        """
        assert self._source.labels is not None
        if np.array_equal(labels, self._source.labels[indices]):
            return np.asarray(self.y[indices])
        if labels.shape[1:] == (1,):
            labels = labels[:, 0]
        if self.task != "classification":
            if labels.dtype != object:
                return labels.astype(np.float32)
            return self._as_columns(labels)
        if labels.ndim > self.y.ndim:
            labels = labels.argmax(axis=1)
        values, codes = _unique(labels)
        numbers = positions(self._names(values), self.classes)
        for value in values[(numbers < 0) & (values != self.ignored)]:
            raise ValueError(f"the dataset gives the new label {value!r}; list all labels as 'classes'")
        if self.ignored is not None:
            numbers[values == self.ignored] = self.ignored
        return np.asarray(numbers[codes])

    def _take_raw(self, labels: Array | None, task: str | None) -> None:
        """Find the task of labels that stay as they are. `custom` has no scores."""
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
        are_classes = len(values) and values[0] >= 0 and values[-1] < _MOST_CLASSES and not (values % 1).any()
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
            self.y, self.strata = self._numbers(labels)
        elif self.task == "multilabel":
            self.y, self.strata = self._several(labels)
        elif self.task == "classification":
            if not are_classes:
                raise ValueError("with 'raw', the labels stay as they are, so classes have to count from 0")
            self.classes = self.classes or list(map(str, range(max(2, int(values[-1]) + 1))))
            counted = np.where((labels == self.ignored) | (labels == IGNORED), 0, labels)
            self.strata = counted.reshape(len(labels), -1).max(axis=1).astype(np.int32)

    def _compare_parts(self, name: str, parts: Array, y: Array) -> None:
        """Report the classes of a given test or validation part that no model can learn."""
        trained = np.unique(y[parts == 0])
        for at, part in enumerate(PARTS):
            own = np.unique(y[parts == at])
            new = np.setdiff1d(own, trained)
            if not len(trained) or not len(new):
                continue
            found = f"the part {part!r} of {name} has the classes {some(self.classes[at] for at in new)}"
            if len(new) == len(own) and len(trained) > 1 and not self._given:
                raise ValueError(
                    f"{found}, and the part 'train' only {some(self.classes[at] for at in trained)}; use the "
                    "same names in both, or name only the data for training"
                )
            self.warnings.append(f"{found}, which the part 'train' lacks")

    def _leave_out(self, lacking: Array) -> None:
        self.usable &= ~lacking
        if not self.usable.any():
            raise ValueError(f"{self._where} has no labels; choose another 'target'")
        if lacking.any():
            self.warnings.append(
                f"{lacking.sum():,} {self._noun} are left out: {self._where} has no label for them"
            )

    def _guess(self, labels: Array) -> str:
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
                    f"the labels are whole numbers, read for {task}; else write 'task: {other}'"
                )
            return task
        if labels.dtype == object:
            names = set(labels)
            lists = [re.split(" ?[|;] ?", name) for name in names - set(self.classes)]
            if any(count > 1 for count in Counter(each for own in lists for each in own).values()):
                return "multilabel"
            if not self.classes and _are_lists(names):
                return "multilabel"
            listing = next((name for name in sorted(names) if {name} != set(name.split()) <= names), None)
            if listing:
                self.notes.append(f"{listing!r} is one class; if it is a list, write 'task: multilabel'")
            if len(names) > max(20, len(labels) / 2) and not self.classes:
                raise ValueError(
                    f"{self._where} has {len(names):,} values in {len(labels):,} {self._noun}, which "
                    "are too many classes; choose another 'target', or set 'task'"
                )
            return "classification"
        values = np.unique(labels).astype(float)
        if self.classes or not len(values):
            return "classification"
        if (values % 1).any():
            return "regression"
        counting = values[0] in (0, 1) and values[-1] - values[0] < len(values)
        few = (len(values) <= 20 and values[-1] - values[0] <= 20) or counting
        classes = len(values) <= 2 or (few and 2 * len(values) <= len(labels))
        if classes:
            task = "classification"
            other = "regression"
        else:
            task = "regression"
            other = "classification"
        if 2 < len(values) <= len(labels) / 2 and not (classes and counting and values[0] == 0):
            self.notes.append(f"the labels are whole numbers, read for {task}; else write 'task: {other}'")
        return task

    def _classes(self, labels: Array) -> tuple[Array, Array]:
        if _is_one_hot(labels):
            labels = labels.argmax(axis=1)
        values, codes = _unique(labels)
        if labels.dtype.kind == "f" and (values % 1).any() and len(values) > 20:
            raise ValueError(
                f"{self._where} has {len(values):,} numbers, such as {values[values % 1 > 0][0]:g}, "
                "which are too many classes; write 'task: regression'"
            )
        counted = values != self.ignored
        names = self._names(values[counted])
        if self.ignored is not None:
            self.notes.append(
                f"the label {self.ignored} is not a class, and has no scores; see 'ignore_index'"
            )
            if not self.classes and 0 <= self.ignored < len(names):  # no class may get its number
                self.classes = [*names[: self.ignored], str(self.ignored), *names[self.ignored :]]
        numbers = np.full(len(values), self.ignored or 0)
        numbers[counted] = self._numbers_of(names)
        y = numbers[codes]
        codes = np.where(counted[codes], codes, 0)
        if "NA" in names and not self._given:
            self.warnings.append(
                f"{self._where} has the class 'NA'; if it marks a gap, write 'missing: [NA]'"
            )
        if len(self.classes) == 1:
            self.warnings.append(f"{self._where} has only the class {names[0]!r}, so every model is right")
        elif labels.dtype != object and not self._given and not np.array_equal(y, labels):
            if self._source.target or self._source.files:
                hint = ""
            else:
                hint = "; else set 'raw'"
            self.notes.append(f"the model gets the labels {some(names)} as 0 to {len(names) - 1}{hint}")
        return y, codes.reshape(len(codes), -1).max(axis=1)

    def _names(self, values: Array) -> list[str]:
        """Return the names of the classes that some labels stand for."""
        names = list(map(name_of, values))
        if values.dtype != object and self.classes and not any(each[-1].isdigit() for each in self.classes):
            by_number = {str(at): each for at, each in enumerate(self.classes)}
            names = [by_number.get(name, name) for name in names]
        return names

    def _numbers_of(self, names: list[str]) -> Array:
        self.classes = self.classes or names
        found_text = f"{self._where} has {len(self.classes):,} classes"
        check_limit("categories", len(self.classes), found_text, "choose another 'target' or 'task'")
        found = positions(names, self.classes)
        if (found < 0).any():
            raise ValueError(
                f"{self._where} has {self._noun} of {names[found.argmin()]!r}, which is not in 'classes' "
                f"({some(self.classes)})"
            )
        lacking = [name for at, name in enumerate(self._given) if at not in found]
        if lacking:
            self.warnings.append(f"{self._where} has no {self._noun} of the classes {some(lacking)}")
        return found

    def _numbers(self, labels: Array) -> tuple[Array, Array]:
        try:
            y = labels.astype(np.float32)
        except ValueError as error:
            raise ValueError(
                f"a regression needs numbers in {self._where} ({error}); change 'task'"
            ) from None
        self.classes = []
        first = y.reshape(len(y), -1)[:, 0]
        return y, np.searchsorted(np.quantile(first, np.arange(1, 10) / 10), first)

    def _several(self, labels: Array) -> tuple[Array, Array]:
        if labels.ndim > 2 and labels.dtype != object:  # masks, with a channel for each label
            channels = labels.shape[1] if labels.ndim > 3 else 1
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
            sign = next((sign for sign in "|;," if any(sign in cell for cell in cells)), None)
            self._sign = "," if all(map(_LIST.fullmatch, cells)) else sign
            self._numbers_of(sorted(set().union(*map(self._listed, cells))))
            y = self._as_columns(labels)
        return y, (y / (y.sum(axis=0) + 1)).argmax(axis=1)  # the rarest label of each sample

    def _listed(self, cell: str) -> set[str]:
        return {each.strip(" []'\"") for each in cell.split(self._sign)} - {""}

    def _as_columns(self, labels: Array) -> Array:
        """Return lists of names as a column of 0 and 1 for each class."""
        lists = {cell: self._listed(cell) for cell in set(labels) - {None}}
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


def _has_negative(labels: Array) -> bool:
    return bool(((labels < 0) & (labels != IGNORED)).any())


def _are_lists(names: set[str]) -> bool:
    """Tell whether names are lists, as `['sea', 'sun']` and `sea, sun` are. `car, used` is a class."""
    if all(map(_LIST.fullmatch, names)):
        return True
    lists = [re.split(", ?", name) for name in names if "," in name]
    first = {own[0] for own in lists}
    later = {each for own in lists for each in own[1:]}
    return any(set(own) <= names for own in lists) or any(not each.isdecimal() for each in first & later)


def _is_one_hot(labels: Array) -> bool:
    return bool(labels.ndim == 2 and np.isin(labels, (0, 1)).all() and (labels.sum(axis=1) == 1).all())


def _present(labels: Array) -> Array:
    if labels.dtype == object:
        found = labels.astype(bool)
    else:
        found = np.isfinite(labels)
    return np.asarray(found.reshape(len(labels), -1).all(axis=1))
