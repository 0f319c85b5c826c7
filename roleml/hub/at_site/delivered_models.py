"""The delivered models in a site's folder: `delivered/USER/NAME/run-NUMBER-DIGEST/`.

A model is downloaded into a draft folder, which gets its final name when all of it is on the disk. Only then
can it become the newest one. So a power cut leaves the earlier model in use.
"""

from __future__ import annotations

import errno
import json
import os
import re
import shutil
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from roleml.core.context import check_name
from roleml.hub.common.delivery import SUBMISSION, WEIGHT_FILES, Offer, OfferedFile
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import from_mapping
from roleml.library.conductor.fleet import check_model_name
from roleml.runs.folder import PREDICTOR
from roleml.runs.newest_model import DELIVERED, MODEL_FOLDER, TRUSTED_CODE, set_newest_model
from roleml.shared.file_names import check_plain_path
from roleml.shared.files_in_use import delete_file, delete_folder, rename
from roleml.shared.replacing import replace_text, replacing, sync_folder
from roleml.shared.usage import CommandError

#: The number of models that a site keeps for each submitter and name.
KEPT_MODELS = 3
#: The file beside a model that has its `Offer`.
_ORIGIN = "delivery.json"


def delivered_folder(site_folder: Path, owner: str, name: str) -> Path:
    """Return the folder with a user's models of one name. As a run's folder, it stands for the newest."""
    return site_folder / DELIVERED / owner / name


def check_offer(offer: Offer) -> None:
    """Raise ValueError unless an offer has just the files of a model, and all its names are safe as paths."""
    check_name("user", offer.owner)
    check_plain_path(offer.owner)
    check_model_name(offer.name)
    if not (re.fullmatch("[0-9a-f]{32}", offer.digest) and MODEL_FOLDER.fullmatch(offer.key)):
        raise ValueError("the run's number or digest is malformed")
    if not any(offer.files.keys() == {SUBMISSION, PREDICTOR, weights} for weights in WEIGHT_FILES):
        raise ValueError("the offer has other files than those of a model")


class DeliveredModels:
    """The complete models of a site, and its downloads. Each offer must have passed `check_offer`.

    The methods raise OSError.
    """

    def __init__(self, site_folder: Path) -> None:
        self._site_folder = site_folder
        self._drafts = site_folder / DELIVERED / ".drafts"

    def folder_of(self, offer: Offer) -> Path:
        """Return the folder of an offer's model. It exists only if the model is complete."""
        return delivered_folder(self._site_folder, offer.owner, offer.name) / offer.key

    def draft_of(self, offer: Offer, name: str) -> Path:
        """Return the path to which one of an offer's files is downloaded."""
        return self._drafts / offer.key / name

    def received_bytes(self, offer: Offer, name: str) -> int:
        """Return the size of a file's draft, which an earlier process may have begun."""
        draft = self.draft_of(offer, name)
        return draft.stat().st_size if draft.exists() else 0

    def append(self, offer: Offer, name: str, piece: bytes) -> None:
        draft = self.draft_of(offer, name)
        draft.parent.mkdir(parents=True, exist_ok=True)
        with draft.open("ab") as file:
            file.write(piece)
            file.flush()
            os.fsync(file.fileno())

    def verify(self, offer: Offer, name: str) -> None:
        """Delete a downloaded file and raise ValueError, unless it has the offer's size and SHA-256."""
        draft = self.draft_of(offer, name)
        if OfferedFile.of(draft) != offer.files[name]:
            delete_file(draft)
            raise ValueError(f"{name} does not match its digest")

    def complete(self, offer: Offer, trusted_code: Mapping[str, bytes]) -> None:
        """Add source files to the verified draft of a model, by their paths, and give it its final name."""
        code = self.draft_of(offer, TRUSTED_CODE)
        if code.exists():  # an interrupted attempt has written it, perhaps under other rules
            delete_folder(code)
        for name, content in trusted_code.items():
            (code / name).parent.mkdir(parents=True, exist_ok=True)
            with replacing(code / name) as draft:
                draft.write_bytes(content)
        delete_file(self.draft_of(offer, SUBMISSION))
        files = {name: each for name, each in offer.files.items() if name != SUBMISSION}
        origin = self.draft_of(offer, _ORIGIN)
        replace_text(origin, json.dumps({"format": FORMAT, **asdict(replace(offer, files=files))}, indent=1))
        folder = self.folder_of(offer)
        folder.parent.mkdir(parents=True, exist_ok=True)
        if offer.owner not in os.listdir(self._site_folder / DELIVERED):  # the file system ignores the case
            raise OSError(errno.EEXIST, f"the models of another user are in the folder for {offer.owner}")
        rename(origin.parent, folder)
        for parent in folder.parents[:4]:
            sync_folder(parent)

    def update_newest(self, offer: Offer) -> None:
        """Name the newest of the models with an offer's submitter and name, and delete the oldest ones."""
        orders = {}
        for file in self.folder_of(offer).parent.glob(f"run-*/{_ORIGIN}"):
            with suppress(ValueError, TypeError, CommandError):  # such a folder is neither used nor deleted
                stored = from_mapping(Offer, checked_content(json.loads(file.read_bytes()), file))
                orders[file.parent] = stored.age_order
        folders = sorted(orders, key=orders.__getitem__)
        if folders:
            set_newest_model(folders[-1])
        for folder in folders[:-KEPT_MODELS]:
            self._drafts.mkdir(exist_ok=True)
            discarded = self._drafts / f"old-{folder.name}"
            rename(folder, discarded)  # no half model keeps its name
            delete_folder(discarded)

    def remove_drafts_except(self, keys: Collection[str]) -> None:
        """Delete the downloads of all offers with other keys."""
        for folder in self._drafts.glob("*"):
            if folder.name not in keys:
                shutil.rmtree(folder, ignore_errors=True)
