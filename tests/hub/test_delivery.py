"""A trained model reaches a site that took part and one that joins afterwards, over RabbitMQ."""

from __future__ import annotations

import numpy as np
import pytest

from roleml import federated
from roleml.cli.main import main
from tests.broker.fixtures import vhost_on
from tests.hub.world import world_on, write

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


def test_a_late_site_predicts_with_the_final_model(broker_node, tmp_path, capsys):
    table = tmp_path / "readings.csv"
    heats = np.random.default_rng(0).uniform(20, 90, 100)
    table.write_text("heat,state\n" + "".join(f"{x:.2f},{'worn' if x > 55 else 'fine'}\n" for x in heats))
    training = {"model": "mlp", "data": table.name, "target": "state", "rounds": 2}
    file = write(tmp_path / "nightly.yaml", {"federated": training, "fleet": {"deliver_as": "wear"}})
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["early", "late"]) as world:
        for name in ("early", "late"):
            world.configure(name, data=table.name)
        world.start_all("hub", "early")
        number = world.submit(file, signed=False)
        expected = list(federated.load(world.result(number)).predict(table))
        world.start_all("late")
        world.until(
            lambda: world.client().view(number).delivery == "the model wear is stored on 2 of 2 sites"
        )
    for name in ("early", "late"):
        capsys.readouterr()
        assert main(["predict", str(tmp_path / f"roleml-{name}/delivered/alice/wear"), str(table)]) == 0
        assert [line.split(",")[2] for line in capsys.readouterr().out.splitlines()[1:]] == expected
