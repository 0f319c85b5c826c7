"""The calculations of the benchmark of open runs, its model, and the program that starts its sites."""

from __future__ import annotations

import json
import os
import subprocess
from dataclasses import asdict, replace

import numpy as np
import pytest

from benchmarks.hub import open_run
from benchmarks.hub.changing_fleet import perceptron, warm_starts
from benchmarks.hub.changing_fleet.figures import Figures, Link, Plan, QuietTraffic, sites_with_update
from roleml.hub.execution.job import BROKER

PLAN = Plan(
    1000, 10, 40, 100, is_secure=False, turnover=0.025, vanish_every=4, settle_s=60, cold_starts=False
)
AT_THE_TARGETS = Figures(
    PLAN,
    trained=250,
    trained_latecomers=100,
    vanished=10,
    joined=600,
    started_processes=500,
    accuracy=0.91,
    simulated_accuracy=0.93,
    model_bytes=1000,
    download_bytes_per_round=30_000,
    server_cpu_s_per_round=0.75,
    seconds_per_round=8.0,
    most_run_queues=150,
    quiet_traffic={"idle": (4000, 100.0), "resting": (80_000, 2000.0)},
    needs={"MB of the hub": 50.0},
)
SMALL = replace(
    AT_THE_TARGETS, plan=replace(PLAN, sites=100), server_cpu_s_per_round=0.5, most_run_queues=100
)


def rows_of(plain):
    return list(open_run.rows_with_targets({"plain": plain, "small": SMALL}))


def test_figures_at_the_targets_meet_them():
    rows = rows_of(AT_THE_TARGETS)
    assert [row.value for row in rows] == [250, 100, 0.02, 3, 40, 40, 1.5, 1.5]
    assert all(row.holds for row in rows)


@pytest.mark.parametrize(
    ("change", "words"),
    [
        ({"trained": 249}, "have trained"),
        ({"trained_latecomers": 99}, "offline at the start"),
        ({"accuracy": 0.909}, "accuracy"),
        ({"accuracy": 0.951}, "accuracy"),
        ({"download_bytes_per_round": 30_001}, "downloads"),
        ({"server_cpu_s_per_round": 0.76}, "CPU time"),
        ({"most_run_queues": 151}, "queues"),
        ({"quiet_traffic": {"idle": (4001, 100.0)}}, "idle"),
        ({"quiet_traffic": {"resting": (0, 0.0)}}, "resting"),
    ],
)
def test_a_worse_or_missing_figure_misses_only_its_own_target(change, words):
    (missed,) = (row for row in rows_of(replace(AT_THE_TARGETS, **change)) if not row.holds)
    assert words in missed.name


def test_stored_figures_give_the_same_rows(tmp_path):
    file = tmp_path / "plain.json"
    file.write_text(json.dumps(asdict(AT_THE_TARGETS)))
    assert rows_of(open_run.read_figures(file)) == rows_of(AT_THE_TARGETS)


@pytest.mark.parametrize(("sites", "total", "counts"), [(1000, 333, {8, 9}), (100, 33, {0, 1})])
def test_the_turnover_is_even_and_loses_no_fractions(sites, total, counts):
    replaced = [replace(PLAN, sites=sites).replaced_after(number) for number in range(1, 41)]
    assert (sum(replaced), set(replaced)) == (total, counts)


def test_a_site_has_trained_only_if_its_update_was_used():
    entry = {"participants": [f"{name}/trainer" for name in "abcdef"], "untested": ["e"]}
    entry |= {"lost": ["a/trainer"], "late": ["b/trainer"], "failed": ["c/trainer"], "empty": ["d/trainer"]}
    assert sites_with_update(entry) == {"e", "f"}


def test_quiet_traffic_omits_the_time_around_work_and_new_connections():
    traffic = QuietTraffic(settle_s=20)
    for at_s in range(0, 101, 10):
        links = dict.fromkeys(["idle", "works", "returns"], Link(frozenset({1, 2}), 3 * at_s))
        if at_s >= 50:
            links["works"] = Link(frozenset({1, 2}), 3 * at_s + 9000)
            links["returns"] = Link(frozenset({3, 4}), 3 * (at_s - 45))
        if at_s == 40:
            del links["returns"]
        traffic.add(at_s, links, {"works"} if at_s == 50 else set())
    assert traffic.total(["idle"]) == (240, 80)  # from 20 to 100
    assert traffic.total(["works"]) == (150, 50)  # from 20 to 40, and from 70
    assert traffic.total(["returns", "never online"]) == (120, 40)  # from 20 to 30, and from 70


def test_a_step_of_the_model_follows_the_slope_of_its_loss():
    rng = np.random.default_rng(0)
    batches = [(rng.random((8, 1, 28, 28), "f"), np.arange(8))]
    model = perceptron.Perceptron()
    first = model.get_params()
    model.train(batches)
    for name, trained in model.get_params().items():
        gradient = (first[name] - trained) / perceptron.LEARNING_RATE
        norm = np.linalg.norm(gradient)
        losses = []
        for distance in (0.002, -0.002):
            model.set_params(first | {name: first[name] + distance * gradient / norm})
            losses.append(model.test(batches)["loss"])
        assert (losses[0] - losses[1]) / 0.004 == pytest.approx(norm, rel=0.03)


def test_only_one_site_volunteers_to_vanish(tmp_path, monkeypatch):
    monkeypatch.setattr(perceptron, "LAST_WAIT_S", 0)
    monkeypatch.setenv(perceptron.VANISH, str(tmp_path / "vanish"))
    (tmp_path / "vanish").touch()
    for name in ("site1", "site2"):
        monkeypatch.setenv(perceptron.SITE, name)
        perceptron.Perceptron().train([(np.zeros((1, 784), "f"), np.zeros(1, int))])
    assert os.listdir(tmp_path) == ["vanish.site1"]


@pytest.mark.cold_starts
def test_the_process_of_a_run_is_listed_and_gets_the_port_of_the_relay(tmp_path):
    python = warm_starts.write_python(tmp_path, 5672, 7000, cold_starts=True)
    variables = {BROKER: "amqp://north:5672@127.0.0.1:5672/study", perceptron.SITE: "north"}
    code = f"import os; print(os.getpid(), os.environ['{BROKER}'])"
    pid, url = subprocess.check_output([python, "-c", code], env=os.environ | variables, text=True).split()
    assert url == "amqp://north:5672@127.0.0.1:7000/study"
    assert (tmp_path / warm_starts.STARTS).read_text() == f"north {pid}\n"
