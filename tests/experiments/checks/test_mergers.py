"""A check finds mergers and optimisers that do not suit the rounds of their coordinator."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from roleml.experiments.checks.files import check_config
from roleml.experiments.checks.findings import Code
from roleml.library.federated.aggregator import CollectiveAggregator, WeightedCollectiveAggregator
from roleml.library.mergers.numpy import ArrayDictAverager, WeightedArrayDictAverager
from roleml.library.mergers.robust import CoordinateMedian, MultiKrum, TrimmedMean

RANDOM_K, TOP_K = ["delta", {"random-k": {"share": 0.5}}], ["delta", {"top-k": {"share": 0.5}}]


def found(merger: Any, aggregator: Any = None, **options: Any) -> list[str]:
    impl = {"merger": merger if isinstance(merger, dict) else {"class": merger}}
    server = {
        "aggregator": {"class": CollectiveAggregator, "impl": impl, **(aggregator or {})},
        "coordinator": {"class": "coordinator", "options": options, "impl": {"model": {"class": dict}}},
    }
    config = {"name": "s", "roles": server, "relationships": {"client": [f"c{i}/trainer" for i in range(6)]}}
    findings = check_config(config, None, Path("/nowhere")).findings
    assert all(each.code == Code.ROUNDS.value for each in findings.errors), findings.errors
    return [
        f"{level} {'.'.join(map(str, each.path[1:]))}: {each.text}"
        for level, each in findings.sorted()
        if each.code == Code.ROUNDS.value
    ]


def krum(f: int) -> dict[str, Any]:
    return {"class": MultiKrum, "constructor_args": {"f": f}}


def test_a_merger_takes_weights_only_if_its_aggregator_gives_them() -> None:
    weighted = {"class": WeightedCollectiveAggregator}
    assert found(ArrayDictAverager) == found(WeightedArrayDictAverager, weighted) == []
    (needs,), (takes,) = found(WeightedArrayDictAverager), found(ArrayDictAverager, weighted)
    assert needs.startswith("error aggregator: WeightedArrayDictAverager needs weights; ")
    assert takes.startswith("error aggregator: ArrayDictAverager takes no weights; ")


def test_a_round_must_end_with_as_many_models_as_krum_needs() -> None:
    assert found(krum(1), clients=6, at_least=5) == []
    assert found(krum(1), clients=6, at_least=4) == [
        "error coordinator.options.at_least: MultiKrum needs 5 models to tolerate 1 bad ones, and a round "
        "may end with 4; select so many, and write 'at_least: 5'"
    ]


def test_krum_with_a_wrong_argument_is_reported_at_its_aggregator() -> None:
    assert [each.partition(":")[0] for each in found(krum(-1))] == ["error aggregator"]


@pytest.mark.parametrize("cls", [CoordinateMedian, TrimmedMean])
def test_a_merger_of_single_numbers_is_warned_of_top_k(cls: type) -> None:
    merger = {"class": cls, "constructor_args": {"beta": 0.2} if cls is TrimmedMean else {}}
    assert found(merger, clients=6) == found(ArrayDictAverager, updates=TOP_K) == []
    assert found(merger, clients=6, updates=TOP_K) == [
        f"warning aggregator: {cls.__name__} changes only numbers that most clients send, which are few "
        "with 'top-k'; use a large 'share', or the merger 'average'"
    ]


def test_a_merger_that_would_take_the_plain_mean_of_a_quorum_is_reported() -> None:
    assert found(TrimmedMean, clients=1.0) == [
        "error aggregator: with beta=0.1, the trimmed mean of 6 models trims nothing, so it tolerates no "
        "bad one; let at least 10 clients answer in each round, or raise its option 'beta' to 0.167. "
        "For the plain mean, write 'beta: 0'"
    ]
    assert found({"class": TrimmedMean, "constructor_args": {"beta": 0}}, clients=1.0) == []
    advised = {"class": TrimmedMean, "constructor_args": {"beta": 0.167}}
    assert found(advised, clients=1.0) == found(CoordinateMedian, clients=3) == []
    assert "of 5 models trims nothing" in found(advised, clients=1.0, enough=5)[0]
    assert "the median of 2 models is the plain mean" in found(CoordinateMedian, clients=2)[0]


def test_a_robust_merger_cannot_compare_random_numbers() -> None:
    assert found(ArrayDictAverager, updates=RANDOM_K) == []
    (error,) = found(CoordinateMedian, updates=RANDOM_K)
    assert error.startswith("error aggregator: with 'random-k', each client sends other numbers")


def test_noise_needs_a_mean() -> None:
    noisy = ["delta", {"clip": {"norm": 1}}, {"noise": {"multiplier": 1}}]
    assert found(ArrayDictAverager, updates=noisy) == []
    assert found(CoordinateMedian, updates=noisy) == [
        "error aggregator: noise protects clients in a mean, and the merger is CoordinateMedian; "
        "use the merger 'average' or 'weighted-average', or remove the option 'merger'"
    ]


def test_an_optimiser_of_the_server_is_warned_only_of_delayed_changes() -> None:
    adam = {"options": {"optimizer": "adam"}}
    assert found(ArrayDictAverager, adam, updates=TOP_K) == []
    (warning,) = found(ArrayDictAverager, adam, updates=RANDOM_K)
    assert warning.startswith("warning aggregator.options.optimizer: 'random-k' delays each change")
