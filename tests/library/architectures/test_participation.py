"""The options for slow and absent clients in each architecture, compared with calculations by hand.

Unless a test says otherwise, client n trains for 10 n seconds. The groups of the hierarchy are 1-3 and 4-6.
"""

from __future__ import annotations

import os

import numpy as np
import pytest

from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import HandlerError
from roleml.experiments.validation import validate
from roleml.library.architectures import Turns
from roleml.runs.reading.contributions import count_contributions, describe_imbalance
from roleml.runs.reading.reader import Reader
from roleml.simulation import run
from tests.library.architectures.absent import (
    ARCHITECTURES,
    DAY_S,
    OWN,
    experiment_with,
    kind,
    rounds_of,
    simulate,
)

pytestmark = pytest.mark.slow

ALL = "123456"
AWAY = {"online": {2: [[DAY_S, None]]}}
HIDDEN = {**AWAY, "outages": "hidden"}
LEAVES = {"online": {2: [[0, 15], [1000, None]]}}
#: the number of seeds with random outages; the full check has 20
SEEDS = int(os.environ.get("ROLEML_OUTAGE_SEEDS", "1"))

BY_HAND = [
    ("server own", {"enough": 2}, [(20, "12")] * 2),
    ("hierarchy", {"enough": 2}, [(50, "1245")] * 2),
    ("gossip", {"enough": 2}, [(30, "123")] * 2),  # the peers 1 and 2 need a third one
    ("server own clusters gossip local", {"deadline_s": 35}, [(35, "123")] * 2),
    ("hierarchy", {"deadline_s": 45}, [(45, "123")] * 2),  # client 4 alone is too few for its group
    ("hierarchy", {"deadline_s": 45, "at_least": 1}, [(45, "1234")] * 2),
    ("hierarchy", {"deadline_s": 12}, [(12 + 24, "12")] * 2),  # again, with twice the time
    ("server own gossip", {"deadline_s": 22, "at_least": 3}, [(44, "1234")] * 2),
    ("server own hierarchy ring", {**HIDDEN, "deadline_s": 70}, [(70, "13456")] * 2),
    ("clusters", {**HIDDEN, "deadline_s": 70}, [(70 + 60, "13456")] * 2),
    ("cyclic", {"enough": 3, "at_least": 2}, [(210, ALL)] * 2),
    ("cyclic", {**HIDDEN, "deadline_s": 35}, [(10 + 30 + 4 * 35, "13")] * 2),
    ("cyclic", {"deadline_s": 25, "at_least": 3}, [(10 + 20 + 3 * 25 + 60, "126")] * 2),
    # the outage shows after 16 s, and then the client has 60 s to return
    ("server own hierarchy ring", LEAVES, [(15 + 16 + 60, "13456"), (60, "13456")]),
    ("server own hierarchy ring", {**LEAVES, "wait_for_lost": True}, [(1000, ALL), (60, ALL)]),
    ("server own hierarchy gossip", {"max_seconds": 100, "rounds": 99}, [(60, ALL)] * 2),
    ("async push", {"seconds": (10, 23, 500), "max_seconds": 40, "rounds": 99}, [(23, "112"), (23, "112")]),
    ("async", {"seconds": (10, 23, 500), "deadline_s": 15}, [(30, "111")] * 2),
    ("async", {"seconds": (30,), "deadline_s": 20}, [(20 + 30, "1")] * 2),
    # Round 1 begins at 11 s. Its ping is sent after 60 s, and has 600 s. Round 2 begins with a ping of 5 s.
    ("local", {**HIDDEN, "seconds": (10, 10, 23)}, [(60 + 600, "13"), (5 + 23, "13")]),
    ("local", {**HIDDEN, "seconds": (10, 10), "online": {2: [[673, None]]}}, [(660, "1"), (2 + 10, "12")]),
    ("local", {"seconds": (10, 900)}, [(900, "12")] * 2),
    ("push", {**HIDDEN, "seconds": (10, 10, 23)}, [(23, "113"), (23, "113")]),
]


@pytest.mark.parametrize(
    ("name", "options", "rounds"),
    [(name, *rest) for names, *rest in BY_HAND for name in names.split()],
)
def test_the_seconds_and_the_contributors_of_each_round(name, options, rounds):
    outcome = simulate(ARCHITECTURES[name], **options)
    assert rounds_of(outcome) == rounds
    assert outcome.seconds < 2000  # no test has waited for the absent client


