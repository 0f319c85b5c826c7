"""The build of RoleML: an id that tells apart copies of one version with different code."""

from __future__ import annotations

import hashlib
from functools import cache
from pathlib import Path

_PACKAGE = Path(__file__).parents[1]


@cache
def build_id(package: Path = _PACKAGE) -> str:
    """Return a hash of the modules of a package, whatever its location and its line endings.

    The files are read at the first call, so a process keeps its id if RoleML is updated later.
    """
    digest = hashlib.sha256()
    modules = [file for file in package.rglob("*.py") if file.stem.isidentifier()]  # no files of editors
    for name in sorted(file.relative_to(package).as_posix() for file in modules):
        digest.update(f"{name}\0".encode() + (package / name).read_bytes().replace(b"\r\n", b"\n"))
    return digest.hexdigest()[:8]
