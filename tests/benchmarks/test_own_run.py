"""The benchmark of a hub's run beside plain processes, with little work."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks import ROOT

pytestmark = [pytest.mark.long, pytest.mark.broker, pytest.mark.posix]


def test_both_ways_run_the_jobs_and_deliver_the_values(tmp_path: Path) -> None:
    file = tmp_path / "rows.json"
    options = ["--jobs", "50", "--mb", "1", "--turns", "1", "--json", str(file)]
    subprocess.run([sys.executable, "-m", "benchmarks.hub.own_run", *options], cwd=ROOT, check=True)
    rows = json.loads(file.read_text(encoding="utf-8"))
    assert [row["name"] for row in rows if row["target"] == "at most 1.25"] == [
        "CPU time of a job",
        "peak memory with a job",
        "CPU time of a value of 1 MB",
        "peak memory with a value of 1 MB",
    ]
    assert all(row["value"] > 0 for row in rows)
