"""The guesses about its data that a submitted run has written out: see `library/data/common/guesses.py`."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from roleml.library.data.common.guesses import GUESSES, guesses_for
from roleml.names import SHORT_NAMES
from roleml.runs.settings import replaced, settings
from roleml.shared.collections.nested import value_at

_SHORT_READERS = ("data", "table", "columns")
_READERS = (*_SHORT_READERS, *(SHORT_NAMES[name] for name in _SHORT_READERS))


def with_guesses(config: Any, chosen: Sequence[str] | None = None) -> Any:
    """Return a configuration whose readers of data make the `chosen` guesses, or else the usual ones."""
    for setting in list(settings(config)):
        reading = value_at(setting.value, "constructor_args")
        if value_at(setting.value, "constructor") in _READERS and isinstance(reading, Mapping):
            guesses = reading.get(GUESSES, guesses_for(reading)) if chosen is None else chosen
            config = replaced(config, (*setting.path, "constructor_args", GUESSES), list(guesses))
    return config
