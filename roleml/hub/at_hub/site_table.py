"""A stored value for each site. Storing a change takes the same time in a fleet of any size."""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import asdict
from pathlib import Path
from typing import TYPE_CHECKING

from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import from_mapping
from roleml.shared.replacing import replace_text

if TYPE_CHECKING:
    from _typeshed import DataclassInstance


#: The file is rewritten when it has this many lines more than twice the number of sites.
SPARE_LINES = 100


class SiteTable[V: DataclassInstance](Mapping[str, V]):
    """Frozen dataclasses by the names of sites, in a file that gets a line for each change.

    One thread may call `write` while another changes the table.
    """

    def __init__(self, file: Path, kind: type[V]) -> None:
        self._file = file
        self._kind = kind
        self._values: dict[str, V] = {}
        self._unwritten: set[str] = set()
        #: the number of lines in the file; None if it has to be written whole
        self._lines: int | None = None

    def __getitem__(self, name: str) -> V:
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def put(self, name: str, value: V | None) -> None:
        """Set the value of a site, or remove it with None."""
        if value == self._values.get(name):
            return
        if value is None:
            del self._values[name]
        else:
            self._values[name] = value
        self._unwritten.add(name)

    def load(self) -> None:
        """Read the file, and skip its damaged lines. Raises CommandError if a line has a later format."""
        try:
            lines = self._file.read_bytes().splitlines()
        except OSError:
            return
        for line in lines:
            with suppress(ValueError, TypeError, KeyError):
                stored = checked_content(json.loads(line), self._file)
                if stored["value"] is None:
                    self._values.pop(stored["site"], None)
                else:
                    self._values[stored["site"]] = from_mapping(self._kind, stored["value"])

    def write(self) -> None:
        """Store the changes. After an OSError, the next call tries again."""
        if not self._unwritten:
            return
        names = [self._unwritten.pop() for _ in range(len(self._unwritten))]
        try:
            if self._lines is None or self._lines > 2 * len(self) + SPARE_LINES:
                all_names = list(self._values)
                replace_text(self._file, "".join(map(self._line, all_names)))
                self._lines = len(all_names)
            else:
                with self._file.open("a", encoding="utf-8") as file:
                    file.writelines(map(self._line, names))
                self._lines += len(names)
        except OSError:
            self._lines = None  # the last line may be cut off
            self._unwritten.update(names)
            raise

    def _line(self, name: str) -> str:
        value = self._values.get(name)
        stored = {"format": FORMAT, "site": name, "value": None if value is None else asdict(value)}
        return json.dumps(stored) + "\n"
