"""The delivered models in a site's folder: `delivered/USER/NAME/run-NUMBER-DIGEST/`.

A model is downloaded into a draft folder, which gets its final name when all of it is on the disk. Only then
can it become the newest one. So a power cut leaves the earlier model in use.
"""

from __future__ import annotations

import errno
import json
import logging
import os
import re
import shutil
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, replace
from pathlib import Path

from roleml.core.context import check_name
from roleml.hub.common.delivery import SUBMISSION, WEIGHT_FILES, Offer, OfferedFile
from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import from_mapping
from roleml.library.conductor.fleet import check_model_name
from roleml.library.prediction.ended_alarms import ENDED_ALARMS
from roleml.runs.folder import CALIBRATION, PREDICTOR
from roleml.runs.newest_model import (
    DELIVERED,
    MODEL_FOLDER,
    NEWEST,
    TRUSTED_CODE,
    model_name_folders,
    newest_model_in,
    set_newest_model,
)
from roleml.shared.file_names import check_plain_path
from roleml.shared.files_in_use import delete_file, delete_folder, rename
from roleml.shared.folder_access import create_shared_folder, share_like
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text, replacing, sync_folder
from roleml.shared.system_errors import explain
from roleml.shared.usage import CommandError

logger = logging.getLogger("roleml.hub")

#: The number of models that a site keeps for each submitter and name.
KEPT_MODELS = 3
#: The file beside a model that has its `Offer`.
_ORIGIN = "delivery.json"
#: A model whose time is further ahead of the site's clock comes from a hub whose clock was wrong.
_AHEAD_S = 3600.0


def delivered_folder(site_folder: Path, owner: str, name: str) -> Path:
    """Return the folder with a user's models of one name. As a run's folder, it stands for the newest."""
    return site_folder / DELIVERED / owner / name


def key_in_use_in(folder: Path) -> str:
    """Return the key of the model in use in a `delivered_folder`, or an empty text."""
    with suppress(OSError, CommandError):
        if exists(folder / NEWEST):
            return newest_model_in(folder).name
    return ""


