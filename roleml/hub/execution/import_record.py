"""The file in which a run's process names the versions of the packages that it has imported."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from pathlib import Path

from roleml.hub.execution.job import IMPORTED
from roleml.runs.origin import imported_packages, versions_of
from roleml.shared.replacing import replace_text


class ImportRecord:
    """The writer of the file `IMPORTED` in the folder of a part. For one thread at a time."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._modules = 0
        self._packages: set[str] | None = None

    def update(self) -> None:
        """Write the file, if the process has imported further packages."""
        if len(sys.modules) == self._modules:
            return
        self._modules = len(sys.modules)
        packages = imported_packages(outside=self._folder / "code")
        if packages != self._packages:
            self._packages = packages
            with suppress(OSError):  # a full disk must not fail the run
                replace_text(self._folder / IMPORTED, json.dumps(versions_of(packages)), durable=False)
