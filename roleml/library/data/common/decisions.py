"""The decisions that were made when some data were read, in a form that a continued run can use again.

The decisions are a mapping in the types of JSON. Each of its keys is optional:

- `schema`: the task, the classes, and the types and scales of the columns. See `Schema.to_dict`.
- `parts`: the samples of each part and of each client. See `Parts.to_dict`.
- `in_steps`: "slow" if a stream was too slow to be stored. `read` takes this one as an option.
- `stream_lengths`: the stored items of each stream. They are only its first ones if it has grown since.
- `guessed`: true if one of the guesses of `guesses.py` has changed the inputs or the splits.
- `guesses`: an empty list for a run that began without the guesses of `guesses.py`.
- `trains_on_held_out`: true if the files of `test` and `validation` also stay among the training data.

`read` takes them as one text under the name `STORED_DECISIONS`. Users never write that argument.
"""

from __future__ import annotations

import base64
import json
import os
import sys
import zlib
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any

import numpy as np

from roleml.library.data.common.reader_tools import Array
from roleml.library.floors import SUBMITTED

#: the decision to read without workers and streams, and to keep all targets: see `data/compat.py`
LOADS_AS_RELEASED = "loads_as_released"
#: the decision to open each stream and to start all workers again for each pass: see `data/compat.py`
RESTARTS_EACH_PASS = "restarts_each_pass"
#: the decision that the data have `guess_notes`
GUESSED = "guessed"
#: the number of items that each restartable stream had when the run began
STREAM_LENGTHS = "stream_lengths"
#: little-endian, so that the text means the same on every machine
_INDEX_TYPE = "<i8"
#: The limits in a submitted run: for the decisions as JSON, and for the sizes of the clients' shares.
_MOST_SUBMITTED_BYTES = 8 << 20
_MOST_SUBMITTED_CLIENTS = 10_000
_DAMAGED = "the stored decisions about the data are damaged"


def decisions_as_text(decisions: Mapping[str, Any]) -> str:
    """Encode a run's data schema and sample assignment as compressed JSON in URL-safe Base64.

    The result has no character with a special meaning in a configuration.
    """
    return _compress(json.dumps(decisions).encode())


@lru_cache(maxsize=2)  # each client of a simulation passes the same text
def decisions_from_text(text: str) -> Mapping[str, Any]:
    """Decode the data schema and sample assignment that `decisions_as_text` has encoded.

    The result is cached, so the caller must not change it.
    """
    return dict(json.loads(_decompress(text, _MOST_SUBMITTED_BYTES)))


def indices_as_text(indices: Array | Sequence[int]) -> str:
    """Encode integers as a compressed Base64 string. Sorted integers need about one character each."""
    differences = np.diff(np.asarray(indices, np.int64), prepend=0)
    return _compress(differences.astype(_INDEX_TYPE).tobytes())


def indices_from_text(text: str, sample_count: int = 0) -> Array:
    """Decode the int64 array that `indices_as_text` has encoded, for data with so many samples."""
    most_bytes = np.dtype(_INDEX_TYPE).itemsize * max(sample_count, _MOST_SUBMITTED_CLIENTS)
    differences = np.frombuffer(_decompress(text, most_bytes), _INDEX_TYPE)
    return np.cumsum(differences, dtype=np.int64)


def _compress(content: bytes) -> str:
    """Compress bytes with zlib, and encode them as URL-safe Base64."""
    return base64.urlsafe_b64encode(zlib.compress(content, level=1)).decode()


def _decompress(text: str, most_submitted_bytes: int) -> bytes:
    """Decode URL-safe Base64, and decompress it with zlib. Raise ValueError if the text is damaged.

    The limit holds only in a submitted run. A user's own runs have stored decisions of any size.
    """
    limit = most_submitted_bytes if os.environ.get(SUBMITTED) else sys.maxsize
    decompressor = zlib.decompressobj()
    try:
        content = decompressor.decompress(base64.urlsafe_b64decode(text), min(limit + 1, sys.maxsize))
    except (ValueError, zlib.error) as error:
        raise ValueError(_DAMAGED) from error
    if len(content) > limit:
        raise ValueError(
            f"the submitted decisions about the data expand to more than {limit:,} bytes; remove "
            "'stored_decisions', since a site divides its own data"
        )
    if not decompressor.eof:
        raise ValueError(_DAMAGED)
    return content
