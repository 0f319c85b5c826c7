"""Notes on data whose test score is probably too good, each with the option that helps.

A note names columns, and never quotes a cell, since the log of a device goes to others. Only the search for
copies reads all rows. The other checks use a sample, whose size does not grow with the table.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import numpy as np

from roleml.library.data.holdout import group_keys
from roleml.library.data.options import DataOptions, listed
from roleml.library.data.partition import generator_of
from roleml.library.data.parts import Parts
from roleml.library.data.sample_hashes import copied_share
from roleml.library.data.sources import Array, Source, key_of, some
from roleml.library.data.tables.group_columns import groups_in, names_entity
from roleml.library.data.tables.source import TableSource
from roleml.library.data.targets import Targets

__all__ = ["leaks"]

#: the rows and the columns among which identifiers, counters and dates are looked for
_ROWS = 10_000
_COLUMNS = 60
#: the size of the subsample in which all inputs are compared with the target: its cells, and its row limits
_CELLS = 1_000_000
_LEAST_ROWS = 64
_MOST_ROWS = 2000
#: the distinct values that an identifier needs if its name suggests one, such as `patient_id`
_NAMED_VALUES = 10
#: the distinct values that an identifier with any other name needs
_OTHER_VALUES = 20
#: A column determines another if its equal rows differ there at most this often, relative to random rows.
_LEFT = 0.05
#: the differences that chance must predict before their absence counts as evidence
_BY_CHANCE = 15
#: the rank correlation from which a column gives a number away
_CORRELATION = 0.999
_BIRTH = re.compile(r"birth|born|\bdob\b")


def leaks(source: Source, targets: Targets, parts: Parts, options: DataOptions) -> list[str]:
    """Return the notes on some data. Data without a test or validation part have none."""
    train = parts.indices("train")
    held = np.concatenate([parts.indices("validation"), parts.indices("test")])
    if not len(train) or not len(held) or source.datasets is not None:
        return []
    notes: list[str] = []
    if source.labels is not None and targets.y.ndim <= 2:
        notes += _Search(source, targets, train, held, options).notes()
    share = copied_share(source, targets.y, train, held)
    if share:
        notes.append(
            f"{share:.0%} of the {source.noun} for testing and validation are copies of training "
            f"{source.noun}, so the score is too good; remove the copies, or name a column that they share "
            "as 'group'"
        )
    return notes


class _Search:
    """The columns of a table, of the table that names images, or of an array with a row for each sample."""

    def __init__(
        self, source: Source, targets: Targets, train: Array, held: Array, options: DataOptions
    ) -> None:
        self._source = source
        self._options = options
        self._train = train
        self._held = held
        self._y = targets.y.reshape(len(targets.y), -1)
        self._are_classes = targets.task != "regression"
        self._rows = rows = source if isinstance(source, TableSource) else source.listing
        self._has_own_test = bool((source.parts == 2).any())
        if rows is not None:
            columns = rows.table.columns.items()
            self._kinds = {name: each.kind for name, each in columns if name not in source.target}
            self._inputs = [name for name in rows.inputs if self._kinds[name] not in ("text", "vector")]
        else:
            if source.noun == "samples":
                shape = source.take(train[:1]).shape
            else:
                shape = ()
            self._inputs = [f"f{at}" for at in range(shape[1] if len(shape) == 2 else 0)]
            self._kinds = dict.fromkeys(self._inputs, "number")

    def notes(self) -> Iterator[str]:
        every = np.sort(np.concatenate([self._train, self._held]))
        groups = self._source.groups
        sample = _sample(every)
        columns = self._suspects(sample)
        if groups is None:
            identifier = self._identifier(columns, sample)
        else:
            sample = _sample(self._independent(every, groups))
            identifier = self._identifier(self._suspects(sample), sample)
        if identifier:
            groups = groups_in(self._rows.table, [identifier])
            if self._has_own_test:
                remedy = "pass the data as one part, and"
            else:
                remedy = "to keep them together,"
            note = (
                f"rows with the same {identifier!r} are in several parts, so the test score says little "
                f"about new ones; {remedy} write 'group: {identifier}'"
            )
            if identifier in self._inputs and not names_entity(identifier):
                note += f", or 'ignore: [{identifier}]' if it is a code for the target"
            yield note
        time = key_of(self._options.time_column)
        inputs = set(self._inputs)
        counters = [
            name
            for name, values in columns.items()
            if name in inputs
            and self._kinds[name] == "number"
            and key_of(name) != time
            and self._counts(values)
        ]
        if counters:
            name = counters[0]
            yield (
                f"the column {name!r} counts the rows, so the model can learn their order; write 'ignore: "
                f"[{some(counters)}]', or 'time_column: {name}' if it is a time"
            )
        dates = [name for name, values in columns.items() if self._is_time(name, values)]
        if dates and not self._options.time_column and not self._has_own_test:
            name = dates[0]
            yield (
                f"the parts ignore the order of the dates in {name!r}, so the model learns from the future; "
                f"to test on the latest rows, write 'time_column: {name}'"
            )
        told = {identifier, *counters}
        telling = [name for name in self._telling(self._independent(self._train, groups)) if name not in told]
        if telling:
            if self._rows:
                remedy = f"write 'ignore: [{some(telling)}]'"
            else:
                remedy = "remove it"
            subject = "each of the columns" if len(telling) > 1 else "the column"
            which = f"{subject} {some(map(repr, telling), 3)}"
            yield f"{which} alone gives the target away; if new rows will not have it, {remedy}"

    def _independent(self, rows: Array, groups: Array | None) -> Array:
        """Return one row of each group if groups decide the target. Each of their properties would, too."""
        if groups is None:
            return rows
        _, first, group = np.unique(groups[rows], return_index=True, return_inverse=True)
        y = self._y[rows, 0]
        if np.mean(y != y[first][group]) <= _LEFT * _chance_to_differ(y):
            return np.sort(rows[first])
        return rows

    def _suspects(self, sample: Array) -> dict[str, Array]:
        """Return the first and the last columns, the dates, and the identifiers by name, as numbers."""
        if self._rows is None:  # the options that help need names
            return {}
        names = [name for name, kind in self._kinds.items() if kind != "vector"]
        marked = [name for name in names if self._kinds[name] == "date" or names_entity(name)]
        chosen = dict.fromkeys([*marked[:_COLUMNS], *names[: _COLUMNS // 2], *names[-_COLUMNS // 2 :]])
        texts = {name for name in chosen if self._kinds[name] == "text"}
        others = [name for name in chosen if name not in texts]
        found = dict(zip(others, self._numbers(sample, others).T, strict=True))
        if self._source.noun == "texts":
            texts -= set(self._rows.inputs)
        for name in texts:
            keys = group_keys(self._rows.table.values(name, sample))
            found[name] = np.where(keys, keys, np.nan)
        return {name: found[name] for name in chosen if name in found}

    def _numbers(self, rows: Array, names: list[str]) -> Array:
        """Return some columns, with NaN for missing values. Categories are numbered."""
        if self._rows is None:
            return self._source.take(rows).astype(float)
        table = self._rows.table
        return np.asarray(
            table.rows[np.ix_(rows, np.array([table.columns[name].at for name in names], int))], float
        )

    def _identifier(self, columns: dict[str, Array], sample: Array) -> str | None:
        """Return the column that most likely names things with rows in several parts, such as patients."""
        options = self._options
        found = []
        is_held = np.isin(sample, self._held)
        y = self._y[sample, 0].astype(float)
        least = max(3, 0.05 * is_held.sum() * len(sample) / (len(self._train) + len(self._held)))
        clients = set(map(key_of, listed(options.by)))
        for name, values in columns.items():
            known = values[~np.isnan(values)]
            is_named = names_entity(name)
            if self._kinds[name] == "date" or (known % 1).any():
                continue
            count = len(np.unique(known))
            is_client = key_of(name) in clients
            min_count = _NAMED_VALUES if is_named or is_client else _OTHER_VALUES
            if count < min_count:
                continue
            if np.isin(values[is_held], values[~is_held]).sum() < least:
                continue
            is_number = self._kinds[name] == "number" and not is_named
            order = np.argsort(values, kind="stable")[: len(known)]
            same = np.diff(values[order]) == 0
            decides = _is_property(y[order], same, is_number)
            if is_client or options.group or options.time_column:  # the user expects such rows
                is_identifier = decides
            else:
                others = (each[order] for other, each in columns.items() if other != name)
                is_identifier = (
                    is_named or decides or sum(_is_property(each, same, True) for each in others) > 1
                )
            if is_identifier:
                found.append((decides, is_named, count, name))
        if found:
            return max(found)[-1]
        return None

    def _counts(self, values: Array) -> bool:
        """Tell whether a column numbers the rows: in their order, also anew in each file, or shuffled."""
        if len(values) < _OTHER_VALUES or np.isnan(values).any() or (values % 1).any():
            return False
        steps = np.diff(values[: _ROWS // 2])
        if np.mean(steps == 1) > 0.5 and np.count_nonzero(steps < 1) < len(self._rows.table.sizes):
            return True
        return len(np.unique(values)) == len(values) and np.ptp(values) < 2 * len(self._source.parts)

    def _is_time(self, name: str, values: Array) -> bool:
        is_date = self._kinds[name] == "date" and not _BIRTH.search(key_of(name))
        return is_date and len(np.unique(values[~np.isnan(values)])) > 2

    def _telling(self, train: Array) -> list[str]:
        """Return the inputs that decide a target. An only input is expected to, as are an autoencoder's."""
        if len(self._inputs) < 2 or (self._rows is None and self._y.shape[1] == len(self._inputs)):
            return []
        size = min(max(_CELLS // len(self._inputs), _LEAST_ROWS), _MOST_ROWS)
        is_ordered = np.array([self._kinds[name] != "category" for name in self._inputs])
        found = np.zeros(len(self._inputs), bool)
        shuffled = generator_of(0).permutation(train)
        for target in self._y.T[:5]:
            if self._are_classes:
                rows = _of_each(shuffled, target[shuffled], size)
            else:
                rows = shuffled[:size]
            x = self._numbers(rows, self._inputs).T
            y = target[rows]
            order = np.argsort(x, axis=1)
            x = np.take_along_axis(x, order, axis=1)
            changes = np.diff(y[order], axis=1) != 0
            same = np.diff(x, axis=1) == 0
            both_missing = np.isnan(x[:, :-1])
            neither_missing = ~np.isnan(x[:, 1:])
            for pairs in (same, same | both_missing):
                found |= _are_few(changes, pairs, y, 0)
            if self._are_classes:  # each class may have its own range
                for pairs in (neither_missing, neither_missing | both_missing):
                    found |= is_ordered & _are_few(changes, pairs, y, len(np.unique(y)) - 1)
            else:
                found |= is_ordered & (np.abs(_rank_correlation(y, order, ~np.isnan(x))) >= _CORRELATION)
        return [name for name, each in zip(self._inputs, found, strict=True) if each]


def _sample(rows: Array) -> Array:
    """Return the first rows, since related ones are often neighbours, and as many at random."""
    half = _ROWS // 2
    return np.concatenate([rows[:half], np.sort(generator_of(0).permutation(rows[half:])[:half])])


def _of_each(rows: Array, labels: Array, size: int) -> Array:
    """Return up to `size` rows, with equally many of each class that has enough. They keep their order."""
    order = np.argsort(labels, kind="stable")
    place_in_class = np.arange(len(rows)) - np.searchsorted(labels[order], labels[order])
    return np.asarray(rows[np.sort(order[np.argsort(place_in_class, kind="stable")[:size]])])


def _chance_to_differ(values: Array) -> float:
    return float(1 - np.square(np.unique(values, return_counts=True)[1] / len(values)).sum())


def _are_few(changes: Array, pairs: Array, y: Array, needed: int) -> Array:
    """Tell for each column whether the target hardly changes within these pairs of neighbouring rows."""
    by_chance = pairs.sum(axis=1) * _chance_to_differ(y) - needed
    if len(y) > 1:
        is_evident = (by_chance >= _BY_CHANCE) & (pairs.mean(axis=1) >= 0.5)
    else:
        is_evident = False
    return np.asarray(is_evident & ((changes & pairs).sum(axis=1) - needed <= _LEFT * by_chance))


def _is_property(values: Array, same: Array, is_number: bool) -> bool:
    """Tell whether values are equal for the `same` identifier. Those that follow its number are formulas."""
    values = np.nan_to_num(values, nan=np.finfo(np.float32).min)
    steps = np.diff(values)
    chance = _chance_to_differ(values)
    if same.sum() * chance < _BY_CHANCE or np.count_nonzero(steps[same]) > _LEFT * same.sum() * chance:
        return False
    turns = np.count_nonzero(np.diff(np.sign(steps[~same & (steps != 0)])))
    return not is_number or bool(turns > 0.25 * chance * np.count_nonzero(~same))


def _rank_correlation(y: Array, order: Array, present: Array) -> Array:
    """Return Spearman's correlation of each column with `y`, or 0 if it has few values. `order` sorts it."""
    ordered = np.sort(y)
    ranks = np.searchsorted(ordered, y) + np.searchsorted(ordered, y, "right")
    count = np.maximum(present.sum(axis=1, keepdims=True), 1)
    a, b = (
        (each - (each * present).sum(axis=1, keepdims=True) / count) * present
        for each in (ranks[order], np.arange(len(y)))
    )
    found = (a * b).sum(axis=1) / np.maximum(np.sqrt((a * a).sum(axis=1) * (b * b).sum(axis=1)), 1)
    return np.asarray(found * (count[:, 0] >= max(_OTHER_VALUES, len(y) / 2)))
