"""The choice of the reader for a path or an object."""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.array_options import apply_arrays, options_with_arrays, without_arrays
from roleml.library.data.common.empty_clients import find_empty_clients
from roleml.library.data.common.guesses import LATER_WINDOWS
from roleml.library.data.common.held_out_clients import error_for_names, error_for_tuple
from roleml.library.data.common.options import DataOptions
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.datasets import ScanRules
from roleml.library.data.in_python.keras_data import (
    KerasSamples,
    warnings_for_single_pass,
)
from roleml.library.data.in_python.object_reader import image_column, is_itemised, read_objects
from roleml.library.data.in_python.streams import (
    UnreadStreamsError,
    explain_missing_worker,
    is_stream,
    with_stored_streams,
)
from roleml.library.data.pieces import (
    SPLITS_BY_TUPLE_LENGTH,
    UNUSED_IMAGES,
    Found,
    find_pieces,
    is_empty_list,
)
from roleml.library.data.readers import READERS, reader_of
from roleml.library.data.series.cutting import cut_windows
from roleml.library.data.splits.holdout import drop_samples_without_group_or_time
from roleml.library.data.splits.overlapping_windows import order_overlapping_windows
from roleml.library.data.splits.site_rules import refuse_column_rule
from roleml.library.data.tables.formats import as_cell, columns_of, is_frame
from roleml.library.data.tables.reader import read_tables
from roleml.library.floors import floors
from roleml.shared.errors import option_error
from roleml.shared.paths import is_dir

_TWO_TABLES = "for (train, test), write {'train': train, 'test': test}, and for two clients a list"


@explain_missing_worker()
def open_source(
    source: Any,
    options: DataOptions,
    *,
    guesses: Collection[str] = (),
    trains_on_held_out: bool = False,
    for_prediction: bool = False,
    loads_as_released: bool = False,
    restarts_each_pass: bool = False,
    in_steps: bool = False,
    stops_at_streams: bool = False,
    stops_if_slow: bool = False,
    has_slow_stream: bool = False,
    stream_lengths: Sequence[int] = (),
    stopped: UnreadStreamsError | None = None,
    findings: Callable[[], dict[Any, Any]] = dict,
) -> Source:
    """Load a path or object with the reader that fits it, and return all samples, not yet split or divided.

    If the options `validation` and `test` name further data, their samples are included. Their files are
    taken out of the training data, unless a continued run of an earlier release `trains_on_held_out`.
    For `loads_as_released` and `restarts_each_pass`, see `compat.py`, and for `findings`, see `ScanRules`.
    A training `in_steps` does not look for the end of a stream. For `stops_at_streams`, `stops_if_slow` and
    `stream_lengths`, see `with_stored_streams`.
    A reading that has `stopped` does not call the user's functions again. If it `has_slow_stream`, the
    streams keep the items that it has taken. For `for_prediction`, see `cut_windows`.
    For `guesses`, see `guesses.py`.

    Raises:
        FileNotFoundError: a path does not exist.
        ValueError: the data cannot be read, or are ambiguous.
    """
    found = find_pieces(source, options, trains_on_held_out=trains_on_held_out, stopped=stopped)
    with_arrays = options_with_arrays(found.pieces, options, is_folder=found.is_folder)
    reading = without_arrays(options, with_arrays)
    pieces = found.pieces
    if loads_as_released:
        rules = ScanRules(findings, counts_targets=False)
        reading = replace(reading, loader_workers=0)
    else:
        rules = ScanRules(findings, restarts_each_pass=restarts_each_pass)
        pieces = with_stored_streams(
            pieces,
            reading,
            findings,
            found.warnings,
            may_store_whole=not (in_steps or restarts_each_pass),
            stops_at_streams=stops_at_streams,
            stops_if_slow=stops_if_slow,
            lengths=stream_lengths,
            beginnings=getattr(stopped, "beginnings", {}) if has_slow_stream else None,
        )
    pieces, reading = _readable_pieces(pieces, reading, found.warnings)
    samples = _read_pieces(pieces, reading, found, rules, guesses)
    apply_arrays(samples, pieces, options, with_arrays)
    drop_samples_without_group_or_time(samples, options)
    if options.window:
        samples = cut_windows(samples, options, for_prediction=for_prediction)
    if LATER_WINDOWS in guesses:
        order_overlapping_windows(samples)
    _record_clients(samples, found, pieces, options)
    return samples


