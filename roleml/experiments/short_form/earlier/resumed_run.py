"""The run that a folder of checkpoints belongs to, and the options with which it reads its data again."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from roleml.experiments.short_form.earlier.compat import migrate, reading_of_old_run
from roleml.experiments.short_form.earlier.stored_decisions import StoredDecisions
from roleml.experiments.short_form.earlier.stored_split import (
    check_samples,
    with_data_decisions,
    with_original_guesses,
)
from roleml.library.data.common.options import STORED_DECISIONS
from roleml.runs.resuming import NOTE, Saved


@dataclass(frozen=True)
class ResumedRun:
    """The settings and decisions in a folder of checkpoints. An `Experiment` carries them to its start."""

    folder: Path
    #: None if the checkpoints have no `settings.json`
    saved: Saved | None
    decisions: StoredDecisions
    #: the result of `_settings_version` when the files were read
    version: tuple[int, int] | None

    @staticmethod
    def read(folder: Path) -> ResumedRun:
        """Read both files, and migrate them if an earlier release has begun the run.

        Raises:
            CommandError: a file is damaged, or has a later format.
        """
        version = _settings_version(folder)
        saved = Saved.read(folder)
        if saved is None:
            return ResumedRun(folder, None, StoredDecisions(), version)
        decisions = StoredDecisions.read(folder)
        if decisions is None or decisions.is_old:
            decisions = migrate(saved, decisions)
        return ResumedRun(folder, saved, decisions, version)

    def describes(self, folder: Path) -> bool:
        """Return True if the files were read from this folder, and no run has started there since."""
        return folder == self.folder and _settings_version(folder) == self.version


def _settings_version(folder: Path) -> tuple[int, int] | None:
    """Return the inode and the time of `settings.json`, which each start of a run replaces."""
    try:
        status = (folder / NOTE).stat()
    except OSError:
        return None
    return status.st_ino, status.st_mtime_ns


def continued_reading(
    stored: StoredDecisions,
    reading: Mapping[str, Any],
    *,
    passes_before: int | None = None,
    is_of_script: bool = False,
) -> dict[str, Any]:
    """Return the options with which a resumed run gets its original schema and train/test split.

    Args:
        reading: the arguments of `roleml.library.data.read`: the `source` of the data, and its options.
        passes_before: for a run of 5c1518a: see `decisions_of_first_guesses`.
        is_of_script: for such a run: True if the clients train with a script of the user's.

    Raises:
        ValueError: the data cannot be read in that way. The text gives the reason.
    """
    if STORED_DECISIONS in reading:  # a compiled short form has them already
        return dict(reading)
    if stored.is_old:
        return reading_of_old_run(stored, reading, passes_before=passes_before, is_of_script=is_of_script)
    reading = with_original_guesses(stored, reading)
    return with_data_decisions(reading, check_samples(stored, reading))