@pytest.mark.parametrize("name", ["server", "own", "clusters", "hierarchy"])
def test_a_cohort_is_drawn_from_the_online_clients_and_takes_as_long_as_its_slowest(name):
    rounds = rounds_of(simulate(ARCHITECTURES[name], **AWAY, per_round=0.34, rounds=12))
    for seconds, clients in rounds:
        assert len(clients) == 2
        assert seconds == 10 * int(clients[1])
        assert name != "hierarchy" or clients[0] <= "3" < clients[1]
    assert {*"".join(clients for _, clients in rounds)} == {*"13456"}


@pytest.mark.parametrize("name", ["server", "own", "hierarchy", "async"])
def test_a_client_that_misses_the_deadline_is_replaced(name):
    architecture = kind(name, aggregators=1) if name == "hierarchy" else ARCHITECTURES[name]
    outcome = simulate(architecture, (10, 500), per_round=1, deadline_s=25, rounds=10)
    assert set(rounds_of(outcome)) == {(10, "1"), (25 + 10, "1")}


def test_a_lost_client_keeps_its_place_in_async_only_with_wait_for_lost():
    options = {"seconds": (10, 10), "online": {2: [[1000, None]]}, "per_round": 1, "rounds": 8}
    assert rounds_of(simulate("async", **options)) == [(10, "1")] * 8
    rounds = rounds_of(simulate("async", **options, wait_for_lost=True))
    first = [clients for _, clients in rounds].index("2")
    assert sum(seconds for seconds, _ in rounds[: first + 1]) == 1000 + 10


def test_an_aggregator_that_is_offline_misses_the_deadline_too():
    devices = {"aggregator2": {"online": [[0, 5], [DAY_S, None]]}, "client.*": {"seconds": {"train2": 10}}}
    outcome = simulate(ARCHITECTURES["hierarchy"], devices=devices, deadline_s=20)
    assert rounds_of(outcome) == [(3 * 20, "123")] * 2


@pytest.mark.parametrize("name", ["async", "push"])
def test_validation_at_the_clients_does_not_pause_an_asynchronous_run(name):
    options = {"validation": 0.2, "metric": "clients.loss", "rounds": 3}
    outcome = simulate(ARCHITECTURES[name], (10, 23, 500), **options)
    assert rounds_of(outcome) == [(23, "112")] * 3
    assert round(outcome.seconds) == 3 * 23
    assert all(row["clients.val_loss.count"] >= 2 for row in outcome.metrics if "bytes" in row)
    at_server = simulate(ARCHITECTURES[name], (10, 23, 500), **options | {"metric": "loss"})
    ours, theirs = (
        [row["val_loss"] for row in each.metrics if "bytes" in row] for each in (outcome, at_server)
    )
    assert ours == theirs


def test_a_long_wait_names_the_options():
    outcome = simulate("hierarchy", **HIDDEN)
    assert sum("'deadline_s'" in text for text in outcome.warnings) == 1


def test_the_baselines_take_no_simulated_time_and_leave_an_absent_client_out():
    devices = {"client2": {"online": [[DAY_S, None]]}, "client3": {"seconds": {"train-alone": 900}}}
    outcome = simulate("server", clients=3, devices=devices, deadline_s=20, baselines=True)
    rows = outcome.result["baselines"]["clients"]
    assert [name for name, row in rows.items() if "local" in row] == ["client1", "client3"]
    assert outcome.seconds < 100


