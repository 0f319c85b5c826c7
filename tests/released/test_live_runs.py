"""A hub or site of 1.4.0 refuses the new kinds of run, and the submitter reads which one."""

from __future__ import annotations

from pathlib import Path

import pytest

from roleml.cli.main import main
from roleml.hub.common.submission import LIVE_RUNS
from tests.broker.broker import Broker
from tests.hub.world import World, world_on, write

pytestmark = [pytest.mark.slow, pytest.mark.broker]

RELEASE_1_4_0 = "de07fb43"
REFUSAL = f"this run needs a later RoleML for {LIVE_RUNS} (version 1.5.0)"
ROLES = {"asker": "tests.programs.Drawing"}
RUN = {"profiles": [{"name": "a1"}], "roles": {"a1": ROLES}}
LIST = {"profiles": [{"name": "a1", "roles": ROLES}], "wait_for_members_s": 5}
WITH_COMMANDS = RUN | {"experiment": {"commands": ["call a1/asker work"]}}


def submit(world: World, config: object) -> int:
    file = write(world.folder / "app.yaml", config)
    key = world.folder / "keys" / "alice.key"
    return main(["submit", str(file), "--broker", world.urls["alice"], "--sign", str(key)])


def test_a_released_hub_refuses_only_the_new_kinds_of_run(
    broker_node: Broker, broker_vhost: str, tmp_path: Path, package_of, capsys: pytest.CaptureFixture[str]
) -> None:
    with world_on(broker_node, broker_vhost, tmp_path, ["north"]) as world:
        world.start("hub", PYTHONPATH=package_of(RELEASE_1_4_0))
        world.until(lambda: "stands by" in world.log("hub"))
        for config in (LIST, RUN, WITH_COMMANDS | {"fleet": {"elastic": True}}):
            assert submit(world, config) == 2
            assert f"{REFUSAL}; upgrade RoleML at the hub" in " ".join(capsys.readouterr().err.split())
        assert world.client().overview().runs == []
        assert world.submit(write(tmp_path / "app.yaml", WITH_COMMANDS | {"fleet": {"elastic": False}})) == 1


def test_the_submitter_reads_which_site_is_too_old(
    broker_node: Broker, broker_vhost: str, tmp_path: Path, package_of
) -> None:
    with world_on(broker_node, broker_vhost, tmp_path, ["north"]) as world:
        world.start("north", PYTHONPATH=package_of(RELEASE_1_4_0))
        world.start_all("hub")
        world.until(lambda: "stands by" in world.log("north"))
        number = world.submit(write(tmp_path / "app.yaml", LIST))
        view = world.seen(number, lambda view: view.refusals)
    assert REFUSAL in view.refusals["north"]
