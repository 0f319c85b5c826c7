"""Each architecture on the virtual clock, with devices that go offline and crash."""

from __future__ import annotations

import numpy as np
import pytest

from roleml.core.role.exceptions import HandlerError
from roleml.library.recorder.entries import RECORD
from roleml.simulation import DeadlockError, Experiment, run
from tests.faults.resumable import Numbers
from tests.warm.fixtures import start_programs_with

TURNS = "tests.simulation.virtual_turns"
ROUNDS, DAY_S = 4, 86_400
ARCHITECTURES = {
    **{name: name for name in ("server", "hierarchy", "async", "gossip", "local", "pooled")},
    "push": {"type": "gossip", "options": {"mode": "push"}},
}
NEVER_WAIT = ("async", "push")

OUTAGES = {"latency_ms": [10, 300], "jitter_ms": 200, "mean_on_s": 60, "mean_off_s": 8}
CRASHES = {**OUTAGES, "mean_running_s": 60, "mean_crashed_s": 3}
WORK = {"seconds": {"train2": [2, 20]}}


@pytest.fixture
def train(tmp_path):
    """Return a function that runs an architecture. Without devices, it has the real clock."""
    numbers = Numbers(0)
    table = np.column_stack([numbers.x, numbers.y])
    np.savetxt(tmp_path / "numbers.csv", table, delimiter=",", header="a,b,c,d,e,f,g,h,y", comments="")
    folders = (tmp_path / f"run{n}" for n in range(10))

    def trained(name, devices=None, *, seed=0, checkpoints=False, on_progress=None):
        folder = next(folders)
        options = {
            "model": f"{TURNS}.CountingModel",
            "data": "numbers.csv",
            "seed": seed,
        }
        options |= {"architecture": ARCHITECTURES[name], "clients": 4, "rounds": ROUNDS, "validation": 0}
        options |= {"checkpoint": f"{folder}-saved"} if checkpoints else {}
        section = {"clock": "virtual", "devices": devices} if devices else {}
        experiment = Experiment(tmp_path / "study.yaml", {"federated": options, "experiment": section})
        return run(experiment.quieter(), record=folder, on_progress=on_progress)

    return trained


def unreliable(server):
    return {"client.*|pool": {**CRASHES, **WORK}, "server|observer": server, ".*": CRASHES}


def weights(outcome):
    found = {}
    for file in outcome.run.folder.glob("*.npz"):
        with np.load(file) as saved:
            found |= {(file.name, name): each.tobytes() for name, each in saved.items()}
    assert found
    return found


def complete_rounds(outcome):
    """Return the rounds that had participants. A restarted server may report one twice."""
    return {row["step"] for row in outcome.metrics if "bytes" in row and row["participants"]}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("seed", "name"), list(enumerate(ARCHITECTURES)))
@pytest.mark.cold_starts
def test_with_checkpoints_any_actor_may_crash_and_the_seed_repeats_the_run(train, seed, name, warm_python):
    devices = unreliable({**OUTAGES, "running": [[0, 15], [18, 50], [50.2, None]]})
    first = train(name, devices, seed=seed, checkpoints=True)
    assert complete_rounds(first) == {1, 2, 3, 4}

    start_programs_with(warm_python)  # only now, so that the runs come from different starts of Python
    if name not in NEVER_WAIT:
        assert weights(first) == weights(train(name, seed=seed))

    watched = train(name, devices, seed=seed, checkpoints=True, on_progress=lambda _: None)
    assert weights(watched) == weights(first)
    assert (watched.run.folder / RECORD).read_bytes() == (first.run.folder / RECORD).read_bytes()


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(("seed", "name"), list(enumerate(ARCHITECTURES, 10)))
def test_without_checkpoints_the_rounds_outlast_crashes_below_the_server(train, seed, name):
    assert complete_rounds(train(name, unreliable(OUTAGES), seed=seed)) == {1, 2, 3, 4}


