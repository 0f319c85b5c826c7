"""The search for clients that the user has passed, and that no sample belongs to."""

from __future__ import annotations

import os
from collections.abc import Iterator, Sequence
from pathlib import Path

from roleml.library.data.common.folder_layout import PART_NAMES, folders_in
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.strings import name_of
from roleml.shared.paths import is_dir


class EmptyFolder(str):
    """The name of a folder without files. It may never have been a client, so it takes no number."""

    __slots__ = ()


def find_empty_clients(data: object, pieces: Sequence[Piece], owners: Array) -> list[str]:
    """Return the clients whose entry, file or folder in the user's `data` has given no samples.

    `pieces` are the files and objects that were read, and `owners` has the client of each sample.
    """
    found = set(owners) - {None}
    empty = []
    if found <= {piece.client for piece in pieces}:  # else the samples name their clients, as in a column
        empty += [piece.client for piece in pieces if piece.client and piece.part in (None, "train")]
    if found and isinstance(data, str | os.PathLike):
        empty += _empty_folders(Path(data).expanduser(), found)
    return [name for name in dict.fromkeys(empty) if name not in found]


def _empty_folders(root: Path, clients: set[str]) -> Iterator[str]:
    """Yield the names of the folders without files that lie beside the folders of `clients`."""
    if not is_dir(root):
        return
    folders = {name_of(each.name): each for each in root.iterdir() if is_dir(each)}
    folders = {name: folder for name, folder in folders.items() if not name.startswith((".", "__"))}
    are_clients = not clients.isdisjoint(folders)
    for name, folder in sorted(folders.items()):
        part = PART_NAMES.get(name.lower())
        if part == "train" and not are_clients:
            yield from _empty_folders(folder, clients)
        elif are_clients and part is None and name not in clients and not _has_files(folder):
            yield EmptyFolder(name)


def _has_files(folder: Path) -> bool:
    return any(files for _, files in folders_in(folder))
