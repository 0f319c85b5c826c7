"""The free space that a machine needs in order to work for runs."""

from __future__ import annotations

import shutil
from contextlib import suppress
from pathlib import Path

from roleml.shared.system_errors import explain

#: A machine whose runs have filled its disk waits until its free space has grown by this share and amount.
GROWTH_SHARE, GROWTH_BYTES = 0.25, 10e6


class DiskWatch:
    """The check of a machine's disk.

    The end of a process frees its temporary files, such as the draft of a checkpoint. So a disk that was full
    may seem to have room again, although the next process would fill it in the same way.
    """

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        #: True if the disk has been full, and has had room again as soon as a process had ended
        self._was_filled_before = False
        self._needed_bytes = 0.0

    def fault(self, min_free_mb: float) -> str:
        """Return why the disk pauses the machine, or an empty text."""
        try:
            free_bytes = shutil.disk_usage(self._folder).free
        except OSError as error:
            return explain(error)
        if free_bytes < min_free_mb * 1e6:
            return f"its disk has less than {min_free_mb} MB free"
        if free_bytes < self._needed_bytes:
            needed_mb = self._needed_bytes / 1e6
            return (
                f"its disk has no room for the files of its run, which needs at least {needed_mb:.0f} MB free"
            )
        return ""

    def record_lack_of_space(self, min_free_mb: float) -> None:
        """Record that a process has ended because the disk was full.

        If the disk has room now, another program may just have freed it. The second time, a run is blamed.
        """
        if self.fault(min_free_mb):
            return
        if self._was_filled_before:
            with suppress(OSError):  # `fault` reports it
                self._needed_bytes = (1 + GROWTH_SHARE) * shutil.disk_usage(self._folder).free + GROWTH_BYTES
        self._was_filled_before = True

    def forget_runs(self) -> None:
        """Require only `min_free_mb` again, since a run has left the machine."""
        self._was_filled_before = False
        self._needed_bytes = 0.0
