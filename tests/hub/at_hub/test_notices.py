"""The hub tells sites and users what has changed, and only that."""

from __future__ import annotations

from dataclasses import asdict, replace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from roleml.hub.at_hub.audience import FORGET_S, SiteAudience, UserAudience
from roleml.hub.at_site.check_in_times import check_in_interval_s
from roleml.hub.common.messages import (
    HUB,
    IDLE_S,
    Activity,
    Assignment,
    CheckIn,
    Orders,
    RunChanges,
    RunView,
    from_mapping,
)
from roleml.hub.common.notices import listen_for_news, listen_for_notices, send_notice
from roleml.hub.common.order_changes import apply_changes
from roleml.hub.common.submission import Study, Submission
from roleml.hub.site_rules.keyring import fingerprint
from roleml.shared.usage import CommandError
from tests.actors import in_thread, wait_until
from tests.hub.at_hub import test_role
from tests.hub.at_hub.test_schedule import Fleet

place = test_role.place

NEVER_S = 1e6
NAMES = st.sampled_from("abcd")
RUNS = st.builds(
    Assignment,
    st.just(1),
    st.just("alice"),
    NAMES,
    st.sampled_from([{}, {"a": "a"}]),
    candidates=st.none() | st.sets(NAMES).map(sorted),
    submission_bytes=st.integers(0, 1),
)
ORDERS = st.builds(
    Orders, st.lists(RUNS, unique_by=lambda run: run.token), keys=st.dictionaries(NAMES, NAMES)
)


def answer(audience, known, current, name="north"):
    seen = "" if known.keys is None else fingerprint(known.keys)
    told = CheckIn(key="k", keys_seen=seen, revision=known.revision)
    return from_mapping(Orders, asdict(audience.answer(name, told, current, fingerprint(current.keys))))


@given(st.lists(st.tuples(ORDERS, st.sampled_from(["", "", "lost answer", "new hub", "new site"]))))
def test_a_site_restores_the_whole_orders_whatever_is_lost(steps):
    audience, known = SiteAudience(), Orders()
    for current, fault in steps:
        if fault == "lost answer":
            answer(audience, known, current)
        elif fault == "new hub":
            audience = SiteAudience()
        elif fault == "new site":
            known = Orders()
        known = apply_changes(known, answer(audience, known, current))
        assert asdict(replace(known, revision="")) == asdict(current)


def test_the_answers_after_the_first_do_not_grow_with_the_study():
    def sizes(count):
        names = [f"site{number}" for number in range(count)]
        running = Assignment(1, "alice", "a", {name: name for name in names})
        audience, known = SiteAudience(), Orders()
        for sites in (names, names, [*names, "new"], names):
            queued = Assignment(2, "alice", "b", candidates=sites)
            sent = answer(audience, known, Orders([running, queued], keys=dict.fromkeys(sites, "k")))
            known = apply_changes(known, sent)
            yield len(repr(sent))

    assert list(sizes(1000))[1:] == list(sizes(20))[1:]


def test_only_a_site_with_changes_gets_a_notice_and_only_one():
    audience, keys, busy = SiteAudience(), {"north": "k"}, Orders([Assignment(1, "alice", "a")])
    for name in ("north", "south"):
        answer(audience, Orders(), Orders(keys=keys), name)
    orders = {"north": busy, "south": Orders()}
    notified = [audience.take_outdated(orders.get, each) for each in (keys, keys, {})]
    assert notified == [["north"], [], ["south"]]


def test_a_user_gets_the_changed_fields_and_no_notice_for_the_passing_of_time():
    audience, view = UserAudience(), RunView(1, "alice", "x", "running", waiting={"north": "working for 1 s"})
    first = audience.answer("alice", "", view, 0)
    later = replace(view, seconds=70, waiting={"north": "working for 1 min"})
    ended = replace(view, state="finished")
    notified = [audience.take_outdated({1: each}.get, 0) for each in (later, ended, ended)]
    assert notified == [set(), {"alice"}, set()]
    assert audience.answer("alice", first.revision, ended, 0).fields == {"state": "finished"}
    assert audience.take_outdated({1: view}.get, FORGET_S) == set()


@pytest.mark.parametrize(
    ("change", "sites", "interval_s"),
    [
        ({"for_s": 15, "nbytes": 9, "idle_s": 5}, 3, IDLE_S),
        ({"for_s": 1}, 5, 0.1),
        ({"handler": ""}, 1000, IDLE_S),
        ({"failure": "no data"}, 1000, 0),
    ],
)
def test_a_site_reports_faults_at_once_and_progress_as_the_study_allows(change, sites, interval_s):
    working = Activity("running", handler="trainer.train", for_s=10)
    run = Assignment(1, "alice", "a", {str(number): "" for number in range(sites)})
    told, state = (CheckIn(parts={"a": each}) for each in (working, replace(working, **change)))
    assert check_in_interval_s("north", Orders([run]), told, state, 5) == interval_s


def test_a_run_begins_and_ends_without_any_timer(place, monkeypatch):
    for name in ("at_site.device.BUSY_S", "at_site.device.IDLE_S", "at_site.check_in_times.IDLE_S"):
        monkeypatch.setattr(f"roleml.hub.{name}", NEVER_S)
    monkeypatch.setattr("roleml.hub.at_hub.role.TICK_S", NEVER_S)
    monkeypatch.setattr("roleml.hub.at_hub.audience.RunChanges", lambda *given: RunChanges(*given, NEVER_S))
    west, states = place.join("west"), []
    wait_until(lambda: place.alice.overview().devices)
    place.alice.submit(test_role.submission())
    following = in_thread(lambda: [states.append(view.state) for view in place.alice.follow(1)])
    wait_until(lambda: states)
    place.accept()
    wait_until(lambda: west.wanted and states[-1] == "running")
    (run,) = place.check_in(place.hub.roles["machine"]).runs
    place.check_in(place.hub.roles["machine"], parts={run.token: Activity("finished")})
    wait_until(lambda: following.done() and not west.wanted)
    assert list(dict.fromkeys(states)) == ["queued", "running", "finished"]


def test_only_the_hub_sends_news_and_a_user_names_only_her_own_session(place):
    heard = []
    listen_for_news(place.north, lambda: heard.append("news"))
    listen_for_notices(place.north, "last", heard.append)
    for sender in (place.bob, place.hub.roles[HUB]):
        send_notice(sender, "north")
        send_notice(sender, "north", "last")
        wait_until(lambda name=sender.profile.name: name in heard)
    assert heard == ["bob", "news", HUB]
    place.alice.submit(test_role.submission())
    for session, error in (("alice", "not a session of bob"), ("bob", "bob has no run 1")):
        with pytest.raises(CommandError, match=error):
            place.bob.ask("follow-run", number=1, session=session, revision="")


def test_a_follower_asks_often_enough_to_attend_her_run(place):
    study = Study("study", {**test_role.CONFIG, "fleet": {"unattended_s": 16}}, ["c1"])
    place.alice.submit(Submission.of(study))
    assert place.alice.ask("follow-run", number=1, session="alice", revision="")["interval_s"] == 4


def test_the_hub_asks_one_site_before_it_goes_on_without_another():
    fleet = Fleet()
    ticket = fleet.add(at_least=2, wait_s=2)
    fleet.after()
    fleet.leave("lab1")
    fleet.advance(3)
    (witness,) = fleet.witnesses
    assert ticket.waits
    fleet.check_in(witness, fleet.told[witness], 3)
    fleet.advance(3)
    assert not ticket.waits
