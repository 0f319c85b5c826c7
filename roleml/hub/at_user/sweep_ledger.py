"""The submitter's record of a sweep at a hub.

Each submission is stored before the hub hears of it, and the hub knows it by its digest. So the submitter may
be killed at any moment: a later command finds the run, or sends the same bytes, with the same code.
"""

from __future__ import annotations

import hashlib
import json
import shutil
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from roleml.hub.common.formats import FORMAT, checked_content
from roleml.hub.common.messages import Origin, from_mapping
from roleml.hub.common.submission import Submission
from roleml.runs.folder import HUB_SWEEP
from roleml.shared.files_in_use import delete_file
from roleml.shared.paths import exists, is_dir
from roleml.shared.replacing import replace_text, replacing
from roleml.shared.usage import CommandError

#: the subfolder for the submissions and the unfinished downloads
_PENDING = ".pending"


@dataclass
class Entry:
    """A run of the sweep whose submission has been made."""

    digest: str
    #: see `RunView.values`
    values: str = ""
    #: the configuration as the user has written it, with the run's values
    config: dict[str, Any] = field(default_factory=dict)
    #: the checksum of each file that was sent, by its path
    code: dict[str, str] = field(default_factory=dict)
    is_strict: bool = True
    #: see `ShownNotes.for_hub`
    notes: list[str] = field(default_factory=list)
    #: the names of the files of weights that were sent, which are checksums of their contents
    weights: list[str] = field(default_factory=list)
    #: see `Submission.origin`, which the stored submission lacks
    origin: Origin | None = None
    #: True once the run has ended, and its folder has all that the hub had of it
    is_collected: bool = False
    #: True if a site was away with unsent prints or files at the last download
    lacks_output: bool = False


@dataclass
class Contents:
    """The content of the ledger's file."""

    #: the user and the hub, as in `me@hub.example:5671/lab`
    login: str = ""
    #: by the names of their folders
    runs: dict[str, Entry] = field(default_factory=dict)
    #: the digests of the studies and surveys that precede the runs, by a checksum of their content
    first_runs: dict[str, str] = field(default_factory=dict)
    #: True if the last runs were submitted with `--again`
    is_repetition: bool = False
    #: True if `first_runs` belong to a command with `--again` that has not packed its runs yet
    is_preparing_repetition: bool = False


def checksums_of(files: Mapping[str, bytes]) -> dict[str, str]:
    """Return the value of `Entry.code` for these contents."""
    return {path: hashlib.sha256(content).hexdigest() for path, content in files.items()}


class SweepLedger:
    """The ledger in a sweep's folder, whose lock the caller holds. Changes to `contents` need a `save`."""

    def __init__(self, folder: Path) -> None:
        """Read the ledger, or begin an empty one. Raises CommandError if it is damaged."""
        self.folder = folder
        self._file = folder / HUB_SWEEP
        self._pending = folder / _PENDING
        self.contents = Contents()
        if exists(self._file):
            try:
                stored = checked_content(json.loads(self._file.read_bytes()), self._file)
                self.contents = from_mapping(Contents, stored)
            except (TypeError, ValueError) as error:
                raise CommandError(
                    f"{self._file} is damaged ({error}); 'roleml runs --broker' lists the sweep's runs, and "
                    "'roleml fetch' downloads them"
                ) from error

    def save(self) -> None:
        """Write the ledger's file in one step."""
        replace_text(self._file, json.dumps({"format": FORMAT, **asdict(self.contents)}) + "\n")

    def store(self, submission: Submission) -> None:
        """Keep a submission until its run is collected."""
        self._pending.mkdir(exist_ok=True)
        with replacing(self._pending / submission.digest) as draft:
            draft.write_bytes(submission.pack())

    def load(self, digest: str) -> Submission:
        """Return a stored submission. Raises CommandError if it is missing or damaged."""
        file = self._pending / digest
        try:
            submission = Submission.unpack(file.read_bytes())
        except FileNotFoundError, ValueError:
            submission = None
        if submission is None or submission.digest != digest:
            raise CommandError(
                f"the hub does not have a run of the sweep, and its submission {file} is missing or damaged; "
                "add --again to repeat all runs"
            )
        return submission

    def empty_download_folder(self) -> Path:
        """Return the place for a download, which searches for runs do not visit."""
        folder = self._pending / "download"
        if exists(folder):
            shutil.rmtree(folder)
        folder.mkdir(parents=True)
        return folder

    def delete_unused_files(self) -> None:
        """Delete the submissions of collected or replaced runs, and all that a killed command has left."""
        contents = self.contents
        needed = {each.digest for each in contents.runs.values() if not each.is_collected}
        needed.update(contents.first_runs.values())
        for path in self._pending.glob("*"):
            if is_dir(path):
                shutil.rmtree(path)
            elif path.name not in needed:
                delete_file(path)
        with suppress(OSError):  # it is missing, or not empty
            self._pending.rmdir()
