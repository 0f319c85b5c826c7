"""Runs and sites of a release that ignored answers and layers' names, and stored no personal models."""

from __future__ import annotations

import json

import pytest

from roleml import federated
from tests.hub.world import world_on
from tests.programs import run_program

pytestmark = [pytest.mark.one_try("code"), pytest.mark.extra, pytest.mark.slow, pytest.mark.timeout(300)]

PROGRAM = """
import sys

import numpy as np
from torch import nn

from roleml import federated

def network():
    return nn.Sequential(nn.Linear(3, 3), nn.BatchNorm1d(3), nn.Linear(3, 3))

x = np.random.default_rng(0).normal(size=(40, 3))
runs = [
    dict(model=network, data=(x, x.argmax(1)), algorithm={"type": "fedbn", "options": {"local": ["2"]}}),
    dict(model="./chat", data="rows.json", text="instruction", target="output", task="text"),
    dict(model="./chat", data="chats.json"),
]
sums = []
for number, options in enumerate(runs):
    options.update(clients=2, test=0, validation=0, resume=True, quiet=True)
    if sys.argv[1] == "whole":
        federated.train(rounds=1, checkpoint=f"begun{number}", **options)
    else:
        federated.train(rounds=2, checkpoint=f"begun{number}", **options)
    run = federated.train(rounds=3, checkpoint=f"{sys.argv[1]}{number}", **options)
    sums.append(sum(each.abs().sum().item() for each in run.model.parameters()))
print("sums:", sums)
"""


@pytest.mark.long
def test_old_checkpoints_keep_their_rules(package_of, tmp_path):
    from tests.federated.chat_models import instructions, write_language_model

    write_language_model(tmp_path / "chat")
    chats = [{"messages": [{"role": "assistant", "content": row["output"]}]} for row in instructions(0)]
    (tmp_path / "rows.json").write_text(json.dumps(instructions(0)))
    (tmp_path / "chats.json").write_text(json.dumps(chats))
    (tmp_path / "study.py").write_text(PROGRAM)
    sums = []
    for version, checkpoint in (("2fab5f2", "whole"), (None, "begun")):
        code, output = run_program(tmp_path, "study", checkpoint, PYTHONPATH=package_of(version))
        assert code == 0, output
        sums.append(output.partition("sums:")[2].splitlines()[0])
    assert sums[0] == sums[1]
    assert "learns no answers" in output
    assert "keeps nothing at the clients" in output


@pytest.mark.broker
def test_an_old_site_still_trains_and_a_warning_says_that_it_stores_no_personal_model(
    broker_node, broker_vhost, package_of, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rows.csv").write_text("a,label\n" + "".join(f"{n},{'xy'[n % 2]}\n" for n in range(300)))
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south"]) as world:
        world.start_all("hub")
        for name, version in (("north", None), ("south", "2fab5f2")):
            world.configure(name, data={"rows.csv": "rows.csv"}, min_count=5)
            world.start(name, PYTHONPATH=package_of(version))
        algorithm = {"type": "fedbn", "options": {"local": ["bias_1"]}}
        at_hub = {"hub": world.urls["alice"], "fleet": {"at_least": 2}}
        run = federated.train("mlp", "rows.csv", algorithm=algorithm, rounds=2, **at_hub)
    assert "no personal model is stored for south (it needs RoleML 1.0.0)" in " ".join(str(run).split())
    assert len(federated.load(tmp_path / "roleml-north/models/run-1").predict("rows.csv")) == 300
    sites_by_kind = {caveat.kind.value: caveat.sites for caveat in run.caveats}
    assert sites_by_kind["rare-values-may-be-replaced"] == ("north",)
    assert sites_by_kind["rare-values-unprotected"] == ("south",)


@pytest.mark.long
@pytest.mark.broker
def test_a_warning_says_that_sites_store_no_personal_models_under_an_old_hub(
    broker_node, broker_vhost, package_of, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rows.csv").write_text("a,label\n" + "".join(f"{n},{'xy'[n % 2]}\n" for n in range(300)))
    with world_on(broker_node, broker_vhost, tmp_path, ["north"]) as world:
        world.configure("north", data={"rows.csv": "rows.csv"})
        world.start("hub", PYTHONPATH=package_of("2fab5f2"))
        world.start_all("north")
        algorithm = {"type": "fedbn", "options": {"local": ["bias_1"]}}
        run = federated.train("mlp", "rows.csv", algorithm=algorithm, rounds=1, hub=world.urls["alice"])
    assert "the sites stored no personal models" in " ".join(str(run).split())
    assert not (tmp_path / "roleml-north/models").exists()


@pytest.mark.broker
def test_with_a_site_that_keeps_no_earlier_layers_the_last_round_is_the_result(
    broker_node, broker_vhost, package_of, tmp_path, monkeypatch
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "rows.csv").write_text("a,label\n" + "".join(f"{n},{'xy'[n < 150]}\n" for n in range(300)))
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south"]) as world:
        world.start_all("hub")
        for name, version in (("north", None), ("south", "5bfe1437")):
            world.configure(name, data={"rows.csv": "rows.csv"})
            world.start(name, PYTHONPATH=package_of(version))
        algorithm = {"type": "fedbn", "options": {"local": ["bias_1"]}}
        at_hub = {"hub": world.urls["alice"], "fleet": {"at_least": 2}}
        first_is_best = {"metric": "loss", "metric_mode": "max"}
        run = federated.train("mlp", "rows.csv", algorithm=algorithm, rounds=2, **first_is_best, **at_hub)
    assert run.result["round"] == 1
    assert run.result["clients.test_loss.count"] == 2
    caveats = {caveat.kind.value: (caveat.names, caveat.sites) for caveat in run.caveats}
    assert caveats["best-layers-missing"] == (("1",), ("south",))
    assert "no personal model is stored" not in " ".join(str(run).split())
