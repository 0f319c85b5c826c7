"""The hub's decisions about runs with `fleet.open`, without a broker or a clock."""

from __future__ import annotations

from dataclasses import asdict, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

import roleml
from roleml.hub.at_hub.audience import SiteAudience
from roleml.hub.at_hub.consent import sites_in_dispute
from roleml.hub.at_hub.idle_sites import IdleSites
from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import device_views, run_view
from roleml.hub.at_user.watching import watch
from roleml.hub.common.availability import Availability
from roleml.hub.common.messages import (
    ANY_SITE,
    HUB,
    LONGEST_IDLE_S,
    TIME_IS_UP,
    Activity,
    CheckIn,
    Orders,
    Overview,
    from_mapping,
)
from roleml.hub.common.order_changes import apply_changes
from roleml.hub.common.status_text import explain_state, progress_cells, status_lines
from roleml.hub.execution.network import Network
from roleml.hub.ui.hub_pages import overview_page
from roleml.library.conductor.fleet import FleetOptions

NEW = CheckIn(roleml.__version__, max_runs=4)


class Fleet(Schedule):
    """A schedule whose machines accept each order, and check in only when a test lets them."""

    def __init__(self, count):
        super().__init__(0.0)
        self.names = [f"pi{number}" for number in range(1, count + 1)]
        for name in (HUB, *self.names):
            self.check_in(name, NEW, 0.0)

    def tell(self, name, **fields):
        told = self.members[name].told if name in self.members else NEW
        self.check_in(name, replace(told, **fields), 0.0)
        self.settle()

    def settle(self):
        while self.advance(0.0):
            pass

    def accept(self, *names):
        for name in names:
            told = self.members[name].told
            verdicts = {run.token: "" for run in self.orders(name).runs} | told.verdicts
            self.check_in(name, replace(told, verdicts=verdicts), 0.0)
        self.settle()

    def queue(self, **wish):
        number = len(self.tickets) + 1
        wish = {"open": True, "at_least": 2, **wish}
        self.tickets[number] = Ticket(number, "alice", "study", f"digest{number}", FleetOptions(**wish), [])
        return self.tickets[number]

    def submit(self, **wish):
        ticket = self.queue(**wish)
        self.accept(HUB, *self.names)
        return ticket

    def leave(self, *names):
        for name in names:
            self.lose(name, 0.0)
        self.settle()

    def want(self, ticket, *names):
        """Let the server of a run draw these sites."""
        parts = {**self.members[HUB].told.parts, ticket.token: Activity("running", active=list(names))}
        self.tell(HUB, parts=parts)

    def order(self, name, ticket):
        return next((run for run in self.orders(name).runs if run.number == ticket.number), None)

    def availability(self, ticket):
        return Availability.of(self.order(HUB, ticket))

    def working(self, ticket):
        return [name for name in self.names if not self.order(name, ticket).rests]


def test_a_run_starts_with_the_first_answers_and_takes_in_a_site_that_is_invited_later():
    fleet = Fleet(5)
    ticket = fleet.queue()
    fleet.leave("pi5")
    fleet.accept(HUB, "pi1")
    assert (ticket.state, ticket.reason) == ("queued", "the sites are checking it")
    fleet.accept("pi3")
    assert (ticket.state, ticket.reason, ticket.waits) == ("running", "", False)
    assert fleet.availability(ticket) == Availability(["pi1", "pi3"], {"offline": 1, "no answer yet": 2})
    fleet.tell("later")
    fleet.accept("later", "pi5")
    assert fleet.availability(ticket).sites == ["later", "pi1", "pi3", "pi5"]


def test_the_first_sites_depend_only_on_the_submission():
    first, second = Fleet(50), Fleet(50)
    second.names.reverse()
    hosts = first.submit().hosts
    assert len(hosts) == 4
    assert second.submit().hosts == hosts != first.submit(share=True).hosts


def test_the_hub_judges_a_run_before_it_starts_and_its_refusal_waits_for_no_site():
    fleet = Fleet(3)
    ticket = fleet.queue()
    fleet.accept("pi1", "pi2")
    assert ticket.state == "queued"
    fleet.tell(HUB, verdicts={ticket.token: "no"})
    assert ticket.state == "refused"


