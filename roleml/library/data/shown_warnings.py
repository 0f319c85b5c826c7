"""The warnings about data that the user has seen already."""

from __future__ import annotations

import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager

__all__ = ["not_warning", "told_warnings"]

logger = logging.getLogger("roleml.data")

_told: list[Collection[str]] = []


@contextmanager
def not_warning(texts: Collection[str]) -> Iterator[None]:
    """Log these warnings of data as information, since the caller shows them in its own way."""

    def lowered(record: logging.LogRecord) -> bool:
        if record.getMessage() in texts:
            record.levelno = logging.INFO
            record.levelname = "INFO"
        return True

    logger.addFilter(lowered)
    _told.append(texts)
    try:
        yield
    finally:
        logger.removeFilter(lowered)
        _told.remove(texts)


def told_warnings() -> list[str]:
    """Return the texts of all open blocks of `not_warning`, for another process."""
    return [text for texts in _told for text in texts]
