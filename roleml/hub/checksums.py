"""Checksums of the data of each site, which tell whether two runs have used the same data.

They depend on a secret of the site. With a plain checksum, a submitter could test guesses about a table, in
spite of noise and secure sums.
"""

from __future__ import annotations

import hmac
import secrets
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from roleml.runs.inputs import data_checksum
from roleml.shared.replacing import replace_text

__all__ = ["machine_secret", "site_checksum"]

SECRET = "checksum-secret"


def machine_secret(folder: Path) -> str:
    """Return the secret in the folder of a machine. The first call creates it."""
    if not (file := folder / SECRET).exists():
        replace_text(file, secrets.token_hex(16))
    return file.read_text(encoding="utf-8")


def site_checksum(configs: Mapping[str, Any], secret: str) -> str | None:
    """Return the checksum of the files that the actors of a machine read, or None if they name none."""
    if not secret or (plain := data_checksum(configs)) is None:
        return None
    return hmac.digest(secret.encode(), plain.encode(), "sha256").hex()[:8]
