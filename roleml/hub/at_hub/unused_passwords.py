"""The sites that have not logged in since their password changed. They cannot tell the hub themselves."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path


class UnusedPasswords:
    """An empty file for each such site, which `roleml hub init` makes, and the hub deletes.

    The files only explain why a site is offline, so no method raises OSError.
    """

    def __init__(self, hub_folder: Path) -> None:
        self._folder = hub_folder / "unused-passwords"

    def add(self, site: str) -> None:
        """Record that a site has a new password, unless the hub has never run in this folder."""
        with suppress(OSError):
            self._folder.mkdir(exist_ok=True)
            (self._folder / site).touch()

    def discard(self, site: str) -> None:
        with suppress(OSError):
            (self._folder / site).unlink()

    def sites(self) -> set[str]:
        try:
            return {file.name for file in self._folder.iterdir()}
        except OSError:
            return set()
