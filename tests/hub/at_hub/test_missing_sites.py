"""The words for a run that lacks sites, and whether its page may show a time left."""

from __future__ import annotations

from dataclasses import replace

import pytest

from roleml.hub.at_hub.views import run_view
from roleml.hub.common.messages import HUB, Activity
from roleml.hub.common.status_text import explain_state
from roleml.hub.ui.hub_pages import is_stalled
from tests.hub.at_hub.test_live_places import Lab, elastic


def outlook(lab, ticket, **activities):
    """Return whether a run is stalled, and its lines. Each process that is not named is running."""
    for name in lab.connected:
        parts = {ticket.token: activities.get(name, Activity("running"))}
        lab.check_in(name, replace(lab.members[name].told, parts=parts), lab.now)
    view = run_view(lab, ticket, lab.now)
    return is_stalled(view), explain_state(view)


@pytest.fixture
def lab():
    return Lab("a", "b", "c")


@pytest.fixture
def training(lab):
    """A run that has given up the site `c`."""
    ticket = lab.add([], is_live=False, at_least=2, wait_s=30)
    lab.leave("c")
    lab.after(31)
    return ticket


@pytest.mark.parametrize(
    "server",
    [Activity("starting"), Activity("running"), Activity("running", handler="coordinator.run", idle_s=90)],
    ids=["restarting", "running", "idle"],
)
def test_a_run_that_has_given_up_a_site_waits_when_too_few_are_left(lab, training, server):
    lab.leave("a")
    lab.after(5)
    assert outlook(lab, training, **{HUB: server}) == (
        True,
        [
            "running: it went on without c",
            "waiting for a (offline for 5 s)",
            "waiting for c (offline for 36 s)",
            "the run needs 2 sites, so it waits with no time limit, unless fewer sites are a quorum for its "
            "rounds; bring a, c back, or run 'roleml stop 1' and submit it with a lower 'at_least'",
        ],
    )


@pytest.mark.parametrize(
    ("server", "stalls", "text"),
    [
        (Activity("starting"), True, "the run's server is starting, and lacks c;"),
        (Activity("running", waits_for=["c"]), True, "a call still waits for c, since a round gives"),
        (Activity("running", waits_for=["a"]), False, "the run goes on without c;"),
    ],
)
def test_a_run_goes_on_only_if_its_server_does_not_wait_for_the_lost_site(
    lab, training, server, stalls, text
):
    has_stalled, lines = outlook(lab, training, **{HUB: server})
    assert has_stalled == stalls
    assert lines[-1].startswith(text)


@pytest.mark.parametrize("caller", [HUB, "pi1"])
def test_an_elastic_run_goes_on_only_after_its_tasks_have_waited(caller):
    lab = Lab("pi1", "pi2")
    ticket = elastic(lab, wait_s=25)
    lab.leave("pi2")
    lab.after(24)
    has_stalled, lines = outlook(lab, ticket, **{caller: Activity("running", waits_for=["w2"])})
    assert (has_stalled, lines[0]) == (True, "waiting for pi2 (offline for 24 s)")
    assert lines[1].startswith("any task for pi2 waits until ")
    lab.after(2)
    has_stalled, lines = outlook(lab, ticket)
    assert not has_stalled
    assert lines[-1].startswith("the run goes on without pi2;")


def test_a_run_that_skips_absent_sites_waits_for_none_while_it_has_enough(lab):
    ticket = lab.add([], is_live=False, at_least=2, wait_s=30)
    ticket.waits = False
    lab.leave("c")
    outlook(lab, ticket)
    assert run_view(lab, ticket, lab.now).waiting == {}
