"""The meaning of the names of folders and files: parts, clients and classes."""

from __future__ import annotations

import os
import re
from collections import defaultdict
from collections.abc import Collection, Iterator, Sequence
from pathlib import Path
from typing import Any, NamedTuple

__all__ = ["PART_NAMES", "Placed", "files_in", "folders_in", "in_natural_order", "placed"]

#: the names that the image folders of Hugging Face accept
PART_NAMES = {
    **dict.fromkeys(("train", "training"), "train"),
    **dict.fromkeys(("validation", "valid", "val", "dev"), "validation"),
    **dict.fromkeys(("test", "testing", "eval", "evaluation"), "test"),
}
#: among more names, a single `train` is a class or a client
_FEW = 3
_OF_SYSTEMS = {"__macosx", "__pycache__", "thumbs.db", "desktop.ini", "@eadir"}


class Placed(NamedTuple):
    """A file, its part, and the other names on its path."""

    file: Path
    names: tuple[str, ...]
    part: str | None = None


def folders_in(root: Path) -> Iterator[tuple[Path, list[str]]]:
    """Yield each folder with the names of its files. Links are followed, and hidden files left out."""

    def fail(error: OSError) -> None:
        raise error

    for name, folders, files in os.walk(root, onerror=fail, followlinks=True):
        folder = Path(name)
        if folders:
            above = {each.resolve() for each in (folder, *folder.parents)}
        else:
            above = set()
        folders[:] = [each for each in folders if _shown(each) and (folder / each).resolve() not in above]
        yield folder, list(filter(_shown, files))


def files_in(root: Path) -> list[Path]:
    """Return the files below a folder, in the same order on every machine."""
    found = (folder / name for folder, names in folders_in(root) for name in names)
    return sorted(found, key=lambda file: file.parts)


def placed(files: Sequence[Placed], classes: Collection[str] = ()) -> list[Placed]:
    """Find the parts on the paths of files, and remove folders that only wrap the others.

    A name in `classes` is neither. Files beside the folders of parts are not returned.
    """
    found = list(_with_parts(files, 0, classes))
    wrappers = {}
    for part in {each.part for each in found}:
        own = [each.names for each in found if each.part == part and each.names]
        others = {each.names[0] for each in found if each.part != part and each.names}
        kept = set(classes)
        if len(others) > 1:
            kept |= others
        depth = 0
        while own and all(len(names) > depth + 1 and names[depth] == own[0][depth] for names in own):
            if own[0][depth] in kept:
                break
            depth += 1
        wrappers[part] = depth
    found = [each._replace(names=each.names[wrappers[each.part] :]) for each in found]
    return sorted(found, key=lambda each: each.file.parts)


def in_natural_order(names: Collection[str]) -> list[str]:
    """Sort names so that `site2` comes before `site10`."""

    def key(name: str) -> tuple[list[Any], str]:
        return [int(each) if each.isdecimal() else each for each in re.split(r"(\d+)", name)], name

    return sorted(names, key=key)


def _shown(name: str) -> bool:
    return not name.startswith((".", "~$")) and name.lower() not in _OF_SYSTEMS


def _with_parts(files: Sequence[Placed], depth: int, classes: Collection[str]) -> Iterator[Placed]:
    below = defaultdict(list)
    for each in files:
        if len(each.names) > depth:
            below[each.names[depth]].append(each)
        else:
            yield each
    parts = _parts_among([name for name in below if name not in classes])
    if not parts and len(below) <= _FEW:
        parts = {name: "train" for name in below.keys() - classes if _is_for_training(below[name], depth)}
    for name, inside in below.items():
        if not parts:
            yield from _with_parts(inside, depth + 1, classes)
        elif name in parts:
            # in north_train and south_train, the rest of the name is a client
            rest = []
            if list(parts.values()).count(parts[name]) > 1:
                rest.append(_split(name)[1])
            for file, names, _ in inside:
                yield Placed(file, (*names[:depth], *filter(None, rest), *names[depth + 1 :]), parts[name])


def _is_for_training(inside: Sequence[Placed], depth: int) -> bool:
    """Tell whether a name is `train`, and not that of a class: it is a table, or has only several folders."""
    file, names, _ = inside[0]
    if PART_NAMES.get(names[depth].lower()) != "train":
        return False
    below = {each.names[depth + 1 : depth + 2] for each in inside}
    if below == {()}:
        return file.parent.name != names[depth]
    return len(below) > 1 and () not in below


def _parts_among(names: Sequence[str]) -> dict[str, str]:
    """Return the parts among the names in one folder. `train` beside `bus` and `car` is a class."""
    exact = {name: PART_NAMES[name.lower()] for name in names if name.lower() in PART_NAMES}
    similar = {}
    for name in names:
        part, _ = _split(name)
        if part:
            similar[name] = part
    if 2 * len(similar) > len(names) and {"train"} < set(similar.values()):
        return similar
    if {"train"} < set(exact.values()):
        return exact
    if len(exact) == len(names):
        return exact
    return {}


def _split(name: str) -> tuple[str | None, str]:
    """Return the part that a name such as `seg_train` mentions, and the rest of the name."""
    words = re.split(r"([-._ \d]+)", re.sub(r"-\d+-of-\d+.*", "", name))
    for at, word in enumerate(words):
        if word.lower() in PART_NAMES:
            return PART_NAMES[word.lower()], "".join(words[:at] + words[at + 1 :]).strip("-._ ")
    return None, name
