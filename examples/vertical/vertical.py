"""Vertical learning: parties hold different columns of the same rows, and one actor holds the labels.

Together they train a linear classifier. Its scores are the sum of the scores of each party's columns, so the
result is that of training on the joined table. The gradients reveal the labels to all parties: see README.md.
"""

from __future__ import annotations

from typing import Any

import numpy as np
from sklearn.datasets import load_digits

import roleml.essentials as rml

CLASSES = 10
#: All actors number the rows alike. These are the numbers of the 1,797 digits, in a mixed order.
TEST_ROWS, TRAINING_ROWS = np.split(np.random.default_rng(0).permutation(1797), [357])


class Party(rml.Role):
    """A party, which has some columns and their weights. It sends neither."""

    columns: rml.Element[Any] = rml.Element(np.ndarray)

    def __init__(self, lr: float = 0.5) -> None:
        super().__init__()
        self.lr = lr
        self.weights: Any = None

    @rml.Service(expand=True)
    def forward(self, _: rml.RoleInstanceID, rows: Any) -> Any:
        """Return this party's part of the class scores of some rows."""
        if self.weights is None:
            self.weights = np.zeros((self.columns().shape[1], CLASSES))
        return self.columns()[rows] @ self.weights

    @rml.Service(expand=True)
    def backward(self, _: rml.RoleInstanceID, rows: Any, gradient: Any) -> None:
        """Make a step of SGD, given the gradient of the loss with respect to the scores of these rows."""
        self.weights -= self.lr * self.columns()[rows].T @ gradient


class LabelOwner(rml.Role):
    """The owner of the labels, which leads the training."""

    labels: rml.Element[Any] = rml.Element(np.ndarray)
    metrics = rml.Metrics()

    @rml.Task(expand=True)
    def train(self, _: rml.RoleInstanceID, epochs: int = 20, batch_size: int = 60) -> dict[str, float]:
        """Train with all parties, and return the accuracy on the test rows."""
        for epoch in range(epochs):
            for start in range(0, len(TRAINING_ROWS), batch_size):
                rows = TRAINING_ROWS[start : start + batch_size]
                gradient = cross_entropy_gradient(self.scores(rows), self.labels()[rows])
                self.ask_parties("backward", rows=rows, gradient=gradient)
            self.metrics.log(epoch + 1, accuracy=self.accuracy())
        return {"rounds": epochs, "accuracy": self.accuracy()}

    def accuracy(self) -> float:
        return float(np.mean(self.scores(TEST_ROWS).argmax(axis=1) == self.labels()[TEST_ROWS]))

    def scores(self, rows: Any) -> Any:
        return sum(self.ask_parties("forward", rows=rows))

    def ask_parties(self, channel: str, **payloads: Any) -> list[Any]:
        """Call all parties at once. Return their answers in a fixed order, so that sums are repeatable."""
        answers = dict(self.call_group(self.ctx.members("party"), channel, payloads=payloads))
        return [answers[party] for party in sorted(answers)]


def cross_entropy_gradient(scores: Any, labels: Any) -> Any:
    """Return the gradient of the mean loss with respect to the scores. It is negative only at the labels."""
    exponentials = np.exp(scores - scores.max(axis=1, keepdims=True))
    probabilities = exponentials / exponentials.sum(axis=1, keepdims=True)
    return (probabilities - np.eye(CLASSES)[labels]) / len(labels)


# the data


def digit_columns(party: int, parties: int) -> Any:
    """Return one party's strip of the pixels of all digits."""
    return np.array_split(load_digits().data / 16, parties, axis=1)[party]


def digit_labels() -> Any:
    return load_digits().target
