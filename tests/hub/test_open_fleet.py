"""An open run with real sites that come and go, and a hub that is killed."""

from __future__ import annotations

import json

import pytest

from roleml.hub.site_rules.site_record import SiteRecord
from tests.broker.fixtures import vhost_on
from tests.hub.sites import schema
from tests.hub.world import world_on, write

pytestmark = pytest.mark.slow

NAMES = ["first", "leaving", "late"]
OPTIONS = {"data": "readings", "model": "mlp", "schema": schema(), "rounds": 100_000, "per_round": 2}


@pytest.fixture
def world(broker_node, tmp_path):
    rows = "".join(f"{age},{'yes' if age > 60 else 'no'}\n" for age in range(30, 90))
    (tmp_path / "readings.csv").write_text(f"age,readmitted\n{rows}")
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, NAMES) as world:
        for name in NAMES:
            world.configure(name, data="readings.csv", approve=name == "late")
        yield world


def updates_of(world, site):
    """Return the number of rounds so far that have used an update of a site."""
    file = world.folder / "roleml-hub" / "runs" / "1" / "record.jsonl"
    entries = map(json.loads, file.read_text().split("\n")[:-1] if file.exists() else [])
    return sum(
        f"{site}/" in str(entry.get("participants"))
        and f"{site}/" not in str([entry.get(key) for key in ("lost", "late", "failed", "empty")])
        for entry in entries
    )


@pytest.mark.long
def test_a_late_site_trains_and_one_approval_outlasts_a_killed_hub(world):
    world.start_all("hub", "first", "leaving")
    study = {"federated": OPTIONS, "fleet": {"open": True}}
    number = world.submit(write(world.folder / "study.yaml", study), signed=False)
    world.until(lambda: updates_of(world, "leaving"))

    world.end("leaving")
    world.start("late")
    view = world.seen(number, lambda view: view.fleet.absent == {"offline": 1, "no approval by the owner": 1})
    assert view.reason == "it pauses, since it needs 2 sites, and has 1"
    assert not world.processes("late")
    record = SiteRecord(world.folder / "roleml-late")
    record.approve("1")
    world.until(lambda: updates_of(world, "late"))

    world.end("hub")
    before = updates_of(world, "late")
    (part,) = world.folder.glob("roleml-late/parts/*")
    (part / "marker").touch()
    world.start("hub")
    world.until(lambda: updates_of(world, "late") > before)
    assert (part / "marker").exists()
    assert [line.event for line in record.lines() if line.event != "sent"] == ["asked", "approved", "began"]