def test_a_site_keeps_one_order_through_start_rest_absence_and_a_restart_of_the_hub():
    fleet = Fleet(6)
    ticket = fleet.queue()
    first = fleet.order("pi1", ticket)
    assert (first.hosts, first.rests, first.candidates) == ({"pi1": "pi1"}, True, None)
    fleet.accept(HUB, *fleet.names)
    fleet.want(ticket, "pi1", "pi2")
    assert fleet.working(ticket) == ["pi1", "pi2"]
    assert vars(fleet.order("pi1", ticket)) == vars(replace(first, rests=False, secret=ticket.secret))
    fleet.want(ticket, "pi3")
    fleet.advance(1e6)
    assert vars(fleet.order("pi1", ticket)) == vars(first)

    restarted = Fleet(6)
    restarted.tickets[1] = from_mapping(Ticket, asdict(ticket))
    restarted.settle()
    assert restarted.tickets[1].state == "running"
    assert vars(restarted.order("pi1", ticket)) == vars(first)
    assert restarted.order(HUB, ticket) == fleet.order(HUB, ticket)
    assert restarted.order(HUB, ticket).secret == fleet.order(HUB, ticket).secret


def test_only_a_site_that_has_accepted_the_run_and_is_drawn_can_name_its_events():
    fleet = Fleet(6)
    ticket = fleet.submit()
    fleet.tell("pi3", verdicts={ticket.token: "its owner has declined the run"})
    fleet.tell("pi4", verdicts={}, unapproved=[ticket.token])
    fleet.tell("pi5", verdicts={})
    fleet.want(ticket, "pi1", "pi2", "pi3", "pi4", "pi5")

    def names_at_broker(machine):
        network = Network("embedded://", fleet.order(machine, ticket), [])
        return {network.suffix, network.session("server")}

    of_server = names_at_broker(HUB)
    assert [name for name in fleet.names if names_at_broker(name) & of_server] == ["pi1", "pi2"]
    assert names_at_broker("pi1") == of_server


def test_a_run_that_is_not_open_has_no_secret_beside_its_token():
    """A 1.0.0 site makes the names at the broker from the token alone."""
    fleet = Fleet(2)
    ticket = fleet.submit(open=False)
    assert (ticket.state, fleet.order(HUB, ticket).secret, fleet.order("pi1", ticket).secret) == (
        "running",
        "",
        "",
    )


def test_a_resting_site_is_idle():
    fleet = Fleet(3)
    fleet.want(fleet.submit(), "pi1")
    idle = IdleSites(fleet.members)
    slow = [name for name in fleet.names if idle.grant_interval(name, fleet.orders(name)) == LONGEST_IDLE_S]
    assert slow == ["pi2", "pi3"]


def test_a_rotation_concerns_only_the_changed_sites_and_progress_or_churn_none():
    fleet = Fleet(30)
    ticket = fleet.submit()
    fleet.want(ticket, "pi1", "pi2")
    assert fleet.take_changed_orders() is None
    stored = asdict(ticket)
    fleet.want(ticket, "pi2", "pi3")
    assert fleet.take_changed_orders() == {HUB, "pi1", "pi3"}
    fleet.tell(HUB, parts={ticket.token: Activity("running", position="round 2/9", active=["pi2", "pi3"])})
    fleet.leave("pi9")
    assert fleet.take_changed_orders() == {HUB}
    assert asdict(ticket) == stored
    fleet.end(ticket, "stopped", "", 0.0)
    assert fleet.take_changed_orders() is None


def test_the_server_gets_only_the_changes_of_the_available_sites():
    def sizes(count):
        fleet, audience, known = Fleet(count), SiteAudience(), Orders()
        ticket = fleet.submit()
        ticket.hosts = {"pi1": "pi1"}
        for change in (fleet.settle, fleet.settle, lambda: fleet.leave("pi2"), lambda: fleet.accept("pi2")):
            change()
            sent = audience.answer(HUB, CheckIn(revision=known.revision), fleet.orders(HUB), "")
            known = apply_changes(known, from_mapping(Orders, asdict(sent)))
            assert Availability.of(known.runs[0]) == fleet.availability(ticket)
            yield len(repr(sent))

    assert list(sizes(200))[1:] == list(sizes(5))[1:]


