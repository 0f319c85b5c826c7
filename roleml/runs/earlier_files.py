"""Backups of a complete run's files, which protect its model while the run is resumed.

A backup is a hard link in a hidden folder beside the file. It takes no space, and stays valid, since files
are replaced and never overwritten. After a kill, the folder is still there for the next continuation.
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
from roleml.shared.files_in_use import delete_file, rename
from roleml.shared.paths import exists, is_file
from roleml.shared.replacing import replacing


@dataclass(frozen=True)
class EarlierFiles:
    """The backups of the files with which a run last completed. `name` is that of the hidden folders."""

    name: str

    def keep(self, file: Path) -> None:
        """Back up a file in the hidden folder beside it, if the file exists and has no backup yet."""
        backup = self._backup_path(file)
        if is_file(file) and not exists(backup):
            backup.parent.mkdir(exist_ok=True)
            try:
                os.link(file, backup)
            except OSError:  # a file system without links
                with replacing(backup) as draft:
                    shutil.copy2(file, draft)

    def restore(self, file: Path) -> None:
        """Replace a file with its backup, if it has one, and remove the backup."""
        backup = self._backup_path(file)
        if exists(backup):
            try:
                rename(backup, file)
            except OSError:  # a file that is mounted into a container
                shutil.copyfile(backup, file)
        self.discard(file)

    def discard(self, file: Path) -> None:
        """Delete the backup of a file, and the hidden backup folder if it is then empty."""
        with suppress(OSError):  # the folder has other files, or is not there
            delete_file(self._backup_path(file))
            self._backup_path(file).parent.rmdir()

    def kept_in(self, folder: Path) -> list[Path]:
        """Return the original paths of those files in a folder that have a backup."""
        return [folder / backup.name for backup in (folder / self.name).glob("*")]

    def _backup_path(self, file: Path) -> Path:
        return file.parent / self.name / file.name


def output_files(actors: Iterable[Mapping[str, Any]]) -> list[Path]:
    """Return the files to which these actor configurations save models and other objects.

    These are the values of `serializer_destination`. Objects that are also loaded from a file are left out,
    since their files are the application's own checkpoints.
    """
    files = []
    for actor in actors:
        for setting in settings(actor.get("roles") or {}):
            element = setting.value
            if not isinstance(element, Mapping):
                continue
            if element.get("serializer_destination") and not element.get("deserializer_source"):
                files.append(Path(actor.get("workdir") or "", element["serializer_destination"]))
    return files
