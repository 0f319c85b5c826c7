"""The account of whole runs equals calculations by hand, and names the planted straggler."""

from __future__ import annotations

import json
from itertools import groupby

import pytest

from roleml import federated
from roleml.cli.main import main
from roleml.library.recorder.accounts import Period
from roleml.runs.account.activity import activity_of, sampled_window
from roleml.runs.account.stored import StoredAccount
from roleml.runs.account.stragglers import slowest_line
from roleml.runs.report.page import write
from roleml.shared.accounting.notes import Step
from roleml.shared.units import size
from tests.library.architectures.absent import kind
from tests.runs.account.designs import MODEL_BYTES, mbps, simulate

pytestmark = pytest.mark.slow

OWN = "tests.runs.account.designs.WithPeers"
TREE = kind("hierarchy", aggregators=2)


@pytest.fixture(autouse=True)
def _in_own_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def rounds_of(outcome):
    return [row for row in outcome.metrics if "total_bytes" in row]


def phases_of(account, actor, cells):
    return [(phase, len(list(run))) for phase, run in groupby(activity_of(account, [actor], cells)[actor])]


# Client i trains for 10 i seconds. A model takes 2 s down, and 8 s up.
BY_HAND = {
    # the architecture; for each round: all models sent, those that clients have sent, and the seconds
    "server": ("server", 8, 4, 2 + 40 + 8),
    "hierarchy": (TREE, 8 + 4, 4 + 2, 2 + 40 + 8),
    "async": (kind("async", buffer=4, next_model="after-step"), 8, 4, 2 + 40 + 8),
    "gossip": ("gossip", 8, 8, 40 + 2 * 8),
    "local": ("local", 0, 0, 40),
    "pooled": ("pooled", 0, 0, 100),
    "split": (kind(OWN, role="Split"), 16, 8, 100 + 4 * 2 * (2 + 8)),
    "push-sum": (kind(OWN, role="PushSum"), 4, 4, 40 + 8),
}


@pytest.mark.parametrize("name", BY_HAND)
def test_bytes_and_seconds_equal_a_calculation_by_hand_although_the_clients_test_each_round(name):
    architecture, models, uploads, seconds = BY_HAND[name]
    link = {"up_mbps": mbps(8), "down_mbps": mbps(2)}
    if name in ("gossip", "push-sum"):  # else the time depends on which of two models arrives first
        del link["down_mbps"]
    devices = {f"client{i}": {"seconds": {"train2": 10 * i}, **link} for i in (1, 2, 3, 4)}
    if name == "pooled":
        devices = {"pool": {"seconds": {"train2": 100}, **link}}
    outcome = simulate(architecture, clock="virtual", devices=devices, validation=0.2, metric="clients.loss")
    rounds = rounds_of(outcome)
    assert [row["bytes"] / MODEL_BYTES for row in rounds] == [models] * 2
    assert [row["update_bytes"] / MODEL_BYTES for row in rounds] == [uploads] * 2
    assert [row["seconds"] for row in rounds] == pytest.approx([seconds] * 2, abs=0.05)
    assert rounds[-1]["total_seconds"] == pytest.approx(outcome.seconds, abs=0.05)
    account = StoredAccount.read(outcome.run.folder)
    assert sum(account.links.values()) == outcome.total_bytes
    assert account.measured_bytes >= 2 * 4 * MODEL_BYTES
    chains = [sum(step.seconds for step in period.steps) for period in account.rounds]
    assert chains == pytest.approx([seconds] * 2, abs=0.05)
    assert f"{size(outcome.total_bytes)} sent" in outcome.summary()
    assert f"{size(outcome.total_bytes)} sent" in write(outcome.run.folder).read_text()