def test_each_site_that_cannot_take_part_is_counted_with_its_reason():
    fleet = Fleet(10)
    ticket = fleet.submit()
    token = ticket.token
    fleet.leave("pi1")
    fleet.tell("pi2", paused="it works 8-9")
    fleet.tell("pi3", verdicts={token: "it has no data named 'readings'"})
    fleet.tell("pi4", verdicts={}, unapproved=[token])
    fleet.tell("pi5", parts={token: Activity("failed", f"{TIME_IS_UP} after 1 day")})
    fleet.tell("pi6", parts={token: Activity("failed", "its process died")})
    fleet.tell("pi7", verdicts={}, version="1.5.0", paused="pi7 runs RoleML 1.5.0")
    fleet.remove("pi8")
    fleet.settle()
    view = run_view(fleet, ticket, 0.0)
    assert progress_cells(view)[2] == "2 of 9 sites available"
    assert explain_state(view) == [
        "2 of 9 sites available; 1 offline; 2 paused; 1 refused the run; 1 without the owner's approval; "
        "1 failed; 1 past the owner's time limit for a run ('max_seconds')",
        "pi3: it has no data named 'readings'",
        f"pi5: {TIME_IS_UP} after 1 day",
        "pi6: its process died",
    ]
    fleet.end(ticket, "finished", "", 0.0)
    ended = run_view(fleet, from_mapping(Ticket, asdict(ticket)), 0.0)
    assert (ended.fleet, ended.caveats, ended.warnings) == (view.fleet, [], [])
    assert progress_cells(ended)[2] == "9 sites to choose from"


def test_a_run_pauses_while_too_few_are_online_and_ends_only_if_too_few_can_ever_take_part():
    fleet = Fleet(3)
    ticket = fleet.submit()
    fleet.leave("pi1", "pi2")
    line = explain_state(run_view(fleet, ticket, 0.0))[0]
    assert line == "running: paused because it needs 2 sites and has 1"
    fleet.accept("pi1")
    assert run_view(fleet, ticket, 0.0).reason == ""
    for name in ("pi1", "pi3"):
        assert ticket.state == "running"
        fleet.tell(name, verdicts={ticket.token: "its owner has stopped the run"})
    assert (ticket.state, ticket.reason) == ("failed", "it needs 2 sites, and 1 can take part")


def test_only_a_higher_min_count_of_a_willing_site_restarts_the_server():
    fleet = Fleet(5)
    fleet.tell("pi1", min_count=5)
    ticket = fleet.submit()
    server = fleet.order(HUB, ticket)
    assert server.min_counts == {ANY_SITE: 5}
    fleet.tell("pi2", min_count=5)
    fleet.tell("pi3", min_count=99, verdicts={ticket.token: "its rule 'min_count' is 99"})
    fleet.leave("pi1", "pi2")
    assert fleet.order(HUB, ticket) == server
    fleet.tell("later", min_count=8, verdicts={ticket.token: ""})
    server = fleet.order(HUB, ticket)
    assert ("later" in server.candidates, server.min_counts) == (True, {ANY_SITE: 8})


def with_keys(count):
    fleet = Fleet(count)
    fleet.machines.key_fingerprint = "first"
    for name in fleet.names:
        fleet.tell(name, key=name, keys_seen="first", unaccepted_keys=[])
    return fleet


def test_a_new_key_waits_until_all_have_seen_and_accepted_it_and_holds_up_no_other_site():
    fleet = with_keys(4)
    ticket = fleet.submit()
    fleet.leave("pi4")
    fleet.machines.key_fingerprint = "second"
    fleet.tell("later", key="new", keys_seen="second", unaccepted_keys=[], verdicts={ticket.token: ""})
    fleet.accept("pi4")
    assert fleet.availability(ticket) == Availability(fleet.names, {"no answer yet": 1})
    for name in fleet.names:
        fleet.tell(name, keys_seen="second", unaccepted_keys=["later"])
    assert fleet.availability(ticket) == Availability(fleet.names, {"key not accepted by all other sites": 1})
    for name in fleet.names:
        fleet.tell(name, unaccepted_keys=[])
    assert fleet.availability(ticket) == Availability(["later", *fleet.names])


