"""`deliver_if` and `start_within_s` with the commands of a nightly job, over RabbitMQ."""

from __future__ import annotations

import pytest

from roleml.cli.main import main
from tests.broker.fixtures import vhost_on
from tests.hub.sites import NAMES
from tests.hub.test_deliver_if import LIFE, RUINOUS, readings
from tests.hub.world import world_on, write

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]

#: a model that announces each prediction, and waits, while the file `pause` exists
PAUSING = """
import pathlib, time
from sklearn.linear_model import SGDRegressor

FOLDER = pathlib.Path({!r})

class Net(SGDRegressor):
    def predict(self, x):
        while (FOLDER / "pause").exists():
            (FOLDER / "comparing").touch()
            time.sleep(0.1)
        return super().predict(x)
"""


@pytest.fixture
def world(broker_node, tmp_path):
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, list(NAMES)) as world:
        for seed, name in enumerate(NAMES):
            readings(seed).to_csv(tmp_path / f"{name}.csv", index=False)
            world.configure(name, data=f"{name}.csv", min_count=5)
        world.start_all("hub", *NAMES)
        yield world


def submit(world, options, *flags, **fleet):
    training = {
        "model": "mlp",
        "data": "north.csv",
        "rounds": 2,
        "epochs": 3,
        "updates": "secure-sum",
        **LIFE,
    }
    fleet = {"deliver_as": "wear", "deliver_if": "not-worse", **fleet}
    file = write(world.folder / "nightly.yaml", {"federated": training | options, "fleet": fleet})
    return main(["submit", str(file), "--broker", world.urls["alice"], *flags])


def run_in_use(world, site):
    file = world.folder / f"roleml-{site}/delivered/alice/wear/newest.txt"
    return int(file.read_text().split("-")[1]) if file.exists() else None


@pytest.mark.long
def test_a_bad_model_never_goes_live_and_a_run_without_sites_or_hub_gives_up(world, capsys, monkeypatch):
    assert submit(world, {"per_round": 2}, "--watch", open=True) == 0
    assert submit(world, {"per_round": 2, **RUINOUS}, "--watch", open=True) == 4
    assert "it is worse than the model in use, from run 1" in " ".join(capsys.readouterr().err.split())
    world.until(lambda: "stored on 2 of 2" in world.client().view(1).delivery)
    assert [run_in_use(world, name) for name in NAMES] == [1, 1]
    assert submit(world, {}, "--watch", at_least=3, start_within_s=1) == 1
    assert "it did not start within 1 s" in " ".join(capsys.readouterr().err.split())

    def end_hub(_notes, client, _number):
        world.end("hub")
        assert client._patience_s == 3600
        client._patience_s = 1.0

    monkeypatch.setattr("roleml.hub.at_user.shown_notes.ShownNotes.send_to_hub", end_hub)
    assert submit(world, {}, "--watch", at_least=3, start_within_s=3600) == 3
    assert "the hub has not answered for 1 s" in " ".join(capsys.readouterr().err.split())


@pytest.mark.long
@pytest.mark.parametrize("is_open", [False, True])
def test_a_hub_that_is_killed_during_the_comparison_still_decides(world, is_open):
    signed = ("--sign", str(world.folder / "keys" / "alice.key"))
    (world.folder / "pausing_net.py").write_text(PAUSING.format(str(world.folder)))
    assert submit(world, {"model": "pausing_net.Net", "per_round": 2}, "--watch", *signed, open=is_open) == 0
    (world.folder / "pause").touch()
    assert submit(world, {"per_round": 2, **RUINOUS}, *signed, open=is_open) == 0
    world.until((world.folder / "comparing").exists)
    world.end("hub")
    (world.folder / "pause").unlink()
    world.start_all("hub")
    held_back = world.ended(2).held_back
    assert "it is worse than the model in use, from run 1" in held_back
    assert "on 120 samples" in held_back
    assert [run_in_use(world, name) for name in NAMES] == [1, 1]
