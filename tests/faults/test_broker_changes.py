"""A living study whose broker changes a site's password, or returns without its data."""

from __future__ import annotations

import os
from contextlib import ExitStack

import pytest

from roleml.cli.main import main
from roleml.hub.site_rules.rules import SAFE_RULES
from roleml.hub.site_rules.site_record import SiteRecord
from tests.broker.fixtures import vhost_on
from tests.broker.provisioned import PASSWORD, provisioned
from tests.hub.sites import network_run, write_tables
from tests.hub.world import World, alone, study, weights_in, world_on, write

pytestmark = [pytest.mark.long, pytest.mark.broker, pytest.mark.system, pytest.mark.extra]  # signatures

LONG = bool(os.environ.get("ROLEML_FAULTS"))
SITES = ["north", "south"]
#: With this addition to the application, the server fails once as soon as the file `fault` exists.
FAILING_ONCE = """
import os, sys

def set_params(self, params, original=Model.set_params):
    if "roleml-hub" in sys.argv[-1] and os.path.exists({fault!r}):
        os.remove({fault!r})
        raise RuntimeError("a call was lost")
    original(self, params)

Model.set_params = set_params
"""


def test_a_site_with_an_old_password_is_away_until_it_can_log_in(breakable_node, tmp_path, capsys):
    node = breakable_node
    with vhost_on(node) as vhost, world_on(node, vhost, tmp_path, SITES) as world:
        status = [
            "status",
            str(write(tmp_path / "a.invitation", {"broker": world.urls["alice"]})),
            "--strict",
        ]
        record = SiteRecord(tmp_path / "roleml-south")
        world.start_all("hub", *SITES)
        node.ctl("change_password", f"{vhost}.south", "another")
        view = world.ended(world.submit(study(tmp_path, "run", 2, at_least=1, wait_s=0.5)))
        assert (view.state, view.reason) == ("finished", "it went on without south")
        assert "login refused by the broker" in str(view.caveats)
        assert main(status) == 1
        assert "it cannot log in at the broker, which refuses its password" in capsys.readouterr().out
        (fault,) = record.faults()
        assert "Write the current 'password'" in fault
        assert PASSWORD not in fault

        node.ctl("change_password", f"{vhost}.south", f"{PASSWORD}south")
        world.until(lambda: all(site.state == "free" for site in world.client().overview().devices))
        assert (main(status), record.faults()) == (0, [])


@pytest.fixture
def emptied(breakable_node, tmp_path):
    """A study that has not started, and a function that deletes all its data and users at the broker."""
    node = breakable_node
    with vhost_on(node) as vhost, ExitStack() as users:
        urls = {name: node.url(name, PASSWORD + name, vhost) for name in ("hub", "alice", *SITES)}
        users.enter_context(provisioned(node, vhost, list(urls)))

        def empty_broker():
            node.delete_vhost(vhost)
            users.close()
            node.add_vhost(vhost)
            users.enter_context(provisioned(node, vhost, list(urls)))

        with World(tmp_path, urls) as world:
            yield world, empty_broker


def test_a_run_continues_after_the_broker_has_lost_its_data_even_if_its_server_fails(emptied, tmp_path):
    world, empty_broker = emptied
    world.start_all("hub", *SITES)
    file = study(tmp_path, "run", 2)
    fault = tmp_path / "fault"
    with (tmp_path / "application.py").open("a") as application:
        application.write(FAILING_ONCE.format(fault=str(fault)))
    number = world.held(file)
    empty_broker()
    fault.touch()
    file.with_suffix(".gate").unlink()
    assert weights_in(world.result(number) / "model.npz") == alone(file)[0]
    assert "the server starts again" in world.log("hub")


if LONG:

    @pytest.mark.timeout(1800)
    def test_secure_sums_continue_whenever_the_broker_loses_its_data(emptied, tmp_path):
        world, empty_broker = emptied
        write_tables(tmp_path)
        for name in SITES:
            rules = {**SAFE_RULES, "approve": False}
            world.configure(name, **rules, sites=SITES, data={"patients": f"{name}.csv"})
        world.start_all("hub", *SITES)
        number = world.submit(write(tmp_path / "run.yaml", network_run(rounds=10_000)), signed=False)
        world.seen(number, lambda view: view.hosts)
        for _ in range(8):
            empty_broker()
            positions = set()
            for view in filter(None, world.client().follow(number)):
                assert view.state == "running", view
                positions.add(view.position)
                if len(positions) > 3:
                    break
