"""The function `read` and its variants, which read and divide the same data once in a process.

`DataOptions` lists the options.
"""

from __future__ import annotations

import copy
import json
import os
from collections.abc import Mapping
from dataclasses import fields
from functools import partial
from typing import Any

from roleml.library.data.batching.batches import Batches
from roleml.library.data.common.cache import Cache
from roleml.library.data.common.decisions import (
    LOADS_AS_RELEASED,
    RESTARTS_EACH_PASS,
    STREAM_LENGTHS,
    decisions_as_text,
    decisions_from_text,
)
from roleml.library.data.common.guesses import GUESSES, guesses_for
from roleml.library.data.common.options import (
    DETECTOR_OPTIONS,
    EARLIER_SPLITS,
    FOUND_SLOW,
    HIDES_RARE_NAMES,
    IF_SLOW,
    IN_STEPS,
    REBATCHED_PARTS,
    SHUFFLED_AS,
    STORED_DECISIONS,
    BatchOptions,
    DataOptions,
    ReadOptions,
)
from roleml.library.data.common.source import Source
from roleml.library.data.divided_data import Data, read_streams, with_unread_streams
from roleml.library.data.earlier_splits import keep_earlier_splits
from roleml.library.data.in_python.streams import SLOW_STREAM, UnreadStreamsError, divides_anew
from roleml.library.data.rare_names import divide_without_rare_names
from roleml.library.data.reader_choice import divides_by_labels, open_source
from roleml.library.data.series.options import check_series_options
from roleml.library.data.series_data import divide
from roleml.library.floors import SUBMITTED, floors
from roleml.shared.errors import option_error
from roleml.shared.importing import as_definition
from roleml.shared.named import Named, with_objects

__all__ = ["Data", "batches", "read", "read_configured", "read_streams", "shared", "table"]

_source_cache: Cache[Source] = Cache()
_data_cache: Cache[Data] = Cache()
_kept_cache: Cache[Data] = Cache()
_findings_cache: Cache[dict[Any, Any]] = Cache()
_READ_OPTIONS = [each.name for each in fields(ReadOptions)]
_BATCH_OPTIONS = {each.name for each in fields(BatchOptions)} - {"transforms"}
#: the decisions of a resumed run for which a result of `read` is read again
_READ_AGAIN = (decisions_as_text({RESTARTS_EACH_PASS: True}), decisions_as_text({GUESSES: []}))


def read(source: Any, **options: Any) -> Data:
    """Read data, split them for training, validation and testing, and divide them among clients.

    Files are read once in a process, and again if they have changed. The clients' streams are read when the
    result is first used, since a training with `local_steps` must not look for their end.

    Args:
        source: the path of images, a table, or a folder of them; `(x, y)`; a table of pandas or polars; a
            dataset of torch or Hugging Face; `digits` or `mnist`. For clients that are already apart, a list
            or a mapping of sources, or a function of the client's number.
        options: see `DataOptions`.

    Raises:
        FileNotFoundError: a path does not exist.
        ValueError: the data cannot be read, are ambiguous, or do not fit an option.
    """
    anew = not (isinstance(source, str | os.PathLike) or _are_files(source))
    try:
        return _read_cached(source, options, anew=anew, stops_at_streams=IN_STEPS not in options)
    except UnreadStreamsError as stopped:
        return with_unread_streams(partial(_read_stopped, source, options, stopped))


def _read_stopped(source: Any, options: dict[str, Any], stopped: UnreadStreamsError, **further: Any) -> Data:
    return _read_cached(source, options | further, anew=True, stopped=stopped)


def _are_files(source: Any) -> bool:
    """Return True for an existing path, and for a list or dict of them."""
    if isinstance(source, dict):
        source = list(source.values())
    paths = source if isinstance(source, list) else [source]
    return all(isinstance(path, str | os.PathLike) and os.path.exists(path) for path in paths)


def shared(source: Any, **options: Any) -> Data:
    """Read and split data like `read`, but reuse the cached result for an in-memory object too.

    All clients in a process then share one copy. Changes to the object in place go unnoticed.
    """
    return _read_cached(source, options, anew=False)


