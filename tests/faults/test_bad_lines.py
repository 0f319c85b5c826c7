"""Studies over slow, distant and breaking lines. Those that take minutes run only in `make faults`."""

from __future__ import annotations

import os
import re
import sys
import time
from contextlib import ExitStack
from functools import partial

import numpy as np
import pytest

from roleml import federated
from roleml.runs.account.stored import StoredAccount
from roleml.runs.compare.recorded_run import read_run
from roleml.runs.reading.reader import Reader
from tests.actors import Actors, in_thread, wait_until
from tests.broker.cluster import cluster
from tests.broker.test_interrupted_transfers import MODEL, Store, train
from tests.faults.consortium import ROWS, Consortium
from tests.faults.counting_model import Model
from tests.faults.proxy import Proxy
from tests.tutorial import TUTORIAL, check_tutorial

pytestmark = [pytest.mark.broker, pytest.mark.system]

LONG = bool(os.environ.get("ROLEML_FAULTS"))
MODEL_BYTES = 2_000_000
#: A masked weight has 48 bits instead of 32.
MASKED_BYTES = 3_000_000
SLOW_BYTES_PER_S = 256_000 / 8
FAR_S = 0.6
SMALL = {"updates": "small", "downloads": "small"}
UNTESTED = {"validation": 0, "test": 0, "metric": None}
SPREAD = 0.1


def weights_of(run):
    with np.load(run.folder / "model.npz") as saved:
        return saved["weights"]


@pytest.fixture(scope="module")
def plain(broker_server, tmp_path_factory):
    with Consortium(broker_server, tmp_path_factory.mktemp("plain"), plain=True) as consortium:
        consortium.start()
        yield consortium


