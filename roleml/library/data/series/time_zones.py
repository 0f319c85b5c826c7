"""The note that the steps of `resample` follow UTC, for times that have another zone."""

from __future__ import annotations

from collections import defaultdict
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo

import numpy as np

from roleml.core.advisories import OptionalSearch
from roleml.library.data.common.reader_tools import Array
from roleml.library.data.common.strings import some
from roleml.library.data.common.time_steps import milliseconds_of
from roleml.library.data.series.window_source import WindowSource, places_in_files
from roleml.library.floors import is_at_site, warn_owner

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@OptionalSearch("the time zones")
def add_note_on_utc_steps(readings: WindowSource, resample: str | float) -> None:
    """Add a note if an offset from UTC is not a multiple of the step. A site tells only its owner."""
    if not (isinstance(resample, str) and readings.has_dates):
        return
    step = timedelta(milliseconds=milliseconds_of(resample))
    offsets = _offsets_in_cells(readings) | _offsets_of_column_types(readings)
    zones = [timezone(offset) for offset in sorted(offsets) if offset % step]
    if not zones:
        return
    note = (
        f"the steps of 'resample: {resample}' follow UTC, not the local time in {readings.time_column!r} "
        f"({some(zones)}); for local steps, write local times without an offset or zone, also for 'predict'"
    )
    if is_at_site():
        warn_owner(note)
    else:
        readings.notes.insert(0, note)


def _offsets_in_cells(readings: WindowSource) -> set[timedelta]:
    """Return the offsets with which the times are written, unless `latest` has left them all behind."""
    assert readings.times is not None
    earliest = readings.times.min()
    column = readings.table.columns[str(readings.time_column)]
    return {timedelta(minutes=minutes) for minutes, last_time in column.utc_offsets if last_time >= earliest}


def _offsets_of_column_types(readings: WindowSource) -> set[timedelta]:
    """Return the offsets of the readings whose column has a zone in its type, as in Parquet."""
    assert readings.times is not None
    files_by_zone = defaultdict(list)
    for file, grid in enumerate(readings.table.grids):
        for at, zone in grid.zones.items():
            if grid.names[at] == readings.time_column:
                files_by_zone[zone].append(file)
    offsets: set[timedelta] = set()
    for zone, files in files_by_zone.items():
        file_of_reading, _ = places_in_files(readings, np.arange(len(readings.times)))
        offsets |= _offsets_in_zone(zone, readings.times[np.isin(file_of_reading, files)])
    return offsets


def _offsets_in_zone(name: str, times: Array) -> set[timedelta]:
    """Return the offsets that a zone such as `Asia/Kolkata` or `+05:30` has at some days since 1970."""
    zone = datetime.strptime(name, "%z").tzinfo if name.startswith(("+", "-")) else ZoneInfo(name)
    times = np.sort(times)
    _, first_of_day = np.unique(np.floor(times), return_index=True)
    last_of_day = first_of_day - 1
    moments = (_EPOCH + timedelta(days) for days in times[[*first_of_day, *last_of_day]].tolist())
    return {moment.astimezone(zone).utcoffset() or timedelta() for moment in moments}
