"""A user's model that has only the manual's four methods, and `scores`. It needs only NumPy."""

from __future__ import annotations

import numpy as np


class Linear:
    """Softmax regression of four inputs, or with one output a linear regression."""

    def __init__(self, outputs=3):
        self.weight = np.zeros((4, outputs))

    def scores(self, x):
        outputs = x @ self.weight
        if outputs.shape[1] == 1:
            return outputs[:, 0]
        return np.exp(outputs) / np.exp(outputs).sum(axis=1, keepdims=True)

    def train(self, batches, **_):
        for x, y in batches:
            scores = self.scores(x)
            wanted = y if scores.ndim == 1 else np.eye(scores.shape[1])[y]
            self.weight -= 0.2 * x.T @ (scores - wanted).reshape(len(x), -1) / len(x)
        return {}

    def test(self, batches):
        x, y = map(np.concatenate, zip(*batches, strict=True))
        scores = self.scores(x)
        if scores.ndim == 1:
            return {"loss": float(np.mean((scores - y) ** 2))}
        loss = -np.log(scores[np.arange(len(y)), y]).mean()
        return {"loss": float(loss), "accuracy": float(np.mean(scores.argmax(axis=1) == y))}

    def get_params(self):
        return {"weight": self.weight}

    def set_params(self, params):
        self.weight = np.array(params["weight"])


class WithStateOfOptimizer(Linear):
    """Its `state_dict` lacks the weights."""

    def state_dict(self):
        return {"velocity": 0.0}

    def load_state_dict(self, state_dict):
        pass