def _readable_pieces(
    pieces: list[Piece], options: DataOptions, warnings: list[str]
) -> tuple[list[Piece], DataOptions]:
    """Return the pieces and the options for a reader. A table and its labels `(x, y)` become one table.

    Raises:
        ValueError: the data are a stream of Hugging Face, or labels do not fit their table.
    """
    warnings += warnings_for_single_pass(pieces, options)
    if any(hasattr(each.content, "column_names") and is_stream(each.content) for each in pieces):
        raise ValueError(
            "the data are an IterableDataset, and a stream cannot be divided among clients; load them "
            "without streaming=True, or pass datasets.Dataset.from_list(list(stream.take(10_000))), or train "
            "on a list with a stream for each client"
        )
    pieces = _without_empty_lists(pieces, options)
    first = pieces[0].content
    if not (isinstance(first, tuple) and is_frame(first[0])):
        return pieces, options
    target = _target_names(*first)
    joined = [each._replace(content=_add_label_columns(target, *each.content)) for each in pieces]
    return joined, replace(options, target=target)


def _read_pieces(
    pieces: Sequence[Piece], options: DataOptions, found: Found, rules: ScanRules, guesses: Collection[str]
) -> Source:
    """Call the reader that fits the pieces.

    Raises:
        ValueError: the pieces need different readers, or their reader cannot honour an option or a rule.
    """
    kinds = {_reader_name(piece.content, options) for piece in pieces}
    if len(kinds) > 1:
        raise ValueError(f"the data are a mix of {' and '.join(sorted(kinds))}; use one kind")
    (kind,) = kinds
    if kind != "tables":
        for each in pieces:
            refuse_column_rule(each.content)
        if options.skips_bad_lines:
            raise option_error(
                "bad_lines", f"is for tables, and the data are {kind}; write 'bad_lines: error'"
            )
    if options.raw and kind != "arrays":
        raise option_error("raw", f"is for datasets, loaders and arrays, and the data are {kind}; remove it")
    if rules.counts_targets:  # else a run of an earlier release continues, which has scanned all labels
        rules = replace(rules, needs_classes=_needs_classes(pieces, options))
    readers: dict[str, Callable[..., Source]] = {
        "tables": partial(read_tables, guesses=guesses),
        "arrays": partial(read_objects, rules=rules, batch_size=_keras_batch_size(found.pieces)),
        **{reader.name: reader.read for reader in READERS},
    }
    if kind == "image folders":
        from roleml.library.data.image_files.image_folders import read_folders  # needs Pillow

        readers[kind] = partial(read_folders, held_out=found.held_out)
    samples = readers[kind](pieces, options)
    has_work_for_workers = samples.noun == "images" or samples.reads_on_demand or samples.may_change
    if options.loader_workers and not has_work_for_workers:
        raise option_error(
            "loader_workers", "is for images, and for datasets and loaders with a length; remove it"
        )
    return samples


def _keras_batch_size(pieces: Sequence[Piece]) -> int | None:
    """Return the size of the batches for training, if they come from Keras."""
    for_training = next((each.content for each in pieces if each.part in (None, "train")), None)
    return for_training.batch_size if isinstance(for_training, KerasSamples) else None


def _record_clients(samples: Source, found: Found, pieces: Sequence[Piece], options: DataOptions) -> None:
    """Add to `samples` what the form of the user's data tells: warnings, empty clients, and their order."""
    samples.warnings += [each for each in found.warnings if each != UNUSED_IMAGES or not samples.files]
    samples.held_out_error = _held_out_error(samples, found, pieces, options)
    samples.empty_clients = find_empty_clients(found.source, found.pieces, samples.owners)
    # the clients of a reader are sorted by name, as real sites are
    if isinstance(found.source, list | tuple) and not options.by and options.reader is None:
        samples.clients = list(dict.fromkeys(each.client for each in found.pieces if each.client))


