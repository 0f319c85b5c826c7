"""The key `log_format` of a hub and a site."""

from __future__ import annotations

import json

import pytest

from roleml.core.builders.errors import ConfigError
from roleml.hub.site_rules.settings import DeviceSettings, HubSettings, read_settings
from tests.hub.world import world_on, write


@pytest.mark.parametrize("kind", [HubSettings, DeviceSettings])
def test_an_unknown_format_is_rejected(tmp_path, kind):
    with pytest.raises(ConfigError, match="did you mean 'json'"):
        read_settings(kind, write(tmp_path / "a.yaml", {"log_format": "jsn"}))


@pytest.mark.broker
@pytest.mark.extra
def test_a_hub_and_a_site_log_in_the_format_that_their_files_have(broker_node, broker_vhost, tmp_path):
    with world_on(broker_node, broker_vhost, tmp_path, ["north"]) as world:
        world.configure("hub", log_format="json")
        world.configure("north", log_format="JSON")
        world.start_all("hub", "north")
        for name in ("hub", "north"):
            records = [json.loads(line) for line in world.log(name).splitlines()]
            (record,) = [each for each in records if "stands by" in each["message"]]
            assert (record["actor"], record["level"]) == (name, "INFO")

        def logs_text():
            world.configure("north")  # the site logs each change of its file
            return not world.log("north").splitlines()[-1].startswith("{")

        world.until(logs_text)
