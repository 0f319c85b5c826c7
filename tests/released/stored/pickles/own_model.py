"""A softmax regression that needs only NumPy."""

import numpy as np


class Softmax:
    def __init__(self, n_features=4, n_classes=2):
        self.weights = np.zeros((n_features, n_classes))

    def get_params(self):
        return {"weights": self.weights.copy()}

    def set_params(self, params):
        self.weights = np.array(params["weights"])

    def scores(self, x):
        powers = np.exp(np.reshape(x, (len(x), -1)) @ self.weights)
        return powers / powers.sum(axis=1, keepdims=True)

    def train(self, data, **_):
        for x, y in data:
            errors = self.scores(x) - np.eye(self.weights.shape[1])[y]
            self.weights -= np.reshape(x, (len(x), -1)).T @ errors / len(x)
        return {}

    def test(self, data):
        hits = np.concatenate([self.scores(x).argmax(axis=1) == y for x, y in data])
        return {"accuracy": float(hits.mean())}
