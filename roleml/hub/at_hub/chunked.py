"""Storage for values of any size, in a place that limits the size of each one, as a broker does."""

from __future__ import annotations

from roleml.hub.at_hub.store import Place
from roleml.hub.common.submission import MOST_BYTES

#: the beginning of a value that only has the number of chunks
_INDEX = b"roleml chunks: "


class Chunked:
    """A `Place` that splits large values. The others are stored as they are."""

    def __init__(self, place: Place, chunk_bytes: int = MOST_BYTES) -> None:
        self._place = place
        self._chunk_bytes = chunk_bytes

    def put(self, key: str, value: bytes) -> None:
        """Store a value. The index of a large one comes last, so that a crash leaves no partial value."""
        if len(value) <= self._chunk_bytes:
            self._place.put(key, value)
            return
        starts = range(0, len(value), self._chunk_bytes)
        for number, start in enumerate(starts):
            self._place.put(f"{key}-{number}", value[start : start + self._chunk_bytes])
        self._place.put(key, _INDEX + str(len(starts)).encode())

    def get(self, key: str) -> bytes | None:
        """Return a stored value, or None if it or one of its chunks is missing."""
        stored = self._place.get(key)
        chunks = [self._place.get(chunk_key) for chunk_key in _chunk_keys(key, stored)]
        if not chunks:
            return stored
        if None in chunks:
            return None
        return b"".join(filter(None, chunks))

    def delete(self, key: str) -> None:
        """Delete a value with its chunks."""
        for chunk_key in _chunk_keys(key, self._place.get(key)):
            self._place.delete(chunk_key)
        self._place.delete(key)


def _chunk_keys(key: str, stored: bytes | None) -> list[str]:
    """Return the keys of the chunks if the value stored under `key` is an index, and otherwise `[]`."""
    if stored is None or not stored.startswith(_INDEX):
        return []
    return [f"{key}-{number}" for number in range(int(stored.removeprefix(_INDEX)))]