def read_configured(reading: Mapping[str, Any], *, stops_at_streams: bool = False) -> Data:
    """Read the data that a run configuration describes, or reuse them from this process's cache.

    `reading` has the keyword arguments of `read`, such as `{"source": "a.csv", "target": "price"}`.
    For `stops_at_streams`, see `with_stored_streams`.
    """
    options = dict(reading)
    source = options.pop("source", None)
    if isinstance(with_objects(source), Data):  # these data have their seed
        options.pop("seed", None)
    return _read_cached(source, options, anew=False, stops_at_streams=stops_at_streams)


def batches(
    source: Any, part: str = "train", client: int | str | None = None, seed: int = 0, **options: Any
) -> Batches:
    """Read data, and return the split `part` in batches `(x, y)`, for one client or for all clients.

    In a configuration, this function has the short name `data`.

    The arguments are those of `read`, and `source` may be its result. All clients of a process share one
    division, so call `read` again after you have changed an object in place.
    """
    shuffled_as = options.pop(SHUFFLED_AS, None)
    if not isinstance(source, Data):  # else they have their seed
        options["seed"] = seed
    if client is None:
        data = read(source, **{IN_STEPS: False, **options})
    else:
        data = shared(source, **options)
    own = data.batches(part, client)
    if shuffled_as is None:
        return own
    return own.dataset.in_batches(part, data.options, shuffled_as)


def table(
    file: Any, part: str = "train", client: int | str | None = None, seed: int = 0, **options: Any
) -> Batches:
    """Read a table file, and return the split `part` in batches `(x, y)`, for one client or for all clients.

    The options are those of `read`.
    """
    return batches(file, part, client, seed, **options)


def _read_cached(source: Any, arguments: dict[str, Any], **how: Any) -> Data:
    """Call `_read_in_one_way`. If that meets a slow stream, call it again for a reading in steps."""
    try:
        return _read_in_one_way(source, arguments, **how)
    except UnreadStreamsError as stopped:
        if not stopped.is_slow:
            raise
        return _read_in_one_way(source, {**arguments, IN_STEPS: FOUND_SLOW}, **{**how, "stopped": stopped})


