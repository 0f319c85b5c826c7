"""Updates that are computed block by block have the bytes of a release that computed them in one piece."""

from __future__ import annotations

import json
import os
import subprocess
import sys

import pytest

from roleml.library.updates.rows import MOST_IN_ONE_PIECE
from tests.released import update_bytes

pytestmark = pytest.mark.one_try("code")


@pytest.mark.long
@pytest.mark.extra
def test_compressed_and_masked_updates_keep_their_bytes(package_of, tmp_path):
    def checksums(version):
        environment = {**os.environ, "PYTHONPATH": package_of(version)}
        command = [sys.executable, update_bytes.__file__]
        return json.loads(subprocess.check_output(command, env=environment, cwd=tmp_path))

    assert sum(each.size for each in update_bytes.model(0).values()) > 2 * MOST_IN_ONE_PIECE
    assert checksums(None) == checksums("8cd27e4")
