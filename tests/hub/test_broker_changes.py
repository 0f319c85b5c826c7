"""A living study whose broker changes a site's password, or returns without its data."""

from __future__ import annotations

import os
from contextlib import ExitStack

import pytest

from roleml.cli.main import main
from roleml.hub.site_rules.site_record import SiteRecord
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import PASSWORD, provisioned
from tests.hub.world import World, alone, study, weights_in, world_on, write

pytestmark = [pytest.mark.broker, pytest.mark.system, pytest.mark.extra]  # signatures

LONG = bool(os.environ.get("ROLEML_FAULTS"))
SITES = ["north", "west"]


def test_a_site_with_an_old_password_is_away_until_it_can_log_in(breakable_node, tmp_path, capsys):
    node = breakable_node
    with vhost_on(node) as vhost, world_on(node, vhost, tmp_path, SITES) as world:
        status = [
            "status",
            str(write(tmp_path / "a.invitation", {"broker": world.urls["alice"]})),
            "--strict",
        ]
        record = SiteRecord(tmp_path / "roleml-west")
        world.start_all("hub", *SITES)
        node.ctl("change_password", f"{vhost}.west", "another")
        view = world.ended(world.submit(study(tmp_path, "run", 2, at_least=1, wait_s=0.5)))
        assert (view.state, view.reason) == ("finished", "it went on without west")
        assert "login refused by the broker" in str(view.caveats)
        assert main(status) == 1
        assert "it cannot log in at the broker, which refuses its password" in capsys.readouterr().out
        (fault,) = record.faults()
        assert "Write the current 'password'" in fault
        assert PASSWORD not in fault

        node.ctl("change_password", f"{vhost}.west", f"{PASSWORD}west")
        world.until(lambda: all(site.state == "free" for site in world.client().overview().devices))
        assert (main(status), record.faults()) == (0, [])


def test_a_run_continues_after_the_broker_has_lost_its_data(breakable_node, tmp_path):
    node = breakable_node
    with vhost_on(node) as vhost, ExitStack() as users:
        urls = {name: node.url(name, PASSWORD + name, vhost) for name in ("hub", "alice", *SITES)}
        users.enter_context(provisioned(node, vhost, list(urls)))
        with World(tmp_path, urls) as world:
            world.start_all("hub", *SITES)
            file = study(tmp_path, "run", 2)
            # The loss meets a run that waits in a round, and runs that have just passed one of these states.
            moments = [None]
            if LONG:
                moments += 3 * [lambda view: view.hosts, lambda view: view.queue_filter]
            for moment in moments:
                if moment is None:
                    number = world.held(file)
                else:
                    number = world.submit(file)
                    world.seen(number, lambda view, moment=moment: moment(view) or view.position)
                node.delete_vhost(vhost)
                users.close()
                file.with_suffix(".gate").unlink(missing_ok=True)
                node.add_vhost(vhost)
                users.enter_context(provisioned(node, vhost, list(urls)))
                assert weights_in(world.result(number) / "model.npz") == alone(file)[0]
