"""The hub's decisions about the sites of live and elastic runs, without a broker or a clock."""

from __future__ import annotations

import pytest

from roleml.hub.at_hub.schedule import Schedule
from roleml.hub.at_hub.ticket import Ticket
from roleml.hub.at_hub.views import run_view
from roleml.hub.common.messages import HUB, Activity, CheckIn
from roleml.library.conductor.fleet import FleetOptions


class Lab(Schedule):
    """A schedule whose connected machines accept all their orders, unless they have a refusal."""

    def __init__(self, *sites):
        super().__init__(0.0)
        self.now = 0.0
        self.connected = {HUB, *sites}
        self.refusals = {}
        self.errors = {}

    def add(self, actors, *, is_live=True, **fleet):
        number = len(self.tickets) + 1
        ticket = Ticket(number, "me", "app", "", FleetOptions(**fleet), actors, is_live=is_live)
        self.tickets[number] = ticket
        self.after(0)
        return ticket

    def leave(self, name):
        self.connected.remove(name)
        self.lose(name, self.now)

    def after(self, seconds, *, silent=()):
        self.now += seconds
        for _ in range(3):  # a machine answers its orders in its next check-in
            for name in self.connected.difference(silent):
                tokens = [run.token for run in self.orders(name).runs]
                verdicts = dict.fromkeys(tokens, self.refusals.get(name, ""))
                parts = dict.fromkeys(tokens, Activity(error=self.errors.get(name, "")))
                self.check_in(name, CheckIn(max_runs=9, verdicts=verdicts, parts=parts), self.now)
            self.advance(self.now)


def elastic(lab, actors=("w1", "w2"), **fleet):
    return lab.add(list(actors), **{"elastic": True, "at_least": 1, "wait_s": 20, **fleet})


@pytest.mark.parametrize(
    ("is_live", "hosts"), [(True, {"pi2": "pi2"}), (False, {"pi1": "pi3", "pi2": "pi2"})]
)
def test_an_actor_of_a_live_run_that_is_named_like_an_invited_site_runs_only_there(is_live, hosts):
    lab = Lab("pi2", "pi3")
    lab.invite(["pi1", "pi2", "pi3"])
    assert lab.add(["pi1", "pi2"], is_live=is_live, at_least=1).hosts == hosts


def test_each_site_has_its_own_wait_and_works_again_when_it_returns():
    lab = Lab("a", "b", "c")
    ticket = lab.add(["w1", "w2", "w3"], at_least=1, wait_s=20)
    first = lab.orders(HUB).runs[0]
    lab.leave("a")
    lab.after(15)
    lab.leave("b")
    lab.after(10)
    assert (ticket.given_up, ticket.reason) == (["a"], "it went on without a")
    assert list(run_view(lab, ticket, lab.now).waiting) == ["b", "c"]  # c is still starting
    lab.after(15)
    assert lab.orders("c").runs[0].given_up == ["a", "b"]
    assert lab.orders(HUB).runs[0] == first  # so its server does not restart
    lab.connected |= {"a", "b"}
    lab.after(1)
    assert (ticket.given_up, ticket.reason) == ([], "")


def test_no_site_is_given_up_if_too_few_would_be_left():
    lab = Lab("a", "b")
    ticket = lab.add(["w1", "w2"], wait_s=20)
    lab.leave("a")
    lab.after(30)
    assert (ticket.state, ticket.given_up) == ("running", [])


def test_a_run_that_is_not_elastic_takes_no_further_site():
    lab = Lab("a")
    ticket = lab.add(["w1", "w2"], at_least=1)
    lab.connected.add("b")
    lab.after(1)
    assert (ticket.hosts, lab.orders("b").runs) == ({"w1": "a"}, [])


