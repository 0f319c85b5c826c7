"""The choice of the reader for a path or an object."""

from __future__ import annotations

import inspect
import os
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np

from roleml.library.data.folder_layout import PART_NAMES, Placed, files_in, placed
from roleml.library.data.holdout import check_keys
from roleml.library.data.leaf import is_leaf, read_leaf
from roleml.library.data.mnist import read_parts
from roleml.library.data.object_reader import image_column, is_itemised, read_objects
from roleml.library.data.options import DataOptions
from roleml.library.data.site_rules import require_no_columns
from roleml.library.data.sources import Piece, Source, extra, name_of, some
from roleml.library.data.tables.formats import FORMATS, as_cell, columns_of, has_images, is_frame, suffix_of
from roleml.library.data.tables.source import IMAGE_SUFFIXES, read_tables
from roleml.shared.errors import option_error
from roleml.shared.importing import load_definition
from roleml.shared.suggestions import did_you_mean, nearest

__all__ = ["open_source"]

#: the parts in a client's tuple, by its length
_IN_TUPLE = {2: ("train", "test"), 3: ("train", "validation", "test")}
_UNUSED_IMAGES = "the images beside the table are not used; if a column has their names, name it in 'files'"

_BUILT_IN = ("digits", "mnist")


def open_source(source: Any, options: DataOptions) -> Source:
    """Return all samples of a source, with those that the options `validation` and `test` name.

    Raises:
        FileNotFoundError: a path does not exist.
        ValueError: the data cannot be read, or are ambiguous.
    """
    own = [Piece(options.validation, part="validation"), Piece(options.test, part="test")]
    given = [Piece(source), *(each for each in own if not isinstance(each.content, int | float | None))]
    warnings: list[str] = []
    pieces = [piece for each in given for piece in _pieces(each, options, warnings)]
    first = pieces[0].content
    if isinstance(first, tuple) and is_frame(first[0]):
        options = replace(options, target=_target_names(*first))
        pieces = [each._replace(content=_joined(options.target, *each.content)) for each in pieces]
    kinds = {_kind(piece.content, options) for piece in pieces}
    if len(kinds) > 1:
        raise ValueError(f"the data are a mix of {' and '.join(sorted(kinds))}; use one kind")
    if kinds != {"tables"}:
        for each in pieces:
            require_no_columns(each.content)
    if options.raw and kinds != {"arrays"}:
        raise option_error(
            "raw", f"is for datasets, loaders and arrays, and the data are {kinds.pop()}; remove it"
        )
    readers = {"tables": read_tables, "files of LEAF": read_leaf, "arrays": read_objects}
    if kinds == {"image folders"}:
        from roleml.library.data.image_folders import read_folders  # needs Pillow

        readers["image folders"] = read_folders
    found = readers[kinds.pop()](pieces, options)
    check_keys(found, options)
    found.warnings += [each for each in warnings if each != _UNUSED_IMAGES or not found.files]
    if isinstance(source, list | tuple) and not options.by:
        found.clients = list(dict.fromkeys(each.client for each in pieces if each.client))
    return found


def _kind(content: Any, options: DataOptions) -> str:
    if is_itemised(content, options):
        return "arrays"
    if isinstance(content, Path):
        if content.is_dir():
            return "image folders"
        if is_leaf(content):
            return "files of LEAF"
        return "tables"
    rows = isinstance(content, list) and content and isinstance(content[0], Mapping)
    if rows or (is_frame(content) and not image_column(content)):
        return "tables"
    return "arrays"