def _held_out_error(samples: Source, found: Found, pieces: Sequence[Piece], options: DataOptions) -> str:
    """Return why no model may train on data that seem to include their test set, or ""."""
    if found.is_tuple_of_splits:
        return error_for_tuple(SPLITS_BY_TUPLE_LENGTH[len(found.source)])
    pairs = (each.content for each in found.pieces if isinstance(each.content, tuple))
    if any(is_frame(pair[0]) and _may_be_two_parts(*pair) for pair in pairs):
        return (
            f"the data are two tables with the same columns; {_TWO_TABLES}. For inputs and targets, rename "
            "the columns of the targets"
        )
    if options.by in ("file", "folder"):  # the user has said that these are clients
        return ""
    return samples.held_out_error or error_for_names(found.listed_paths or pieces)


def divides_by_labels(options: DataOptions) -> bool:
    """Return True if the samples are divided among the clients by their labels."""
    return bool(set(options.ways) - {"by", "sizes"})


def _needs_classes(pieces: Sequence[Piece], options: DataOptions) -> bool:
    """Return True if a guess, the division into parts and clients, or a site's rule needs all labels."""
    given_parts = {piece.part for piece in pieces}
    holds_out = any(options.share(part) for part in ("validation", "test") if part not in given_parts)
    knows_classes = options.classes and options.task in (None, "classification")
    return not knows_classes or holds_out or divides_by_labels(options) or floors().min_count > 1


def _without_empty_lists(pieces: list[Piece], options: DataOptions) -> list[Piece]:
    """Leave out the clients whose data are `[]`, which only the reader of arrays takes for no samples."""
    kept = [each for each in pieces if not (each.client and is_empty_list(each.content))]
    if not kept or len(kept) == len(pieces):
        return pieces
    first = kept[0].content
    is_table_with_labels = isinstance(first, tuple) and is_frame(first[0])
    return kept if is_table_with_labels or _reader_name(first, options) != "arrays" else pieces


def _reader_name(content: Any, options: DataOptions) -> str:
    """Return the name of the reader for a path or object: a row of `READERS`, or a general reader."""
    reader = reader_of(content)
    if reader is not None:
        return reader.name
    if is_itemised(content, options):
        return "arrays"
    if isinstance(content, Path):
        return "image folders" if is_dir(content) else "tables"
    is_list_of_rows = isinstance(content, list) and content and isinstance(content[0], Mapping)
    if is_list_of_rows or (is_frame(content) and not image_column(content)):
        return "tables"
    return "arrays"


def _target_columns(y: Any) -> dict[str, Any]:
    """Return the labels `y`, a table, Series, array or list, as columns by name.

    The default name is "target".
    """
    if is_frame(y):
        return {str(name): np.asarray(y[name]) for name in columns_of(y)}
    name = str(getattr(y, "name", None) or "target")
    if isinstance(y, list):
        return {name: y}
    return {name: np.asarray(y)}


def _target_names(x: Any, y: Any) -> list[str]:
    """Return the column names under which the labels `y` are added to the table `x`.

    A name gets the suffix " (y)" if `x` has a column of that name with other values.
    """
    columns = {str(name): name for name in columns_of(x)}
    names = []
    for name, labels in _target_columns(y).items():
        if name in columns and list(map(as_cell, x[columns[name]])) != list(map(as_cell, labels)):
            name = f"{name} (y)"
        names.append(name)
    return names


def _may_be_two_parts(x: Any, y: Any) -> bool:
    """Return True if the labels `y` are another table with the columns of the table `x`."""
    return y is not x and is_frame(y) and list(columns_of(x)) == list(columns_of(y))


def _add_label_columns(names: list[str], x: Any, y: Any) -> Any:
    """Return the table `x` with the labels `y` added as the columns `names`.

    Rows are matched by position.
    """
    if len(x) != len(y):
        text = f"there are {len(x)} samples x, but {len(y)} labels y"
        if is_frame(y) and y.shape[1:] == x.shape[1:]:
            text += f"; {_TWO_TABLES}"
        raise ValueError(text)
    labels = dict(zip(names, _target_columns(y).values(), strict=True))
    if hasattr(x, "assign"):  # this keeps the types of pandas
        return x.rename(columns=str).assign(**{name: list(values) for name, values in labels.items()})
    return {name: x[name] for name in columns_of(x)} | labels
