"""Gossip and a user's peers against plain calculations, with absent peers and an absent observer."""

from __future__ import annotations

import json
import random
from pathlib import Path

import numpy as np
import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.core.context import RoleInstanceID
from roleml.core.role.elements import ElementImplementation
from roleml.core.role.exceptions import HandlerError
from roleml.library.architectures import ActivePeer
from roleml.library.architectures.gossip import Peer
from roleml.library.architectures.turn_observer import TurnObserver
from roleml.runs.account.stored import StoredAccount
from tests.actors import DEADLINE_S, Actors, Probe, at
from tests.library.architectures import peers
from tests.library.architectures.absent import DAY_S, kind
from tests.library.architectures.peers import DATA, SIZES, own_values, trained

pytestmark = pytest.mark.slow

PUSH = kind("gossip", mode="push", graph="complete")
AWAY_TO_THE_END = {"online": [[0, 15], [95, None]]}


def train(architecture, devices=None, clients=4, **options):
    if devices:
        options |= {"clock": "virtual", "devices": devices}
    options = {"test": 0, "validation": 0, "normalize": False, "quiet": True, **options}
    return federated.train(peers.Model, DATA[:clients], architecture=architecture, **options)


def device(seconds, *online):
    outages = {"online": list(online), "outages": "visible"} if online else {}
    return {"seconds": {"train2": seconds}, **outages}


def starts_of(client):
    """Return the times at which a client has begun to train, from the first training of the run."""
    rows = np.loadtxt(peers.JOURNAL)
    return (rows[rows[:, 0] == SIZES[client - 1], 1] - rows[0, 1]).round().tolist()


@pytest.mark.parametrize("by_age", [False, True])
def test_rounds_mix_among_the_present_peers(by_age):
    edges = [[1, 2], [1, 3], [1, 4], [2, 4]]
    devices = {"client4": device(100, [150, None]), "client.*": device(100)}
    run = train(kind("gossip", graph=edges, by_age=by_age), devices, rounds=4)
    values, ages = np.zeros(4), np.zeros(4)
    for present in (3, 3, 4, 4):
        values[:present] = trained(values, np.array(SIZES))[:present]
        ages[:present] += SIZES[:present]
        near = np.zeros((4, 4))
        for a, b in edges:
            near[a - 1, b - 1] = near[b - 1, a - 1] = b <= present
        weights = near / (1 + np.maximum.outer(near.sum(1), near.sum(1)))
        weights += np.diag(1 - weights.sum(1))
        if by_age:
            weights = (near + np.eye(4)) * ages
            ages = weights.max(1)
        values[:present] = (weights @ values)[:present] / weights.sum(1)[:present]
    assert own_values(run) == pytest.approx(values)


@pytest.mark.parametrize("by_age", [False, True])
def test_pushes_equal_a_plain_loop(by_age):
    devices = {"client1": device(10), "client2": device(23)}
    run = train(kind("gossip", mode="push", by_age=by_age), devices, clients=2, rounds=4)
    models, inbox = [(0, 0), (0, 0)], {}
    for peer in (0, 0, 1, 0, 0, 1, 0, 0):  # their turns end at 10, 20, 23, 30, 40, 46, 50 and 60 s
        value, age = models[peer]
        inbox[1 - peer] = models[peer] = (trained(value, SIZES[peer]), age + SIZES[peer])
        if peer in inbox:
            values, ages = zip(models[peer], inbox.pop(peer), strict=True)
            models[peer] = (np.average(values, weights=ages if by_age else None), max(ages))
    assert own_values(run) == pytest.approx([value for value, _ in models])


def test_a_robust_merger_refuses_weights_by_age():
    with pytest.raises(ValueError, match="lie about its age"):
        train(kind("gossip", by_age=True), merger="median")


def test_the_peers_go_on_without_the_observer_which_then_catches_up():
    devices = {"observer": {"online": [[0, 25], [205, None]], "outages": "visible"}, "client.*": device(10)}
    run = train(PUSH, devices, rounds=30)
    assert starts_of(1)[:30] == list(range(0, 300, 10))
    last = run.metrics[-1]
    assert (last["round"], round(last["total_seconds"])) == (30, 300)
    assert last["total_bytes"] == 30 * 4 * peers.MODEL_BYTES