def test_a_site_that_returns_first_learns_the_keys_that_are_new_to_it():
    fleet = with_keys(2)
    ticket = fleet.submit()
    fleet.leave("pi2")
    fleet.machines.key_fingerprint = "second"
    fleet.tell("later", key="new", keys_seen="second", unaccepted_keys=[], verdicts={ticket.token: ""})
    fleet.tell("pi1", keys_seen="second")
    fleet.accept("pi2")
    assert fleet.availability(ticket).sites == ["later", "pi1"]
    fleet.tell("pi2", keys_seen="second")
    assert fleet.availability(ticket).sites == ["later", "pi1", "pi2"]


def test_one_owner_who_accepts_no_key_does_not_shut_out_the_fleet():
    fleet = with_keys(5)
    ticket = fleet.submit()
    fleet.tell("pi1", unaccepted_keys=fleet.names[1:])
    assert fleet.availability(ticket).sites == fleet.names[1:]


@given(st.dictionaries(st.sampled_from("abcdef"), st.lists(st.sampled_from("abcdefg"), max_size=3)))
def test_the_remaining_sites_accept_each_others_keys(doubts):
    left_out = sites_in_dispute({name: CheckIn(unaccepted_keys=each) for name, each in doubts.items()})
    remaining = doubts.keys() - left_out
    assert all((remaining - {name}).isdisjoint(doubts[name]) for name in remaining)
    assert bool(remaining) == bool(doubts)


def test_a_closed_run_takes_resting_sites_and_gives_them_back():
    fleet = Fleet(5)
    first = fleet.submit()
    fleet.want(first, "pi1", "pi2")
    closed = fleet.submit(open=False, devices="pi[23]")
    assert closed.reason == "other runs come first"
    fleet.want(first, "pi1", "pi4")
    assert closed.state == "running"
    fleet.want(first, "pi1", "pi3")
    assert fleet.working(first) == ["pi1"]
    assert fleet.availability(first) == Availability(["pi1", "pi4", "pi5"], {"busy with other runs": 2})
    fleet.end(closed, "finished", "", 0.0)
    fleet.settle()
    assert fleet.working(first) == ["pi1", "pi3"]


def test_a_later_run_does_not_take_the_fleet_before_the_server_has_drawn():
    fleet = Fleet(5)
    fleet.submit()
    assert fleet.submit(open=False).state == "queued"


def test_a_later_open_run_leaves_an_earlier_run_the_sites_for_which_it_waits():
    fleet = Fleet(5)
    fleet.submit(open=False, devices="pi1", at_least=1)
    fleet.submit(open=False, devices="pi[12]")
    assert fleet.availability(fleet.submit()).sites == ["pi3", "pi4", "pi5"]


@pytest.mark.parametrize("is_open", [False, True])
@pytest.mark.parametrize("max_runs", [1, 2])
def test_an_overtaken_run_takes_the_sites_of_an_open_run_only_if_the_hub_has_room(is_open, max_runs):
    fleet = Fleet(3)
    fleet.tell(HUB, max_runs=max_runs)
    earlier = fleet.queue(open=is_open, at_least=3)
    later = fleet.queue()
    fleet.tell("pi3", unapproved=[earlier.token])
    fleet.tell("pi3", verdicts={later.token: ""})
    fleet.accept(HUB, "pi1", "pi2")
    fleet.want(later, "pi1", "pi2")
    assert (earlier.state, later.state) == ("queued", "running")
    fleet.tell("pi3", unapproved=[], verdicts={earlier.token: "", later.token: ""})
    assert fleet.availability(later).sites == (fleet.names if max_runs == 1 else [])
    if max_runs == 1:
        fleet.end(later, "finished", "", 0.0)
    fleet.want(later)
    assert earlier.state == "running"


