"""The packages of released versions, from the Git history."""

from __future__ import annotations

import subprocess
import tarfile
from io import BytesIO

import pytest

from tests.programs import ROOT


@pytest.fixture(scope="session")
def package_of(tmp_path_factory):
    """Return a function that gives the folder with the package of a version. None is this version."""
    folder = tmp_path_factory.mktemp("released")

    def checkout(version):
        if version is not None and not (folder / version).exists():
            done = subprocess.run(
                ["git", "-C", ROOT, "archive", version, "roleml"], capture_output=True, check=False
            )
            assert done.returncode == 0, (
                f"this test needs the Git history: git fetch --unshallow\n{done.stderr}"
            )
            with tarfile.open(fileobj=BytesIO(done.stdout)) as archive:
                for member in filter(tarfile.TarInfo.isfile, archive):
                    (file := folder / version / member.name).parent.mkdir(parents=True, exist_ok=True)
                    file.write_bytes(archive.extractfile(member).read())
        return str(ROOT if version is None else folder / version)

    return checkout
