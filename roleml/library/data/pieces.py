"""The user's data as pieces: lists, mappings, functions and folders are expanded into files and objects."""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass
from itertools import islice
from pathlib import Path
from typing import Any

from roleml.core.actor import rng_state
from roleml.library.data.builtin.digit_files import read_digits, read_mnist
from roleml.library.data.builtin.mnist import read_parts
from roleml.library.data.common.folder_layout import PART_NAMES, PlacedFile, detect_splits, folders_in
from roleml.library.data.common.held_out_clients import (
    held_out_paths,
    without_held_out,
)
from roleml.library.data.common.options import PARTS, DataOptions
from roleml.library.data.common.reader_tools import Piece, extra
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.in_python.broken_files import note_broken_files, recording_paths
from roleml.library.data.in_python.data_modules import loaders_of
from roleml.library.data.in_python.dataset_items import is_array
from roleml.library.data.in_python.keras_data import (
    has_keras_batches,
    is_keras_dataset,
    refuse_weights_and_several_inputs,
    samples_of_batches,
)
from roleml.library.data.in_python.npz_files import NpzPair, read_npz
from roleml.library.data.in_python.streams import (
    UnreadStreamsError,
    is_stream,
)
from roleml.library.data.readers import reader_of
from roleml.library.data.splits.site_rules import refuse_column_rule
from roleml.library.data.tables.column_guesses import IMAGE_SUFFIXES
from roleml.library.data.tables.formats import FORMATS, has_images, is_frame, suffix_of
from roleml.library.models.conversations import is_list_of_messages
from roleml.library.models.recognition import is_data_module, is_data_module_class
from roleml.shared.errors import option_error
from roleml.shared.importing import load_definition
from roleml.shared.paths import exists, is_dir, is_file
from roleml.shared.signatures import signature_of
from roleml.shared.suggestions import did_you_mean, nearest

#: the parts in a client's tuple, by its length
SPLITS_BY_TUPLE_LENGTH = {2: ("train", "test"), 3: ("train", "validation", "test")}
UNUSED_IMAGES = "the images beside the table are not used; if a column has their names, name it in 'files'"

_ROTATED = re.compile(r"\.(csv|tsv|jsonl)[-.][-\d]+(\.gz)?$")
_BUILT_IN = ("digits", "mnist")
#: Many other files have these suffixes, so they only count as tables in a folder without other data.
_UCI_SUFFIXES = (".data", ".dat")


@dataclass
class Found:
    """The single files, image folders and objects in the user's data, each with its client and split."""

    #: the user's data, without the paths that `test` or `validation` name
    source: Any
    pieces: list[Piece]
    warnings: list[str]
    #: the entries of `source`, if it is a list of paths
    listed_paths: list[Piece]
    #: the paths of `test` and `validation`, which must not train
    held_out: Collection[Path]
    #: True if RoleML has searched a folder for the pieces
    is_folder: bool

    @property
    def is_tuple_of_splits(self) -> bool:
        """True for data such as `(train, test)`, which may also be two clients."""
        return _has_splits(self.source) and not any(map(_has_splits, self.source))


def find_pieces(
    source: Any, options: DataOptions, *, trains_on_held_out: bool, stopped: UnreadStreamsError | None
) -> Found:
    """Expand the user's data, and those of `validation` and `test`. See `open_source` for the arguments."""
    held_out = [Piece(options.validation, part="validation"), Piece(options.test, part="test")]
    roots = [Piece(source), *(each for each in held_out if not isinstance(each.content, int | float | None))]
    excluded = set() if trains_on_held_out else held_out_paths(roots)
    listed_paths = without_held_out(_listed_paths(source), excluded)
    if listed_paths and len(listed_paths) < len(source):
        source = [piece.content for piece in listed_paths]
        roots[0] = Piece(source)
    is_folder = options.reader is None and isinstance(source, str | os.PathLike) and os.path.isdir(source)
    if stopped is not None:
        return Found(source, stopped.pieces, list(stopped.warnings), listed_paths, excluded, is_folder)
    if options.reader is not None:
        roots = [piece for each in roots for piece in _read_with(options.reader, each)]
    warnings: list[str] = []
    pieces = [piece for each in roots for piece in _expand(each, options, warnings)]
    pieces = _without_held_out_files(pieces, excluded, options)
    return Found(source, pieces, warnings, listed_paths, excluded, is_folder)