def test_a_doubled_deadline_is_a_warning():
    outcome = simulate(ARCHITECTURES["hierarchy"], deadline_s=12)
    assert sum("twice the time" in text for text in outcome.warnings) == 1


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("name", ["server", "hierarchy"])
def test_a_run_ends_with_its_model_if_the_clients_of_a_secure_sum_are_never_online_together(name):
    shifts = {
        client: [[0, 15], *([start, start + 100] for start in range(200 * client, 120_000, 600))]
        for client in (1, 2, 3)
    }
    architecture = kind(name, aggregators=1) if name == "hierarchy" else ARCHITECTURES[name]
    outcome = simulate(architecture, (10, 10, 10), shifts, updates="secure-sum", deadline_s=200, at_least=3)
    assert rounds_of(outcome) == [(10, "123")]
    assert any("round 2 needs more clients at the same time" in text for text in outcome.warnings)
    assert (outcome.run.folder / "model.npz").exists()


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("name", "gone", "options"),
    [
        ("server", "23", {}),
        ("own", "23", {"outages": "hidden"}),
        ("hierarchy", "123", {}),
        ("async", "3", {"merger": "median"}),
    ],
)
def test_max_seconds_ends_a_round_whose_clients_never_return(name, gone, options):
    online = {int(number): [[0, 15]] for number in gone}
    architecture = OWN if name == "own" else name
    outcome = simulate(architecture, (10, 10, 10), online, deadline_s=100, max_seconds=1000, **options)
    assert rounds_of(outcome) == [(10, "123")]
    assert 1000 <= outcome.seconds < 1300
    for warning in ("round 2 has waited 10 minutes", "too few clients within 'max_seconds'"):
        assert any(warning in text for text in outcome.warnings)


def test_a_run_stops_if_all_groups_are_too_small_for_the_merger(tmp_path):
    with pytest.raises(HandlerError, match="needs 5 updates, and a group has 1"):
        run(experiment_with(ARCHITECTURES["cyclic"], merger="krum"), record=tmp_path / "run")


def test_the_default_merger_has_a_name():
    assert experiment_with("server", merger="average").config == experiment_with("server").config


def own_models(outcome):
    with np.load(outcome.run.folder / "own-models.npz") as saved:
        return {int(name[6]): each for name, each in saved.items() if name.endswith("/weights")}


def test_a_peer_keeps_the_weight_of_a_late_neighbour_and_never_takes_a_mean_for_a_median():
    alone = own_models(simulate("local", rounds=1))
    mean = own_models(simulate("gossip", rounds=1, deadline_s=35))
    np.testing.assert_allclose(mean[1], (2 * alone[1] + alone[2]) / 3, rtol=1e-5)
    median = own_models(simulate("gossip", rounds=1, deadline_s=35, merger="median"))
    np.testing.assert_allclose(median[1], alone[1])
    np.testing.assert_allclose(median[2], np.median([alone[1], alone[2], alone[3]], axis=0))


@pytest.mark.parametrize("name", ["server", "own"])
def test_a_merger_is_combined_with_an_algorithm(name):
    alone = np.array([*own_models(simulate("local", rounds=1)).values()])
    distances = np.sort(((alone[:, None] - alone) ** 2).reshape(6, 6, -1).sum(axis=2))
    chosen = alone[distances[:, 1:4].sum(axis=1).argmin()]
    half_step = kind("fedavgm", lr=0.5)
    outcome = simulate(ARCHITECTURES[name], rounds=1, merger="krum", at_least=5, algorithm=half_step)
    with np.load(outcome.run.folder / "model.npz") as saved:
        np.testing.assert_allclose(saved["weights"], chosen / 2, rtol=1e-5)  # the first weights are 0


@pytest.mark.parametrize("name", ["server", "own", "hierarchy", "async"])
def test_each_architecture_warns_of_a_median_after_top_k(name):
    experiment = experiment_with(OWN if name == "own" else name, merger="median", updates="small")
    assert sum("few with 'top-k'" in text for text in validate(experiment, None).check_warnings) == 1


