"""Detection of data leakage, which inflates the test score.

Each note names the option that helps.

A note names columns, and never quotes a cell, since the log of a site goes to others. Only the search for
copies reads all rows. The other checks use a sample, whose size does not grow with the table.
"""

from __future__ import annotations

import re
from collections.abc import Iterator

import numpy as np

from roleml.core.advisories import advisory
from roleml.library.data.common.options import DataOptions, listed
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of, some
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.splits.partition import generator_of
from roleml.library.data.splits.parts import Parts
from roleml.library.data.splits.sample_hashes import duplicate_fraction
from roleml.library.data.splits.targets import Targets
from roleml.library.data.tables.group_columns import (
    MAX_DIFFERENCE_RATIO,
    MIN_DISTINCT,
    MIN_DISTINCT_IF_NAMED,
    MIN_EXPECTED_DIFFERENCES,
    chance_to_differ,
    groups_in,
    is_constant_per_identifier,
    is_group_name,
    looks_like_quantity,
)
from roleml.library.data.tables.table_source import table_behind

#: the rows and the columns among which identifiers and dates are looked for
_SEARCHED_ROWS = 10_000
_SEARCHED_COLUMNS = 60
#: the size of the subsample in which all inputs are compared with the target: its cells, and its row limits
_COMPARED_CELLS = 1_000_000
_MIN_COMPARED_ROWS = 64
_MAX_COMPARED_ROWS = 2000
#: the rank correlation from which a column gives a number away
_CORRELATION = 0.999
_BIRTH = re.compile(r"birth|born|\bdob\b")


@advisory("the data for leaks")
def find_leaks(source: Source, targets: Targets, parts: Parts, options: DataOptions) -> list[str]:
    """Search for data leakage, and return a note with a remedy for each finding.

    Examples are duplicate samples, one patient in several splits, and a column that reveals the target.
    Datasets, loaders, and data without validation or test samples are not searched.
    """
    train = parts.indices("train")
    held_out = np.concatenate([parts.indices("validation"), parts.indices("test")])
    if not len(train) or not len(held_out) or source.may_change:
        return []
    notes: list[str] = []
    if source.labels is not None and targets.y.ndim <= 2:
        notes += _LeakSearch(source, targets, train, held_out, options).notes()
    share = duplicate_fraction(source, targets.y, train, held_out)
    if share:
        notes.append(
            f"{share:.0%} of the test and validation {source.noun} are copies of training {source.noun}, so "
            "the score is too optimistic; remove the copies, or name a column that they share as 'group'"
        )
    return notes


