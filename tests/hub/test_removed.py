"""A site and a user whose logins end while they are connected."""

from __future__ import annotations

import pytest

from roleml.hub.at_user.watching import watch
from roleml.hub.execution.job import NO_LOGIN
from roleml.hub.site_rules.site_record import SiteRecord
from roleml.shared.usage import CommandError
from tests.broker.fixtures import vhost_on
from tests.hub.world import study, world_on

pytestmark = [pytest.mark.broker, pytest.mark.extra]  # signatures


def test_a_removed_site_and_the_watch_of_a_removed_user_stop_and_say_why(broker_node, tmp_path):
    with vhost_on(broker_node) as vhost, world_on(broker_node, vhost, tmp_path, ["north"]) as world:
        users = [f"{vhost}.{name}" for name in ("north", "alice")]
        world.start_all("hub", "north")
        number = world.held(study(tmp_path, "held", 1))
        assert world.processes("north")

        def remove_once(*_):
            while users:
                broker_node.delete_user(user := users.pop())
                broker_node.add_user(user, "a new password")

        with pytest.raises(CommandError, match=r"ended the login of alice: .* has removed this user"):
            watch(world.client(), number, remove_once)
        world.until(lambda: world.programs["north"].poll() is not None)
        assert world.programs["north"].returncode == NO_LOGIN
        world.until(lambda: not world.processes("north"))
        (fault,) = SiteRecord(tmp_path / "roleml-north").faults()
        assert "operator has removed this site" in fault
        assert fault in " ".join(world.log("north").split())