def may_have_streams(source: Any, reader: Any) -> bool:
    """Tell, without reading them, whether these data could give a client a stream."""
    if reader is not None or is_stream(source) or is_data_module(source):
        return True
    if isinstance(source, Mapping | list | tuple):
        entries = source.values() if isinstance(source, Mapping) else source
        return any(may_have_streams(entry, None) for entry in islice(entries, len(PARTS)))
    if isinstance(source, str):  # it may name an object
        return source not in _BUILT_IN and not os.path.exists(source)
    return callable(source)


def _listed_paths(source: Any) -> list[Piece]:
    """Return each path with its client if the data are a list or tuple of existing paths, and else none."""
    if not isinstance(source, list | tuple) or not _are_existing_paths(source):
        return []
    return [Piece(Path(path), name) for name, path in zip(_client_names(source), source, strict=True)]


def _without_held_out_files(
    pieces: list[Piece], held_out: Collection[Path], options: DataOptions
) -> list[Piece]:
    """Take the `held_out` files out of the clients. A single one that remains is divided, like any file."""
    kept = without_held_out(pieces, held_out)
    clients = {piece.client for piece in kept if piece.part in (None, "train")}
    if len(kept) < len(pieces) and len(clients) == 1 and options.by not in ("file", "folder"):
        return [piece._replace(client=None) for piece in kept]
    return kept


def _has_splits(value: Any) -> bool:
    """Return True for a tuple such as `(train, test)` that cannot be `(x, y)`."""
    return _is_tuple_of_splits(value) and not _is_xy_pair(value)


def _are_existing_paths(values: Sequence[Any]) -> bool:
    return all(isinstance(path, str | os.PathLike) and os.path.exists(path) for path in values)


def _read_with(reader: Any, piece: Piece) -> Iterator[Piece]:
    """Call the user's `reader` with each path in `piece`, and yield the results with their client and split.

    The paths may be in a list with one for each client, or in a mapping by the names of clients or splits.
    """
    content, client, part = piece
    if isinstance(content, Mapping) and content:
        for name, paths in content.items():
            split = PART_NAMES.get(str(name).lower())
            if split is None:
                yield from _read_with(reader, Piece(paths, client or name_of(name), part))
            else:
                yield from _read_with(reader, Piece(paths, client, part or split))
    elif isinstance(content, list | tuple) and content:
        for name, path in zip(_client_names(content), content, strict=True):
            yield from _read_with(reader, Piece(path, client or name, part))
    elif isinstance(content, str | os.PathLike):
        samples = _call_reader(reader, Path(content).expanduser().absolute())
        if _has_splits(samples):
            for split, each in zip(SPLITS_BY_TUPLE_LENGTH[len(samples)], samples, strict=True):
                yield Piece(each, client, part or split)
        else:
            yield Piece(samples, client, part)
    else:
        raise option_error(
            "reader", f"needs paths, and the data have a {type(content).__name__}; pass paths, or remove it"
        )


def read_for_prediction(reader: Any, path: str | os.PathLike[str]) -> Any:
    """Return the samples that a user's reader finds at a path. Raise ValueError if it splits them."""
    first, *others = _read_with(reader, Piece(path))
    if others:
        raise option_error("reader", "returns several splits; call it yourself, and pass one of them")
    return first.content


def _call_reader(reader: Any, path: Path) -> Any:
    """Return `reader(path)`. Its random numbers, as for `random_split`, are the same on each machine."""
    if not exists(path):
        raise FileNotFoundError(f"there is no folder or file {path}")
    refuse_column_rule(path)
    if not callable(reader):
        raise option_error(
            "reader", f"is a {type(reader).__name__} object; pass a class or function that takes a path"
        )
    with rng_state.seeded("reader"), recording_paths() as paths:
        try:
            samples = reader(str(path))
        except Exception as error:
            note_broken_files(error, paths)
            raise
    if samples is None:
        raise option_error("reader", "returned None; make it return a dataset, a loader or arrays")
    return samples


