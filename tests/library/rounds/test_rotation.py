"""Open runs, whose servers draw a few sites of a fleet at a time."""

from __future__ import annotations

import itertools
import logging
import threading
from collections import Counter

import numpy as np
import pytest

from roleml.core.actor.actor import mailbox_of
from roleml.core.role.exceptions import CallerError, HandlerError
from roleml.library.analytics import server as table_server
from roleml.library.analytics.table import incomplete_tables, read_columns
from roleml.library.architectures import asynchronous
from roleml.library.floors import FLOORS, Floors, impose
from roleml.library.rounds import coordinating
from roleml.library.rounds.clients import rotation
from roleml.library.rounds.results import sampled_evaluation
from roleml.library.rounds.sums.secure_sums import SecureSums
from roleml.library.statistics.roles import StatisticsClient, StatisticsServer
from roleml.runs.statistics.text import notes
from tests.actors import DEADLINE_S, in_thread, wait_until
from tests.library.rounds.fleets import TestFleet, number_of, site, with_elements

SECURE = ["delta", "secure-sum"]


@pytest.fixture
def fleet_of(monkeypatch):
    monkeypatch.setattr(rotation, "LOOK_S", 0.01)
    monkeypatch.setattr(rotation, "START_S", DEADLINE_S)  # so that only the draws decide
    fleets = []

    def make(*arguments, **options):
        fleets.append(TestFleet(*arguments, **options))
        return fleets[-1]

    yield make
    for each in fleets:
        each.actors.stop()


@pytest.fixture
def sums(monkeypatch):
    """The sites of each secure sum."""
    found = []
    add_up = SecureSums.add_up

    def watched(self, receipts, *arguments, **options):
        found.append({client.actor_name for client in receipts})
        return add_up(self, receipts, *arguments, **options)

    monkeypatch.setattr(SecureSums, "add_up", watched)
    return found


def failing(*names):
    def train(name):
        if not names or name in names:
            raise ValueError("out of memory")

    return train


def replayed(cohorts):
    weight = 0.0
    for cohort in cohorts:
        weight = np.mean([(weight + number_of(name)) / 2 for name in cohort])
    return weight


# the rotation


@pytest.mark.parametrize("updates", [[], SECURE], ids=["plain", "secure"])
def test_the_recorded_cohorts_give_the_weights_in_a_plain_loop(fleet_of, updates):
    fleet = fleet_of(12).with_rounds(3, 6, updates=updates, evaluate_every=1)
    fleet.run()
    assert [len(cohort) for cohort in fleet.cohorts] == [3] * 6
    assert not any(each["lost"] or each["failed"] for each in fleet.rounds)
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts), abs=1e-3)
    assert Counter(fleet.tested_on("validation")) == fleet.trainings  # nobody else has got a model


def test_the_server_keeps_only_two_cohorts_of_a_large_fleet(fleet_of):
    fleet = fleet_of(5000).with_rounds(3, 20)
    active_in_rounds = []
    fleet.on_training = lambda _: active_in_rounds.append(len(fleet.running))
    fleet.run()
    assert len(fleet.trainings) >= 58
    assert set(active_in_rounds) == {6}  # the next cohort has started
    assert fleet.most_active == 6
    fleet.rotation.finish()
    assert Counter(fleet.asked_before_rest) == fleet.trainings

    def has_forgotten_all():
        fleet.rotation.finish()
        return not (fleet.server.ctx.members("client") or fleet.coordinator._clients.away())

    wait_until(has_forgotten_all)
    wait_until(lambda: not any(name.startswith("site") for name in mailbox_of(fleet.server)._peers.actors))


def test_the_seed_decides_the_cohorts(fleet_of):
    fleets = [fleet_of(30).with_rounds(2, 5, sizes={"seed": seed}) for seed in (1, 1, 2)]
    for each in fleets:
        each.run()
    assert fleets[0].cohorts == fleets[1].cohorts != fleets[2].cohorts


def test_each_site_has_the_same_chance(fleet_of):
    fleet = fleet_of(6).with_rounds(2, 60)
    fleet.run()
    assert all(14 <= fleet.trainings[name] <= 26 for name in fleet.names), fleet.trainings  # 20 on average


def test_a_small_fleet_stays_active_and_mixes_its_cohorts(fleet_of):
    fleet = fleet_of(4).with_rounds(2, 30)
    fleet.run()
    assert set(fleet.starts.values()) == {1}
    assert len(set(map(tuple, fleet.cohorts))) == 6


