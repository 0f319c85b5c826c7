"""The schema and the train/test split of a run with checkpoints, and the check for changed samples."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import replace
from typing import TYPE_CHECKING, Any

from roleml.core.logs import warn_once
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.library.data.common.guesses import GUESSES
from roleml.library.data.common.options import STORED_DECISIONS
from roleml.shared.named import with_objects

if TYPE_CHECKING:
    from roleml.library.data.data import Data

logger = logging.getLogger("roleml.simulation")


def with_split_of_data(stored: StoredDecisions, reading: Mapping[str, Any] | None) -> StoredDecisions:
    """Return `stored` with the schema, split and checksum of the data that actors get with these options.

    Nothing is added if there are no data, or if they cannot be read on this machine.
    """
    if reading is None:
        return stored
    try:
        from roleml.library.data.data import read_configured  # needs NumPy

        data = read_configured(reading)
    except OSError, ValueError, TypeError, ImportError:  # the actors may be elsewhere, or report it
        return stored
    return replace(stored, data=data.decisions, checksum=data.checksum, seed=data.options.seed)


def check_samples(stored: StoredDecisions, reading: Mapping[str, Any]) -> Mapping[str, Any]:
    """Compare the data of a resumed run with its decisions, and return those that its readers must be told.

    That is the stored schema and split, unless the options `reading` lead to them anyway. The split grows
    with the data, and would be a part of each client's configuration. The result is also empty if nothing
    is stored, or if only the samples have changed.

    Raises:
        ValueError: the samples have changed, so that training samples could leak into the test split.
    """
    if stored.data is None:
        return {}
    from roleml.library.data.data import read_configured  # needs NumPy

    seeded = {**reading, "seed": stored.seed}
    try:
        data = read_configured(seeded)
    except ValueError:  # such as a column whose type is no longer clear
        data = None
    if data is not None:
        if data.checksum == stored.checksum:
            return _differing_decisions(stored.data, data)
        if grown := _decisions_of_grown_streams(stored, seeded):
            return grown
        if _input_columns(data.schema.to_dict()) == _input_columns(stored.data["schema"]):
            _report_changed_samples(data, reading)
            return {}
    # The checksum of a table covers its inputs, so it can only be compared with the stored schema.
    decided = read_configured(with_data_decisions(seeded, stored.data))
    if decided.checksum != stored.checksum:
        _report_changed_samples(decided, reading)
    return stored.data


def _decisions_of_grown_streams(stored: StoredDecisions, reading: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return a run's decisions if its streams still begin with the samples that it has split, or `{}`."""
    from roleml.library.data.common.decisions import STREAM_LENGTHS  # needs NumPy
    from roleml.library.data.data import read_configured

    if stored.data is None or STREAM_LENGTHS not in stored.data:
        return {}
    try:
        data = read_configured(with_data_decisions(reading, stored.data))
    except ValueError:  # they have become shorter, or some are not restartable
        return {}
    return stored.data if data.checksum == stored.checksum else {}


def _differing_decisions(stored: Mapping[str, Any], data: Data) -> Mapping[str, Any]:
    """Return the decisions that make `data` the data of a run with the same samples, or `{}` if they are."""
    from roleml.library.data.common.decisions import LOADS_AS_RELEASED, STREAM_LENGTHS  # needs NumPy
    from roleml.library.data.divided_data import training_error

    found = data.decisions
    is_same = all(json.dumps(found[key]) == json.dumps(stored[key]) for key in ("schema", "parts"))
    is_same = is_same and not training_error(data)  # only stored parts let such data train
    needed = {} if is_same else {key: value for key, value in stored.items() if key != STREAM_LENGTHS}
    if LOADS_AS_RELEASED in found.keys() - stored.keys() and not data.options.loader_workers:
        # the loader has got workers since the run began, and they would draw other random numbers
        return {**needed, LOADS_AS_RELEASED: True}
    return needed


def with_original_guesses(stored: StoredDecisions, reading: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options with which a resumed run makes no guess of `guesses.py` that it began without."""
    if stored.data is None and not stored.is_old:
        return dict(reading)
    from roleml.library.data.common.decisions import GUESSED  # needs NumPy
    from roleml.library.data.data import read_configured
    from roleml.library.data.in_python.streams import UnreadStreamsError

    if GUESSED in (stored.data or ()):
        return dict(reading)
    try:
        data = read_configured({**reading, "seed": stored.seed}, stops_at_streams=stored.is_old)
    except UnreadStreamsError, ValueError:  # the caller reads the data again
        return dict(reading)
    return with_data_decisions(reading, {GUESSES: []} if data.guess_notes else {})


def with_data_decisions(read_options: Mapping[str, Any], decisions: Mapping[str, Any]) -> dict[str, Any]:
    """Return the options for reading data, plus a stored schema and split (`decisions`) if there are any."""
    if not decisions:
        return dict(read_options)
    from roleml.library.data.common.decisions import decisions_as_text, decisions_from_text  # needs NumPy

    if STORED_DECISIONS in read_options:
        decisions = {**decisions_from_text(read_options[STORED_DECISIONS]), **decisions}
    return {**read_options, STORED_DECISIONS: decisions_as_text(decisions)}


def _input_columns(schema: Mapping[str, Any]) -> list[tuple[str, str]]:
    """Return the name and type of each input column of a data schema."""
    return [(column["name"], column["kind"]) for column in schema["inputs"]]


def _report_changed_samples(data: Data, reading: Mapping[str, Any]) -> None:
    """Warn that a run resumes with other samples than it began with, or with another order of them.

    Raises:
        ValueError: the test split could have samples that the run has trained on. If the option
            `data` is a function, this is only a warning, since it may generate new samples in each call.
    """
    changed = "the samples or their order changed since the run began"
    leak = "its test set may have samples that it has trained on"
    remedy = "If your program shuffles or splits the data, give it a seed"
    held_out_files = [reading[part] for part in ("validation", "test") if type(reading.get(part)) is str]
    if held_out_files:  # the settings have no checksum of these
        remedy += f". If {' or '.join(held_out_files)} has changed, restore it"
    if not data.holds_out_samples:
        warn_once(logger, f"{changed}, so the clients may have other samples than before. {remedy}")
    elif _is_function(reading["source"]):
        warn_once(logger, f"{changed}. Unless your function makes new samples, {leak}. {remedy}")
    else:
        raise ValueError(f"{changed}, so {leak}. {remedy}")


def _is_function(source: Any) -> bool:
    """Return True if the option `data` (`source`) is a function, and not a dataset, an array or a path."""
    resolved = with_objects(source)
    return callable(resolved) and not hasattr(resolved, "__getitem__")  # a dataset may be callable too
