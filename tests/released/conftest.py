"""The packages of released versions, from the Git history."""

from __future__ import annotations

import fcntl
import subprocess
import tarfile
from io import BytesIO
from pathlib import Path

import pytest

from tests.programs import ROOT


def extract_package(version: str, folder: Path) -> None:
    """Write the package of a commit into a new folder, which appears only when it is complete."""
    done = subprocess.run(["git", "-C", ROOT, "archive", version, "roleml"], capture_output=True, check=False)
    assert done.returncode == 0, f"this test needs the Git history: git fetch --unshallow\n{done.stderr}"
    partial = folder.with_suffix(".partial")
    with tarfile.open(fileobj=BytesIO(done.stdout)) as archive:
        for member in filter(tarfile.TarInfo.isfile, archive):
            (file := partial / member.name).parent.mkdir(parents=True, exist_ok=True)
            file.write_bytes(archive.extractfile(member).read())
    partial.rename(folder)


@pytest.fixture(scope="session")
def package_of(tmp_path_factory, pytestconfig):
    """Return a function that gives the folder with the package of a version. None is this version.

    The workers of a test run share these folders, so that Python compiles each release only once.
    """
    base = tmp_path_factory.getbasetemp()
    is_worker = hasattr(pytestconfig, "workerinput")
    folder = (base.parent if is_worker else base) / "released"
    folder.mkdir(exist_ok=True)

    def checkout(version):
        if version is None:
            return str(ROOT)
        with (folder / "lock").open("wb") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not (folder / version).exists():
                extract_package(version, folder / version)
        return str(folder / version)

    return checkout
