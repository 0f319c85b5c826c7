"""The splits of a run with `start_from`, in which a row that has trained does not test."""

from __future__ import annotations

import copy
from pathlib import Path

import numpy as np

from roleml.library.data.common.options import EARLIER_SPLITS, PARTS
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.divided_data import Data
from roleml.library.data.known_rows import UNKNOWN, KnownRows, KnownRowsFolder, row_keys
from roleml.library.floors import is_at_site
from roleml.shared.errors import option_error

_TRAIN, _VALIDATION, _TEST = range(len(PARTS))
KEPT_SPLITS = "the rows that the model of 'start_from' knows keep their split, so none that has trained tests"
_DIVIDED_GROUPS = (
    "the model of 'start_from' has trained on rows of each group, so its split overrules the 'group'. The "
    "test score may be too good; for a true one, train a new model"
)


def keep_earlier_splits(data: Data, earlier: str | KnownRowsFolder) -> Data:
    """Return data whose known rows keep their splits. `earlier` is a run's file, or a site's own record.

    A site's record gets the rows of the result.
    """
    if not isinstance(earlier, KnownRowsFolder) and is_at_site():  # a submitter must not choose the test rows
        raise option_error(EARLIER_SPLITS, "is for simulations, and a site divides its own data")
    keys = _keys_of(data)
    if keys is None:
        return data
    known = earlier.known if isinstance(earlier, KnownRowsFolder) else KnownRows.read(Path(earlier))
    drawn = _splits_of(data)
    of_rows = known.splits_of(keys)
    splits = _kept_splits(data, drawn, _lowest_in_groups(of_rows, data.source.groups))
    has_guessed_group = data.options.group is None and data.source.groups is not None
    divides_groups = has_guessed_group and (of_rows[splits == _TEST] == _TRAIN).any()
    if divides_groups:
        splits = _kept_splits(data, drawn, of_rows)
    note = _DIVIDED_GROUPS if divides_groups else KEPT_SPLITS
    kept = copy.copy(data) if np.array_equal(splits, drawn) else data._with_splits(splits, note)
    kept.has_unseen_test = not divides_groups and known.rules_out_training(keys, kept.parts.indices("test"))
    if isinstance(earlier, KnownRowsFolder):
        earlier.add(_record(keys, splits, is_complete=kept.has_unseen_test))
        earlier.has_unseen_test = kept.has_unseen_test
    return kept


def known_rows_of(data: Data, earlier_file: str | None, *, is_first: bool) -> KnownRows | None:
    """Return the rows that a model knows after a simulation, or None if they cannot be recognised.

    `earlier_file` has those that it knew before. `is_first` says that it knew none.
    """
    keys = _keys_of(data)
    if keys is None:
        return None
    if earlier_file is None:
        return _record(keys, _splits_of(data), is_complete=is_first)
    own = _record(keys, _splits_of(data), is_complete=data.has_unseen_test)
    return KnownRows.read(Path(earlier_file)).joined(own)


def _keys_of(data: Data) -> Array | None:
    """Return the `row_keys`. Series have none, since their cuts in time only move forward."""
    return None if data.options.window else row_keys(data.source)


def _splits_of(data: Data) -> Array:
    splits = np.full(len(data.source.parts), LEFT_OUT, np.int8)
    for number, part in enumerate(PARTS):
        splits[data.parts.indices(part)] = number
    return splits


def _record(keys: Array, splits: Array, *, is_complete: bool) -> KnownRows:
    is_used = splits != LEFT_OUT
    return KnownRows.of(keys[is_used], splits[is_used], is_complete=is_complete)


def _lowest_in_groups(splits: Array, groups: Array | None) -> Array:
    """Return for each row the lowest split number in its group, so that a new visit follows its patient."""
    if groups is None:
        return splits
    _, group = np.unique(groups, return_inverse=True)
    lowest = np.full(group.max() + 1, UNKNOWN, np.int8)
    np.minimum.at(lowest, group, splits)
    return np.asarray(lowest[group])


def _kept_splits(data: Data, drawn: Array, earlier: Array) -> Array:
    """Return each row's split number, given the one that a new run has `drawn`, and its `earlier` one.

    Those of a new run stay if they move no row towards the test set, or if no row would be left to test.
    """
    source = data.source
    is_drawn = (source.parts == _TRAIN) & (drawn != LEFT_OUT)
    if not (is_drawn & (drawn > earlier)).any():
        return drawn

    # A row whose split is no longer drawn trains, unless it may move to the validation set.
    drawn_splits = np.unique(drawn[is_drawn])
    kept = np.minimum(drawn, earlier)
    if source.times is None:  # else the earlier test rows are the past now
        kept = np.where(np.isin(earlier, drawn_splits), earlier, kept)
    kept[~np.isin(kept, drawn_splits)] = _TRAIN
    splits = np.where(is_drawn, kept, drawn)
    if _VALIDATION not in splits:
        splits[(drawn == _VALIDATION) & (splits == _TRAIN)] = _VALIDATION
    return splits if np.isin(drawn, splits).all() else drawn
