"""Each architecture learns, and equals `server` where it must. `make unit` trains each of them once."""

from __future__ import annotations

import numpy as np
import pytest

from roleml import federated

INPUTS = np.random.default_rng(0).normal(size=(4, 40, 2))
#: four clients of equal size, so that weighted and plain means agree
CLIENTS = [(x, (x[:, 0] > x[:, 1]).astype(int)) for x in INPUTS]
NEW_INPUTS = np.array([[2.0, -1.0], [-1.0, 2.0], [0.5, -1.5], [-2.0, 0.0]])


def train(architecture, **options):
    described = {"type": architecture, "options": options}
    return federated.train("mlp", CLIENTS, architecture=described, rounds=3, test=0, validation=0, quiet=True)


@pytest.mark.parametrize("architecture", ["server", "hierarchy", "async", "gossip", "local", "pooled"])
def test_an_architecture_learns_which_input_is_larger(architecture):
    assert list(train(architecture).predict(NEW_INPUTS)) == [1, 0, 1, 0]


@pytest.mark.slow
def test_a_hierarchy_and_gossip_on_the_complete_graph_equal_the_server():
    expected = train("server").model.get_params()
    for trained in (train("hierarchy", aggregators=2), train("gossip", graph="complete")):
        for name, weights in trained.model.get_params().items():
            assert weights == pytest.approx(expected[name], abs=1e-5)
