"""A site gets each key of a run's `predictor.json` that a prediction reads."""

from __future__ import annotations

import json
import shutil
from pathlib import Path

import pytest

from roleml import federated
from roleml.hub.common.delivery import description_for_sites
from roleml.runs.folder import PREDICTOR
from tests.federated.test_marked_thresholds import with_fault
from tests.federated.test_series_scores import DETECTION, pump

pytestmark = pytest.mark.slow

#: Only a later run reads the first four. No partial model is delivered, and `short_form` is shortened.
WITHHELD = {"test_checksum", "guesses", "beginning", "trained_until", "partial", "short_form"}
TRAININGS = {
    "anomalies": ("mlp", DETECTION | {"threshold_without_anomalies": True}),
    "forecast": ("mlp", {"target": "flow", "window": 5, "horizon": 2, "latest": 300, "rounds": 1}),
    "classes": ("mlp", {"target": "fault", "columns": ["flow"], "rounds": 1}),
    "trees": ("trees", {"target": "fault", "columns": ["flow"], "rounds": 1}),
}


@pytest.mark.parametrize("kind", TRAININGS)
def test_a_delivered_model_has_the_keys_and_the_predictions_of_its_run(tmp_path, monkeypatch, kind):
    monkeypatch.chdir(tmp_path)
    model, options = TRAININGS[kind]
    table = with_fault(pump(0, drift=0), range(370, 376))
    federated.train(model, table, **options | {"clients": 1, "quiet": True, "output": "run"})
    stored = json.loads(Path("run", PREDICTOR).read_bytes())
    delivered = description_for_sites(stored)
    for key in stored.keys() - WITHHELD:
        assert key in delivered, f"add {key!r} to the keys for sites, or to WITHHELD"
        assert delivered[key] == stored[key]
    assert delivered.keys() & WITHHELD == {"short_form"}

    shutil.copytree("run", "site")
    Path("site", PREDICTOR).write_text(json.dumps(delivered))
    reference = {"reference": table} if kind == "anomalies" else {}
    at_site, of_run = (federated.load(each, **reference).predict(table) for each in ("site", "run"))
    assert repr(list(at_site)) == repr(list(of_run))
