"""The example with small updates, with the custom step from the manual."""

from __future__ import annotations

import json
import re
from pathlib import Path

import pytest
from threadpoolctl import threadpool_limits

from roleml.simulation import Experiment, run

ROOT = Path(__file__).resolve().parents[2]


def test_the_step_from_the_manual_makes_updates_thirty_times_smaller(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    guide = (ROOT / "docs/methods/compression.md").read_text(encoding="utf-8")
    (code,) = [
        block for block in re.findall(r"```python\n(.*?)```", guide, re.DOTALL) if "class Sign" in block
    ]
    assert len(code.splitlines()) <= 30
    (tmp_path / "my_steps.py").write_text(code, encoding="utf-8")
    monkeypatch.syspath_prepend(str(tmp_path))
    config = (ROOT / "examples" / "updates" / "config.yaml").read_text(encoding="utf-8")
    small = config.replace("mnist", "digits").replace("784", "64")  # these images are smaller
    (tmp_path / "config.yaml").write_text(small, encoding="utf-8")
    experiment = Experiment.load(tmp_path / "config.yaml").quieter()
    experiment.config["roles"]["client.*"]["trainer"]["options"] = {"updates": ["my_steps.Sign"]}
    experiment.config["roles"]["server"]["coordinator"]["options"]["updates"] = ["delta", "my_steps.Sign"]
    experiment = experiment.changed(commands=["call coordinator run num_rounds=10"])
    with threadpool_limits(1):  # the clients train in parallel
        outcome = run(experiment, record=tmp_path / "run")
    assert outcome.result["accuracy"] > 0.5
    lines = (tmp_path / "run" / "record.jsonl").read_text(encoding="utf-8").splitlines()
    sizes = {each["update_bytes"] for each in map(json.loads, lines) if "update_bytes" in each}
    whole = 20 * 4 * (64 * 64 + 64 + 64 * 10 + 10)
    assert max(sizes) < whole / 30
