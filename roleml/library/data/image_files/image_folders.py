"""Images whose labels are the names of their folders, or stand in a table."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from functools import cache
from pathlib import Path

import numpy as np

from roleml.library.data.common.folder_layout import PlacedFile, detect_splits, files_in
from roleml.library.data.common.held_out_clients import error_for_names, without_held_out
from roleml.library.data.common.options import ReadOptions, listed
from roleml.library.data.common.reader_tools import Piece
from roleml.library.data.common.source import Source
from roleml.library.data.common.strings import name_of, some
from roleml.library.data.image_files.image_source import ListedImages
from roleml.library.data.image_files.pixels import ImageFiles, is_image
from roleml.shared.errors import option_error
from roleml.shared.paths import is_file


def read_folders(pieces: Sequence[Piece], options: ReadOptions, held_out: Collection[Path] = ()) -> Source:
    """Read images whose labels are the names of their folders, as in `train/north/cat/1.jpg`.

    `pieces` has the root folders. Folders for the split (`train`) and the client (`north`) are optional.
    Images below the `held_out` paths are not trained on.

    Raises:
        ValueError: there are no such images.
    """
    if options.by not in (None, False, "folder"):
        raise option_error(
            "by", f"is {options.by!r}, but {pieces[0].content} has no table; write 'by: folder'"
        )
    classes = set(map(name_of, listed(options.classes) or (options.schema or {}).get("classes", ())))
    images = []
    labels = []
    notes: list[str] = []
    warnings: list[str] = []
    for root, client, part in pieces:
        placed_images = _find_labelled_images(root, classes, warnings)
        if held_out and part is None:
            found = [Piece(entry.file, part=entry.part) for entry in placed_images]
            kept = {piece.content for piece in without_held_out(found, held_out)}
            placed_images = [entry for entry in placed_images if entry.file in kept]
        training = [entry for entry in placed_images if entry.part == "train"] or placed_images
        has_client_folders = (
            options.by == "folder"
            or _outer_folders_are_clients(training, classes)
            or _outer_folders_are_clients(placed_images, classes)
        )
        top_names = some(sorted({entry.names[0] for entry in training}))
        if has_client_folders and options.by is False and not classes:
            has_client_folders = False
            warnings.append(
                f"the folders {top_names} of {root} are read as classes, but they contain the same folders; "
                "if they are clients, write 'by: folder'. Otherwise, list the 'classes'"
            )
        elif has_client_folders and options.by is None and not classes:
            notes.append(
                f"the folders {top_names} are read as clients; if they are classes, list them in 'classes'"
            )
        elif not has_client_folders and not classes:
            _refuse_nested_copy(root, placed_images)
            if (
                all(len(entry.names) > 1 for entry in placed_images)
                and len({entry.names[1] for entry in placed_images}) > 1
            ):
                notes.append(
                    f"the folders {top_names} are read as classes; if they are clients, write 'by: folder'"
                )
        for file, names, own_part in placed_images:
            has_client = has_client_folders and len(names) > 1  # the test images may be those of all clients
            if has_client_folders and not has_client and (part or own_part or "train") == "train":
                raise ValueError(f"{file} lacks a folder: 'by: folder' needs paths such as north/cat/1.jpg")
            inner = names
            owner = None
            if has_client:
                owner = names[0]
                inner = names[1:]
            labels.append(next((name for name in inner if name in classes), inner[0]))
            images.append(Piece(file, client or owner, part or own_part))
    files = [image.content for image in images]
    if not classes:
        labels = _unify_label_case(labels, images)
    reader = ImageFiles(files, options)
    source = Source(
        "images",
        reader,
        np.array(labels, object),
        *Source.places(images),
        task="classification",
        files=files,
        notes=notes,
        warnings=warnings,
        held_out_error=error_for_names(images),
    )
    reader.check(source)
    return source


def read_listed_images(
    rows: Source, names: Sequence[str], tables: Sequence[Path], options: ReadOptions
) -> Source:
    """Read the images that a table lists, and give each the label, split and client of its row in `rows`.

    For each row, `names` has the image's file name, and `tables` the path of the table file. An image is
    searched in and below the folder of its table.
    """

    @cache
    def index_images(folder: Path) -> dict[str, list[Path]]:
        """Map lower-case file names, with and without suffix, to the image files below a folder."""
        matches = defaultdict(list)
        for file in filter(is_image, files_in(folder)):
            matches[name_of(file.name).lower()].append(file)
            matches[name_of(file.stem).lower()].append(file)
        return matches

    def find_image(name: str, table: Path) -> Path:
        """Return the path of the image `name`, searched in and below the folder of the file `table`.

        The path does not exist if nothing matches. Raise ValueError if several images match.
        """
        folder = table.parent
        file = folder / name.replace("\\", "/")
        if is_file(file):
            return file
        subfolder = file.parent.name if file.parent != folder else None
        matches = [
            candidate
            for candidate in index_images(folder)[file.name.lower()]
            if subfolder in (None, candidate.parent.name)
        ]
        if len(matches) > 1:  # train.csv names the images in train
            matches = [
                candidate for candidate in matches if candidate.parent.name.startswith(table.stem)
            ] or matches
        if len(matches) > 1:
            raise ValueError(
                f"{name!r} may be {matches[0]} or {matches[1]}; write its folder in the table, too"
            )
        if matches:
            return matches[0]
        return file

    files = [find_image(name or "(no name)", table) for name, table in zip(names, tables, strict=True)]
    reader = ImageFiles(files, options)
    source = ListedImages(
        "images",
        reader,
        rows.labels,
        rows.parts,
        rows.owners,
        rows.target,
        rows.classes,
        files=files,
        notes=rows.notes,
        warnings=rows.warnings,
        groups=rows.groups,
        times=rows.times,
        listing=rows,
    )
    reader.check(source)
    return source


def _find_labelled_images(root: Path, classes: Collection[str], warnings: list[str]) -> list[PlacedFile]:
    """Return the image files in class folders below `root`, each with its split and folder names.

    `classes` are the class names known in advance. Append to `warnings` if files are skipped or linked
    twice. Raise ValueError if there are no such images.
    """
    images = []
    other_suffixes = Counter[str]()
    depth = len(root.parts)
    for file in files_in(root):
        names = tuple(map(name_of, file.parts[depth:-1]))
        if is_image(file):
            images.append(PlacedFile(file, names))
        elif names:
            other_suffixes[file.suffix.lower() or "without a suffix"] += 1
    labelled = [image for image in detect_splits(images, classes) if image.names]
    unread = ", ".join(f"{count} {suffix}" for suffix, count in other_suffixes.items())
    if not labelled:
        raise ValueError(
            f"there are no images with a class in {root}: it needs a table of files and labels, or a folder "
            f"for each class, such as {root.name}/cat/1.jpg"
            + (f"; Pillow cannot read the files there ({unread})" if other_suffixes else "")
        )
    if other_suffixes:
        warnings.append(f"{root} has files that Pillow cannot read, which were skipped: {unread}")
    first_by_folder: dict[Path, PlacedFile] = {}
    for image in {image.file.parent: image for image in labelled}.values():
        other = first_by_folder.setdefault(image.file.parent.resolve(), image)
        if other.names != image.names:
            warnings.append(
                f"{other.file.parent} and {image.file.parent} are one folder, so its images count twice, and "
                "may have two classes; remove the link"
            )
            break
    lost = {image.file for image in images} - {image.file for image in labelled}
    if lost:
        warnings.append(
            f"{len(lost):,} images were skipped because they are outside the class and split folders: "
            f"{some(sorted(lost), 3)}"
        )
    return labelled


def _refuse_nested_copy(root: Path, images: Sequence[PlacedFile]) -> None:
    """Raise ValueError if a class folder contains folders for all other classes.

    Such a folder is a second copy of the dataset, as some archives have.
    """
    subfolders: dict[str, set[str]] = defaultdict(set)
    for image in images:
        subfolders[image.names[0]].update(image.names[1:2])
    for name, inner in subfolders.items():
        if len(inner) > 1 and inner == subfolders.keys() - {name}:
            raise ValueError(
                f"the folder {name!r} in {root} has the classes {some(sorted(inner))} once more; remove it, "
                "or name only that folder"
            )


def _unify_label_case(labels: list[str], images: Sequence[Piece]) -> list[str]:
    """Return the images' labels with one spelling per class, so that `train/Cat` and `test/cat` are equal.

    Nothing changes if two sibling folders differ only in case, or if all labels are single characters.
    """
    class_folders = {(label, image.client, image.part) for label, image in zip(labels, images, strict=True)}
    spelling_counts = Counter((label.casefold(), *place) for label, *place in class_folders)
    if max(spelling_counts.values()) > 1 or all(len(label) == 1 for label, *_ in class_folders):
        return labels
    spelling = {label.casefold(): label for label in sorted(set(labels))}
    return [spelling[label.casefold()] for label in labels]


def _outer_folders_are_clients(images: Sequence[PlacedFile], classes: Collection[str]) -> bool:
    """Guess whether the outermost folders name clients, as in `north/cat/1.jpg` and `south/cat/2.jpg`.

    They do if they contain only folders, whose names repeat or are among the known `classes`.
    """
    pairs = {image.names[:2] for image in images}
    if any(len(pair) < 2 or pair[0] in classes for pair in pairs):
        return False
    if classes:
        return any(name in classes for image in images for name in image.names)
    return 1 < len({inner for _, inner in pairs}) < len(pairs)
