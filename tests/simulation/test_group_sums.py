"""A worker's sum in place of its clients' updates. Separate actors are the oracle."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from roleml import federated
from roleml.library.mergers.numpy import ArrayDictAverager, ArrayDictSum
from roleml.simulation import Experiment, run
from roleml.simulation.groups import backend, loops, replies
from roleml.simulation.groups.backend import Placement

MERGERS = "roleml.library.mergers"
WEIGHTED = {"class": "weighted-aggregator", "impl": {"merger": {"class": "weighted-average"}}}


class Model:
    """Weights whose last bits depend on their order, a counter, a flag and a text."""

    def __init__(self) -> None:
        weights = np.linspace(0, 1, 100, dtype=np.float32)
        self.params: dict[str, Any] = {"w": weights, "steps": np.array(0), "on": np.array(False), "text": ""}

    def get_params(self) -> dict[str, Any]:
        return dict(self.params)

    def set_params(self, params: Mapping[str, Any]) -> None:
        self.params = dict(params)

    def train(self, data: list[int], **_: Any) -> dict[str, float]:
        own, number = self.params, len(data)
        weights = np.sin(own["w"] * number) + np.float32(0.1)
        self.params = {"w": weights, "steps": own["steps"] + 1, "on": np.array(True), "text": str(number % 2)}
        if number == 9:
            raise ValueError("nine is too many")
        if number in (10, 11):
            self.params["w"] = weights * np.nan if number == 10 else weights[1:]
        return {"loss": np.inf if number == 12 else float(weights.mean())}

    def test(self, _: Any) -> dict[str, str]:
        arrays = {name: np.asarray(each) for name, each in self.params.items()}
        return {"digest": repr({name: (each.dtype, each.tobytes()) for name, each in arrays.items()})}


def samples(number: int) -> list[int]:
    return list(range(number))


class Halving(ArrayDictSum):
    def add(self, values: Any, weight: float = 1.0) -> None:
        super().add(values, weight / 2)


class OwnSum(ArrayDictAverager):
    new_sum = Halving


def outcome_of(aggregator: Any, clients: int, options: Mapping[str, Any], **section: Any) -> tuple[Any, ...]:
    model = {"class": f"{__name__}.Model"}
    data = {"constructor": f"{__name__}.samples", "constructor_args": {"number": "$c[0-12]"}}
    server = {
        "client-selector": {"class": "roleml.library.federated.selector.ClientSelector"},
        "configurator": {"class": "roleml.library.federated.configurator.ClientConfigurator"},
        "aggregator": aggregator,
        "coordinator": {
            "class": "roleml.library.federated.coordinator.FLCoordinator",
            "options": {"rounds": 2, "clients": 1.0, **options},
            "impl": {"model": model, "dataset": {"constructor": "builtins.list"}},
        },
    }
    config = {
        "profiles": [{"name": "server"}, {"name": "client", "count": clients}],
        "roles": {
            "server": server,
            "client.*": {"trainer": {"class": "epoch", "impl": {"model": model, "dataset": data}}},
        },
        "relationship_rules": {
            "server": {"client": "client.*/trainer"},
            "conductor": {"coordinator": "server"},
        },
        "experiment": {"commands": ["call coordinator run"], **section},
    }
    outcome = run(Experiment(Path(__file__), config).quieter())
    varying = ("time", "seconds", "total_seconds")
    rows = [{name: row[name] for name in row if name not in varying} for row in outcome.metrics]
    return outcome.result, [row for row in rows if "bytes" in row]


@pytest.fixture
def sums(monkeypatch: pytest.MonkeyPatch) -> list[Any]:
    """Treat the group of this process as a worker, with a reply for each single update. Collect its sums."""
    monkeypatch.setattr(Placement, "away", property(lambda self: set(self.values()), lambda *_: None))
    monkeypatch.setattr(loops, "REPLY_BYTES", 1)
    added, add_parts = list[Any](), ArrayDictSum.add_parts
    monkeypatch.setattr(ArrayDictSum, "add_parts", lambda self, it: (added.append(it), add_parts(self, it)))
    return added


@pytest.mark.first_rows(3)
@pytest.mark.parametrize(
    ("aggregator", "clients", "options", "expected"),
    [
        (WEIGHTED, 13, {}, 2),
        ({**WEIGHTED, "options": {"max_weight": 3, "optimizer": "fedadam"}}, 6, {}, 2),
        ({"class": "aggregator", "impl": {"merger": {"class": "average"}}}, 6, {}, 2),
        (WEIGHTED, 3, {}, 0),
        (WEIGHTED, 6, {"updates": ["delta", "int8"]}, 0),
        (
            {"class": "aggregator", "impl": {"merger": {"class": f"{MERGERS}.robust.CoordinateMedian"}}},
            6,
            {},
            0,
        ),
        ({"class": "aggregator", "impl": {"merger": {"class": f"{__name__}.OwnSum"}}}, 6, {}, 0),
    ],
    ids=["failures", "limited", "unweighted", "few", "steps", "median", "own"],
)
def test_a_sum_gives_the_weights_and_the_record_of_single_updates(
    sums: list[Any], aggregator: Any, clients: int, options: dict[str, Any], expected: int
) -> None:
    result, rounds = outcome_of(aggregator, clients, options)
    assert len(sums) == expected
    assert (result, rounds) == outcome_of(aggregator, clients, options, separate_actors=True)
    assert [len(each.get("failed", ())) for each in rounds] == [4 if clients == 13 else 0] * 2


@pytest.mark.parametrize(
    "architecture", ["server", {"type": "hierarchy", "options": {"aggregators": 2, "steps": 2}}], ids=str
)
def test_sums_of_torch_models_with_statistics_have_the_same_bits(
    sums: list[Any], architecture: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def weights(name: str) -> dict[str, Any]:
        options = {"clients": 10, "rounds": 2, "architecture": architecture, "quiet": True}
        return dict(federated.train(normalised, (x, y), output=tmp_path / name, **options).model.state_dict())

    x = np.random.default_rng(0).normal(size=(203, 4)).astype(np.float32)
    y = (x[:, 0] > 0).astype(np.int64)
    monkeypatch.setattr(replies, "ADD_AT_ONCE_BYTES", 0)
    summed = weights("summed")
    assert len(sums) == (2 if architecture == "server" else 4)
    monkeypatch.undo()
    monkeypatch.setattr(backend, "MOST_LOCAL_SUM_BYTES", 0)
    torch.testing.assert_close(summed, weights("single"), rtol=0, atol=0)


def normalised() -> torch.nn.Module:
    return torch.nn.Sequential(torch.nn.Linear(4, 8), torch.nn.BatchNorm1d(8), torch.nn.Linear(8, 2))