def _pieces(piece: Piece, options: DataOptions, warnings: list[str]) -> Iterator[Piece]:
    """Yield the files, image folders and objects that a source consists of."""
    content, client, part = piece
    if isinstance(content, str | os.PathLike):
        path = Path(content).expanduser().absolute()
        loaded = _loaded(path, os.fspath(content))
        if loaded is None:
            files = _in_folder(path, options, warnings) if path.is_dir() else [Piece(path)]
            for each in files:
                yield Piece(_with_images(each.content), client or each.client, part or each.part)
            return
        require_no_columns(path)
        inner = [Piece(loaded, client, part)]
    elif callable(content) and not hasattr(content, "__len__"):
        _check_function(content, part)
        if options.clients is None:
            raise ValueError("the data are a function of the client's number; add 'clients'")
        inner = [Piece(content(number), str(number), part) for number in range(options.clients)]
    elif hasattr(content, "column_names") and hasattr(content, "take") and not hasattr(content, "__len__"):
        raise ValueError(
            "the data are an IterableDataset, and a stream cannot be divided among clients; load them "
            "without streaming=True, or pass datasets.Dataset.from_list(list(stream.take(10_000)))"
        )
    elif hasattr(type(content), "collect"):  # a LazyFrame of polars
        inner = [Piece(content.collect(), client, part)]
    elif isinstance(content, Mapping) and {"data", "target", "DESCR"} <= content.keys():  # of scikit-learn
        inner = [Piece((content["data"], content["target"]), client, part)]
    elif isinstance(content, Mapping) and content and all(map(_is_source, content.values())):
        parts = {name: PART_NAMES[str(name).lower()] for name in content if str(name).lower() in PART_NAMES}
        inner = [Piece(content[name], client, part or own) for name, own in parts.items()]
        inner = inner or [Piece(each, client or name_of(name), part) for name, each in content.items()]
        others = content.keys() - parts.keys()
        if parts and others:
            warnings.append(f"left out, as these are not names of parts: {some(sorted(others))}")
    elif isinstance(content, list | tuple) and _is_pair(content):
        yield Piece(tuple(content), client, part)
        return
    elif client is not None and part is None and _are_parts(content):
        inner = [Piece(each, client, own) for own, each in zip(_IN_TUPLE[len(content)], content, strict=True)]
    elif isinstance(content, list | tuple) and content and _is_source(content[0], among_clients=True):
        inner = [
            Piece(each, client or name, part) for name, each in zip(_names(content), content, strict=True)
        ]
    else:
        if isinstance(content, tuple):
            content = list(content)
        yield Piece(content, client, part)
        return
    for each in inner:
        yield from _pieces(each, options, warnings)


def _names(sources: Sequence[Any]) -> list[str]:
    """Return the names of clients: those of their files, or of the folders above them, or else numbers."""
    if all(isinstance(each, str | os.PathLike) and os.path.exists(each) for each in sources):
        paths = [Path(os.path.abspath(each)) for each in sources]
        stems = [each.name if each.is_dir() else Path(each.name.removesuffix(".gz")).stem for each in paths]
        folders = [each.parent.name for each in paths]
        for names in (stems, folders, list(map("/".join, zip(folders, stems, strict=True)))):
            if len(set(names)) == len(names) and all(names):
                return list(map(name_of, names))
    return list(map(str, range(len(sources))))


def _check_function(function: Any, part: str | None) -> None:
    """Raise ValueError if a function cannot be called with the number of a client."""
    try:
        inspect.signature(function).bind(0)
    except TypeError as error:
        raise option_error(
            part or "data",
            f"is a function, so it gets a client's number and must return samples: "
            f"{error}; set other arguments with functools.partial",
        ) from None


def _are_parts(value: Any) -> bool:
    """Tell whether the data of a client are a tuple such as `(train_loader, test_loader)`."""
    return (
        isinstance(value, tuple)
        and len(value) in _IN_TUPLE
        and all(_is_source(each) and not isinstance(each, Mapping) for each in value)
    )


def _is_pair(value: list[Any] | tuple[Any, ...]) -> bool:
    """Tell whether a value is `(x, y)`, and not one sample or the data of two clients."""
    if len(value) != 2 or not all(
        isinstance(each, list | range) or getattr(each, "shape", ()) for each in value
    ):
        return False
    return isinstance(value, tuple) or (hasattr(value[0], "shape") and not is_frame(value[1]))


