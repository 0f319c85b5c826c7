"""The build of RoleML: an id that tells apart copies of one version with different code."""

from __future__ import annotations

import hashlib
import json
import os
from contextlib import suppress
from functools import cache
from pathlib import Path

import roleml
from roleml.shared.paths import exists

_PACKAGE = Path(__file__).parents[1]


@cache
def build_id(package: Path = _PACKAGE) -> str:
    """Return a hash of the modules of a package, whatever its location and its line endings.

    The files are read at the first call, so a process keeps its id if RoleML is updated later.
    """
    digest = hashlib.sha256()
    paths = {}
    for folder, subfolders, files in os.walk(package):  # each actor waits for this, and pathlib is slow
        subfolders[:] = [name for name in subfolders if name != "__pycache__"]
        for file in files:
            if file.endswith(".py") and file[:-3].isidentifier():  # no files of editors
                path = os.path.join(folder, file)
                paths[path.removeprefix(f"{package}{os.sep}").replace(os.sep, "/")] = path
    for name, path in sorted(paths.items()):
        with open(path, "rb", buffering=0) as module:
            source = module.read()
        digest.update(f"{name}\0".encode())
        digest.update(source.replace(b"\r\n", b"\n") if b"\r" in source else source)
    return digest.hexdigest()[:8]


@cache
def version_with_commit(package: Path = _PACKAGE) -> str:
    """Return RoleML's version with its Git commit, such as `2.0.0+gabc1234`.

    A copy whose commit is unknown has its `build_id` instead, as in `2.0.0+build.1a2b3c4d`.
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
    if not exists(folder / ".git"):
        return ""
    import subprocess  # slow to import, and rarely needed

    command = ["git", "-C", str(folder), "rev-parse", "HEAD"]
    try:
        return subprocess.run(command, capture_output=True, timeout=10, check=True).stdout.decode().strip()
    except OSError, subprocess.SubprocessError:
        return ""