def test_a_site_that_comes_later_trains(fleet_of):
    fleet = fleet_of(3, online=2).with_rounds(2, 12)
    fleet.on_round = lambda number: number == 2 and fleet.online.append(site(2))
    fleet.run()
    assert fleet.cohorts[:2] == [fleet.names[:2]] * 2
    assert fleet.trainings[site(2)]


def test_a_released_site_gets_no_call_until_its_process_has_ended(fleet_of):
    fleet = fleet_of(3).with_rounds(1, 25)
    start_and_stop = fleet._start_and_stop
    ending = set()
    wanted = set()
    looks = Counter()

    def start_only(sites):
        wanted.clear()
        wanted.update(sites)
        ending.update(fleet.running.keys() - sites)
        start_and_stop(sites | ending)

    def end_slowly():
        looks.update(ending)
        for name in [name for name in ending if looks[name] % 12 == 0]:
            assert name not in wanted
            ending.remove(name)
            fleet.running.pop(name).stop(0)

    called_while_ending = []
    fleet._start_and_stop = start_only
    fleet.on_look = end_slowly
    fleet.on_training = lambda name: called_while_ending.append(name in ending)
    fleet.run()
    assert looks
    assert [len(cohort) for cohort in fleet.cohorts] == [1] * 25
    assert set(called_while_ending) == {False}  # a site that counts as lost may train beside its replacement


# absent and broken sites


def test_a_round_that_loses_all_active_sites_refills(fleet_of):
    fleet = fleet_of(12).with_rounds(2, 2)
    lost = []
    once = threading.Lock()

    def switch_all_off(_):
        with once:
            if not lost:
                lost.extend(fleet.running)
                fleet.switch_off(*lost)

    fleet.on_training = switch_all_off
    fleet.run()
    assert len(lost) == 4
    assert all(fleet.cohorts)
    assert set(lost).isdisjoint(fleet.cohorts[1])
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts))


def test_a_cohort_that_fails_wholly_is_drawn_again(fleet_of):
    fleet = fleet_of(20).with_rounds(2, 1)
    broken = []

    def break_the_first_cohort(name):
        if not broken:
            broken.extend(client.actor_name for client in fleet.rotation.taken())
        failing(*broken)(name)

    fleet.on_training = break_the_first_cohort
    fleet.run()
    assert {client.actor_name for client in fleet.rounds[0]["failed"]} == set(broken)
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts))


def test_a_site_that_always_fails_is_excluded(fleet_of):
    fleet = fleet_of(4).with_rounds(2, 25)
    fleet.on_training = failing(site(1))
    fleet.run()
    assert len(fleet.rounds) == 25
    assert fleet.trainings[site(1)] == rotation.MOST_FAILURES
    assert list(fleet.rotation.excluded) == [site(1)]
    assert site(1) not in fleet.running


def test_a_fleet_of_one_cohort_goes_on_without_a_site_that_always_fails(fleet_of):
    fleet = fleet_of(3).with_rounds(3, 8)
    fleet.on_training = failing(site(1))
    fleet.run()
    assert fleet.cohorts == [[site(0), site(2)]] * 8


def test_a_fleet_of_one_cohort_ends_if_its_rounds_need_the_failing_site(fleet_of):
    fleet = fleet_of(3).with_rounds(3, 8, at_least=3)
    fleet.on_training = failing(site(1))
    with pytest.raises(CallerError, match="1 of 3 always fail"):
        fleet.run()


@pytest.mark.parametrize("architecture", ["with_rounds", "with_turns"])
@pytest.mark.parametrize(("size", "text"), [(3, "always fail"), (1000, "sites all failed")])
def test_a_run_fails_with_the_error_if_all_sites_fail(fleet_of, architecture, size, text):
    fleet = getattr(fleet_of(size), architecture)(2, 5)
    fleet.on_training = failing()
    with pytest.raises(CallerError, match=f"{text}, such as site.*out of memory"):
        fleet.run()
    assert fleet.trainings.total() <= rotation.HOPELESS_SITES + 4


def test_a_run_keeps_its_model_if_all_sites_begin_to_fail(fleet_of, caplog):
    fleet = fleet_of(3).with_rounds(2, 10, test_at_clients=True)
    fleet.on_round = lambda number: number == 2 and setattr(fleet, "on_training", failing())
    fleet.run()
    assert len(fleet.rounds) == 2
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts))
    assert "the run ends early" in caplog.text


