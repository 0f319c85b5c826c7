"""A small device trains, validates and predicts with `mlp` without the packages that it does not need."""

from __future__ import annotations

import os
import subprocess
import sys

import numpy as np
import pytest

from tests.broker.fixtures import vhost_on
from tests.hub.world import world_on, write
from tests.programs import ROOT

pytestmark = [pytest.mark.slow, pytest.mark.cold_starts, pytest.mark.timeout(600)]

#: a `sitecustomize` that notes each import of these packages, even one whose failure would be caught
WATCH = """
import sys
HEAVY = ("sklearn", "scipy", "pandas", "matplotlib", "roleml.simulation")

def note(event, arguments):
    if event == "import" and arguments[0].startswith(HEAVY):
        with open({notes!r}, "a") as notes:
            print(arguments[0], sys.orig_argv, file=notes)

sys.addaudithook(note)
"""


@pytest.mark.parametrize(
    "task",
    [
        {"target": "state"},
        pytest.param({"target": "heat", "window": 4, "horizon": 1}, marks=pytest.mark.long),
        pytest.param({"target": False, "columns": ["heat", "shake"]}, marks=pytest.mark.long),
    ],
    ids=["classes", "forecast", "anomalies"],
)
def test_a_site_with_mlp_imports_neither_scikit_learn_nor_scipy(broker_node, tmp_path, task):
    table = tmp_path / "readings.csv"
    readings = np.random.default_rng(0).uniform(20, 90, (300, 2))
    rows = [f"{heat:.2f},{shake:.2f},{'worn' if heat > 55 else 'fine'}\n" for heat, shake in readings]
    table.write_text("heat,shake,state\n" + "".join(rows))
    notes = tmp_path / "imports.txt"
    notes.touch()
    (tmp_path / "hook").mkdir()
    (tmp_path / "hook/sitecustomize.py").write_text(WATCH.format(notes=str(notes)))
    watched = {"PYTHONPATH": os.pathsep.join([str(tmp_path / "hook"), str(ROOT)])}
    training = {"model": "mlp", "data": table.name, "rounds": 2, **task}
    file = write(tmp_path / "nightly.yaml", {"federated": training, "fleet": {"deliver_as": "wear"}})
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["pi"]) as world:
        world.configure("pi", data=table.name)
        world.start("pi", **watched)
        world.start_all("hub")
        number = world.submit(file, signed=False)
        assert world.ended(number).state == "finished"
        world.until(lambda: " 1 of 1 site" in world.client().view(number).delivery)

    def python(*words):
        environment = {**os.environ, **watched}
        return subprocess.check_output([sys.executable, *words], env=environment, cwd=tmp_path, text=True)

    answers = python("-m", "roleml", "predict", "roleml-pi/delivered/alice/wear", table.name)
    assert len(answers.splitlines()) > 290
    assert notes.read_text() == ""
    python("-c", "import scipy")
    assert notes.read_text().startswith("scipy ")
