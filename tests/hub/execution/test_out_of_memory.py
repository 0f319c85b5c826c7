"""When memory runs out, Linux ends a site's processes for a run before the owner's application."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from roleml.hub.execution.job import JOB

APPLICATION = "held = b'x' * 300_000_000; print(open('/proc/self/oom_score').read())"


@pytest.mark.first_rows(1)
@pytest.mark.posix
@pytest.mark.parametrize(
    "module", ["execution.process", "at_site.calibration_process", "at_site.trial_process"]
)
def test_a_process_of_a_run_is_killed_before_a_larger_application(module, tmp_path):
    os.mkfifo(tmp_path / JOB)
    command = [sys.executable, "-m", f"roleml.hub.{module}", tmp_path]
    cold_start = {**os.environ, "PYTHONHASHSEED": "1"}
    with subprocess.Popen(command, env=cold_start) as process, (tmp_path / JOB).open("w"):  # it reads its job
        score = int(Path(f"/proc/{process.pid}/oom_score").read_text())
        process.kill()
    assert score > int(subprocess.check_output([sys.executable, "-c", APPLICATION]))