def test_sites_that_never_start_are_replaced(fleet_of, monkeypatch):
    monkeypatch.setattr(rotation, "START_S", 0)
    fleet = fleet_of(12).with_rounds(2, 4, sizes={"wait_s": 0.2})
    fleet.stuck = set(fleet.names[:7])
    monkeypatch.setattr(rotation, "MOST_FAILURES", 1000)  # on a busy machine, any site may be too slow
    fleet.run()
    assert len(fleet.rounds) == 4
    assert fleet.stuck.isdisjoint(fleet.trainings)


def test_no_site_is_blamed_while_none_can_start(fleet_of):
    fleet = fleet_of(8).with_rounds(2, 1, sizes={"wait_s": 0.0})
    fleet.stuck = set(fleet.names)
    fleet.rotation.begin()
    for _ in range(40):
        assert not fleet.rotation.take_cohort()
    assert not fleet.rotation.excluded


def test_the_run_pauses_while_too_few_sites_are_online_and_says_so(fleet_of, caplog):
    caplog.set_level(logging.WARNING)
    fleet = fleet_of(5).with_rounds(2, 3, sizes={"at_least": 3})
    fleet.on_round = lambda number: number == 1 and fleet.switch_off(*fleet.names[2:])
    run = fleet.begin()
    wait_until(lambda: "the run pauses while it has fewer than 3 available sites" in caplog.text)
    assert len(fleet.rounds) == 1
    fleet.online = fleet.names
    run.result(DEADLINE_S)
    assert len(fleet.rounds) == 3


