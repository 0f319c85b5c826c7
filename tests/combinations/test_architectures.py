"""With each architecture, each pair of options either learns, or is refused before the run.

`make test` and `make test-long` share a sample of the combinations, and `make combinations` runs all of them.
"""

from __future__ import annotations

import math
from itertools import product

import numpy as np
import pytest
import torch
from scipy import optimize, stats

from roleml import federated
from roleml.core.builders.errors import ConfigError
from tests.combinations.network import Tied
from tests.combinations.sample import sample

ARCHITECTURES = {
    "server": "server",
    "hierarchy": {"type": "hierarchy", "options": {"aggregators": 2, "steps": 2}},
    "async": "async",
    "gossip": "gossip",
    "push": {"type": "gossip", "options": {"mode": "push"}},
    "local": "local",
    "pooled": "pooled",
}
ALGORITHMS = {
    **{name: name for name in ("fedavg", "fedprox", "scaffold", "fednova", "fedbn", "ditto", "median")},
    "fedadam": {"type": "fedadam", "options": {"lr": 0.03}},
    "trimmed-mean": {"type": "trimmed-mean", "options": {"beta": 0.34}},
}
UPDATES = ("none", "int8", "int4", "small", "low-rank", "secure-sum")
PRIVACY = {
    "none": {},
    "clip": {"clip": 3.0},
    "noise": {"epsilon": 1e4},
    "records": {"epsilon": 50, "of": "records"},
}

EVERYWHERE = {"fedavg", "none", "records"}
AT_CLIENTS = {"fedprox", "ditto", "int8", "int4"}
ROBUST = {"median", "trimmed-mean"}
WITH_SERVER = EVERYWHERE | AT_CLIENTS | ROBUST | {"fedadam", "small", "low-rank", "clip"}
WORKS = {
    "server": {*ALGORITHMS, *UPDATES, *PRIVACY},
    "hierarchy": WITH_SERVER | {"secure-sum"},
    "async": WITH_SERVER,
    "gossip": EVERYWHERE | AT_CLIENTS | ROBUST,
    "push": EVERYWHERE | AT_CLIENTS,
    "local": EVERYWHERE,
    "pooled": EVERYWHERE,
}
#: pairs that no architecture has
NEVER = [(ROBUST, {"secure-sum", "noise"}), ({"ditto"}, {"records"})]

#: an architecture with two other options; test_pairs.py has the pairs of the server
RUNS = [
    run
    for run in product(ARCHITECTURES, ALGORITHMS, UPDATES, PRIVACY)
    if sum(each not in ("fedavg", "none") for each in run[1:]) <= (1 if run[0] == "server" else 2)
]


def is_refused(run):
    return not WORKS[run[0]] >= set(run[1:]) or any(a & set(run) and b & set(run) for a, b in NEVER)


def plain():
    """Return a network without batch normalisation, whose statistics do not change under noise."""
    return torch.nn.Sequential(torch.nn.Linear(64, 10))


def options_of(run):
    architecture, algorithm, updates, privacy = run
    return {
        "model": plain if privacy in ("noise", "records") else Tied,
        "data": "digits",
        "clients": 6,
        "rounds": 16,
        "epochs": 2,
        "lr": 1.0 if privacy == "records" else 0.1,
        "batch_size": 2048 if privacy == "records" else 64,  # sampled batches take long to account for
        "architecture": ARCHITECTURES[architecture],
        "algorithm": ALGORITHMS[algorithm],
        "updates": None if updates == "none" else updates,
        **PRIVACY[privacy],
    }


@pytest.mark.parametrize("run", sample([*filter(is_refused, RUNS)], 25), ids="-".join)
def test_a_pair_is_refused_before_the_run(run, tmp_path):
    with pytest.raises(ConfigError, match=r"does not work in|too few models|hides|noise|protected training"):
        federated.train(**options_of(run), output=tmp_path / "run", quiet=True)
    assert not (tmp_path / "run").exists()


@pytest.mark.parametrize("run", sample([run for run in RUNS if not is_refused(run)], 30), ids="-".join)
@pytest.mark.first_rows(2)
def test_a_pair_learns(run, tmp_path):
    result = federated.train(**options_of(run), output=tmp_path, quiet=True).result
    assert result.get("test_loss", result.get("clients.test_loss")) < 0.7 * math.log(10)


def least_multiplier(epsilon, delta):
    """Return the noise that one release needs (Balle and Wang, ICML 2018, theorem 8)."""

    def excess(sigma):
        near, far = (stats.norm.cdf(sign / (2 * sigma) - epsilon * sigma) for sign in (1, -1))
        return near - math.exp(epsilon) * far - delta

    return optimize.brentq(excess, 0.01, 100)


def silent():
    layer = torch.nn.Linear(2000, 2, bias=False)
    torch.nn.init.zeros_(layer.weight)
    return layer


@pytest.mark.parametrize(
    ("architecture", "of", "share"),
    [
        ("server", "clients", 1 / 4),
        *((name, "records", 1 / 8 / 2) for name in ("server", "hierarchy", "gossip", "local")),
        ({"type": "async", "options": {"buffer": 4, "next_model": "after-step"}}, "records", 1 / 8 / 2),
        ("pooled", "records", 1 / 32),
    ],
)
def test_the_model_has_the_noise_that_its_epsilon_needs(architecture, of, share, tmp_path):
    """All inputs are 0, so a step changes the weights only by its noise. Each client has 8 records."""
    data = [(np.zeros((8, 2000), np.float32), np.arange(8) % 2)] * 4
    options = {"test": 0, "validation": 0, "normalize": False, "batch_size": 32, "lr": 1.0, "rounds": 1}
    trained = federated.train(
        silent, data, architecture=architecture, epsilon=2, of=of, output=tmp_path, quiet=True, **options
    )
    assert 0.93 < trained.model.weight.std().item() / share / least_multiplier(2, 1e-5) < 1.2
    assert trained.result["epsilon"] == pytest.approx(2, rel=0.02)