@pytest.mark.parametrize(
    ("name", "options", "text"),
    [
        ("gossip", {"per_round": 2}, "each peer trains in each round"),
        ("async", {"enough": 2}, "'buffer'"),
        ("async", {"at_least": 2}, "'buffer'"),
        ("push", {"deadline_s": 5}, "no peer waits"),
        ("local", {"wait_for_lost": True}, "no client waits"),
        ("ring", {"at_least": 3}, "a neighbourhood selects only 2"),
        ("hierarchy", {"per_round": 4}, "a group has only 3"),
        ("hierarchy", {"enough": 1, "updates": "secure-sum"}, "'enough' allows 1 in a group"),
        ("hierarchy", {"per_round": 2, "merger": "median"}, "needs 3 clients"),
        ("own", {"per_round": 2, "at_least": 3}, "selects only 2"),
        ("own", {"enough": 2, "merger": "median"}, "needs 3 clients"),
        ("server", {"enough": 2, "at_least": 4}, "'enough' ends a round of the run with 2"),
        ("hierarchy", {"enough": 1, "at_least": 3}, "'enough' ends a round of a group with 1"),
        ("server", {"per_round": 0.01}, "'per_round' is 0.01, which selects none of the 6"),
        ("server", {"merger": "mean"}, "write 'average'"),
        ("server", {"enough": 1.5}, "a share such as 0.8"),
        ("server", {"merger": "medain"}, "did you mean 'median'"),
        ("server", {"merger": kind("krum", g=1)}, "'merger' has wrong options"),
        ("server", {"merger": "krum", "algorithm": "median"}, "is a merger itself"),
        ("server", {"merger": "median", "epsilon": 8}, "noise protects clients in a mean"),
        ("server", {"model": "trees", "deadline_s": 5}, "on trees"),
    ],
)
def test_an_option_that_cannot_be_honoured_is_refused(name, options, text):
    with pytest.raises(ConfigError, match=text):
        _ = experiment_with(ARCHITECTURES[name], **options).config


@pytest.mark.parametrize(
    ("option", "value"), [("updates", "int8"), ("merger", "median"), ("deadline_s", 5), ("per_round", 2)]
)
def test_a_run_stores_a_warning_if_its_training_has_ignored_an_option(option, value, tmp_path):
    run(experiment_with(kind(OWN, role="ByHand"), **{option: value}), record=tmp_path / "run")
    (warning,) = (text for text in Reader(tmp_path / "run").read().warnings if "not applied" in text)
    assert f"round 1 of ByHand has not applied the run's '{option}'" in warning


def test_an_architecture_that_drops_the_merger_is_refused():
    with pytest.raises(ConfigError, match="gives the run's 'merger' to no role"):
        _ = experiment_with(kind(OWN, without=["merger"]), merger="median").config


def test_the_work_of_the_async_server_for_an_answer_does_not_grow_with_the_clients(monkeypatch, tmp_path):
    looks = []
    can_begin = Turns._can_begin
    monkeypatch.setattr(Turns, "_can_begin", lambda *args: looks.append(1) or can_begin(*args))
    outcome = run(experiment_with("async", clients=30), record=tmp_path / "run")
    assert sum(outcome.contributions.values()) == 60
    assert len(looks) < 6 * 60


def test_contributions_count_a_repeated_round_once_and_name_absent_and_dominant_clients():
    first = {"step": 1, "total_bytes": 0, "participants": ["a/t", "b/t", "c/t", "d/t"]}
    counts = count_contributions([first, first, {**first, "step": 2, "contributions": {"a/t": 8}}])
    assert counts == {"a": 9, "b": 1, "c": 1, "d": 1}
    text = describe_imbalance(counts | {"e": 0}).replace("'", "")
    assert text == "only 4 of 5 clients, with no update from e; 75% of the 12 updates are from a"
    assert not describe_imbalance(dict.fromkeys("abcd", 9))


SMALL = {"deadline_s": 600, "at_least": 3}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("seed", range(SEEDS))
@pytest.mark.parametrize(
    ("name", "options"),
    [
        pytest.param("server", SMALL, marks=pytest.mark.long),
        ("server", {**SMALL, "updates": "secure-sum"}),
        pytest.param("hierarchy", SMALL, marks=pytest.mark.long),
        ("hierarchy", {**SMALL, "updates": "secure-sum"}),
        ("async", {"deadline_s": 600}),
        pytest.param("ring", {"deadline_s": 600}, marks=pytest.mark.long),
        pytest.param("ring", {"wait_for_lost": True}, marks=pytest.mark.long),
        pytest.param("push", {}, marks=pytest.mark.long),
    ],
)
def test_a_run_ends_although_the_devices_are_offline_most_of_the_time(name, options, seed):
    device = {"seconds": {"train2": [100, 400]}, "mean_on_s": 3600, "mean_off_s": 14_400, "latency_ms": 20}
    device |= {"random_start": True, "outages": "hidden" if seed % 4 == 3 else "visible"}
    outcome = simulate(ARCHITECTURES[name], clients=9, devices=device, rounds=3, seed=seed, **options)
    assert [len(clients) >= options.get("at_least", 1) for _, clients in rounds_of(outcome)] == [True] * 3
