"""A Flax module as a model. Any class with these four methods works: python examples/flax_model.py"""

from __future__ import annotations

import threading

import jax
import numpy as np
import optax
from flax import nnx

from roleml import federated

ADAM = optax.adam(0.02)
# Simulated clients train in threads, and JAX can crash if two of them call `step` while it is compiled.
STEP_LOCK = threading.Lock()


def loss_of(net, x, y):
    return optax.softmax_cross_entropy_with_integer_labels(net(x), y).mean()


@nnx.jit
def step(net, moments, x, y):
    loss, gradients = nnx.value_and_grad(loss_of)(net, x, y)
    changes, moments = ADAM.update(gradients, moments)
    nnx.update(net, optax.apply_updates(nnx.state(net, nnx.Param), changes))
    return loss, moments


class FlaxModel:
    def __init__(self, inputs, classes, seed=0):  # RoleML fills in these three
        self.net = nnx.Linear(inputs, classes, rngs=nnx.Rngs(seed))
        self.moments = ADAM.init(nnx.state(self.net, nnx.Param))

    def train(self, batches, **options):
        losses = []
        for x, y in batches:
            with STEP_LOCK:
                loss, self.moments = step(self.net, self.moments, x, y)
            losses.append(loss)
        return {"loss": float(np.mean(losses))}

    def test(self, batches):
        x, y = map(np.concatenate, zip(*batches, strict=True))
        accuracy = np.mean(self.net(x).argmax(1) == y)
        return {"loss": float(loss_of(self.net, x, y)), "accuracy": float(accuracy)}

    def get_params(self):
        weights = jax.tree.leaves(nnx.state(self.net, nnx.Param))
        return {str(position): np.array(weight) for position, weight in enumerate(weights)}

    def set_params(self, params):
        weights = [jax.numpy.array(params[str(position)]) for position in range(len(params))]
        structure = jax.tree.structure(nnx.state(self.net, nnx.Param))
        nnx.update(self.net, jax.tree.unflatten(structure, weights))


if __name__ == "__main__":
    run = federated.train(FlaxModel, "digits", clients=3, rounds=3)
