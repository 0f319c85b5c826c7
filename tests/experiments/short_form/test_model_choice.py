"""The rarer ways to a run's model: a wrapper by its name, changed roles, and a stored module."""

from __future__ import annotations

import copy

import numpy as np
import pytest
from torch import nn

from roleml import federated
from roleml.experiments.experiment import Experiment
from roleml.experiments.validation import validate
from roleml.federated.training import experiment_of
from roleml.library.frameworks.table import framework_of
from roleml.shared.named import as_named

X = np.random.default_rng(0).normal(size=(60, 4)).astype(np.float32)
DATA = X, (X.sum(axis=1) > 0).astype(int)


def network(width=3):
    return nn.Sequential(nn.Linear(4, width), nn.Linear(width, 2))


def validated_with(coordinator, **options):
    plain = experiment_of(data=DATA, clients=2, **options)
    return validate(
        Experiment(plain.path, {**plain.short, "roles": {"server": {"coordinator": coordinator}}})
    )


def test_a_wrapper_can_be_named_as_the_model(tmp_path):
    def weights(model, **options):
        run = federated.train(model, DATA, clients=2, rounds=1, output=tmp_path / "run", **options)
        return run.model[0].weight

    arguments = {"module": network, "shape": [4], "outputs": 2, "skip_frozen": True}
    assert weights("torch-module", model_args=arguments).equal(weights(network))


def test_changed_roles_get_no_instance_that_was_built_with_other_arguments():
    element = {"constructor_args": {"arguments": {"width": 5}}}
    assert validated_with({"impl": {"model": element}}, model=network).model.module[0].out_features == 5


def test_a_penalty_on_the_original_gets_its_warning_also_with_changed_roles():
    module = network()

    def loss(outputs, labels):
        return nn.functional.cross_entropy(outputs, labels) + module[0].weight.norm()

    valid = validated_with({"options": {"rounds": 1}}, model=module, loss=loss)
    assert any("the loss reads 0.weight" in text for text in valid.warnings)


@pytest.mark.parametrize("wrapper", ["torch-module", "lightning-module", "pretrained"])
def test_a_stored_model_notices_other_frozen_weights(wrapper):
    module, other = (network().requires_grad_(False) for _ in range(2))
    framework = framework_of(wrapper)
    saved = framework.store({"module": as_named(module)})
    assert not framework.has_other_frozen_weights(saved, copy.deepcopy(module), None)
    assert framework.has_other_frozen_weights(saved, other, None)