@pytest.mark.parametrize(
    ("share", "max_runs", "both"), [(False, 4, False), (True, 1, False), (True, 2, True)]
)
def test_two_open_runs_use_a_site_together_only_if_all_allow_it(share, max_runs, both):
    fleet = Fleet(6)
    fleet.tell("pi1", max_runs=max_runs)
    first, second = fleet.submit(share=share), fleet.submit(share=share)
    drawn = Activity("running", active=["pi1"])
    fleet.tell(HUB, parts={first.token: drawn, second.token: drawn})
    assert fleet.working(first) == ["pi1"]
    assert fleet.working(second) == ["pi1"] * both
    assert ("pi1" in fleet.availability(second).sites) == both


def test_two_open_runs_do_not_each_keep_half_of_a_cohort():
    fleet = Fleet(4)
    first, second = fleet.submit(), fleet.submit()
    fleet.want(first, "pi1", "pi2")
    fleet.want(second, "pi3", "pi4")
    fleet.leave("pi2", "pi4")
    assert fleet.availability(second).sites == []
    fleet.want(second)
    assert fleet.availability(first).sites == ["pi1", "pi3"]


def test_status_and_page_stay_short_with_a_thousand_sites():
    fleet = Fleet(1000)
    ticket = fleet.submit()
    for name in fleet.names[:100]:
        fleet.check_in(name, replace(NEW, verdicts={ticket.token: f"{name} has no data"}), 0.0)
    fleet.leave(*fleet.names[400:])
    fleet.want(ticket, "pi101", "pi102")
    overview = Overview("alice", [run_view(fleet, ticket, 0.0)], device_views(fleet, [1], 0.0))
    lines = status_lines(overview)
    assert [line.split()[:2] for line in lines[1:4]] == [["2", "busy"], ["398", "idle"], ["600", "offline"]]
    assert "    300 of 1000 sites available, 2 currently selected; 600 offline; 100 refused the run" in lines
    assert len(lines) < 20
    assert max(map(len, lines)) < 140
    page = overview_page(overview)
    assert (page.count('class="card"'), page.count("<details"), page.count("<dt>pi")) == (1, 4, 1000)


def test_watching_explains_a_pause_but_not_each_site_that_leaves(monkeypatch):
    fleet = Fleet(6)
    ticket = fleet.submit()

    class Client:
        def follow(self, _):
            for name in fleet.names[:5]:
                fleet.leave(name)
                yield run_view(fleet, ticket, 0.0)

    monkeypatch.setattr("roleml.hub.at_user.watching.RunWarnings.read_new", lambda *_: [])
    said = []
    watch(Client(), 1, lambda *lines: said.append(lines[1]))
    assert said == [
        "5 of 6 sites available; 1 offline",
        "running: paused because it needs 2 sites and has 1",
    ]


def test_a_queued_run_lacks_sites_only_if_those_that_have_yet_to_answer_are_too_few():
    fleet = Fleet(2)
    ticket = fleet.queue()
    fleet.leave("pi2")
    fleet.accept(HUB, "pi1")
    assert (ticket.state, ticket.reason) == ("queued", "it needs 2 sites, and has 1")


def test_a_failing_site_is_not_said_to_have_been_in_every_round():
    fleet = Fleet(3)
    view = replace(run_view(fleet, fleet.submit(), 0.0), failures={"pi2": "no column"})
    assert "pi2 failed whenever it was selected: no column" in explain_state(view)


@pytest.mark.parametrize(
    ("states", "delivery", "expected"),
    [
        (
            ["running", "finished"],
            "stored on 0 of 3 sites",
            "the model is ready, and the sites are downloading it",
        ),
        (["finished"], "stored on 3 of 3 sites", "stored on 3 of 3 sites"),
        (
            ["running", "finished"],
            "the model cannot be delivered: full",
            "the model cannot be delivered: full",
        ),
    ],
)
def test_watching_counts_no_deliveries_at_the_moment_of_the_end(monkeypatch, states, delivery, expected):
    fleet = Fleet(3)
    view = run_view(fleet, fleet.submit(), 0.0)

    class Client:
        def follow(self, _):
            return [replace(view, state=state, delivery=delivery * (state == "finished")) for state in states]

    monkeypatch.setattr("roleml.hub.at_user.watching.RunWarnings.read_new", lambda *_: [])
    said = []
    watch(Client(), 1, lambda *lines: said.append(lines[0]))
    assert said[-1] == expected
