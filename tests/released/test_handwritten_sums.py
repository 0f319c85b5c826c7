"""Handwritten runs with secure sums at invited sites, of which some machines have 1.4.0."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from roleml.hub.at_hub.dispatcher import CANNOT_TRANSLATE
from roleml.hub.site_rules.rules import SAFE_RULES
from tests.broker.broker import Broker
from tests.hub.handwritten_sums import training
from tests.hub.sites import NAMES, write_tables
from tests.hub.world import World, world_on, write

pytestmark = [pytest.mark.slow, pytest.mark.broker]

RELEASE_1_4_0 = "de07fb43"


@pytest.fixture
def world_with_released(broker_node: Broker, broker_vhost: str, tmp_path: Path, package_of):
    """Return a context with a hub and two invited sites, in which the named machine has 1.4.0."""

    @contextmanager
    def start(released: str) -> Iterator[World]:
        write_tables(tmp_path)
        with world_on(broker_node, broker_vhost, tmp_path, list(NAMES)) as world:
            for name in NAMES:
                rules = {**SAFE_RULES, "approve": False, "sites": list(NAMES)}
                world.configure(name, **rules, data={"patients": f"{name}.csv"})
            for name in ("hub", *NAMES):
                world.start(name, PYTHONPATH=package_of(RELEASE_1_4_0 if name == released else None))
            world.until(lambda: all("north, south have the fingerprint" in world.log(name) for name in NAMES))
            yield world

    return start


def outcome(world: World, actors: list[str]) -> tuple[str, dict[str, str], dict[str, str]]:
    view = world.ended(world.submit(write(world.folder / "run.yaml", training(actors)), signed=False))
    return view.state, view.refusals, view.failures


@pytest.mark.long
def test_a_released_site_is_named_beforehand_unless_the_actors_have_the_names_of_sites(
    world_with_released,
) -> None:
    with world_with_released("south") as world:
        for actors in (["client1", "client2"], ["client1", "south"]):
            assert outcome(world, actors) == ("refused", {"south": CANNOT_TRANSLATE}, {})
        assert not any("has the process" in world.log(name) for name in NAMES)
        assert outcome(world, ["north", "south"]) == ("finished", {}, {})


def test_current_sites_finish_the_run_under_a_released_hub(world_with_released) -> None:
    with world_with_released("hub") as world:
        assert outcome(world, ["client1", "client2"]) == ("finished", {}, {})
