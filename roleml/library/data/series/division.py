"""The splits and clients of windows. Windows overlap, so none is ever assigned at random."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.reader_tools import LEFT_OUT, Array
from roleml.library.data.series.timeline import split_in_time
from roleml.library.data.series.window_source import WindowSource
from roleml.library.data.splits.partition import split_evenly
from roleml.library.data.splits.parts import Parts
from roleml.library.data.splits.targets import Targets


def split_rows(series: Array, row_parts: Array, options: DataOptions) -> None:
    """Move the latest rows of each series to the splits that the data lack, unless `group` splits them."""
    if options.group is None:
        lacking = [part for part in ("test", "validation") if PARTS.index(part) not in row_parts]
        split_in_time(series, row_parts, {PARTS.index(part): options.share(part) for part in lacking})


def divide_windows(source: WindowSource, targets: Targets, options: DataOptions) -> Parts:
    """Assign the usable windows to splits and clients.

    Raises:
        ValueError: there are too few groups, or fewer training windows than clients.
    """
    given = np.where(targets.usable, source.parts, LEFT_OUT)
    if options.group is not None:
        given = _hold_out_groups(source, targets, given, options)
        if source.has_invented_target is not None:
            given[source.has_invented_target & (given > 0)] = LEFT_OUT
    owners = source.owners
    is_natural = any(owners[given != LEFT_OUT])
    if options.clients and not is_natural:
        names = np.array([*map(str, range(options.clients)), None], object)
        owners = names[_deal(source.series, given, options.clients, options.seed)]
    parts = Parts(
        targets.strata,
        replace(options, by=None),
        classes=targets.task == "classification",
        given=given,
        owners=owners,
        order=source.clients,
        held_out_error=source.held_out_error,
        expected={*source.empty_clients, *source.owners} if is_natural else (),
        is_split=True,
    )
    parts.natural = is_natural
    return parts


def _hold_out_groups(source: WindowSource, targets: Targets, given: Array, options: DataOptions) -> Array:
    """Return the split of each window, after whole groups have been held out as they are for rows."""
    if not (options.share("test") or options.share("validation") or (given > 0).any()):
        return given
    undivided = Parts(
        targets.strata,
        replace(options, clients=None),
        classes=targets.task == "classification",
        given=given,
        owners=source.owners,
        groups=source.groups,
    )
    found = np.full_like(given, LEFT_OUT)
    for number, part in enumerate(PARTS):
        found[undivided.indices(part)] = number
    return found


def _deal(series: Array, parts: Array, clients: int, seed: int) -> Array:
    """Return the client of each window, or -1. Each gets whole series, or a stretch of each split."""
    training_windows = np.count_nonzero(parts == 0)
    if clients > training_windows:
        raise ValueError(f"cannot divide {training_windows} windows among {clients} clients; lower 'clients'")
    training_series = np.unique(series[parts == 0])
    if len(training_series) < clients:
        owners = np.full(len(parts), -1, np.int32)
        for part in range(len(PARTS)):
            ends = np.flatnonzero(parts == part)
            owners[ends] = np.arange(len(ends)) * clients // max(len(ends), 1)
        return owners
    client_of_series = np.zeros(series.max() + 1, np.int32)
    for client, members in enumerate(split_evenly(len(training_series), clients, seed=seed)):
        client_of_series[training_series[members]] = client
    for part in range(1, len(PARTS)):
        held_out = np.setdiff1d(series[parts == part], training_series)
        client_of_series[held_out] = np.arange(len(held_out)) % clients
    return np.where(parts == LEFT_OUT, -1, client_of_series[series])