def test_a_peer_averages_once_if_a_restarted_observer_asks_while_it_waits_for_its_neighbours(train):
    devices = {"client.*": {"seconds": {"get-offer": 20}}, "observer": {"running": [[0, 5], [8, None]]}}
    assert weights(train("gossip", devices, checkpoints=True)) == weights(train("gossip"))


def test_a_peer_that_restarts_between_meeting_its_two_neighbours_still_averages(train):
    # client1 gets the model of client2 after 100 s, restarts, and gets that of client4 after 2000 s
    devices = {
        "client1": {"running": [[0, 1500], [1600, None]]},
        "client2": {"running": [[0, 1000], [3000, 4000], [9000, None]]},
        "client3": {"seconds": {"train2": 100}},
        "client4": {"running": [[0, 10], [2000, 2500], [5000, 6000], [9000, None]]},
    }
    outcome = train("gossip", devices, checkpoints=True)
    assert next(row["seconds"] for row in outcome.metrics if "bytes" in row) == 2000
    assert weights(outcome) == weights(train("gossip"))


def test_an_observer_that_crashes_after_the_last_round_still_writes_the_own_models(train):
    devices = {"observer": {"seconds": {"run": 100}, "running": [[0, 50], [60, None]]}}
    assert weights(train("local", devices, checkpoints=True)) == weights(train("local"))


@pytest.mark.parametrize(
    ("running", "checkpoints"),
    [([[0, 15], [18, None]], False), ([[0, 15], [18, 20]], True)],
    ids=["without a checkpoint", "for ever"],
)
def test_a_crash_ends_the_run_if_the_server_cannot_continue(train, running, checkpoints):
    devices = {"client.*": {"seconds": {"train2": 10}}, "server": {"running": running}}
    with pytest.raises(HandlerError, match=r"server left before server/coordinator\.run answered"):
        train("server", devices, checkpoints=checkpoints)


@pytest.mark.first_rows(2)
@pytest.mark.parametrize(
    ("name", "away", "checkpoints"),
    [
        ("server", "client1", True),
        pytest.param("server", "client.*", False, id="a server does not ask lost clients in a busy loop"),
        ("async", "client.*", False),
        ("hierarchy", "aggregator.*", False),
        ("gossip", "client1", True),
    ],
)
def test_a_day_of_waiting_for_crashed_devices_takes_few_turns(train, name, away, checkpoints):
    work = {"seconds": {"train2": 10}}
    devices = {away: {**work, "running": [[0, 15], [DAY_S, None]]}}
    devices.setdefault("client.*", work)
    outcome = train(name, devices, checkpoints=checkpoints)
    assert DAY_S < outcome.seconds < DAY_S + 60
    assert 0 < max(row.get("turns", 0) for row in outcome.metrics) < 3000


def test_a_round_that_waits_for_a_client_that_never_returns_is_a_deadlock(train):
    devices = {"client1": {"seconds": {"train2": 10}, "running": [[0, 15]]}}
    with pytest.raises(DeadlockError, match=r"(?s)all handlers wait.*client1 stays crashed for ever"):
        train("server", devices, checkpoints=True)


def test_a_day_of_waiting_for_a_peer_takes_few_turns(tmp_path):
    profiles = [
        {
            "name": name,
            "roles": {"peer": {"class": f"{TURNS}.LatePeer", "options": {"late_s": late_s}}},
            "relationships": {"peer": ["a/peer", "b/peer"]},
        }
        for name, late_s in (("a", 0), ("b", DAY_S))
    ]
    config = {"profiles": profiles, "experiment": {"clock": "virtual"}}
    outcome = run(Experiment(tmp_path / "peers.yaml", config).quieter())
    assert outcome.seconds == pytest.approx(DAY_S, abs=1)
    assert [row["turns"] < 1000 for row in outcome.metrics] == [True, True]