def _read_in_one_way(
    source: Any,
    arguments: dict[str, Any],
    *,
    anew: bool,
    stops_at_streams: bool = False,
    stopped: UnreadStreamsError | None = None,
) -> Data:
    """Load and split a path or object with the keyword `arguments` of `read`, using this process's cache.

    `anew` forces loading it again. If `source` is already a `Data`, return a copy with the new batch
    options, and raise ValueError if any other option differs. For the last two arguments, see `open_source`.
    """
    token = source.token if isinstance(source, Named) else None
    reader_token = getattr(arguments.get("reader"), "token", None)
    source = with_objects(source)
    arguments = with_objects(arguments)
    arguments = dict(arguments)
    if "reader" in arguments:  # the cache must notice if the same name stands for new code
        arguments["reader"] = as_definition(arguments["reader"])
    stored_decisions = arguments.pop(STORED_DECISIONS, None)
    stream_rule = arguments.pop(IN_STEPS, False)
    in_steps = bool(stream_rule) and stream_rule != IF_SLOW
    rebatched_parts = arguments.pop(REBATCHED_PARTS, ())
    hides_rare_names = arguments.pop(HIDES_RARE_NAMES, False)
    earlier_splits = arguments.pop(EARLIER_SPLITS, None)
    if isinstance(source, Data):
        read_streams(source, in_steps=stream_rule)
        may_undo_guesses = GUESSES in arguments and source.guess_notes
        if source._given is not None and (may_undo_guesses or stored_decisions in _READ_AGAIN):
            arguments = {**vars(source.options), **arguments}
            source = source._given
    if isinstance(source, Data) and stored_decisions is not None and not floors().active:
        renumbered = _with_stored_numbers(source, decisions_from_text(stored_decisions))
        if renumbered is not None:
            source, stored_decisions = renumbered, None
    decisions = _decode_stored_decisions(stored_decisions, source)
    guesses = decisions.get(GUESSES, arguments.pop(GUESSES, None))
    if "schema" in decisions:
        arguments["schema"] = decisions["schema"]
    if isinstance(source, Data):
        data = source
        options = DataOptions.checked({**vars(source.options), **arguments})
        unset = {name for name in DETECTOR_OPTIONS if getattr(data.options, name) is None}
        if unset & arguments.keys():  # they change neither the samples nor the splits
            check_series_options(options)
        for name in arguments.keys() - _BATCH_OPTIONS - unset:
            value = getattr(options, name)
            used_value = getattr(data.options, name)
            if value is not used_value and value != used_value:
                raise ValueError(f"the data are already read and divided; pass {name!r} to 'read'")
    else:
        options = DataOptions.checked(arguments)
        check_series_options(options)
        is_path = isinstance(source, str | os.PathLike)
        name = os.fspath(source) if is_path else "the data"
        read_key = [token, reader_token, *(getattr(options, option) for option in _READ_OPTIONS)]
        if options.reader is not None or not _are_files(source):
            # a function is called for each client, and the division decides on scans and streams
            read_key += [options.clients, divides_by_labels(options), divides_anew(options), in_steps]
        sources = [source, options.test, options.validation]
        known_as = token and [token, *sources[1:]]  # the source may be a list with a part for each client
        ways = ("trains_on_held_out", LOADS_AS_RELEASED, RESTARTS_EACH_PASS)
        old_ways = {way: decisions.get(way, False) for way in ways}
        old_ways[STREAM_LENGTHS] = decisions.get(STREAM_LENGTHS, [])
        if guesses is None:
            guesses = [] if os.environ.get(SUBMITTED) else guesses_for(vars(options))
        findings_key = [reader_token, options.reader, old_ways, in_steps]
        findings = partial(_findings_cache.get, sources, findings_key, dict, anew=anew, known_as=known_as)
        load = partial(
            open_source,
            source,
            options,
            guesses=guesses,
            findings=findings,
            in_steps=in_steps,
            stops_at_streams=stops_at_streams,
            stops_if_slow=stream_rule == IF_SLOW,
            has_slow_stream=stream_rule == FOUND_SLOW,
            stopped=stopped,
            **old_ways,
        )
        samples = _source_cache.get(
            sources, [*read_key, old_ways, guesses], load, anew=anew, known_as=known_as
        )
        division_key = {key: value for key, value in vars(options).items() if key not in _BATCH_OPTIONS}
        parts = decisions.get("parts")
        make_data = partial(
            divide_without_rare_names if hides_rare_names else divide, name, samples, options, parts
        )
        data = _data_cache.get(samples, [division_key, stored_decisions, hides_rare_names], make_data)
        if samples.may_change or data.guess_notes:  # such data may have to be read again
            data._given = source
    if earlier_splits is not None and not data._has_stored_parts:
        data = _kept_cache.get([data, earlier_splits], (), partial(keep_earlier_splits, data, earlier_splits))
    data = copy.copy(data)
    data.options = options
    data.rebatched_parts = tuple(rebatched_parts)
    if stream_rule == FOUND_SLOW and data.source.is_streamed and not data.has_slow_stream:
        data.has_slow_stream = True
        data.warnings = [*data.warnings, SLOW_STREAM]
    return data


def _with_stored_numbers(data: Data, decisions: Mapping[str, Any]) -> Data | None:
    """Return a copy with the client numbers of a resumed run, or None if its `decisions` differ otherwise."""
    stored = decisions.get("parts")
    if stored is None:
        return None
    renumbered = copy.copy(data)
    renumbered._has_stored_parts = True
    renumbered.parts = copy.copy(data.parts)
    renumbered.parts.empty = stored.get("empty", ())
    renumbered.parts.numbers = stored.get("numbers", ())
    return renumbered if json.dumps(renumbered.decisions) == json.dumps(decisions) else None


def _decode_stored_decisions(text: str | None, source: Any) -> Mapping[str, Any]:
    """Decode the schema and sample assignment that a continued run has stored.

    Return `{}` if `text` is None. Raise ValueError at a site with privacy rules, or if `source` is a
    `Data`, which is already split.
    """
    if text is None:
        return {}
    if floors().active:  # else the submitter of a run could choose the rows of a test
        raise option_error(STORED_DECISIONS, "is for continued simulations, and a site divides its own data")
    if isinstance(source, Data):
        raise ValueError(  # noqa: TRY004  # the type is right, and the content is not
            "the data that you have read differ in their columns, samples or splits from the data that it "
            "began with; pass the source itself, without 'read'"
        )
    return decisions_from_text(text)