@pytest.mark.parametrize(
    "updates",
    [
        [],
        pytest.param(["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}], marks=pytest.mark.extra),
    ],
)
def test_max_seconds_includes_the_wait_for_sites(fleet_of, monkeypatch, updates):
    fleet = fleet_of(2).with_rounds(2, 1000, max_seconds=3600, updates=updates)
    now_s = [0.0]
    monkeypatch.setattr(coordinating, "time", type("Clock", (), {"monotonic": lambda: now_s[0]}))

    def wait_for_minutes():
        now_s[0] += 100

    def leave(number):
        fleet.switch_off(site(0))
        fleet.on_look = wait_for_minutes

    fleet.on_round = leave
    fleet.run()
    assert len(fleet.rounds) == 1


def test_a_restarted_server_continues_from_its_checkpoint(fleet_of, tmp_path):
    fleet = fleet_of(10).with_rounds(2, 5, sizes={"checkpoint": tmp_path})
    fleet.on_round = lambda number: number == 2 and fleet.switch_off(*fleet.names)
    fleet.begin()
    wait_until(lambda: len(fleet.rounds) == 2 and not fleet.server.ctx.members("client"))
    fleet.server.kill()
    second = fleet_of(10).with_rounds(2, 5, sizes={"checkpoint": tmp_path, "resume": True})
    second.run()
    assert len(second.rounds) == 3
    assert second.model.w[0] == pytest.approx(replayed(fleet.cohorts + second.cohorts))


# privacy and algorithms


def noise(**options):
    return ["delta", {"clip": {"norm": 1}}, {"noise": options}]


def test_delta_is_checked_against_the_fleet(fleet_of):
    fleet = fleet_of(1000, online=4).with_rounds(2, 1, updates=noise(multiplier=1, delta=0.01))
    with pytest.raises(CallerError, match="may expose one of 1000 clients"):
        fleet.run()
    assert not fleet.trainings


@pytest.mark.extra
def test_epsilon_claims_no_amplification_by_sampling(fleet_of):
    from dp_accounting import get_epsilon_gaussian

    fleet = fleet_of(9).with_rounds(2, 10, updates=noise(multiplier=2))
    result = fleet.run()
    most_rounds = max(fleet.trainings.values())
    assert result["epsilon"] == pytest.approx(get_epsilon_gaussian(2 / most_rounds**0.5, 1e-5))
    assert not fleet.tests


@pytest.mark.parametrize("algorithm", ["scaffold", "ditto", "fedbn"])
def test_algorithms_that_need_the_same_clients_are_refused(fleet_of, algorithm):
    with pytest.raises(ValueError, match="does not work in an open run"):
        fleet_of(4).with_rounds(2, 1, algorithm=algorithm)


# the final test


@pytest.mark.parametrize("updates", [[], SECURE], ids=["plain", "secure"])
@pytest.mark.parametrize(("size", "sample", "expected"), [(8, 100, 8), (1000, 14, 14)])
def test_the_final_test_has_a_sample_of_the_fleet(fleet_of, updates, size, sample, expected):
    fleet = fleet_of(size).with_rounds(3, 1, updates=updates, test_at_clients=True, sizes={"sample": sample})
    result = fleet.run()
    testers = fleet.tested_on("test")
    assert len(testers) == len(set(testers)) == result["clients.test_loss.count"] == expected
    assert result["clients.test_loss"] == pytest.approx(np.mean(list(map(number_of, testers))))
    assert fleet.most_active <= 3 * 3


def test_the_sums_of_the_final_test_are_disjoint_and_bounded(fleet_of, sums, monkeypatch):
    monkeypatch.setattr(sampled_evaluation, "LARGEST_GROUP", 6)
    updates = ["delta", {"secure-sum": {"threshold": 3}}]
    fleet = fleet_of(15).with_rounds(8, 1, updates=updates, test_at_clients=True)
    fleet.run()
    groups = sums[1:]
    assert sorted(name for group in groups for name in group) == fleet.names
    assert all(3 <= len(group) <= 6 for group in groups)


@pytest.mark.parametrize("groups_before", [2, 3])
def test_a_restarted_hub_puts_no_site_into_a_second_sum_of_the_final_test(
    fleet_of, sums, monkeypatch, tmp_path, groups_before
):
    monkeypatch.setenv(FLOORS, "")
    impose(Floors(is_hub=True), tmp_path / "floors.json")
    options = {"updates": SECURE, "test_at_clients": True}
    sizes = {"checkpoint": tmp_path / "state", "sample": 9}
    add = sampled_evaluation._TotalOfGroups.add

    def add_and_crash(total, group):
        add(total, group)
        if len(sums) == 1 + groups_before:
            in_thread(first.server.kill).result(DEADLINE_S)
            crashed.set()
            raise KeyError("the hub was killed")

    crashed = threading.Event()
    monkeypatch.setattr(sampled_evaluation._TotalOfGroups, "add", add_and_crash)
    first = fleet_of(12).with_rounds(3, 1, sizes=sizes, **options)
    first.begin()
    assert crashed.wait(DEADLINE_S)
    result = fleet_of(12).with_rounds(3, 1, sizes={**sizes, "resume": True}, **options).run()
    testers = [name for group in sums[1:] for name in group]
    assert len(testers) == len(set(testers)) == result["clients.test_loss.count"] == 9
    assert result["clients.test_loss"] == pytest.approx(np.mean(list(map(number_of, testers))))


@pytest.mark.parametrize("updates", [[], SECURE], ids=["plain", "secure"])
def test_other_sites_replace_those_that_cannot_test(fleet_of, updates):
    fleet = fleet_of(40).with_rounds(3, 1, updates=updates, test_at_clients=True, sizes={"sample": 9})
    fleet.on_test = failing(*fleet.names[::4])
    result = fleet.run()
    working = [name for name in fleet.tested_on("test") if number_of(name) % 4]
    assert len(working) == result["clients.test_loss.count"] == 9 < len(fleet.tests)
    assert result["clients.test_loss"] == pytest.approx(np.mean(list(map(number_of, working))))


def test_a_failing_validation_or_test_leaves_the_model(fleet_of, caplog):
    fleet = fleet_of(1000).with_rounds(2, 2, evaluate_every=1, test_at_clients=True, sizes={"sample": 4})
    fleet.on_test = failing()
    fleet.run()
    assert len(fleet.tested_on("test")) == 8
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts))
    assert "the result has no scores" in caplog.text


def test_the_last_round_is_always_validated(fleet_of):
    fleet = fleet_of(8).with_rounds(2, 3, evaluate_every=2, validate_every=2)
    fleet.run()
    assert ["evaluation" in each for each in fleet.rounds] == [False, True, True]


def test_a_sample_does_not_wait_for_a_particular_site(fleet_of, monkeypatch):
    fleet = fleet_of(4).with_rounds(2, 1)
    fleet.stuck = {site(3)}
    monkeypatch.setattr(rotation, "START_S", 0)
    monkeypatch.setattr(rotation, "GATHER_S", 0)
    assert len(fleet.rotation.gather(4, at_least=3)) == 3