def _expand(piece: Piece, options: DataOptions, warnings: list[str]) -> Iterator[Piece]:
    """Expand the user's data recursively into single files, image folders and objects.

    Each result has its client and split. For example, `{"train": "a.csv", "test": "b.csv"}` yields two
    files, and a list yields one entry per client. Append to `warnings` if something is skipped.
    """
    content, client, part = piece
    refuse_weights_and_several_inputs(content, options)
    if isinstance(content, str | os.PathLike):
        yield from _expand_path(piece, options, warnings)
        return
    if reader_of(content):
        yield piece
        return
    if is_data_module(content):
        inner = _pieces_of_data_module(piece, options)
    elif callable(content) and not hasattr(content, "__len__"):
        _check_function(content, part)
        if options.clients is None:
            raise ValueError("the data are a function of the client's number; add 'clients'")
        inner = [Piece(content(number), str(number), part) for number in range(options.clients)]
    elif has_keras_batches(content):
        inner = [Piece(samples_of_batches(content), client, part)]
    elif is_stream(content):
        yield piece
        return
    elif hasattr(type(content), "collect"):  # a LazyFrame of polars
        inner = [Piece(content.collect(), client, part)]
    elif isinstance(content, Mapping) and {"data", "target", "DESCR"} <= content.keys():  # of scikit-learn
        inner = [Piece((content["data"], content["target"]), client, part)]
    elif isinstance(content, Mapping) and _are_data_sources(content.values()):
        parts = {name: PART_NAMES[str(name).lower()] for name in content if str(name).lower() in PART_NAMES}
        inner = [Piece(content[name], client, part or split) for name, split in parts.items()]
        inner = inner or [Piece(each, client or name_of(name), part) for name, each in content.items()]
        others = content.keys() - parts.keys()
        if parts and others:
            warnings.append(f"ignored because these are not split names: {some(sorted(others))}")
    elif isinstance(content, list | tuple) and _is_xy_pair(content):
        yield piece if isinstance(content, NpzPair) else Piece(tuple(content), client, part)
        return
    elif client is not None and part is None and _is_tuple_of_splits(content):
        inner = [
            Piece(each, client, split)
            for split, each in zip(SPLITS_BY_TUPLE_LENGTH[len(content)], content, strict=True)
        ]
    elif isinstance(content, list | tuple) and content and _is_data_source(content[0], among_clients=True):
        inner = [
            Piece(each, client or name, part)
            for name, each in zip(_client_names(content), content, strict=True)
        ]
    else:
        if isinstance(content, tuple):
            content = list(content)
        yield Piece(content, client, part)
        return
    for each in inner:
        yield from _expand(each, options, warnings)


def _expand_path(piece: Piece, options: DataOptions, warnings: list[str]) -> Iterator[Piece]:
    """Expand a piece whose content is a path, or the name of a built-in dataset or of an object."""
    content, client, part = piece
    path = Path(content).expanduser().absolute()
    if exists(path) and reader_of(path):
        yield Piece(path, client, part)
        return
    loaded = _load_as_object(path, os.fspath(content))
    if loaded is not None:
        refuse_column_rule(path)
        yield from _expand(Piece(loaded, client, part), options, warnings)
        return
    for each in _expand_folder(path, options, warnings) if is_dir(path) else [Piece(path)]:
        yield Piece(_load_if_image_parquet(each.content), client or each.client, part or each.part)


def _pieces_of_data_module(piece: Piece, options: DataOptions) -> list[Piece]:
    """Return the loaders of a `LightningDataModule`, without those that `test` or `validation` replace."""
    loaders = loaders_of(piece.content)
    if piece.part is not None:
        if piece.part not in loaders:
            raise ValueError(f"{type(piece.content).__name__} has no loader for the split {piece.part!r}")
        return [piece._replace(content=loaders[piece.part])]
    for split in ("validation", "test"):
        if not isinstance(getattr(options, split), int | float | None):
            loaders.pop(split, None)
    return [Piece(loader, piece.client, split) for split, loader in loaders.items()]


def _client_names(sources: Sequence[Any]) -> list[str]:
    """Return a distinct client name for each entry of a list of data: its file name, its folder, or its
    index.
    """
    if _are_existing_paths(sources):
        paths = [Path(os.path.abspath(path)) for path in sources]
        stems = [path.name if is_dir(path) else Path(path.name.removesuffix(".gz")).stem for path in paths]
        folders = [path.parent.name for path in paths]
        for names in (stems, folders, list(map("/".join, zip(folders, stems, strict=True)))):
            if len(set(names)) == len(names) and all(names):
                return list(map(name_of, names))
    return list(map(str, range(len(sources))))


def _check_function(function: Any, part: str | None) -> None:
    """Raise ValueError if a function passed as data cannot be called with just a client's number.

    `part` is the option to name in the error, such as "test", or None for `data`.
    """
    if is_data_module_class(function):  # its first parameter is usually a folder or the batch size
        raise option_error(
            part or "data", f"is the class of a data module; pass an instance, such as {function.__name__}()"
        )
    try:
        signature_of(function).bind(0)
    except TypeError as error:
        raise option_error(
            part or "data",
            f"is a function, so it gets a client's number and must return samples: "
            f"{error}; set other arguments with functools.partial",
        ) from None