@pytest.mark.parametrize(
    ("seconds", "options", "turns"),
    [
        (10, {"rounds": 3}, 3),
        (10, {"rounds": 99, "max_seconds": 45}, 5),
        (20_000, {"rounds": 99, "max_seconds": 2 * DAY_S}, 5),
    ],
    ids=["its share of the turns", "max_seconds", "a day"],
)
def test_a_peer_without_an_observer_ends_by_itself(seconds, options, turns):
    devices = {"observer": {"online": [[0, 5], [9 * DAY_S, None]]}, "client.*": device(seconds)}
    run = train(PUSH, devices, clients=2, **options)
    assert sum(start < 8 * DAY_S for start in starts_of(1)) == turns
    assert run.metrics[-1]["total_bytes"] == 2 * turns * peers.MODEL_BYTES
    assert run.result["turns"] == 2 * turns


def test_peers_without_an_observer_take_the_remaining_turns_with_their_rates(monkeypatch):
    monkeypatch.setattr(peers, "Model", peers.ModelWithRate)
    schedule = [1 / number for number in range(1, 13)]
    devices = {"observer": {"online": [[0, 25], [900, None]]}, "client.*": device(10)}
    run = train(PUSH, devices, clients=3, rounds=12, lr=schedule)
    assert run.result["turns"] == 36
    for client in (1, 2, 3):
        assert sum(start < 800 for start in starts_of(client)) == 12
        assert np.loadtxt(f"rates-{SIZES[client - 1]}.txt")[4:12].tolist() == schedule[4:]


def test_turns_beyond_the_rounds_are_named():
    """The slow peer has got its share at the start, and the fast one has taken most turns since."""
    devices = {"observer": {"online": [[0, 95], [2000, None]]}, "client1": device(10), "client2": device(100)}
    run = train(PUSH, devices, clients=2, rounds=8)
    taken = sum(start < 1900 for client in (1, 2) for start in starts_of(client))
    assert run.result["turns"] == taken
    assert f"took {taken} turns instead of 16" in (run.folder / "logs.jsonl").read_text()


@pytest.mark.each_value
@pytest.mark.parametrize("checkpoint", [None, "saved"])
@pytest.mark.parametrize("is_away", [False, True])
def test_a_restarted_peer_warns_if_it_waits_for_the_observer(is_away, checkpoint):
    devices = {"client1": {**device(10), "running": [[0, 35], [42, None]]}, "client.*": device(10)}
    if is_away:
        devices["observer"] = {"online": [[0, 25], [200, None]]}
    run = train(peers.Hermits, devices, clients=3, rounds=9, checkpoint=checkpoint)
    log = (run.folder / "logs.jsonl").read_text()
    assert log.count("takes no turn until the observer") == is_away
    assert "without the effects of your calls" not in log


@pytest.mark.parametrize("restarts", [False, True])
def test_a_peer_warns_if_a_restarted_observer_makes_it_drop_its_model(restarts, caplog, request):
    actors = Actors()
    request.addfinalizer(actors.stop)

    def start_observer():
        members = {"client": ["client1/trainer"], "peer": ["client1/peer"]}
        actor = actors.make("observer", {"coordinator": TurnObserver(rounds=2)}, relationships=members)
        actor.implement_element("coordinator", "model", ElementImplementation(impl=peers.Model()))
        actor.start()
        return actor

    user = Probe()
    client = actors.make("client1", {"trainer": peers.EpochTrainer(), "peer": peers.Hermit(), "user": user})
    client.implement_element("trainer", "model", ElementImplementation(impl=peers.Model()))
    client.implement_element("trainer", "dataset", ElementImplementation(impl=DATA[:1]))
    client.start()
    observer = start_observer()
    user.call_task(at("observer/coordinator"), "run").result(DEADLINE_S)
    if restarts:
        observer.kill()
        start_observer()
    user.call_task(at("observer/coordinator"), "run").result(DEADLINE_S)
    assert caplog.text.count("client1/peer drops its model after") == restarts


@pytest.mark.extra
def test_a_peer_without_an_observer_stays_within_its_privacy_budget():
    devices = {"observer": {"online": [[0, 5], [500, None]]}, "client.*": device(10)}
    options = {"model_args": {"in_features": 64, "out_features": 10}, "clock": "virtual", "quiet": True}
    options |= {"clients": 2, "rounds": 3, "epsilon": 4, "of": "records", "batch_size": 1000}
    run = federated.train("torch.nn.Linear", "digits", architecture=PUSH, devices=devices, **options)
    assert run.metrics[-1]["total_bytes"] == 2 * 3 * 650 * 4  # one model for each turn
    assert 3.9 < run.result["epsilon"] <= 4