@pytest.mark.each_value
@pytest.mark.parametrize("architecture", ["server", TREE, "gossip"], ids=["server", "hierarchy", "gossip"])
@pytest.mark.parametrize("fault", ["processor", "uplink", "outage"])
def test_the_summary_names_the_planted_straggler_and_its_cause(architecture, fault):
    uploads = 2 if architecture == "gossip" else 1
    planted, line = {
        "processor": ({"seconds": {"train2": 70}}, "2 of 2 rounds: 70 s training"),
        "uplink": ({"up_mbps": mbps(40)}, f"2 of 2 rounds: {40 * uploads} s uploading"),
        "outage": ({"online": [[0, 0.5], [91, None]]}, "1 of 2 rounds: 90 s offline"),
    }[fault]
    devices = {"client3": {"seconds": {"train2": 1}} | planted, "client.*": {"seconds": {"train2": 5}}}
    outcome = simulate(architecture, clock="virtual", devices=devices)
    title = "slowest" if architecture == "gossip" else "slowest client"
    assert f"straggler: client3 was the {title} in {line}" in outcome.summary()


@pytest.mark.parametrize(
    ("options", "line"),
    [
        (
            {"enough": 2},
            "client2 was the slowest client to answer in 2 of 2 rounds: 20 s training; "
            "client3 did not answer 2 of 2 requests before the round ended",
        ),
        ({"deadline_s": 35}, "client4 was the slowest client in 2 of 2 rounds: 35 s without an answer"),
    ],
)
def test_a_late_client_decides_a_round_with_a_deadline_but_not_one_with_a_quorum(options, line):
    devices = {f"client{i}": {"seconds": {"train2": 10 * i}} for i in (1, 2, 3, 4)}
    assert line in simulate("server", clock="virtual", devices=devices, **options).summary()


def test_clients_that_always_answer_are_not_as_slow_as_one_that_went_offline():
    device = {"seconds": {"train2": 10}}
    devices = {"client1": {**device, "online": [[0, 15]], "outages": "visible"}, "client.*": device}
    summary = simulate("server", clock="virtual", devices=devices).summary()
    assert "client1 was the slowest client in " in summary
    assert "similarly slow" not in summary


@pytest.mark.parametrize(("back_s", "tested"), [(300, 4), (3000, 3)])
def test_a_test_passes_a_short_outage_and_waits_for_none(back_s, tested):
    devices = {"client1": {"online": [[0, 5], [back_s, None]]}, "client2": {"seconds": {"train2": 10}}}
    options = {"rounds": 1, "validation": 0.2, "metric": "clients.loss"}
    outcome = simulate("server", clock="virtual", devices=devices, **options)
    assert (round(outcome.seconds), rounds_of(outcome)[0]["clients.val_loss.count"]) == (10, tested)


def test_the_timeline_and_the_trace_have_each_phase_in_its_place():
    link = {"up_mbps": mbps(8), "down_mbps": mbps(2), "online": [[0, 15], [25, None]]}
    devices = {"client1": {"seconds": {"train2": 10}, **link}, "client.*": {"seconds": {"train2": 5}}}
    folder = simulate("server", clock="virtual", devices=devices, rounds=1).run.folder
    account = StoredAccount.read(folder)
    expected = [("downloading", 2), ("training", 10), ("uploading", 3), ("offline", 10), ("uploading", 5)]
    assert phases_of(account, "client1", 30) == expected
    assert phases_of(account, "client2", 30) == [("training", 5), ("waiting", 25)]
    assert phases_of(account, "server", 30) == [("waiting", 30)]

    assert main(["report", str(folder), "--trace"]) == 0
    events = json.loads((folder / "trace.json").read_text())["traceEvents"]
    actors = {each["pid"]: each["args"]["name"] for each in events if each["name"] == "process_name"}
    long = [each for each in events if actors[each["pid"]] == "client1" and each.get("dur", 0) > 1e6]
    slices = [(each["name"], round(each["dur"] / 1e6)) for each in long if each["cat"] == "call"]
    assert slices == [("train2", 30), *expected]
    starts = {each["id"]: actors[each["pid"]] for each in events if each["ph"] == "s"}
    arrows = {(starts[each["id"]], actors[each["pid"]]) for each in events if each["ph"] == "f"}
    assert {("server", "client1"), ("client1", "server")} <= arrows


def test_group_trainers_report_what_separate_actors_send():
    grouped = simulate(TREE, updates=["delta", "int8"])
    separate = simulate(TREE, updates=["delta", "int8"], devices={"latency_ms": 1})
    assert grouped.messages_sent < separate.messages_sent
    assert grouped.total_bytes == separate.total_bytes
    assert StoredAccount.read(grouped.run.folder).links == StoredAccount.read(separate.run.folder).links


