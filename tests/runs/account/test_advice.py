"""The summary names the link or the validation that decides a run, with remedies that fit its options."""

from __future__ import annotations

import pytest
from sklearn.linear_model import LogisticRegression, SGDClassifier

from roleml import federated
from roleml.library.recorder.accounts import Period
from roleml.runs.account.advice import speed_advice
from roleml.runs.account.stored import CalleeTimes, StoredAccount
from roleml.runs.account.stragglers import has_notable_straggler, slowest_line
from roleml.runs.place import FLEET_COUNTS
from roleml.runs.reading.reader import Run
from roleml.runs.run import Run as RunMetadata
from roleml.shared.accounting.notes import MEASUREMENT, Step

OPTIONS = {"model": "mlp", "architecture": "server"}
LINE = "north's connection is the bottleneck"
LONGER = "fewer 'rounds' with more 'epochs'"
DOWNLOADS = "'downloads: int8'"


def period(kind, began, step, **fields):
    return Period(kind, began, step.seconds, (step,), "server/a", f"{step.actor}/b", step.channel, **fields)


def rounds_of(step):
    return [period("round", 100 * number, step, number=number, sampled=True) for number in (1, 2, 3)]


@pytest.mark.parametrize(
    ("options", "remedy"),
    [
        ({}, f"; try 'updates: int8', or {LONGER}"),
        ({"script": "train.py"}, "; try 'updates: int8'"),
        ({"updates": "small", "local_steps": 5}, "; try fewer 'rounds' with more 'local_steps'"),
        (
            {"updates": "secure-sum"},
            f"; try '{{secure-sum: {{bits: 32}}}}' in 'updates' if its lower 'limit' suffices, or {LONGER}",
        ),
        ({"updates": [{"secure-sum": {"bits": 32}}]}, f"; try {LONGER}"),
        ({"architecture": "hierarchy"}, f"; try 'updates: int8', or {LONGER}"),
        ({"architecture": {"hierarchy": {"aggregators": 2}}}, f"; try 'updates: int8', or {LONGER}"),
        ({"model": "trees"}, ""),
        ({"architecture": "mine.Split"}, ""),
    ],
)
def test_the_remedies_for_a_slow_upload_fit_the_run(options, remedy):
    account = StoredAccount(rounds_of(Step("north", "uploading", 50)))
    assert speed_advice(account, OPTIONS | options) == LINE + remedy


@pytest.mark.parametrize(
    ("options", "is_suggested"),
    [
        ({}, True),
        ({"updates": "secure-sum"}, True),
        ({"architecture": "hierarchy"}, True),
        ({"per_round": 0.5}, True),
        ({"per_round": 3, "clients": 10}, True),
        ({"per_round": 0.1}, False),
        ({"per_round": 2, "clients": 2}, False),  # as a hub records them
        ({"per_round": 5, "clients": 100}, False),
        ({"downloads": "small"}, False),
        ({"architecture": "gossip"}, False),
        ({"model": "trees"}, False),
    ],
)
def test_compressed_downloads_are_suggested_where_they_help(options, is_suggested):
    sites = {f"site{number}": CalleeTimes(3) for number in range(10)}
    account = StoredAccount(rounds_of(Step("north", "downloading", 50)), callees=sites)
    assert (DOWNLOADS in speed_advice(account, OPTIONS | options)) == is_suggested


def test_an_open_run_is_not_advised_to_compress_downloads(tmp_path):
    run = RunMetadata(tmp_path, "")
    run.details[FLEET_COUNTS] = {}
    account = StoredAccount(rounds_of(Step("north", "downloading", 50)))
    assert speed_advice(account, OPTIONS, run=run) == f"{LINE}; try {LONGER}"


def test_the_first_download_cannot_be_compressed():
    account = StoredAccount(rounds_of(Step("north", "downloading", 50))[:1])
    assert speed_advice(account, OPTIONS) == LINE


def train_on_slow_downlinks(model, output, clients=2, **options):
    slow = {"devices": {"down_mbps": 0.005}, "clock": "virtual"}
    federated.train(model, "digits", clients=clients, rounds=5, output=output, quiet=True, **slow, **options)
    return Run.read(output)


@pytest.mark.slow
@pytest.mark.posix
def test_following_the_advice_on_downloads_saves_simulated_time(tmp_path):
    plain = train_on_slow_downlinks("mlp", tmp_path / "plain")
    assert f"try {DOWNLOADS}, or" in plain.result.cost.advice
    compressed = train_on_slow_downlinks("mlp", tmp_path / "compressed", downloads="int8")
    assert DOWNLOADS not in compressed.result.cost.advice
    assert compressed.seconds < 0.7 * plain.seconds