@pytest.mark.extra
def test_a_peer_that_is_offline_at_the_end_counts_with_its_whole_budget():
    devices = {"observer": AWAY_TO_THE_END, "client1": device(12, [0, 70]), "client.*": device(40)}
    options = {"model_args": {"in_features": 64, "out_features": 10}, "clock": "virtual", "quiet": True}
    options |= {"clients": 3, "rounds": 9, "epsilon": 4, "of": "records", "batch_size": 1000}
    run = federated.train(
        "torch.nn.Linear", "digits", architecture=PUSH, devices=devices, max_seconds=80, **options
    )
    assert run.metrics[-1]["epsilon"] < run.result["epsilon"] == 4


@pytest.mark.parametrize("architecture", [peers.Spending, peers.Budgetless])
def test_peers_that_are_online_at_the_end_count_with_their_own_epsilon(architecture):
    devices = {"observer": AWAY_TO_THE_END, "client1": device(12), "client.*": device(40)}
    run = train(architecture(mode="push"), devices, rounds=9, max_seconds=80)
    assert run.result["epsilon"] == 7  # the turns of 12 s that begin within 80 s


def test_a_peer_that_drops_out_before_it_mixes_is_lost_even_if_the_round_is_repeated():
    devices = {"client1": device(10, [0, 125]), "client2": device(100, [0, 101])}
    devices["client3"] = device(100, [50, None])
    run = train(peers.Spending, devices, clients=3, rounds=2)
    rows = map(json.loads, (run.folder / "record.jsonl").read_text().splitlines())
    assert any("client1/trainer" in row.get("lost", ()) for row in rows)


def test_the_epsilon_covers_a_peer_that_drops_out_before_it_mixes():
    devices = {"client1": device(100, [0, 300]), "client2": device(300, [50, None])}
    run = train(peers.Spending, devices, clients=2, rounds=2)
    assert run.result["epsilon"] == len(starts_of(1)) == 2


def test_a_peer_that_is_cut_off_pauses_until_it_is_back():
    train(PUSH, {"client1": device(10, [0, 15], [100, None]), "client.*": device(10)}, rounds=12)
    assert starts_of(1)[:5] == [0, 10, 20, 100, 110]


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("architecture", [PUSH, "gossip"], ids=["push", "rounds"])
def test_the_observer_gets_only_the_models_that_it_measures(architecture):
    run = train(architecture, {"client.*": device(10)}, rounds=30, validate_every=10, validation=DATA[0])
    measured = StoredAccount.read(run.folder).measured_bytes / peers.MODEL_BYTES
    assert 4 * (1 + 3) <= measured < 4 * (1 + 3) + 2  # the first weights, and three measurements
    assert measured < run.metrics[-1]["total_bytes"] / peers.MODEL_BYTES / 5
    assert "none of the model's weights" not in str(run)


def test_a_peer_whose_model_was_never_measured_is_named():
    devices = {"client4": device(10, [0, 55]), "client.*": device(10)}
    run = train(PUSH, devices, rounds=10, validate_every=10, validation=DATA[0])
    assert "exclude 1 of the peers that trained, such as client4" in (run.folder / "logs.jsonl").read_text()


def test_an_observer_that_returns_at_the_end_fetches_all_models():
    devices = {"observer": AWAY_TO_THE_END, "client1": device(12), "client.*": device(40)}
    assert len(own_values(train(PUSH, devices, clients=3, rounds=9, max_seconds=80))) == 3


def test_an_inbox_keeps_only_the_newest_models():
    peer = ActivePeer()
    for number, sender in enumerate("abcadea"):
        peer.deliver(RoleInstanceID(sender, "peer"), update=number)
    assert [model["update"] for model in peer.arrived().values()] == [2, 4, 5, 6]
    assert not peer.arrived()