def test_a_late_site_takes_an_actor_without_a_site_and_the_others_are_told():
    lab = Lab("a")
    ticket = elastic(lab)
    lab.take_changed_orders()
    lab.connected |= {"b", "c"}
    lab.after(1)
    assert ticket.hosts in ({"w1": "a", "w2": "b"}, {"w1": "a", "w2": "c"})
    assert (ticket.moves, lab.take_changed_orders()) == ({}, {HUB, *ticket.hosts.values()})


def test_a_spare_does_not_know_the_runs_token_and_takes_an_actor_only_after_the_wait():
    lab = Lab("a", "b", "c")
    ticket = elastic(lab)
    (offer,) = lab.orders("c").runs
    assert (offer.hosts, offer.token == ticket.token) == ({}, False)
    lab.leave("a")
    lab.after(19)
    assert ticket.hosts["w1"] == "a"
    lab.after(2)
    assert (ticket.hosts, ticket.moves, ticket.given_up) == ({"w1": "c", "w2": "b"}, {"w1": 1}, [])
    lab.connected.add("a")
    lab.after(1)
    assert lab.orders("a").runs == [offer]


def test_an_actor_that_moves_back_to_its_first_site_has_moved_twice():
    lab = Lab("a", "b")
    ticket = elastic(lab, ["w1"])
    for moves, (lost, spare) in enumerate(["ab", "ba"], 1):
        lab.connected.add(spare)
        lab.leave(lost)
        lab.after(21)
        assert (ticket.hosts, ticket.moves) == ({"w1": spare}, {"w1": moves})


def test_an_idle_spare_is_asked_whether_the_broker_is_there():
    lab = Lab("a", "b")
    ticket = elastic(lab, ["w1"])
    lab.leave("a")
    lab.after(25, silent=["b"])
    assert (ticket.hosts, lab.witnesses) == ({"w1": "a"}, {"b"})
    lab.after(0)
    assert ticket.hosts == {"w1": "b"}


def test_a_spare_prefers_the_actor_of_a_lost_site_to_one_that_never_had_a_site():
    lab = Lab("a", "b")
    ticket = elastic(lab, ["w1", "w2", "w3"])
    lab.leave("b")
    lab.after(21)
    assert ticket.given_up == ["b"]
    lab.connected.add("c")
    lab.after(1)
    assert (ticket.hosts, ticket.given_up, ticket.reason) == ({"w1": "a", "w2": "c"}, [], "")


def test_a_site_that_refuses_replaces_nobody_and_its_reason_is_shown():
    lab = Lab("a", "b")
    ticket = elastic(lab)
    lab.connected.add("old")
    lab.refusals["old"] = "this run needs a later RoleML"
    lab.leave("a")
    lab.after(21)
    assert ticket.hosts == {"w1": "a", "w2": "b"}
    assert run_view(lab, ticket, lab.now).refusals == lab.refusals


def test_a_failed_site_is_replaced_immediately_and_gets_no_actor_again():
    lab = Lab("a", "b", "c")
    ticket = elastic(lab, at_least=2)
    lab.errors["a"] = "No module named 'gymnasium'"
    lab.after(1)
    assert (ticket.state, ticket.hosts, ticket.refusals) == ("running", {"w1": "c", "w2": "b"}, lab.errors)
    lab.leave("b")
    lab.after(21)
    assert (ticket.hosts["w2"], lab.orders("a").runs) == ("b", [])


def test_a_spare_that_works_for_another_run_is_taken_only_after_that():
    lab = Lab("a", "b")
    other = lab.add(["x1"], devices="b")
    ticket = elastic(lab, actors=["w1"])
    lab.leave("a")
    lab.after(21)
    assert ticket.hosts == {"w1": "a"}
    lab.end(other, "finished", "", lab.now)
    lab.after(1)
    assert ticket.hosts == {"w1": "b"}


def test_a_run_that_waits_for_the_site_of_an_actors_name_says_so():
    lab = Lab("pi2", "pi3")
    lab.invite(["pi1", "pi2", "pi3"])
    assert "and has 1; only the site of the same name may run pi1" in lab.add(["pi1", "pi2"]).reason
