"""With `downloads`, each round has the model of a plain loop, or the run is refused."""

from __future__ import annotations

import numpy as np
import pytest
import torch
from sklearn.linear_model import LogisticRegression

from roleml import federated
from roleml.core.builders.errors import ConfigError
from roleml.core.role.exceptions import HandlerError
from roleml.library.architectures import Server
from tests.library.architectures.softmax import DATA, FIRST, OPTIONS, SIZES, Softmax, fedavg, train, weight_of
from tests.library.architectures.test_results import WHOLE, loss
from tests.library.architectures.test_results import train as train_with_tests
from tests.library.architectures.test_resuming import end_after_round
from tests.library.architectures.test_resuming import train as train_network
from tests.library.updates.test_model_change import GRID

#: three of the twelve weights
QUARTER = {"downloads": {"top-k": {"share": 0.25}}}
GROUPS = (range(3), range(3, 6))


def compress(model, proposed, lost):
    """Return the next model, and the lost numbers."""
    wanted = proposed - model + lost
    change = np.where(np.abs(wanted) >= np.sort(np.abs(wanted), axis=None)[-3], wanted, 0)
    return model + change, wanted - change


def plain_loop(rounds, momentum=0.0, mu=0.0):
    model, lost, velocity = FIRST, 0, 0
    for _ in range(rounds):
        velocity = momentum * velocity + fedavg(model, range(6), mu=mu) - model
        model, lost = compress(model, model + velocity, lost)
    return model


@pytest.mark.each_value
@pytest.mark.parametrize("name", ["server", "hierarchy"])
@pytest.mark.parametrize(
    ("options", "arguments"),
    [
        ({}, {}),
        ({"updates": "secure-sum"}, {}),
        ({"algorithm": {"type": "fedavgm", "options": {"momentum": 0.5}}}, {"momentum": 0.5}),
        ({"algorithm": {"type": "fedprox", "options": {"mu": 0.3}}, "deadline_s": 600}, {"mu": 0.3}),
    ],
)
def test_the_model_is_the_last_one_plus_the_decoded_change(name, options, arguments):
    trained = train(name, 4, QUARTER | options)
    assert weight_of(trained) == pytest.approx(plain_loop(4, **arguments), abs=1e-4)


def test_an_aggregator_with_several_steps_is_the_server_of_its_group():
    model, lost = FIRST, 0
    held = dict.fromkeys(GROUPS, FIRST)
    for steps in (3, 3, 1):
        answers = []
        for group in GROUPS:
            proposed, rest = model, 0
            for _ in range(steps):
                held[group], rest = compress(held[group], proposed, rest)
                proposed = fedavg(held[group], group)
            answers.append(proposed + rest)
        mean = np.average(answers, axis=0, weights=[sum(SIZES[:3]), sum(SIZES[3:])])
        model, lost = compress(model, mean, lost)
    trained = train("hierarchy", 7, QUARTER, aggregators=2, steps=3)
    assert weight_of(trained) == pytest.approx(model, abs=1e-5)


def test_scores_and_the_best_model_are_those_of_the_clients_model():
    trained = train_with_tests(**QUARTER)
    losses = [loss(plain_loop(rounds), *WHOLE[1]) for rounds in range(1, 5)]
    assert [row["val_loss"] for row in trained.metrics] == pytest.approx(losses, rel=1e-4)
    assert weight_of(trained) == pytest.approx(plain_loop(np.argmin(losses) + 1), abs=1e-5)


def test_the_noise_is_compressed_too_and_spends_the_same_budget():
    noise = {"updates": [{"clip": {"norm": 1}}, {"noise": {"multiplier": 2}}]}
    whole, compressed = train("server", 2, noise), train("server", 2, noise | QUARTER)
    assert compressed.metrics[-1]["epsilon"] == whole.metrics[-1]["epsilon"]
    assert 3 <= np.count_nonzero(weight_of(compressed) != FIRST) <= 6


def normalised():
    frozen = torch.nn.Linear(4, 4).requires_grad_(False)
    return torch.nn.Sequential(frozen, torch.nn.BatchNorm1d(4), torch.nn.Linear(4, 3))


