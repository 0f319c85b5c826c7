"""The files of a complete run, which are kept while it is continued.

Each gets a second name, in a hidden folder beside it. That takes no space, and stays valid, since files are
replaced and never overwritten. After a kill, the folder is still there for the next continuation.
"""

from __future__ import annotations

import os
import shutil
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.runs.settings import settings
from roleml.shared.replacing import replacing

__all__ = ["EarlierFiles", "destinations"]


@dataclass(frozen=True)
class EarlierFiles:
    """The files of one end of a run. `name` is that of the hidden folders."""

    name: str

    def keep(self, file: Path) -> None:
        """Keep a file, if it exists and is not kept yet."""
        kept = self._place(file)
        if file.is_file() and not kept.exists():
            kept.parent.mkdir(exist_ok=True)
            try:
                os.link(file, kept)
            except OSError:  # a file system without links
                with replacing(kept) as draft:
                    shutil.copy2(file, draft)

    def restore(self, file: Path) -> None:
        """Put a kept file back."""
        if (kept := self._place(file)).exists():
            try:
                kept.replace(file)
            except OSError:  # a file that is mounted into a container
                shutil.copyfile(kept, file)
        self.discard(file)

    def discard(self, file: Path) -> None:
        """Keep a file no longer."""
        with suppress(OSError):  # the folder has other files, or is not there
            self._place(file).unlink(missing_ok=True)
            self._place(file).parent.rmdir()

    def kept_in(self, folder: Path) -> list[Path]:
        """Return the files of a folder that are kept."""
        return [folder / each.name for each in (folder / self.name).glob("*")]

    def _place(self, file: Path) -> Path:
        return file.parent / self.name / file.name


def destinations(actors: Iterable[Mapping[str, Any]]) -> list[Path]:
    """Return the files to which these actors write their elements.

    Those of elements that are also read from a file are left out: they are the application's own checkpoints.
    """
    found = []
    for actor in actors:
        for each in settings(actor.get("roles") or {}):
            element = each.value if isinstance(each.value, Mapping) else {}
            if element.get("serializer_destination") and not element.get("deserializer_source"):
                found.append(Path(actor.get("workdir") or "", element["serializer_destination"]))
    return found
