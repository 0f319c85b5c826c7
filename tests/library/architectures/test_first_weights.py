"""With one seed, all architectures and baselines begin with the same weights."""

from __future__ import annotations

import pytest
import torch

from roleml import federated


def network():
    return torch.nn.Sequential(torch.nn.Flatten(), torch.nn.Linear(64, 10))


def test_a_module_has_the_first_weights_of_its_seed_in_each_architecture_and_baseline():
    options = {"clients": 2, "rounds": 1, "lr": 1e-12, "quiet": True}  # the weights stay as they are
    server = federated.train(network, "digits", seed=3, baselines=True, **options).result
    losses = [each["loss"] for each in server["baselines"]["mean"].values()]
    assert losses == pytest.approx([server["test_loss"]] * 3, rel=1e-5)
    same, other = (
        federated.train(network, "digits", seed=seed, architecture="gossip", **options).result["test_loss"]
        for seed in (3, 4)
    )
    assert same == pytest.approx(server["test_loss"], rel=1e-5)
    assert other != pytest.approx(same, rel=1e-4)
