"""A folder with several models, of which a file names the newest. Not every system has symbolic links."""

from __future__ import annotations

import re
from pathlib import Path

from roleml.shared.folder_access import share_like
from roleml.shared.paths import exists, is_dir, is_file
from roleml.shared.replacing import replacing
from roleml.shared.units import some_of
from roleml.shared.usage import CommandError

NEWEST = "newest.txt"
#: the folder of a site that has `USER/NAME/` for each delivered model
DELIVERED = "delivered"
#: the folder beside a delivered model with the modules of its run, if the site trusts them
TRUSTED_CODE = "trusted-code"
#: the name of a model's folder
MODEL_FOLDER = re.compile(r"run-[0-9]{1,18}-[0-9a-f]{8}")
_MOST_NAMED_MODELS = 10


def set_newest_model(model_folder: Path) -> None:
    """Make a complete model the newest of those in its parent folder."""
    with replacing(model_folder.parent / NEWEST) as draft:
        draft.write_text(f"{model_folder.name}\n", encoding="utf-8")
        share_like(model_folder.parent, draft)


def newest_model_in(folder: Path) -> Path:
    """Return the folder of the newest model among delivered ones, or any other folder as it is.

    Raises:
        CommandError: the file that names the newest model is damaged, or that model is missing.
    """
    file = folder / NEWEST
    if not is_file(file):
        return folder
    name = file.read_text(encoding="utf-8", errors="replace").strip()
    if not (MODEL_FOLDER.fullmatch(name) and is_dir(folder / name)):
        raise CommandError(f"{file} does not name a model in its folder; name one of the folders beside it")
    return folder / name


def model_name_folders(delivered: Path) -> list[Path]:
    """Return each folder `USER/NAME` below a site's `DELIVERED` that has a model in use."""
    return sorted(file.parent for file in delivered.glob(f"*/*/{NEWEST}"))


def check_delivered_path(path: Path) -> None:
    """Raise CommandError with a site's delivered models, if a path among them is mistyped or too short."""
    root = next((each for each in (path, *path.parents) if each.name == DELIVERED), None)
    if root is None:
        return
    models = model_name_folders(root)
    is_too_short = path == root or any(model.parent == path for model in models)
    if models and (is_too_short or not exists(path)):
        names = some_of(list(map(str, models)), _MOST_NAMED_MODELS)
        raise CommandError(f"{path} is not a model; name one of the delivered models: {names}")
