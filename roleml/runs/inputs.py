"""The checksum of the data files that a configuration names. Other data under the same name are a change."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from roleml.runs.settings import settings

__all__ = ["DATA_CHECKSUM", "data_checksum"]

#: the name of the checksum in the settings of a run
DATA_CHECKSUM = "data_checksum"
#: The arguments with which the library's datasets get their files.
_ARGUMENTS = {"source", "file", "folder"}
#: The checksum reads this much. Further data count only with their names and sizes.
_MOST_BYTES = 64_000_000


def data_checksum(config: Any) -> str | None:
    """Return a checksum of the files and folders of all datasets, or None if they have none here."""
    texts = (each for each in settings(config) if isinstance(each.value, str) and each.value)
    paths = [
        each.value
        for each in texts
        if _ARGUMENTS & {*each.names[-2:]} and any(name.startswith("dataset") for name in each.names)
    ]
    digest, left, found = hashlib.sha256(), _MOST_BYTES, False
    for path in map(Path, sorted(set(paths))):
        for file in _files(path):
            digest.update(os.fsencode(f"{file.relative_to(path)} {file.stat().st_size}\n"))
            if left and os.access(file, os.R_OK):  # otherwise, the dataset reports the error
                with file.open("rb") as opened:
                    digest.update(content := opened.read(left))
                left -= len(content)
            found = True
    return digest.hexdigest()[:8] if found else None


def _files(path: Path) -> Iterator[Path]:
    """Yield a file, or the visible files in a folder. The folder of the project also has code and runs."""
    if os.path.isfile(path):
        yield path
    elif os.path.isdir(path) and not Path.cwd().is_relative_to(path.resolve()):
        for folder, folders, names in os.walk(path):
            folders[:] = sorted(name for name in folders if not name.startswith("."))
            files = (Path(folder, name) for name in sorted(names) if not name.startswith("."))
            yield from filter(os.path.isfile, files)