def _is_source(value: Any, *, among_clients: bool = False) -> bool:
    """Tell whether a value has samples, and is not a sample, a row or a column."""
    if isinstance(value, str):
        suffix = re.fullmatch(r"\S+(\.\w+)", value)
        return os.path.exists(value) or bool(suffix and suffix[1].lower() in FORMATS)
    if isinstance(value, tuple | list):
        if isinstance(value, list):
            return among_clients
        if _is_pair(value):
            return _length(value[0]) == len(value[1])
        return _are_parts(value)
    if isinstance(value, Mapping):
        return all(
            _is_source(each, among_clients=True) or getattr(each, "shape", ()) for each in value.values()
        )
    dataset = hasattr(value, "__len__") and not hasattr(value, "shape") and not isinstance(value, range)
    return isinstance(value, os.PathLike) or is_frame(value) or dataset


def _length(x: Any) -> int:
    if hasattr(x, "shape"):
        return int(x.shape[0])
    return len(x)


def _target_columns(y: Any) -> dict[str, Any]:
    if is_frame(y):
        return {str(name): np.asarray(y[name]) for name in columns_of(y)}
    name = str(getattr(y, "name", None) or "target")
    if isinstance(y, list):
        return {name: y}
    return {name: np.asarray(y)}


def _target_names(x: Any, y: Any) -> list[str]:
    """Return names for the labels that do not replace a column of `x`, unless that column is the labels."""
    columns = {str(name): name for name in columns_of(x)}
    names = []
    for name, labels in _target_columns(y).items():
        if name in columns and list(map(as_cell, x[columns[name]])) != list(map(as_cell, labels)):
            name = f"{name} (y)"
        names.append(name)
    return names


def _joined(names: list[str], x: Any, y: Any) -> Any:
    """Return a table with the labels as further columns, matched by position."""
    if len(x) != len(y):
        raise ValueError(f"there are {len(x)} samples x, but {len(y)} labels y")
    labels = dict(zip(names, _target_columns(y).values(), strict=True))
    if hasattr(x, "assign"):  # this keeps the types of pandas
        return x.rename(columns=str).assign(**{name: list(values) for name, values in labels.items()})
    return {name: x[name] for name in columns_of(x)} | labels


def _instead_of(path: Path, name: str) -> str:
    """Return advice for data that do not exist. A single word may be the name of a well-known dataset."""
    if path.parent.is_dir():
        beside = os.listdir(path.parent)
    else:
        beside = []
    if not re.fullmatch(r"[\w-]+", name):
        return did_you_mean(path.name, beside)
    near = nearest(name, _BUILT_IN, likeness=0.85) or nearest(name, beside)
    if near:
        return f"; did you mean {near!r}?"
    return (
        ". RoleML downloads no data, and only 'digits' and 'mnist' are built in. Name a table, a folder of "
        "images, or an object such as my_app.dataset, which may be a dataset of torchvision"
    )


def _loaded(path: Path, name: str) -> Any:
    """Return the object that a name or a path stands for, or None if its files have to be read."""
    if not path.exists():
        if name in _BUILT_IN:
            from roleml.library.data.digits import DigitsDataset, MNIST5kDataset

            if name == "digits":
                return DigitsDataset.read()
            x, y = MNIST5kDataset.read()
            return x.reshape(-1, 1, 28, 28), y
        missing = FileNotFoundError(f"there is no folder or file {path}{_instead_of(path, name)}")
        if not re.fullmatch(r"\w+(\.\w+)+", name) or suffix_of(path) in (*FORMATS, ".npz", ".zip", ".xls"):
            raise missing
        try:
            return load_definition(name)
        except ImportError as error:
            if error.name is None or not f"{name}.".startswith(f"{error.name}."):
                raise  # the module exists, and lacks what it imports
            raise missing from error
    if suffix_of(path) == ".npz":
        with np.load(path) as file:
            arrays = {_as_in_keras(key.lower()): file[key] for key in file}
        pairs = {
            key[2:] or "train": (x, arrays.get(f"y{key[1:]}")) for key, x in arrays.items() if key[0] == "x"
        }
        if not pairs or any(y is None for _, y in pairs.values()):
            raise ValueError(f"{path} has {some(arrays)}; it needs x and y, or x_train, y_train and so on")
        return pairs
    if (path / "dataset_dict.json").exists() or (
        (path / "state.json").exists() and any(path.glob("*.arrow"))
    ):
        return extra("datasets", "datasets", path).load_from_disk(str(path))
    return read_parts(path) or None


