"""Images whose labels are the names of their folders, or stand in a table."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Sequence
from functools import cache
from pathlib import Path

import numpy as np

from roleml.library.data.folder_layout import Placed, files_in, placed
from roleml.library.data.options import ReadOptions, listed
from roleml.library.data.pixels import ImageFiles, is_image
from roleml.library.data.sources import Piece, Source, name_of, some
from roleml.shared.errors import option_error

__all__ = ["named_images", "read_folders"]


def read_folders(pieces: Sequence[Piece], options: ReadOptions) -> Source:
    """Return the images in folders by class, which may be in folders by part and by client.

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
        found = _images_in(root, classes, warnings)
        training = [each for each in found if each.part == "train"] or found
        nested = options.by == "folder" or _has_clients(training, classes) or _has_clients(found, classes)
        outer = some(sorted({each.names[0] for each in training}))
        if nested and options.by is False and not classes:
            nested = False
            warnings.append(
                f"the folders {outer} of {root} are read as classes, but they contain the same folders; "
                "if they are clients, write 'by: folder', or else list the 'classes'"
            )
        elif nested and options.by is None and not classes:
            notes.append(f"the folders {outer} are clients; if they are classes, list them in 'classes'")
        elif not nested and not classes:
            _refuse_copy(root, found)
            if all(len(each.names) > 1 for each in found) and len({each.names[1] for each in found}) > 1:
                notes.append(f"the folders {outer} are classes; if they are clients, write 'by: folder'")
        for file, names, own_part in found:
            owned = nested and len(names) > 1  # the test images may be those of all clients
            if nested and not owned and (part or own_part or "train") == "train":
                raise ValueError(f"{file} lacks a folder: 'by: folder' needs paths such as north/cat/1.jpg")
            inner = names
            owner = None
            if owned:
                owner = names[0]
                inner = names[1:]
            labels.append(next((name for name in inner if name in classes), inner[0]))
            images.append(Piece(file, client or owner, part or own_part))
    files = [image.content for image in images]
    if not classes:
        labels = _in_one_spelling(labels, images)
    take = ImageFiles(files, options)
    source = Source("images", take, np.array(labels, object), *Source.places(images), files=files)
    source.task = "classification"
    source.notes = notes
    source.warnings = warnings
    take.check(source)
    return source


def named_images(rows: Source, names: Sequence[str], tables: Sequence[Path], options: ReadOptions) -> Source:
    """Return the images that rows name. Each is looked for in and below the folder of its table."""

    @cache
    def below(folder: Path) -> dict[str, list[Path]]:
        found = defaultdict(list)
        for file in filter(is_image, files_in(folder)):
            found[name_of(file.name).lower()].append(file)
            found[name_of(file.stem).lower()].append(file)
        return found

    def find(name: str, table: Path) -> Path:
        folder = table.parent
        file = folder / name.replace("\\", "/")
        if file.is_file():
            return file
        inside = file.parent.name if file.parent != folder else None
        found = [each for each in below(folder)[file.name.lower()] if inside in (None, each.parent.name)]
        if len(found) > 1:  # train.csv names the images in train
            found = [each for each in found if each.parent.name.startswith(table.stem)] or found
        if len(found) > 1:
            raise ValueError(f"{name!r} may be {found[0]} or {found[1]}; write its folder in the table, too")
        if found:
            return found[0]
        return file

    files = [find(name or "(no name)", table) for name, table in zip(names, tables, strict=True)]
    take = ImageFiles(files, options)
    source = Source("images", take, rows.labels, rows.parts, rows.owners, rows.target, files=files)
    source.classes = rows.classes
    source.notes = rows.notes
    source.warnings = rows.warnings
    take.check(source)
    return source


def _images_in(root: Path, classes: Collection[str], warnings: list[str]) -> list[Placed]:
    images = []
    others = Counter[str]()
    depth = len(root.parts)
    for file in files_in(root):
        names = tuple(map(name_of, file.parts[depth:-1]))
        if is_image(file):
            images.append(Placed(file, names))
        elif names:
            others[file.suffix.lower() or "without a suffix"] += 1
    found = [each for each in placed(images, classes) if each.names]
    unread = ", ".join(f"{count} {suffix}" for suffix, count in others.items())
    if not found:
        raise ValueError(
            f"there are no images with a class in {root}: it needs a table of files and labels, or a folder "
            f"for each class, such as {root.name}/cat/1.jpg"
            + (f"; Pillow cannot read the files there ({unread})" if others else "")
        )
    if others:
        warnings.append(f"{root} has files that Pillow cannot read, and they are left out: {unread}")
    first: dict[Path, Placed] = {}
    for each in {each.file.parent: each for each in found}.values():
        other = first.setdefault(each.file.parent.resolve(), each)
        if other.names != each.names:
            warnings.append(
                f"{other.file.parent} and {each.file.parent} are one folder, so its images count twice, and "
                "may have two classes; remove the link"
            )
            break
    lost = {each.file for each in images} - {each.file for each in found}
    if lost:
        warnings.append(
            f"{len(lost):,} images are left out, as they are not in the folder of a class and a part: "
            f"{some(sorted(lost), 3)}"
        )
    return found


def _refuse_copy(root: Path, images: Sequence[Placed]) -> None:
    """Raise ValueError if the folder of a class has folders for all other classes, as some archives have."""
    inside: dict[str, set[str]] = defaultdict(set)
    for each in images:
        inside[each.names[0]].update(each.names[1:2])
    for name, inner in inside.items():
        if len(inner) > 1 and inner == inside.keys() - {name}:
            raise ValueError(
                f"the folder {name!r} in {root} has the classes {some(sorted(inner))} once more; remove it, "
                "or name only that folder"
            )


def _in_one_spelling(labels: list[str], images: Sequence[Piece]) -> list[str]:
    """Read `train/Cat` and `test/cat` as one class. `A` and `a` stay apart if they are beside each other."""
    beside = {(label, image.client, image.part) for label, image in zip(labels, images, strict=True)}
    apart = Counter((label.casefold(), *place) for label, *place in beside)
    if max(apart.values()) > 1 or all(len(label) == 1 for label, *_ in beside):
        return labels
    spelling = {label.casefold(): label for label in sorted(set(labels))}
    return [spelling[label.casefold()] for label in labels]


def _has_clients(images: Sequence[Placed], classes: Collection[str]) -> bool:
    """Tell whether the outer folders are clients: they contain only folders, with common names."""
    pairs = {each.names[:2] for each in images}
    if any(len(pair) < 2 or pair[0] in classes for pair in pairs):
        return False
    if classes:
        return any(name in classes for each in images for name in each.names)
    return 1 < len({inner for _, inner in pairs}) < len(pairs)