def _is_tuple_of_splits(value: Any) -> bool:
    """Tell whether the data of a client are a tuple such as `(train_loader, test_loader)`."""
    return (
        isinstance(value, tuple)
        and len(value) in SPLITS_BY_TUPLE_LENGTH
        and all(_is_data_source(entry) and not isinstance(entry, Mapping) for entry in value)
    )


def _is_xy_pair(value: list[Any] | tuple[Any, ...]) -> bool:
    """Tell whether a value is `(x, y)`, and not one sample or the data of two clients."""
    if len(value) != 2 or not all(
        isinstance(entry, list | range) or (is_array(entry) and entry.shape) for entry in value
    ):
        return False
    return isinstance(value, tuple) or (hasattr(value[0], "shape") and not is_frame(value[1]))


def is_empty_list(value: Any) -> bool:
    return isinstance(value, list) and not value


def _are_data_sources(values: Collection[Any]) -> bool:
    """Return True if the values of a mapping are data of clients or parts, and not the columns of a table."""
    filled = [each for each in values if not is_empty_list(each)]
    return bool(filled) and all(map(_is_data_source, filled))


def _is_data_source(value: Any, *, among_clients: bool = False) -> bool:
    """Guess whether a value is a whole collection of samples, such as a path, table, dataset or `(x, y)`.

    A single sample, row or column gives False. A list only counts with `among_clients`, which says that
    the value stands where one client's data are expected.
    """
    if isinstance(value, str):
        suffix = re.fullmatch(r"\S+(\.\w+)", value)
        return os.path.exists(value) or bool(suffix and suffix[1].lower() in FORMATS)
    if isinstance(value, tuple | list):
        if isinstance(value, list):
            return among_clients
        if _is_xy_pair(value):
            return _length(value[0]) == len(value[1])
        return _is_tuple_of_splits(value)
    if isinstance(value, Mapping):
        return not any(map(is_list_of_messages, value.values())) and all(
            _is_data_source(entry, among_clients=True) or getattr(entry, "shape", ())
            for entry in value.values()
        )
    if isinstance(value, os.PathLike) or reader_of(value) or is_stream(value) or is_keras_dataset(value):
        return True
    is_dataset = hasattr(value, "__len__") and not is_array(value) and not isinstance(value, range)
    return is_frame(value) or is_dataset or is_data_module(value)


def _length(x: Any) -> int:
    """Return the number of rows of an array, sparse matrix or list."""
    if hasattr(x, "shape"):
        return int(x.shape[0])
    return len(x)


def _missing_data_hint(path: Path, name: str) -> str:
    """Return the advice to append to a "no such file" error, such as "; did you mean 'digits'?".

    `name` is the text that the user wrote, and `path` its absolute form. A single word may mean a
    well-known dataset.
    """
    if is_dir(path.parent):
        siblings = os.listdir(path.parent)
    else:
        siblings = []
    if not re.fullmatch(r"[\w-]+", name):
        return did_you_mean(path.name, siblings)
    suggestion = nearest(name, _BUILT_IN, likeness=0.85) or nearest(name, siblings)
    if suggestion:
        return f"; did you mean {suggestion!r}?"
    return (
        ". RoleML downloads no data, and only 'digits' and 'mnist' are built in. Name a table, a folder of "
        "images, or an object such as my_app.dataset, which may be a dataset of torchvision"
    )


def _load_as_object(path: Path, name: str) -> Any:
    """Load a built-in dataset, a dotted import path, an `.npz` file, or a Hugging Face or IDX folder.

    `name` is the text that the user wrote, and `path` its absolute form. Return None for other files and
    folders, which the table and image readers handle. Raise FileNotFoundError if nothing has that name.
    """
    if not exists(path):
        if name in _BUILT_IN:
            if name == "digits":
                return read_digits()
            x, y = read_mnist()
            return x.reshape(-1, 1, 28, 28), y
        missing = FileNotFoundError(f"there is no folder or file {path}{_missing_data_hint(path, name)}")
        if not re.fullmatch(r"\w+(\.\w+)+", name) or suffix_of(path) in (*FORMATS, ".npz", ".zip", ".xls"):
            raise missing
        try:
            return load_definition(name)
        except ImportError as error:
            if error.name is None or not f"{name}.".startswith(f"{error.name}."):
                raise  # the module exists, and lacks what it imports
            raise missing from error
    if suffix_of(path) == ".npz":
        return read_npz(path)
    if exists(path / "dataset_dict.json") or (exists(path / "state.json") and any(path.glob("*.arrow"))):
        return extra("datasets", "datasets", path).load_from_disk(str(path))
    return read_parts(path) or None


