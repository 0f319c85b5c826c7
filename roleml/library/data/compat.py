"""The guesses about data that version 5c1518a made, for the runs that it has begun.

That version stored no decisions. This module finds them again where later versions guess differently:

- A month such as `2021-03` was a word, and not a date.
- The index of a table of pandas was an input, unless it looked like an identifier.
- A loader that selects or collates its samples was read once, and its samples were divided in that order.

That version and a1609ed9 also divided samples by labels that do not tell them apart, which is refused today.
Up to 8cd27e4, a client's file stayed a client if `test` or `validation` named it too.
That version also ignored a loader's workers, kept all targets, and read each stream once, to its end.
A run of 2fab5f2 `restarts_each_pass`: it stores no training stream whole, keeps no workers, and does not seed
a dataset's own generators.
"""

from __future__ import annotations

import hashlib
import logging
import math
import re
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from roleml.core.actor import rng_state
from roleml.core.logs import warn_once
from roleml.library.data.common.decisions import LOADS_AS_RELEASED, RESTARTS_EACH_PASS, decisions_as_text
from roleml.library.data.common.held_out_clients import held_out_paths
from roleml.library.data.common.options import STORED_DECISIONS
from roleml.library.data.common.reader_tools import Array, Piece, blocks
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import key_of
from roleml.library.data.common.workers import Job
from roleml.library.data.data import Data, read_configured
from roleml.library.data.divided_data import training_error
from roleml.library.data.in_python.item_sources import ItemSource
from roleml.library.data.in_python.streams import UnreadStreamsError
from roleml.library.data.splits.divisions import error_of_division
from roleml.library.data.splits.parts import Parts
from roleml.library.data.tables.column_guesses import is_pandas_index
from roleml.library.data.tables.table_source import TableSource
from roleml.library.models.arrays import as_array
from roleml.library.models.fields import IGNORED
from roleml.shared.named import with_objects

logger = logging.getLogger("roleml.data")

#: the names of the columns that were left out if their values differed
_IDENTIFIER = re.compile(r"(?i:(.*[ _])?id|index|unnamed:? \d+|__index_level_\d+__)|.*[a-z]I[dD]")
#: the number of rows in which the values of an identifier were compared
_COMPARED_ROWS = 1000
#: Without a seed from the program, torch draws one of 64 bits.
_LARGEST_USUAL_SEED = 2**32


def decisions_of_first_guesses(
    reading: Mapping[str, Any], *, passes_before: int | None, divides: bool = True
) -> dict[str, Any]:
    """Reconstruct how release 5c1518a read and split some data, so that a run begun by it can continue.

    Return `{"schema": ...}` if it chose other columns or column types, `{"parts": ...}` if it assigned the
    samples to other splits or clients, and `{}` if nothing differs from the current version.

    Args:
        reading: the `source` of the data, and the options to read them.
        passes_before: the number of passes over a loader that 5c1518a made before the one that it used.
            None if an actor read the loader, so that the state of the random generators is unknown.
        divides: False if only the schema is needed.

    Raises:
        ValueError: the decisions cannot be found again. The text gives the reason.
    """
    data = read_configured(reading)
    is_read_by_caller = isinstance(with_objects(reading["source"]), Data)
    if isinstance(data.source, TableSource):
        if not is_read_by_caller:
            return _old_table_schema(reading, data)
        month_types = _old_month_column_types(data)
        if month_types:
            raise ValueError(
                f"an earlier version did not read months as dates; add types={month_types} to your call of "
                "'read' to continue it"
            )
    if not isinstance(data.source, ItemSource) or not divides:
        return {}
    if data.source.raw:
        raise ValueError("this version passes the batches on as they are, and an earlier one converted them")
    try:
        order = _old_sample_order(data, None if is_read_by_caller else passes_before)
    except ValueError:
        if data.holds_out_samples:
            raise
        warn_once(
            logger,
            "an earlier version drew the samples of a loader once, and that draw is unknown, so the clients "
            "may train on other samples than before. The samples for validation and testing stay the same",
        )
        return {}
    if np.array_equal(order, np.arange(len(data.source.parts))):
        return {}
    return {"parts": _parts_in_order(data, order).to_dict()}


