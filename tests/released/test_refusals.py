"""Release 1.5.0 has another major number, and is refused by name. Its stored submissions still work."""

from __future__ import annotations

import json

import pytest

from roleml.cli.main import main
from roleml.hub.at_user.packing import read_submission
from roleml.hub.common.submission import Submission
from roleml.shared.usage import CommandError
from tests.actors import wait_until
from tests.broker.fixtures import vhost_on
from tests.hub.sites import network_run, schema, write_tables
from tests.hub.world import world_on, write
from tests.programs import Program, run_program
from tests.released.releases import RELEASE_1_5_0

pytestmark = pytest.mark.slow

PACK = """
import pathlib
from roleml.hub.at_user.packing import read_submission

pathlib.Path("packed").write_bytes(read_submission(pathlib.Path("study.yaml")).pack())
"""


@pytest.mark.broker
def test_the_doctor_names_an_actor(tmp_path, managed_node, package_of, capsys):
    management = f"http://guest:guest@127.0.0.1:{managed_node.management_port}"

    def doctor_names_the_actor():
        code = main(["doctor", "--broker", url, "--management", management, "--json"])
        return ": veteran; this one is" in capsys.readouterr().out and code == 1

    with vhost_on(managed_node) as vhost:
        url = managed_node.url(vhost=vhost)
        (tmp_path / "old.yaml").write_text(json.dumps({"name": "veteran", "broker": url, "roles": {}}))
        with Program(tmp_path, "roleml", "run", "old.yaml", PYTHONPATH=package_of(RELEASE_1_5_0)) as old:
            old.line_with("is READY")
            wait_until(doctor_names_the_actor, 60)


@pytest.mark.long
@pytest.mark.broker
def test_a_run_begins_without_an_old_site_and_an_old_user_cannot_submit(
    broker_node, broker_vhost, tmp_path, package_of
):
    write_tables(tmp_path)
    file = write(tmp_path / "study.yaml", network_run(rounds=1) | {"fleet": {"at_least": 2}})
    with world_on(broker_node, broker_vhost, tmp_path, ["north", "south", "west"]) as world:
        for name, table in [("north", "north"), ("south", "south"), ("west", "north")]:
            world.configure(name, data={"patients": f"{table}.csv"})
        world.start_all("hub", "north", "south")
        world.start("west", PYTHONPATH=package_of(RELEASE_1_5_0))
        world.until(lambda: "west runs RoleML 1.5.0" in world.log("west"))

        command = ("roleml", "submit", "study.yaml", "--broker", world.urls["alice"])
        code, said = run_program(tmp_path, *command, PYTHONPATH=package_of(RELEASE_1_5_0))
        assert code == 2, said
        assert "alice runs RoleML 1.x or earlier; upgrade it to 2.0 or later" in said
        view = world.ended(world.submit(file, signed=False))
    assert (view.number, view.state, sorted(view.hosts)) == (1, "finished", ["north", "south"])


@pytest.mark.long
@pytest.mark.broker
def test_an_old_hub_is_named_and_refuses_a_run_that_the_broker_has_stored_for_it(
    broker_node, broker_vhost, tmp_path, package_of, capsys
):
    file = write(tmp_path / "study.yaml", network_run(rounds=1))
    with world_on(broker_node, broker_vhost, tmp_path, ["north"]) as world:
        world.start("hub", PYTHONPATH=package_of(RELEASE_1_5_0))
        world.until(lambda: "stands by" in world.log("hub"))
        invitation = write(tmp_path / "north.invitation", {"broker": world.urls["north"]})
        assert main(["doctor", str(invitation)]) == 1
        assert "the hub runs RoleML 1.5.0" in capsys.readouterr().out
        packed = read_submission(file).pack()
        with pytest.raises(CommandError, match="this run needs a later RoleML"):
            world.client()._send_order("submit", packed=packed)  # as the broker does after an outage


@pytest.mark.extra
@pytest.mark.parametrize("condition", ["not-worse", "all-classes"])
def test_a_stored_submission_keeps_its_fleet_and_its_signed_bytes(tmp_path, package_of, condition):
    fleet = {
        "open": True,
        "draw_seed": 7,
        "start_within_s": 60,
        "deliver_as": "wear",
        "deliver_if": condition,
    }
    training = {"model": "mlp", "data": "patients", "schema": schema(), "per_round": 2}
    write(tmp_path / "study.yaml", {"federated": training, "fleet": fleet})
    (tmp_path / "pack.py").write_text(PACK)
    code, said = run_program(tmp_path, "pack", PYTHONPATH=package_of(RELEASE_1_5_0))
    assert code == 0, said
    packed = (tmp_path / "packed").read_bytes()
    submission = Submission.unpack(packed)
    assert {key: getattr(submission.study.fleet, key) for key in fleet} == fleet
    assert submission.pack() == packed
