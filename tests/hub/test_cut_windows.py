"""Windows in the `.npz` files of real sites."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import numpy as np
import pytest

from roleml import federated
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.runs.reading.reader import Reader
from tests.hub.sites import Sites

pytestmark = pytest.mark.slow


def test_sites_group_by_a_key_and_scale_the_last_axis(tmp_path: Path, monkeypatch: Any) -> None:
    random = np.random.default_rng(0)
    names = ("north", "south")
    for name in names:
        y = random.integers(0, 2, 300)
        x = random.normal([0.03, 230, 80], [0.001, 10, 1], size=(300, 10, 3))
        x[:, :, 0] += 0.002 * y[:, None]
        np.savez(tmp_path / f"{name}.npz", x=x, y=y, recording=np.arange(300) // 15)
    options = {"model": "mlp", "data": "north.npz", "rounds": 4, "group": "recording"}
    study = {"federated": {**options, "normalize": True, "channel_axis": -1}, "fleet": {"data": "windows"}}
    rules = {name: {"data": {"windows": f"{name}.npz"}} for name in names}
    sites = Sites(tmp_path, monkeypatch, *names, keys=False)
    seen = sites.run(study, {"min_count": SAFE_RULES["min_count"]}, rules_by_site=rules)
    assert (seen.reasons, seen.error) == ([], "")
    assert Reader(seen.folder).read().returned["clients.test_accuracy"] > 0.9
    assert np.mean(np.equal(federated.load(seen.folder).predict(x), y)) > 0.9
