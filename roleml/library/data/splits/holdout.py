"""Validation and test splits of whole groups (option `group`), or of the latest samples (`time_column`)."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import numpy as np

from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.common.sample_values import SampleValues
from roleml.library.data.common.source import Source
from roleml.library.data.splits.partition import SPLIT_ALONE
from roleml.shared.errors import option_error

NO_GROUP = 0


def group_keys(names: Iterable[str | None]) -> Array:
    """Hash each name to a positive integer, and an empty name or None to 0.

    Sorting by these keys gives a random order that is the same on every machine.
    """
    names = list(names)
    keys = {
        name: int.from_bytes(hashlib.sha256(name.encode(errors="replace")).digest()[:7], "big") + 1
        for name in set(names)
        if name
    }
    return np.array([keys[name] if name else NO_GROUP for name in names], np.int64)


def drop_samples_without_group_or_time(source: Source, options: DataOptions) -> None:
    """Exclude the training samples that have no value in the column named by `group` or `time_column`.

    This changes `source` in place, and adds a warning. If `group` names the clients, they become the
    groups. Raise ValueError if the data have no columns, or if no training sample has a value.
    """
    if source.groups is None and options.holds_out_clients and any(source.owners):
        source.groups = group_keys(source.owners)
    for option, keys in (("group", source.groups), ("time_column", source.times)):
        name = getattr(options, option)
        if name is None:
            continue
        if keys is None:
            array = "an array with each sample's group, or " if option == "group" else ""
            raise option_error(
                option,
                f"is {name!r}, but the {source.noun} have no columns; pass {array}a table, which may name "
                "image files, or pass your own splits as 'test' and 'validation'",
            )
        is_empty = keys == NO_GROUP if option == "group" else np.isnan(keys)
        lacking = is_empty & (source.parts == 0)
        if lacking.any() and np.array_equal(lacking, source.parts == 0):
            raise option_error(
                option,
                f"is {name!r}, which is empty in all {source.noun} for training; choose another column",
            )
        if lacking.any():
            source.parts[lacking] = LEFT_OUT
            what = option if isinstance(name, SampleValues) else repr(name)
            source.warnings.append(f"{source.noun} with no {what} were dropped ({lacking.sum():,} in total)")


def hold_out(
    parts: Array, owner: Array, labels: Array, options: DataOptions, groups: Array | None, times: Array | None
) -> None:
    """Move whole groups, or the latest samples, from training to the validation and test splits.

    Each array has one entry per sample. `parts` has its split (0 training, 1 validation, 2 test), and is
    changed in place. `owner` has its client's number, and `labels` its class, or 0 without classes. A
    split that the data already define gets no further samples.

    Raises:
        ValueError: there are too few groups or times, or the parts that the data define contradict them.
    """
    option = "time_column" if groups is None else "group"
    subject = f"{option!r} is {getattr(options, option)!r}"
    lacking = [part for part in ("test", "validation") if PARTS.index(part) not in parts]
    fractions = {PARTS.index(part): options.share(part) for part in lacking if options.share(part)}
    if not fractions and not (parts > 0).any():
        raise ValueError(f"{subject}, but all samples are for training; remove it, or add 'test: 0.2'")
    is_predefined = parts > 0
    train = np.flatnonzero(parts == 0)
    keys = times if groups is None else groups
    assert keys is not None
    values, first, group_index, sizes = np.unique(
        keys[train], return_index=True, return_inverse=True, return_counts=True
    )
    if len(values) <= len(fractions):
        if len(values) == 2:
            advice = "add 'validation: 0'"
        else:
            advice = "pass your own test set as 'test'"
        raise ValueError(
            f"{subject}, which has too few different values: {len(values)} for {len(fractions) + 1} splits; "
            f"choose another column, or {advice}"
        )
    if times is None:
        rarity = np.argsort(np.argsort(np.bincount(labels[train]), kind="stable"))
        rarest = _minimum_per_group(rarity[labels[train]], group_index)
        parts[train] = _assign_groups_stratified(
            sizes, _stratification_buckets(owner[train][first], rarest), fractions
        )[group_index]
    else:
        order = np.argsort(-_minimum_per_group(times[train], group_index), kind="stable")
        parts[train] = _assign_groups_in_order(sizes[order], fractions)[np.argsort(order)][group_index]
    if groups is not None:
        _refuse_groups_in_two_splits(subject, parts, groups)
    if times is not None:
        _refuse_overlap_in_time(
            f"'time_column' is {options.time_column!r}", parts, is_predefined, owner, times
        )


def _minimum_per_group(values: Array, group_index: Array) -> Array:
    """Return the smallest value in each group. `group_index[i]` is the group of `values[i]`, from 0."""
    minima = np.full(group_index.max() + 1, values.max())
    np.minimum.at(minima, group_index, values)
    return minima


def _stratification_buckets(*keys: Array) -> Array:
    """Combine integer arrays, such as each group's client and class, into one bucket number per group.

    Each further array subdivides the buckets. Subdivisions with fewer than 10 groups stay together.
    """
    bucket = np.zeros(len(keys[0]), np.int64)
    for key in keys:
        finer = bucket * (key.max() + 3) + key + 2  # a key may be -1
        _, place, counts = np.unique(finer, return_inverse=True, return_counts=True)
        bucket = np.where(counts[place] < SPLIT_ALONE, finer - key - 2, finer)
    return bucket


def _assign_groups_stratified(sizes: Array, bucket: Array, fractions: dict[int, float]) -> Array:
    """Return a split number for each group, so that each split gets its fraction of each bucket's samples.

    `sizes` and `bucket` have each group's sample count and stratum. `fractions` is like `{2: 0.2, 1: 0.1}`
    for test (2) and validation (1). The rest is for training (0). Each split gets at least one group.
    """
    order = np.argsort(bucket, kind="stable")
    ends = np.cumsum(sizes[order])
    _, first, place = np.unique(bucket[order], return_index=True, return_inverse=True)
    begins = (ends - sizes[order])[first]
    totals = np.add.reduceat(sizes[order], first)
    middles = (ends - sizes[order] / 2 - begins[place]) / totals[place]
    splits = np.array([*fractions, 0])[np.searchsorted(np.cumsum(list(fractions.values())), middles)]
    splits = splits[np.argsort(order)]
    for part in (0, *fractions):
        if part not in splits:
            others = np.flatnonzero(splits == np.bincount(splits).argmax())
            splits[others[sizes[others].argmin()]] = part
    return np.asarray(splits)


def _assign_groups_in_order(sizes: Array, fractions: dict[int, float]) -> Array:
    """Return a split number for each group: the first groups are held out, and the last ones train (0).

    `sizes` has each group's sample count. `fractions` is like `{2: 0.2, 1: 0.1}` for test (2) and
    validation (1). Each split gets at least one group.
    """
    middles = (np.cumsum(sizes) - sizes / 2) / sizes.sum()
    splits = np.zeros(len(sizes), np.int8)
    begin = 0
    for at, (part, share) in enumerate(zip(fractions, np.cumsum(list(fractions.values())), strict=True)):
        end = min(max(int(np.searchsorted(middles, share)), begin + 1), len(sizes) - len(fractions) + at)
        splits[begin:end] = part
        begin = end
    return splits


def _refuse_groups_in_two_splits(message_prefix: str, parts: Array, groups: Array) -> None:
    """Raise ValueError if a group, such as a patient, has samples in two splits.

    `parts` and `groups` have the split number and the group key of each sample.
    """
    for first, second in ((0, 2), (0, 1), (1, 2)):
        both = np.intersect1d(groups[parts == first], groups[parts == second])
        count = np.count_nonzero(both != NO_GROUP)
        if count:
            raise ValueError(
                f"{message_prefix}, but the data define their own splits, and {count:,} of its values are "
                f"in both {PARTS[first]!r} and {PARTS[second]!r}; pass the data unsplit, or remove 'group'"
            )


def _refuse_overlap_in_time(
    message_prefix: str, parts: Array, is_predefined: Array, owner: Array, times: Array
) -> None:
    """Raise ValueError if a user-defined validation or test sample predates its client's last training
    sample.

    The arrays have, for each sample: its split number, whether the user held it out, its client, and its
    time.
    """
    latest = np.full(owner.max() + 2, -np.inf)
    np.maximum.at(latest, owner[parts == 0], times[parts == 0])
    latest[-1] = latest.max()  # for the samples of no client
    for part in np.unique(parts[is_predefined & (times < latest[owner])]):
        raise ValueError(
            f"{message_prefix}, but the data define the split {PARTS[part]!r}, which has samples from "
            "before the end of the training set; pass the data unsplit, or remove 'time_column'"
        )