def test_a_site_that_comes_and_goes_does_not_prolong_a_sample_for_ever(fleet_of, monkeypatch):
    fleet = fleet_of(3).with_rounds(2, 1)
    fleet.stuck = {site(2)}
    monkeypatch.setattr(rotation, "START_S", 0)
    fleet.online = fleet.names[:2]
    fleet.rotation.take(0)
    wait_until(lambda: len(fleet.rotation.spare()) == 2)
    looks = itertools.count(1)
    now_s = [0.0]
    monkeypatch.setattr(rotation, "time", type("Clock", (), {"monotonic": lambda: now_s[0]}))

    def come_or_go():
        now_s[0] += 5
        assert now_s[0] < 3600
        fleet.online = fleet.names[: 2 + next(looks) % 2]

    fleet.undecided = True
    fleet.on_look = come_or_go
    assert len(fleet.rotation.gather(3)) == 2


# async


def test_a_site_that_starts_later_does_not_wait_for_the_turn_of_another(fleet_of, monkeypatch):
    monkeypatch.setattr(asynchronous, "LOOK_S", 0.01)
    fleet = fleet_of(2).with_turns(2, 1)
    fleet.stuck = {site(1)}
    second_has_trained = threading.Event()
    waits = []

    def wait_for_the_second(name):
        if name == site(1):
            second_has_trained.set()
        elif fleet.stuck:
            fleet.stuck = set()
            fleet.set_active(fleet.names)
            waits.append(second_has_trained.wait(DEADLINE_S / 2))

    fleet.on_training = wait_for_the_second
    fleet.run()
    wait_until(lambda: waits)
    assert waits == [True]


def test_each_turn_goes_to_a_drawn_site_that_rests_afterwards(fleet_of):
    fleet = fleet_of(1000).with_turns(4, 5, evaluate_every=1, test_at_clients=True, sizes={"sample": 8})
    result = fleet.run()
    assert not any(each["lost"] or each["late"] for each in fleet.rounds)  # none was released in its turn
    assert len(fleet.trainings) >= 19
    assert fleet.most_active <= 3 * 4
    assert all(each["evaluation"]["clients.val_loss.count"] <= 4 for each in fleet.rounds)
    assert result["clients.test_loss.count"] == 8


def test_single_turns_give_the_weights_of_a_plain_loop(fleet_of):
    fleet = fleet_of(50).with_turns(1, 8)
    fleet.run()
    assert fleet.model.w[0] == pytest.approx(replayed(fleet.cohorts))


def test_turns_go_on_after_all_active_sites_are_lost(fleet_of):
    fleet = fleet_of(12).with_turns(2, 6)
    fleet.on_round = lambda number: number == 2 and fleet.switch_off(*list(fleet.running))
    fleet.run()
    assert len(fleet.rounds) == 6


def test_no_site_gets_more_turns_than_its_budget_has(fleet_of):
    fleet = fleet_of(2).with_turns(2, 4, limits_turns=True)
    first_is_used_up = threading.Event()

    def let_one_lead(name):
        if name == site(1):
            assert first_is_used_up.wait(DEADLINE_S)
        elif fleet.trainings[name] == 4:
            first_is_used_up.set()

    fleet.on_training = let_one_lead
    fleet.run()
    assert fleet.trainings == dict.fromkeys(fleet.names, 4)


def test_a_robust_merger_gets_one_update_of_each_site_in_a_step(fleet_of):
    fleet = fleet_of(3).with_turns(3, 3, merger="median")
    fleet.run()
    assert fleet.cohorts == [fleet.names] * 3
    assert fleet.model.w[0] == pytest.approx(1 - 0.5**3)  # the median follows the middle site


# statistics


def describing(fleet, cohort=2, *, updates=("secure-sum",), misnamed=(), **sizes):
    def make_site(name):
        columns = {"ex" if name in misnamed else "x": np.full(10, float(number_of(name)))}
        table = read_columns(columns, test=0, validation=0, target=False)
        actor = fleet.actors.make(name, {"trainer": StatisticsClient()})
        return with_elements(actor, "trainer", {"dataset": table})

    fleet.make_site = make_site
    options = {"ranges": {"x": [0, 1000]}, "quantiles": [0.5], "min_count": 1}
    fleet.serve(StatisticsServer(options, updates=list(updates)), cohort, **sizes).start()
    return fleet