@pytest.mark.parametrize("architecture", ["async", kind("gossip", mode="push")], ids=["async", "push"])
def test_without_rounds_the_seconds_are_those_of_the_clock_and_no_test_waits_for_the_slowest(architecture):
    seconds = {"client1": 1000, "client2": 10, "client3": 11, "client4": 12}
    devices = {name: {"seconds": {"train2": each}} for name, each in seconds.items()}
    options = {"rounds": 3, "validation": 0.2, "metric": "clients.loss"}
    outcome = simulate(architecture, clock="virtual", devices=devices, **options)
    # Updates arrive at 10, 11, 12, 20; 22, 24, 30, 33; 36, 40, 44, 48.
    assert [row["total_seconds"] for row in rounds_of(outcome)] == pytest.approx([20, 33, 48], abs=0.05)
    assert outcome.seconds == pytest.approx(48, abs=0.05)
    assert "straggler: client1 took longest per update: 48 s without an answer" in outcome.summary()
    # In `async`, 12 updates have arrived, and three further clients have a model.
    assert outcome.total_bytes / MODEL_BYTES == (2 * 12 + 3 if architecture == "async" else 12)


@pytest.mark.extra
def test_the_clients_of_a_stack_share_its_time():
    from torch import nn

    model = nn.Sequential(nn.Flatten(), nn.Linear(64, 10))
    run = federated.train(model, "digits", clients=4, rounds=1, stack=4, quiet=True)
    account = StoredAccount.read(run.folder)
    assert [account.links[f"client{i}", "server"] for i in (1, 2, 3, 4)] == [650 * 4] * 4
    assert all(account.callees[f"client{i}"].by_phase["training"] > 0 for i in (1, 2, 3, 4))


def round_decided_by(client, began):
    return Period("round", began, 2.0, (Step(client, "training", 2.0),), "server/coordinator", sampled=True)


def test_the_summary_says_if_the_slowest_client_explains_little():
    rounds = [round_decided_by(f"client{i}", 2 * i) for i in range(1, 11)]
    assert slowest_line(StoredAccount(rounds)).endswith("training; that is only 10.0% of the rounds' time")
    assert slowest_line(StoredAccount(rounds[:2])).endswith("training")
    with_gap = [rounds[0]._replace(number=1), rounds[1]._replace(number=3)]
    assert "of 2 measured rounds" in slowest_line(StoredAccount(with_gap))


def test_the_night_before_a_run_is_resumed_does_not_fill_the_timeline():
    rounds = [round_decided_by("client1", began) for began in (0, 3, 50_000)]
    assert sampled_window(StoredAccount(rounds)) == (0, 5)


@pytest.mark.parametrize("architecture", ["async", "gossip"])
def test_other_channels_and_cancelled_calls_do_not_dilute_the_time_of_a_training(architecture):
    devices = {"client3": {"seconds": {"train2": 25}}, "client.*": {"seconds": {"train2": 10}}}
    outcome = simulate(architecture, clock="virtual", devices=devices)
    slow = StoredAccount.read(outcome.run.folder).callees["client3"]
    assert slow.own_means()["training"] == pytest.approx(25, abs=0.05)
    assert "straggler: client3 " in outcome.summary()


def test_an_outage_explains_a_missed_deadline():
    devices = {"client3": {"online": [[0, 0.5], [400, None]], "seconds": {"train2": 1}}}
    outcome = simulate("server", clock="virtual", devices=devices, deadline_s=30)
    assert "client3 was the slowest client in 2 of 2 rounds: 30 s offline" in outcome.summary()


def test_the_cost_of_a_resumed_run_has_the_time_of_all_rounds():
    devices = {"client.*": {"seconds": {"train2": 10}}}
    options = {"clients": 2, "clock": "virtual", "devices": devices, "checkpoint": "saved", "quiet": True}
    federated.train("mlp", "digits", rounds=2, **options)
    resumed = federated.train("mlp", "digits", rounds=3, resume=True, **options)
    assert "sent, 30.0 s in all rounds; since resuming, 10.0 s simulated" in str(resumed)