def decisions_of_held_out_files(reading: Mapping[str, Any], checksum: str | None) -> dict[str, Any]:
    """Return `trains_on_held_out` for a run that began with its held-out files among the clients, or `{}`.

    `checksum` is that of the run's samples, or None if its release stored none.
    """
    if not held_out_paths([Piece(reading.get(part), part=part) for part in ("validation", "test")]):
        return {}
    today = None
    with suppress(ValueError):  # the other files may be too few for the run's clients
        today = read_configured(reading)
    if today is not None and today.checksum == checksum:
        return {}
    decisions = {"trains_on_held_out": True}
    try:
        earlier = read_configured({**reading, STORED_DECISIONS: decisions_as_text(decisions)})
    except ValueError:  # so the files are not the reason
        return {}
    has_same_files = today is not None and len(today.source.parts) == len(earlier.source.parts)
    if has_same_files or checksum not in (None, earlier.checksum):
        return {}
    warn_once(
        logger,
        "this run began with the files of 'test' or 'validation' among its training data, and continues so. "
        "Its scores are too optimistic; a new run excludes these files from training",
    )
    return decisions


def decisions_of_refused_training(reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `parts` that let a run continue despite a `training_error`, or `{}`."""
    try:
        data = read_configured(reading)
    except ValueError:  # the caller reads the data again, and reports it
        return {}
    return {"parts": data.parts.to_dict()} if training_error(data) else {}


def decisions_of_loading(reading: Mapping[str, Any], stored: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the decision for a run that began with another way to load its datasets, or `{}`.

    `stored` are the run's decisions about its data, or None if its release stored none.
    """
    if stored is not None and LOADS_AS_RELEASED in stored:
        return {} if RESTARTS_EACH_PASS in stored else {RESTARTS_EACH_PASS: True}
    if reading.get("loader_workers"):
        return {}
    try:
        data = read_configured(reading, stops_at_streams=True)  # a stream may have only one reading
    except UnreadStreamsError:
        return {LOADS_AS_RELEASED: True}
    except ValueError:  # the caller reads the data again, and reports it
        return {}
    return {LOADS_AS_RELEASED: True} if LOADS_AS_RELEASED in data.decisions else {}


def decisions_of_plain_texts(reading: Mapping[str, Any], stored: Mapping[str, Any] | None) -> dict[str, Any]:
    """Return the `schema` of a run that began when answers were ignored and messages were plain texts.

    Return `{}` for any other run. `stored` is as in `decisions_of_loading`.
    """
    if stored is not None and stored["schema"].get("conversations"):
        return {}
    try:
        schema = read_configured(reading, stops_at_streams=True).schema
    except UnreadStreamsError, ValueError:  # the caller reads the data again
        return {}
    if not schema.conversations:
        return {}
    warn_once(
        logger,
        "this run continues as it began, so it learns no answers and applies no chat template; for that, "
        "begin a new run",
    )
    if stored is not None:
        return {"schema": stored["schema"]}
    schema = replace(schema, conversations=False)
    classes = read_configured({**reading, "schema": schema.to_dict()}).targets.classes
    return {"schema": replace(schema, classes=classes).to_dict()}


def released_test_checksum(data: Data) -> str:
    """Return the `test_checksum` of 8cd27e4 for labels that are not in memory. This reads up to 1,000."""
    rows = data.indices("test")
    jobs = [Job(index, "data") for index in blocks(rows[:: max(1, len(rows) // 500)], 1)]
    digest = hashlib.sha256(str(len(rows)).encode())
    for label in data.source.workers(rows, data.options).map(partial(_flat_label, data.source), jobs):
        padding = max(0, math.prod(data.targets.shape) - len(label))
        digest.update(np.pad(label.astype(float), (0, padding), constant_values=IGNORED).tobytes())
    digest.update(rows.astype(np.int64).tobytes())
    return digest.hexdigest()[:16]


def _flat_label(source: Source, index: Array) -> Array:
    """Read the label of one item, as its dataset gives it."""
    return source.read_labels(index, as_array).ravel()


def decisions_of_refused_division(reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return the `parts` of a run that began with a division by labels which a new run would be refused.

    `reading` has the `source` of the data, and the options to read them. Return `{}` for any other division.
    """
    if reading.get("alpha") is None and reading.get("classes_per_client") is None:
        return {}
    data = read_configured(reading)
    error = error_of_division(data.targets, data.options)
    if error is None:
        return {}
    option, _ = error
    warn_once(
        logger,
        f"{option!r} cannot tell these samples apart by their labels, so the clients differ at most in "
        "size. The run continues with the clients that it began with",
    )
    return {"parts": data._parts_for(data.options).to_dict()}


def _old_table_schema(read_arguments: Mapping[str, Any], data: Data) -> dict[str, Any]:
    """Return `{"schema": ...}` with the columns and types that release 5c1518a guessed for a table.

    `data` is the table as it is read today with `read_arguments`. Return `{}` if both versions agree, or
    if the arguments already contain a schema.
    """
    if read_arguments.get("schema"):
        return {}
    old_arguments = dict(read_arguments)
    month_types = _old_month_column_types(data)
    if month_types:
        old_arguments["types"] = {**month_types, **(read_arguments.get("types") or {})}
    index_columns = _index_columns_used_as_inputs(read_configured(old_arguments))
    if index_columns:
        old_arguments["columns"] = _input_columns_with(read_configured(old_arguments), index_columns)
    if not month_types and not index_columns:
        return {}
    return {"schema": read_configured(old_arguments).schema.to_dict()}


def _old_month_column_types(data: Data) -> dict[str, str]:
    """Return the type that release 5c1518a gave to each input column of months, such as `2021-03`.

    The type is "category", or "text" for many distinct values. Columns typed by the user are skipped.
    """
    assert isinstance(data.source, TableSource)
    table = data.source.table
    typed_by_user = set(map(key_of, data.options.types or ()))
    types = {}
    for name in data.source.inputs:
        if table.columns[name].has_months and key_of(name) not in typed_by_user:
            values = table.values(name)
            months = values[~np.isnan(values)]
            distinct_count = len(np.unique(months))
            has_many = distinct_count > min(1000, max(20, len(months) / 2))
            are_all_different = distinct_count == len(months) > 7
            if has_many or are_all_different:
                types[name] = "text"
            else:
                types[name] = "category"
    return types


def _index_columns_used_as_inputs(data: Data) -> list[str]:
    """Return the pandas index columns that release 5c1518a fed to the model, and that are left out today."""
    source = data.source
    assert isinstance(source, TableSource)
    if data.options.columns or source.noun != "rows":
        return []
    used = {*source.inputs, *source.target, *source.structure}
    return [
        name
        for name, column in source.table.columns.items()
        if name not in used
        and column.kind in ("number", "category")
        and is_pandas_index(source.table, name)
        and not _was_identifier(source, name)
    ]


def _was_identifier(source: TableSource, name: str) -> bool:
    """Return True if release 5c1518a dropped the column `name` as a row identifier.

    It did so for a name such as `id` whose first 1,000 values are distinct and have no fractions.
    """
    if not _IDENTIFIER.fullmatch(name):
        return False
    rows = min(_COMPARED_ROWS, source.table.sizes[0] or _COMPARED_ROWS)
    values = source.table.values(name, slice(rows)).tolist()
    has_fractions = any(isinstance(value, float) and value % 1 != 0 for value in values)
    return len(set(values)) == len(values) and not has_fractions


def _input_columns_with(data: Data, extra_columns: list[str]) -> list[str]:
    """Return the names of a table's input columns and `extra_columns`, in the order of the table."""
    assert isinstance(data.source, TableSource)
    chosen = {*data.source.inputs, *extra_columns}
    return [name for name in data.source.table.columns if name in chosen]


def _old_sample_order(data: Data, passes_before: int | None) -> Array:
    """Return the sample indices in the order in which release 5c1518a drew them from the DataLoaders.

    `passes_before` is the number of epochs to replay first, or None if the earlier random state is
    unknown. Raise ValueError if the order cannot be reproduced.
    """
    assert isinstance(data.source, ItemSource)
    datasets = list(data.source.item_sets)
    loaders = [items.loader for items in datasets if _has_custom_batching(items.loader)]
    if not loaders:
        return np.arange(len(data.source.parts))
    for loader in loaders:
        _require_repeatable_order(loader, knows_generators=passes_before is not None)
    if sum(map(len, datasets)) != len(data.source.parts):
        raise ValueError("an earlier version read a loader once, and the data mix loaders with other sources")

    with rng_state.preserved(), ExitStack() as restoring:
        for generator in filter(None, map(_sampler_generator, loaders)):
            restoring.callback(generator.set_state, generator.get_state())
        for _ in range(passes_before or 0):
            for loader in loaders:
                _indices_of_one_pass(loader)
        return _draw_sample_order(datasets)


def _draw_sample_order(datasets: list[Any]) -> Array:
    """Replay one epoch of each dataset's loader, and return the drawn samples in order.

    The result indexes the concatenation of all `datasets`. Raise ValueError if a sample is drawn twice.
    """
    order: list[int] = []
    offset = 0
    for items in datasets:
        positions = {index: offset + at for at, index in enumerate(items.indices.tolist())}
        if _has_custom_batching(items.loader):
            drawn = _indices_of_one_pass(items.loader)
        else:
            drawn = list(positions)
        if len(set(drawn)) < len(drawn) or not positions.keys() >= set(drawn):
            raise ValueError(
                "an earlier version drew the samples of a loader once, with repetitions, so its test set "
                "may have copies of training samples"
            )
        order += [positions[index] for index in drawn]
        offset += len(items)
    return np.array(order, np.int64)


def _has_custom_batching(loader: Any) -> bool:
    """Return True if a DataLoader has a custom sampler, batch sampler or `collate_fn`.

    Release 5c1518a iterated such a loader once and kept its samples. For other loaders, it used the
    dataset directly.
    """
    if loader is None:
        return False
    from torch.utils import data

    has_all_samples = type(loader.sampler) in (data.SequentialSampler, data.RandomSampler)
    return not (has_all_samples and loader.batch_size and loader.collate_fn is data.default_collate)


def _sampler_generator(loader: Any) -> Any:
    """Return the `torch.Generator` of a DataLoader's sampler, or None if it uses the global random state."""
    return getattr(getattr(loader.batch_sampler, "sampler", loader.batch_sampler), "generator", None)


def _require_repeatable_order(loader: Any, *, knows_generators: bool) -> None:
    """Raise ValueError if the order in which a DataLoader drew its samples in an earlier run is unknown.

    `knows_generators` is True if the program is at the same point as in that run, so that seeded random
    generators have the same state.
    """
    import torch

    if knows_generators and torch.initial_seed() < _LARGEST_USUAL_SEED:
        return
    generator = _sampler_generator(loader)
    if knows_generators and generator is not None:
        return
    orders = []
    for seed in ("one", "another"):
        with rng_state.seeded(seed):
            orders.append([list(map(int, batch)) for batch in loader.batch_sampler])
    if orders[0] != orders[1]:
        if knows_generators:
            cause = "the program sets no seed"
        else:
            cause = "it has not stored that order"
        raise ValueError(
            f"an earlier version divided the samples in the random order of the loader, and {cause}, so the "
            "samples that it held out are unknown"
        )


def _indices_of_one_pass(loader: Any) -> list[int]:
    """Return the dataset indices that a DataLoader draws in one epoch.

    This consumes the same random numbers as a real epoch.
    """
    from torch.utils import data

    def read_batch(indices: list[int]) -> list[int]:
        """Load and discard a batch, to consume the random numbers of its transforms. Return `indices`."""
        if not loader.num_workers:  # workers have their own generators
            loader.collate_fn([loader.dataset[index] for index in indices])
        return indices

    positions: Any = range(len(loader.dataset))
    batches = data.DataLoader(
        positions, batch_sampler=loader.batch_sampler, collate_fn=read_batch, generator=loader.generator
    )
    return [index for batch in batches for index in batch]


def _parts_in_order(data: Data, order: Array) -> Parts:
    """Assign samples to splits and clients as if the data had only the indices in `order`, in that order."""
    source = data.source
    targets = data.targets
    parts = Parts(
        targets.strata[order],
        data.options,
        classes=targets.task == "classification",
        given=data.given_parts[order],
        owners=source.owners[order],
        order=source.clients,
    )
    return parts.renumbered(order)