@pytest.mark.long
def test_the_sites_of_a_hierarchy_download_each_model_once(plain):
    hierarchy = {"type": "hierarchy", "options": {"aggregators": [2, 1]}}
    run = plain.train(MODEL_BYTES, rounds=3, architecture=hierarchy)
    assert [line.down.nbytes // MODEL_BYTES for line in plain.lines.values()] == [4, 4, 4]
    assert StoredAccount.read(run.folder).measured_bytes // MODEL_BYTES == len(ROWS)


def carried_bytes(consortium):
    return sum(line.up.nbytes + line.down.nbytes for line in consortium.lines.values())


def total_bytes(run):
    return max(read_run(run.folder).curves["total_bytes"].values())


@pytest.fixture
def simulate(plain, monkeypatch):
    """A function that simulates a run of the consortium."""
    monkeypatch.chdir(plain.folder)
    files = [f"{name}.npz" for name in ROWS]
    model_args = {"nbytes": MODEL_BYTES, "spread": SPREAD}
    return partial(federated.train, Model, files, model_args=model_args, metric="loss", quiet=True)


@pytest.mark.long
def test_compression_both_ways_leaves_a_tenth_of_the_bytes_which_a_simulation_predicts(plain, simulate):
    run = plain.train(MODEL_BYTES, SPREAD, rounds=30, **SMALL, **UNTESTED)
    simulated = simulate(rounds=30, **SMALL, **UNTESTED)
    least_without_compression = 30 * len(ROWS) * 2 * MODEL_BYTES
    assert carried_bytes(plain) <= least_without_compression / 10
    assert total_bytes(run) == total_bytes(simulated) == pytest.approx(carried_bytes(plain), rel=0.2)
    np.testing.assert_array_equal(weights_of(run), weights_of(simulated))


@pytest.mark.long
def test_a_run_with_a_deadline_ends_before_a_slow_site_has_its_first_model(plain, monkeypatch):
    north = plain.lines["north"]
    monkeypatch.setattr(north.down, "bytes_per_s", SLOW_BYTES_PER_S)
    nbytes = 5 * MODEL_BYTES
    run = plain.train(nbytes, rounds=2, deadline_s=1, at_least=2)
    assert north.down.nbytes < nbytes
    assert StoredAccount.read(run.folder).links["server", "north"] == nbytes


if LONG:

    @pytest.mark.timeout(950)
    def test_a_study_over_bad_lines_has_the_weights_of_loopback(broker_server, tmp_path, capsys):
        with Consortium(broker_server, tmp_path) as consortium:
            consortium.start()
            expected = weights_of(consortium.train(MODEL_BYTES, rounds=3, updates="secure-sum"))
            slow, far, breaking = consortium.lines.values()
            slow.up.bytes_per_s = slow.down.bytes_per_s = SLOW_BYTES_PER_S
            far.round_trip_s = FAR_S
            breaking.up.reset_after_bytes = breaking.down.reset_after_bytes = 1_500_000
            began_s = time.monotonic()
            run = consortium.train(MODEL_BYTES, rounds=3, updates="secure-sum")
            seconds = time.monotonic() - began_s
            carried = [line.down.nbytes + line.up.nbytes for line in (slow, far, breaking)]
        least_bytes = 4 * MODEL_BYTES + 3 * MASKED_BYTES
        time_ratio = seconds * SLOW_BYTES_PER_S / least_bytes
        byte_ratios = [round(nbytes / least_bytes, 2) for nbytes in carried]
        with capsys.disabled():
            sys.stdout.write(f"\n{seconds:.0f} s; ratios: time {time_ratio:.2f}, bytes {byte_ratios}\n")
        np.testing.assert_array_equal(weights_of(run), expected)
        assert Reader(run.folder).read().result.contributions == dict.fromkeys(ROWS, 3)
        assert breaking.resets >= 7
        assert max(carried) <= 1.25 * least_bytes

    @pytest.mark.parametrize("killed", [["south"], ["hub"], ["hub", "south"]], ids=" and ".join)
    def test_a_kill_during_a_download_loses_no_update(plain, killed, monkeypatch):
        down = plain.lines["south"].down
        monkeypatch.setattr(down, "bytes_per_s", MODEL_BYTES / 8)
        down.nbytes = 0
        training = in_thread(lambda: plain.train(MODEL_BYTES, rounds=2))
        wait_until(lambda: down.nbytes > MODEL_BYTES / 3, 200)
        plain.restart(*killed)
        assert Reader(training.result().folder).read().result.contributions == dict.fromkeys(ROWS, 2)

    def test_compression_both_ways_leaves_a_tenth_of_a_validated_run(plain, capsys):
        carried = []
        for options in ({}, {"updates": "small"}, SMALL, SMALL | UNTESTED):
            run = plain.train(MODEL_BYTES, SPREAD, rounds=30, **options)
            carried.append(carried_bytes(plain))
            with capsys.disabled():
                sys.stdout.write(f"\n{options}: carried {carried[-1]:,}, counted {total_bytes(run):,}\n")
        assert carried[2] <= carried[0] / 10

    @pytest.mark.parametrize("killed", ["south", "hub"])
    def test_a_kill_does_not_change_the_weights_of_compressed_downloads(plain, simulate, killed, monkeypatch):
        line = plain.lines["south"]
        monkeypatch.setattr(line, "round_trip_s", 0.1)
        line.down.nbytes = 0
        training = in_thread(lambda: plain.train(MODEL_BYTES, SPREAD, rounds=30, **SMALL))
        wait_until(lambda: line.down.nbytes > 1.25 * MODEL_BYTES, 200)
        plain.restart(killed)
        weights = weights_of(training.result())
        np.testing.assert_array_equal(weights, weights_of(simulate(rounds=30, **SMALL)))
        assert line.down.nbytes // MODEL_BYTES == 3  # two whole models, and the changes

    @pytest.mark.parametrize(("steps", "whole_models"), [(1, 1), (2, 2)])
    def test_the_sites_of_a_hierarchy_get_changes_for_training_and_tests(plain, steps, whole_models):
        hierarchy = {"type": "hierarchy", "options": {"aggregators": [2, 1], "steps": [steps, 1]}}
        plain.train(MODEL_BYTES, SPREAD, rounds=6, architecture=hierarchy, downloads="int8")
        changes = 6 if steps == 1 else 5 + 2
        quarters = [4 * line.down.nbytes // MODEL_BYTES for line in plain.lines.values()]
        assert quarters == [4 * whole_models + changes] * len(ROWS)

    def test_tasks_and_results_pass_a_breaking_line_to_a_cluster(broker_server):
        with cluster(broker_server) as node, Proxy(node.others[-1].port) as line, ExitStack() as stack:
            actors = Actors()
            stack.callback(actors.stop)
            caller = Store()
            actors.start("near", {"store": caller}, broker=node.url())
            actors.start("far", {"store": Store()}, broker=re.sub(r":\d+", f":{line.port}", node.url()))
            line.up.reset_after_bytes = line.down.reset_after_bytes = 1_500_000
            line.up.bytes_per_s = line.down.bytes_per_s = 1_000_000
            for _ in range(3):
                assert train(caller).result() == MODEL
            assert line.resets >= 6
            assert line.up.nbytes + line.down.nbytes <= 1.25 * 6 * len(MODEL)

    @pytest.mark.skipif(not TUTORIAL.is_dir(), reason="the tutorial does not lie beside this repository")
    @pytest.mark.parametrize(("bytes_per_s", "round_trip_s"), [(SLOW_BYTES_PER_S, 0), (None, FAR_S)])
    def test_the_tutorial_runs(bytes_per_s, round_trip_s, broker_node, broker_url, tmp_path):
        with Proxy(broker_node.port) as line:
            line.up.bytes_per_s = line.down.bytes_per_s = bytes_per_s
            line.round_trip_s = round_trip_s
            check_tutorial(
                tmp_path, ROLEML_BROKER=broker_url.replace(f":{broker_node.port}", f":{line.port}")
            )
            assert line.down.nbytes > 0