class _LeakSearch:
    """A search for leaking columns in a table, in the table that lists images, or in a 2-D array."""

    def __init__(
        self, source: Source, targets: Targets, train: Array, held_out: Array, options: DataOptions
    ) -> None:
        """Collect the columns to search for leakage.

        `train` and `held_out` are the indices of the training rows, and of the validation and test rows.
        """
        self._source = source
        self._options = options
        self._train = train
        self._held = held_out
        self._y = targets.y.reshape(len(targets.y), -1)
        self._are_classes = targets.task != "regression"
        self._rows = rows = table_behind(source)
        self._has_own_test = bool((source.parts == 2).any())
        if rows is not None:
            columns = rows.table.columns.items()
            self._kinds = {name: column.kind for name, column in columns if name not in source.target}
            self._inputs = [name for name in rows.inputs if self._kinds[name] not in ("text", "vector")]
        else:
            if source.noun == "samples":
                shape = source.take(train[:1]).shape
            else:
                shape = ()
            self._inputs = [f"f{at}" for at in range(shape[1] if len(shape) == 2 else 0)]
            self._kinds = dict.fromkeys(self._inputs, "number")

    def notes(self) -> Iterator[str]:
        """Yield a note for the user on each kind of leakage found in the columns.

        The kinds are an identifier shared between splits, dates that the splits ignore, and inputs that
        reveal the target.
        """
        all_rows = np.sort(np.concatenate([self._train, self._held]))
        groups = self._source.groups
        sample = _subsample_rows(all_rows)
        columns = self._candidate_columns(sample)
        if groups is None:
            identifier = self._find_shared_identifier(columns, sample)
        else:
            sample = _subsample_rows(self._independent_rows(all_rows, groups))
            identifier = self._find_shared_identifier(self._candidate_columns(sample), sample)
        if identifier and self._rows is not None:
            groups = groups_in(self._rows.table, [identifier])
            if self._has_own_test:
                remedy = "pass the data unsplit, and"
            else:
                remedy = "to keep them together,"
            note = (
                f"rows with the same {identifier!r} appear in more than one split, so the test score says "
                f"little about unseen ones; {remedy} write 'group: {identifier}'"
            )
            if identifier in self._inputs and not is_group_name(identifier):
                note += f", or 'ignore: [{identifier}]' if it is a code for the target"
            yield note
        dates = [name for name, values in columns.items() if self._is_timestamp_column(name, values)]
        if dates and not self._options.time_column and not self._has_own_test:
            name = dates[0]
            yield (
                f"the split ignores the dates in {name!r}, so the model trains on rows that are later than "
                f"its test rows; to test on the latest rows, write 'time_column: {name}'"
            )
        revealing = [
            name
            for name in self._columns_revealing_target(self._independent_rows(self._train, groups))
            if name != identifier
        ]
        if revealing:
            if self._rows:
                remedy = f"write 'ignore: [{some(revealing)}]'"
            else:
                remedy = "remove it"
            subject = "each of the columns" if len(revealing) > 1 else "the column"
            which = f"{subject} {some(map(repr, revealing), 3)}"
            yield (
                f"{which} alone predicts the target, which suggests a leak; if new rows will not have it, "
                f"{remedy}"
            )

    def _independent_rows(self, rows: Array, groups: Array | None) -> Array:
        """Keep one row index per group if the target is nearly constant within groups, and else all `rows`.

        Otherwise, any property of a group, such as a patient's age, would seem to reveal the target.
        """
        if groups is None:
            return rows
        _, first, group = np.unique(groups[rows], return_index=True, return_inverse=True)
        y = self._y[rows, 0]
        if np.mean(y != y[first][group]) <= MAX_DIFFERENCE_RATIO * chance_to_differ(y):
            return np.sort(rows[first])
        return rows

    def _candidate_columns(self, rows: Array) -> dict[str, Array]:
        """Return the columns that may be identifiers or dates, by name, as numbers for these rows.

        They are the first and last 30 columns, the dates, and those with a name such as `patient_id`.
        """
        if self._rows is None:  # the options that help need names
            return {}
        names = [name for name, kind in self._kinds.items() if kind != "vector"]
        marked = [name for name in names if self._kinds[name] == "date" or is_group_name(name)]
        chosen = dict.fromkeys(
            [*marked[:_SEARCHED_COLUMNS], *names[: _SEARCHED_COLUMNS // 2], *names[-_SEARCHED_COLUMNS // 2 :]]
        )
        texts = {name for name in chosen if self._kinds[name] == "text"}
        others = [name for name in chosen if name not in texts]
        values = dict(zip(others, self._numeric_columns(rows, others).T, strict=True))
        if self._source.noun == "texts":
            texts -= set(self._rows.inputs)
        for name in texts:
            keys = group_keys(self._rows.table.values(name, rows))
            values[name] = np.where(keys, keys, np.nan)
        return {name: values[name] for name in chosen if name in values}

    def _numeric_columns(self, rows: Array, names: list[str]) -> Array:
        """Return these rows of the columns `names` as a float matrix.

        Missing values are NaN, and categories are numbered.
        """
        if self._rows is None:
            return self._source.take(rows).astype(float)
        table = self._rows.table
        return np.asarray(
            table.rows[np.ix_(rows, np.array([table.columns[name].at for name in names], int))], float
        )

    def _find_shared_identifier(self, columns: dict[str, Array], rows: Array) -> str | None:
        """Return the column that most likely identifies entities, such as patients, with rows in several
        splits.

        `columns` has the candidates' values at the indices `rows`. Return None if no column qualifies.
        """
        options = self._options
        candidates = []
        is_held = np.isin(rows, self._held)
        y = self._y[rows, 0].astype(float)
        min_shared_rows = max(3, 0.05 * is_held.sum() * len(rows) / (len(self._train) + len(self._held)))
        clients = set(map(key_of, listed(options.by)))
        for name, values in columns.items():
            known = values[~np.isnan(values)]
            is_named = is_group_name(name)
            if self._kinds[name] == "date" or (known % 1).any():
                continue
            if is_named and self._kinds[name] == "number":
                is_named = not looks_like_quantity(name, values, y)
            count = len(np.unique(known))
            is_client = key_of(name) in clients
            min_count = MIN_DISTINCT_IF_NAMED if is_named or is_client else MIN_DISTINCT
            if count < min_count:
                continue
            if np.isin(values[is_held], values[~is_held]).sum() < min_shared_rows:
                continue
            is_number = self._kinds[name] == "number" and not is_named
            order = np.argsort(values, kind="stable")[: len(known)]
            same = np.diff(values[order]) == 0
            determines_target = is_constant_per_identifier(y[order], same, is_number)
            if is_client or options.group or options.time_column:  # the user expects such rows
                is_identifier = determines_target
            else:
                others = (column[order] for other, column in columns.items() if other != name)
                is_identifier = (
                    is_named
                    or determines_target
                    or sum(is_constant_per_identifier(column, same, True) for column in others) > 1
                )
            if is_identifier:
                candidates.append((determines_target, is_named, count, name))
        if candidates:
            return max(candidates)[-1]
        return None

    def _is_timestamp_column(self, name: str, values: Array) -> bool:
        """Return True if a column has more than two distinct dates, and is not named like a date of birth."""
        is_date = self._kinds[name] == "date" and not _BIRTH.search(key_of(name))
        return is_date and len(np.unique(values[~np.isnan(values)])) > 2

    def _columns_revealing_target(self, train_rows: Array) -> list[str]:
        """Return the input columns that each predict the target almost perfectly on their own.

        Return none for a single input or an autoencoder, where that is expected.
        """
        if len(self._inputs) < 2 or (self._rows is None and self._y.shape[1] == len(self._inputs)):
            return []
        size = min(max(_COMPARED_CELLS // len(self._inputs), _MIN_COMPARED_ROWS), _MAX_COMPARED_ROWS)
        is_ordered = np.array([self._kinds[name] != "category" for name in self._inputs])
        reveals = np.zeros(len(self._inputs), bool)
        shuffled = generator_of(0).permutation(train_rows)
        for target in self._y.T[:5]:
            if self._are_classes:
                rows = _class_balanced_rows(shuffled, target[shuffled], size)
            else:
                rows = shuffled[:size]
            x = self._numeric_columns(rows, self._inputs).T
            y = target[rows]
            order = np.argsort(x, axis=1)
            x = np.take_along_axis(x, order, axis=1)
            changes = np.diff(y[order], axis=1) != 0
            same = np.diff(x, axis=1) == 0
            both_missing = np.isnan(x[:, :-1])
            neither_missing = ~np.isnan(x[:, 1:])
            for pairs in (same, same | both_missing):
                reveals |= _target_rarely_changes(changes, pairs, y, 0)
            if self._are_classes:  # each class may have its own range
                for pairs in (neither_missing, neither_missing | both_missing):
                    reveals |= is_ordered & _target_rarely_changes(changes, pairs, y, len(np.unique(y)) - 1)
            else:
                reveals |= is_ordered & (np.abs(_rank_correlation(y, order, ~np.isnan(x))) >= _CORRELATION)
        return [name for name, is_revealing in zip(self._inputs, reveals, strict=True) if is_revealing]


def _subsample_rows(rows: Array) -> Array:
    """Return the first 5,000 row indices, and up to 5,000 of the others at random.

    The first ones are consecutive because related rows are often neighbours.
    """
    half = _SEARCHED_ROWS // 2
    return np.concatenate([rows[:half], np.sort(generator_of(0).permutation(rows[half:])[:half])])


def _class_balanced_rows(rows: Array, labels: Array, size: int) -> Array:
    """Return up to `size` rows, with equally many of each class that has enough. They keep their order."""
    order = np.argsort(labels, kind="stable")
    place_in_class = np.arange(len(rows)) - np.searchsorted(labels[order], labels[order])
    first = np.argsort(place_in_class, kind="stable")[:size]
    chosen = np.sort(order[first])
    return np.asarray(rows[chosen])


def _target_rarely_changes(changes: Array, compared: Array, y: Array, allowed_changes: int) -> Array:
    """Return, for each column, whether sorting by it makes the target `y` change far less often than by
    chance.

    Both masks have the shape `(columns, rows - 1)`, with an entry for each two neighbours in sorted order.
    `changes` marks where the target differs, and `compared` the neighbours that count. `allowed_changes`
    are free, such as the borders between classes.
    """
    by_chance = compared.sum(axis=1) * chance_to_differ(y) - allowed_changes
    if len(y) > 1:
        is_evident = (by_chance >= MIN_EXPECTED_DIFFERENCES) & (compared.mean(axis=1) >= 0.5)
    else:
        is_evident = False
    return np.asarray(
        is_evident & ((changes & compared).sum(axis=1) - allowed_changes <= MAX_DIFFERENCE_RATIO * by_chance)
    )


def _rank_correlation(y: Array, order: Array, present: Array) -> Array:
    """Return Spearman's correlation of each column with `y`, or 0 for a column with too few values.

    `order[c]` is the argsort of column `c`, and `present[c]` marks its non-missing values in that order.
    """
    ordered = np.sort(y)
    ranks = np.searchsorted(ordered, y) + np.searchsorted(ordered, y, "right")
    count = np.maximum(present.sum(axis=1, keepdims=True), 1)
    target_ranks, column_ranks = (
        (values - (values * present).sum(axis=1, keepdims=True) / count) * present
        for values in (ranks[order], np.arange(len(y)))
    )
    correlation = (target_ranks * column_ranks).sum(axis=1) / np.maximum(
        np.sqrt((target_ranks * target_ranks).sum(axis=1) * (column_ranks * column_ranks).sum(axis=1)), 1
    )
    return np.asarray(correlation * (count[:, 0] >= max(MIN_DISTINCT, len(y) / 2)))
