"""Test data that would be trained on, since they stand among the clients' data."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Sequence
from functools import cache, partial
from pathlib import Path
from typing import Any

from roleml.library.data.common.folder_layout import in_natural_order
from roleml.library.data.common.reader_tools import Piece, Quoting
from roleml.shared.paths import relative_path

#: a word for held-out data. The short ones must end the name, since `val_de_marne` is a place.
_HELD_OUT_WORD = re.compile(
    r"\b(?:(?P<test>test|testing|evaluation|h[oe]ld ?out|eval$)|validation|(?:val|valid)(?= ?set| ?data|$))"
    r"(?:set|data)?\b"
)


def held_out_paths(pieces: Sequence[Piece]) -> set[Path]:
    """Return the files and folders of the pieces for validation and test, with links resolved."""
    return {path for piece in pieces if piece.part for path in _paths_in(piece.content)}


def without_held_out(pieces: Sequence[Piece], held_out: Collection[Path]) -> list[Piece]:
    """Remove the training files that are, or lie in, the `held_out` paths, unless none would remain."""
    if not held_out:
        return list(pieces)
    is_held_out_folder = cache(partial(_lies_in, held_out=held_out))
    names = {path.name for path in held_out}

    def is_held_out(content: Any) -> bool:
        """Resolve only the folder of an ordinary file, since a folder may have a million images."""
        if isinstance(content, Path) and content.name not in (*names, "..") and not content.is_symlink():
            return is_held_out_folder(content.parent)
        return _lies_in(content, held_out)

    kept = [piece for piece in pieces if not (_is_trained_on(piece) and is_held_out(piece.content))]
    return kept if any(map(_is_trained_on, kept)) else list(pieces)


def error_for_tuple(parts: Sequence[str]) -> str:
    """Return the error for data that are a tuple of clients, and look like a tuple of these parts."""
    by_name = ", ".join(f"{part!r}: {part}" for part in parts)
    clients = ", ".join(("north", "south", "west")[: len(parts)])
    return (
        f"the data are a tuple, which may hold splits or clients; for "
        f"({', '.join(parts)}), write {{{by_name}}}, and for clients, write the list [{clients}]"
    )


def error_for_names(pieces: Sequence[Piece]) -> str:
    """Return the error if some of the clients have names such as `test` or `KDDTest+`, and else ""."""
    content_of = {piece.client: piece.content for piece in pieces if piece.client and _is_trained_on(piece)}
    suspects: dict[str, list[str]] = {}
    for name in in_natural_order(content_of):
        part = _part_named_by(name)
        if part is not None:
            suspects.setdefault(part, []).append(_path_of(name, content_of[name]))
    if sum(map(len, suspects.values())) in (0, len(content_of)):  # all may have `blood_test` in their names
        return ""
    options = [f"{part}={paths if paths[1:] else paths[0]!r}" for part, paths in suspects.items()]
    return Quoting.of(
        "data named like a validation or test set would be trained on; if they are training data, rename "
        "them, or write 'by: file' or 'by: folder' in a simulation. Otherwise, take them out of the clients",
        ", ".join(options),
    )


def _part_named_by(name: str) -> str | None:
    """Return "test" or "validation" if a word of a name stands for that part. `latest` has no such word."""
    words = re.findall(r"[A-Z]+(?![a-z])|[^\W\d_][^\W\d_A-Z]*", name)
    match = _HELD_OUT_WORD.search(" ".join(words).lower())
    if match is None:
        return None
    return "test" if match["test"] else "validation"


def _path_of(client: str, content: Any) -> str:
    """Return the file or folder that has given a client its name, or a placeholder for an object."""
    if not isinstance(content, Path):
        return f"<the data of {client}>"
    if not content.name.startswith(f"{client}."):
        content = next((path for path in (content, *content.parents) if path.name == client), content)
    return relative_path(content) if content.is_relative_to(Path.cwd()) else str(content)


def _is_trained_on(piece: Piece) -> bool:
    return piece.part in (None, "train")


def _paths_in(content: Any) -> list[Path]:
    """Return the resolved paths of a value that is a path or a list of paths, and else none."""
    entries = content if isinstance(content, list | tuple) else [content]
    paths = (os.path.expanduser(entry) for entry in entries if isinstance(entry, str | os.PathLike))
    return [Path(path).resolve() for path in paths if os.path.exists(path)]


def _lies_in(content: Any, held_out: Collection[Path]) -> bool:
    """Return True if `content` is a path at or below one of the `held_out` ones."""
    if not isinstance(content, str | os.PathLike):
        return False
    return any(path.is_relative_to(other) for path in _paths_in(content) for other in held_out)