@pytest.mark.slow
@pytest.mark.posix
def test_the_advice_on_downloads_says_what_an_estimator_needs(tmp_path):
    run = train_on_slow_downlinks(SGDClassifier(), tmp_path / "run")
    assert f"{DOWNLOADS} if the estimator has 'partial_fit'" in run.result.cost.advice


@pytest.mark.slow
@pytest.mark.posix
def test_a_linear_fit_is_advised_neither_downloads_nor_epochs(tmp_path):
    run = train_on_slow_downlinks(LogisticRegression(), tmp_path / "run")
    assert run.result.cost.advice.endswith("the bottleneck")


@pytest.mark.slow
@pytest.mark.posix
def test_the_advice_on_downloads_counts_the_cohorts_of_all_groups(tmp_path):
    run = train_on_slow_downlinks("mlp", tmp_path / "run", clients=9, architecture="hierarchy", per_round=2)
    assert DOWNLOADS in run.result.cost.advice


@pytest.mark.parametrize("step", [Step("north", "training", 50), Step("north", "uploading", 0.5)])
def test_a_quick_line_gets_no_advice(step):
    assert not speed_advice(StoredAccount(rounds_of(step)), OPTIONS)


@pytest.mark.parametrize("decider", [Step("south", "answering", 1), Step("north", "without an answer", 1)])
@pytest.mark.parametrize(
    ("phase", "cause", "advice"),
    [
        ("downloading", "downloading", f"{LINE}; try 'validate_every: 3', or {DOWNLOADS}, or {LONGER}"),
        ("queued", "waiting", "validation waits for north; try 'validate_every: 3'"),
    ],
)
def test_with_a_quorum_the_site_that_holds_up_the_validation_is_named(decider, phase, cause, advice):
    rounds = rounds_of(decider)
    calls = [
        Step("north", "answering", 19, "keep-payload"),
        Step("south", "answering", 1, "evaluate"),
        Step("north", phase, 20, "evaluate"),
    ]
    samples = []
    for each in rounds:
        samples.append(period("work", each.ended, Step("server", "measuring", 20)))
        samples += [period("call", each.ended, step, purpose=MEASUREMENT) for step in calls]
    account = StoredAccount(rounds, samples, callees={"north": CalleeTimes(3, 3), "south": CalleeTimes(3)})
    assert slowest_line(account) == f"north held up 3 of 3 validations: 20 s {cause}"
    assert speed_advice(account, OPTIONS) == advice


def validations_after(rounds, phase, seconds):
    samples = []
    for each in rounds:
        samples.append(period("work", each.ended, Step("server", "measuring", seconds)))
        samples.append(
            period("call", each.ended, Step("north", phase, seconds, "evaluate"), purpose=MEASUREMENT)
        )
    return samples


def test_a_straggler_without_any_update_is_not_shown_as_merely_slow():
    account = StoredAccount(rounds_of(Step("north", "answering", 2)), [])
    line = "north was the slowest client in 3 of 3 rounds: 2 s response time"
    assert slowest_line(account, without_update={"south"}) == line
    assert slowest_line(account, without_update={"north"}) == f"{line}; it contributed no update"


def test_a_download_is_not_averaged_over_rounds_that_have_kept_their_model():
    rounds = rounds_of(Step("north", "uploading", 7.5))
    rounds[0] = rounds[0]._replace(seconds=12.5, steps=(Step("north", "downloading", 5), *rounds[0].steps))
    assert slowest_line(StoredAccount(rounds, validations_after(rounds, "downloading", 5))) == (
        "north was the slowest client in 3 of 3 rounds: 7.5 s uploading, 5 s downloading in 1 of them; "
        "for a validation, 5 s downloading"
    )


@pytest.mark.parametrize(("phase", "helps"), [("without an answer", False), ("training", True)])
def test_fewer_validations_do_not_help_behind_a_late_upload(phase, helps):
    rounds = rounds_of(Step("north", phase, 4))
    account = StoredAccount(rounds, validations_after(rounds, "answering", 6))
    assert ("validate_every" in speed_advice(account, OPTIONS)) == helps


def test_a_wait_for_only_the_final_validation_gets_no_advice():
    rounds = rounds_of(Step("south", "answering", 1))
    account = StoredAccount(rounds, validations_after(rounds[-1:], "downloading", 20))
    assert slowest_line(account) == "north held up 1 of 1 validation: 20 s downloading"
    assert not speed_advice(account, OPTIONS | {"validate_every": 5})


