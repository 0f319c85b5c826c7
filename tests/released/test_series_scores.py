"""Version 1.2.0 beside the seasonal baseline and the flagged shares: the run goes without them."""

from __future__ import annotations

import pytest

from roleml.cli.main import main
from roleml.library.caveats import CaveatKind
from roleml.runs.reading.reader import Run
from tests.hub.test_series_scores import DETECTION, FORECAST, METERS, PUMPS
from tests.hub.world import world_on, write

WITHOUT_THE_SCORES = "5f2fac48"


@pytest.mark.long
@pytest.mark.broker
@pytest.mark.timeout(900)
@pytest.mark.parametrize("old", ["south", "hub"])
def test_a_run_with_an_earlier_machine_has_its_other_scores(
    old, broker_node, broker_vhost, package_of, tmp_path, capsys
):
    with world_on(broker_node, broker_vhost, tmp_path, list(METERS)) as world:
        for name in METERS:
            METERS[name].to_csv(tmp_path / f"{name}-meter.csv", index=False)
            PUMPS[name].to_csv(tmp_path / f"{name}-pump.csv", index=False)
            world.configure(name, data={"meter": f"{name}-meter.csv", "pump": f"{name}-pump.csv"})
        world.start(old, PYTHONPATH=package_of(WITHOUT_THE_SCORES))
        world.start_all(*(name for name in ("hub", *METERS) if name != old))
        world.until(lambda: "stands by" in world.log(old))
        trainings = [
            ("meter", FORECAST, "mae", CaveatKind.SEASONAL_NOT_MEASURED),
            ("pump", DETECTION, "auc", CaveatKind.FLAGS_NOT_MEASURED),
        ]
        for number, (data, options, score, kind) in enumerate(trainings, 1):
            training = {"model": "mlp", "data": f"north-{data}.csv", "updates": "secure-sum", **options}
            file = write(
                tmp_path / "run.yaml", {"federated": training, "fleet": {"data": data, "at_least": 2}}
            )
            assert main(["submit", str(file), "--broker", world.urls["alice"]]) == 0, world.log("hub")
            run = Run.read(world.result(number))
            assert run.returned["clients.test_loss.count"] == 2
            assert run.returned[f"clients.test_{score}"] > 0
            assert not [name for name in run.returned if "seasonal" in name or "flagged" in name]
            assert (kind in {caveat.kind for caveat in run.caveats}) == (old != "hub")