def _as_in_keras(key: str) -> str:
    """Return `x_train` for `train_images`, as MedMNIST names it, and `y_train` for `train_labels`."""
    part, _, kind = key.rpartition("_")
    axis = {"images": "x", "x": "x", "labels": "y", "y": "y"}.get(kind)
    if axis:
        return f"{axis}_{part}".rstrip("_")
    return key


def _with_images(path: Path) -> Any:
    """Return the dataset in a Parquet file of Hugging Face that contains images, and else the path."""
    if suffix_of(path) != ".parquet" or not path.is_file() or not has_images(path):
        return path
    require_no_columns(path)
    return extra("datasets", "datasets", path).Dataset.from_parquet(str(path))


def _in_folder(root: Path, options: DataOptions, warnings: list[str]) -> list[Piece]:
    """Return the tables in a folder with their clients and parts, or the folder if it has images by class."""
    files = files_in(root)
    images = [file for file in files if file.name.lower().endswith(IMAGE_SUFFIXES)]
    known = [file for file in files if file.name.lower().removesuffix(".gz").endswith(tuple(FORMATS))]
    known = [file for file in known if file.stem.lower() not in ("readme", "license")]
    tables = [file for file in known if suffix_of(file) not in (".txt", ".md", ".json") or is_leaf(file)]
    if 2 * len(images) >= len(known) and images:
        one_each = {file.parent: file for file in images}
        folders = placed([Placed(file, folder.relative_to(root).parts) for folder, file in one_each.items()])
        by_table = options.target or options.files or options.by not in (None, False, "folder")
        by_table = by_table or (tables and (options.time_column or options.group not in (None, "folder")))
        by_table = by_table or (any(file.stem == "metadata" for file in tables) and options.by is not False)
        if not by_table and len({each.names for each in folders} - {()}) > 1:
            if tables and options.by is None and not options.classes:
                warnings.append(
                    f"the folders of {root} are the classes, and {some(tables, 3)} is not used; if it has "
                    "the labels, name their column in 'target', or else list the 'classes'"
                )
            return [Piece(root)]
        if tables and len(images) >= 10 * len(tables) and not options.columns:
            warnings.append(_UNUSED_IMAGES)
    else:
        tables = tables or known
    if not tables:
        return [Piece(root)]
    stems = (re.sub(r"(-\d+-of-\d+.*)?\.\w+$", "", file.name.removesuffix(".gz")) for file in tables)
    paths = [
        Placed(file, (*file.parent.relative_to(root).parts, stem))
        for file, stem in zip(tables, stems, strict=True)
    ]
    found = placed(paths)
    unused = set(tables) - {each.file for each in found}
    if unused:
        warnings.append(f"left out, as these files do not belong to a part: {some(sorted(unused))}")
    depth = None if options.by == "file" else 1
    clients = ["/".join(each.names[:depth]) or None for each in found]
    training = {client for client, each in zip(clients, found, strict=True) if each.part in (None, "train")}
    if len(training) > 1 or options.by in ("file", "folder"):
        return [Piece(each.file, client, each.part) for client, each in zip(clients, found, strict=True)]
    return [Piece(each.file, None, each.part) for each in found]