def check_offer(offer: Offer) -> None:
    """Raise ValueError unless an offer has just the files of a model, and all its names are safe as paths."""
    check_name("user", offer.owner)
    check_plain_path(offer.owner)
    check_model_name(offer.name)
    if not (re.fullmatch("[0-9a-f]{32}", offer.digest) and MODEL_FOLDER.fullmatch(offer.key)):
        raise ValueError("the run's number or digest is malformed")
    if not any(offer.files.keys() == {SUBMISSION, PREDICTOR, weights} for weights in WEIGHT_FILES):
        raise ValueError("the offer contains files that are not part of a model")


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

    def key_in_use(self, offer: Offer) -> str:
        """Return the key of the model that predicts under an offer's submitter and name, or an empty text."""
        return key_in_use_in(self.folder_of(offer).parent)

    def predecessor(self, offer: Offer) -> Path | None:
        """Return the folder of the model in use that an offer would replace, if there is one."""
        key = self.key_in_use(offer)
        return None if key in ("", offer.key) else self.folder_of(offer).with_name(key)

    def is_stored(self, offer: Offer) -> bool:
        """Return True if the site has accepted this very offer. `roleml deliver` makes a new one.

        Raises CommandError if the model's folder has a later format.
        """
        stored = _read_origin(self.folder_of(offer))
        return stored is not None and stored.submitted == offer.submitted

    def damaged_files(self, offer: Offer) -> list[str]:
        """Read the stored model of an offer, and return the names of its missing and changed files."""
        folder = self.folder_of(offer)
        files = {name: each for name, each in offer.files.items() if name != SUBMISSION}
        damaged = [name for name, expected in files.items() if not _matches(folder / name, expected)]
        if exists(folder / CALIBRATION) and not _is_json(folder / CALIBRATION):
            damaged.append(CALIBRATION)
        return damaged

    def warn_about_damage(self) -> None:
        """Check each model in use. That needs no hub, and also covers models that it no longer offers."""
        for folder in model_name_folders(self._site_folder / DELIVERED):
            try:
                stored = _read_origin(newest_model_in(folder))
                damaged = [_ORIGIN] if stored is None else self.damaged_files(stored)
            except (OSError, CommandError) as error:
                logger.warning("the model in %s cannot be checked: %s", folder, error)
                continue
            if damaged:
                text = "the model in %s is damaged (%s); the site fetches it again if the hub still offers it"
                logger.warning(text, folder, ", ".join(damaged))

    def reuse_stored_files(self, offer: Offer) -> None:
        """Copy the intact files of a stored model into its draft, so that they need no download."""
        folder = self.folder_of(offer)
        for name in {*offer.files, CALIBRATION} - {SUBMISSION, *self.damaged_files(offer)}:
            if exists(folder / name):
                with replacing(self.draft_of(offer, name)) as draft:
                    shutil.copyfile(folder / name, draft)

    def draft_of(self, offer: Offer, name: str) -> Path:
        """Return the path to which one of an offer's files is downloaded."""
        return self._drafts / offer.key / name

    def received_bytes(self, offer: Offer, name: str) -> int:
        """Return the size of a file's draft, which an earlier process may have begun."""
        draft = self.draft_of(offer, name)
        return draft.stat().st_size if exists(draft) else 0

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
        """Add source files to the verified draft of a model, by their paths, and give it its final name.

        A stored model keeps its folder, and only gets new files, so that its path works all the time.
        """
        folder = self.folder_of(offer)
        is_replacement = exists(folder)
        code = folder / TRUSTED_CODE if is_replacement else self.draft_of(offer, TRUSTED_CODE)
        if exists(code):  # an earlier attempt has written it, perhaps under other rules
            delete_folder(code)
        for name, content in trusted_code.items():
            (code / name).parent.mkdir(parents=True, exist_ok=True)
            with replacing(code / name) as draft:
                draft.write_bytes(content)
        delete_file(self.draft_of(offer, SUBMISSION))
        files = {name: each for name, each in offer.files.items() if name != SUBMISSION}
        draft_folder = self._drafts / offer.key
        self._correct_future_times(offer)
        if is_replacement:
            for name in (*files, CALIBRATION, ENDED_ALARMS):
                if exists(draft_folder / name):
                    with replacing(folder / name) as draft:
                        shutil.copyfile(draft_folder / name, draft)
            _write_origin(folder, replace(offer, files=files))
            share_like(folder.parent, folder)
            shutil.rmtree(draft_folder, ignore_errors=True)
            return
        _write_origin(draft_folder, replace(offer, files=files))
        create_shared_folder(folder.parent)
        if offer.owner not in os.listdir(self._site_folder / DELIVERED):  # the file system ignores the case
            raise OSError(errno.EEXIST, f"the models of another user are in the folder for {offer.owner}")
        share_like(folder.parent, draft_folder)
        rename(draft_folder, folder)
        for parent in folder.parents[:4]:
            sync_folder(parent)

    def _correct_future_times(self, offer: Offer) -> None:
        """Let a new offer take precedence over the models whose times lie in the future.

        A hub keeps its own times in order, but one that was set up again does not know the earlier ones.
        """
        limit = time.time() + _AHEAD_S
        if offer.submitted > limit:
            return
        ahead = [(folder, each) for folder, each in self._stored_beside(offer) if each.submitted > limit]
        for place, (folder, stored) in enumerate(reversed(ahead), 1):
            _write_origin(folder, replace(stored, submitted=offer.submitted - place / 1000))

    def _stored_beside(self, offer: Offer) -> list[tuple[Path, Offer]]:
        """Return the folders and the origins of the models with an offer's name, the oldest first."""
        found = []
        for folder in self.folder_of(offer).parent.glob("run-*"):
            with suppress(CommandError):  # a folder of a later format is neither used nor deleted
                stored = _read_origin(folder)
                if stored is not None:
                    found.append((folder, stored))
        return sorted(found, key=lambda each: each[1].age_order)

    def update_newest(self, offer: Offer) -> None:
        """Name the newest of the models with an offer's submitter and name, and delete the oldest ones."""
        folders = [folder for folder, _ in self._stored_beside(offer)]
        if folders:
            set_newest_model(folders[-1])
        for folder in folders[:-KEPT_MODELS]:
            discarded = self._drafts / f"old-{folder.name}"
            try:
                self._drafts.mkdir(exist_ok=True)
                rename(folder, discarded)  # no half model keeps its name
                delete_folder(discarded)
            except OSError as error:
                logger.warning("the old model %s cannot be deleted: %s", folder, explain(error))

    def remove_drafts_except(self, keys: Collection[str]) -> None:
        """Delete the downloads of all offers with other keys."""
        for folder in self._drafts.glob("*"):
            if folder.name not in keys:
                shutil.rmtree(folder, ignore_errors=True)


def _read_origin(folder: Path) -> Offer | None:
    """Return the offer that a model's folder has stored, or None if that file is missing or damaged."""
    file = folder / _ORIGIN
    try:
        return from_mapping(Offer, checked_content(json.loads(file.read_bytes()), file))
    except OSError, ValueError, TypeError:
        return None


def _write_origin(folder: Path, offer: Offer) -> None:
    replace_text(folder / _ORIGIN, json.dumps({"format": FORMAT, **asdict(offer)}, indent=1))


def _matches(file: Path, expected: OfferedFile) -> bool:
    try:
        return OfferedFile.of(file) == expected
    except OSError:
        return False


def _is_json(file: Path) -> bool:
    try:
        json.loads(file.read_bytes())
    except OSError, ValueError:
        return False
    return True
