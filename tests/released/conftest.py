"""The packages of released versions, from the Git history."""

from __future__ import annotations

import fcntl
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from tests.programs import ROOT
from tests.released.releases import LAST_RELEASE
from tests.warm.stand_in import LAST_RELEASE_FOLDER


def extract_package(version: str, folder: Path, *other_paths: str) -> None:
    """Write the package of a commit into a new folder, which appears only when it is complete."""
    command = ["git", "-C", ROOT, "archive", version, "roleml", *other_paths]
    done = subprocess.run(command, capture_output=True, check=False)
    assert done.returncode == 0, f"this test needs the Git history: git fetch --unshallow\n{done.stderr}"
    partial = folder.with_suffix(".partial")
    with tarfile.open(fileobj=BytesIO(done.stdout)) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            (file := partial / member.name).parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(archive.extractfile(member).read())
    partial.rename(folder)


@pytest.fixture(scope="session")
def package_of(warm_folder):
    """Return a function that gives the folder with the package of a version. None is this version.

    The workers of a test run share these folders, so that Python compiles each release only once.
    """

    def checkout(version):
        if version is None:
            return str(ROOT)
        folder = warm_folder / (LAST_RELEASE_FOLDER if version == LAST_RELEASE else version)
        with (warm_folder / "releases.lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not folder.exists():
                extract_package(version, folder)
        return str(folder)

    return checkout
