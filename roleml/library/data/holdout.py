"""The parts that the options `group` and `time_column` ask for: whole groups, or the latest samples."""

from __future__ import annotations

import hashlib
from collections.abc import Iterable

import numpy as np

from roleml.library.data.options import PARTS, DataOptions
from roleml.library.data.partition import SPLIT_ALONE
from roleml.library.data.sources import LEFT_OUT, Array, Source
from roleml.shared.errors import option_error

__all__ = ["NO_GROUP", "check_keys", "group_keys", "hold_out"]

NO_GROUP = 0


def group_keys(names: Iterable[str | None]) -> Array:
    """Return a hash of each name, or `NO_GROUP`. So the order of groups is random, and equal everywhere."""
    names = list(names)
    keys = {
        name: int.from_bytes(hashlib.sha256(name.encode(errors="replace")).digest()[:7], "big") + 1
        for name in set(names)
        if name
    }
    return np.array([keys[name] if name else NO_GROUP for name in names], np.int64)


def check_keys(source: Source, options: DataOptions) -> None:
    """Leave out the samples that have no group or no time. Raises ValueError if the source has none."""
    if source.groups is None and options.holds_out_clients and any(source.owners):
        source.groups = group_keys(source.owners)
    for option, keys in (("group", source.groups), ("time_column", source.times)):
        name = getattr(options, option)
        if name is None:
            continue
        if keys is None:
            raise option_error(
                option,
                f"is {name!r}, but the {source.noun} have no columns; pass a table, which may "
                "name image files, or pass your own parts as 'test' and 'validation'",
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
            source.warnings.append(f"{lacking.sum():,} {source.noun} are left out, as they have no {name!r}")


def hold_out(
    parts: Array, owner: Array, labels: Array, options: DataOptions, groups: Array | None, times: Array | None
) -> None:
    """Move samples for training to the parts that the data lack. `labels` are classes, or all 0.

    Raises:
        ValueError: there are too few groups or times, or the parts that the data define contradict them.
    """
    option = "time_column" if groups is None else "group"
    subject = f"{option!r} is {getattr(options, option)!r}"
    lacking = [part for part in ("test", "validation") if PARTS.index(part) not in parts]
    shares = {PARTS.index(part): options.share(part) for part in lacking if options.share(part)}
    if not shares and not (parts > 0).any():
        raise ValueError(f"{subject}, but all samples are for training; remove it, or add 'test: 0.2'")
    given = parts > 0
    train = np.flatnonzero(parts == 0)
    keys = times if groups is None else groups
    assert keys is not None
    values, first, unit, sizes = np.unique(
        keys[train], return_index=True, return_inverse=True, return_counts=True
    )
    if len(values) <= len(shares):
        if len(values) == 2:
            advice = "add 'validation: 0'"
        else:
            advice = "pass your own part as 'test'"
        raise ValueError(
            f"{subject}, which has too few different values: {len(values)} for {len(shares) + 1} parts; "
            f"choose another column, or {advice}"
        )
    if times is None:
        rarity = np.argsort(np.argsort(np.bincount(labels[train]), kind="stable"))
        rarest = _least(rarity[labels[train]], unit)
        parts[train] = _at_random(sizes, _buckets(owner[train][first], rarest), shares)[unit]
    else:
        order = np.argsort(-_least(times[train], unit), kind="stable")
        parts[train] = _in_order(sizes[order], shares)[np.argsort(order)][unit]
    if groups is not None:
        _refuse_shared(subject, parts, groups)
    if times is not None:
        _refuse_earlier(f"'time_column' is {options.time_column!r}", parts, given, owner, times)


def _least(values: Array, unit: Array) -> Array:
    """Return the least value of each unit."""
    least = np.full(unit.max() + 1, values.max())
    np.minimum.at(least, unit, values)
    return least


def _buckets(*keys: Array) -> Array:
    """Return a number that is equal for groups with the same keys. A key of few groups is not told apart."""
    bucket = np.zeros(len(keys[0]), np.int64)
    for key in keys:
        finer = bucket * (key.max() + 3) + key + 2  # a key may be -1
        _, place, counts = np.unique(finer, return_inverse=True, return_counts=True)
        bucket = np.where(counts[place] < SPLIT_ALONE, finer - key - 2, finer)
    return bucket


def _at_random(sizes: Array, bucket: Array, shares: dict[int, float]) -> Array:
    """Return the part of each group, so that the parts have their shares of the samples of each bucket."""
    order = np.argsort(bucket, kind="stable")
    ends = np.cumsum(sizes[order])
    _, first, place = np.unique(bucket[order], return_index=True, return_inverse=True)
    begins = (ends - sizes[order])[first]
    totals = np.add.reduceat(sizes[order], first)
    middles = (ends - sizes[order] / 2 - begins[place]) / totals[place]
    found = np.array([*shares, 0])[np.searchsorted(np.cumsum(list(shares.values())), middles)]
    found = found[np.argsort(order)]
    for part in (0, *shares):
        if part not in found:
            others = np.flatnonzero(found == np.bincount(found).argmax())
            found[others[sizes[others].argmin()]] = part
    return np.asarray(found)


def _in_order(sizes: Array, shares: dict[int, float]) -> Array:
    """Return the part of each unit: the first ones are for testing, and the last ones for training."""
    middles = (np.cumsum(sizes) - sizes / 2) / sizes.sum()
    found = np.zeros(len(sizes), np.int8)
    begin = 0
    for at, (part, share) in enumerate(zip(shares, np.cumsum(list(shares.values())), strict=True)):
        end = min(max(int(np.searchsorted(middles, share)), begin + 1), len(sizes) - len(shares) + at)
        found[begin:end] = part
        begin = end
    return found


def _refuse_shared(subject: str, parts: Array, groups: Array) -> None:
    for first, second in ((0, 2), (0, 1), (1, 2)):
        both = np.intersect1d(groups[parts == first], groups[parts == second])
        count = np.count_nonzero(both != NO_GROUP)
        if count:
            raise ValueError(
                f"{subject}, but the data define their own parts, and {count:,} of its values are in both "
                f"{PARTS[first]!r} and {PARTS[second]!r}; pass the data as one part, or remove 'group'"
            )


def _refuse_earlier(subject: str, parts: Array, given: Array, owner: Array, times: Array) -> None:
    """Raise ValueError if a part that the data define begins before the end of its client's training part."""
    latest = np.full(owner.max() + 2, -np.inf)
    np.maximum.at(latest, owner[parts == 0], times[parts == 0])
    latest[-1] = latest.max()  # for the samples of no client
    for part in np.unique(parts[given & (times < latest[owner])]):
        raise ValueError(
            f"{subject}, but the data define the part {PARTS[part]!r}, which has samples from before the end "
            "of the training part; pass the data as one part, or remove 'time_column'"
        )
