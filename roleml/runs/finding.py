"""The search for runs: all within a folder, or one by its folder, its id, or the word `last`."""

from __future__ import annotations

import logging
import os
from collections.abc import Iterator
from pathlib import Path

from roleml.runs.folder import RUNS, holds_run
from roleml.runs.run import Run
from roleml.shared.paths import exists
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.runs")

LAST = "last"
#: The levels that are searched: enough for `runs/<sweep>/<run>`, and few enough for folders of data.
_SEARCH_DEPTH = 3
_SHORTEST_ID = 4


def runs_in(folder: Path = Path()) -> list[Run]:
    """Return the runs in and below a folder, the oldest first. Damaged ones are logged and left out."""
    runs = []
    for run_folder in _run_folders(folder, _SEARCH_DEPTH):
        try:
            runs.append(Run.read(run_folder))
        except CommandError as error:
            logger.warning("%s", error)
    return sorted(runs, key=lambda run: run.time)


def find_folder(name: str | os.PathLike[str]) -> Path:
    """Resolve a user's name for a run to its folder: a path, a name in `runs/`, a run id, or `last`.

    The first four characters of an id are enough. Raises CommandError unless exactly one run fits.
    """
    for path in (Path(name), RUNS / name):
        if exists(path):
            return path
    text = str(name)
    runs = runs_in()
    if text in (LAST, f"the {LAST}"):
        if not runs:
            raise CommandError(
                "there are no runs in this folder; 'roleml train' and 'roleml simulate' record one, unless "
                "they refuse to start"
            )
        return runs[-1].folder
    matches = [run.folder for run in runs if len(text) >= _SHORTEST_ID and run.id.startswith(text)]
    if not matches:
        raise CommandError(
            f"there is no folder {text}, and no run with this id; 'roleml runs' lists the runs"
        )
    if len(matches) > 1:
        raise CommandError(f"several runs have the id {text}; write {' or '.join(map(str, matches))}")
    return matches[0]


def shown_path(path: Path) -> Path:
    """Return a path relative to the current folder, if it is within it."""
    if path.is_relative_to(Path.cwd()):
        return path.relative_to(Path.cwd())
    return path


def _run_folders(folder: Path, depth: int) -> Iterator[Path]:
    """Yield the folders that contain a run, from `folder` down to `depth` levels below it."""
    try:
        if holds_run(folder):
            yield folder
        if depth == 0:
            return
        with os.scandir(folder) as entries:
            names = sorted(
                entry.name for entry in entries if entry.is_dir() and not entry.name.startswith(".")
            )
    except PermissionError:  # a folder of another user
        return
    for name in names:
        yield from _run_folders(folder / name, depth if folder / name == RUNS else depth - 1)