def _load_if_image_parquet(path: Path) -> Any:
    """Load a Parquet file with an image column as a Hugging Face dataset.

    Return any other path unchanged.
    """
    if suffix_of(path) != ".parquet" or not is_file(path) or not has_images(path):
        return path
    refuse_column_rule(path)
    return extra("datasets", "datasets", path).Dataset.from_parquet(str(path))


def _files_and_stores(root: Path) -> tuple[list[Path], set[Path]]:
    """Return the files below `root`, and those among them that one of the `READERS` recognises.

    A recognised folder stands for all that it contains.
    """
    files: list[Path] = []
    recognised: set[Path] = set()
    stores: set[Path] = set()
    for folder, names in folders_in(root):
        if stores and not stores.isdisjoint(folder.parents):
            continue
        if reader_of(folder):
            stores.add(folder)
            files.append(folder)
        else:
            inner = [folder / name for name in names]
            recognised.update(filter(reader_of, inner))
            files += inner
    return sorted(files, key=lambda file: file.parts), recognised | stores


def _rotation_warnings(files: Sequence[Path]) -> list[str]:
    """Return a warning on rotated logs such as `log.csv.1`, whose names are not those of tables."""
    rotated = [file.name for file in files if _ROTATED.search(file.name)]
    if not rotated:
        return []
    advice = "keep the suffix last, as in log.1.csv, for example with logrotate's 'extension'"
    return [f"the rotated logs {some(rotated, 3)} are not read; {advice}"]


def _expand_folder(root: Path, options: DataOptions, warnings: list[str]) -> list[Piece]:
    """Return the tables or recognised data below `root`, with the clients and splits that paths imply.

    Return only `root` itself if it has images in class folders, or no tables. Append to `warnings` if
    files are unused.
    """
    files, recognised = _files_and_stores(root)
    warnings += _rotation_warnings(files) if options.latest else []
    images = [file for file in files if file.name.lower().endswith(IMAGE_SUFFIXES)]
    readable = [
        file
        for file in files
        if file.name.lower().removesuffix(".gz").endswith(tuple(FORMATS)) or file in recognised
    ]
    readable = [file for file in readable if file.stem.lower() not in ("readme", "license")]
    tables = [
        file for file in readable if suffix_of(file) not in (".txt", ".md", ".json") or file in recognised
    ]
    if 2 * len(images) >= len(readable) and images:
        image_by_folder = {file.parent: file for file in images}
        folders = detect_splits(
            [PlacedFile(file, folder.relative_to(root).parts) for folder, file in image_by_folder.items()]
        )
        by_table = options.target or options.files or options.by not in (None, False, "folder")
        by_table = by_table or (tables and (options.time_column or options.group not in (None, "folder")))
        by_table = by_table or (any(file.stem == "metadata" for file in tables) and options.by is not False)
        if not by_table and len({entry.names for entry in folders} - {()}) > 1:
            if tables and options.by is None and not options.classes:
                warnings.append(
                    f"the folders of {root} are the classes, and {some(tables, 3)} is not used; if it has "
                    "the labels, name their column in 'target'. Otherwise, list the 'classes'"
                )
            return [Piece(root)]
        if tables and len(images) >= 10 * len(tables) and not options.columns:
            warnings.append(UNUSED_IMAGES)
    else:
        tables = tables or readable or [file for file in files if suffix_of(file) in _UCI_SUFFIXES]
    if not tables:
        return [Piece(root)]
    stems = (re.sub(r"(-\d+-of-\d+.*)?\.\w+$", "", file.name.removesuffix(".gz")) for file in tables)
    paths = [
        PlacedFile(file, (*file.parent.relative_to(root).parts, stem))
        for file, stem in zip(tables, stems, strict=True)
    ]
    placed_tables = detect_splits(paths)
    unused = set(tables) - {entry.file for entry in placed_tables}
    if unused:
        warnings.append(f"ignored because these files belong to no split: {some(sorted(unused))}")
    depth = None if options.by == "file" else 1
    clients = ["/".join(entry.names[:depth]) or None for entry in placed_tables]
    training = {
        client for client, entry in zip(clients, placed_tables, strict=True) if entry.part in (None, "train")
    }
    if len(training) > 1 or options.by in ("file", "folder"):
        return [
            Piece(entry.file, client, entry.part)
            for client, entry in zip(clients, placed_tables, strict=True)
        ]
    return [Piece(entry.file, None, entry.part) for entry in placed_tables]
