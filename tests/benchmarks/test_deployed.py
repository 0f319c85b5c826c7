"""The benchmark of deployments: its check of a run, and RoleML behind a link."""

from __future__ import annotations

import json
import math
import os
import re
import subprocess
import sys
from pathlib import Path

import numpy as np
import pytest

from benchmarks import ROOT
from benchmarks.hub import deployed
from benchmarks.hub.deployments import RELAYED_SITE, SITES, STEP, Deployment, RoleML
from benchmarks.hub.links import LINKS, Link, Relay

pytestmark = pytest.mark.posix

ONE_STEP = STEP + "print(step(0))"


class Averaging(Deployment):
    """A system in which all sites train one round, and the server averages the sites in `merged`."""

    merged = SITES

    def set_up(self):
        pass

    def submit(self, size, rounds):
        trained = {site: int(self.run(self.python, "-c", ONE_STEP, name=site)) for site in SITES}
        np.save("result.npy", np.full(size, np.mean([trained[site] for site in self.merged])))


@pytest.fixture
def averaging(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(deployed, "REST_S", 0)
    return Averaging(sys.executable, open_relay=lambda port: port + 1)


def test_only_the_last_site_connects_through_the_relay(averaging):
    assert [averaging.port_for(site, 100) for site in SITES] == [100, 100, 101]
    assert Averaging(sys.executable).port_for(RELAYED_SITE, 100) == 100


def test_a_run_without_the_relayed_sites_update_is_incomplete(averaging):
    deployed.time_run(averaging, size=2, rounds=1)
    assert len(Path("marks").read_text().splitlines()) == len(SITES)
    averaging.merged = SITES[:-1]
    with pytest.raises(deployed.IncompleteRunError, match=r"3 trainings gave the weights \[0. 0.\]"):
        deployed.time_run(averaging, size=2, rounds=1)


def test_a_system_must_move_the_whole_model_in_each_round():
    with Relay(Link(size=10, rounds=2)) as relay:
        relay.open(server_port=0)  # nothing connects
        relay.proxy.up.nbytes = relay.proxy.down.nbytes = 80
        relay.require_whole_models()
        relay.proxy.up.nbytes = 79
        with pytest.raises(RuntimeError, match="less than 80 bytes"):
            relay.require_whole_models()


def test_a_peer_that_does_not_finish_gets_no_ratio(monkeypatch):
    def seconds(system, python, link, turns, *, is_tuned=False):
        if system is RoleML:
            return 10.0
        return 20.0 if is_tuned else None

    monkeypatch.setattr(deployed, "median_seconds_on_link", seconds)
    monkeypatch.setenv("FLOWER_PYTHON", "python")
    monkeypatch.delenv("NVFLARE_PYTHON", raising=False)
    _, default, tuned = deployed.compare_on_link("slow", turns=1)
    assert math.isnan(default.value)
    assert default.absolute == "10.0 s / did not finish"
    assert (tuned.name, tuned.value) == ("slow: RoleML / Flower, tuned", 0.5)


@pytest.mark.long
@pytest.mark.cold_starts  # the benchmark ends only its own descendants
def test_roleml_moves_the_model_only_twice_in_each_round_on_a_breaking_link(tmp_path):
    options = ["--link", "breaking", "--quick", "--json", tmp_path / "rows.json"]
    without_peers = os.environ | {"FLOWER_PYTHON": "", "NVFLARE_PYTHON": ""}
    command = [sys.executable, "-m", "benchmarks.hub.deployed", *options]
    output = subprocess.check_output(command, cwd=ROOT, env=without_peers, text=True)
    (row,) = json.loads((tmp_path / "rows.json").read_text())
    assert row["name"] == "breaking: seconds"
    link = LINKS["breaking"]
    for megabytes in re.search(r"([\d.]+) MB down, ([\d.]+) MB up", output).groups():
        assert link.rounds <= float(megabytes) * 1e6 / (4 * link.size) < link.rounds + 1
