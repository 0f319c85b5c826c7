"""The priorities of lines for systemd's journal."""

from __future__ import annotations

import os
import subprocess
import sys

import pytest

LOGS = """
import logging
from roleml.cli.main import main
from roleml.core.logs import configure_logging

configure_logging("site")
logger = logging.getLogger("roleml.hub")
logger.info("standing by")
logger.warning("two\\nlines")
logger.error("it failed")
main(["join", "missing.invitation"])
"""


@pytest.mark.parametrize("is_journal", [True, False])
def test_only_lines_for_the_journal_have_a_priority(tmp_path, is_journal):
    with (tmp_path / "output").open("w") as output:
        status = os.fstat(output.fileno())
        stream = f"{status.st_dev}:{status.st_ino if is_journal else 0}"
        environment = {**os.environ, "JOURNAL_STREAM": stream}
        command = [sys.executable, "-c", LOGS]
        subprocess.run(command, stdout=output, stderr=output, env=environment, cwd=tmp_path, check=True)
    lines = (tmp_path / "output").read_text().splitlines()
    assert "roleml join: error" in lines[4]
    priorities = [line[:3] for line in lines[:5] if line.startswith("<")]
    assert priorities == (["<6>", "<4>", "<4>", "<3>", "<3>"] if is_journal else [])
