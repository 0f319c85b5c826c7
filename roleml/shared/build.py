"""The build of RoleML: an id that tells apart copies of one version with different code."""

from __future__ import annotations

import hashlib
import json
from contextlib import suppress
from functools import cache
from pathlib import Path

import roleml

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


@cache
def version_with_commit(package: Path = _PACKAGE) -> str:
    """Return RoleML's version with its Git commit, such as `0.4.0.dev0+gabc1234`.

    A copy whose commit is unknown has its `build_id` instead, as in `0.4.0.dev0+build.1a2b3c4d`.
    """
    if "+" in roleml.__version__:  # `make release` has added the commit
        return roleml.__version__
    commit = _commit_of_installation(package.parent) or _commit_of_checkout(package.parent)
    if commit:
        return f"{roleml.__version__}+g{commit[:7]}"
    return f"{roleml.__version__}+build.{build_id(package)}"


def _commit_of_installation(site_packages: Path) -> str:
    """Return the commit that pip has recorded for an installation from a Git URL (PEP 610), or ''."""
    for file in site_packages.glob("roleml-*.dist-info/direct_url.json"):
        with suppress(OSError, ValueError, KeyError):
            return str(json.loads(file.read_bytes())["vcs_info"]["commit_id"])
    return ""


def _commit_of_checkout(folder: Path) -> str:
    """Return the current commit if the folder is the root of a Git repository, or ''."""
    if not (folder / ".git").exists():
        return ""
    import subprocess  # slow to import, and rarely needed

    command = ["git", "-C", str(folder), "rev-parse", "HEAD"]
    try:
        return subprocess.run(command, capture_output=True, text=True, timeout=10, check=True).stdout.strip()
    except (OSError, subprocess.SubprocessError):
        return ""
