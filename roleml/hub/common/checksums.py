"""Checksums of the data of each site, which tell whether two runs have used the same data.

They depend on a secret of the site. With a plain checksum, a submitter could test guesses about a table, in
spite of noise and secure sums.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import secrets
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path
from typing import Any

from roleml.hub.common.status_text import abbreviate_names
from roleml.runs.input_files import data_checksum
from roleml.shared.paths import exists
from roleml.shared.replacing import replace_text

SECRET = "checksum-secret"
#: the key in the details of a run for the sites whose data have changed during it
CHANGED_SITES = "changed_data"


def machine_secret(folder: Path) -> str:
    """Return the secret in the folder of a machine. The first call creates it."""
    file = folder / SECRET
    if not exists(file):
        replace_text(file, secrets.token_hex(16))
    return file.read_text(encoding="utf-8")


def site_checksum(
    configs: Mapping[str, Any], secret: str, data: Collection[str] = (), output: str = ""
) -> str | None:
    """Return the checksum of the files that the actors of a machine read, or None if they name none.

    `data` are paths of the machine. They count wherever a role gets them, and not only in a dataset. Paths
    in the run's folder `output` do not.
    """
    if not secret or (plain := data_checksum(configs, data, output)) is None:
        return None
    return hmac.digest(secret.encode(), plain.encode(), "sha256").hex()[:8]


def joint_checksum(checksums: Mapping[str, str]) -> dict[str, str]:
    """Return the sites' checksums as a single entry, which still tells a change, but names no site."""
    return {"*": hashlib.sha256(json.dumps(checksums, sort_keys=True).encode()).hexdigest()}


def changed_data_warning(sites: Sequence[str]) -> str:
    return f"the data of {abbreviate_names(sites)} have changed during the run"


class PartChecksum:
    """The checksum of a site's data in one run. A change remains known, even if it is undone later."""

    def __init__(
        self,
        folder: Path,
        configs: Mapping[str, Any],
        secret: str,
        data: Collection[str] = (),
        output: str = "",
    ) -> None:
        self._data = data
        self._output = output
        self._first = folder / "first-checksum"
        self._other = folder / "other-checksum"
        self._configs = configs
        self._secret = secret

    def __call__(self) -> str | None:
        """Read the data again. Return the checksum of their first change, or else the one they began with."""
        now = site_checksum(self._configs, self._secret, self._data, self._output) or ""
        if not exists(self._first):
            replace_text(self._first, now)
        elif not self.has_changed and now != self._first.read_text(encoding="utf-8"):
            replace_text(self._other, now or "missing")
        return (self._other if self.has_changed else self._first).read_text(encoding="utf-8") or None

    @property
    def has_changed(self) -> bool:
        return exists(self._other)
