"""The reader of CIFAR-10 and CIFAR-100, in the Python version that their authors publish.

Krizhevsky, "Learning Multiple Layers of Features from Tiny Images", 2009.
"""

from __future__ import annotations

import pickle
from collections.abc import Iterator, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.builtin.cifar_10.files import load_batch
from roleml.library.data.builtin.cifar_10.impl import TRAINING_FILES
from roleml.library.data.common.options import Part, ReadOptions
from roleml.library.data.common.reader_tools import Array, Piece
from roleml.library.data.common.source import Source
from roleml.library.data.in_python.object_reader import read_objects
from roleml.shared.errors import option_error
from roleml.shared.paths import is_dir, is_file

_CIFAR_10: dict[str, Part] = {**dict.fromkeys(TRAINING_FILES, "train"), "test_batch": "test"}
_CIFAR_100: dict[str, Part] = {"train": "train", "test": "test"}
#: the keys of the labels, with the default first; and for each, the file and the key of the classes' names
_LABELS = {
    "labels": ("batches.meta", "label_names"),
    "fine_labels": ("meta", "fine_label_names"),
    "coarse_labels": ("meta", "coarse_label_names"),
}


def is_cifar(path: object) -> bool:
    """Return True for a file with CIFAR's images, and for a folder that has such files and no subfolders."""
    if not isinstance(path, Path):
        return False
    if path.name in (*_CIFAR_10, *_CIFAR_100) and _is_batch(path):
        return True
    has_batches = is_dir(path) and any(_is_batch(path / name) for name in (*_CIFAR_10, *_CIFAR_100))
    return has_batches and not any(is_dir(each) and each.name[0] != "." for each in path.iterdir())


def _is_batch(file: Path) -> bool:
    """Tell whether a file with one of CIFAR's names is a batch. `train` and `test` also need `meta`."""
    return is_file(file) and (file.name in _CIFAR_10 or is_file(file.with_name("meta")))


def read_cifar(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Read CIFAR's folders or files as images of the shape `(3, 32, 32)`. A folder keeps its test set.

    Raises:
        ValueError: a file is damaged or has other content, or it lacks the labels that `target` names.
    """
    arrays = []
    classes: list[str] = []
    for file, client, part in (each for piece in pieces for each in _batch_files(piece)):
        images, labels, names = _read_batch(file, options.target)
        arrays.append(Piece((images, labels), client, part))
        classes += [name for name in names if name not in classes]
    source = read_objects(arrays, replace(options, target=False if options.target is False else None))
    source.classes = classes or None
    source.task = "classification"
    source.field_options.add("target")
    for folder in (piece.content for piece in pieces if is_dir(piece.content)):
        expected = _CIFAR_100 if is_file(folder / "meta") else _CIFAR_10
        missing = [name for name in expected if not is_file(folder / name)]
        if missing:
            source.notes.append(f"{folder.name} lacks {', '.join(missing)}, so it is not the whole data set")
    return source


def _batch_files(piece: Piece) -> Iterator[Piece]:
    """Yield a piece's files with their splits. A folder that is passed as `test` gives only its test set."""
    if not is_dir(piece.content):
        yield piece
        return
    files = {piece.content / name: part for name, part in (_CIFAR_10 | _CIFAR_100).items()}
    files = {file: part for file, part in files.items() if _is_batch(file)}
    for file, part in files.items():
        if piece.part == part or piece.part not in files.values():
            yield Piece(file, piece.client, piece.part or part)


def _read_batch(file: Path, target: Any) -> tuple[Array, Array, list[str]]:
    """Return a file's images, its labels, and the names of all classes. Without names, labels are numbers."""
    content = _load(file)
    rows = content.get("data")
    keys = [key for key in _LABELS if key in content]
    if not (keys and isinstance(rows, np.ndarray) and rows.dtype == np.uint8 and rows.shape[1:] == (3072,)):
        raise ValueError(f"{file} is not a CIFAR file: it needs labels, and rows of 3,072 bytes as 'data'")
    key = target or keys[0]
    if key not in keys:
        raise option_error(
            "target", f"is {target!r}, which CIFAR lacks; write {' or '.join(keys)}, or remove it"
        )
    labels = content[key].tolist() if isinstance(content[key], np.ndarray) else content[key]
    if not (isinstance(labels, list) and len(labels) == len(rows) and all(type(n) is int for n in labels)):
        raise ValueError(f"{file} is not a CIFAR file: it needs one integer label for each image")
    images = rows.reshape(-1, 3, 32, 32)
    meta = file.with_name(_LABELS[key][0])
    if not is_file(meta):
        return images, np.array(labels), []
    names = _load(meta).get(_LABELS[key][1])
    if not isinstance(names, list) or not all(0 <= label < len(names) for label in labels):
        raise ValueError(f"{meta} lacks the names of some classes in {file.name}; download both again")
    names = [name.decode(errors="replace") if isinstance(name, bytes) else str(name) for name in names]
    return images, np.array(names, object)[labels], names


def _load(file: Path) -> dict[str, Any]:
    try:
        return load_batch(file)
    except pickle.UnpicklingError as error:
        raise ValueError(f"{file} cannot be read: {error}; download CIFAR's Python version again") from error
