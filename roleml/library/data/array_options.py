"""The options `by` and `group` where they name no column: as an array, or as the key of an `.npz` file."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.common.options import PARTS, PER_SAMPLE, DataOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array, Piece
from roleml.library.data.common.sample_values import SampleValues, value_names
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import some
from roleml.library.data.in_python.npz_files import NpzPair
from roleml.library.data.in_python.streams import is_stream
from roleml.library.data.splits.holdout import group_keys
from roleml.library.data.tables.table_source import table_behind
from roleml.library.floors import floors
from roleml.shared.errors import option_error
from roleml.shared.paths import is_dir


def options_with_arrays(pieces: Sequence[Piece], options: DataOptions, *, is_folder: bool) -> list[str]:
    """Return those of `by` and `group` that no reader gets, since `apply_arrays` gives them their effect.

    Raises:
        ValueError: the user cannot know the order of the samples, or a run would choose a site's samples.
    """
    contents = [piece.content for piece in pieces if piece.part in (None, "train")]
    are_npz_files = bool(contents) and all(isinstance(each, NpzPair) for each in contents)
    has_hidden_order = is_folder or any(map(_hides_order, contents))
    names = []
    for option in PER_SAMPLE:
        value = getattr(options, option)
        is_array = isinstance(value, SampleValues)
        if not (is_array or (value and isinstance(value, str) and are_npz_files)):
            continue
        if is_array and has_hidden_order:
            raise option_error(
                option,
                "is an array, but the samples of a folder, a stream or a loader's subset have no known "
                "order; pass arrays, a table or a dataset with a length",
            )
        if floors().active and (is_array or (option == "by" and not pieces[0].client)):
            raise option_error(option, "would choose among a site's samples, and a site divides its own data")
        names.append(option)
    return names


def without_arrays(options: DataOptions, names: Sequence[str]) -> DataOptions:
    """Return the options for a reader, given those with arrays. An array needs all rows, not the latest."""
    unset: dict[str, Any] = dict.fromkeys([*names, "latest"] if names else [])
    return replace(options, **unset)


def _hides_order(content: object) -> bool:
    """Return True for a folder, a stream, and a loader whose sampler selects items in its own order."""
    if isinstance(content, Path):
        return is_dir(content)
    sampler = getattr(getattr(content, "batch_sampler", None), "sampler", None)
    return is_stream(content) or hasattr(sampler, "indices")


def apply_arrays(source: Source, pieces: Sequence[Piece], options: DataOptions, names: Sequence[str]) -> None:
    """Give each sample its client and its group, from the options that `options_with_arrays` has named.

    Raises:
        ValueError: a key is missing, or an array has the wrong length.
    """
    # Objects that come as a list of clients keep these, and a warning says that `by` has no effect.
    keeps_clients = bool(names) and table_behind(source) is None and any(source.owners)
    if "by" in names and not keeps_clients:
        _assign_clients(source, _names_for("by", options, source, pieces))
    if "group" in names and not (keeps_clients and options.holds_out_clients):
        source.groups = group_keys(_names_for("group", options, source, pieces))


def _assign_clients(source: Source, owners: Array) -> None:
    """Set the clients of the samples. Training samples without one are left out, with a warning."""
    source.owners = owners
    source.field_options.add("by")
    is_training = source.parts == 0
    lacks_client = is_training & ~owners.astype(bool)
    if np.array_equal(lacks_client, is_training):
        raise option_error("by", f"is empty in all {source.noun} for training; give them a client")
    if lacks_client.any():
        source.parts[lacks_client] = LEFT_OUT
        source.warnings.append(f"{source.noun} with no client were dropped ({lacks_client.sum():,} in total)")


def _names_for(option: str, options: DataOptions, source: Source, pieces: Sequence[Piece]) -> Array:
    """Return a name or None for each sample. The user's own validation and test samples need no values."""
    value = getattr(options, option)
    names = np.full(len(source.parts), None, object)
    is_training = source.parts <= 0
    if not isinstance(value, SampleValues):
        for number, part in enumerate(PARTS):
            contents = [piece.content for piece in pieces if (piece.part or "train") == part]
            found = (_names_in_npz(option, value, each, is_needed=part == "train") for each in contents)
            arrays = [each for each in found if each is not None]
            if arrays and len(arrays) == len(contents):
                names[source.parts == number] = np.concatenate(arrays)
    elif len(value.names) == len(names):
        names[:] = value.names
    elif len(value.names) == is_training.sum():
        names[is_training] = value.names
    else:
        raise option_error(
            option,
            f"must be the name of one column, or have one value for each of the {is_training.sum():,} "
            f"{source.noun}; it has {len(value.names):,} values",
        )
    return names


def _names_in_npz(option: str, key: str, pair: object, *, is_needed: bool) -> Array | None:
    """Return the names under a key for the samples of one split in a file, or None if it has none."""
    if not isinstance(pair, NpzPair):
        return None
    values = pair.values(key)
    if values is None:
        if is_needed:
            known = some(pair.others) or "nothing"
            raise option_error(option, f"is {key!r}, but {pair.file} has {known} besides its x and y")
        return None
    if values.shape[:1] != (len(pair[1]),):
        raise option_error(
            option,
            f"is {key!r}, which has the shape {values.shape} in {pair.file}; it needs one value for each "
            f"sample. For a file with several splits, write {key}_train, {key}_test and so on",
        )
    return value_names(option, values)