def test_a_users_peers_choose_their_receivers_with_a_deadline_compression_and_a_resume():
    devices = {"client4": device(500), "client.*": device(10)}
    options = {"deadline_s": 20, "updates": "int8", "checkpoint": "saved", "seed": 0}
    train(peers.Epidemic, devices, rounds=2, **options)
    run = train(peers.Epidemic, devices, rounds=4, resume=True, **options)
    values, sent = np.zeros(3), 0
    for number in range(4):
        values = trained(values, np.array(SIZES[:3]))
        hears = np.eye(4, 3)
        for peer in range(3):
            draws = random.Random(f"0/client{peer + 1}/peer/{number}")
            hears[draws.sample([other for other in range(4) if other != peer], 2), peer] = 1
        values = hears[:3] @ values / hears[:3].sum(1)
        sent += hears[:3].sum() - 3
    assert own_values(run) == pytest.approx(values, rel=1e-4)
    assert run.metrics[-1]["total_bytes"] == pytest.approx(sent * peers.MODEL_BYTES / 8, rel=0.1)


def test_a_users_active_peers_resume_with_their_models():
    options = {"devices": {"client.*": device(10)}, "checkpoint": "saved"}
    train(peers.Hermits, rounds=2, **options)
    run = train(peers.Hermits, rounds=3, resume=True, **options)
    assert own_values(run) == pytest.approx(1.75 * np.array(SIZES))
    assert "not saved" not in str(run)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(("back_s", "rounds"), [(35, [1, 2, 3, 4, 5, 6]), (55, [1, 2, 5, 6])])
def test_a_restarted_observer_counts_the_turns_since_its_checkpoint_once(back_s, rounds):
    """All turns end at multiples of 10 s, so the observer misses one round or three."""
    devices = {"observer": {"running": [[0, 25], [back_s, None]]}, "client.*": device(10)}
    run = train(peers.Hermits, devices, rounds=6, checkpoint="saved")
    values = np.zeros(4)
    for _ in range(6):
        values = trained(values, np.array(SIZES))
    assert [row["round"] for row in run.metrics] == rounds
    assert own_values(run) == pytest.approx(values)
    assert run.metrics[-1]["total_bytes"] == 6 * 4 * 3 * peers.MODEL_BYTES


def test_the_error_of_all_turns_ends_the_run(monkeypatch):
    monkeypatch.setattr(peers.Hermit, "turn", lambda _: None)
    with pytest.raises(HandlerError, match=r"Hermit\.turn did not train"):
        train(peers.Hermits, rounds=2)


def test_a_misspelt_option_of_a_peer_is_found(capsys):
    Path("a.yaml").write_text(
        f"name: a\nroles: {{peer: {{class: {Peer.__module__}.Peer, options: {{merge: 1}}}}}}"
    )
    assert main(["check", "a.yaml"]) != 0
    assert "did you mean 'merger'" in "".join(capsys.readouterr())


def test_a_peer_reads_the_decompressed_parameters_of_its_neighbours(monkeypatch):
    def take_largest(peer, models):
        received = [peer.params_of(sender, models)["weights"] for sender in models]
        peer.params = {"weights": np.max(received, axis=0)}

    monkeypatch.setattr(peers.RoundPeer, "merge", take_largest)
    run = train(peers.Serverless, rounds=1, updates="int8")
    assert own_values(run) == pytest.approx([17, 17, 17, 11], rel=1e-2)


def test_weights_must_name_their_senders():
    with pytest.raises(TypeError, match="the weights are a list; pass a dict by sender"):
        ActivePeer().average({}, [0.5, 0.5])


def test_the_summary_says_what_a_round_of_turns_is(capsys):
    train(PUSH, rounds=1, quiet=False)
    assert "as many updates per round as there are peers, 1 local epoch" in "".join(capsys.readouterr())


def test_a_subclass_can_change_its_neighbours_in_each_call():
    run = train(peers.Rotating, rounds=1)
    for value, size in zip(own_values(run), SIZES, strict=True):
        assert 2 * value - size in set(SIZES) - {size}  # the mean with one other peer


def test_a_peer_whose_training_fails_has_no_share_in_the_weights(monkeypatch):
    def trained_or_failed(value, size):
        if size == SIZES[3]:
            raise ValueError("out of memory")
        return trained(value, size)

    monkeypatch.setattr(peers, "trained", trained_or_failed)
    run = train(kind("gossip", graph="complete"), rounds=1)
    assert own_values(run)[:3] == pytest.approx([np.mean(SIZES[:3])] * 3)