def account_of(turns):
    """Return the account of a run in which each round waits for the site whose phases take longest.

    `turns` has the seconds of each site by phase, for each round.
    """
    rounds, samples, callees = [], [], {}
    for number, turn in enumerate(turns, 1):
        calls = []
        for site, phases in turn.items():
            steps = tuple(Step(site, phase, seconds, "train") for phase, seconds in phases.items())
            calls.append(Period("call", 1000 * number, sum(phases.values()), steps, "server/a", f"{site}/b"))
            times = callees.setdefault(site, CalleeTimes(channels={"train": CalleeTimes()}))
            for each in (times, times.channels["train"]):
                each.add({"calls": 1, "seconds": phases})
        last = max(calls, key=lambda call: call.seconds)
        rounds.append(last._replace(kind="round", number=number, sampled=True))
        samples += calls
    return StoredAccount(rounds, samples, callees=callees)


def sites_with(phase, *rounds):
    names = ("east", "north", "south", "west")
    return account_of([{name: {phase: s} for name, s in zip(names, each, strict=True)} for each in rounds])


@pytest.mark.parametrize(
    ("rounds", "is_notable"),
    [
        ([(5, 20, 5, 6)] * 3, True),
        ([(5, 20, 19, 6)] * 3, True),
        ([(20, 20.5, 20, 19.5)] * 3, False),  # all are equally slow
        ([(0.005, 0.02, 0.005, 0.006)] * 3, False),  # nobody has noticed
        ([(5, 30, 5, 5), *[(5, 4, 5, 5)] * 3], False),  # once
        ([(9, 1, 1, 1), (1, 9, 1, 1), (1, 1, 9, 1), (1, 1, 1, 9)], False),  # by turns
    ],
)
def test_the_summary_names_only_a_client_that_is_consistently_and_notably_slow(rounds, is_notable):
    account = sites_with("training", *rounds)
    assert has_notable_straggler(account) == is_notable
    assert "was the slowest client" in slowest_line(account)  # for the report


def test_a_straggler_that_is_absent_is_always_named():
    account = sites_with("answering", *[(0.01, 0.02, 0.01, 0.01)] * 3)
    assert has_notable_straggler(account, without_update={"north"})
    account.callees["west"].unanswered = 3
    assert has_notable_straggler(account)


@pytest.mark.parametrize(
    ("seconds", "finding", "remark"),
    [
        ((2, 20, 10, 2), "north's connection is", "20 s uploading"),
        ((2, 20, 19, 2), "the connections of north, south are", "; similarly slow: south"),
        ((19, 20, 19, 19), "the connections of east, north, south and 1 more are", "east, south, west"),
    ],
)
def test_equally_slow_connections_are_named_together(seconds, finding, remark):
    account = sites_with("uploading", *[seconds] * 3)
    assert speed_advice(account, OPTIONS).startswith(f"{finding} the bottleneck; try 'updates: int8'")
    assert slowest_line(account).endswith(remark)


def test_an_aggregator_is_not_among_the_similarly_slow_clients():
    account = sites_with("training", *[(19, 20, 19, 2)] * 3)
    account.samples.append(Period("call", 0, 1, source="east/aggregator", target="west/b"))
    assert slowest_line(account).endswith("; similarly slow: south")


def test_no_connection_is_blamed_if_each_round_waits_for_another():
    account = account_of([{f"site{i}": {"uploading": 10 * 1.2**i}} for i in range(8)])
    assert speed_advice(account, OPTIONS).startswith("the clients' connections are the bottleneck")


@pytest.mark.parametrize(("transfer_s", "compression_helps"), [(1.8, False), (30, True)])
def test_a_real_transfer_of_a_few_round_trips_is_not_taken_for_low_bandwidth(transfer_s, compression_helps):
    north = {"downloading": transfer_s, "answering": 0.6, "uploading": transfer_s}
    advice = speed_advice(account_of([{"north": north, "south": {"answering": 0.1}}] * 3), OPTIONS)
    assert advice.startswith(LINE)
    assert advice.endswith(LONGER)
    assert ("int8" in advice, "mostly latency" in advice) == (compression_helps, not compression_helps)


@pytest.mark.slow
@pytest.mark.posix
def test_a_distant_client_with_a_small_model_is_not_advised_to_compress(tmp_path):
    devices = {"client2": {"latency_ms": 2000, "up_mbps": 1}}
    options = {"clients": 3, "rounds": 2, "devices": devices, "clock": "virtual"}
    federated.train("mlp", "digits", output=tmp_path / "run", quiet=True, **options)
    run = Run.read(tmp_path / "run")
    phases = run.account.callees["client2"].channels["train2"].means()
    assert phases["in transit"] == pytest.approx(2 * 2.0, abs=0.01)
    assert phases["uploading"] == pytest.approx(4810 * 4 * 8 / 1e6, rel=0.1)
    finding = "client2's connection is the bottleneck (mostly latency, not bandwidth)"
    assert run.result.cost.advice == f"{finding}; try {LONGER}"