def test_statistics_add_up_disjoint_groups_of_a_sample(fleet_of, sums, monkeypatch):
    monkeypatch.setattr(table_server, "LARGEST_GROUP", 4)
    study = describing(fleet_of(1000), sample=9).run()["statistics"]
    assert (len(study["clients"]), study["sampled_from"], study["absent"]) == (9, 1000, [])
    groups = set(map(frozenset, sums))
    assert list(map(len, groups)) == [3, 3, 3]
    assert set().union(*groups) == set(study["clients"])
    column = study["columns"]["x"]
    assert not column["clients"]
    assert column["all"]["count"] == 90
    assert column["all"]["mean"] == pytest.approx(np.mean(list(map(number_of, study["clients"]))))


def test_the_groups_of_statistics_keep_the_threshold_if_a_cohort_is_larger(fleet_of, sums, monkeypatch):
    monkeypatch.setattr(table_server, "LARGEST_GROUP", 4)
    updates = [{"secure-sum": {"threshold": 4}}]
    study = describing(fleet_of(6), updates=updates, sample=6, at_least=6).run()["statistics"]
    assert set(map(frozenset, sums)) == {frozenset(study["clients"])}
    assert len(study["clients"]) == 4


@pytest.mark.parametrize("updates", [(), ["secure-sum"]])
def test_statistics_leave_out_a_site_that_lacks_a_column_of_most_others(fleet_of, updates):
    study = describing(fleet_of(4), updates=updates, misnamed=[site(3)]).run()["statistics"]
    assert (study["clients"], list(study["columns"])) == ([site(0), site(1), site(2)], ["x"])
    column = study["columns"]["x"]
    assert (column["lacking"], column["all"]["count"], column["all"]["mean"]) == ([], 30, pytest.approx(1))
    note = "These figures exclude 1 site (site0003) without values in columns that most sites have: 'x'."
    assert note in notes(study)


def test_a_group_that_an_incomplete_site_makes_too_small_is_in_no_sum(fleet_of, sums, monkeypatch):
    monkeypatch.setattr(table_server, "LARGEST_GROUP", 2)
    study = describing(fleet_of(4), misnamed=[site(3)], at_least=2).run()["statistics"]
    assert study["clients"] == [site(0), site(2)]
    assert set(map(frozenset, sums)) == {frozenset(study["clients"])}


def test_statistics_fail_if_too_few_complete_sites_remain_for_the_threshold(fleet_of, sums):
    fleet = describing(fleet_of(3), updates=[{"secure-sum": {"threshold": 3}}], misnamed=[site(1)])
    with pytest.raises(HandlerError, match=r"needs 3 sites.*site0001 lacks the column 'x'"):
        fleet.run()
    assert not sums


@pytest.mark.parametrize(
    ("columns", "expected"),
    [
        (["ab", "ab", "ac"], {2: ["b"]}),
        (["ab", "ab", "a", "a"], {}),
        (["ab", "ab", "abc"], {}),
        (["abc", "abc", "ac", "ac", "ab"], {4: ["c"]}),
    ],
    ids=["misnamed", "half lack it", "an extra column", "most must remain"],
)
def test_only_a_minority_of_tables_is_incomplete(columns, expected):
    tables = {at: {"kinds": dict.fromkeys(own), "filled": list(own)} for at, own in enumerate(columns)}
    assert incomplete_tables(tables) == expected


def test_statistics_wait_for_the_sites_that_have_yet_to_answer_the_hub(fleet_of):
    fleet = describing(fleet_of(6, online=2), updates=())
    fleet.undecided = True
    run = fleet.begin()
    wait_until(lambda: len(fleet.running) == 2)
    fleet.online = fleet.names
    wait_until(lambda: len(fleet.running) == 6)
    fleet.undecided = False
    assert len(run.result(DEADLINE_S)["statistics"]["clients"]) == 6


@pytest.mark.parametrize(("lost", "expected"), [(1, 5), (4, 6)], ids=["continue", "draw again"])
def test_statistics_never_wait_for_lost_sites(fleet_of, monkeypatch, lost, expected):
    fleet = describing(fleet_of(20), updates=(), sample=6)
    each = StatisticsServer.each
    gone = []

    def lose_some(server, *arguments, **options):
        if not gone:
            gone.extend(client.actor_name for client in server.members[:lost])
            fleet.switch_off(*gone)
        return each(server, *arguments, **options)

    monkeypatch.setattr(StatisticsServer, "each", lose_some)
    study = fleet.run()["statistics"]
    assert set(gone).isdisjoint(study["clients"])
    assert study["columns"]["x"]["all"]["count"] == 10 * expected
