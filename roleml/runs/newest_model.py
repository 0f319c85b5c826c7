"""A folder with several models, of which a file names the newest. Not every system has symbolic links."""

from __future__ import annotations

import re
from pathlib import Path

from roleml.shared.replacing import replace_text
from roleml.shared.usage import CommandError

NEWEST = "newest.txt"
#: the folder beside a delivered model with the modules of its run, if the site trusts them
TRUSTED_CODE = "trusted-code"
#: the name of a model's folder
MODEL_FOLDER = re.compile(r"run-[0-9]{1,18}-[0-9a-f]{8}")


def set_newest_model(model_folder: Path) -> None:
    """Make a complete model the newest of those in its parent folder."""
    replace_text(model_folder.parent / NEWEST, f"{model_folder.name}\n")


def newest_model_in(folder: Path) -> Path:
    """Return the folder of the newest model among delivered ones, or any other folder as it is.

    Raises:
        CommandError: the file that names the newest model is damaged, or that model is missing.
    """
    file = folder / NEWEST
    if not file.is_file():
        return folder
    name = file.read_text(encoding="utf-8", errors="replace").strip()
    if not (MODEL_FOLDER.fullmatch(name) and (folder / name).is_dir()):
        raise CommandError(f"{file} does not name a model in its folder; name one of the folders beside it")
    return folder / name