def test_statistics_counters_and_frozen_weights_are_not_compressed():
    whole, compressed = (
        federated.train(normalised, DATA, rounds=1, quiet=True, **OPTIONS, **options).model.state_dict()
        for options in ({}, {"downloads": "tiny"})
    )
    differing = {name for name in whole if not torch.equal(whole[name], compressed[name])}
    assert differing == {"1.weight", "1.bias", "2.weight", "2.bias"}


@pytest.mark.first_rows(1)
@pytest.mark.parametrize("algorithm", ["scaffold", "fedbn"])
def test_a_fine_rounding_keeps_the_result_of_an_algorithm_with_state(algorithm):
    usual = {"rounds": 3, "algorithm": algorithm, "per_round": 4, "metric": "loss", "quiet": True}
    whole, compressed = (
        federated.train(normalised, DATA, **usual, **options).model.state_dict()
        for options in ({}, {"downloads": "half"})
    )
    torch.testing.assert_close(compressed, whole, rtol=0, atol=1e-3)


@pytest.mark.first_rows(1)
@pytest.mark.parametrize(
    ("name", "architecture"), [("server", {}), ("hierarchy", {"aggregators": 2, "steps": 2})]
)
def test_an_interrupted_run_and_a_longer_one_end_with_the_same_weights(name, architecture, monkeypatch):
    options = {"architecture": architecture, "updates": "small", "downloads": "small"}
    whole = train_network(name, 6, **options)
    end_after_round(2, monkeypatch)
    with pytest.raises(HandlerError, match="the power is off"):
        train_network(name, 4, checkpoint="saved", **options)
    train_network(name, 4, checkpoint="saved", resume=True, **options)
    resumed = train_network(name, 6, checkpoint="saved", resume=True, **options)
    torch.testing.assert_close(resumed.model.state_dict(), whole.model.state_dict(), rtol=0, atol=0)
    assert resumed.metrics[-1]["val_loss"] == whole.metrics[-1]["val_loss"]


class Forgetful(Server):
    def build(self, setup):
        layout = super().build(setup)
        del layout["roles"]["server"]["coordinator"]["options"]["downloads"]
        return layout


@pytest.mark.parametrize(
    ("options", "reason"),
    [
        ({"downloads": "smal"}, "'downloads' has 'smal', which is unknown"),
        ({"downloads": "low-rank"}, "each machine rounds in its own way"),
        ({"downloads": ["small", "secure-sum"]}, "all clients get the same model"),
        ({"downloads": {"clip": {"norm": 1}}}, "limits the influence of a client"),
        ({"downloads": "noise"}, "hides the data of a client"),
        ({"downloads": "delta"}, "saves nothing"),
        ({"downloads": {"top-k": {"feedback": False}}}, "always adds the lost part"),
        ({"downloads": {"top-k": {"share": 2}}}, "'share' is 2"),
        ({"downloads": GRID}, "add it to 'updates'"),
        ({"downloads": GRID, "updates": GRID, "architecture": "hierarchy"}, "only RoleML's own steps"),
        *(({"architecture": name}, "use server or hierarchy") for name in ("async", "gossip", "local")),
        ({"architecture": Forgetful}, "gives 'downloads' to no role"),
        ({"model": LogisticRegression()}, "refitted in each round"),
        ({"model": "trees"}, "'downloads' has no effect"),
    ],
)
def test_a_run_that_cannot_compress_its_downloads_is_refused(options, reason):
    with pytest.raises(ConfigError, match=reason):
        federated.train(**{"model": Softmax, "data": DATA, "downloads": "small", "quiet": True} | options)


@pytest.mark.parametrize(
    ("name", "algorithm", "downloads", "warns"),
    [
        ("server", "fedadam", "tiny", True),
        ("hierarchy", {"type": "fedyogi", "options": {"lr": 0.1}}, "top-k", True),
        ("server", "fedadam", "small", False),
        ("server", "fedavg", "tiny", False),
        ("server", "fedavg", "random-k", True),
    ],
)
def test_strong_compression_at_random_or_after_an_adaptive_optimiser_has_a_warning(
    name, algorithm, downloads, warns, capsys
):
    federated.train(Softmax, DATA, rounds=1, architecture=name, algorithm=algorithm, downloads=downloads)
    assert ("can cost much accuracy" in " ".join("".join(capsys.readouterr()).split())) == warns
